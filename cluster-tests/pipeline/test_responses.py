"""Responses on which applications that were written for AWS depend."""

import pytest

from harness import client, numbered, refusal
from test_cloudwatch import total


def test_a_shard_ends_in_a_response_without_records(c):
    arn = c.stream("ended")
    c.put("ended", numbered(3))
    c.cli("stream", "split", "ended", 0)
    start = c.kinesis.get_shard_iterator(
        StreamName="ended", ShardId="0", ShardIteratorType="TRIM_HORIZON"
    )
    last = c.kinesis.get_records(ShardIterator=start["ShardIterator"])
    assert len(last["Records"]) == 3 and "ChildShards" not in last
    end = c.kinesis.get_records(ShardIterator=last["NextShardIterator"])
    assert (end["Records"], len(end["ChildShards"]), end.get("NextShardIterator")) == ([], 2, None)

    def events(name, **position):
        consumer = c.kinesis.register_stream_consumer(StreamARN=arn, ConsumerName=name)["Consumer"]
        begun = c.kinesis.subscribe_to_shard(
            ConsumerARN=consumer["ConsumerARN"], ShardId="0", StartingPosition=position
        )
        return [it["SubscribeToShardEvent"] for it in begun["EventStream"]]

    last, end = events("a", Type="TRIM_HORIZON")
    assert len(last["Records"]) == 3 and "ChildShards" not in last
    assert end["Records"] == [] and end["ChildShards"] and "ContinuationSequenceNumber" not in end
    for kind in ("AT_SEQUENCE_NUMBER", "AFTER_SEQUENCE_NUMBER"):
        assert events(kind, Type=kind, SequenceNumber=last["ContinuationSequenceNumber"]) == [end]
    api = client("cloudwatch", c.urls[1])
    assert total(api, "SubscribeToShardEvent.Records", "ended", ConsumerName="a") == 3


def test_a_stream_in_another_region_is_reported_to_the_operator(c):
    c.stream("sparked")
    kinesis = client("kinesis", c.urls[1])
    # boto3 refuses the region that Spark derives from 127.0.0.1.
    scope = {"Authorization": "AWS4-HMAC-SHA256 Credential=a/20260101/0/kinesis/aws4_request"}
    kinesis.meta.events.register("before-send", lambda request, **_: request.headers.update(scope))
    for _ in range(2):
        assert "ResourceNotFound" in refusal(kinesis.list_shards, StreamName="sparked")
    words = "sparked in region 0, but it is in us-east-1"
    assert words in " ".join(c.cli("status").split())
    assert "".join(it.read_text() for it in c.data.glob("az-b/*.log")).count(words) == 1


@pytest.mark.parametrize(
    ("service", "operation"),
    [
        ("s3", "list_buckets"),
        ("kms", "list_keys"),
        ("sqs", "list_queues"),
        ("sns", "list_topics"),
        ("ec2", "describe_regions"),
        ("route53", "list_hosted_zones"),
        ("eks", "list_clusters"),
        ("dynamodbstreams", "list_streams"),
    ],
)
def test_other_services_say_that_they_are_not_included(c, service, operation):
    api = client(service, c.urls[0])
    assert f"does not include the service {service}," in refusal(getattr(api, operation))
    for bucket in ("metrics", "healthz", "console") if service == "s3" else ():
        assert refusal(api.head_bucket, Bucket=bucket) == "501: Not Implemented"


def table(name, kind="S", role="HASH"):
    return {
        "TableName": name,
        "AttributeDefinitions": [{"AttributeName": "p", "AttributeType": kind}],
        "KeySchema": [{"AttributeName": "p", "KeyType": role}],
        "BillingMode": "PAY_PER_REQUEST",
    }


def test_a_token_belongs_to_one_transaction(c):
    apis = [client("dynamodb", url) for url in c.urls]
    apis[0].create_table(**table("tokens"))
    item = {"TableName": "tokens", "Key": {"p": {"S": "k"}}}

    def add(api, amount, order=list):
        change = {"UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": amount}}
        update = dict(order((item | change).items()))
        api.transact_write_items(TransactItems=[{"Update": update}], ClientRequestToken="once")

    add(apis[0], {"N": "1"})
    assert "IdempotentParameterMismatchException" in refusal(add, apis[1], {"N": "2"})
    add(apis[2], {"N": "1"}, reversed)
    assert apis[0].get_item(**item)["Item"]["n"] == {"N": "1"}


def test_errors_of_tables_have_the_words_of_dynamodb(c):
    api = client("dynamodb", c.urls[0])
    error = refusal(api.create_table, **table("a b", "X", "Y"))
    paths = [
        "tableName",
        "keySchema.1.member.keyType",
        "attributeDefinitions.1.member.attributeType",
    ]
    assert "3 validation errors" in error and all(f"at '{it}'" in error for it in paths)
    key, missing = {"Key": {"p": {"S": "k"}}}, "Requested resource not found"
    for call, more in [(api.get_item, key), (api.delete_item, key), (api.scan, {})]:
        assert refusal(call, TableName="none", **more).endswith(missing)
    assert f"{missing}: Table: none" in refusal(api.describe_table, TableName="none")
