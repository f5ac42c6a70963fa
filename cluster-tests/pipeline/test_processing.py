"""Dynamic partitions, the built-in processors, KMS keys and nested Parquet columns."""

import gzip
import json
import threading

from harness import ROLE, Cluster, ns, numbered, parse, processors, run, section, to_s3, wait

LINES = {"Type": "AppendDelimiterToRecord"}
TRANSFORM = processors("transform")["Processors"][0]
BY_K = "t/k=!{partitionKeyFromQuery:k}/"


def step(kind, **parameters):
    listed = [{"ParameterName": name, "ParameterValue": it} for name, it in parameters.items()]
    return {"Type": kind, "Parameters": listed}


def jq(query):
    return step("MetadataExtraction", MetadataExtractionQuery=query, JsonParsingEngine="JQ-1.6")


def deliver(c, name, prefix, *steps, **more):
    more.update(Prefix=prefix, ErrorOutputPrefix="errors/")
    more["ProcessingConfiguration"] = {"Enabled": True, "Processors": steps}
    more["DynamicPartitioningConfiguration"] = {"Enabled": "partitionKey" in prefix}
    return c.deliver(name, to_s3(name, **more))


def parquet(table):
    conversion = {
        "SchemaConfiguration": {"RoleARN": ROLE, "DatabaseName": "db", "TableName": table},
        "InputFormatConfiguration": {"Deserializer": {"OpenXJsonSerDe": {}}},
        "OutputFormatConfiguration": {"Serializer": {"ParquetSerDe": {}}},
    }
    return {"DataFormatConversionConfiguration": conversion}


def put(c, stream, records):
    """Stores the records together, so that they form one batch."""
    data = [it if isinstance(it, bytes) else json.dumps(it) for it in records]
    entries = [{"PartitionKey": "k", "Data": it} for it in data]
    c.kinesis.put_records(StreamName=stream, Records=entries)


def duckdb(query):
    return json.loads(run("duckdb", "-json", "-c", query))


def test_fifty_partitions_have_each_record_once_while_workers_are_killed(root, mock):
    """The S3 server kills the worker in the middle of each batch, after it has stored an object."""
    lock, repeats, kills = threading.Lock(), [], []
    with Cluster(root / "fifty", "--no-worker") as c, c.worker("fifty-worker") as worker:

        def store(request):
            path = c.buckets / request.path[1:].replace("%3D", "=")
            with lock:
                if len(request.body) < int(request.headers["Content-Length"]):
                    return 400, ""
                if path.exists():
                    repeats.append(path)
                    return 412, ""
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(request.body)
                if len(c.objects("fifty")) % 50 == 25:
                    kills.append(worker.child.pid)
                    worker.restart()
            return 200, ""

        mock.scripts["/fifty/"] = store
        c.allow(
            section("buckets.fifty", endpoint=mock.url, access_key_id="i", secret_access_key="s"),
            section('tables."db.fifty"', columns=["n int"]),
        )
        prefix = BY_K + "!{firehose:random-string}-"
        group = deliver(c, "fifty", prefix, jq("{k: (.n % 50)}"), **parquet("fifty"))
        for first in range(0, 2000, 500):
            put(c, "fifty", numbered(first + 500)[first:])
            wait("a kill", lambda first=first: len(kills) > first // 500)
        wait("the last batch", lambda: len(c.objects("fifty")) >= 200)
        wait("its commit", lambda: c.group(group)["lag_ms"] == 0)
    table = f"read_parquet('{c.buckets}/fifty/t/*/*.parquet', hive_partitioning = true)"
    assert duckdb(f"FROM {table} ORDER BY n") == [{"n": n, "k": n % 50} for n in range(2000)]
    assert len(repeats) >= 100


def test_a_function_that_changes_its_partitions_loses_nothing(c, mock):
    def partition(request):
        records = json.loads(request.body)["records"]
        for record, k in zip(records, "aa" if request.earlier else "ab", strict=True):
            record.update(result="Ok", metadata={"partitionKeys": {"k": k}})
        return 200, {"records": records}

    def store(request):
        """Blocks the second partition, until new settings make the worker repeat the batch."""
        if "/b/" in request.path:
            return 503, ""
        stored.setdefault(request.path, request.body)
        return 200, ""

    stored, key = {}, {"access_key_id": "i", "secret_access_key": "s"}
    mock.scripts.update({"/changing": partition, "/fickle/": store})
    c.allow(
        section("functions.fickle", url=f"{mock.url}/changing"),
        section("buckets.fickle", endpoint=mock.url, **key),
    )
    group = deliver(
        c, "fickle", "!{partitionKeyFromLambda:k}/", *processors("fickle")["Processors"]
    )
    put(c, "fickle", numbered(2))
    wait("the first partition", lambda: stored)
    c.allow()
    c.counts(group, delivered=2)
    assert ns(parse(b"".join(stored.values()))) == [0, 0, 1]


def test_partition_values_stay_text_in_their_prefix(c):
    good = ["../../up", "/", "..", ".partial", "a/k=b", "1/2", "a\\b\n", "%2F", "zürich ?"]
    bad = [None, "", ["list"], "x" * 256, "/" * 100]
    group = deliver(c, "odd-values", "/" + BY_K, jq("{k: .v}"), LINES)
    put(c, "odd-values", [*({"v": it} for it in good + bad), b"text", b'{"v":1}{"v":2}'])
    c.counts(group, delivered=len(good), set_aside=len(bad) + 2)
    rows = duckdb(f"FROM read_json('{c.buckets}/odd-values/t/*/*', hive_partitioning = true)")
    assert sorted(row["k"] for row in rows if row["k"] == row["v"]) == sorted(good)


def test_a_batch_has_any_number_of_partitions(c):
    split = step("RecordDeAggregation", SubRecordType="JSON")
    group = deliver(c, "many-values", BY_K, split, jq("{k: (.n % 502)}"), LINES)
    put(c, "many-values", ["".join(map(json.dumps, numbered(503))).encode()])
    c.counts(group, delivered=503, set_aside=0)
    assert ns(c.rows("many-values", 503, "t/")) == list(range(503))


def test_a_query_harms_only_its_own_record(c):
    harms = {
        "CPU time": "last(repeat(1))",
        "too much memory": '("x" * 1000000000 | length)',
        "nests too deeply": "(def f: 1 + f; f)",
        "halted": "halt",
        "is null": "(env.NOT_FOR_FUNCTIONS // $ENV.PATH)",
    }
    cases = " el".join(f"if .n == {n} then {it}" for n, it in enumerate(harms.values()))
    group = deliver(c, "harmful", BY_K, jq(f"{{k: ({cases} else 1 end)}}"), LINES)
    broken = deliver(c, "misspelled", BY_K, jq("{k: .n | tostirng}"))
    put(c, "harmful", numbered(6))
    c.counts(group, delivered=1, set_aside=5)
    for why, error in zip(harms, c.rows("harmful", 5, "errors/"), strict=True):
        assert why in error["errorMessage"]
    put(c, "harmful", [{"n": 1}] * 9 + [{"n": 5}])
    c.counts(group, delivered=2, set_aside=14)
    assert "tostirng is not defined" in c.counts(broken, state="failing")["last_error"]["message"]
    c.firehose.delete_delivery_stream(DeliveryStreamName="misspelled")


def test_a_function_and_a_query_partition_the_pieces_of_a_record(c):
    split = step("RecordDeAggregation", SubRecordType="DELIMITED", Delimiter="IyM=")
    prefix = "t/!{partitionKeyFromLambda:day}/!{partitionKeyFromQuery:seen}/"
    group = deliver(c, "pieces", prefix, split, TRANSFORM, jq("{seen}"), LINES)
    rows = [{"do": "drop"}, {"keys": {"day": "03/04"}}, {"do": "fail"}, {}, {"keys": {"day": 5}}]
    put(c, "pieces", ["##".join(map(json.dumps, rows)).encode()])
    c.counts(group, delivered=2, filtered=1, set_aside=2)
    for row in rows[1], rows[4]:
        assert c.rows("pieces", 1, f"t/{row['keys']['day']}/true/pieces-") == [row | {"seen": True}]
    (failed,) = c.rows("pieces", 1, "errors/processing-failed/")
    assert failed["lambdaArn"] == TRANSFORM["Parameters"][0]["ParameterValue"]


def test_cloudwatch_logs_become_their_messages(c):
    extract = step("CloudWatchLogProcessing", DataMessageExtraction="true")
    group = deliver(c, "log-events", "t/", step("Decompression", CompressionFormat="GZIP"), extract)
    divided = deliver(c, "log-keys", BY_K, step("Decompression"), extract, jq("{k: .}"))
    events = [{"id": "1", "message": "1"}, {"id": "2", "message": '"é"'}]
    logs = [{"messageType": f"{it}_MESSAGE", "logEvents": events} for it in ("CONTROL", "DATA")]
    put(c, "log-events", [*(gzip.compress(json.dumps(it).encode()) for it in [*logs, {}]), b"text"])
    put(c, "log-keys", [gzip.compress(json.dumps(logs[1]).encode())])
    c.counts(group, delivered=1, filtered=1, set_aside=2)
    assert list(c.objects("log-events", "t/").values()) == ['1\n"é"\n'.encode()]
    c.counts(divided, delivered=2)
    assert c.rows("log-keys", 1, "t/k=é/") == ["é"]


def test_a_batch_that_expands_greatly_is_delivered_in_parts(c):
    group = deliver(c, "expanding", "t/", step("Decompression"))
    largest = gzip.compress(bytes(1 << 20)) * 16
    put(c, "expanding", [*[largest] * 4, largest + gzip.compress(b"x"), gzip.compress(b"last")])
    c.counts(group, delivered=5, set_aside=1)
    assert sorted(map(len, c.objects("expanding", "t/").values())) == [4, 64 << 20]


def test_a_kms_key_reaches_s3_and_is_not_ignored_by_a_directory(c, mock):
    key = "arn:aws:kms:us-east-1:000000000000:key/1234"
    more = {"EncryptionConfiguration": {"KMSEncryptionConfig": {"AWSKMSKeyARN": key}}}
    c.allow(section("buckets.kms", endpoint=mock.url, access_key_id="i", secret_access_key="s"))
    local = deliver(c, "kms-local", "t/", **more)
    group = deliver(c, "kms", "t/", TRANSFORM, **more)
    put(c, "kms", numbered(2, fail=1))
    c.counts(group, delivered=1, set_aside=1)
    name = "x-amz-server-side-encryption"
    sent = [(it.headers[name], it.headers[f"{name}-aws-kms-key-id"]) for it in mock.seen("/kms/")]
    assert sent == [("aws:kms", key)] * 2
    assert "ignore_kms_keys" in c.counts(local, state="failing")["last_error"]["message"]
    c.firehose.delete_delivery_stream(DeliveryStreamName="kms-local")


def test_duckdb_reads_nested_columns(c):
    columns = ["n smallint", "price decimal(38, 2)", "code varchar(2)", "grid array<array<int>>"]
    columns += ["items array<struct<id:tinyint,tags:map<string,array<decimal(3,1)>>>>"]
    c.allow(section('tables."db.nested"', columns=columns))
    group = deliver(c, "nested-cols", "t/", **parquet("nested"))
    tags = [{"a": [-99.9, None, 0.5], "b": [], "c": None}, {}, None]
    items = [None, *({"id": -128, "tags": it} for it in tags)]
    good = [
        {"n": -32768, "price": "-" + "9" * 36 + ".99", "code": "éü", "items": items},
        {"n": 1, "grid": [[1, None], [], None, [2, 3]], "items": []},
        {"n": 2, "grid": [[]]},
    ]
    bad = [{"n": 32768}, {"price": 0.001}, {"price": 1e36}, {"code": "abc"}, {"grid": [[1], 2]}]
    put(c, "nested-cols", [good[0], *bad, *good[1:]])
    c.counts(group, delivered=3, set_aside=5)
    table = f"SELECT * REPLACE (price::TEXT AS price) FROM '{c.buckets}/nested-cols/**/*.parquet'"
    rows = [it["r"] for it in duckdb(f"SELECT to_json(t) AS r FROM ({table}) t")]
    assert rows == [dict.fromkeys(["price", "code", "grid", "items"]) | it for it in good]


def test_a_map_whose_names_become_one_key_is_set_aside(c):
    c.allow(section('tables."db.keyed"', columns=["m map<int,string>"]))
    group = deliver(c, "map-keys", "t/", **parquet("keyed"))
    put(c, "map-keys", [{"m": {"1": "a", other: "b"}} for other in ("01", "02")])
    assert c.job(group, "the batch", lambda it: it.get("delivered"))["delivered"] == 1
    assert "are the same key" in c.rows("map-keys", 1, "errors/")[0]["errorMessage"]
