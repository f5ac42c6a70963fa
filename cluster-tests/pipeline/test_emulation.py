"""The options for test suites that were written for an emulator."""

import boto3

from harness import Cluster, wait


def test_streams_are_in_the_given_region_and_need_no_waiter(place, monkeypatch):
    monkeypatch.setenv("AWS_REGION", "ap-south-1")
    with Cluster(place, "--region", "eu-west-1", "--stream", "first", "--wait-for-streams") as c:
        nodes = [boto3.client("kinesis", "eu-west-1", endpoint_url=url) for url in c.urls]
        for one, other in zip(nodes * 3, nodes[1:] * 4, strict=False):
            one.create_stream(StreamName="s", ShardCount=3)
            other.put_record(StreamName="s", PartitionKey="k", Data=b"x")
            one.delete_stream(StreamName="s")
            assert other.list_streams()["StreamNames"] == ["first"]
        assert c.kinesis.list_streams()["StreamNames"] == []
    with Cluster(place, "--region", "eu-west-2").up as changed:
        wait("a refusal", changed.has_ended)
        assert "the existing streams would no longer be visible" in changed.log.read_text()
