"""The clients of the cells `resends/*`, whose transports send a request again by themselves.

They do so if a reused connection closes without a response. The SDK does not learn of that, so both
requests have the same attempt number.
"""

import json
import re
import shutil
import socket
import struct
import sys
import threading
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from . import sdks
from .bridge import Bridge, encoded
from .clients import STREAM, Client, Load
from .cluster import BALANCERS
from .faults import Injected, Scene
from .judge import Judge

# The command that builds each directory of `sdks.SOURCE`.
BUILDS = {
    "libcurl": sdks.BUILDS["capo"],
    "okhttp": sdks.BUILDS["java"],
    "chromium": sdks.BUILDS["javascript"],
}
# The SDK that each program names in its requests.
AGENTS = {"libcurl": "aws-sdk-php/", "okhttp": "aws-sdk-kotlin/", "chromium": "aws-sdk-js/"}
PHP = {"User-Agent": "aws-sdk-php/3.416.2 ua/2.1 OS/Linux lang/php#8.2 GuzzleHttp/7"}
# Earlier releases can repeat their IDs, so a node takes their resends for new calls.
KOTLIN = {
    "User-Agent": "aws-sdk-kotlin/1.8.17 ua/2.1 api/kinesis#1.8.17 os/linux lang/kotlin",
    "x-amz-user-agent": "aws-sdk-kotlin/1.8.17",
}
PORT = 4560
ATTEMPTS = 3
# The callers that share each program, and the seconds that each waits between its calls. With fewer
# callers, a kill could find all of them waiting, and cause no resend.
CALLERS = ["put", "put", "put", "batch"]
PAUSE = 0.2


def install() -> None:
    """Needs the network, unless the same sources have been built already."""
    if not shutil.which("chromium"):
        raise SystemExit("The cells resends/* need chromium: install it, or select others.")
    for name, command in BUILDS.items():
        sdks.build(name, command)


class Imitation(Bridge):
    """The headers and the retries of an SDK, on the real HTTP library of that SDK.

    The process gets a call for each attempt, with the members `Headers` and `Body`. Its response has
    a `Status` and a `Body`.
    """

    def __init__(self, agents: dict[str, str], endpoint: str, *command: object) -> None:
        super().__init__(*command, endpoint)
        self.agents = agents
        self.endpoint = endpoint

    def call(self, operation: str, **members: object) -> Any:
        body = json.dumps(encoded(members))
        headers = self.agents | {
            "Content-Type": "application/x-amz-json-1.1",
            "X-Amz-Target": f"Kinesis_20131202.{operation[0].upper()}{operation[1:]}",
            "amz-sdk-invocation-id": str(uuid.uuid4()),
        }

        for number in range(1, ATTEMPTS):
            try:
                return self.attempt(operation, number, headers, body)
            except ClientError as error:
                is_refused = 400 <= error.response.get("Status", 0) < 500
                if is_refused:
                    raise
            time.sleep(0.1 * number)
        return self.attempt(operation, ATTEMPTS, headers, body)

    def attempt(self, operation: str, number: int, headers: dict[str, str], body: str) -> Any:
        counter = {"amz-sdk-request": f"attempt={number}; max={ATTEMPTS}"}
        request = AWSRequest("POST", self.endpoint, headers | counter, body)
        SigV4Auth(Credentials("test", "test"), "kinesis", "us-east-1").add_auth(request)

        response = super().call(operation, Headers=dict(request.headers), Body=body)
        members = json.loads(response["Body"])
        if response["Status"] != 200:
            error = {"Code": members["__type"], "Message": members.get("message", "")}
            raise ClientError({"Error": error, "Status": response["Status"]}, operation)
        return members


class Resends:
    """Finds resends in the packets of the cell's loopback device, because a browser hides them."""

    def __init__(self) -> None:
        # For each program and call ID, the client ports from which the first attempt was sent.
        self.ports: dict[tuple[str, str], set[int]] = defaultdict(set)

    def watch(self) -> None:
        packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM)
        packets.bind(("lo", socket.ETHERTYPE_IP))
        threading.Thread(target=self.receive, args=(packets,), daemon=True).start()

    def receive(self, packets: socket.socket) -> None:
        while packet := packets.recv(4096):
            header_length = (packet[0] & 0x0F) * 4
            segment = packet[header_length:]
            protocol = packet[9]
            source, destination = struct.unpack_from("!HH", segment)
            if protocol == socket.IPPROTO_TCP and destination == PORT:
                self.note(source, segment.decode("latin-1"))

    def note(self, port: int, segment: str) -> None:
        """Counts the segment if it has the headers of a put's first attempt."""
        request = segment.lower()
        call_id = re.search(r"\namz-sdk-invocation-id: (\S+)", request)
        if not call_id or ".putrecord" not in request or "attempt=1;" not in request:
            return

        for name, agent in AGENTS.items():
            if agent in request:
                self.ports[name, call_id[1]].add(port)

    def problems(self, judge: Judge) -> list[str]:
        """Prints the counts of each program, and names those with duplicates or without a resend."""
        puts = Counter(name for name, _ in self.ports)
        resent = Counter(name for (name, _), ports in self.ports.items() if len(ports) > 1)

        problems = []
        for name in AGENTS:
            copies = [len(it) for record, it in judge.copies.items() if f"/{name}/" in record]
            duplicated = sum(count > 1 for count in copies)
            counts = f"{name}: {resent[name]} of {puts[name]} puts were resent"
            counts += f", and {duplicated} of {len(copies)} records are stored more than once"
            print(counts)
            if duplicated:
                problems.append(counts)
            if not resent[name]:
                problems.append(f"{name} has resent no put, so the cell proves nothing")
        return problems


def add_all(load: Load) -> None:
    endpoint = f"http://{BALANCERS[load.first]}:{PORT}"
    home = sdks.INSTALLED
    browser = shutil.which("chromium")
    bridges = {
        "libcurl": Imitation(PHP, endpoint, sys.executable, home / "libcurl/post.py"),
        "okhttp": Imitation(KOTLIN, endpoint, *sdks.java("okhttp", "Post")),
        "chromium": Bridge("node", home / "chromium/calls.mjs", browser, endpoint),
    }

    for name, bridge in bridges.items():
        for number, kind in enumerate(CALLERS):
            client = Client(load, load.first, f"{name}/{kind}-{number}", bridge)
            client.pause = PAUSE
            load.add(client, getattr(client, kind))


@contextmanager
def before_responses(kind: str, scene: Scene) -> Iterator[None]:
    """Kills or pauses a node while it holds back the responses of puts that it has stored."""
    scene.cluster.command("fault", "slow-response", f"--stream={STREAM}", "--by=1s", "--for=10m")
    # Only a request on a reused connection is resent, and the last fault has closed some.
    time.sleep(2)
    # This heals both faults.
    with Injected(kind + " --az {one}")(scene):
        yield
