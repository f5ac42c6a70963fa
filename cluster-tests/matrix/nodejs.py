"""The JavaScript SDK behind the interface of boto3.

Its version is locked at one that abandons a call on GOAWAY, and does not retry after an orderly close.
"""

import filecmp
import itertools
import json
import shutil
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError

from .cluster import ROOT, run

SOURCE, INSTALLED = Path(__file__).with_name("javascript"), ROOT / "target/matrix-javascript"


def install() -> None:
    """Needs the network, unless the locked packages are installed already."""
    if not shutil.which("npm"):
        raise SystemExit("The cells http2/* and up/* need Node.js 20 or later, and npm.")
    shutil.copytree(SOURCE, INSTALLED, dirs_exist_ok=True)
    wanted, present = SOURCE / "package-lock.json", INSTALLED / "node_modules/installed.json"
    if not present.exists() or not filecmp.cmp(wanted, present, shallow=False):
        run("npm", "ci", "--prefix", INSTALLED, "--ignore-scripts", "--no-audit", "--no-fund")
        shutil.copy(wanted, present)


def with_bytes(members: dict[str, Any]) -> dict[str, Any]:
    return members | {"Data": members["Data"].encode()} if "Data" in members else members


class JavaScript:
    """One client of the SDK, which many threads may call at the same time."""

    def __init__(self, address: str) -> None:
        words, pipe = ["node", str(INSTALLED / "calls.mjs"), f"http://{address}"], subprocess.PIPE
        self.process = subprocess.Popen(words, stdin=pipe, stdout=pipe, text=True)
        self.ids, self.writing = itertools.count(), threading.Lock()
        self.pending: dict[int, Future[Any]] = {}
        # The retries of all successful calls.
        self.retries = 0
        threading.Thread(target=self.receive, daemon=True).start()

    def receive(self) -> None:
        for line in self.process.stdout or ():
            outcome = json.loads(line, object_hook=with_bytes)
            if "response" in outcome:
                self.retries += outcome["response"]["$metadata"]["attempts"] - 1
            self.pending.pop(outcome["id"]).set_result(outcome)

    def call(self, operation: str, **members: object) -> Any:
        future: Future[Any] = Future()
        with self.writing:
            self.pending[number := next(self.ids)] = future
            line = json.dumps({"id": number, "operation": operation, "members": members})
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
