"""Channels, on an open and on a secured cluster."""

import base64
import gzip
import json
import re
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pyarrow
import pytest
from botocore.exceptions import ClientError

from harness import (
    ACCOUNT,
    ROLE,
    Cluster,
    client,
    ns,
    numbered,
    parse,
    refusal,
    section,
    to_s3,
    wait,
)
from test_errors import put
from test_roles import allow, create, role

S3 = "S3DestinationConfiguration"
SUFFIX = "-[0-9a-f-]{36}"


@pytest.fixture(scope="module")
def o(root, mock):
    """An open cluster whose worker the tests may kill."""
    with (
        Cluster(root / "channels", "--no-worker", "--quotas", "off") as c,
        c.worker("channel-worker") as c.process,
    ):
        keys = {"access_key_id": "i", "secret_access_key": "s"}
        c.allow(*(section(f"buckets.{it}", endpoint=mock.url, **keys) for it in ("once", "cold")))
        yield c


def bucket(name, **more):
    return {"BucketARN": f"arn:aws:s3:::{name}", "ExpectedBucketOwner": ACCOUNT, **more}


def settings(name, stream=None, form="JSON", seconds=0, **storage):
    records = {"RecordFormatType": form}
    source = {"StreamARN": Cluster.arn(stream or name), "RecordConfiguration": records}
    storage = bucket(name, **{"CompressionType": "NONE", **storage})
    return {
        "ChannelName": name,
        "ServiceExecutionRoleARN": ROLE,
        "StreamConfigurationList": [source],
        S3: {"DataFreshnessInSeconds": seconds, "StorageConfiguration": storage},
    }


def on_demand(c, *names):
    for name in names:
        c.kinesis.create_stream(StreamName=name, StreamModeDetails={"StreamMode": "ON_DEMAND"})
    for name in names:
        often = {"Delay": 0.1, "MaxAttempts": 600}
        c.kinesis.get_waiter("stream_exists").wait(StreamName=name, WaiterConfig=often)


def start(api, request):
    """Creates a channel, and returns its ARN and its group."""
    made = api.create_channel(**request)["ChannelDescription"]
    return made["ChannelARN"], f"channel.{made['ChannelName']}.{made['ChannelId']}"


def race(*calls):
    """The error code of each call, or `ok`."""

    def outcome(call):
        try:
            call()
        except ClientError as error:
            return error.response["Error"]["Code"]
        return "ok"

    with ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(outcome, calls))


def test_a_channel_is_described_updated_tagged_listed_and_deleted(o):
    on_demand(o, "life", "life2")
    api, other, attempts = client("kinesis", o.urls[0]), client("kinesis", o.urls[1]), []

    def lose_first_response(**_):
        attempts.append(1)
        return 0 if len(attempts) == 1 else None

    def summary():
        return other.describe_stream_summary(StreamName="life")["StreamDescriptionSummary"]

    api.meta.events.register_first("needs-retry.kinesis.CreateChannel", lose_first_response)
    made = api.create_channel(**settings("life"), Tags={"a": "1"})["ChannelDescription"]
    arn, source = made["ChannelARN"], made["StreamConfigurationList"][0]
    assert (made["ChannelStatus"], len(attempts), summary()["ChannelCount"]) == ("CREATING", 2, 1)
    assert api.describe_limits()["ChannelCount"] == len(api.list_channels()["ChannelSummaries"])
    assert source["StreamCreationTimestamp"] == summary()["StreamCreationTimestamp"]
    changes = {S3: {"DataFreshnessInSeconds": 900}}
    changes["LoggingConfiguration"] = {"CloudWatchLogs": {"Enabled": True}}
    updated = api.update_channel(ChannelARN=arn, **changes)["ChannelDescription"]
    made[S3]["DataFreshnessInSeconds"] = 900
    made["LoggingConfiguration"]["CloudWatchLogs"]["Enabled"] = True
    assert updated == made | {"ChannelStatus": "UPDATING"}
    assert other.describe_channel(ChannelARN=arn)["ChannelDescription"] == made | {
        "ChannelStatus": "ACTIVE"
    }
    foreign = arn.replace(ACCOUNT, "1" * 12)
    assert "ResourceNotFound" in refusal(api.delete_channel, ChannelARN=foreign)

    api.tag_resource(ResourceARN=arn, Tags={"b": "2", "c": "3"})
    api.untag_resource(ResourceARN=arn, TagKeys=["b"])
    assert [it["Key"] for it in other.list_tags_for_resource(ResourceARN=arn)["Tags"]] == ["a", "c"]

    start(api, settings("life2"))
    both = [{"StreamARN": o.arn(it)} for it in ("life", "life2")]
    first = api.list_channels(StreamFilter=both, MaxResults=1)
    second = other.list_channels(NextToken=first["NextToken"])
    listed = first["ChannelSummaries"] + second["ChannelSummaries"]
    assert [it["ChannelName"] for it in listed] == ["life", "life2"] and "NextToken" not in second
    assert api.list_channels(StreamFilter=listed[1]["Streams"])["ChannelSummaries"] == listed[1:]
    assert not api.list_channels(StreamFilter=[both[0] | {"StreamCreationTimestamp": 1}])[
        "ChannelSummaries"
    ]

    mode = {"StreamModeDetails": {"StreamMode": "PROVISIONED"}}
    for call in api.delete_stream, partial(api.update_stream_mode, **mode):
        assert re.match(f"ResourceInUse.*{arn}", refusal(call, StreamARN=o.arn("life")))
    for words in ("delete", "life"), ("mode", "life", "provisioned"):
        with pytest.raises(AssertionError, match=arn):
            o.cli("stream", *words)
    api.delete_channel(ChannelARN=arn)
    assert "ResourceNotFound" in refusal(other.describe_channel, ChannelARN=arn)
    assert summary()["ChannelCount"] == 0
    api.delete_channel(ChannelARN=start(api, settings("life"))[0])
    api.delete_stream(StreamName="life")


def test_a_deleted_channel_has_delivered_its_open_period(o):
    on_demand(o, "closed")
    arn, _ = start(o.kinesis, settings("closed", seconds=900))
    put(o, "closed", numbered(40))

    o.kinesis.delete_channel(ChannelARN=arn)

    assert ns(o.rows("closed", 40)) == [*range(40)]


def test_a_refusal_names_its_cause(c):
    on_demand(c, "bad-channel")
    c.stream("fixed")
    ask = partial(settings, "bad-channel", seconds=300)
    table = {"TableBucketARN": "arn", "Namespace": "n", "TableName": "t", "CompressionType": "ZSTD"}
    tables = {"DeadLetterQueueS3Configuration": bucket("abc"), "S3TablesConfigurationList": [table]}
    key = {"EncryptionType": "KMS", "KeyId": "alias/aws/kinesis"}
    for request, error in [
        (ask() | {"S3TablesDestinationConfiguration": tables}, "InvalidArgument.*Iceberg"),
        (ask(form="GSR_JSON"), "InvalidArgument.*GSR_JSON"),
        (ask(seconds=299), "InvalidArgument.*300 to 900"),
        (ask("fixed"), "InvalidArgument.*on-demand"),
        (ask("missing"), "ResourceNotFound.*missing"),
        (ask(CompressionType="LZ4"), "Validation.*storageConfiguration.compressionType"),
        (ask(OutputKeyTemplate="a/../!{yy}"), "InvalidArgument.*OutputKeyTemplate"),
        (ask(OutputKeyTemplate="!{ss}"), "InvalidArgument.*!{ss}"),
        (ask() | {"EncryptionConfiguration": key}, "InvalidArgument.*aws/kinesis"),
        (ask() | {"Tags": {"aws:a": ""}}, "InvalidArgument.*reserved"),
        ({name: it for name, it in ask().items() if name != S3}, f"{S3} is required"),
    ]:
        assert re.search(error, refusal(c.kinesis.create_channel, **request))


def test_concurrent_channels_share_neither_a_name_nor_a_stream(o):
    on_demand(o, "one", "two0", "two1", "two2")
    calls = [client("kinesis", url).create_channel for url in o.urls]
    got = race(*(partial(it, **settings(f"one{n}", "one")) for n, it in enumerate(calls)))
    assert sorted(got) == ["LimitExceededException"] * 2 + ["ok"]
    got = race(*(partial(it, **settings("two", f"two{n}")) for n, it in enumerate(calls)))
    assert sorted(got) == ["ResourceInUseException"] * 2 + ["ok"]


def test_records_are_validated_and_compressed(o):
    def unzstd(data):
        return pyarrow.input_stream(pyarrow.py_buffer(data), compression="zstd").read()

    records, groups = [b'{"n": 1e400}', b"{} {}", b"\xff"], {}
    cases = [
        ("json", "JSON", "ZSTD", unzstd, ".zst", 1, b"\n"),
        ("text", "STRING", "GZIP", gzip.decompress, ".gz", 2, b"\n"),
        ("raw", "BYTE_ARRAY", "NONE", bytes, "", 3, b""),
    ]
    for name, form, compression, *_ in cases:
        on_demand(o, name)
        o.put(name, [{"from": "before the channel"}])
        groups[name] = start(o.kinesis, settings(name, form=form, CompressionType=compression))[1]
        batch = [{"Data": it, "PartitionKey": "k"} for it in records]
        o.kinesis.put_records(StreamName=name, Records=batch)
    for name, _, _, decode, extension, valid, end in cases:
        o.counts(groups[name], kind="channel", delivered=valid, set_aside=3 - valid)
        [(key, data)], own = o.objects(name, "kinesis-channel/").items(), groups[name][-16:]
        folder = rf"kinesis-channel/{name}/{own}/\d{{4}}(/\d\d){{3}}"
        assert re.fullmatch(rf"{folder}/{name}-{own}-\d{{4}}(-\d\d){{4}}{SUFFIX}{extension}", key)
        assert decode(data) == b"".join(it + end for it in records[:valid])
        errors = parse(b"".join(o.objects(name, f"kinesis-channel-errors/{own}/").values()))
        assert [base64.b64decode(it["rawData"]) for it in errors] == records[valid:]
    assert groups["json"] in o.cli("status")


def test_s3_gets_the_class_the_owner_and_the_key(o, mock):
    on_demand(o, "frozen")
    key, template = (
        f"arn:aws:kms:us-east-1:{ACCOUNT}:key/1",
        "s=!{stream-name}/!{yy}!{extension:.j}",
    )
    request = settings("cold", "frozen", StorageClass="GLACIER_IR", OutputKeyTemplate=template)
    errors = bucket("cold", ErrorOutputPrefix="bad/", ExpectedBucketOwner="1" * 12)
    request[S3]["DeadLetterQueueS3Configuration"] = errors
    request["EncryptionConfiguration"] = {"EncryptionType": "KMS", "KeyId": key}
    group = start(o.kinesis, request)[1]
    o.put("frozen", ["1", "x"])
    o.counts(group, delivered=1, set_aside=1)
    [good], [bad] = mock.seen("/cold/s"), mock.seen("/cold/bad/validation-failed/")
    assert re.fullmatch(rf"/cold/s%3Dfrozen/\d\d{SUFFIX}\.j", good.path)
    names = ["storage-class", "expected-bucket-owner", "server-side-encryption-aws-kms-key-id"]
    assert [good.headers[f"x-amz-{it}"] for it in names] == ["GLACIER_IR", ACCOUNT, key]
    assert [bad.headers[f"x-amz-{it}"] for it in names] == [None, "1" * 12, key]
    assert all(it in good.headers["Authorization"] for it in names)


def test_each_record_is_delivered_once_through_kills_and_a_split(o, mock):
    """S3 stores each object but reports a failure, so every kill falls before a commit."""
    stored, is_failing, rows = {}, True, numbered(400)

    def store(request):
        status = 412 if request.path in stored else 200
        stored.setdefault(request.path, request.body)
        return (500 if is_failing and "errors" not in request.path else status), ""

    def lines(prefix):
        found = (data for key, data in list(stored.items()) if key.startswith(f"/once/{prefix}/"))
        return parse(b"".join(found))

    def wait_for(count):
        wait(f"{count} records", lambda: len(set(ns(lines("kinesis-channel")))) >= count)

    mock.scripts["/once/"] = store
    on_demand(o, "once")
    o.kinesis.update_account_settings(MinimumThroughputBillingCommitment={"Status": "ENABLED"})
    arn = start(o.kinesis, settings("once"))[0]
    for at in 0, 200:
        is_failing = True
        o.put("once", [f"invalid {at}", *rows[at : at + 100]])
        wait_for(at + 1)
        o.process.kill()
        o.put("once", rows[at + 100 : at + 150])
        if not at:
            o.kinesis.update_stream_warm_throughput(StreamName="once", WarmThroughputMiBps=8)
            wait("a split", lambda: len(o.kinesis.list_shards(StreamName="once")["Shards"]) > 4)
            o.kinesis.update_channel(ChannelARN=arn, **{S3: {"DataFreshnessInSeconds": 1}})
        o.put("once", rows[at + 150 : at + 200])
        is_failing, earlier, count = False, set(stored), len(mock.requests)
        o.process.start()
        wait_for(at + 200)
        assert earlier & {it.path for it in mock.requests[count:]}, "no batch was repeated"
    assert ns(lines("kinesis-channel")) == list(range(400))
    assert len(lines("kinesis-channel-errors")) == 2


def test_callers_and_roles_are_checked_and_audited(root):
    with Cluster(root / "channels-secured", "--secure", "--quotas", "off") as c:
        on_demand(c, "safe", "denied", "narrow")
        c.allow()
        create(c, "role/delivery", allow("s3:PutObject"))
        create(c, "role/denied", allow("s3:PutObject"), allow("kinesis:GetRecords", Effect="Deny"))
        create(c, "role/narrow", allow("s3:PutObject", Resource="arn:aws:s3:::*/kinesis-channel/*"))
        service = {"StringEquals": {"iam:PassedToService": "kinesis.amazonaws.com"}}
        needed = [
            allow("kinesis:CreateChannel", Resource=c.arn("safe")),
            allow("kinesis:AssociateStreamsWithChannel", Resource=c.arn("safe")),
            allow("kinesis:TagResource", Resource="arn:aws:kinesis:*:*:channel/*"),
            allow("iam:PassRole", Resource=ROLE, Condition=service),
        ]

        def user(name, *statements):
            return client("kinesis", c.urls[0], *create(c, name, *statements))

        request = settings("safe") | {"Tags": {"team": "a"}}
        for n, missing in enumerate(needed):
            api = user(f"user{n}", *(it for it in needed if it != missing))
            assert re.match(f"AccessDenied.*{missing['Action']}", refusal(start, api, request))
        assert "AccessDenied" in refusal(api.list_channels)
        tagged = allow("kinesis:*", Condition={"StringEquals": {"aws:ResourceTag/team": "a"}})
        api = user("ann", *needed, tagged, allow("kinesis:ListChannels", Resource=c.arn("*")))
        arn, group = start(api, request)
        others = {
            it: start(c.kinesis, settings(it) | {"ServiceExecutionRoleARN": role(it)})
            for it in ("denied", "narrow")
        }
        # The channel of a stream gives no other role access to it.
        thief = c.deliver("thief", to_s3("thief"), "narrow")
        for name in "safe", *others:
            c.put(name, numbered(3))
        c.counts(group, delivered=3)
        for job, cause in [
            (others["denied"][1], "explicit deny"),
            (others["narrow"][1], "kinesis-channel-errors"),
            (thief, "kinesis:GetRecords"),
        ]:
            seen = c.job(job, cause, lambda it, cause=cause: cause in str(it.get("last_error")))
            assert not seen["delivered"]
        assert len(api.list_channels()["ChannelSummaries"]) == 3
        update = partial(api.update_channel, **{S3: {"DataFreshnessInSeconds": 5}})
        for call in api.describe_channel, update, api.delete_channel:
            assert "AccessDenied" in refusal(call, ChannelARN=others["narrow"][0])
            call(ChannelARN=arn)
        log = c.data / "az-a/audit/audit.jsonl"
        deleted = json.dumps({"channelARN": arn}, separators=",:")
        wait("the audit log", lambda: deleted in log.read_text())
        assert '"bucketARN":"arn:aws:s3:::safe"' in log.read_text()
