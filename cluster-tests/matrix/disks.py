"""The faults of the sweep through the disk of one node."""

import os
import shlex
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from urllib3.exceptions import HTTPError

from .cluster import EXITED, Node, run, wait, within
from .faults import Injected, Scene
from .networks import create, delay_between, sdk_at

# The shim reads the active fault from this file, such as `reads fail`.
FAULT = Path("disk-fault")
# While this file exists, the node starts with `--join`.
JOINS = Path("disk-joins")
# While this file exists, the node does not start.
STAYS_DOWN = Path("disk-stays-down")
# The stream for the cells' own calls.
STREAM = "disk"
SHARD = {"StreamName": STREAM, "ShardId": "shardId-000000000000"}
RECORDS = [f"record {number}".encode() for number in range(20)]
# A node must stop within so many seconds after its files are deleted or replaced.
STOP_TIME = 5
# Shell commands that replace the files of the directory `$1` by copies. Creating the archive ends
# with status 1 if a file changes meanwhile.
COPY_COMMANDS = {
    "extracted": 'tar -cf copy.tar "$1"; [ $? -le 1 ] && tar -xf copy.tar',
    "moved": 'mkdir other && mount -t tmpfs none other && mv "$1" other && ln -s "other/$1" "$1"',
}


def with_shim(binary: Path, zone: str) -> Path:
    """A program that runs the binary on top of disk_shim.c."""
    shim, program = Path("disk_shim.so").resolve(), Path(f"with-shim-{zone}").resolve()
    run("cc", "-shared", "-fPIC", "-o", shim, Path(__file__).with_name("disk_shim.c"))
    # The supervisor gives up after 20 starts, so a node on a bad disk pauses before each.
    program.write_text(
        "#!/bin/sh\n"
        f"[ -e {FAULT} ] && sleep 3\n"
        f"while [ -e {STAYS_DOWN} ]; do sleep 0.2; done\n"
        f'[ -e {JOINS} ] && set -- "$@" --join\n'
        f'LD_PRELOAD={shlex.quote(str(shim))} exec {shlex.quote(str(binary))} "$@"\n'
    )
    program.chmod(0o755)
    return program


@contextmanager
def shimmed(fault: str) -> Iterator[None]:
    FAULT.write_text(fault)
    yield
    FAULT.unlink()


def impatient_sdk(node: Node) -> Any:
    """A client that makes one attempt, so that no retry hides a failure."""
    return sdk_at(node, Config(retries={"total_max_attempts": 1}, read_timeout=8))


def exits(node: Node) -> int:
    return node.log.read_text().count(EXITED)


def demand(problems: list[str]) -> None:
    if problems:
        raise RuntimeError("; ".join(problems))


def poll(sdk: Any, **start: object) -> list[bytes]:
    iterator = sdk.get_shard_iterator(**SHARD, **start)["ShardIterator"]
    return [it["Data"] for it in sdk.get_records(ShardIterator=iterator)["Records"]]


def subscribe(sdk: Any, consumer: str) -> list[bytes]:
    start = {"Type": "TRIM_HORIZON"}
    call = sdk.subscribe_to_shard(
        ConsumerARN=consumer, ShardId=SHARD["ShardId"], StartingPosition=start
    )
    records: list[bytes] = []
    until = time.monotonic() + 10
    for event in call["EventStream"]:
        records += [it["Data"] for it in event["SubscribeToShardEvent"]["Records"]]
        if len(records) >= len(RECORDS) or time.monotonic() > until:
            break
    call["EventStream"].close()
    return records


def unreadable(node: Node, consumer: str) -> Iterator[str]:
    """The ways of reading that do not return the older records at this node."""
    sdk = impatient_sdk(node)
    ways: dict[str, Callable[[], list[bytes]]] = {
        "a poll": lambda: poll(sdk, ShardIteratorType="TRIM_HORIZON"),
        "a seek": lambda: poll(sdk, ShardIteratorType="AT_TIMESTAMP", Timestamp=1),
        "a subscription": lambda: subscribe(sdk, consumer),
    }
    for way, read in ways.items():
        try:
            if read() != RECORDS:
                yield f"{way} at {node.name} lacks older records"
        except (BotoCoreError, ClientError, HTTPError) as error:
            yield f"{way} at {node.name} failed: {error}"


def bad_reads(how: str, scene: Scene) -> AbstractContextManager[None]:
    return reading_through(shimmed(f"reads {how}"), scene)


class FailedReads(Injected):
    """The fault hits only a reader of older records."""

    @contextmanager
    def __call__(self, scene: Scene) -> Iterator[None]:
        with reading_through(super().__call__(scene), scene):
            yield


@contextmanager
def reading_through(fault: AbstractContextManager[None], scene: Scene) -> Iterator[None]:
    """The node still serves older records, and `status` names its disk until reads work again."""

    def names_disk() -> bool:
        return f"reads of the disk that holds {scene.one.name}/" in status(scene)

    sdk = sdk_at(scene.other)
    create(sdk, STREAM, 1)
    arn = sdk.describe_stream_summary(StreamName=STREAM)["StreamDescriptionSummary"]["StreamARN"]
    consumer = sdk.register_stream_consumer(StreamARN=arn, ConsumerName="reader")["Consumer"]
    for data in RECORDS:
        sdk.put_record(StreamName=STREAM, PartitionKey="key", Data=data)

    # The records leave the node's memory while the fault lasts.
    with fault:
        yield
        problems = list(unreadable(scene.one, consumer["ConsumerARN"]))
        if not within(5, names_disk):
            problems.append("`status` does not name the disk")

    demand(problems)
    wait("the warning to end", lambda: not names_disk(), 15)
    demand([f"{scene.one.name} has stopped"] if exits(scene.one) else [])


def status(scene: Scene) -> str:
    """What `tristream status` prints, on one line."""
    command = shlex.join([str(scene.cluster.binary), "status", f"--endpoint={scene.other.peer}"])
    return " ".join(run("sh", "-c", f"{command} 2>&1 || true").split())


@contextmanager
def refused_writes(fault: str, scene: Scene) -> Iterator[None]:
    """The node stops, and returns once its disk works."""
    with shimmed(fault):
        yield
        demand([] if exits(scene.one) else [f"{scene.one.name} has not stopped"])


@contextmanager
def hanging_writes(fault: str, scene: Scene) -> Iterator[None]:
    """The node leaves service."""
    with shimmed(fault):
        yield
        demand([] if scene.one.reports_failure() else [f"{scene.one.name} passes its check"])


def acknowledges_alone(scene: Scene) -> bool:
    """Whether the third node acknowledges a put while `other` is paused."""
    third = next(it for it in scene.cluster.nodes if it not in (scene.one, scene.other))
    sdk = impatient_sdk(third)

    def put() -> bool:
        try:
            sdk.put_record(StreamName=STREAM, PartitionKey="key", Data=b"one copy")
        except (BotoCoreError, ClientError):
            return False
        return True

    pid = scene.other.pid()
    os.kill(pid, signal.SIGSTOP)
    is_acknowledged = within(6, put)
    os.kill(pid, signal.SIGCONT)
    return is_acknowledged


@contextmanager
def deleted(what: str, scene: Scene) -> Iterator[None]:
    """The node stops and says why, counts as no copy, and is replaced with `--join`."""
    node, directory = scene.one, Path(scene.one.name)
    create(sdk_at(scene.other), STREAM, 1)

    # The fault's file only slows the restarts, which the cluster refuses.
    with shimmed("none"):
        if what == "directory":
            shutil.rmtree(directory)
        else:
            for segment in directory.glob("log/*.seg"):
                segment.unlink()

        problems = []
        if not within(STOP_TIME, lambda: exits(node)):
            problems.append(f"{node.name} does not stop")
        if "was deleted or moved while the node ran" not in node.log.read_text():
            problems.append(f"{node.name} does not say what is gone")
        yield
        if acknowledges_alone(scene):
            problems.append("a put was acknowledged with one copy")
        demand(problems)

        # After an exit, the next start is three seconds away.
        before = exits(node)
        if not within(5, lambda: exits(node) > before):
            os.kill(node.pid(), signal.SIGKILL)
            wait("the node to exit", lambda: exits(node) > before)
        shutil.rmtree(directory, ignore_errors=True)
        JOINS.touch()

    scene.cluster.wait_until_ready()
    scene.cluster.command("moves", "--wait")


@contextmanager
def replaced_by_copies(how: str, scene: Scene) -> Iterator[None]:
    """The node stops and says why, counts as no copy, and is replaced with `--join`."""
    node = scene.one
    create(sdk_at(scene.other), STREAM, 1)

    # A node that restarted on the copies could rightly confirm a put.
    STAYS_DOWN.touch()
    run("sh", "-c", COPY_COMMANDS[how], "sh", node.name)

    problems = []
    if not within(STOP_TIME, lambda: exits(node)):
        problems.append(f"{node.name} does not stop")
    if "while the node ran" not in node.log.read_text():
        problems.append(f"{node.name} does not say what has happened to its files")
    yield
    if acknowledges_alone(scene):
        problems.append("a put was acknowledged with one copy")
    demand(problems)

    run("rm", "-r", node.name)
    JOINS.touch()
    STAYS_DOWN.unlink()
    scene.cluster.wait_until_ready()
    scene.cluster.command("moves", "--wait")


@contextmanager
def full_queue(scene: Scene) -> Iterator[None]:
    """The nearest follower's disk stalls, under a load that fills its write queue of 64 MiB."""
    delay_between([it for it in scene.cluster.nodes if it is not scene.one], 0.002)
    sdk = sdk_at(scene.other)
    # A leader sends a silent follower only a little of each shard, so it takes many shards.
    create(sdk, STREAM, 96)

    def put(shard: int) -> None:
        key = str((2 * shard + 1) * 2**128 // (2 * 96))
        sdk.put_record(StreamName=STREAM, PartitionKey="k", ExplicitHashKey=key, Data=bytes(10**6))

    with Injected("stalled-disk --az {one}")(scene):
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(put, range(96)))
        yield
