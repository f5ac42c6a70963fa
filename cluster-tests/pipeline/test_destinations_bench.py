"""The time that one worker takes to deliver a backlog to each kind of server.

The records, shards and buffers are those of `tristream-lab compare --workload jobs`.
"""

import json
import time

import pytest

from harness import Cluster, fetch, s3, section, to_database, to_search, wait
from test_bench import cpu_seconds
from test_firehose import to_splunk

BUFFER = {"SizeInMBs": 5, "IntervalInSeconds": 1}
SHARDS = 4

pytestmark = [pytest.mark.bench, pytest.mark.parametrize("records", [50_000, 500_000])]


def orders(records):
    for n in range(records):
        yield f'{{"id":"order-{n:09}","city":"c{n % 97:02}","amount":{1000 + n % 8191}}}'


def has_caught_up(group):
    return group["lag_ms"] == 0 and group["unknown_shards"] == 0


@pytest.fixture
def measure(place, records, request, capsys):
    """Prints the time from a worker's start until it has committed all records."""

    def measure(allowed, destination):
        with Cluster(place, "--no-worker") as c, c.worker("worker") as worker:
            c.allow(allowed)
            c.stream("orders", SHARDS)
            group = c.deliver("orders", destination)
            worker.kill()
            c.put("orders", orders(records))
            time.sleep(BUFFER["IntervalInSeconds"])

            began = time.monotonic()
            worker.start()
            wait("the delivery", lambda: worker.is_alive() and has_caught_up(c.group(group)), 600)
            took = time.monotonic() - began
            cpu = cpu_seconds(worker)

            c.counts(group, delivered=records, set_aside=0)
        with capsys.disabled():
            print(f"\n{request.node.name}: {took:.2f} s, {cpu:.2f} CPU-seconds of the worker")

    return measure


def test_time_of_s3(measure, records, minio):
    bucket = f"orders-{records}"
    settings = s3(bucket, BufferingHints=BUFFER)
    measure(minio.bucket(bucket), {"ExtendedS3DestinationConfiguration": settings})
    assert minio.text(bucket).count("order-") == records


def test_time_of_postgresql(measure, records, postgresql):
    postgresql.sql("DROP TABLE IF EXISTS events")
    postgresql.sql("CREATE TABLE events (id text, city text, amount int)")
    destination = to_database("errors", "events")
    destination["RedshiftDestinationConfiguration"]["S3Configuration"]["BufferingHints"] = BUFFER
    measure(postgresql.section, destination)
    assert postgresql.sql("SELECT count(*) FROM events") == [str(records)]


def test_time_of_opensearch(measure, records, opensearch):
    index = f"orders-{records}"
    settings = {"IndexRotationPeriod": "NoRotation", "BufferingHints": BUFFER}
    measure(opensearch.section, to_search("errors", index, **settings))
    fetch(f"{opensearch.url}/{index}/_refresh", method="POST")
    assert json.loads(fetch(f"{opensearch.url}/{index}/_count"))["count"] == records


def test_time_of_splunk(measure, records, mock):
    path = f"/splunk/{records}/"
    destination = to_splunk("errors", mock.url + path)
    destination["SplunkDestinationConfiguration"]["BufferingHints"] = BUFFER
    measure(section("urls.splunk", url=mock.url + path, token="token"), destination)
    assert sum(post.body.count(b"order-") for post in mock.seen(path)) == records
