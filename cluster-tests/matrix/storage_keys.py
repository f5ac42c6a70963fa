"""Nodes that restart without the storage key of the clients' stream."""

import secrets
import shlex
import urllib.error
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .clients import STREAM
from .cluster import Node, wait
from .faults import Scene
from .networks import sdk_at
from .sectors import restart, victims

KEY = Path("storage-key")


def mark(zone: str) -> Path:
    """While this file exists, the zone's node starts without the key."""
    return Path(f"keyless-{zone}")


def with_key(binary: Path, zone: str) -> Path:
    """A program that runs the binary with the storage key."""
    if not KEY.exists():
        KEY.write_text(secrets.token_hex(32))

    program = Path(f"with-key-{zone}").resolve()
    program.write_text(
        "#!/bin/sh\n"
        f"[ -e {mark(zone)} ] || export TRISTREAM_STORAGE_KEY_FILE={KEY}\n"
        f'exec {shlex.quote(str(binary))} "$@"\n'
    )
    program.chmod(0o755)
    return program


def shortfall(node: Node) -> str:
    """Why the node is not whole, or nothing."""
    try:
        node.get("/readyz?whole")
    except urllib.error.HTTPError as error:
        return error.read().decode()
    return ""


@contextmanager
def missing(count: int, scene: Scene) -> Iterator[None]:
    """A node without the key is whole only if no other replica has the key either."""
    nodes = victims(count, scene)
    key = {"EncryptionType": "KMS", "KeyId": "alias/aws/kinesis"}
    sdk_at(scene.other).start_stream_encryption(StreamName=STREAM, **key)

    for node in nodes:
        mark(node.zone).touch()
    restart(nodes)
    yield
    if count == 1:
        wait("the node to say what it lacks", lambda: "storage key" in shortfall(scene.one), 15)
    else:
        wait("the nodes to be whole", lambda: not any(map(shortfall, nodes)), 30)

    for node in nodes:
        mark(node.zone).unlink()
    restart(nodes)
    wait("the nodes to be whole again", lambda: not any(map(shortfall, nodes)), 30)
