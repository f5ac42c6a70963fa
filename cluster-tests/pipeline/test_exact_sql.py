"""A query gives the exact result, or fails and names the flag that decides."""

import json
import os
import re
import subprocess
import sys
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import pytest

from harness import BINARY, HERE, KIT, Cluster, ns, numbered, wait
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


def test_the_advised_type_keeps_every_id(c):
    fill(c, "ids", [{"id": f"a-{n}"} for n in range(9)] + [{"id": 9}])
    text = "SELECT count(DISTINCT id) AS r FROM records"
    column = re.search("--column '(.*)'", failure(c, "ids", text))[1]
    assert query(c, "ids", text, column) == [{"r": 10}]


@pytest.mark.parametrize(
    ("name", "odd", "flags"),
    [
        ("nan", '{"v": 1000, "unused": NaN}', []),
        ("misfit", '{"v": "1,000"}', ["--column=v DOUBLE"]),
        ("rounded", '{"v": 1000.005}', ["--column=v DECIMAL(9, 2)"]),
    ],
)
def test_no_record_is_left_out_of_a_total(c, name, odd, flags):
    fill(c, stream := f"total-{name}", ['{"v": 10}', '{"v": 20}', odd])
    text = "SELECT sum(v) AS r FROM records"
    error = failure(c, stream, text, *flags)
    assert "1 record cannot be read" in error and odd in error

    assert query(c, stream, text, flags=[*flags, "--null-unreadable"]) == [{"r": 30}]
    assert query(c, stream, "SELECT count(*) AS r FROM records", flags=flags) == [{"r": 3}]
    looking = "SELECT sum(v) AS r, max(_data) AS d FROM records"
    assert query(c, stream, looking, flags=flags) == [{"r": 30, "d": odd}]


def test_a_window_with_unreadable_records_is_marked(c):
    c.stream("marked"), c.stream("marked-out")
    words = ["SELECT sum(v) AS r FROM records", "--window", "1s", "--into", "marked-out"]
    nan = '{"v": NaN}'
    with c.spawn("marked", "sql", "marked", *words, "--group", "g", "--from", "trim-horizon"):
        for count, batch in enumerate([[nan], ['{"v": 1}', nan, nan], [nan], ['{"v": 2}']], 1):
            records = [{"PartitionKey": "k", "Data": data} for data in batch]
            c.kinesis.put_records(StreamName="marked", Records=records)
            wait("the window", lambda n=count: len(c.read("marked-out")) == n)
    results = [(row.get("r"), row.get("window_incomplete")) for row in c.read("marked-out")]
    assert results == [(None, 1), (1, 2), (None, 1), (2, None)]


def test_a_window_waits_for_the_records_that_are_being_synced(root):
    with Cluster(root / "slow-syncs", "--no-worker", "--enable-faults") as c:
        c.stream("slow"), c.stream("slow-out")
        words = ["--window", "1s", "--into", "slow-out", "--group", "g", "--from", "trim-horizon"]
        with c.spawn("slow", "sql", "slow", "SELECT _arrival FROM records", *words):
            c.kinesis.put_record(StreamName="slow", PartitionKey="k", Data="{}")
            wait("the first window", lambda: c.read("slow-out"))
            c.cli("fault", "slow-disk", "--az", "az-a,az-b,az-c", "--by=1600ms", "--for", "5m")
            for _ in range(12):
                c.kinesis.put_record(StreamName="slow", PartitionKey="k", Data="{}")
            c.cli("fault", "heal")
            wait("all windows", lambda: len(c.read("slow-out")) == 13, 60)
        for row in c.read("slow-out"):
            names = "window_start", "_arrival", "window_end"
            start, arrival, end = (datetime.fromisoformat(row[it].strip("Z")) for it in names)
            assert start <= arrival < end, row


def test_an_alias_may_have_the_name_of_a_mixed_field(c):
    fill(c, "aliased", [{"total": 1, "v": 5}, {"total": "none", "v": 6}])
    text = "SELECT sum(v) AS total FROM records ORDER BY total"
    assert query(c, "aliased", text) == [{"total": 11}]


@pytest.mark.parametrize("release", ["oldest", "newest"])
def test_a_table_is_printed_into_a_pipe_by_each_supported_duckdb(c, release):
    binary = Path(sys.executable).with_name("duckdb")
    if release == "oldest":
        binary = KIT / "oldest-duckdb/bin/duckdb"
        if not binary.exists():
            pytest.skip("the oldest DuckDB could not be installed")
        version = subprocess.check_output([binary, "-version"], text=True)
        named = re.search(r"release (\S+) or later", (HERE.parents[1] / "docs/guides/sql.md").read_text())
        assert version.startswith(f"v{named[1]}.")

    fill(c, stream := f"piped-{release}", [{"v": 41}, "text"])
    for text, shown in [("DESCRIBE records", "_arrival"), ("SELECT v + 1, _data FROM records", "42")]:
        table = c.cli("sql", stream, text, "--duckdb", binary)
        assert shown in table and "\x1b" not in table
    assert "cannot be read" in failure(c, stream, "SELECT sum(v) FROM records", "--duckdb", binary)


def test_a_signal_ends_the_duckdb_that_pip_has_installed(c, tmp_path):
    def engines():
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                script = (process / "fd/0").readlink()
            except OSError:
                continue
            found += [process] if script.is_relative_to(tmp_path) else []
        return found

    def is_at_work():
        """The queries that prepare the endless one end by themselves, and sooner."""
        for process in engines():
            with suppress(OSError):
                ticks = int((process / "stat").read_text().rpartition(")")[2].split()[11])
                if ticks > 2 * os.sysconf("SC_CLK_TCK"):
                    return True
        return False

    fill(c, "endless", [{"v": 1}])
    launcher = Path(sys.executable).with_name("duckdb")
    text = "SELECT sum(hash(range)) FROM range(100_000_000_000)"
    words = [BINARY, "sql", "endless", text, "--duckdb", launcher]
    with subprocess.Popen(words, env=c.env | {"TMPDIR": str(tmp_path)}) as child:
        try:
            wait("the query", is_at_work)
            assert len(engines()) == 2, "the launcher and DuckDB"
            child.terminate()
            wait("their end", lambda: not engines(), 10)
        finally:
            child.kill()
            subprocess.run(["kill", "-9", *(it.name for it in engines())], capture_output=True, check=False)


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
