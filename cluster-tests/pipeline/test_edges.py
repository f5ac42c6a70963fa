"""When a cluster's default region changes, and where the largest record gets to."""

import json

import pytest

from harness import ACCOUNT, Cluster, client, refusal, wait
from queues import Queue

MIB = 1 << 20


def add_table(c):
    client("dynamodb", c.urls[0], *keys(c)).create_table(
        TableName="leases",
        KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "k", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def add_job(c):
    c.allow(c.function("handle", "handle"))
    c.map("probe", "handle")
    c.cli("stream", "delete", "probe")
    wait("the deletion", lambda: "probe" not in c.cli("stream", "list"))


def add_and_delete(c):
    c.stream("gone")
    c.cli("tail", "gone", "--group", "readers", "--no-follow")
    c.cli("stream", "delete", "gone")
    wait("the deletion", lambda: "gone" not in c.cli("stream", "list"))


def keys(c):
    return c.keys((c.data / "secrets/credentials").read_text())


CONTENTS = {
    "nothing": (lambda c: None, None),
    "deleted": (add_and_delete, None),
    "own": (lambda c: c.stream("orders"), "the stream orders"),
    "regional": (lambda c: c.stream(f"{ACCOUNT}/eu-west-1/orders"), "eu-west-1/orders"),
    "table": (add_table, "the table leases"),
    "job": (add_job, "a mapping"),
    "user": (lambda c: c.cli("user", "create", "shop"), "the user shop"),
    "policy": (lambda c: c.cli("policy", "create", "look", "--observer"), "the policy look"),
}


@pytest.mark.parametrize("content", CONTENTS)
def test_the_default_region_changes_only_in_an_empty_cluster(place, content):
    add, reason = CONTENTS[content]
    with Cluster(place, "--secure") as c:
        add(c)
    for file in c.data.glob("az-*/node.toml"):
        rest = [line for line in file.read_text().splitlines() if not line.startswith("region")]
        settings = ['region = "eu-west-1"', "retention_override_seconds = 90000"]
        file.write_text("\n".join(settings + rest))

    def warnings():
        return str([node["warnings"] for node in json.loads(c.cli("status", "--json"))["nodes"]])

    c.up.log.write_text("")
    c.up.start()
    with c:
        # The retention changes in any case.
        wait("the leader's decision", lambda: "in us-east-1:" not in warnings())
        wait("the reason", lambda: reason is None or reason in warnings())
        c.stream("later")
        assert ("us-east-1" if reason else "eu-west-1") in c.cli("stream", "settings", "later")


def read_all(c, name):
    return c.cli("tail", name, "--from", "trim-horizon", "--no-follow", "--raw").split()


@pytest.mark.parametrize("kib, key", [(1024, "k"), (1024, "é" * 256), (2048, "k")], ids=range(3))
def test_the_size_of_a_stream_limits_the_data_alone(place, kib, key):
    with Cluster(place, "--no-worker", "--quotas", "off") as c:
        c.kinesis.create_stream(StreamName="large", ShardCount=1, MaxRecordSizeInKiB=kib)
        c.stream("large")
        data = "x" * (kib << 10)
        record = {"PartitionKey": key, "Data": data + "x"}
        assert "Value at 'data' failed" in refusal(c.kinesis.put_record, StreamName="large", **record)

        record["Data"] = data
        for url in c.urls:
            client("kinesis", url).put_record(StreamName="large", **record)
        c.kinesis.put_records(StreamName="large", Records=[record, record])
        c.put("large", [data])
        assert [it == data for it in read_all(c, "large")] == [True] * 6


def test_the_limit_of_a_request_counts_the_keys(place):
    with Cluster(place, "--no-worker", "--quotas", "off") as c:
        c.kinesis.create_stream(StreamName="large", ShardCount=1, MaxRecordSizeInKiB=10240)
        c.stream("large")
        put = {"StreamName": "large", "PartitionKey": "k"}
        c.kinesis.put_record(Data=bytes(10 * MIB - 1), **put)
        assert "10 MB" in refusal(c.kinesis.put_record, Data=bytes(10 * MIB), **put)


def test_a_record_of_one_mib_passes_quotas_a_queue_the_archive_and_a_restore(place):
    data, archive = "x" * MIB, place / "archive"
    with Cluster(place / "a", "--no-worker", "--quotas", "aws", "--archive", archive) as c:
        queue = Queue(c.kinesis, "large")
        c.kinesis.put_record(StreamName="large", PartitionKey="k", Data=data)
        c.cli("put", "large", "-", "--key", "k", input=data)
        assert [it["Data"] == data.encode() for it in queue.take(2)] == [True] * 2
        c.cli("backup")

    c.cli("restore", archive, "--adopt", "--data-dir", place / "b" / c.data.name)
    with Cluster(place / "b", "--no-worker", "--archive", archive) as restored:
        assert [it == data for it in read_all(restored, "large")] == [True] * 2
