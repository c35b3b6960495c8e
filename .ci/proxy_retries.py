"""Checks which requests the nginx and HAProxy samples of a page repeat, using mock replicas.

Usage: proxy_retries.py PAGE. It is a part of .ci/checks/proxies.
"""

import random
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

TARGET = "/count/ann/a%2Fb//c?q=%20"  # a retry must not normalize it
UPLOAD = random.randbytes(900_000)  # exceeds the memory buffers of both proxies
WRITES = ("POST", "PATCH", "PUT", "DELETE", "MOVE")
KEY, ACCEPT = "dGhlIHNhbXBsZSBub25jZQ==", b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo="  # a WebSocket handshake
NGINX = """daemon off; master_process off; pid nginx.pid; events {}
http { access_log off; client_body_temp_path t; proxy_temp_path t;
fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t; %s }"""


@dataclass
class Arrival:
    replica: "Replica"
    reused: bool
    request: tuple[str, str, bytes] = field(repr=False)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: "Replica"
    reused = False

    def handle_one_request(self) -> None:
        self.close_connection = True
        with suppress(ConnectionError):
            self.raw_requestline = self.rfile.readline()
            if self.parse_request():
                self.respond()

    def respond(self) -> None:
        fleet = self.server.fleet
        if self.path == "/readyz":
            self.wfile.write(b"HTTP/1.0 %d -\r\n\r\n" % (200 if self.server.ready else 503))
            return
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fleet.arrivals.append(Arrival(self.server, self.reused, (self.command, self.path, body)))
        self.reused = True
        if len(fleet.arrivals) <= fleet.drops:
            self.close_connection = True
            if fleet.reset:
                linger = struct.pack("ii", 1, 0)
                self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
                self.connection.close()
        elif self.headers["Upgrade"]:
            self.wfile.write(b"HTTP/1.1 101 -\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
                             b"Sec-WebSocket-Accept: %s\r\n\r\n" % ACCEPT)
            self.wfile.write(self.rfile.readline())
        elif self.headers["Accept"] == "text/event-stream":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n:\n\r\n")
        else:
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")


class Replica(ThreadingHTTPServer):
    def __init__(self, fleet: "Fleet") -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.fleet = fleet
        self.ready = True
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def stop(self) -> None:
        self.shutdown()
        self.server_close()


class Fleet:
    """Three replicas behind a proxy. The first `drops` arrivals get no response."""

    def __init__(self, proxy: str) -> None:
        self.proxy = proxy
        self.arrivals: list[Arrival] = []
        self.drops = 0
        self.reset = False
        self.admins = {Replica(self): Replica(self) for _ in range(3)}
        self.client = HTTPConnection("counter")

    def configuration(self, front: str) -> str:
        text = Path(sys.argv[1]).read_text().split(f"```{self.proxy}\n")[1].split("```")[0]
        text = text.replace("listen 80", f"listen unix:{front}")
        text = text.replace("bind :80", f"bind unix@{front}")
        for i, (replica, admin) in enumerate(self.admins.items(), 1):
            text = text.replace(f"10.0.0.{i}:8001", f"127.0.0.1:{replica.server_port}")
            text = text.replace("port 9001", f"port {admin.server_port}", 1)
        assert "10.0.0." not in text, "the sample has an unknown address"
        return NGINX % text if self.proxy == "nginx" else text

    @contextmanager
    def running(self) -> Iterator[None]:
        """Runs a new proxy, which has no idle connections and remembers no failures."""
        with tempfile.TemporaryDirectory() as work, socket.socket(socket.AF_UNIX) as client:
            Path(work, "conf").write_text(self.configuration(f"{work}/front"))
            flags = "-p . -e stderr -c conf" if self.proxy == "nginx" else "-n 100 -f conf"
            process = subprocess.Popen(
                [self.proxy, *flags.split()], cwd=work, stderr=subprocess.PIPE, text=True)
            try:
                deadline = time.monotonic() + 30
                while client.connect_ex(f"{work}/front"):
                    assert process.poll() is None and time.monotonic() < deadline, "no listener"
                    time.sleep(0.01)
                client.settimeout(20)
                self.client = HTTPConnection("counter")
                self.client.sock, self.client.auto_open = client, 0
                yield
            except Exception:
                process.kill()
                print(f"FAIL: {self.proxy}: {self.arrivals}\n{process.communicate()[1]}")
                raise
            finally:
                process.kill()
                process.wait()

    def send(self, method: str, body: bytes = b"", drops: int = 0) -> int:
        """Returns the status, or 502 if the proxy closes the connection."""
        self.arrivals, self.drops = [], drops
        try:
            self.client.request(method, TARGET, body or None)
            response = self.client.getresponse()
            response.read()
        except ConnectionError:
            return 502
        assert all(a.request == (method, TARGET, body) for a in self.arrivals), "altered request"
        return response.status

    def owner(self) -> Replica:
        assert self.send("GET") == 200
        return self.arrivals[0].replica


def check_closed_connections(fleet: Fleet) -> None:
    requests = [("GET", b""), ("HEAD", b""), ("PUT", UPLOAD)]
    requests += [(method, body) for method in WRITES for body in (b"", b"x")]
    for reused, fleet.reset in (False, False), (True, False), (True, True):
        for method, body in requests:
            with fleet.running():
                if reused:
                    fleet.owner()
                got = fleet.send(method, body, drops=1), len(fleet.arrivals)
                assert got == ((502, 1) if method in WRITES else (200, 2)), (method, got)
                assert len({a.replica for a in fleet.arrivals}) == len(fleet.arrivals), method
                assert fleet.arrivals[0].reused == reused, method


def check_retry_limit(fleet: Fleet) -> None:
    with fleet.running():
        assert fleet.send("GET", drops=2) == 200
    with fleet.running():
        assert fleet.send("GET", drops=100) == 502 and len(fleet.arrivals) <= 4


def check_refused_connections(fleet: Fleet) -> None:
    with fleet.running():
        fleet.owner().stop()  # its health check still passes
    for method in WRITES:
        for body, drops in (b"", 0), (b"x", 0), (UPLOAD, 0), (b"", 1):
            with fleet.running():
                got = fleet.send(method, body, drops), len(fleet.arrivals)
                assert got == (502 if drops else 200, 1), (method, len(body), got)
    with fleet.running():
        fleet.owner().stop()
    with fleet.running():
        assert fleet.send("PUT", b"x") == 200, "two replicas refuse connections"


def check_streams_and_upgrades(fleet: Fleet) -> None:
    for fleet.drops in 0, 1:
        with fleet.running():
            fleet.arrivals = []
            fleet.client.request("GET", TARGET, headers={"Accept": "text/event-stream"})
            assert fleet.client.getresponse().read(2) == b":\n"
        with fleet.running():
            fleet.arrivals = []
            headers = {"Connection": "upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": KEY}
            fleet.client.request("GET", TARGET, headers=headers)
            assert fleet.client.getresponse().status == 101
            fleet.client.sock.sendall(b"ping\n")
            assert fleet.client.sock.recv(5) == b"ping\n"


def check_readiness(fleet: Fleet) -> None:
    with fleet.running():
        time.sleep(3)  # until a check has passed, a single failure marks a server as down
        owner = fleet.owner()
        fleet.admins[owner].ready = False
        time.sleep(3)  # 2 s, and 1 s for a busy machine
        assert fleet.owner() is not owner


def main() -> None:
    both = [check_closed_connections, check_retry_limit, check_refused_connections,
            check_streams_and_upgrades]
    for proxy, checks in ("nginx", both), ("haproxy", [*both, check_readiness]):
        for check in checks:
            fleet = Fleet(proxy)
            check(fleet)
            for server in *fleet.admins, *fleet.admins.values():
                server.stop()
            print(f"ok: {proxy}:", *check.__name__.split("_")[1:], flush=True)


if __name__ == "__main__":
    main()
