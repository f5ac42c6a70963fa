"""The archive and deliveries with a mock of S3 that is slow, fails, or keeps objects offline."""

import contextlib
import os
import random
import re
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest

from archived import QUICK, RECORD, Archived, attempt
from harness import BINARY, refusal, section, to_s3, wait

BACKLOG = int(os.environ.get("ARCHIVE_BACKLOG_MB", "2")) * 10**6
PAUSE = int(os.environ.get("S3_PAUSE_SECONDS", "0"))
RATE = 10**6
RECORDS = re.compile(r"/\d+/\d+/\d+$")


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def handle(self):
        self.server.connections += 1
        with contextlib.suppress(ConnectionError):
            super().handle()

    def receive(self):
        """All connections share one link."""
        store, body = self.server, bytearray()
        time.sleep(store.pause)
        while left := int(self.headers.get("content-length", 0)) - len(body):
            if not (piece := self.rfile.read(min(left, 16384))):
                raise ConnectionError
            body += piece
            with store.lock:
                store.received += len(piece)
                arrival = store.busy = max(store.busy, time.monotonic()) + len(piece) / store.rate
            time.sleep(max(0, arrival - time.monotonic()))
        return body

    def outcome(self, body):
        store, url = self.server, urlsplit(self.path)
        key, objects = url.path.removeprefix("/bucket/"), store.objects
        store.requests += 1
        if store.fails(store.requests):
            return 503, b"<Code>SlowDown</Code>", {}
        if self.command == "PUT":
            return 200 if objects.setdefault(key, body) is body else 412, b"", {}
        if self.command == "DELETE":
            objects.pop(key, None)
            return 204, b"", {}
        if url.query:
            top = parse_qs(url.query).get("prefix", [""])[0]
            names = {top + it[len(top) :].split("/")[0] for it in objects if it.startswith(top)}
            xml = "".join(f"<CommonPrefixes><Prefix>{it}</Prefix></CommonPrefixes>" for it in names)
            return 200, f"<ListBucketResult>{xml}</ListBucketResult>".encode(), {}
        return self.read(key)

    def read(self, key):
        if (body := self.server.objects.get(key)) is None:
            return 404, b"<Code>NoSuchKey</Code>", {}
        if self.server.is_offline and RECORDS.search(key):
            return 403, b"<Code>InvalidObjectState</Code>", {}
        if "range" not in self.headers:
            return 200, body, {}
        first, last = map(int, re.findall(r"\d+", self.headers["range"]))
        last = min(last, len(body) - 1)
        return 206, body[first : last + 1], {"content-range": f"bytes {first}-{last}/{len(body)}"}

    def is_troubled(self):
        return self.server.troubles and "/points/" in urlsplit(self.path).path

    def do_GET(self):
        body = self.receive()
        with self.server.lock:
            status, body, headers = self.outcome(body)
            trouble = self.server.troubles.pop(0) if self.is_troubled() else None
        if trouble == "hang":
            self.rfile.read()
            return
        status, body = trouble or (status, body)
        self.send_response(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        self.do_GET()

    def do_DELETE(self):
        self.do_GET()


class Store(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects, self.lock, self.troubles = {}, threading.Lock(), []
        self.connections = self.requests = self.received = self.busy = self.pause = 0
        self.is_offline, self.fails, self.rate = False, lambda _: False, RATE
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.flags = ["--archive", "s3://bucket", "--archive-endpoint", self.url]

    def stored(self):
        with self.lock:
            return sum(len(body) for key, body in self.objects.items() if RECORDS.search(key))


@pytest.fixture
def store():
    with Store() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def test_a_backlog_crosses_a_slow_link_once(place, store):
    with Archived(place, *store.flags, "--archive-interval", "1s", shards=10) as c:
        store.fails, draw = lambda _: True, random.Random(1)
        c.send(draw.randbytes(10**5).replace(b"\n", b" ") + b"\n" for _ in range(BACKLOG // 10**5))
        with store.lock:
            store.fails, store.received, begun = lambda _: False, 0, time.monotonic()

        def has_arrived():
            assert store.received <= 1.2 * BACKLOG, f"only {store.stored()} bytes are stored"
            return store.stored() >= BACKLOG

        wait("the backlog", has_arrived, 60 + 3 * BACKLOG // RATE)
        print(f"\n{store.received} bytes sent for {BACKLOG} in {time.monotonic() - begun:.0f} s")
        c.cli("backup")
        assert sum(len(it["Data"]) for it in c.records()) == BACKLOG
        assert store.connections < store.requests


@pytest.mark.bench
def test_a_backup_waits_for_slow_uploads(place, store):
    with Archived(place, *store.flags, shards=3) as c:
        c.cli("backup")
        store.rate, draw = 20_000, random.Random(1)
        c.send(draw.randbytes(10**4).replace(b"\n", b" ") + b"\n" for _ in range(200))
        one_node = {**c.env, "TRISTREAM_ENDPOINTS": c.env["TRISTREAM_ENDPOINTS"].split(",")[0]}
        subprocess.run([BINARY, "backup"], env=one_node, check=True, timeout=300)
        assert store.stored() >= 2 * 10**6


def test_a_delivery_waits_for_a_server_that_pauses(c, store):
    store.pause, key = PAUSE, {"access_key_id": "a", "secret_access_key": "b"}
    c.allow(section("buckets.paused", endpoint=store.url, **key))
    c.deliver("paused", to_s3("paused"))
    c.put("paused", ["x" * 900_000])
    wait("the object", lambda: store.objects or store.connections > 1, 60 + PAUSE)
    assert store.connections == 1


def test_up_repeats_its_probe(place, store):
    store.fails = lambda request: request in (1, 3, 6, 8)
    with Archived(place, *store.flags) as c:
        c.cli("backup")


def test_one_bad_response_does_not_condemn_a_restore_point(place, store):
    with Archived(place, *store.flags) as c:
        c.cli("backup")
    store.troubles = [(200, b"garbage"), (404, b""), (400, b"<Code>ExpiredToken</Code>"), "hang"]
    succeeded, said = attempt("restore", "--verify", *store.flags[1:])
    assert succeeded and not store.troubles, said


def test_status_names_an_offline_object_until_it_is_readable(place, store):
    with Archived(place, *store.flags, *QUICK) as c:
        c.write(2 * RECORD)
        c.evict()
        c.stop()
        store.is_offline = True
        c.start()
        assert "InvalidObjectState" in refusal(c.check)
        wait("a warning", lambda: "/0/0 is in an offline storage class" in c.cli("status"))
        store.is_offline = False
        c.check()
        # A node that no longer serves the shard's readers tries the object once a minute.
        wait("the warning to end", lambda: "offline" not in c.cli("status"), 120)
