"""A steady load at the healthy nodes, and the judge of the sweeps."""

import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from .clients import Client, Load
from .cluster import Node
from .history import History, Stored
from .judge import has_failed
from .networks import sdk_at

# The name of these clients, in place of a balancer.
HEALTHY = "healthy"
# A fault may take so many seconds to be overcome.
GRACE = 15
SHARE_MIN = 0.9
# The writers of each shard at the two nodes. Each makes one put per second, and only those of the
# first node send large records, so that one link carries all forwarded bytes.
WRITERS = (8, 2)
PUTS_PER_SECOND = sum(WRITERS)
POLL_PERIOD = 0.5
SMALL_BYTES = 100


class OfferedLoad(Load):
    """Writers and readers of every shard, which call the healthy nodes directly."""

    def __init__(self, healthy: Sequence[Node], shards: int) -> None:
        self.healthy = healthy
        super().__init__([HEALTHY], shards, visitors=0, rate=1, record_bytes=SMALL_BYTES)

    def connect(self, balancer: str) -> Any:
        return sdk_at(self.healthy[0])

    def populate(self, balancer: str, nodes: int, visitors: int) -> None:
        for node, writers in zip(self.healthy, WRITERS, strict=True):
            for number, shard in enumerate(self.shards):
                # The writers of a shard share a client, which has a connection for each.
                sdk = sdk_at(node)
                for writer in range(writers):
                    client = Client(self, balancer, f"{node.name}/put-{number}-{writer}", sdk)
                    self.pace(client, partial(self.put, client, node, shard), 1, writer / writers)
                reader = Client(self, balancer, f"{node.name}/poll-{number}", sdk)
                self.pace(reader, partial(reader.poll, shard), POLL_PERIOD, 0)

    def put(self, client: Client, node: Node, shard: str) -> None:
        client.send([shard], self.record_bytes if node is self.healthy[0] else SMALL_BYTES)

    def pace(self, client: Client, step: Callable[[], None], period: float, delay: float) -> None:
        """Repeats a step on schedule. A step that is late is not made up for."""

        def repeat() -> None:
            due = time.monotonic() + delay
            while not self.stopping.wait(max(0, due - time.monotonic())):
                due = time.monotonic() + period
                step()

        client.history.served[client.name] = 0
        thread = threading.Thread(target=repeat, name=client.name, daemon=True)
        self.threads.append(thread)
        self.callers.append(thread)

    def offer(self, bytes_per_second: float) -> None:
        """Sets the load of each shard."""
        self.record_bytes = max(SMALL_BYTES, int(bytes_per_second / WRITERS[0]))


def shortfalls(history: History, shards: Sequence[str], begin: float, end: float) -> Iterator[str]:
    """What the clients lacked in a period that begins after the grace."""
    taken = Counter(
        outcome.shard
        for call in history.calls
        for outcome in call.records.values()
        if isinstance(outcome, Stored) and begin <= call.ended <= end
    )
    offered = int(PUTS_PER_SECOND * (end - begin))
    for shard in shards:
        if taken[shard] < SHARE_MIN * offered:
            yield f"{shard} took {taken[shard]} of {offered} puts"

    failed = [call for call in history.calls if has_failed(call) and begin <= call.ended <= end]
    if failed:
        yield f"{len(failed)} calls failed, first that of {failed[0].client}: {failed[0].error}"

    readers = {name for name in history.served if "/poll-" in name}
    served = {it.call.client for it in history.pages if it.records and begin <= it.arrived <= end}
    if readers - served:
        yield f"these readers got no record: {', '.join(sorted(readers - served))}"


def median_poll_ms(history: History, begin: float, end: float) -> float | None:
    polls = [it for it in history.calls if it.operation == "get_records"]
    times = [it.ended - it.began for it in polls if begin <= it.began <= end]
    return round(1000 * statistics.median(times), 1) if times else None
