"""SQL, the agent, and the guide that joins them with Firehose."""

import json
import os
import re

from harness import HERE, Cluster, Process, ns, numbered, parse, to_s3, wait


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
            assert process.child.wait(60) == 0, process.log.read_text()
        output = process.log.read_text()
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
        wait("the group", lambda: first.is_alive() and "counting" in c.cli("group", "list"))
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
