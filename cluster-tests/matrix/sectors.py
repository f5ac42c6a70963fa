"""Sectors that stay unreadable, on one node or on several. disk_shim.c makes their reads fail."""

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from botocore.exceptions import BotoCoreError, ClientError

from .cluster import Node, run, wait, within
from .disks import STAYS_DOWN, STREAM, demand, exits, impatient_sdk, poll
from .faults import Scene
from .networks import create, sdk_at

# The shim reads lines of an inode and an offset from this file.
BAD_SECTORS = Path("disk-bad-sectors")
SECTOR_BYTES = 512
TRAILER_BYTES = 4096
# Every read goes to the disk.
SETTINGS = "log.tail_bytes = 0\n"
SMALL_SEGMENTS = f"{SETTINGS}log.segment_bytes = {2**20}\n"
RECORDS = [f"on a bad sector of node {number}".encode() for number in range(3)]


def victims(count: int, scene: Scene) -> list[Node]:
    return [scene.one] if count == 1 else scene.cluster.nodes


def segments(node: Node) -> list[Path]:
    return sorted(Path(node.name).glob("log/*.seg"))


def spoil(stack: ExitStack, path: Path, offset: int) -> None:
    # While the file is open, no other one gets its inode.
    file = stack.enter_context(path.open("rb"))
    with BAD_SECTORS.open("a") as sectors:
        print(os.fstat(file.fileno()).st_ino, offset - offset % SECTOR_BYTES, file=sectors)


def fill(scene: Scene) -> None:
    sdk = sdk_at(scene.other)
    create(sdk, STREAM, 1)
    for data in RECORDS:
        sdk.put_record(StreamName=STREAM, PartitionKey="key", Data=data)


def has_records(node: Node) -> bool:
    with suppress(BotoCoreError, ClientError):
        records = poll(impatient_sdk(node), ShardIteratorType="TRIM_HORIZON")
        return records[: len(RECORDS)] == RECORDS
    return False


@contextmanager
def stopped(nodes: Sequence[Node]) -> Iterator[None]:
    """Stops the nodes in an orderly way. Each must start again at its first attempt."""
    before = {node: exits(node) for node in nodes}
    STAYS_DOWN.touch()
    for pid in [node.pid() for node in nodes]:
        os.kill(pid, signal.SIGTERM)
    wait("the nodes to exit", lambda: all(exits(node) > before[node] for node in nodes))

    yield

    STAYS_DOWN.unlink()
    within(30, lambda: [node.get("/readyz") for node in nodes])
    demand([f"{it.name} does not start" for it in nodes if exits(it) > before[it] + 1])


def restart(nodes: Sequence[Node]) -> None:
    with stopped(nodes):
        pass


def demand_restore(scene: Scene, node: Node) -> None:
    """The directory of a stopped node must restore whole, although it has bad sectors."""
    on_bad_disk = ["env", f"LD_PRELOAD={Path('disk_shim.so').resolve()}", scene.cluster.binary]
    report = run(*on_bad_disk, "restore", node.name, f"--data-dir=restored-{node.name}")
    if "INCOMPLETE" in report or STREAM not in report:
        raise RuntimeError(f"the restore of {node.name} lacks records: {report}")


def restore_and_restart(scene: Scene, nodes: Sequence[Node]) -> None:
    with stopped(nodes):
        for node in nodes:
            demand_restore(scene, node)


def demand_records(scene: Scene) -> None:
    for node in scene.cluster.nodes:
        wait(f"{node.name} to return the records", partial(has_records, node), 30)


@contextmanager
def under_records(count: int, scene: Scene) -> Iterator[None]:
    """Each node loses another record of its newest segment, replaces it, and is restarted."""
    nodes = victims(count, scene)
    fill(scene)
    demand_records(scene)

    def are_replaced() -> bool:
        for node in nodes:
            has_records(node)
        return scene.cluster.metric("log_repaired_entries_total") >= count

    with ExitStack() as stack:
        for node, record in zip(nodes, RECORDS, strict=False):
            newest = segments(node)[-1]
            spoil(stack, newest, newest.read_bytes().index(record))

        wait("the nodes to replace the records", are_replaced, 60)
        restore_and_restart(scene, nodes)
        yield
        demand_records(scene)


@contextmanager
def in_footers(count: int, scene: Scene) -> Iterator[None]:
    """Each node loses the trailer of every sealed segment, and is restarted."""
    nodes = victims(count, scene)
    fill(scene)
    for _ in range(4):
        sdk_at(scene.other).put_record(StreamName=STREAM, PartitionKey="key", Data=bytes(900_000))

    with ExitStack() as stack:
        for node in nodes:
            # The segment before the newest may still be getting its footer.
            for sealed in segments(node)[:-2]:
                spoil(stack, sealed, sealed.stat().st_size - TRAILER_BYTES)

        restore_and_restart(scene, nodes)
        yield
        demand_records(scene)
        untouched = [it for it in nodes if "footer of a log segment" not in it.log.read_text()]
        demand([f"{node.name} has rebuilt no footer" for node in untouched])
