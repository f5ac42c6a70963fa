"""An SDK that runs in another process, behind the interface of boto3.

The process reads a call from each line of its input, and makes the calls concurrently:

    {"id": 1, "operation": "putRecord", "members": {"StreamName": "s", "Data": "AAEC"}}

Each line of its output has that `id`, and a `response` or an `error`. An error has a `Message`,
and a `Code` that is empty unless the service has sent it. The data of records is in Base64.
"""

import itertools
import json
import subprocess
import threading
from base64 import b64decode, b64encode
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from botocore.exceptions import ClientError


def encoded(members: dict[str, Any]) -> dict[str, Any]:
    if "Records" in members:
        return members | {"Records": [encoded(record) for record in members["Records"]]}
    if "Data" in members:
        return members | {"Data": b64encode(members["Data"].encode()).decode()}
    return members


def decoded(members: dict[str, Any]) -> dict[str, Any]:
    present = {name: value for name, value in members.items() if value is not None}
    if "Data" in present:
        present["Data"] = b64decode(present["Data"])
    return present


class Bridge:
    """One client of an SDK, which many threads may call at the same time."""

    def __init__(self, *command: object) -> None:
        words = [str(word) for word in command]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True)
        self.ids = itertools.count()
        self.writing = threading.Lock()
        self.pending: dict[int, Future[Any]] = {}
        # The retries of all successful calls. Only the JavaScript SDK 3 reports them.
        self.retries = 0
        threading.Thread(target=self.receive, daemon=True).start()

    def receive(self) -> None:
        for line in self.process.stdout or ():
            outcome = json.loads(line, object_hook=decoded)
            if metadata := outcome.get("response", {}).get("$metadata"):
                self.retries += metadata["attempts"] - 1
            self.pending.pop(outcome["id"]).set_result(outcome)

    def call(self, operation: str, **members: object) -> Any:
        future: Future[Any] = Future()
        with self.writing:
            self.pending[number := next(self.ids)] = future
            line = json.dumps({"id": number, "operation": operation, "members": encoded(members)})
            print(line, file=self.process.stdin, flush=True)

        try:
            outcome = future.result(60)
        except TimeoutError:
            outcome = {"error": {"Code": "", "Message": "The call never ended."}}
        if "error" in outcome:
            raise ClientError({"Error": outcome["error"]}, operation)
        return outcome["response"]

    def __getattr__(self, name: str) -> Callable[..., Any]:
        first, *rest = name.split("_")
        return partial(self.call, first + "".join(map(str.title, rest)))
