"""A multi-tenant service that uses Tenure's HTTP API and fences its data in files or SQL.

POST /KEY adds the number in the body, and GET /KEY returns all numbers.
A replica that does not own the key responds with 503.
"""

from __future__ import annotations

import argparse
import json
import sqlite3
import threading
import time
import urllib.error
import urllib.request
import uuid
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import TYPE_CHECKING, TypedDict, cast

if TYPE_CHECKING:
    from typing import NotRequired  # Python 3.11

MARGIN = 0.1  # of the TTL, for clock drift


class Record(TypedDict):
    epoch: int


class Result(TypedDict):
    record: Record
    error: NotRequired[str]
    results: NotRequired[list["Result"]]


class NotOwner(Exception):
    """This replica must not serve the key now."""


@dataclass
class Tenure:
    epoch: int
    fence: float
    values: list[int]
    lost: bool = False
    writing: threading.Lock = field(default_factory=threading.Lock)

    def held(self) -> bool:
        return not self.lost and time.monotonic() < self.fence


class FileStore:
    """Has a copy of each key for each epoch, and follows durable/README.md."""

    def __init__(self, root: Path, fenced: bool) -> None:
        self.root = root
        self.fenced = fenced

    def path(self, key: str, epoch: int, kind: str) -> Path:
        return self.root / f"{key}.{epoch if self.fenced else 0:020}.{kind}"

    def newest(self, key: str, kind: str) -> Path | None:
        return max(self.root.glob(f"{key}.*.{kind}"), default=None)

    def recover(self, key: str, epoch: int) -> list[int]:
        self.path(key, epoch, "seal").touch()  # seal, and only then read
        copy = self.newest(key, "json")
        values: list[int] = json.loads(copy.read_text()) if copy else []
        self.write(key, epoch, values)
        return values

    def write(self, key: str, epoch: int, values: list[int]) -> None:
        temporary = self.root / str(uuid.uuid4())
        temporary.write_text(json.dumps(values))  # a real store would also sync
        temporary.replace(self.path(key, epoch, "json"))
        if self.newest(key, "seal") != self.path(key, epoch, "seal"):
            raise NotOwner("a later owner has sealed the key")


class SQLStore:
    """Has a row for each key in PostgreSQL or SQLite. Every write checks the row's epoch."""

    def __init__(self, url: str, fenced: bool) -> None:
        self.url = url
        self.fenced = fenced
        self.idle: list[sqlite3.Connection] = []
        self.created = False

    def connect(self) -> sqlite3.Connection:
        if "://" in self.url:
            import psycopg2

            connection = psycopg2.connect(self.url)
            connection.autocommit = True
            return cast(sqlite3.Connection, connection)  # both follow PEP 249
        local = sqlite3.connect(self.url, isolation_level=None, check_same_thread=False)
        local.execute("PRAGMA journal_mode = WAL")
        return local

    def execute(self, statement: str, *args: object) -> list[tuple[str]]:
        if "://" in self.url:
            statement = statement.replace("?", "%s")
        try:
            connection = self.idle.pop() if self.idle else self.connect()
            cursor = connection.cursor()
            cursor.execute(statement, args)
            rows: list[tuple[str]] = cursor.fetchall() if cursor.description else []
        except Exception as error:  # the drivers have no common error class
            raise OSError(f"database: {error}") from error
        self.idle.append(connection)
        return rows

    def recover(self, key: str, epoch: int) -> list[int]:
        if not self.created:
            self.execute("CREATE TABLE IF NOT EXISTS t (k TEXT PRIMARY KEY, epoch BIGINT, v TEXT)")
            self.created = True
        rows = self.execute(  # seals and reads in one statement
            """INSERT INTO t VALUES (?, ?, '[]') ON CONFLICT (k) DO UPDATE
               SET epoch = excluded.epoch WHERE t.epoch <= excluded.epoch RETURNING v""",
            key,
            epoch,
        )
        if not rows:
            raise NotOwner("a later owner has sealed the key")
        return cast(list[int], json.loads(rows[0][0]))

    def write(self, key: str, epoch: int, values: list[int]) -> None:
        update = "UPDATE t SET v = ? WHERE k = ? AND (epoch = ? OR ?) RETURNING k"
        if not self.execute(update, json.dumps(values), key, epoch, not self.fenced):
            raise NotOwner("a later owner has sealed the key")


class Service:
    def __init__(self, cluster: str, ttl: float, store: FileStore | SQLStore) -> None:
        self.cluster = cluster
        self.ttl = ttl
        self.store = store
        self.owner = str(uuid.uuid4())  # a new one for each process
        self.tenures: dict[str, Tenure] = {}
        self.opening: dict[str, threading.Lock] = {}

    def call(self, operation: str, **fields: object) -> Result:
        body = {"owner": self.owner, "ttl_ms": int(self.ttl * 1000), **fields}
        url = f"http://{self.cluster}/v1/{operation}"
        try:
            with urllib.request.urlopen(url, json.dumps(body).encode(), self.ttl) as r:
                return cast(Result, json.load(r))
        except urllib.error.HTTPError as refusal:
            raise NotOwner(refusal.read().decode()) from refusal

    def open(self, key: str) -> Tenure:
        with self.opening.setdefault(key, threading.Lock()):
            if tenure := self.tenures.get(key):
                if tenure.held():
                    return tenure
                tenure.lost = True
            sent = time.monotonic()  # the fence counts from before the request
            grant = self.call("acquire", key=key, request_id=str(uuid.uuid4()))
            epoch = grant["record"]["epoch"]
            values = self.store.recover(key, epoch)
            tenure = Tenure(epoch, sent + self.ttl * (1 - MARGIN), values)
            self.tenures[key] = tenure
            threading.Thread(target=self.renew, args=(key, tenure), daemon=True).start()
            return tenure

    def renew(self, key: str, tenure: Tenure) -> None:
        while not tenure.lost:
            sent = time.monotonic()
            try:
                batch = self.call("renew", tenures=[{"key": key, "epoch": tenure.epoch}])
                error = batch["results"][0].get("error")
            except (OSError, NotOwner):
                error = "unavailable"
            if error is None:
                tenure.fence = sent + self.ttl * (1 - MARGIN)
            elif error == "lost":
                tenure.lost = True
            time.sleep(max(0, sent + self.ttl / 3 - time.monotonic()))

    def add(self, key: str, tenure: Tenure, value: int) -> None:
        with tenure.writing:
            values = [*tenure.values, value]
            try:
                if not tenure.held():
                    raise NotOwner("the lease expired")
                self.store.write(key, tenure.epoch, values)
            except OSError:
                tenure.lost = True  # the write may still land, so reload under a new epoch
                raise
            tenure.values = values


class Server(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int, service: Service) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.service = service


class Handler(BaseHTTPRequestHandler):
    error_message_format = "%(explain)s"
    error_content_type = "text/plain"

    def do_GET(self) -> None:
        self.serve(None)

    def do_POST(self) -> None:
        body = self.rfile.read(min(int(self.headers.get("Content-Length", 0)), 20))
        if body.isdigit():
            self.serve(int(body))
        else:
            self.send_error(400, explain="the body must be a number")

    def serve(self, value: int | None) -> None:
        service, key = cast(Server, self.server).service, self.path[1:]
        if not key.isalnum():
            self.send_error(404, explain="a key consists of letters and digits")
            return
        try:
            tenure = service.open(key)
            if value is not None:
                service.add(key, tenure, value)
            body = json.dumps(tenure.values if value is None else []).encode()
            if not tenure.held():
                raise NotOwner("the lease expired")
        except (NotOwner, OSError) as error:
            self.send_error(503, explain=str(error))
            return
        self.send_response(200)
        self.send_header("Tenure-Epoch", str(tenure.epoch))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--cluster", required=True, help="HOST:PORT of a Tenure node")
    parser.add_argument("--store", required=True, help="directory, FILE.db or postgres:// URL")
    parser.add_argument("--ttl", type=float, default=2, help="in seconds")
    parser.add_argument("--no-epoch-check", action="store_true", help="add a bug")
    args = parser.parse_args()
    fenced = not args.no_epoch_check
    in_sql = "://" in args.store or args.store.endswith(".db")
    store: FileStore | SQLStore
    store = SQLStore(args.store, fenced) if in_sql else FileStore(Path(args.store), fenced)
    service = Service(args.cluster, args.ttl, store)
    Server(args.port, service).serve_forever()


if __name__ == "__main__":
    main()
