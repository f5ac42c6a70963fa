"""An application's tests against Tristream. See docs/guides/test-your-application.md."""

import os
import uuid

import boto3
import docker
import pytest
from botocore.config import Config
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import LogMessageWaitStrategy

REGION = "eu-west-1"


@pytest.fixture(scope="session")
def cluster():
    image = os.environ.get("TRISTREAM_IMAGE", "tristream:latest")
    # This fails if the image has not been built. Testcontainers would ask a registry for it.
    docker.from_env().images.get(image)
    command = f"up --region {REGION} --stream orders:2 --wait-for-streams --enable-faults"
    container = DockerContainer(image, command=command)
    container.ports["4560"] = ("127.0.0.1", None)
    with container.waiting_for(LogMessageWaitStrategy("(?m)^ready")):
        yield container


@pytest.fixture(scope="session")
def kinesis(cluster):
    return boto3.client(
        "kinesis",
        endpoint_url=f"http://127.0.0.1:{cluster.get_exposed_port(4560)}",
        region_name=REGION,
        aws_access_key_id="test",
        aws_secret_access_key="test",
        config=Config(retries={"mode": "standard"}),
    )


@pytest.fixture
def stream(kinesis):
    name = f"test-{uuid.uuid4()}"
    kinesis.create_stream(StreamName=name, ShardCount=1)
    yield name
    kinesis.delete_stream(StreamName=name)


@pytest.fixture
def fault(cluster, stream):
    def run(words):
        result = cluster.exec(f"tristream fault {words}")
        assert result.exit_code == 0, result.output

    yield run
    run("heal")


def read(kinesis, stream):
    iterator = kinesis.get_shard_iterator(
        StreamName=stream, ShardId="shardId-000000000000", ShardIteratorType="TRIM_HORIZON"
    )["ShardIterator"]
    return [record["Data"] for record in kinesis.get_records(ShardIterator=iterator)["Records"]]


def test_a_new_stream_takes_records_at_once(kinesis, stream):
    kinesis.put_record(StreamName=stream, PartitionKey="customer", Data=b"order")
    assert read(kinesis, stream) == [b"order"]


def test_only_the_initial_stream_remains(kinesis):
    assert kinesis.list_streams()["StreamNames"] == ["orders"]


def test_a_throttled_put_stores_nothing(kinesis, stream, fault):
    fault(f"throttle --stream {stream} --share 1")
    with pytest.raises(kinesis.exceptions.ProvisionedThroughputExceededException):
        kinesis.put_record(StreamName=stream, PartitionKey="customer", Data=b"order")
    fault("heal")
    assert read(kinesis, stream) == []


def test_orders_survive_the_loss_of_a_node(kinesis, stream, fault):
    orders = [b"order %d" % number for number in range(20)]
    for number, order in enumerate(orders):
        if number == 10:
            fault("kill --az az-a")
        kinesis.put_record(StreamName=stream, PartitionKey="customer", Data=order)
    assert read(kinesis, stream) == orders
