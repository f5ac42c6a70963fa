"""A TCP forwarder with outages, and mocks of destinations that object to certain records."""

import base64
import contextlib
import json
import re
import socket
import socketserver
import threading
import time
from urllib.parse import parse_qsl

from receiver import Mock

# More than the 30 s after which the HTTP library would give up by default.
PAUSE_SECONDS = 40


class Gate(socketserver.ThreadingTCPServer):
    """Forwards to a local port, as far as `outage` allows."""

    daemon_threads, request_queue_size = True, 64

    def __init__(self, target, outage=None):
        super().__init__(("127.0.0.1", 0), None, bind_and_activate=False)
        self.server_bind()
        self.target, self.outage, self.connections = target, outage, 0
        self.port, self.is_repaired = self.server_address[1], threading.Event()
        self.url, self.is_open = f"http://127.0.0.1:{self.port}", False
        if outage != "refused":
            self.open()

    def open(self):
        self.is_open = True
        self.server_activate()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def repair(self):
        self.outage = None
        self.is_repaired.set()
        if not self.is_open:
            self.open()

    def __exit__(self, *_):
        self.repair()
        stop(self)

    def finish_request(self, near, _):
        self.connections += 1
        outage = self.outage or ""
        with contextlib.suppress(OSError):
            if outage == "stalled":
                self.is_repaired.wait(300)
            elif outage.isdigit():
                near.recv(1 << 16)
                head = f"HTTP/1.1 {outage} Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
                near.sendall(head.encode())
                near.shutdown(socket.SHUT_WR)
                while near.recv(1 << 16):
                    pass
            elif outage != "closed" and not (outage == "flapping" and self.connections % 2):
                time.sleep(PAUSE_SECONDS if (outage, self.connections) == ("paused", 1) else 0)
                self.forward(near, outage == "unanswered")

    def forward(self, near, drops_response):
        has_written = threading.Event()

        def copy(source, sink):
            with contextlib.suppress(OSError):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := source.recv(1 << 16):
                    if source is near and re.search(rb" HTTP/1|COMMIT\0", data):
                        has_written.set()
                    if sink is near and drops_response and has_written.is_set():
                        break
                    sink.sendall(data)
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_RDWR)

        with socket.create_connection(("127.0.0.1", self.target)) as far:
            threading.Thread(target=copy, args=(near, far), daemon=True).start()
            copy(far, near)


def stop(server):
    """Does not wait, because each server takes half a second."""
    threading.Thread(target=lambda: (server.shutdown(), server.server_close()), daemon=True).start()


class Picky(Mock):
    """Speaks each protocol at its own path. A word in one record fails the whole request."""

    def __init__(self):
        super().__init__()
        self.stored, self.failures, self.on_crash = set(), set(), lambda: None
        for name in ("http", "splunk", "search", "function", "strict", "transform", "queue"):
            self.scripts[f"/{name}"] = getattr(self, name)
        self.open()

    def __exit__(self, *_):
        stop(self)

    def handle_error(self, *_):
        pass

    def take(self, records, success, failure):
        text = b"".join(records)
        if b"crash" in text:
            self.on_crash()
            raise ConnectionAbortedError
        for word, response in {b"virus": (403, ""), b"huge": (413, ""), b"poison": failure}.items():
            if word in text:
                return response
        self.stored.update(records)
        return 200, success

    def http(self, request):
        body = json.loads(request.body)
        if not body["records"]:
            return 400, "no records"
        return self.take(decoded(body["records"]), {"requestId": body["requestId"]}, (500, ""))

    def splunk(self, request):
        if not request.body:
            return 400, {"text": "No data", "code": 5}
        return self.take(request.body.splitlines(), {"code": 0}, (400, {"code": 6}))

    def search(self, request):
        documents = request.body.splitlines()[1::2]
        valid = [it for it in documents if it != b"{" and b"poison" not in it]
        items = [{"create": {"status": 201 if it in valid else 400}} for it in documents]
        return self.take(valid, {"items": items}, None)

    def function(self, request):
        records = decoded(it["kinesis"] for it in json.loads(request.body)["Records"])
        return self.take(records, {}, (200, {"errorType": "ValueError"}))

    def strict(self, request):
        """A handler whose error quotes the record."""
        records = decoded(it["kinesis"] for it in json.loads(request.body)["Records"])
        for record in records:
            if b"poison" in record:
                return 200, {"errorType": "ValueError", "errorMessage": json.loads(record)["k"]}
        self.stored.update(records)
        return 200, {}

    def transform(self, request):
        records = json.loads(request.body)["records"]
        results = {"records": [it | {"result": "Ok"} for it in records]}
        return self.take(decoded(records), results, (200, "null"))

    def queue(self, request):
        message = dict(parse_qsl(request.body.decode()))["MessageBody"]
        if re.search("[\0-\x08\ufffe\uffff]", message):
            return 400, "<Code>InvalidMessageContents</Code>"
        self.failures.add(json.loads(message)["KinesisBatchInfo"]["startSequenceNumber"])
        return 200, "<MessageId>1</MessageId>"


def decoded(records, member="data"):
    return [base64.b64decode(it[member]) for it in records]
