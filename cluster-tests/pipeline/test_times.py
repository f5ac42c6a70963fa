"""A time, date or interval is understood in full, or its record is set aside."""

import json
import os
from collections import Counter
from datetime import timedelta
from pathlib import Path

import pytest

import times
from harness import section, to_database
from test_values import COUNT, deliver, exactly, fill, query, through_parquet, typed

KINDS = {"micros": "timestamp", "zoned": "timestamptz", "day": "date"}
KINDS |= {"clock": "time", "span": "interval"}


def parquet(c, _request, name, records, **settings):
    rows, aside = through_parquet(c, name, records, **settings)
    spans = {it["n"]: typed("micros", it["micros"] or it["day"]) - times.EPOCH for it in rows}
    return {n: it // timedelta(microseconds=1) for n, it in spans.items()}, aside


def database(c, request, name, records, **settings):
    sql = request.getfixturevalue("postgresql").sql
    sql(f"CREATE TABLE {name} (n int, {', '.join(map(' '.join, KINDS.items()))})")
    (port,) = sql("SHOW port")
    url = f"postgres://tristream@127.0.0.1:{port}/postgres?options=-cTimeZone%3DUTC"
    c.allow(section(f"databases.{name}", connection=url, tables=[name], **settings))
    aside = deliver(c, name, to_database(name, name, name), records)
    value = ", ".join(f"extract(epoch FROM {it})" for it in KINDS)
    rows = sql(f"SELECT json_build_array(n, coalesce({value}) * 1000000) FROM {name}")
    return dict(exactly("\n".join(rows))), aside


def duckdb(c, _request, name, records, **settings):
    fill(c, name, records)
    value = ", ".join(f"epoch_us({it})" for it in KINDS)
    text = f"SELECT n, _data, coalesce({value}) AS v FROM records"
    flags = [f"--{it.replace('_', '-')}" for it in settings]
    rows = query(c, name, text, *map(" ".join, KINDS.items()), flags=flags)
    return {it["n"]: it["v"] for it in rows if it["v"] is not None}, {it["_data"] for it in rows}


def compare_with_baseline(name, cases, right):
    """The first run notes what arrived. Later runs, with another binary, print what they lose."""
    if directory := os.environ.get("PIPELINE_BASELINE"):
        path = Path(directory) / f"{name}-{len(cases)}.json"
        if not path.exists():
            path.write_text(json.dumps(sorted(right)))
        lost = Counter(cases[n].form for n in set(json.loads(path.read_text())) - right)
        print(f"{name}: {lost.total()} arrived only in the baseline: {dict(lost)}")


@pytest.mark.parametrize("mode", ["exact", "truncated"])
@pytest.mark.parametrize(
    "target", [parquet, duckdb, pytest.param(database, marks=pytest.mark.servers)]
)
def test_generated_times(c, request, target, mode):
    name, is_exact = target.__name__ + mode, mode == "exact"
    fields = ["micros", "day"] if target is parquet else list(KINDS)
    cases = times.cases(COUNT if is_exact else 500, fields)
    records = [json.dumps({"n": n, it.field: it.text}) for n, it in enumerate(cases)]
    found, aside = target(c, request, name, records, **{} if is_exact else {"truncate_times": True})
    right, faults = set(), {}
    for n, (_, form, _, nanos) in enumerate(cases):
        fits = nanos % 1000 == 0 or not is_exact
        assert (n in found) != (records[n] in aside), records[n]
        if fits and found.get(n) == (nanos // 1000 if nanos > 0 else -(-nanos // 1000)):
            right.add(n)
        elif n in found:
            faults[form, "wrong"] = f"{records[n]} is {nanos} ns, but arrived as {found[n]} us"
        elif fits and not form.startswith("?"):
            faults[form, "missing"] = f"{records[n]} was set aside"
    wrong, missing = len(found) - len(right), len(cases) - len(found)
    print(f"{name}: {len(right)} right, {wrong} wrong, {missing} set aside")
    compare_with_baseline(name, cases, right)
    assert not faults, "\n".join(faults.values())
