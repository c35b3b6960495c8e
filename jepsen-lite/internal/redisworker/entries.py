"""Jobs under a queue in Redis, with which .ci/checks/detection measures jepsen-lite.

As in ZooKeeper's lock recipe, each acquire adds an entry to the queue, and an entry counts while
the session of its process lives. A thread renews the session on a connection of its own.

The program is correct, because an acquire first removes the earlier entries of its session. With
--orphan it does not, so an entry whose response was lost blocks every replica.
"""
import argparse
import contextlib
import random
import threading
import time
import uuid

from worker import Redis

JOB_SECONDS = 0.5
RETRY_SECONDS = 0.05
TIMEOUT_SECONDS = 60

# An entry is its session's 32 characters, followed by a unique suffix.
TIDY = """
for _, entry in ipairs(redis.call('lrange', 'queue', 0, -1)) do
  if entry:sub(1, 32) == ARGV[1]:sub(1, 32) then redis.call('lrem', 'queue', 0, entry) end
end
"""
ENQUEUE = "return redis.call('rpush', 'queue', ARGV[1])"
# TURN renews the session, and returns one of the three states below.
TURN = """
if redis.call('pexpire', ARGV[1]:sub(1, 32), ARGV[2]) == 0 then return -1 end
for _, entry in ipairs(redis.call('lrange', 'queue', 0, -1)) do
  if redis.call('exists', entry:sub(1, 32)) == 1 then return entry == ARGV[1] and 1 or 0 end
end
return -1
"""
EXPIRED = "-1"
WAITING = "0"
GRANTED = "1"


class Replica:
    """A process that takes turns with the others."""

    def __init__(self, args: argparse.Namespace) -> None:
        self.args = args
        self.redis = Redis(args.redis, TIMEOUT_SECONDS)
        self.session = uuid.uuid4().hex

    def insist(self, *words: object) -> str:
        """Repeats an idempotent command until the server responds."""
        while True:
            with contextlib.suppress(OSError):
                return self.redis.call(*words)
            time.sleep(RETRY_SECONDS)

    def renew(self) -> None:
        redis = Redis(self.args.redis, TIMEOUT_SECONDS)
        while True:
            time.sleep(self.args.ttl_ms / 3000)
            with contextlib.suppress(OSError):
                redis.call("PEXPIRE", self.session, self.args.ttl_ms)

    def take_turn(self) -> bool:
        """Runs at most one job. Returns False once the session has expired."""
        entry = self.session + uuid.uuid4().hex
        try:
            if self.args.read_first:
                self.redis.call("LLEN", "queue")
            self.redis.call("EVAL", ENQUEUE if self.args.orphan else TIDY + ENQUEUE, 0, entry)
        except OSError:
            return True
        while (state := self.insist("EVAL", TURN, 0, entry, self.args.ttl_ms)) == WAITING:
            time.sleep(RETRY_SECONDS)
        if state == GRANTED:
            job = time.time_ns()
            print("starting job", job)
            time.sleep(JOB_SECONDS)
            print("finished job", job)
        self.insist("LREM", "queue", 0, entry)
        return state != EXPIRED

    def run(self) -> None:
        threading.Thread(target=self.renew, daemon=True).start()
        while True:
            self.insist("SET", self.session, 1, "PX", self.args.ttl_ms)
            while self.take_turn():
                time.sleep(random.uniform(0.25, 0.75))
            self.insist("DEL", self.session)
            self.session = uuid.uuid4().hex


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--redis", required=True)
    parser.add_argument("--ttl-ms", type=int, default=2000)
    parser.add_argument("--orphan", action="store_true", help="keep the entry of a failed acquire")
    parser.add_argument("--read-first", action="store_true", help="send a read before each entry")
    Replica(parser.parse_args()).run()


if __name__ == "__main__":
    main()
