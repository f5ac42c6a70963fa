"""An HTTP endpoint and a Splunk collector in one server. The path chooses the behavior."""

import base64
import gzip
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace


class Mock(ThreadingHTTPServer):
    """Holds its port from the start, but refuses connections until `open` is called."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler, bind_and_activate=False)
        self.socket.bind(self.server_address)
        self.port = self.socket.getsockname()[1]
        self.url, self.requests = f"http://127.0.0.1:{self.port}", []
        # By the beginning of a path: a function from a request to a status, a body and any headers.
        self.scripts = {}

    def open(self):
        self.server_activate()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def seen(self, prefix):
        return [request for request in self.requests if request.path.startswith(prefix)]

    def rows(self, prefix):
        """The records of Firehose's HTTP requests. Repeats of a request count once."""
        bodies = {b["requestId"]: b for b in (json.loads(r.body) for r in self.seen(prefix))}
        records = [record for body in bodies.values() for record in body["records"]]
        return [json.loads(base64.b64decode(record["data"])) for record in records]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.headers.get("Content-Encoding") == "gzip":
            body = gzip.decompress(body)
        path = self.path.split("?")[0]
        earlier = len(self.server.seen(path))
        request = SimpleNamespace(path=path, headers=self.headers, body=body, earlier=earlier)
        request.method, request.target = self.command, self.path
        self.server.requests.append(request)
        for prefix, script in list(self.server.scripts.items()):
            if path.startswith(prefix):
                self.respond(*script(request))
                return
        status, answer = 200, {"requestId": self.headers.get("X-Amz-Firehose-Request-Id")}
        if "/redirect" in path:
            status = 307
        elif "/broken" in path or ("/flaky" in path and not earlier):
            status = 500
        elif path == "/invocations" and not earlier:
            answer = {"errorType": "ValueError", "errorMessage": "the first invocation fails"}
        elif path.endswith("/collector/ack"):
            answer = {"acks": {str(ack): earlier > 0 for ack in json.loads(body)["acks"]}}
        elif "/collector/" in path:
            answer = {"text": "Success", "code": 0, "ackId": earlier}
        headers = [("Location", f"{self.server.url}/http/elsewhere")] if status == 307 else []
        self.respond(status, {"timestamp": 1, **answer}, *headers)

    def respond(self, status: int, body: object, *headers: tuple[str, str]) -> None:
        data = body if isinstance(body, str | bytes) else json.dumps(body)
        data = data.encode() if isinstance(data, str) else data
        self.send_response(status)
        for header in headers:
            self.send_header(*header)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_DELETE = do_GET = do_HEAD = do_PUT = do_POST

    def log_message(self, *_):
        pass
