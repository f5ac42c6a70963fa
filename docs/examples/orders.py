"""A producer and a consumer that record their work in ROLE.jsonl, for `tristream verify`."""

import argparse
import json
import os
import sys
import time
import uuid

import boto3
from botocore.exceptions import BotoCoreError, ClientError

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("role", choices=["producer", "consumer"])
parser.add_argument("stream")
parser.add_argument("--seconds", type=float, default=60, help="how long to run")
arguments = parser.parse_args()
role, stream, end = arguments.role, arguments.stream, time.monotonic() + arguments.seconds
endpoint = os.environ.get("AWS_ENDPOINT_URL_KINESIS", "http://127.0.0.1:4560")
kinesis = boto3.client("kinesis", endpoint_url=endpoint)


def log(event: str, **fields: object) -> None:
    line = {"at_ms": time.time_ns() // 1_000_000, "by": role, "event": event, **fields}
    with open(f"{role}.jsonl", "a", encoding="utf-8") as file:
        file.write(json.dumps(line) + "\n")


def produce() -> None:
    """Sends each record until it is acknowledged, and only then the next."""
    run, number = uuid.uuid4().hex[:8], 1
    while time.monotonic() < end:
        key, data = f"customer-{number % 5}", f"order {run}-{number}"
        log("invoke", record=number, key=key, data=data)
        try:
            put = kinesis.put_record(StreamName=stream, PartitionKey=key, Data=data)
        except (BotoCoreError, ClientError) as error:
            log("unknown", record=number, why=str(error))
            print(f"retrying: {error}", file=sys.stderr)
        else:
            log("ok", record=number, shard=put["ShardId"], sequence_number=put["SequenceNumber"])
            number += 1
        time.sleep(0.05)


# To survive a restart, a consumer must save these in the transaction of its work.
positions: dict[str, str] = {}
done: set[bytes] = set()


def process_page(shard: str) -> bool:
    """Returns whether the shard has ended."""
    start = {"ShardIteratorType": "TRIM_HORIZON"}
    if last := positions.get(shard):
        start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": last}
    iterator = kinesis.get_shard_iterator(StreamName=stream, ShardId=shard, **start)
    page = kinesis.get_records(ShardIterator=iterator["ShardIterator"])
    for record in page["Records"]:
        # A record that was resent after an unknown outcome may be stored twice.
        if record["Data"] not in done:
            done.add(record["Data"])  # Your work goes here.
            log("processed", shard=shard, sequence_number=record["SequenceNumber"])
        positions[shard] = record["SequenceNumber"]
    return not page.get("NextShardIterator")


def consume() -> None:
    """Reads every shard whose parents have ended."""
    ended: set[str] = set()
    while time.monotonic() < end:
        try:
            shards = kinesis.list_shards(StreamName=stream)["Shards"]
            unfinished = {shard["ShardId"] for shard in shards} - ended
            for shard in shards:
                name = shard["ShardId"]
                parents = {shard.get("ParentShardId"), shard.get("AdjacentParentShardId")}
                if name in unfinished and not parents & unfinished and process_page(name):
                    ended.add(name)
        except (BotoCoreError, ClientError) as error:
            print(f"retrying: {error}", file=sys.stderr)
        time.sleep(0.25)


log("start", stream=stream)
if role == "producer":
    produce()
else:
    consume()
