"""Managing deliveries and mappings, and what is refused."""

import configparser
import json

import pytest

from harness import (
    ROLE,
    Cluster,
    client,
    ns,
    numbered,
    refusal,
    run,
    s3,
    to_database,
    to_http,
    to_s3,
    to_search,
)


def test_boto3_uses_the_operations_of_firehose(c):
    api, name = c.firehose, {"DeliveryStreamName": "managed"}

    def describe():
        return api.describe_delivery_stream(**name)["DeliveryStreamDescription"]

    tags = [{"Key": "team", "Value": "web"}]
    made = api.create_delivery_stream(**name, **to_s3("managed", Prefix="old/"), Tags=tags)
    assert "ResourceInUse" in refusal(api.create_delivery_stream, **name, **to_s3("managed"))
    before = describe()
    assert before["DeliveryStreamARN"] == made["DeliveryStreamARN"]
    assert (before["DeliveryStreamStatus"], before["DeliveryStreamType"]) == ("ACTIVE", "DirectPut")
    assert "managed" in api.list_delivery_streams(Limit=100)["DeliveryStreamNames"]

    api.tag_delivery_stream(**name, Tags=[{"Key": "stage", "Value": "test"}])
    api.untag_delivery_stream(**name, TagKeys=["team"])
    assert api.list_tags_for_delivery_stream(**name)["Tags"] == [{"Key": "stage", "Value": "test"}]

    assert api.put_record(**name, Record={"Data": b'{"n": 0}'})["RecordId"]
    assert ns(c.rows("managed", 1, "old/")) == [0]
    change = {
        "CurrentDeliveryStreamVersionId": before["VersionId"],
        "DestinationId": before["Destinations"][0]["DestinationId"],
        "ExtendedS3DestinationUpdate": {"Prefix": "new/"},
    }
    api.update_destination(**name, **change)
    assert "ConcurrentModification" in refusal(api.update_destination, **name, **change)
    after = describe()["Destinations"][0]["ExtendedS3DestinationDescription"]
    assert (after["Prefix"], after["BucketARN"]) == ("new/", "arn:aws:s3:::managed")

    def has_moved(_job):
        api.put_record_batch(**name, Records=[{"Data": b'{"n": 1}'}])
        return c.objects("managed", "new/")

    c.job("firehose.managed", "the new prefix", has_moved)

    key = {"DeliveryStreamEncryptionConfigurationInput": {"KeyType": "AWS_OWNED_CMK"}}
    api.start_delivery_stream_encryption(**name, **key)
    assert api.put_record(**name, Record={"Data": b"{}"})["Encrypted"]
    api.stop_delivery_stream_encryption(**name)
    hidden = "tristream.firehose.managed"
    assert hidden not in c.kinesis.list_streams()["StreamNames"]
    assert "ResourceInUse" in refusal(c.kinesis.create_stream, StreamName=hidden)
    theft = {"DeliveryStreamName": "theft", **c.source(hidden), **to_s3("managed")}
    assert "does not exist" in refusal(api.create_delivery_stream, **theft)
    api.delete_delivery_stream(**name)
    assert "ResourceNotFound" in refusal(describe)
    assert "ResourceNotFound" in refusal(api.put_record, **name, Record={"Data": b"x"})


def test_boto3_manages_a_mapping(c):
    api, source = c.functions, c.stream("paused")
    c.put("paused", numbered(3))
    group = c.map("paused", "handle", Enabled=False, Tags={"team": "web"})
    uuid = {"UUID": group.removeprefix("lambda.")}
    got = api.get_event_source_mapping(**uuid)
    assert (got["State"], got["BatchSize"], got["MaximumRetryAttempts"]) == ("Disabled", 100, -1)
    listed = api.list_event_source_mappings(EventSourceArn=source)["EventSourceMappings"]
    assert [mapping["UUID"] for mapping in listed] == [uuid["UUID"]]
    resource = {"Resource": got["EventSourceMappingArn"]}
    api.tag_resource(**resource, Tags={"stage": "test"})
    api.untag_resource(**resource, TagKeys=["team"])
    assert api.list_tags(**resource)["Tags"] == {"stage": "test"}
    c.counts(group, state="disabled", kind="mapping", target="function handle")
    assert not c.calls("paused")
    assert api.update_event_source_mapping(**uuid, Enabled=True, BatchSize=2)["State"] == "Enabled"
    assert ns(c.handled("paused", 3)) == [0, 1, 2]
    assert api.delete_event_source_mapping(**uuid)["ResponseMetadata"]["HTTPStatusCode"] == 202
    assert "ResourceNotFound" in refusal(api.get_event_source_mapping, **uuid)


def test_the_aws_cli_manages_both(c):
    def aws(line, *more):
        return json.loads(run("aws", *line.split(), *more, env=c.env) or "{}")

    name = "--delivery-stream-name cli"
    aws(f"firehose create-delivery-stream {name} --cli-input-json", json.dumps(to_s3("cli")))
    aws(
        f"firehose update-destination {name} --current-delivery-stream-version-id 1"
        " --destination-id destinationId-000000000001 --extended-s3-destination-update Prefix=b/"
    )
    got = aws(f"firehose describe-delivery-stream {name}")["DeliveryStreamDescription"]
    assert got["Destinations"][0]["ExtendedS3DestinationDescription"]["Prefix"] == "b/"
    aws(f"firehose delete-delivery-stream {name}")
    create = "lambda create-event-source-mapping --function-name handle --starting-position LATEST"
    uuid = aws(create, "--event-source-arn", c.stream("cli"))["UUID"]
    aws(f"lambda update-event-source-mapping --uuid {uuid} --batch-size 7")
    assert aws(f"lambda get-event-source-mapping --uuid {uuid}")["BatchSize"] == 7
    aws(f"lambda delete-event-source-mapping --uuid {uuid}")


def test_bad_deliveries_are_refused(c, mock, subtests):
    def database(table="events", **copy):
        return to_database("bad", table, "idle", **copy)

    def create(destination):
        c.firehose.create_delivery_stream(DeliveryStreamName="bad", **destination)
        c.firehose.delete_delivery_stream(DeliveryStreamName="bad")

    create(database(DataTableColumns="a,b"))
    partitioned = {"DynamicPartitioningConfiguration": {"Enabled": True}}
    for word, destination in [
        ("bucket", to_s3("..")),
        ("bucket", to_s3("a/../../b")),
        ("prefix", to_s3("bad", Prefix="../escaped/")),
        ("prefix", to_s3("bad", Prefix="a/../../../escaped/")),
        ("prefix", to_s3("bad", Prefix="/../escaped/")),
        ("prefix", to_s3("bad", ErrorOutputPrefix="../escaped/")),
        ("ErrorOutputPrefix", to_s3("bad", Prefix="!{timestamp:yyyy}/")),
        ("ZIP", to_s3("bad", CompressionFormat="ZIP")),
        ("partitioning", to_s3("bad", **partitioned)),
        ("[urls.", to_http("bad", f"{mock.url}/unlisted")),
        ("url", to_http("bad", f"{mock.url}/http/../unlisted")),
        ("url", to_http("bad", f"{mock.url}/http/%2e%2e/unlisted")),
        ("[urls.", to_search("bad", "logs", ClusterEndpoint=f"{mock.url}/unlisted")),
        ("[databases.", to_database("bad", "events", "unlisted")),
        ("table", database("unlisted")),
        ("table", database("events; DROP TABLE events")),
        ("column", database(DataTableColumns="a) FROM STDIN; DROP TABLE events; --")),
        ("CopyOptions", database(CopyOptions="CSV; DROP TABLE events")),
    ]:
        with subtests.test(word):
            error = refusal(create, destination)
            assert error.startswith("InvalidArgumentException") and word.lower() in error.lower()
    assert not mock.seen("/unlisted") and not list(c.root.rglob("escaped"))


def test_bad_mappings_are_refused(c, subtests):
    c.stream("refused")
    queue = "arn:aws:sqs:us-east-1:000000000000:queue"
    assert "[functions.unlisted]" in refusal(c.map, "refused", "unlisted")
    for word, settings in [
        ("TumblingWindowInSeconds", {"TumblingWindowInSeconds": 10}),
        ("ParallelizationFactor", {"ParallelizationFactor": 11}),
        (f'[queues."{queue}"]', {"on_failure": queue}),
        ("standard SQS", {"on_failure": f"{queue}.fifo"}),
        ("Kinesis", {"EventSourceArn": queue}),
        ("bucket", {"on_failure": "arn:aws:s3:::.."}),
        ("BatchSize", {"BatchSize": 10_001}),
        ("filter", {"FilterCriteria": {"Filters": [{"Pattern": "{"}]}}),
    ]:
        with subtests.test(word):
            error = refusal(c.map, "refused", "handle", **settings)
            assert error.startswith("InvalidParameterValue") and word.lower() in error.lower()


@pytest.fixture
def secured(root):
    with Cluster(root / "secured", "--secure") as cluster:
        yield cluster


def test_a_secured_cluster_delivers_with_the_role(secured):
    c = secured

    def permit(user, action, resource):
        statement = {"Effect": "Allow", "Action": action, "Resource": resource}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        c.cli("policy", "create", action.replace(":", "-"), "-", "--attach", user, input=policy)

    def is_denied(action):
        def check(job):
            message = (job.get("last_error") or {}).get("message", "")
            return "not authorized" in message and action in message

        c.job("firehose.audit", f"a denial of {action}", check)
        return not c.objects("audit")

    c.allow()
    source = c.stream("audit")
    c.cli("user", "create", "role/delivery")
    c.cli("user", "create", "alice")
    alice = client("firehose", c.urls[0], *c.keys(c.cli("key", "create", "alice")))
    request = {"DeliveryStreamName": "audit", **c.source("audit"), **to_s3("audit")}
    for action, resource in [("firehose:CreateDeliveryStream", "*"), ("iam:PassRole", ROLE)]:
        error = refusal(alice.create_delivery_stream, **request)
        assert error.startswith("AccessDenied") and action in error
        permit("alice", action, resource)
    alice.create_delivery_stream(**request)
    assert "AccessDenied" in refusal(alice.delete_delivery_stream, DeliveryStreamName="audit")

    c.put("audit", numbered(10))
    assert is_denied("s3:PutObject")
    permit("role/delivery", "s3:PutObject", "arn:aws:s3:::audit/*")
    assert is_denied("kinesis:GetRecords")
    permit("role/delivery", "kinesis:GetRecords", source)
    assert ns(c.rows("audit", 10)) == list(range(10))

    c.allow(c.function("handle", "handle"), c.function("trusted", "handle", role="delivery"))
    c.job(c.map("audit", "handle"), "a missing role", lambda job: job["state"] == "failing")
    assert not c.calls("audit")
    c.map("audit", "trusted")
    assert ns(c.handled("audit", 10)) == list(range(10))

    worker = configparser.ConfigParser()
    worker.read(c.data / "secrets/worker/credentials")
    key = worker["default"]["aws_access_key_id"], worker["default"]["aws_secret_access_key"]
    assert "AccessDenied" in refusal(client("kinesis", c.urls[0], *key).list_streams)

    api, name = c.firehose, {"DeliveryStreamName": "sealed"}

    def encryption():
        described = api.describe_delivery_stream(**name)["DeliveryStreamDescription"]
        return described["DeliveryStreamEncryptionConfiguration"]["Status"]

    api.create_delivery_stream(**name, S3DestinationConfiguration=s3("audit"))
    key = {"DeliveryStreamEncryptionConfigurationInput": {"KeyType": "AWS_OWNED_CMK"}}
    api.start_delivery_stream_encryption(**name, **key)
    assert encryption() == "ENABLED"
    assert api.put_record(**name, Record={"Data": b"x"})["Encrypted"]
    c.counts("firehose.sealed", delivered=1)
    api.stop_delivery_stream_encryption(**name)
    assert encryption() == "DISABLED"
