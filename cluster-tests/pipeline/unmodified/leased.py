"""Workers that share shards through a lease table: leased.py [stale_checkpoint]."""

import contextlib
import os
import sys
import time
import uuid
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

LEASE_SECONDS = 3
STREAM = os.environ["TRISTREAM_STREAM"]
ME = uuid.uuid4().hex
kinesis = boto3.client("kinesis")
leases = boto3.resource("dynamodb").Table(STREAM)


def take(shard: str) -> dict[str, Any]:
    """Fails while another worker has the lease."""
    now = int(time.time())
    response = leases.update_item(
        Key={"shard": shard},
        UpdateExpression="SET holder = :me, expires = :later",
        ConditionExpression="attribute_not_exists(holder) OR holder = :me OR expires < :now",
        ExpressionAttributeValues={":me": ME, ":now": now, ":later": now + LEASE_SECONDS},
        ReturnValues="ALL_NEW",
    )
    return dict(response["Attributes"])


def save(shard: str, position: str) -> None:
    values = {":position": position}
    request = {"UpdateExpression": "SET checkpoint = :position", "Key": {"shard": shard}}
    if "stale_checkpoint" not in sys.argv:
        request["ConditionExpression"] = "holder = :me"
        values[":me"] = ME
    leases.update_item(ExpressionAttributeValues=values, **request)


def read(shard: str) -> None:
    start = {"ShardIteratorType": "TRIM_HORIZON"}
    if last := take(shard).get("checkpoint"):
        start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": last}
    iterator = kinesis.get_shard_iterator(StreamName=STREAM, ShardId=shard, **start)
    page = kinesis.get_records(ShardIterator=iterator["ShardIterator"], Limit=40)

    for record in page["Records"]:
        time.sleep(0.01)
        print("billed", record["Data"].decode())
    if "ChildShards" in page:
        save(shard, "END")
    elif page["Records"]:
        save(shard, page["Records"][-1]["SequenceNumber"])


def read_all() -> None:
    page = kinesis.list_shards(StreamName=STREAM)
    shards = page["Shards"]
    while "NextToken" in page:
        page = kinesis.list_shards(NextToken=page["NextToken"])
        shards += page["Shards"]

    items = leases.scan(ConsistentRead=True)["Items"]
    ended = {item["shard"] for item in items if item.get("checkpoint") == "END"}
    for shard in shards:
        parents = {shard.get("ParentShardId"), shard.get("AdjacentParentShardId")} - {None}
        if shard["ShardId"] not in ended and parents <= ended:
            with contextlib.suppress(BotoCoreError, ClientError):
                read(shard["ShardId"])


with contextlib.suppress(ClientError):
    boto3.client("dynamodb").create_table(
        TableName=STREAM,
        KeySchema=[{"AttributeName": "shard", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "shard", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
while True:
    time.sleep(0.2)
    with contextlib.suppress(BotoCoreError, ClientError):
        read_all()
