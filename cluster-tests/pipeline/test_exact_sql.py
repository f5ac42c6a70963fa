"""A query gives the exact result, or fails and names the flag that decides."""

import json
import re
import subprocess
import time
from datetime import datetime

import pytest

from harness import BINARY, HERE, Cluster, ns, numbered, wait
from test_firehose import aggregate
from test_sql import windows
from test_values import fill, query


def failure(c, stream, text, *flags):
    words = [BINARY, "sql", stream, text, *flags]
    done = subprocess.run(words, capture_output=True, text=True, env=c.env, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (1, ""), done.stdout + done.stderr
    return done.stderr


@pytest.mark.parametrize(
    ("name", "selected", "values", "odd", "expected"),
    [
        ("sum", "sum(v)", [10, 20, "+1000"], '"+1000"', 1030),
        ("max", "max(v)", ["9", "25", 100], "100", 100),
        ("pattern", "max(COLUMNS('^[u-w]$'))", [200, "200", 9], '"200"', 200),
        ("rounded", "max(v)", [0.5, 2**53 + 1], str(2**53 + 1), 2**53 + 1),
    ],
)
def test_a_column_of_mixed_types_needs_a_declaration(c, name, selected, values, odd, expected):
    fill(c, stream := f"mixed-{name}", [{"v": value} for value in values])
    text = f"SELECT {selected} AS r FROM records"
    for flags in ([], ["--json"]):
        error = failure(c, stream, text, *flags)
        assert re.search(rf'"v".* \d{{56}} of shardId-0+ has {re.escape(odd)}', error), error
    column = re.search("--column '(.*)'", error)[1]
    assert query(c, stream, text, column) == [{"r": expected}]
    assert [row["v"] for row in query(c, stream, "SELECT * FROM records")] == values


def test_the_advised_decimal_holds_all_values(c):
    fill(c, "thirds", ['{"v": 0.33333333333333333333}', '{"v": 1.5}', '{"v": 1e-22}'])
    text = "SELECT sum(v)::TEXT AS r FROM records"
    column = re.search("--column '(.*)'", failure(c, "thirds", text))[1]
    assert query(c, "thirds", text, column) == [{"r": "1.8333333333333333333301"}]


def test_null_and_absence_are_no_type_and_all_numbers_are_one(c):
    fill(c, "plain-numbers", [{"v": 1}, {"v": None}, {}, {"v": 0.5}, {"v": 1e3}])
    assert query(c, "plain-numbers", "SELECT sum(v) AS r FROM records") == [{"r": 1001.5}]


def test_a_window_of_mixed_types_is_repeated_after_the_restart(c):
    c.stream("stopping"), c.stream("stopping-out")
    records = [{"PartitionKey": "k", "Data": json.dumps({"v": v})} for v in (10, 20, "+1000")]
    c.kinesis.put_records(StreamName="stopping", Records=records)
    words = ["SELECT sum(v) AS r FROM records", "--window", "1s", "--into", "stopping-out"]
    words += ["--group", "stopping", "--from", "trim-horizon"]
    for _ in range(2):
        assert "the next start repeats" in failure(c, "stopping", *words)
    with c.spawn("stopping", "sql", "stopping", *words, "--column", "v BIGINT"):
        assert [row["r"] for row in wait("the window", lambda: c.read("stopping-out"))] == [1030]


def test_the_windows_of_the_guide_have_its_results(c):
    page = (HERE.parents[1] / "docs/guides/sql.md").read_text()
    text = re.search(r"For example, `(.*?)` gives", page)[1]
    table = re.findall(r"(?m)^\| (?:First|Second|Third) \| (.*?) \| .* \| (.*) \|$", page)
    batches = [[json.loads(it) for it in re.findall("`(.*?)`", records)] for records, _ in table]
    results = [str(*row.values()) for row in windows(c, "guided", text, batches)]
    assert len(table) == 3 and results == [it.replace("NULL", "None") for _, it in table]


@pytest.mark.parametrize("seconds", [-20, -120, 120])
def test_windows_and_ranges_follow_the_clock_of_the_cluster(root, seconds):
    with Cluster(root / f"clock{seconds}", "--no-worker", "--enable-faults") as c:
        c.cli("fault", "clock-jump", "--az", "az-a,az-b,az-c", f"--by={seconds}s", "--for", "5m")
        c.stream("timed"), c.stream("timed-out")
        text = "SELECT count(*) AS n, min(_arrival) AS first, max(_arrival) AS last FROM records"
        words = ["--window", "1s", "--into", "timed-out", "--group", "g", "--from", "trim-horizon"]
        with c.spawn("timed", "sql", "timed", text, *words):
            for n in range(10):
                c.kinesis.put_record(StreamName="timed", PartitionKey="k", Data=json.dumps({"v": n}))
                time.sleep(0.4)
            assert query(c, "timed", text)[0]["n"] == 10
            wait("all windows", lambda: sum(row["n"] for row in c.read("timed-out")) == 10, 30)
        for row in c.read("timed-out"):
            names = "window_start", "first", "last", "window_end"
            start, first, last, end = (datetime.fromisoformat(row[it].strip("Z")) for it in names)
            assert start <= first <= last < end, row


def put_aggregates(c, stream):
    """One user record is in its shard, and ten are in an aggregate that spans both shards."""
    c.stream(stream, 2)
    for count in (1, 10):
        c.kinesis.put_record(StreamName=stream, PartitionKey="0", Data=aggregate(numbered(count)))


def test_a_range_with_aggregates_in_the_wrong_shard_needs_a_decision(c):
    put_aggregates(c, "misplaced")
    text = "SELECT count(*) AS n FROM records"
    assert "10 user records" in failure(c, "misplaced", text)
    for action, count in [("skip", 1), ("keep", 11)]:
        assert query(c, "misplaced", text, flags=["--wrong-shard", action]) == [{"n": count}]


def test_a_continuous_job_counts_the_aggregates_that_it_skips(c):
    put_aggregates(c, "counting-skips"), c.stream("skips-out")
    words = ["--window", "1s", "--into", "skips-out", "--group", "skips", "--from", "trim-horizon"]
    with c.spawn("skips", "sql", "counting-skips", "SELECT n FROM records", *words) as job:
        wait("the count", lambda: "skipped 10 user records" in job.log.read_text(), 20)
        assert ns(wait("the window", lambda: c.read("skips-out"))) == [0]


def test_a_mapping_delivers_aggregates_in_the_wrong_shard(c):
    put_aggregates(c, "mapped-strays")
    consumer = c.kinesis.register_stream_consumer(StreamARN=c.arn("mapped-strays"), ConsumerName="c")
    group = c.map("mapped-strays", "handle", EventSourceArn=consumer["Consumer"]["ConsumerARN"])
    c.job(group, "both records", lambda it: it.get("delivered", 0) + it.get("filtered", 0) > 1)
    assert ns(c.handled("mapped-strays")) == [0, *range(10)]
