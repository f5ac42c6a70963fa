"""The SDKs of the cells `clients/*`, which all make calls at the same time."""

import hashlib
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

from . import nodejs
from .bridge import Bridge
from .clients import Client, Load
from .cluster import BALANCERS, ROOT, ZONES
from .history import Call, Error, History
from .judge import has_failed

SOURCE = Path(__file__).with_name("programs")
INSTALLED = ROOT / "target/matrix-sdks"

# The command that builds each directory of `SOURCE`.
BUILDS = {
    "go": ["go", "build", "-buildvcs=false", "-o", "calls", "."],
    "java": ["mvn", "--batch-mode", "--quiet", "compile", "dependency:copy-dependencies"],
    "javascript": ["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"],
    "capo": [sys.executable, "-m", "pip", "install", "--target=.", "-r", "requirements.txt"],
}


def java(name: str, main_class: str) -> list[str]:
    """The command that runs a directory of `SOURCE`. Its options only save processor time."""
    classes = f"{INSTALLED}/{name}/target/classes:{INSTALLED}/{name}/target/dependency/*"
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classes, main_class]


JAVA = java("java", "Calls")
# The command of each SDK, without its last argument, which is the endpoint.
COMMANDS = {
    "go-1": [f"{INSTALLED}/go/calls", "1"],
    "go-2": [f"{INSTALLED}/go/calls", "2"],
    "javascript-2": ["node", "--no-warnings", f"{INSTALLED}/javascript/calls.mjs", "2"],
    "javascript-3.999": ["node", f"{nodejs.INSTALLED}/calls.mjs", "3"],
    "javascript-3": ["node", "--no-warnings", f"{INSTALLED}/javascript/calls.mjs", "3"],
    "java-sync": [*JAVA, "sync"],
    "java-async": [*JAVA, "async"],
    "capo": [sys.executable, f"{INSTALLED}/capo/calls.py"],
}
# These send no call ID, so the record of a retry may be stored twice.
WITHOUT_IDS = {"go-1", "javascript-2", "capo"}
# capo retries neither a write to a connection that has just been closed, nor the calls of a
# connection on which any frame follows a GOAWAY, although HTTP/2 allows that.
CAPO_DEFECTS = re.compile(r"WriteError\(|ProtocolError\(.* in state ConnectionState\.CLOSED")
# The callers that share the client of an SDK, and the seconds that each waits between its calls.
CALLERS = ["put", "put", "batch", "poll"]
PAUSE = 0.6


def install() -> None:
    """Needs the network, unless the same sources have been built already."""
    nodejs.install()
    for name, command in BUILDS.items():
        build(name, command)
    shutil.copy(nodejs.SOURCE / "calls.mjs", INSTALLED / "javascript")


def build(name: str, command: list[str]) -> None:
    files = sorted(path for path in (SOURCE / name).rglob("*") if path.is_file())
    digest = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()
    home = INSTALLED / name
    stamp = home / f"built-{digest}"
    if stamp.exists():
        return

    if not shutil.which(command[0]):
        raise SystemExit(f"The selected cells need {command[0]}: install it, or select others.")

    shutil.rmtree(home, ignore_errors=True)
    shutil.copytree(SOURCE / name, home)
    done = subprocess.run(command, cwd=home, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"`{' '.join(command)}` failed in {home}:\n{done.stdout}{done.stderr}")
    stamp.touch()


def add_all(load: Load) -> None:
    endpoint = f"http://{BALANCERS[load.first]}:4560"
    bridges = {name: Bridge(*command, endpoint) for name, command in COMMANDS.items()}

    for name, bridge in bridges.items():
        for number, kind in enumerate(CALLERS):
            client = Client(load, load.first, f"{name}/{kind}-{number}", bridge)
            client.pause = PAUSE
            client.sends_ids = name not in WITHOUT_IDS
            load.add(client, getattr(client, kind))


def error_of(call: Call) -> Error | None:
    if has_failed(call):
        return call.error
    return next((it for it in call.records.values() if isinstance(it, Error)), None)


def failures(history: History) -> list[str]:
    """Prints the counts of each SDK, and returns a problem for each one that has failed a call."""
    calls: Counter[str] = Counter()
    errors: dict[str, list[Error]] = {name: [] for name in ["boto3", *COMMANDS]}
    for call in history.calls:
        name = call.client.split("/")[1]
        sdk = name if name in COMMANDS else "boto3"
        calls[sdk] += 1
        if error := error_of(call):
            errors[sdk].append(error)

    problems = []
    for sdk, of_sdk in errors.items():
        counts = f"{sdk}: {len(of_sdk)} of {calls[sdk]} calls failed"
        print(counts, *(error.message for error in of_sdk), sep="\n  ")
        if unexcused := beyond_defects(sdk, of_sdk):
            problems.append(f"{counts}, such as: {unexcused[0].message}")
    return problems


def beyond_defects(sdk: str, errors: list[Error]) -> list[Error]:
    """The errors that no known defect explains. A defect costs each caller one call per fault."""
    if sdk != "capo" or len(errors) > len(CALLERS) * len(ZONES):
        return errors
    return [it for it in errors if not CAPO_DEFECTS.search(it.message)]
