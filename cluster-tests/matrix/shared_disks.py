"""A fault of the disks of several nodes at once, while retention, checkpoints and compaction run.

Each shard of the stream `expiring` is checkpointed and purged all the time, and `bulk` fills the
segments that compaction then frees. After the heal, `expiring` gets a long retention, so that the
records which it has then must outlast compaction and a restart.
"""

import itertools
import os
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from botocore.exceptions import BotoCoreError, ClientError

from .cluster import Node, wait, within
from .disks import demand, exits, impatient_sdk, shimmed
from .faults import Fault, Scene
from .networks import create
from .strain import repeating

# The retention of a new stream, in seconds.
RETENTION = 15
MIB = 2**20
SETTINGS = f"""
enable_faults = true
retention_override_seconds = {RETENTION}
log.segment_bytes = {MIB}
"""
EXPIRING, BULK = "expiring", "bulk"
# The hash key at which each shard of `expiring` begins.
SHARDS = {f"shardId-{number:012}": number * 2**127 for number in range(2)}
# Each node gets a put for each shard, and one of `BULK_BYTES`, in this time.
PERIOD = 0.5
BULK_BYTES = 150_000
# What may remain of a log once `bulk` has expired, which took three times as much.
COMPACTED_BYTES = 5 * MIB
# The seconds within which the cluster must get over each step.
PATIENCE = 40


class Acknowledged(NamedTuple):
    began: float
    shard: str
    number: str
    data: bytes


def retain(sdk: Any, stream: str) -> None:
    """From now on, the stream's records outlast the cell."""
    sdk.increase_stream_retention_period(StreamName=stream, RetentionPeriodHours=8760)


def log_bytes(node: Node) -> int:
    return sum(path.stat().st_size for path in Path(node.name).glob("log/*.seg"))


class Streams:
    """The calls to `expiring` and `bulk`, which go directly to the nodes."""

    def __init__(self, nodes: list[Node]) -> None:
        self.sdks = {node: impatient_sdk(node) for node in nodes}
        self.any_sdk = self.sdks[nodes[0]]
        self.numbers = itertools.count()
        self.acknowledged: list[Acknowledged] = []
        create(self.any_sdk, EXPIRING, len(SHARDS))
        create(self.any_sdk, BULK, 1)

    def put(self, node: Node, shard: str) -> bool:
        began, data = time.monotonic(), f"record {next(self.numbers)}".encode()
        place = {"PartitionKey": "key", "ExplicitHashKey": str(SHARDS[shard])}
        with suppress(BotoCoreError, ClientError):
            response = self.sdks[node].put_record(StreamName=EXPIRING, Data=data, **place)
            self.acknowledged.append(Acknowledged(began, shard, response["SequenceNumber"], data))
            return True
        return False

    def offer(self, node: Node) -> None:
        for shard in SHARDS:
            self.put(node, shard)
        with suppress(BotoCoreError, ClientError):
            self.sdks[node].put_record(StreamName=BULK, PartitionKey="key", Data=bytes(BULK_BYTES))

    def takes_puts(self) -> bool:
        return all(self.put(node, shard) for node in self.sdks for shard in SHARDS)

    def try_to_retain(self) -> bool:
        with suppress(BotoCoreError, ClientError):
            retain(self.any_sdk, EXPIRING)
            return True
        return False

    def read(self, node: Node, shard: str) -> set[tuple[str, bytes]]:
        """The sequence numbers and data that a node returns, until the tip, an error or 3 s."""
        sdk = self.sdks[node]
        records = set()
        until = time.monotonic() + 3
        with suppress(BotoCoreError, ClientError):
            start = {"ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"}
            iterator = sdk.get_shard_iterator(StreamName=EXPIRING, **start)["ShardIterator"]
            while time.monotonic() < until:
                page = sdk.get_records(ShardIterator=iterator)
                records |= {(it["SequenceNumber"], it["Data"]) for it in page["Records"]}
                iterator = page["NextShardIterator"]
                if not page["Records"] and page["MillisBehindLatest"] == 0:
                    break
        return records

    def is_expiring(self) -> bool:
        """Whether the oldest record has expired on every node."""
        if not self.acknowledged:
            return False
        _, shard, number, data = self.acknowledged[0]
        pages = [self.read(node, shard) for node in self.sdks]
        return all(records and (number, data) not in records for records in pages)

    def unreadable(self, since: float) -> str | None:
        """What a node lacks of the records whose puts began after this time."""
        for node, shard in itertools.product(self.sdks, SHARDS):
            puts = [it for it in self.acknowledged if it.shard == shard and it.began > since]
            if missing := {(it.number, it.data) for it in puts} - self.read(node, shard):
                return f"{node.name} does not return {len(missing)} of {len(puts)} in {shard}"
        return None

    def failures_to_serve(self, since: float) -> list[str]:
        problems = []
        if not within(PATIENCE, self.takes_puts):
            problems.append("a shard takes no puts")
        is_readable = within(PATIENCE, lambda: not self.unreadable(since))
        if not is_readable and (lack := self.unreadable(since)):
            problems.append(f"records are missing: {lack}")
        return problems


def restart(nodes: list[Node]) -> None:
    """Kills the nodes, because an orderly stop would write new checkpoints."""
    before = {node: exits(node) for node in nodes}
    for pid in [node.pid() for node in nodes]:
        os.kill(pid, signal.SIGKILL)
    wait("the nodes to exit", lambda: all(exits(node) > before[node] for node in nodes))


@contextmanager
def shimmed_for(fault: str, _scene: Scene) -> Iterator[None]:
    with shimmed(fault):
        yield


@contextmanager
def while_expiring(fault: Fault, scene: Scene) -> Iterator[None]:
    """The cluster serves again by itself, and has every record after compaction and a restart."""
    nodes = scene.cluster.nodes
    streams = Streams(nodes)
    offers = [partial(streams.offer, node) for node in nodes]

    with repeating(offers, PERIOD):
        time.sleep(RETENTION)
        wait("records to expire", streams.is_expiring, PATIENCE)
        with fault(scene):
            yield

        wait("a longer retention", streams.try_to_retain, PATIENCE)
        # No later record can have expired before the retention was increased.
        since = time.monotonic() - RETENTION
        problems = [f"after the heal, {it}" for it in streams.failures_to_serve(since)]

    def is_compacted() -> bool:
        return all(log_bytes(node) <= COMPACTED_BYTES for node in nodes)

    if not within(RETENTION + PATIENCE, is_compacted):
        problems.append("after the heal, expired records are not removed from the disks")
        # Only compaction shows whether the nodes have forgotten something that they need.
        streams.any_sdk.delete_stream(StreamName=BULK)
        within(PATIENCE, is_compacted)

    restart(nodes)
    problems += [f"after the restart, {it}" for it in streams.failures_to_serve(since)]
    demand(problems)
