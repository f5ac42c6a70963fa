"""A producer and a consumer for `tristream trial`, which make one mistake or none.

applicant.py producer|consumer [MISTAKE[/VARIANT]]
"""

import contextlib
import functools
import itertools
import json
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

WORK_SECONDS = 0.02
KEYS = 5
STREAM = os.environ["TRISTREAM_STREAM"]
STATE = Path(os.environ["TRISTREAM_STATE"])
HISTORY = os.open(os.environ["TRISTREAM_HISTORY"], os.O_WRONLY | os.O_APPEND)
MISTAKE = sys.argv[2] if sys.argv[2:] else "none"
STARTED = time.monotonic()
LIST_SECONDS = {"child_before_parent/rarely-lists": 15.0, "not_reached/lists-once": 1e9}
kinesis = boto3.client("kinesis")


def log(event: str, **fields: object) -> None:
    line = {"at_ms": time.time_ns() // 1_000_000, "by": os.environ["TRISTREAM_BY"], "event": event}
    os.write(HISTORY, json.dumps(line | fields).encode() + b"\n")


def put(numbers: list[int]) -> list[int]:
    """Makes one call, and returns the records that have failed."""
    for number in numbers:
        log("invoke", record=number, key=str(number % KEYS), data=str(number))
    records = [{"PartitionKey": str(number % KEYS), "Data": str(number)} for number in numbers]
    try:
        results = kinesis.put_records(StreamName=STREAM, Records=records)["Records"]
    except (BotoCoreError, ClientError):
        for number in numbers:
            log("unknown", record=number)
        return numbers

    failed = []
    for number, got in zip(numbers, results, strict=True):
        if "ErrorCode" in got:
            log("refused", record=number)
            failed.append(number)
        else:
            log("ok", record=number, shard=got["ShardId"], sequence_number=got["SequenceNumber"])
    return failed


def put_all(numbers: list[int]) -> None:
    failed = put(numbers)
    if MISTAKE == "dropped_failed_records" and failed != numbers:
        return
    if MISTAKE == "resent_stored_record" and failed:
        failed = put(numbers)
    while failed:
        failed = put(failed)
    if MISTAKE == "silent-copies" and numbers[0] == 1:
        kinesis.put_record(StreamName=STREAM, PartitionKey="1", Data="1")


def batches(size: int) -> Iterator[list[int]]:
    for first in itertools.count(1, size):
        time.sleep(WORK_SECONDS * size)
        yield list(range(first, first + size))


def produce() -> None:
    if MISTAKE == "concurrent_puts":
        pool = ThreadPoolExecutor(10)
        for batch in batches(1):
            pool.submit(put_all, batch)

    # With more records than keys, a call has several of one key.
    for batch in batches(3 * KEYS if MISTAKE == "resent_failed_records" else KEYS):
        put_all(batch)


def save(shard: str, number: str) -> None:
    (STATE / "draft").write_text(number)
    (STATE / "draft").replace(STATE / shard)
    log("checkpoint", shard=shard, sequence_number=number)


def work(shard: str, record: dict[str, Any]) -> None:
    """Its result is a file, by which it recognizes a record that it has already processed."""
    result = STATE / record["Data"].decode()
    forgets = MISTAKE in ("repeat_after_restart", "processed_twice", "resent_stored_record")
    if forgets or not result.exists():
        time.sleep(WORK_SECONDS)
        result.touch()
        log("processed", shard=shard, sequence_number=record["SequenceNumber"])


def iterator(shard: str, has_failed: bool) -> str:
    start = {"ShardIteratorType": "TRIM_HORIZON"}
    if MISTAKE == "skipped_records" and has_failed:
        start = {"ShardIteratorType": "LATEST"}
    elif (STATE / shard).exists():
        where = "AT" if MISTAKE == "processed_twice" and has_failed else "AFTER"
        start["ShardIteratorType"] = f"{where}_SEQUENCE_NUMBER"
        start["StartingSequenceNumber"] = (STATE / shard).read_text()
    response = kinesis.get_shard_iterator(StreamName=STREAM, ShardId=shard, **start)
    return str(response["ShardIterator"])


def process(shard: str, records: list[dict[str, Any]]) -> None:
    for record in reversed(records) if MISTAKE == "processed_out_of_order" else records:
        if MISTAKE == "checkpoint_before_work":
            save(shard, record["SequenceNumber"])
        work(shard, record)
    if records:
        save(shard, records[-1]["SequenceNumber"])


@functools.lru_cache(maxsize=1)
def listed(_period: float) -> list[dict[str, Any]]:
    return list(kinesis.list_shards(StreamName=STREAM)["Shards"])


def readable(ended: set[str]) -> list[str]:
    seconds = LIST_SECONDS.get(MISTAKE, 0.1)
    shards = listed((time.monotonic() - STARTED) // seconds)
    unfinished = {shard["ShardId"] for shard in shards} - ended
    chosen = []
    for shard in shards:
        parents = {shard.get("ParentShardId"), shard.get("AdjacentParentShardId")} - {None}
        if MISTAKE == "child_before_parent/adjacent":
            parents = {shard.get("ParentShardId")}
        if MISTAKE == "not_reached" and parents:
            continue
        ignores_parents = MISTAKE in ("child_before_parent", "child_before_parent/rarely-lists")
        if ignores_parents or not parents & unfinished:
            chosen.append(shard["ShardId"])
    return [shard for shard in chosen if shard in unfinished]


def consume() -> None:
    ended: set[str] = set()
    failed: set[str] = set()
    iterators: dict[str, str] = {}
    while True:
        time.sleep(0.1)
        shards = []
        with contextlib.suppress(BotoCoreError, ClientError):
            shards = readable(ended)

        for shard in shards:
            try:
                token = iterators.pop(shard, None) or iterator(shard, shard in failed)
                page = kinesis.get_records(ShardIterator=token, Limit=20)
            except (BotoCoreError, ClientError):
                failed.add(shard)
                continue

            process(shard, page["Records"])
            if page.get("NextShardIterator"):
                iterators[shard] = page["NextShardIterator"]
            else:
                ended.add(shard)


log("start", stream=STREAM)
if sys.argv[1] == "producer":
    produce()
else:
    consume()
