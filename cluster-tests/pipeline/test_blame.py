"""A bad record costs only itself, however large its batch is and whatever it does to a server."""

import base64
import json
import os
import random
import threading
from urllib.request import Request, urlopen

import pytest

from harness import ns, numbered, parse, processors, section, to_http, to_s3, to_search, wait
from outages import Gate, Picky, decoded
from test_errors import KEY
from test_firehose import aggregate
from test_processing import LINES, deliver, jq, put
from test_servers import documents


@pytest.mark.parametrize("kind", ["function", "http"])
def test_a_record_that_takes_its_server_down_does_not_block_its_shard(c, kind):
    def crash():
        gate.outage = "closed"
        threading.Timer(0.3, gate.repair).start()

    with Picky() as server, Gate(server.port) as gate:
        server.on_crash, name, url = crash, f"fatal-{kind}", f"{gate.url}/{kind}"
        c.allow(section(f"functions.{name}", url=url), section(f"urls.{name}", url=f"{gate.url}/"))
        if kind == "http":
            group = c.deliver(name, to_http(name, url, RetryOptions={"DurationInSeconds": 0}))
        else:
            c.stream(name)
            rules = {"MaximumRetryAttempts": 0, "BisectBatchOnFunctionError": True}
            group = c.map(name, name, f"arn:aws:s3:::{name}", **rules)
        put(c, name, numbered(2, crash=0))
        c.counts(group, delivered=1, set_aside=1)
        assert ns(map(json.loads, server.stored)) == [1]


def test_a_transformation_isolates_any_number_of_bad_records(c, mock):
    def transform(request):
        records = json.loads(request.body)["records"]
        if any(it["data"] == "YmFk" for it in records):
            return 200, {"errorType": "ValueError"}
        return 200, {"records": [it | {"result": "Ok"} for it in records]}

    mock.scripts["/often"] = transform
    c.allow(section("functions.often", url=f"{mock.url}/often"))
    group = deliver(c, "often", "t/", *processors("often")["Processors"])
    put(c, "often", [it if it["n"] % 10 else b"bad" for it in numbered(300)])
    c.counts(group, delivered=270, set_aside=30)


def test_an_event_id_identifies_a_whole_aggregate_but_not_its_parts(c, mock):
    def handle(request):
        for it in json.loads(request.body)["Records"]:
            events.append((it["eventID"], base64.b64decode(it["kinesis"]["data"])))
        return 200, {}

    events, data, mock.scripts["/ids"] = [], aggregate(numbered(5)), handle
    c.allow(section("functions.ids", url=f"{mock.url}/ids"))
    consumer = c.kinesis.register_stream_consumer(StreamARN=c.stream("ids"), ConsumerName="c")
    put(c, "ids", [data, data])
    c.map("ids", "ids")
    wait("both aggregates", lambda: len(events) >= 2)
    assert list(dict(events).values()) == [data, data]
    events.clear()
    c.map("ids", "ids", EventSourceArn=consumer["Consumer"]["ConsumerARN"])
    wait("all user records", lambda: len(events) >= 10)
    assert len(dict(events)) == 2
    assert ns(json.loads(it) for _, it in events) == ns(numbered(5) * 2)


def test_records_wait_for_the_size_limit_of_a_bucket_to_be_raised(c, mock):
    mock.scripts["/narrow/"] = lambda _: (413, "")
    c.allow(section("buckets.narrow", endpoint=mock.url, **KEY))
    group = c.deliver("narrow", to_s3("narrow"))
    put(c, "narrow", numbered(3))
    job = c.job(group, "an error", lambda it: it.get("last_error"))
    assert "raise the size limit" in job["last_error"]["message"]
    del mock.scripts["/narrow/"]
    c.counts(group, delivered=3, set_aside=0)


def test_the_agent_reports_a_pipe_once(c, tmp_path):
    c.stream("piped")
    os.mkfifo(tmp_path / "a.log")
    agent = c.spawn("piped", "agent", "piped", tmp_path / "*.log", "--once", cwd=tmp_path)
    assert agent.child.wait(60) == 1
    *notices, error = (c.root / "piped.log").read_text().splitlines()
    assert "".join(notices).count("a.log is skipped") == 1 and "a.log is skipped" in error


@pytest.mark.servers
def test_no_generated_partition_value_blocks_minio(c, minio):
    pieces = [*" ./\\%+?#*:\t\0\u00a0\u2003\uffff😀", "..", " .", "xl.meta", "__XLDIR__", "é" * 60]
    draw = random.Random(1)
    values = pieces + ["".join(draw.choices(pieces, k=draw.randint(2, 3))) for _ in range(300)]
    c.allow(minio.bucket("any-value"))
    group = deliver(c, "any-value", "t/!{partitionKeyFromQuery:k}/", jq("{k}"), LINES)
    put(c, "any-value", [{"k": it} for it in values])
    c.job(group, "the batch", lambda it: it.get("delivered"))
    rows = parse(minio.text("any-value").encode())
    rows = [json.loads(decoded([it], "rawData")[0]) if "rawData" in it else it for it in rows]
    missing = set(values) - {it["k"] for it in rows}
    assert len(rows) == len(values), str(missing)


@pytest.mark.servers
def test_opensearch_behind_a_firewall_answers_probes_and_stores_none(c, mock, opensearch):
    def firewall(request):
        if b"virus" in request.body:
            return 403, ""
        url = opensearch.url + request.target.removeprefix("/guarded")
        headers = {"Content-Type": request.headers["Content-Type"]}
        with urlopen(Request(url, request.body, headers), timeout=60) as response:
            return 200, response.read()

    mock.scripts["/guarded/"] = firewall
    c.allow(section("urls.guarded", url=f"{mock.url}/guarded/"))
    settings = {"ClusterEndpoint": f"{mock.url}/guarded/", "IndexRotationPeriod": "NoRotation"}
    group = c.deliver("guarded", to_search("guarded", "guarded", **settings))
    put(c, "guarded", numbered(3, virus=1))
    c.counts(group, delivered=2, set_aside=1)
    assert ns(documents(opensearch, "guarded")) == [0, 2]
