"""A consumer that prints its records, and makes one mistake or none: consumer.py [MISTAKE]."""

import contextlib
import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

MISTAKE = sys.argv[1] if sys.argv[1:] else "none"
STREAM = os.environ["TRISTREAM_STREAM"]
STATE = Path(os.environ["TRISTREAM_STATE"])
kinesis = boto3.client("kinesis")

fetched: dict[str, str] = {}
failed: set[str] = set()
iterators: dict[str, str] = {}


def save(shard: str, number: str) -> None:
    (STATE / "draft").write_text(number)
    (STATE / "draft").replace(STATE / shard)


def shut_down(*_: object) -> None:
    for shard, number in fetched.items():
        save(shard, number)
    os._exit(0)


def listed() -> list[dict[str, Any]]:
    page = kinesis.list_shards(StreamName=STREAM)
    shards = list(page["Shards"])
    while "NextToken" in page and MISTAKE != "ignored_next_token":
        page = kinesis.list_shards(NextToken=page["NextToken"])
        shards += page["Shards"]
    return shards


def readable(ended: set[str]) -> list[dict[str, Any]]:
    shards = [shard for shard in listed() if shard["ShardId"] not in ended]
    if MISTAKE == "not_reached":
        return [shard for shard in shards if "ParentShardId" not in shard]
    if MISTAKE == "child_before_parent":
        return shards

    unfinished = {shard["ShardId"] for shard in shards}
    kinds = ("ParentShardId", "AdjacentParentShardId")
    return [shard for shard in shards if not unfinished & set(map(shard.get, kinds))]


def iterator(shard: str) -> str:
    start = {"ShardIteratorType": "TRIM_HORIZON"}
    if MISTAKE == "skipped_records" and shard in failed:
        start = {"ShardIteratorType": "LATEST"}
    elif (STATE / shard).exists():
        start["ShardIteratorType"] = "AFTER_SEQUENCE_NUMBER"
        start["StartingSequenceNumber"] = (STATE / shard).read_text()
    response = kinesis.get_shard_iterator(StreamName=STREAM, ShardId=shard, **start)
    return str(response["ShardIterator"])


def process(shard: str, records: list[dict[str, Any]]) -> None:
    if not records:
        return
    fetched[shard] = records[-1]["SequenceNumber"]
    if MISTAKE == "checkpoint_before_work":
        save(shard, fetched[shard])
    if MISTAKE == "processed_twice" and shard in failed:
        records = [records[0], *records]

    for record in reversed(records) if MISTAKE == "processed_out_of_order" else records:
        time.sleep(0.002)
        print("billed", record["Data"].decode())
    save(shard, fetched[shard])


def read(shard: dict[str, Any]) -> bool:
    """Processes one page, and returns whether the shard has ended."""
    name = shard["ShardId"]
    try:
        token = iterators.pop(name, None) or iterator(name)
        page = kinesis.get_records(ShardIterator=token, Limit=40)
    except (BotoCoreError, ClientError):
        failed.add(name)
        return False

    has_ended = not page.get("NextShardIterator")
    is_closed = "EndingSequenceNumber" in shard["SequenceNumberRange"]
    if MISTAKE == "empty_page_as_end" and is_closed and not page["Records"]:
        return True
    if MISTAKE == "ignored_last_page" and has_ended:
        return True

    process(name, page["Records"])
    failed.discard(name)
    if not has_ended:
        iterators[name] = page["NextShardIterator"]
    return has_ended


if MISTAKE == "saved_fetched_position":
    signal.signal(signal.SIGTERM, shut_down)
if "RESUMES_SLOWLY" in os.environ:
    signal.signal(signal.SIGCONT, lambda *_: time.sleep(6))

finished: set[str] = set()
while True:
    time.sleep(0.1)
    with contextlib.suppress(BotoCoreError, ClientError):
        finished |= {shard["ShardId"] for shard in readable(finished) if read(shard)}
