"""The operations on queues, their permissions, and `tristream queue`."""

import io
import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import installed
from harness import ACCOUNT, HERE, Cluster, client, lines, parse, refusal, run, to_s3, wait
from queues import Queue, attributes, call, connect, entries, numbers, on_demand, send, summary
from test_roles import allow, create, role

DEAD, INVALID, OTHER = "dead_letter_queue", "InvalidArgumentException", "111111111111"


@pytest.fixture(scope="module")
def s(root):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TRISTREAM_AUDIT_DATA_CALLS", "true")
        cluster = Cluster(root / "queues", "--secure")
    with cluster:
        create(cluster, "role/channel", allow(["kinesis:*", "s3:*"]))
        cluster.allow()
        yield cluster


@pytest.fixture(params=["open", "secured"])
def either(request):
    """A cluster, and the key of a user."""
    if request.param == "open":
        return request.getfixturevalue("c"), ("test", "test")
    s = request.getfixturevalue("s")
    return s, create(s, request.node.originalname[:20], allow(["kinesis:*", "iam:PassRole"]))


def new_operations(api):
    names = {
        it for it in api.meta.service_model.operation_names if "Queue" in it or "Channel" in it
    }
    assert len(names) == 17
    return names


def test_no_operation_of_botocore_is_unknown(c):
    names, node = c.kinesis.meta.service_model.operation_names, connect(c.urls[0])
    unknown = [it for it in [*names, "Invented"] if "Unknown" in call(node, it).get("__type", "")]
    assert len(names) >= 57 and unknown == ["Invented"]


def test_boto3_calls_all_17_operations(either):
    c, key = either
    api, called = client("kinesis", c.urls[1], *key), set()
    api.meta.events.register("after-call", lambda model, **_: called.add(model.name))
    q = Queue(api, "boto3-queue", receives=5)
    assert q.created["QueueStatus"] == "CREATING" and summary(api, q.name)["QueueCount"] == 1
    change = {"DeadLetterConfiguration": {"TargetType": "BUILT_IN", "MaxReceiveCount": 2}}
    updated = api.update_queue(QueueARN=q.arn, QueueAttributes=change)["QueueDescription"]
    assert updated["QueueAttributes"] == q.describe()["QueueAttributes"] == attributes(3600, 2)
    of_stream = {"StreamFilter": [{"StreamARN": q.stream}]}
    assert [it["QueueARN"] for it in api.list_queues(**of_stream)["QueueSummaries"]] == [q.arn]

    q.put(range(3))
    first = q.take(3)
    assert numbers(first) == [0, 1, 2] and not q.ack(first[:1]) and not q.release(first[1:])
    for again in (second := q.take(2)):
        (before,) = (it for it in first[1:] if it["RecordId"] == again["RecordId"])
        assert {k for k in again if again[k] != before[k]} == {"ReceiptHandle", "ReceiveCount"}
        assert (again["ReceiveCount"], again["PartitionKey"]) == (2, f"k{int(again['Data'])}")
    assert q.release(first[1:]) == [INVALID] * 2 and not q.release(second)
    assert not q.release(q.take(2, DEAD), DEAD)
    dead = q.take(2, DEAD)
    assert q.ack(dead) == [INVALID] * 2 and not q.ack(dead[:1], DEAD)
    assert not q.settle("restore_dead_letter_queue_records", dead[1:])
    assert [(it["Data"], it["ReceiveCount"]) for it in q.take(1)] == [(dead[1]["Data"], 1)]
    q.has(c, 0, 1, 0)

    mode = {"StreamModeDetails": {"StreamMode": "PROVISIONED"}}
    for blocked, more in (
        (api.delete_stream, {"EnforceConsumerDeletion": True}),
        (api.update_stream_mode, mode),
    ):
        why = refusal(blocked, StreamARN=q.stream, **more)
        assert why.startswith("ResourceInUse") and f"DeleteQueue: {q.name}" in why
    api.delete_queue(QueueARN=q.arn)
    assert "ResourceNotFound" in refusal(q.describe) and "ResourceNotFound" in refusal(q.take, 1)

    storage = {"BucketARN": "arn:aws:s3:::lake", "ExpectedBucketOwner": ACCOUNT}
    arn = api.create_channel(
        ChannelName="boto3-queue",
        ServiceExecutionRoleARN=role("channel"),
        StreamConfigurationList=[
            {"StreamARN": q.stream, "RecordConfiguration": {"RecordFormatType": "JSON"}}
        ],
        S3DestinationConfiguration={"StorageConfiguration": storage | {"CompressionType": "NONE"}},
    )["ChannelDescription"]["ChannelARN"]

    def channel():
        return api.describe_channel(ChannelARN=arn)["ChannelDescription"]

    wait("the channel", lambda: channel()["ChannelStatus"] == "ACTIVE")
    api.update_channel(ChannelARN=arn, S3DestinationConfiguration={"DataFreshnessInSeconds": 600})
    assert channel()["S3DestinationConfiguration"]["DataFreshnessInSeconds"] == 600
    api.delete_channel(ChannelARN=arn)
    wait("its deletion", lambda: not api.list_channels(**of_stream)["ChannelSummaries"])
    api.delete_stream(StreamARN=q.stream)
    assert new_operations(api) <= called


@pytest.mark.servers
def test_javascript_calls_all_17_operations(either):
    c, key = either
    env = c.env | {
        "AWS_ACCESS_KEY_ID": key[0],
        "AWS_SECRET_ACCESS_KEY": key[1],
        "AWS_REGION": "us-east-1",
    }
    env.update(STREAM_ARN=on_demand(c.kinesis, "javascript"), ROLE_ARN=role("channel"))
    program = (HERE.parent / "clients/javascript/queues.mjs").read_text()
    called = run("node", "--input-type=module", input=program, env=env, cwd=installed("javascript"))
    assert new_operations(c.kinesis) <= set(called.split())


def test_starting_positions_pages_and_tags(c):
    api, oldest = c.kinesis, Queue(c.kinesis, "starts", Tags={"a": "1"})
    oldest.put([0])
    oldest.take(1)
    time.sleep(0.01)
    moment = time.time()
    oldest.put([1])
    since = Queue(api, "starts-at", oldest.stream, {"Type": "AT_TIMESTAMP", "Timestamp": moment})
    latest = Queue(api, "starts-latest", oldest.stream, {"Type": "LATEST"})
    oldest.put([2])
    all_three = oldest, since, latest
    got = [q.take(count) for q, count in zip(all_three, (2, 2, 1), strict=True)]
    assert [numbers(it) for it in got] == [[1, 2], [1, 2], [2]]
    assert len({it["RecordId"] for records in got for it in records}) == 2
    since.has(c, 0, 2, 0)
    starts = [q.describe()["StreamConfigurationList"][0]["StartingPosition"] for q in all_three]
    assert starts[0]["Timestamp"] < starts[1]["Timestamp"] < starts[2]["Timestamp"]

    asked = {"StreamFilter": [{"StreamARN": oldest.stream}], "MaxResults": 2}
    page = api.list_queues(**asked)
    rest = api.list_queues(**asked, NextToken=page["NextToken"])
    listed = page["QueueSummaries"] + rest["QueueSummaries"]
    assert [it["QueueARN"] for it in listed] == [
        q.arn for q in all_three
    ] and "NextToken" not in rest
    asked["StreamFilter"][0]["StreamCreationTimestamp"] = 1
    assert not api.list_queues(**asked)["QueueSummaries"]

    api.tag_resource(ResourceARN=oldest.arn, Tags={"b": "2", "c": "3"})
    api.untag_resource(ResourceARN=oldest.arn, TagKeys=["b"])
    tags = [
        api.list_tags_for_resource(ResourceARN=it)["Tags"] for it in (oldest.arn, oldest.stream)
    ]
    assert tags == [[{"Key": "a", "Value": "1"}, {"Key": "c", "Value": "3"}], []]


def test_defaults_and_invalid_requests(c):
    node, source = connect(c.urls[2]), {"StreamARN": on_demand(c.kinesis, "defaults")}

    def made(*sources, **more):
        return call(
            node, "CreateQueue", QueueName="defaults", StreamConfigurationList=sources, **more
        )

    queue = made(source)["QueueDescription"]
    assert queue["QueueAttributes"] == attributes(30, 6)
    assert queue["StreamConfigurationList"] == [source | {"StartingPosition": {"Type": "LATEST"}}]
    future = {"Type": "AT_TIMESTAMP", "Timestamp": time.time() + 3600}
    arn, entry = {"QueueARN": queue["QueueARN"]}, {"ReceiptHandle": "h"}
    for code, response in [
        ("ResourceInUse", made(source)),
        ("ResourceNotFound", made({"StreamARN": c.arn("missing")})),
        (INVALID, made({"StreamARN": c.arn("probe")})),
        (INVALID, made(source, source)),
        (INVALID, made(source | {"StartingPosition": future})),
        ("Validation", made(source | {"StartingPosition": future | {"Type": "LATEST"}})),
        ("Validation", made(source | {"StartingPosition": {"Type": "AT_TIMESTAMP"}})),
        ("Validation", made(source, QueueAttributes=attributes(43_201, 1))),
        ("Validation", made(source, QueueAttributes=attributes(1, None))),
        (INVALID, call(node, "ReceiveQueueRecords", **arn, Limit=11)),
        (INVALID, call(node, "ReceiveQueueRecords", **arn, WaitTimeSeconds=21)),
        (INVALID, call(node, "AcknowledgeQueueRecords", **arn, Entries=[entry] * 11)),
        (INVALID, call(node, "UpdateQueueRecordsVisibility", **arn, Entries=[entry])),
    ]:
        assert response["__type"].startswith(code), response


def to_cbor(value):
    if isinstance(value, str):
        return bytes([0x78, len(value)]) + value.encode()
    if isinstance(value, list):
        return bytes([0x80 + len(value)]) + b"".join(map(to_cbor, value))
    return bytes([0xA0 + len(value)]) + b"".join(to_cbor(k) + to_cbor(v) for k, v in value.items())


def from_cbor(source):
    kind, size = divmod(source.read(1)[0], 32)
    size = size if size < 24 else int.from_bytes(source.read(1 << size - 24))
    return {
        0: lambda: size,
        2: lambda: source.read(size),
        3: lambda: source.read(size).decode(),
        4: lambda: [from_cbor(source) for _ in range(size)],
        5: lambda: {from_cbor(source): from_cbor(source) for _ in range(size)},
        6: lambda: from_cbor(source),
    }[kind]()


def test_records_are_received_and_acknowledged_in_cbor(c):
    q, node = Queue(c.kinesis, "cbor"), connect(c.urls[0])

    def ask(operation, **members):
        send(node, operation, to_cbor({"QueueARN": q.arn, **members}), "cbor")
        output = from_cbor(body := io.BytesIO(node.getresponse().read()))
        assert not body.read()
        return output

    q.put([7])
    (record,) = wait("a record", lambda: ask("ReceiveQueueRecords")["QueueRecords"])
    assert (record["Data"], record["PartitionKey"], len(record)) == (b"7", "k7", 7)
    done = ask("AcknowledgeQueueRecords", Entries=[{"ReceiptHandle": "h"}, *entries([record])])
    assert done["Successful"] == entries([record]) and done["Failed"][0]["ErrorCode"] == INVALID


def test_forged_and_foreign_handles_change_nothing(c):
    q, stranger = Queue(c.kinesis, "handles"), client("kinesis", c.urls[0], OTHER)
    sibling, foreign = Queue(c.kinesis, "sibling", q.stream), Queue(stranger, "handles")
    q.put([1])
    foreign.put([1])
    (own,), wrong = q.take(1), sibling.take(1) + foreign.take(1)
    text = own["ReceiptHandle"]
    forged = [text[:at] + "01"[it == "0"] + text[at + 1 :] for at, it in enumerate(text)]
    wrong += [{"ReceiptHandle": it} for it in (*forged, text[:-1], text + "A", 'é"\0')]
    for batch in (wrong[at : at + 10] for at in range(0, len(wrong), 10)):
        assert q.ack(batch) == q.release(batch) == q.ack(batch, DEAD) == [INVALID] * len(batch)
    for api, arn in [
        (stranger, q.arn),
        (stranger, q.arn.replace(ACCOUNT, OTHER)),
        (c.kinesis, q.arn.replace("us-east-1", "eu-west-1")),
    ]:
        assert "ResourceNotFound" in refusal(
            api.acknowledge_queue_records, QueueARN=arn, Entries=entries([own])
        )
    assert [it["QueueARN"] for it in stranger.list_queues()["QueueSummaries"]] == [foreign.arn]
    for queue in q, sibling, foreign:
        queue.has(c, 0, 1, 0)
    assert not q.ack([own]) and not q.ack([own])
    q.has(c, 0, 0, 0)
    foreign.put([2])
    assert " k2 2" in c.cli(
        "queue", "receive", f"{OTHER}/us-east-1/handles", "--count", 1, "--wait", 20
    )


def grant(q, principal):
    policy = json.dumps(
        {"Statement": [allow("kinesis:*", Principal={"AWS": principal}, Resource=q.arn)]}
    )
    q.api.put_resource_policy(ResourceARN=q.arn, Policy=policy)
    assert q.api.get_resource_policy(ResourceARN=q.arn)["Policy"] == policy


def user(c, name, *flags):
    """A client for a new user without policies."""
    c.cli("user", "create", name, *flags)
    key = json.loads(c.cli("key", "create", name, "--json"))
    return client("kinesis", c.urls[0], key["access_key_id"], key["secret_access_key"])


def test_a_resource_policy_admits_another_account(either):
    c, key = either
    q, guest, code = (
        Queue(c.kinesis, "shared"),
        client("kinesis", c.urls[0], OTHER),
        "ResourceNotFound",
    )
    if key[0] != "test":
        guest, code = user(c, "guest", "--account", OTHER), "AccessDenied"
        c.cli("policy", "create", "guest", c.root / "policy.json", "--attach", "guest")
    assert code in refusal(guest.receive_queue_records, QueueARN=q.arn)
    grant(q, OTHER)
    q.put([1])
    q.api = guest
    assert not q.ack(q.take(1)) and q.describe()["QueueARN"] == q.arn
    assert code in refusal(guest.delete_queue, QueueARN=q.arn)
    assert code in refusal(guest.delete_resource_policy, ResourceARN=q.arn)
    assert code in refusal(guest.list_shards, StreamARN=q.stream)
    assert "ResourceNotFound" in refusal(Queue, guest, "taken", q.stream)
    c.kinesis.delete_resource_policy(ResourceARN=q.arn)
    assert code in refusal(q.take, 1)


def test_permissions_follow_the_queue_its_tags_and_its_stream(s):
    q, mine = Queue(s.kinesis, "guarded"), {"owner": "me"}
    queues, stream = q.arn.split("/")[0] + "/*", on_demand(s.kinesis, "owned")
    rights = [
        allow(
            "kinesis:*",
            Resource=queues,
            Condition={"StringEquals": {"aws:ResourceTag/owner": "me"}},
        ),
        allow("kinesis:AssociateStreamsWithQueue", Resource=stream),
    ]
    owner = client("kinesis", s.urls[0], *create(s, "owner", *rights))
    assert "kinesis:CreateQueue" in refusal(Queue, owner, "owned", stream)
    assert "kinesis:AssociateStreamsWithQueue" in refusal(
        Queue, owner, "owned", q.stream, Tags=mine
    )
    owned = Queue(owner, "owned", stream, Tags=mine)
    assert "AccessDenied" in refusal(owner.tag_resource, ResourceARN=q.arn, Tags=mine)
    assert "AccessDenied" in refusal(owner.receive_queue_records, QueueARN=q.arn)
    s.cli("policy", "check", "owner", "kinesis:ReceiveQueueRecords", owned.arn)

    for name, action, resource in [
        ("not-queue", "kinesis:*", q.arn),
        ("not-stream", "kinesis:*", q.stream),
        ("not-reader", "kinesis:GetRecords", q.stream),
    ]:
        deny = allow(action, Effect="Deny", Resource=resource)
        api = client("kinesis", s.urls[0], *create(s, name, allow("kinesis:*"), deny))
        api.describe_queue(QueueARN=owned.arn)
        for arn in q.arn, q.arn.replace("arn:aws:", "arn:aws-cn:"):
            assert "explicit deny" in refusal(api.receive_queue_records, QueueARN=arn)

    friend = user(s, "friend")
    grant(q, f"arn:aws:iam::{ACCOUNT}:user/friend")
    friend.describe_queue(QueueARN=q.arn)
    s.cli("user", "delete", "friend")
    assert "AccessDenied" in refusal(user(s, "friend").describe_queue, QueueARN=q.arn)


def test_a_waiting_receive_gets_nothing_once_its_permission_is_gone(s):
    q, api = Queue(s.kinesis, "revoked"), user(s, "revoked")
    grant(q, f"arn:aws:iam::{ACCOUNT}:user/revoked")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(api.receive_queue_records, QueueARN=q.arn, WaitTimeSeconds=20)
        time.sleep(0.5)
        s.kinesis.delete_resource_policy(ResourceARN=q.arn)
        q.put([1])
        assert "AccessDenied" in refusal(waiting.result)


def test_an_encrypted_stream_is_delivered_and_audited(s):
    q, secret = Queue(s.kinesis, "sealed"), 31415926535897932384
    s.cli("stream", "settings", "sealed", "--encryption", "alias/aws/kinesis")
    q.put([secret])
    assert not q.release(q.take(1)) and numbers(got := q.take(1)) == [secret] and not q.ack(got)
    log = s.data / "az-a/audit/audit.jsonl"
    for event in (
        ("CreateQueue", {"queueName": "sealed", "streamARN": q.stream}),
        ("AcknowledgeQueueRecords", {"queueARN": q.arn}),
    ):
        wait(
            event,
            lambda e=event: (
                e
                in [
                    (it["eventName"], it.get("requestParameters"))
                    for it in map(json.loads, lines(log))
                ]
            ),
        )
    files = [log, *s.data.glob("az-a/log/*.seg")]
    assert len(files) > 1 and not any(str(secret).encode() in it.read_bytes() for it in files)


def test_the_command_shows_receives_and_restores(either):
    c = either[0]
    q = Queue(c.kinesis, "command", receives=1)
    q.put(range(15))
    q.has(c, 15, 0, 0)

    def receive(count, *flags):
        return parse(
            c.cli("queue", "receive", q.name, "--json", "--wait", 20, "--count", count, *flags)
        )

    got = receive(2, "--ack") + receive(1) + receive(12, "--visibility", 0)
    assert sorted(int(it["data"]) for it in got) == list(range(15))
    q.has(c, 0, 1, 12)
    assert "command (command) ACTIVE 0 1 12" in " ".join(c.cli("queue", "list").split())
    assert json.loads(c.cli("queue", "show", q.arn, "--json")) == q.shown(c)
    chosen = receive(12, "--dead")[-1]
    assert c.cli("queue", "restore", q.name, chosen["id"]) == "restored 1 dead letter\n"
    assert receive(1, "--ack")[0]["data"] == chosen["data"]
    with pytest.raises(AssertionError, match="not among the visible dead letters: absent"):
        c.cli("queue", "restore", q.name, "absent")
    assert parse(c.cli("queue", "restore", q.name, "--all", "--json")) == [{"restored": 11}]
    q.has(c, 11, 1, 0)


def test_a_queue_blocks_the_other_ways_to_delete_its_stream(c):
    delivery, stream = {"DeliveryStreamName": "queued"}, "tristream.firehose.queued"
    c.firehose.create_delivery_stream(**delivery, **to_s3("queued"))
    q = Queue(c.kinesis, "blocker", c.arn(stream))
    with pytest.raises(AssertionError, match="has the queue blocker"):
        c.cli("stream", "delete", stream)
    assert "has the queue blocker" in refusal(c.firehose.delete_delivery_stream, **delivery)
    c.kinesis.delete_queue(QueueARN=q.arn)
    c.firehose.delete_delivery_stream(**delivery)


def test_a_rare_receiver_gets_repeats_before_its_backlog(c):
    stream = on_demand(c.kinesis, "rare")
    queues = [Queue(c.kinesis, f"rare-{n}", stream) for n in range(8)]
    queues[0].put(range(100))
    first = [numbers(q.take(1, VisibilityTimeoutSeconds=0)) for q in queues]
    # By then the leader has dropped what it had read ahead.
    time.sleep(3.5)
    assert [numbers(q.take(1)) for q in queues] == first
