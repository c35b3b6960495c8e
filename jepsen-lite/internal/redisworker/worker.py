"""A scheduler on a Redis lock, with which .ci/checks/detection measures jepsen-lite.

The holder of the lock prints "sending job ID". It is correct unless --bug selects a mistake:

  blind-extend   extends the lock without checking its token
                 (https://github.com/sibson/redbeat/issues/127)
  assume-held    takes a connection error for a grant
                 (https://github.com/sibson/redbeat/issues/208)
  never-check    takes the lock once, and never renews it
                 (https://github.com/liuliqiang/redisbeat/issues/51)
  late-claim     claims a job after it has run, so a paused holder repeats its successor's job
  trust-watch    leads until a renewal is refused, or Redis announces a new leader
  predecessor    waits in a queue, and leads as soon as the candidate before it has left
  own-lock       with --jobs, puts its process ID into the lock's name
  blind-release  with --jobs, deletes the lock without checking its token
  expired-waiter with --queue, does not check its own session after the wait
  two-steps      sets the lock, and then its TTL
  give-up        stops competing after 20 refused connections in a row

With --jobs, the replicas take turns: each takes the lock for one job, and prints its start and its end.
A --period above the TTL makes the job outlast its lock. A job trusts a grant however late it is,
unless --check-grant is set. With --queue, the replicas wait for the lock in a queue, under a session.

With --renew-every, the holder prints "leading", and trusts its lease between two renewals.
That is correct unless Redis forgets the lock, as in a restart without persistence.
"""
import argparse
import contextlib
import itertools
import os
import random
import socket
import threading
import time
from io import BufferedRWPair
from typing import Optional

EXTEND = """
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) end
return 0
"""
RELEASE = """
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
return 0
"""
ENQUEUE = """
redis.call('set', ARGV[1], 1, 'px', ARGV[2])
return redis.call('rpush', 'queue', ARGV[1])
"""
# TURN renews the session. It returns 0 while a live session is ahead, and 2 if the caller's has expired.
TURN = """
local alive = redis.call('pexpire', ARGV[1], ARGV[2])
for _, session in ipairs(redis.call('lrange', 'queue', 0, -1)) do
  if session == ARGV[1] then return 2 - alive end
  if redis.call('exists', session) == 1 then return 0 end
end
return 2
"""


class Redis:
    """A client for commands that return one line."""

    def __init__(self, address: str, timeout: float) -> None:
        host, port = address.split(":")
        self.address = (host, int(port))
        self.timeout = timeout
        self.stream: Optional[BufferedRWPair] = None

    def call(self, *words: object) -> str:
        try:
            if self.stream is None:
                with socket.create_connection(self.address, self.timeout) as connection:
                    self.stream = connection.makefile("rwb")
            parts = "".join(f"${len(str(word))}\r\n{word}\r\n" for word in words)
            self.stream.write(f"*{len(words)}\r\n{parts}".encode())
            self.stream.flush()
            response = self.stream.readline().decode().strip()
            if not response:
                raise ConnectionError("the server closed the connection")
            return response[1:]
        except OSError:
            self.stream = None
            raise


def holds(redis: Redis, ttl_ms: int, bug: str, held: bool) -> bool:
    """Takes or extends the lock."""
    token = os.getpid()
    if held and bug == "never-check":
        return True
    if held and bug == "blind-extend":
        return redis.call("PEXPIRE", "lock", ttl_ms) == "1"
    if redis.call("EVAL", EXTEND, 1, "lock", token, ttl_ms) == "1":
        return True
    if bug == "two-steps":
        return redis.call("SETNX", "lock", token) == "1" and redis.call("PEXPIRE", "lock", ttl_ms) == "1"
    return redis.call("SET", "lock", token, "NX", "PX", ttl_ms) == "OK"


def take_turns(redis: Redis, args: argparse.Namespace) -> None:
    token = os.getpid()
    lock = f"lock-{token}" if args.bug == "own-lock" else "lock"
    release = ("DEL", lock) if args.bug == "blind-release" else ("EVAL", RELEASE, 1, lock, token)
    periods = itertools.cycle([args.period, 0, args.period] if args.mixed else [args.period])
    for number in itertools.count():
        try:
            expiry = time.monotonic() + args.ttl_ms / 1000
            granted = redis.call("SET", lock, token, "NX", "PX", args.ttl_ms) == "OK"
            if granted and (not args.check_grant or time.monotonic() + args.period < expiry):
                print(f"starting job {token}-{number}")
                time.sleep(next(periods))
                if args.unlock_first:
                    redis.call(*release)
                print(f"finished job {token}-{number}")
                if not args.unlock_first:
                    redis.call(*release)
        except OSError:
            pass
        time.sleep(random.uniform(0.25, 0.75) if args.random_pauses else 0.05)


def wait_in_queue(redis: Redis, ttl_ms: int, period: float, bug: str) -> None:
    for number in itertools.count():
        session = f"{os.getpid()}-{number}"
        with contextlib.suppress(OSError):
            redis.call("EVAL", ENQUEUE, 0, session, ttl_ms)
            turn = "0"
            while turn == "0":
                time.sleep(0.05)
                turn = redis.call("EVAL", TURN, 0, session, ttl_ms)
            if turn == "1" or bug == "expired-waiter":
                print(f"starting job {session}")
                time.sleep(period)
                print(f"finished job {session}")
            redis.call("DEL", session)
        time.sleep(0.3)


def lead(redis: Redis, ttl_ms: int, period: float, renew_every: float) -> None:
    deadline = renewal = 0.0
    while True:
        sent = time.monotonic()
        try:
            if sent >= renewal:
                held = holds(redis, ttl_ms, "", False)
                deadline = sent + ttl_ms / 1000 * 0.9 if held else 0
                renewal = sent + (renew_every if held else 0)
        except OSError:
            pass
        if time.monotonic() < deadline:
            print("leading")
        time.sleep(period)


def trust_watch(redis: Redis, ttl_ms: int, period: float) -> None:
    leading = threading.Event()
    announcement = f"leader-{os.getpid()}"

    def campaign() -> None:
        while True:
            with contextlib.suppress(OSError):
                if holds(redis, ttl_ms, "", False):
                    leading.set()
                    redis.call("PUBLISH", "news", announcement)
                else:
                    leading.clear()
            time.sleep(0.2)

    def watch() -> None:
        while True:
            with contextlib.suppress(OSError), socket.create_connection(redis.address) as connection:
                connection.sendall(b"SUBSCRIBE news\r\n")
                for line in connection.makefile():
                    if line.startswith("leader-") and line.strip() != announcement:
                        leading.clear()
            time.sleep(0.2)

    for task in campaign, watch:
        threading.Thread(target=task, daemon=True).start()
    while leading.wait():
        print("sending job", 0)
        time.sleep(period)


def follow_predecessor(redis: Redis, ttl_ms: int, period: float) -> None:
    while True:
        with contextlib.suppress(OSError):
            place = int(redis.call("INCR", "places"))
            redis.call("SET", place, "taken", "PX", ttl_ms)
            ahead = [other for other in range(place) if redis.call("EXISTS", other) == "1"]
            while redis.call("PEXPIRE", place, ttl_ms) == "1":
                if not ahead or redis.call("EXISTS", ahead[-1]) == "0":
                    print("sending job", 0)
                time.sleep(period)
        time.sleep(0.1)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--redis", required=True)
    parser.add_argument("--ttl-ms", type=int, default=2000)
    parser.add_argument("--period", type=float, default=0.05, help="seconds for each job")
    parser.add_argument("--bug", default="")
    parser.add_argument("--jobs", action="store_true")
    parser.add_argument("--unlock-first", action="store_true", help="print the end of a job after the release")
    parser.add_argument("--renew-every", type=float, default=0, help="seconds")
    parser.add_argument("--queue", action="store_true")
    parser.add_argument("--check-grant", action="store_true")
    parser.add_argument("--mixed", action="store_true", help="every third job is empty")
    parser.add_argument("--random-pauses", action="store_true", help="wait 0.25 to 0.75 s before each acquire")
    parser.add_argument("--timeout", type=float, default=0, help="seconds for a request")
    args = parser.parse_args()
    redis = Redis(args.redis, args.timeout or args.ttl_ms / 4000)
    if args.queue:
        wait_in_queue(redis, args.ttl_ms, args.period, args.bug)
    if args.jobs:
        take_turns(redis, args)
    if args.renew_every:
        lead(redis, args.ttl_ms, args.period, args.renew_every)
    if args.bug == "trust-watch":
        trust_watch(redis, args.ttl_ms, args.period)
    if args.bug == "predecessor":
        follow_predecessor(redis, args.ttl_ms, args.period)
    held = False
    refusals = 0
    while True:
        try:
            held = holds(redis, args.ttl_ms, args.bug, held)
            refusals = 0
            if not held:
                time.sleep(0.1)
                continue
            job = redis.call("INCRBY", "jobs", 0 if args.bug == "late-claim" else 1)
            time.sleep(args.period)
            print("sending job", job)
            if args.bug == "late-claim":
                redis.call("INCR", "jobs")
        except OSError as error:
            refusals += isinstance(error, ConnectionError)
            if args.bug == "give-up" and refusals == 20:
                threading.Event().wait()
            while args.bug == "assume-held":
                time.sleep(args.period)
                print("sending job", 0)
            time.sleep(0.1)


if __name__ == "__main__":
    main()
