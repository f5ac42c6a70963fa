"""Unchanged handlers in mappings and under `tristream consume`."""

import base64
import json

import pytest

from harness import HERE, PYTHON, all_but, lines, ns, numbered, section, wait


def fill(c, stream, records):
    c.stream(stream)
    c.put(stream, records)


def test_batches_are_kinesis_events_in_order(c):
    fill(c, "batches", numbered(25))
    c.map("batches", "handle", BatchSize=10, MaximumBatchingWindowInSeconds=1)
    assert c.handled("batches", 25) == numbered(25)
    calls = c.calls("batches")
    assert [len(call["rows"]) for call in calls] == [10, 10, 5]
    assert calls[0]["remaining_ms"] > 0 and not calls[0]["leaked"]
    record = calls[0]["first"]
    assert record["eventID"] == f"shardId-000000000000:{record['kinesis']['sequenceNumber']}"
    assert (record["eventSource"], record["eventName"]) == ("aws:kinesis", "aws:kinesis:record")
    assert (record["eventSourceARN"], record["awsRegion"]) == (c.arn("batches"), "us-east-1")
    assert 1e9 < record["kinesis"]["approximateArrivalTimestamp"] < 1e10, "not in seconds"


def test_one_poison_record_among_10000_is_set_aside(c):
    fill(c, "poison", numbered(10_000, poison=6_543))
    settings = {"BatchSize": 1000, "BisectBatchOnFunctionError": True, "MaximumRetryAttempts": 0}
    group = c.map("poison", "handle", "arn:aws:s3:::poison", **settings)
    job = c.counts(group, delivered=9_999, set_aside=1)
    assert "poison record" in job["last_error"]["message"]
    assert [row["n"] for row in c.handled("poison")] == all_but(10_000, 6_543)
    ((key, data),) = c.objects("poison").items()
    assert key.startswith(f"aws/{group.replace('.', '/')}/shardId-000000000000/")
    failure = json.loads(data)
    assert failure["requestContext"]["condition"] == "RetryAttemptsExhausted"
    (record,) = json.loads(failure["payload"])["Records"]
    assert json.loads(base64.b64decode(record["kinesis"]["data"]))["n"] == 6_543


def test_errors_crashes_and_timeouts_use_up_the_retries(c):
    fill(c, "retried", numbered(5, poison=1, crash=3))
    fill(c, "hung", numbered(2, hang=0))
    c.map("retried", "handle", c.stream("failures"), BatchSize=1, MaximumRetryAttempts=2)
    hung = c.map("hung", "hasty", BatchSize=1, MaximumRetryAttempts=0)
    assert ns(c.handled("retried", 3)) == [0, 2, 4]
    assert [call["rows"][0]["n"] for call in c.calls("retried")] == [0, 1, 1, 1, 2, 3, 3, 3, 4]
    starts = [f["KinesisBatchInfo"]["startSequenceNumber"] for f in c.read("failures")]
    failed = [c.calls("retried")[at]["first"]["kinesis"]["sequenceNumber"] for at in (1, 5)]
    assert starts == failed
    assert "time" in c.counts(hung, delivered=1, discarded=1)["last_error"]["message"].lower()


def test_a_partial_response_resumes_at_the_lowest_failure(c):
    records = numbered(10, partial=6)
    fill(c, "partial", records)
    c.map("partial", "handle", FunctionResponseTypes=["ReportBatchItemFailures"])
    assert c.handled("partial", 10) == records
    assert [call["rows"][0]["n"] for call in c.calls("partial")] == [0, 6]


def test_one_matching_filter_suffices(c):
    fill(c, "filtered", [*numbered(20, keep=2), "not JSON"])
    patterns = [{"n": [{"numeric": [">=", 17]}]}, {"do": [{"prefix": "ke"}]}]
    filters = [{"Pattern": json.dumps({"data": pattern})} for pattern in patterns]
    group = c.map("filtered", "handle", FilterCriteria={"Filters": filters})
    c.counts(group, delivered=4, filtered=17)
    assert ns(c.handled("filtered")) == [2, 17, 18, 19]


def test_a_record_that_is_too_old_stops_blocking(c):
    fill(c, "aged", numbered(1, poison=0))
    group = c.map("aged", "handle", "arn:aws:s3:::aged", MaximumRecordAgeInSeconds=2)
    c.counts(group, delivered=0, set_aside=1)
    (failure,) = c.objects("aged").values()
    assert json.loads(failure)["requestContext"]["condition"] == "RecordAgeExceeded"


def test_an_error_in_the_body_of_an_invoke_url_is_a_failure(c, mock):
    c.allow(section("functions.remote", url=f"{mock.url}/invocations"))
    fill(c, "remote", numbered(3))
    group = c.map("remote", "remote", BatchSize=1, MaximumRetryAttempts=0)
    c.counts(group, discarded=1, delivered=2)
    assert len(mock.seen("/invocations")) == 3


def consume(c, stream, command, out, *flags):
    """Sets failing records aside in the directory of the bucket `stream`."""
    words = ["consume", stream, "--group", stream, "--from", "trim-horizon", "--batch-size", 8]
    words += ["--bisect", "--retries", 0, "--on-failure", c.buckets / stream, *flags]
    return c.spawn(stream, *words, "--", *command, cwd=HERE, OUT=str(out))


def test_consume_runs_a_python_handler(c):
    fill(c, "consumed", numbered(30, poison=11, partial=20))
    flags = ["--filter", '{"data": {"n": [{"anything-but": [4]}]}}', "--timeout", "30s"]
    flags += ["--batch-window", "1s", "--max-record-age", "1h", "--report-batch-item-failures"]
    with consume(c, "consumed", [*PYTHON, "handlers.handle"], c.root, *flags):
        assert ns(c.handled("consumed", 28)) == all_but(30, 4, 11)
    assert max(len(call["rows"]) for call in c.calls("consumed")) <= 8
    (failure,) = c.objects("consumed").values()
    assert json.loads(failure)["KinesisBatchInfo"]["batchSize"] == 1


@pytest.mark.servers
def test_a_go_handler_runs_in_both_ways(c, go_handler):
    good = [str(n) for n in range(100)]
    mapped, consumed = c.root / "go-mapped.out", c.root / "go-consumed.out"
    c.allow(section("functions.go", command=[go_handler], environment={"OUT": mapped}))
    fill(c, "golang", [*good[:40], "poison", *good[40:]])
    group = c.map("golang", "go", BisectBatchOnFunctionError=True, MaximumRetryAttempts=0)
    with consume(c, "golang", [go_handler], consumed):
        wait("100 lines", lambda: len(lines(consumed)) >= 100)
    c.counts(group, delivered=100, discarded=1)
    assert lines(mapped) == lines(consumed) == good and len(c.objects("golang")) == 1
