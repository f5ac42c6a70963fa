"""CloudWatch's metrics of streams."""

import os
import signal
import sys
import time
import urllib.request

from botocore.exceptions import ClientError

from harness import HERE, Cluster, client, numbered, refusal, run, wait

# Each has 10 bytes with its key.
RECORDS = [{"Data": b"1234567", "PartitionKey": f"{n:03}"} for n in range(100)]


def metric(name, stream, **more):
    pairs = [{"Name": key, "Value": it} for key, it in {"StreamName": stream, **more}.items()]
    return {"Namespace": "AWS/Kinesis", "MetricName": name, "Dimensions": pairs}


def window():
    return {"StartTime": time.time() - 1800, "EndTime": time.time() + 60}


def statistics(api, named):
    names = ["Sum", "SampleCount", "Minimum", "Maximum", "Average"]
    return api.get_metric_statistics(**named, **window(), Period=3600, Statistics=names)


def total(api, *named, **more):
    return sum(it["Sum"] for it in statistics(api, metric(*named, **more))["Datapoints"])


def query(named, name="a", stat="Sum"):
    return {"Id": name, "MetricStat": {"Metric": named, "Period": 60, "Stat": stat}}


def test_each_node_returns_the_exact_sums_of_the_cluster(c):
    c.stream("metered", 3)
    c.kinesis.enable_enhanced_monitoring(
        StreamName="metered", ShardLevelMetrics=["IncomingRecords"]
    )
    for size, url in zip((20, 30, 100), c.urls, strict=True):
        kinesis = client("kinesis", url)
        kinesis.put_records(StreamName="metered", Records=RECORDS[:size])
        # Three attempts of one call.
        same = {"amz-sdk-invocation-id": "one", "amz-sdk-request": "attempt=2"}
        kinesis.meta.events.register(
            "before-send", lambda request, same=same, **_: request.headers.update(same)
        )
        kinesis.put_record(StreamName="metered", **RECORDS[0])
    api = client("cloudwatch", c.urls[0])
    assert total(api, "IncomingBytes", "metered") == 1510
    c.put("metered", numbered(9))
    for number, url in enumerate(c.urls):
        shard = {"ShardId": f"shardId-{number:012}"}
        start = c.kinesis.get_shard_iterator(
            StreamName="metered", ShardIteratorType="TRIM_HORIZON", **shard
        )
        read = client("kinesis", url).get_records(ShardIterator=start["ShardIterator"])["Records"]
        api = client("cloudwatch", url)
        assert total(api, "IncomingRecords", "metered") == 160
        assert total(api, "IncomingRecords", "metered", **shard) == len(read)
        assert total(api, "IncomingBytes", "metered", **shard) == 0
    (point,) = statistics(api, metric("PutRecords.TotalRecords", "metered"))["Datapoints"]
    assert [point[it] for it in ("SampleCount", "Minimum", "Average", "Maximum")] == [
        3,
        20,
        50,
        100,
    ]
    assert total(client("cloudwatch", c.urls[0], "999999999999"), "IncomingBytes", "metered") == 0

    names = {"a": "GetRecords.Records", "b": "PutRecord.Success", "c": "PutRecords.Bytes"}
    queries = [query(metric(name, "metered"), key) for key, name in names.items()]
    sums, pages = dict.fromkeys(names, 0), api.get_paginator("get_metric_data")
    for page in pages.paginate(MetricDataQueries=queries, MaxDatapoints=1, **window()):
        assert sum(len(it["Values"]) for it in page["MetricDataResults"]) == 1
        for result in page["MetricDataResults"]:
            sums[result["Id"]] += sum(result["Values"])
    assert sums == {"a": 160, "b": 3, "c": 1500}

    # Older SDKs use the Query protocol.
    form = (
        "Action=GetMetricStatistics&Version=2010-08-01&Namespace=AWS/Kinesis"
        "&MetricName=IncomingRecords&Statistics.member.1=Sum&Period=1800000000"
        "&Dimensions.member.1.Name=StreamName&Dimensions.member.1.Value=metered"
        "&StartTime=2020-01-01T00:00:00Z&EndTime=2070-01-01T00:00:00.000Z"
    )
    with urllib.request.urlopen(c.urls[1], form.encode(), 30) as response:
        assert b"<Sum>160</Sum>" in response.read()


def test_metrics_are_listed_in_pages(c):
    for stream in ("listed0", "listed1", "listed2", "listed3"):
        arn = c.stream(stream)
        for n in range(20):
            c.kinesis.register_stream_consumer(StreamARN=arn, ConsumerName=f"c{n}")
    api = client("cloudwatch", c.urls[2])
    pages = list(api.get_paginator("list_metrics").paginate(Namespace="AWS/Kinesis"))
    found = [str(it) for page in pages for it in page["Metrics"] if "'listed" in str(it)]
    assert len(pages) > 1 and len(found) == len(set(found)) == 4 * (20 + 20 * 6)
    one = metric("IncomingBytes", "listed2")
    assert api.list_metrics(**one)["Metrics"] == [one]


def test_what_is_not_supported_is_refused_by_name(c):
    read, named = client("cloudwatch", c.urls[0]).get_metric_data, metric("IncomingBytes", "s")
    for asked, words in [
        ({"Id": "a", "Expression": "1+1"}, "metric math"),
        (query(named, stat="p99"), "percentiles"),
        (query({**named, "Namespace": "AWS/Lambda"}), "must be AWS/Kinesis"),
    ]:
        assert words in refusal(read, MetricDataQueries=[asked], **window())


def test_the_example_scales_a_stream_from_its_incoming_bytes(c):
    c.stream("scaled")
    script = [sys.executable, HERE.parents[1] / "docs/examples/autoscale.py", "scaled"]
    c.kinesis.put_records(StreamName="scaled", Records=RECORDS)
    assert run(*script, "--shard-rate", 17, env=c.env) == ""
    assert "from 1 to 2" in run(*script, "--shard-rate", 16, env=c.env)
    wait("a split", lambda: len(c.kinesis.list_shards(StreamName="scaled")["Shards"]) == 3)


def test_throttling_is_counted_and_an_incomplete_sum_is_never_returned(root):
    with Cluster(root / "incomplete", "--no-worker", "--quotas", "aws") as c:
        c.stream("s", 3)
        large = [{"Data": bytes(50_000), "PartitionKey": "k"}] * 100
        failed = c.kinesis.put_records(StreamName="s", Records=large)["FailedRecordCount"]
        api, named = client("cloudwatch", c.urls[0]), metric("PutRecords.Records", "s")
        for name in ("WriteProvisionedThroughputExceeded", "PutRecords.ThrottledRecords"):
            assert total(api, name, "s") == failed > 0
        assert total(api, "IncomingRecords", "s") == 100 - failed
        os.kill(int(next(c.data.glob("az-c/*.pid")).read_text()), signal.SIGKILL)
        assert "node az-c is down" in refusal(statistics, api, named)

        def after_restart():
            try:
                return statistics(api, named)
            except ClientError:
                return None

        with c.spawn("az-c", "node", "--config", c.data / "az-c/node.toml"):
            got = wait("az-c", after_restart)
            assert got["Datapoints"] == [] and "omitted" in got["Label"]
            data = api.get_metric_data(MetricDataQueries=[query(named)], **window())
            (result,) = data["MetricDataResults"]
            assert (result["StatusCode"], result["Values"]) == ("PartialData", [])


def test_default_labels_name_what_differs(c):
    for pairs, endings in [
        ([("a", "Sum")], [""]),
        ([("a", "Sum"), ("b", "Sum")], [" a", " b"]),
        ([("a", "Sum"), ("a", "Maximum")], [" Sum", " Maximum"]),
    ]:
        queries = [query(metric("IncomingBytes", it), it + stat, stat) for it, stat in pairs]
        got = client("cloudwatch", c.urls[0]).get_metric_data(MetricDataQueries=queries, **window())
        labels = [it["Label"] for it in got["MetricDataResults"]]
        assert labels == ["IncomingBytes" + it for it in endings]
