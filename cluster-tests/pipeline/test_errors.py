"""An error is the fault of a record, of the request's size, or of the destination's state."""

import base64
import datetime
import hashlib
import itertools
import json
import re

import pytest

from harness import (
    all_but,
    ns,
    numbered,
    parse,
    processors,
    section,
    to_http,
    to_s3,
    to_search,
    wait,
)
from test_firehose import to_splunk

KEY = {"access_key_id": "id", "secret_access_key": "secret"}
HALF = "\ud83d"


@pytest.fixture(scope="module", autouse=True)
def names(c, mock):
    c.allow(
        section("urls.scripted", url=f"{mock.url}/search/"),
        section("functions.scripted", url=f"{mock.url}/invoke"),
        *(section(f"buckets.{it}", endpoint=mock.url, **KEY) for it in ("basic", "busy")),
    )


def put(c, stream, records):
    """Stores the records with one call, so that they form one batch."""
    data = [it if isinstance(it, str) else json.dumps(it) for it in records]
    c.kinesis.put_records(
        StreamName=stream, Records=[{"Data": it, "PartitionKey": "k"} for it in data]
    )


def deliver(c, name, destination, records, set_aside=0):
    group = c.deliver(name, destination)
    put(c, name, records)
    c.counts(group, delivered=len(records) - set_aside, set_aside=set_aside)


def search(mock, name, fail=lambda *_: None, bytes_max=10**9, period="NoRotation"):
    """An alias that rolls over after each request, and therefore recognizes no repeat."""
    stored = []

    def bulk(request):
        if len(request.body) > bytes_max:
            return 413, ""
        lines, items = parse(request.body.decode()), []
        for action, row in zip(lines[::2], lines[1::2], strict=True):
            status, kind, reason = fail(request, row) or (201, None, None)
            items.append({"create": {"status": status, "error": {"type": kind, "reason": reason}}})
            if status == 201:
                stored.append(row | action["create"])
        return 200, {"items": items}

    mock.scripts[f"/search/{name}/_bulk"] = bulk
    url = f"{mock.url}/search/{name}"
    return to_search(name, "i", ClusterEndpoint=url, IndexRotationPeriod=period), stored


@pytest.mark.parametrize(
    ("name", "error", "lasts"),
    [
        ("ingest", (500, "fail_processor_exception", "no"), True),
        ("surrogate", (400, "mapper_parsing_exception", HALF), True),
        ("alias", (400, "illegal_argument_exception", "no write index is defined for [i]"), False),
        ("rollover", (429, "rejected_execution_exception", "full"), False),
        ("disk", (500, "i_o_exception", "no space"), False),
    ],
)
def test_search_sets_aside_or_resends_only_the_failed_item(c, mock, name, error, lasts):
    def fail(request, row):
        return row["n"] == 4 and (lasts or request.earlier < 2) and error

    destination, stored = search(mock, f"os-{name}", fail)
    deliver(c, f"os-{name}", destination, numbered(10), int(lasts))
    assert ns(stored) == all_but(10, 4 if lasts else None)


def test_search_halves_a_large_request(c, mock):
    destination, stored = search(mock, "os-large", bytes_max=2000)
    deliver(c, "os-large", destination, numbered(60, **{"x" * 3000: 7}), 1)
    assert ns(stored) == all_but(60, 7)


@pytest.mark.parametrize("is_begun", [False, True])
def test_weeks_are_american_unless_an_older_worker_began_the_batch(c, mock, is_begun):
    name = f"weeks{is_begun:d}"
    destination, stored = search(mock, name, period="OneWeek")
    mock.scripts[f"/search/{name}/_mget"] = lambda _: (200, {"docs": [{"found": is_begun}]})
    deliver(c, name, destination, numbered(1))
    put(c, name, numbered(1))
    wait("the second batch", lambda: len(stored) == 2)
    start = {"ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"}
    iterator = c.kinesis.get_shard_iterator(StreamName=name, **start)["ShardIterator"]
    records = c.kinesis.get_records(ShardIterator=iterator)["Records"]
    for record, row, is_iso in zip(records, stored, [is_begun, False], strict=True):
        day = record["ApproximateArrivalTimestamp"].astimezone(datetime.UTC)
        end = day + datetime.timedelta(6 - int(f"{day:%w}"))
        american = f"i-{end.year}-w{(int(f'{end:%j}') + 6) // 7:02}"
        assert row["_index"] == (f"i-{day:%G-w%V}" if is_iso else american)


def test_http_halves_a_large_request_under_new_ids(c, mock):
    stored, ids = [], []

    def receive(request):
        body = json.loads(request.body)
        ids.append(body["requestId"])
        if len(request.body) > 500:
            return 413, ""
        stored.extend(json.loads(base64.b64decode(it["data"])) for it in body["records"])
        return 200, {"requestId": body["requestId"], "note": HALF}

    mock.scripts["/http/small"] = receive
    destination = to_http("small", f"{mock.url}/http/small")
    deliver(c, "small", destination, numbered(60, **{"x" * 500: 7}), 1)
    assert [row["n"] for row in stored] == all_but(60, 7) and len(set(ids)) == len(ids)


@pytest.mark.parametrize("name", ["balanced", "polled", "invalid"])
def test_splunk_indexes_each_event_once(c, mock, name):
    indexed, acks = [], itertools.count()

    def collect(request):
        for number, event in enumerate(map(json.loads, re.findall(rb"\{.*?\}", request.body))):
            if "event" not in event:
                return 400, {"code": 12, "invalid-event-number": number}
            if "index" in event:
                return 400, {"code": 7, "invalid-event-number": number + 1}
            indexed.append(event["event"])
        ack = next(acks)
        cookies = [("Set-Cookie", it) for it in (f"LB={ack}==; Path=/; HttpOnly", "other=1")]
        return 200, {"code": 0, "ackId": ack}, *cookies

    def poll(request):
        (ack,) = json.loads(request.body)["acks"]
        if name == "polled" and not request.earlier:
            return 503, "busy"
        if name == "balanced" and request.headers["Cookie"] != f"LB={ack}==; other=1":
            return 400, {"text": "Invalid data channel", "code": 11}
        return 200, {"acks": {ack: True}}

    path = f"/splunk/{name}/services/collector"
    mock.scripts.update({f"{path}/event": collect, f"{path}/ack": poll})
    records = ['{"event": 0}\n{"event": 1}', *({"event": n} for n in range(2, 100))]
    bad = [{"n": 1}, {"event": -1, "index": "other"}] if name == "invalid" else []
    for at, record in enumerate(bad):
        records.insert(10 + 30 * at, record)
    destination = to_splunk(name, mock.url + path, HECEndpointType="Event")
    deliver(c, f"hec-{name}", destination, records, len(bad))
    assert indexed == list(range(100))
    if bad:
        assert [json.loads(base64.b64decode(it["rawData"])) for it in c.rows(name, 2)] == bad


# Splunk's codes, by what becomes of the events and by their status.
HEC_CODES = {
    "accepted": {200: [0, 24, 25]},
    "invalid": {400: [5, 6, 7, 12, 13, 15]},
    "waiting": {
        200: [17],
        400: [10, 11, 14, 16, 21, 22],
        401: [2, 3],
        403: [1, 4],
        429: [26, 27],
        500: [8],
        503: [9, 18, 19, 20, 23],
    },
}


@pytest.mark.parametrize(
    ("fate", "status", "code", "kind"),
    [(f, s, n, "Event") for f, table in HEC_CODES.items() for s in table for n in table[s]]
    + [("waiting", 400, 7, "Raw")],
)
def test_each_code_of_splunk(c, mock, fate, status, code, kind):
    name = f"hec-{code}-{kind.lower()}"
    replies, path = [(status, {"text": "…", "code": code})] * 2, f"/splunk/{name}/"
    mock.scripts[path] = lambda _: replies.pop() if replies else (200, {"code": 0})
    settings = {"HECEndpointType": kind, "RetryOptions": {"DurationInSeconds": 0}}
    group = c.deliver(name, to_splunk(name, mock.url + path, **settings), "hec-codes")
    put(c, "hec-codes", [{"event": 1}])
    job = c.job(group, "an outcome", lambda it: it.get("delivered") or it.get("set_aside"))
    c.firehose.delete_delivery_stream(DeliveryStreamName=name)
    assert job["set_aside"] == (fate == "invalid")
    assert len(mock.seen(path)) == (3 if fate == "waiting" else 1)


def test_search_needs_no_privilege_to_read(c, mock):
    destination, stored = search(mock, "os-least", period="OneWeek")
    mock.scripts["/search/os-least/"] = lambda _: (403, {"error": {"type": "security_exception"}})
    deliver(c, "os-least", destination, numbered(3))
    assert ns(stored) == [0, 1, 2]


def test_s3_without_conditions_gets_a_checksum_and_one_copy(c, mock):
    stored = []

    def store(request):
        if request.method == "HEAD":
            return (200 if stored else 404), ""
        if "If-None-Match" in request.headers:
            return 501, "<Error><Code>NotImplemented</Code></Error>"
        stored.append(request)
        return 504, "the response was lost"

    mock.scripts["/basic/"] = store
    deliver(c, "unconditional", to_s3("basic"), numbered(1))
    (request,) = stored
    assert base64.b64decode(request.headers["Content-MD5"]) == hashlib.md5(request.body).digest()


def test_s3_retries_a_conflict_and_keeps_an_existing_object(c, mock):
    mock.scripts["/busy/"] = lambda request: ([409, 409, 412][request.earlier], "")
    deliver(c, "conflict", to_s3("busy"), numbered(1))
    assert [it.headers["If-None-Match"] for it in mock.seen("/busy/")] == ["*"] * 3


def invoke(c, mock, name, handler, count, **settings):
    def script(request):
        records = json.loads(request.body)["Records"]
        return handler(ns(json.loads(base64.b64decode(it["kinesis"]["data"])) for it in records))

    mock.scripts["/invoke"] = script
    c.stream(name)
    put(c, name, numbered(count))
    return c.map(name, "scripted", MaximumRetryAttempts=0, **settings)


def test_a_handler_that_cannot_start_uses_no_retries(c, mock):
    failures = [(502, ""), (200, {"errorType": "Runtime.ImportModuleError"})]
    failures += [(502, {"errorType": "Runtime.ExitError"})] * 3
    group = invoke(c, mock, "unstarted", lambda _: failures.pop(0) if failures else (200, ""), 20)
    c.counts(group, delivered=20, discarded=0)


def test_a_crash_and_an_error_with_half_a_surrogate_pair_are_failures(c, mock):
    def handler(numbers):
        if 1 in numbers:
            return 502, {"errorType": "Runtime.ExitError"}
        return 200, {"errorType": "E", "errorMessage": HALF} if 2 in numbers else {}

    c.counts(invoke(c, mock, "halfpair", handler, 4, BatchSize=1), delivered=2, discarded=2)


def test_a_large_event_is_halved(c, mock):
    def handler(numbers):
        return 413 if len(numbers) > 3 else 200, {"batchItemFailures": [], "note": HALF}

    reports = {"FunctionResponseTypes": ["ReportBatchItemFailures"]}
    c.counts(invoke(c, mock, "largeevent", handler, 20, **reports), delivered=20, discarded=0)


def test_a_hanging_record_starves_no_shard_with_the_suggested_setting(c):
    def put_to(hash_key, row):
        keys = {"PartitionKey": "k", "ExplicitHashKey": str(hash_key)}
        c.kinesis.put_record(StreamName="starved", Data=json.dumps(row), **keys)

    c.allow(entry := c.function("starved", "handle", timeout_seconds=900))
    c.stream("starved", 2)
    uuid = c.map("starved", "starved").removeprefix("lambda.")
    try:
        put_to(0, {"n": 0, "do": "hang"})
        wait("the handler to hang", lambda: c.calls("starved"))
        put_to(2**128 - 1, {"n": 1})
        wait("the suggestion", lambda: 'concurrency = "auto"' in c.cli("status"))
        assert not c.handled("starved")
        c.config.write_text(c.config.read_text().replace(entry, entry + 'concurrency = "auto"\n'))
        wait("it to hang again", lambda: sum(not it["ok"] for it in c.calls("starved")) > 1)
        put_to(2**128 - 1, {"n": 2})
        wait("the other shard", lambda: 2 in ns(c.handled("starved")))
    finally:
        c.functions.delete_event_source_mapping(UUID=uuid)


def test_an_update_keeps_what_it_does_not_name(c):
    def described():
        return c.firehose.describe_delivery_stream(**name)["DeliveryStreamDescription"]

    def update(**changes):
        c.firehose.update_destination(
            **name,
            CurrentDeliveryStreamVersionId=described()["VersionId"],
            DestinationId="destinationId-000000000001",
            ExtendedS3DestinationUpdate=changes,
        )
        return described()["Destinations"][0]["ExtendedS3DestinationDescription"]

    name, conversion = {"DeliveryStreamName": "toggled"}, "DataFormatConversionConfiguration"
    settings = {
        "ProcessingConfiguration": processors("transform"),
        conversion: {
            "SchemaConfiguration": {"DatabaseName": "web", "TableName": "hits"},
            "InputFormatConfiguration": {"Deserializer": {"OpenXJsonSerDe": {}}},
        },
    }
    c.deliver("toggled", to_s3("toggled", **settings))
    for change in ({"Enabled": False}, {"Enabled": True}):
        after = update(**dict.fromkeys(settings, change))
        assert [after[key] for key in settings] == [it | change for it in settings.values()]
    hive = {"InputFormatConfiguration": {"Deserializer": {"HiveJsonSerDe": {}}}}
    assert update(**{conversion: hive})[conversion] == after[conversion] | hive
