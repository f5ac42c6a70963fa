"""Walks boto3 through the life of a stream and a table. See ../README.md for what walks share."""

import os
import sys
import time
from collections.abc import Callable
from typing import Any

import boto3
from botocore.exceptions import ClientError

STREAM = sys.argv[1]
KEYS = [f"key-{number}" for number in range(8)]

kinesis = boto3.client("kinesis", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
# The data of each key, in the order in which it was put.
sent = {key: [] for key in KEYS}


def say(words):
    print(words, flush=True)


def put(data):
    """Puts one record of each key with a call of its own, then one more of each in a batch."""
    for key in KEYS:
        kinesis.put_record(StreamName=STREAM, PartitionKey=key, Data=f"{data}, single".encode())
        sent[key].append(f"{data}, single")
    records = [{"PartitionKey": key, "Data": f"{data}, batched".encode()} for key in KEYS]
    for _ in range(10):
        results = kinesis.put_records(StreamName=STREAM, Records=records)["Records"]
        records = [record for record, result in zip(records, results) if "ErrorCode" in result]
        if not records:
            break
    assert not records, results
    for key in KEYS:
        sent[key].append(f"{data}, batched")


def shards():
    """Parents come before their children."""
    pages = kinesis.get_paginator("list_shards").paginate(StreamName=STREAM)
    return [shard["ShardId"] for page in pages for shard in page["Shards"]]


def read_all():
    read = {key: [] for key in KEYS}
    for shard in shards():
        iterator = kinesis.get_shard_iterator(
            StreamName=STREAM, ShardId=shard, ShardIteratorType="TRIM_HORIZON"
        )["ShardIterator"]
        behind = None
        while iterator and behind != 0:
            answer = kinesis.get_records(ShardIterator=iterator)
            for record in answer["Records"]:
                read[record["PartitionKey"]].append(record["Data"].decode())
            iterator, behind = answer.get("NextShardIterator"), answer["MillisBehindLatest"]
    return read


def subscribe_all(consumer):
    read = {key: [] for key in KEYS}
    for shard in shards():
        events = kinesis.subscribe_to_shard(
            ConsumerARN=consumer, ShardId=shard, StartingPosition={"Type": "TRIM_HORIZON"}
        )["EventStream"]
        for event in events:
            event = event["SubscribeToShardEvent"]
            for record in event["Records"]:
                read[record["PartitionKey"]].append(record["Data"].decode())
            if event["MillisBehindLatest"] == 0:
                break
        events.close()
    return read


def refusal(name: str, call: Callable[..., object], **parameters: object) -> Any:
    """Returns the response of a call that must fail with this error."""
    try:
        call(**parameters)
    except ClientError as error:
        assert error.response["Error"]["Code"] == name, error.response
        return error.response
    raise AssertionError(f"no {name}")


def use_table() -> None:
    """boto3 verifies the x-amz-crc32 of a DynamoDB response, but only if the header is present."""
    tables = boto3.client("dynamodb", endpoint_url=os.environ["AWS_ENDPOINT_URL"])
    table = {"TableName": STREAM}
    schema = {
        "KeySchema": [
            {"AttributeName": "app", "KeyType": "HASH"},
            {"AttributeName": "lease", "KeyType": "RANGE"},
        ],
        "AttributeDefinitions": [
            {"AttributeName": name, "AttributeType": "S"} for name in ("app", "lease")
        ],
        "BillingMode": "PAY_PER_REQUEST",
    }
    refusal("ResourceNotFoundException", tables.describe_table, **table)
    created = tables.create_table(**table, **schema)
    assert "x-amz-crc32" in created["ResponseMetadata"]["HTTPHeaders"], created
    tables.get_waiter("table_exists").wait(**table, WaiterConfig={"Delay": 1})
    refusal("ResourceInUseException", tables.create_table, **table, **schema)

    first, second = ({"app": {"S": "walk"}, "lease": {"S": name}} for name in ("s-1", "s-2"))
    tables.put_item(**table, Item={**first, "renewals": {"N": "0"}})

    def renewal(seen: int) -> dict[str, object]:
        return {
            **table,
            "Key": first,
            "ConditionExpression": "renewals = :seen",
            "UpdateExpression": "SET renewals = renewals + :one",
            "ExpressionAttributeValues": {":seen": {"N": str(seen)}, ":one": {"N": "1"}},
        }

    renewed = tables.update_item(**renewal(0), ReturnValues="UPDATED_NEW")
    assert renewed["Attributes"] == {"renewals": {"N": "1"}}, renewed
    refusal("ConditionalCheckFailedException", tables.update_item, **renewal(0))
    refusal("ValidationException", tables.update_item, **table, Key=first, UpdateExpression="SET")

    add = {"Put": {**table, "Item": second}}
    stale = [add, {"Update": renewal(0)}]
    canceled = refusal(
        "TransactionCanceledException", tables.transact_write_items, TransactItems=stale
    )
    reasons = [reason["Code"] for reason in canceled["CancellationReasons"]]
    assert reasons == ["None", "ConditionalCheckFailed"], canceled
    assert "Item" not in tables.get_item(**table, Key=second)
    tables.transact_write_items(TransactItems=[add, {"Update": renewal(1)}])

    pages = tables.get_paginator("query").paginate(
        **table,
        KeyConditionExpression="app = :app AND begins_with(lease, :prefix)",
        ExpressionAttributeValues={":app": {"S": "walk"}, ":prefix": {"S": "s-"}},
        PaginationConfig={"PageSize": 1},
    )
    items = [item for page in pages for item in page["Items"]]
    assert items == [{**first, "renewals": {"N": "2"}}, second], items

    tables.delete_table(**table)
    tables.get_waiter("table_not_exists").wait(**table, WaiterConfig={"Delay": 1})


say(f"version {boto3.__version__}")

say("step create a stream")
kinesis.create_stream(StreamName=STREAM, ShardCount=3)
kinesis.get_waiter("stream_exists").wait(StreamName=STREAM, WaiterConfig={"Delay": 1})

say("step put records")
put("first")
say("halfway")
sys.stdin.readline()
put("second")

say("step read them")
assert read_all() == sent, (read_all(), sent)

say("step split a shard")
shard = kinesis.list_shards(StreamName=STREAM)["Shards"][0]
middle = int(shard["HashKeyRange"]["EndingHashKey"]) // 2
kinesis.split_shard(
    StreamName=STREAM, ShardToSplit=shard["ShardId"], NewStartingHashKey=str(middle)
)
kinesis.get_waiter("stream_exists").wait(StreamName=STREAM, WaiterConfig={"Delay": 1})
put("third")
assert len(shards()) == 5, shards()
assert read_all() == sent, (read_all(), sent)

say("step ask for a stream that does not exist")
try:
    kinesis.describe_stream_summary(StreamName="missing")
    raise AssertionError("it exists")
except kinesis.exceptions.ResourceNotFoundException as error:
    assert "missing" in str(error), error

say("step tag the stream")
kinesis.add_tags_to_stream(StreamName=STREAM, Tags={"team": "orders", "stage": "test"})
kinesis.remove_tags_from_stream(StreamName=STREAM, TagKeys=["stage"])
tags = kinesis.list_tags_for_stream(StreamName=STREAM)["Tags"]
assert tags == [{"Key": "team", "Value": "orders"}], tags

say("step change the retention")
kinesis.increase_stream_retention_period(StreamName=STREAM, RetentionPeriodHours=48)
summary = kinesis.describe_stream_summary(StreamName=STREAM)["StreamDescriptionSummary"]
assert summary["RetentionPeriodHours"] == 48, summary

say("step register a consumer")
consumer = kinesis.register_stream_consumer(StreamARN=summary["StreamARN"], ConsumerName="walk")
consumer = consumer["Consumer"]["ConsumerARN"]
for _ in range(60):
    described = kinesis.describe_stream_consumer(ConsumerARN=consumer)["ConsumerDescription"]
    if described["ConsumerStatus"] == "ACTIVE":
        break
    time.sleep(0.5)
consumers = kinesis.get_paginator("list_stream_consumers").paginate(StreamARN=summary["StreamARN"])
assert [c["ConsumerARN"] for page in consumers for c in page["Consumers"]] == [consumer]

say("step subscribe")
assert subscribe_all(consumer) == sent

say("step use a table")
use_table()

say("step delete the stream")
kinesis.delete_stream(StreamName=STREAM, EnforceConsumerDeletion=True)
kinesis.get_waiter("stream_not_exists").wait(StreamName=STREAM, WaiterConfig={"Delay": 1})
