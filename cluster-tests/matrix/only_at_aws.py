"""Faults that give responses which only AWS gives, and which the matrix's clients cannot meet.

Each is aimed at a stream of its own, so the clients of the other stream must notice nothing.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from .cluster import wait
from .faults import Injected, Scene

STREAM = "imitated"
PARENT = "shardId-000000000000"


class Imitated(Injected):
    """The fault is aimed at a stream whose first shard holds one record and has been split."""

    def __init__(self, kind: str, check: Callable[[Any], None]) -> None:
        super().__init__(f"{kind} --stream {STREAM}")
        self.check = check

    @contextmanager
    def __call__(self, scene: Scene) -> Iterator[None]:
        sdk = scene.load.connect(scene.load.first)
        create_split_stream(sdk)

        with super().__call__(scene):
            self.check(sdk)
            yield


def create_split_stream(sdk: Any) -> None:
    def is_active() -> bool:
        summary = sdk.describe_stream_summary(StreamName=STREAM)["StreamDescriptionSummary"]
        return bool(summary["StreamStatus"] == "ACTIVE")

    sdk.create_stream(StreamName=STREAM, ShardCount=1)
    wait("the new stream", is_active)

    sdk.put_record(StreamName=STREAM, PartitionKey="key", Data="last")
    sdk.split_shard(StreamName=STREAM, ShardToSplit=PARENT, NewStartingHashKey=str(2**127))
    wait("the split", is_active)


def first_page(sdk: Any, shard: str) -> Any:
    start = sdk.get_shard_iterator(
        StreamName=STREAM, ShardId=shard, ShardIteratorType="TRIM_HORIZON"
    )
    return sdk.get_records(ShardIterator=start["ShardIterator"])


def data_of(page: Any) -> list[bytes]:
    return [record["Data"] for record in page["Records"]]


def ends_with_records(sdk: Any) -> None:
    page = first_page(sdk, PARENT)

    assert data_of(page) == [b"last"], page
    assert len(page["ChildShards"]) == 2, page
    assert "NextShardIterator" not in page, page


def lists_in_pages(sdk: Any) -> None:
    pages = [sdk.list_shards(StreamName=STREAM)]
    while "NextToken" in pages[-1] and len(pages) < 10:
        pages.append(sdk.list_shards(NextToken=pages[-1]["NextToken"]))

    listed = [[shard["ShardId"] for shard in page["Shards"]] for page in pages]
    assert listed == [[f"shardId-{index:012}"] for index in range(3)], listed


def stores_twice(sdk: Any) -> None:
    acknowledged = sdk.put_record(StreamName=STREAM, PartitionKey="key", Data="twice")
    page = first_page(sdk, acknowledged["ShardId"])

    assert data_of(page) == [b"twice", b"twice"], page
    assert acknowledged["SequenceNumber"] in [it["SequenceNumber"] for it in page["Records"]], page


CHECKS = {
    "records-at-end": ends_with_records,
    "paged-shards": lists_in_pages,
    "double-put": stores_twice,
}
