"""What must hold for the concurrent HTTP/2 client, beyond the demands of every cell."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from .cluster import wait
from .faults import Injected, Scene
from .networks import create, latest, sdk_at
from .nodejs import JavaScript

READS = 40
# The smallest retry quota of an SDK covers so many retries.
RETRIES_MAX = 35


@contextmanager
def last_node(scene: Scene) -> Iterator[None]:
    """A node without a quorum sends its clients away, but only after whole responses."""
    sdk, data = sdk_at(scene.one), b"x" * 100_000
    create(sdk, "large", 1)
    iterator = latest(sdk, "large", "shardId-000000000000")
    sdk.put_record(StreamName="large", PartitionKey="k", Data=data)
    down = (scene.one.zone, scene.other.zone)
    last = next(node for node in scene.cluster.nodes if node.zone not in down)
    wait("the record", lambda: sdk_at(last).get_records(ShardIterator=iterator)["Records"])
    readers = scene.load.javascript | {last.name: JavaScript(last.api)}

    def read(reader: Any) -> None:
        if [it["Data"] for it in reader.get_records(ShardIterator=iterator)["Records"]] != [data]:
            raise RuntimeError("the page lacks the record")

    with Injected("kill --az {two}")(scene), ThreadPoolExecutor(READS * len(readers)) as pool:
        wait("the last node to fail its check", last.reports_failure)
        yield
        reads = {at: [pool.submit(read, it) for _ in range(READS)] for at, it in readers.items()}
        problems = [
            f"{len(errors)} of {READS} reads failed at {at}: {errors[0]!r}"
            for at, futures in reads.items()
            if (errors := [error for it in futures if (error := it.exception())])
        ]
    if problems:
        raise RuntimeError("; ".join(problems))


@contextmanager
def graceful_stops(scene: Scene) -> Iterator[None]:
    """Each node stops in turn, and all stops together would not exhaust a retry quota."""
    cluster = scene.cluster
    for node in cluster.nodes:
        with Injected(f"stop --az {node.name}")(scene):
            if node is scene.one:
                yield
        cluster.wait_until_ready()
    retries = sum(sdk.retries for sdk in scene.load.javascript.values())
    print(f"The JavaScript SDK made {retries} retries.")
    if retries > RETRIES_MAX:
        raise RuntimeError(f"the stops took {retries} retries")
