"""SQL, the agent, and the guide that joins them with Firehose."""

import json
import os
import random
import re

import pytest

from harness import HERE, Cluster, Process, ns, numbered, parse, to_s3, wait
from test_errors import put


def test_sql_queries_what_the_agent_read(c):
    c.stream("tailed", 2)
    log = c.root / "tailed.jsonl"
    for part in (numbered(100)[:60], numbered(100)[60:]):
        with log.open("a") as file:
            file.writelines(json.dumps(row) + "\r\n" for row in part)
        c.cli("agent", "tailed", log, "--state", "tailed", "--from", "start", "--once")
    query = "SELECT count(*) AS lines, sum(n)::INT AS total FROM records"
    rows = parse(c.cli("sql", "tailed", query, "--from", "1h", "--json"))
    assert rows == [{"lines": 100, "total": 4950}]


def test_the_agent_feeds_a_delivery(c):
    c.firehose.create_delivery_stream(DeliveryStreamName="fed", **to_s3("fed"))
    (c.root / "fed.csv").write_text("\ufeffn,city\r\n1,Zürich\r\n2,Oslo\r\n")
    convert = {"optionName": "CSVTOJSON", "customFieldNames": ["n", "city"]}
    flow = {"filePattern": f"{c.root}/fed.csv", "deliveryStream": "fed", "skipHeaderLines": 1}
    flow.update(initialPosition="START_OF_FILE", dataProcessingOptions=[convert])
    (c.root / "fed.json").write_text(json.dumps({"firehose.endpoint": c.urls[0], "flows": [flow]}))
    c.cli("agent", "--config", "fed.json", "--state", "fed", "--once")
    rows = c.rows("fed", 2)
    assert ns(rows) == ["1", "2"] and {"n": "1", "city": "Zürich"} in rows


def test_the_agent_reports_a_restore_until_it_resends(root):
    def agent(cluster, numbers, *flags):
        with log.open("a") as file:
            file.writelines(f'{{"n": {n}}}\n' for n in numbers)
        words = ["agent", "logs", log, "--state", root / "resent", "--once", *flags]
        with cluster.spawn("agent", *words) as process:
            status = process.child.wait(60)
        output = process.log.read_text()
        assert status == ("was restored" in output), output
        process.log.unlink()
        return output

    log = root / "resent.log"
    with Cluster(root / "lost") as old:
        old.stream("logs")
        agent(old, [0])
        os.utime(log.rename(f"{log}.2"), (1, 1))
        agent(old, [1])
        old.cli("backup", root / "backup")
        agent(old, [2])
        log.rename(f"{log}.1")
        assert "was restored" not in agent(old, [3])
    # The second restore gives its shards the same IDs as the first.
    for n in (4, 5):
        old.cli("restore", root / "backup", "--data-dir", root / f"new{n}/tristream-data")
        with Cluster(root / f"new{n}") as new:
            assert "was restored" in agent(new, [n])
            assert "--resend" in agent(new, [])
            assert "files possibly repeated: 2" in agent(new, [], "--resend", "1h")
            assert "was restored" not in agent(new, [])
            assert [row["n"] for row in new.read("logs")] == [0, 1, n, *range(1, n + 1)]


def test_windows_are_written_once_across_a_split_and_a_kill(c):
    c.stream("amounts")
    c.stream("sums")
    records = [{"n": n, "shop": f"shop{n % 3}"} for n in range(900)]
    query = "SELECT shop, count(*) AS lines, sum(n)::INT AS total FROM records GROUP BY shop"
    words = ["--window", "2s", "--into", "sums", "--group", "summing", "--from", "trim-horizon"]
    with c.spawn("summing", "sql", "amounts", query, *words) as sql:
        c.put("amounts", records[:300])
        wait("a window", lambda: sql.is_alive() and c.read("sums"))
        c.put("amounts", records[300:500])
        c.cli("stream", "split", "amounts", 0)
        c.put("amounts", records[500:700])
        sql.restart()
        c.put("amounts", records[700:])
        wait("all windows", lambda: sum(row["lines"] for row in c.read("sums")) >= 900)
    rows = c.read("sums")
    assert len({(row["window_id"], row["shop"]) for row in rows}) == len(rows)
    assert len({(row["window_start"], row["shop"]) for row in rows}) == len(rows)
    assert all(row["window_start"] < row["window_end"] for row in rows)
    for shop in range(3):
        total = sum(row["total"] for row in rows if row["shop"] == f"shop{shop}")
        assert total == sum(range(shop, 900, 3))


def test_a_second_query_fences_the_first_and_a_seek_repeats_the_records(c):
    def total():
        return sum(row["lines"] for row in c.read("counts"))

    c.stream("counted")
    c.stream("counts")
    words = ["sql", "counted", "SELECT count(*) AS lines FROM records", "--window", "1s"]
    words += ["--into", "counts", "--group", "counting"]
    c.put("counted", numbered(3))
    with c.spawn("first", *words) as first:
        wait("its start", lambda: first.is_alive() and "querying" in first.log.read_text())
        c.put("counted", numbered(5))
        wait("the records after its start", lambda: total() == 5)
        with c.spawn("second", *words) as second:
            puts = []

            def is_fenced():
                puts.append(c.put("counted", numbered(1)))
                return second.is_alive() and first.has_ended()

            wait("the first to stop", is_fenced)
            assert "taken over" in first.log.read_text()
            wait("each record once", lambda: total() == 5 + len(puts))
            wait("no lag", lambda: c.group("counting")["lag_ms"] == 0)
    c.cli("group", "seek", "counting", "--to", "trim-horizon")
    with c.spawn("third", *words):
        wait("all records again", lambda: total() == 13 + 2 * len(puts))


def windows(c, name, query, batches, *flags):
    """The one row of each batch, which gets a window of its own."""
    c.stream(name)
    c.stream(out := f"{name}-out")
    words = ["--window", "1s", "--into", out, "--group", name, "--from", "trim-horizon"]
    with c.spawn(name, "sql", name, query, *words, *flags) as sql:
        for count, batch in enumerate(batches, 1):
            put(c, name, ["\n".join(map(json.dumps, batch))])
            wait("a window", lambda count=count: sql.is_alive() and len(c.read(out)) == count)
    return [{k: v for k, v in row.items() if "window_" not in k} for row in c.read(out)]


# What is selected, an earlier window, a later one, and the result of that.
HISTORIES = {
    "case": ("max(ms)", [{"MS": 1}], [{"ms": 5}], 5),
    "stray": ("max(ms)", [{"ms": 1}], [{"MS": 9}, {"ms": 5}], 5),
    "width": ("max(ms)", [{"ms": 0.5}], [{"ms": 2**53 + 1}], 2**53 + 1),
    "kind": ("max(ms)", [{"ms": True}] * 3, [{"ms": "a"}], "a"),
    "alias": ("1 AS one, one + n", [{"n": 1, "one": 7}], [{"n": 1}], 2),
    "absent": ("max(upper(ms))", [{"ms": "a"}], [{}], None),
    "keyword": ("max(user)", [{"user": "a"}], [{}], None),
    "suffix": ("[max(id), max(ID_1)]", [{"id": 1}, {"ID": 2}], [{"ID": 3}], [3, None]),
    "taken": ("max(Id_1)", [{"Id": 1, "id": 2}], [{"Id": 1, "id": 2, "Id_1": 3}], 3),
    "numbers": ("sum(ms)", [{"ms": False}], [{"ms": 7}, {"ms": 1}], 8),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_an_earlier_window_does_not_spoil_a_later_one(c, name):
    selected, *batches, expected = HISTORIES[name]
    rows = windows(c, f"after-{name}", f"SELECT {selected} AS v FROM records", batches)
    assert rows[1]["v"] == expected


def test_a_declared_column_keeps_its_name_in_every_window(c):
    query, batches = "SELECT [max(id), max(ID_1)] AS v FROM records", [[{"ID": 2}], [{"id": 3}]]
    rows = windows(c, "pinned", query, batches, "--column=id BIGINT")
    assert [row["v"] for row in rows] == [[None, 2], [3, None]]


def test_generated_windows_have_the_same_results_in_any_order(c):
    keys, values = ["ms", "MS", "Ms"], [1, 0.5, 2**53 + 1, 2**70, "a", "7", True, [1]]
    sizes = random.choices([1, 2, 5], k=8)
    # Each window has one kind of value under each spelling.
    kinds = [{key: random.choice(values) for key in keys} for _ in sizes]
    chosen = [random.choices(keys, k=n) for n in sizes]
    batches = [[{key: it[key]} for key in own] for it, own in zip(kinds, chosen, strict=True)]
    query = "SELECT list(ms) AS v, count(_data) AS odd FROM records"
    forward = windows(c, "forward", query, batches)
    assert forward == windows(c, "backward", query, batches[::-1])[::-1], batches


def test_the_guide_runs(c):
    page = (HERE.parents[1] / "docs/guides/pipeline.md").read_text()
    script = "".join(re.findall(r"^```sh\n(.*?)^```", page, re.MULTILINE | re.DOTALL))
    assert script.count(":456") == script.count("http://localhost:4560") > 0
    script = script.replace("http://localhost:4560", c.urls[0])
    words = ["bash", "-euo", "pipefail", "-c", script]
    with Process(words, c.root / "guide.log", cwd=c.root, env=c.env) as shell:
        # What the shell leaves in the background ends with its process group.
        wait("the guide", shell.has_ended, 120)
    output = shell.log.read_text()
    assert shell.child.returncode == 0, output
    assert re.search(r"^```text\n(.*?)^```", page, re.MULTILINE | re.DOTALL)[1] in output
