"""A value arrives exactly, or its record is set aside with the reason."""

import base64
import json
import os
import random
import sys
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow
import pyarrow.parquet
import pytest

import awkward
from awkward import REFUSED
from harness import BINARY, ROLE, SOON, ns, run, s3, section, to_database, wait

COUNT = int(os.environ.get("PIPELINE_RECORDS", "3000"))
PARQUET = {"words": "string", "small": "int", "big": "bigint", "single": "float", "wide": "double"}
PARQUET |= {"day": "date", "micros": "timestamp"}
SQL = PARQUET | {"words": "text", "single": "real", "wide": "double precision"}
SQL |= {"price": "numeric(24, 4)", "millis": "timestamp(3)", "zoned": "timestamptz"}


def exactly(text):
    return [json.loads(it, parse_float=Decimal) for it in text.split("\n") if it]


def fill(c, stream, records):
    c.stream(stream)
    c.put(stream, records)


def query(c, stream, text, *columns, flags=()):
    flags = [*flags, *(f"--column={column}" for column in columns)]
    return exactly(c.cli("sql", stream, text, "--json", *flags, seconds=600))


def deliver(c, name, destination, records):
    """Returns the reasons of the records that were set aside, by record."""
    group = c.deliver(name, destination)
    c.put(name, records)
    for goal in [*range(5000, len(records), 5000), len(records)]:
        c.job(group, goal, lambda it, n=goal: it.get("delivered", 0) + it.get("set_aside", 0) >= n)
    files = [data.decode() for key, data in c.objects(name).items() if "-failed/" in key]
    errors = [error for file in files for error in exactly(file)]
    return {base64.b64decode(it["rawData"]).decode(): it["errorMessage"] for it in errors}


def through_parquet(c, name, records, **options):
    table = name if options else "kinds"
    if f"all.{table}" not in c.config.read_text():
        columns = ["n int", *map(" ".join, PARQUET.items())]
        c.allow(section(f'tables."all.{table}"', columns=columns, **options))
    conversion = {
        "SchemaConfiguration": {"RoleARN": ROLE, "DatabaseName": "all", "TableName": table},
        "InputFormatConfiguration": {"Deserializer": {"OpenXJsonSerDe": {}}},
        "OutputFormatConfiguration": {"Serializer": {"ParquetSerDe": {}}},
        "Enabled": True,
    }
    hints = {**SOON, "SizeInMBs": 64}
    settings = s3(name, BufferingHints=hints, DataFormatConversionConfiguration=conversion)
    reasons = deliver(c, name, {"ExtendedS3DestinationConfiguration": settings}, records)
    files = [data for key, data in c.objects(name).items() if key.endswith(".parquet")]
    tables = [pyarrow.parquet.ParquetFile(pyarrow.BufferReader(it)).read() for it in files]
    return sorted((row for it in tables for row in it.to_pylist()), key=lambda it: it["n"]), reasons


def typed(field, value):
    """What a reader returned, in the type of the expectation."""
    if field in ("day", "micros", "millis", "zoned"):
        time = datetime.fromisoformat(str(value))
        return time.replace(tzinfo=time.tzinfo or UTC)
    if field == "single":
        return awkward.single(float(value))
    return float(value) if field == "wide" else value


def compare(records, rows, aside, keeps_rest=False):
    """Each record must be set aside if a value does not fit, and only then."""
    found = {row.pop("n"): row for row in rows}
    assert len(found) == len(rows)
    faults = []
    for n, (line, values) in enumerate(records):
        fitting = {field: it for field, it in values.items() if it is not REFUSED}
        is_refused = fitting != values
        row = {field: typed(field, it) for field, it in found.get(n, {}).items() if it is not None}
        has_row = keeps_rest or not is_refused
        if (n in found, row, line in aside) != (has_row, fitting if has_row else {}, is_refused):
            faults.append(f"{line}: expected {values}, read {row}, {aside.get(line)}")
    assert not faults, "\n".join([f"{len(faults)} faults", *faults[:25]])
    assert all(aside.values()) and 0.2 < len(aside) / len(records) < 0.8


def test_generated_values_in_parquet(c):
    records = awkward.records(COUNT, list(PARQUET))
    compare(records, *through_parquet(c, "generated-files", [line for line, _ in records]))


@pytest.mark.servers
def test_generated_values_in_postgresql(c, postgresql):
    kinds = SQL | {"long": "numeric"}
    records = awkward.records(COUNT, list(kinds))
    for _, values in records:
        if "\0" in values.get("words", ""):
            values["words"] = REFUSED
    postgresql.sql(f"CREATE TABLE kinds (n int, {', '.join(map(' '.join, kinds.items()))})")
    (port,) = postgresql.sql("SHOW port")
    url = f"postgres://tristream@127.0.0.1:{port}/postgres?options=-cTimeZone%3DUTC"
    c.allow(section("databases.kinds", connection=url, tables=["kinds"]))
    destination = to_database("generated-rows", "kinds", "kinds")
    reasons = deliver(c, "generated-rows", destination, [line for line, _ in records])
    # Python would split a line at U+2028.
    rows = postgresql.sql(r"SELECT replace(to_json(kinds)::text, U&'\2028', '\u2028') FROM kinds")
    compare(records, exactly("\n".join(rows)), reasons)


def test_generated_values_in_sql(c):
    records = awkward.records(COUNT, list(SQL))
    fill(c, "declared", [line for line, _ in records])
    columns = map(" ".join, SQL.items())
    rows = query(c, "declared", f"SELECT n, _data, {', '.join(SQL)} FROM records", *columns)
    aside = {data: "in _data" for row in rows if (data := row.pop("_data"))}
    compare(records, rows, aside, keeps_rest=True)


def with_doubles(value):
    if isinstance(value, list):
        return [with_doubles(item) for item in value]
    if isinstance(value, dict):
        return {name: with_doubles(item) for name, item in value.items()}
    return float(value) if isinstance(value, Decimal) else value


def test_generated_values_of_any_type_are_exact_or_in_data_under_a_star(c):
    lines = [line for line, _ in awkward.records(COUNT, ["words", "wide"])]
    fill(c, "inferred", lines)
    rows = sorted(query(c, "inferred", "SELECT * FROM records"), key=lambda row: row["n"])
    for line, row in zip(lines, rows, strict=True):
        for field, value in exactly(line)[0].items():
            is_equal = with_doubles(row[field]) == with_doubles(value)
            assert is_equal or (row[field], row["_data"]) == (None, line), (line, row)


DOUBLES = [random.Random(seed).random() * 1000 for seed in range(400)]
ZONES, INSTANTS = ["Europe/Berlin", "BST", "PST", "IST"], ["2017-02-07 09:00:00+00", *[None] * 3]


@pytest.mark.parametrize(
    ("field", "values", "expected"),
    [
        ("wide", DOUBLES, DOUBLES),
        ("words", [89014103211118510720], ["89014103211118510720"]),
        ("day", ["20170207"], [date(2017, 2, 7)]),
    ],
)
def test_parquet_keeps(c, field, values, expected):
    records = [{"n": n, field: value} for n, value in enumerate(values)]
    assert [row[field] for row in through_parquet(c, f"keeps-{field}", records)[0]] == expected


@pytest.mark.parametrize(
    ("name", "kind", "values", "expected"),
    [
        ("cents", "DECIMAL(9, 2)", [1, 2, 3, "19.99", "007"], [1, 2, 3, Decimal("19.99"), 7]),
        ("card", None, [89014103211118510721], [89014103211118510721]),
        ("flag", None, [True, False], [True, False]),
        ("offset", "TIMESTAMP", ["2026-01-01T10:00:00+02:00"], ["2026-01-01 08:00:00"]),
        ("afternoon", "TIMESTAMP", ["2017-02-07 03:04:05 PM"], ["2017-02-07 15:04:05"]),
        ("minutes", "TIMESTAMP", ["201702071513", 201702071513], [None, None]),
        ("list", "INT[]", [[1, None], [1.5], ["x"]], [[1, None], None, None]),
        ("bytes", "UTINYINT[]", [[255], [256]], [[255], None]),
        ("struct", "STRUCT(a INT, b TEXT)", [{"a": 1}, {"a": 1.5}], [{"a": 1, "b": None}, None]),
        ("map", "MAP(TEXT, INT)", [{"a": 1}, {"a": 1.5}], [{"a": 1}, None]),
        ("zones", "TIMESTAMPTZ", [f"2017-02-07 10:00:00 {it}" for it in ZONES], INSTANTS),
        ("century", "TIMESTAMPTZ", ["17-02-07", "07/Feb/17:10:00:00 +0200"], [None, None]),
        ("spans", "INTERVAL", ["1.5 hours", "1.01 years", "1.5 us"], ["01:30:00", None, None]),
        ("reals", "FLOAT", ["NaN", "-inf"], ["NaN", "-Infinity"]),
        ("tenth", "FLOAT", [0.1, 1e20], [Decimal("0.1"), 10**20]),
        (
            "tenths",
            "STRUCT(f FLOAT[], d DOUBLE)",
            [{"f": [0.1, None], "d": 0.10000000149011612}],
            [{"f": [Decimal("0.1"), None], "d": Decimal("0.10000000149011612")}],
        ),
    ],
)
def test_sql_keeps(c, name, kind, values, expected):
    fill(c, f"sql-{name}", [{"v": value} for value in values])
    rows = query(c, f"sql-{name}", "SELECT v, _data FROM records", *[f"v {kind}"] if kind else [])
    assert [row["v"] for row in rows] == expected
    assert all((row["v"] is None) != (row["_data"] is None) for row in rows)


def test_sql_keeps_a_record_with_keys_that_a_struct_lacks(c):
    fill(c, "strays", [{"v": [it]} for it in ({"x": 1}, {"x": 1, "y": 2}, {"X": 1})])
    text = "SELECT v[1].x, _data IS NOT NULL FROM records"
    rows = query(c, "strays", text, "v STRUCT(x INT)[]")
    assert [tuple(row.values()) for row in rows] == [(1, False), (1, True), (None, True)]


def test_sql_reads_several_lines_in_a_record(c):
    c.stream("packed")
    for data in ['{"n":1}\n{"n":2}\n', '{"n":3}\n{"n":\n{"n":4}', '[\n{"n":5}\n]']:
        c.kinesis.put_record(StreamName="packed", PartitionKey="k", Data=data)
    rows = query(c, "packed", "SELECT n, _data FROM records", "n INT")
    assert [row["n"] or row["_data"] for row in rows] == [1, 2, 3, '{"n":', 4, '[\n{"n":5}\n]']


def test_the_memory_of_sql_is_linear_in_the_fields(c):
    def peak(fields):
        name = f"fields{fields}"
        fill(c, name, [{f"f{at}": n for at in range(fields)} for n in range(1000)])
        script = (
            "import resource, subprocess, sys;"
            "subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL);"
            "print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10)"
        )
        words = [BINARY, "sql", name, "SELECT * FROM records", "--json"]
        return int(run(sys.executable, "-c", script, *words, env=c.env))

    few, many = peak(15), peak(150)
    print(f"{few} MiB for 15 fields, {many} MiB for 150")
    assert many < 4 * few


@pytest.mark.parametrize(
    ("name", "value", "expected"),
    [
        ("slowest", "max(ms)", ["n/a", 100, 100]),
        ("shouted", "max(upper(ms::TEXT))", ["N/A", "9", "9"]),
    ],
)
def test_a_first_odd_value_does_not_fix_the_type_of_later_windows(c, name, value, expected):
    def window(count):
        records = [{"PartitionKey": "k", "Data": json.dumps({"ms": ms})} for ms in (9, 100, 25)]
        c.kinesis.put_records(StreamName=name, Records=records)
        wait("a window", lambda: sql.is_alive() and len(c.read(f"{name}-out")) == count)

    fill(c, name, [{"ms": "n/a"}])
    c.stream(f"{name}-out")
    words = ["--window", "1s", "--into", f"{name}-out", "--group", name, "--from", "trim-horizon"]
    with c.spawn(name, "sql", name, f"SELECT {value} AS v FROM records", *words) as sql:
        wait("a window", lambda: sql.is_alive() and c.read(f"{name}-out"))
        window(2)
        sql.restart()
        window(3)
    assert [row["v"] for row in c.read(f"{name}-out")] == expected


@pytest.mark.parametrize(
    ("name", "pattern", "hit", "miss"),
    [
        ("dotted", {"a.b": [1]}, {"a": {"b": 1}}, {"a": {"b": 2}}),
        ("surrogate", {"a": [1]}, {"a": 1, "cut": "\ud83d"}, {"a": 2, "cut": "\ud83d"}),
        ("digits", {"a": [10**20]}, {"a": 10**20}, {"a": 10**20 + 1}),
    ],
)
def test_a_filter_matches(c, name, pattern, hit, miss):
    stream = f"filter-{name}"
    fill(c, stream, [{"n": 0, **miss}, {"n": 1, **hit}, {"n": 2}])
    filters = [{"Pattern": json.dumps({"data": it})} for it in (pattern, {"n": [2]})]
    c.map(stream, "handle", FilterCriteria={"Filters": filters})
    wait("the last record", lambda: 2 in ns(c.handled(stream)))
    assert ns(c.handled(stream)) == [1, 2]


def test_a_filter_passes_a_record_if_one_of_its_lines_matches(c):
    c.stream("filter-lines")
    for data in ['{"n":0}\n{"n":1}\n', '{"n":\n{"n":1}', '{"n":0}\n{"n":2}', '[[\n{"n":0}\n]]']:
        c.kinesis.put_record(StreamName="filter-lines", PartitionKey="k", Data=data)
    criteria = {"Filters": [{"Pattern": json.dumps({"data": {"n": [1]}})}]}
    group = c.map("filter-lines", "handle", FilterCriteria=criteria, MaximumRetryAttempts=0)
    assert c.job(group, "the batch", lambda it: it.get("filtered"))["filtered"] == 2
