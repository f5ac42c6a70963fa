"""Every destination under every outage: the same records arrive, and the same are set aside."""

import contextlib
import io
import json
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pyarrow.parquet
import pytest

import test_channels as channels
from harness import (
    ACCOUNT,
    Cluster,
    parse,
    processors,
    section,
    to_database,
    to_http,
    to_s3,
    to_search,
    wait,
)
from outages import Gate, Picky, decoded
from test_firehose import to_splunk
from test_processing import LINES, jq, parquet

pytestmark = pytest.mark.servers
# `steady` has no outage, and gets one record at a time. `backlog` has no worker at first.
OUTAGES = ["steady", "backlog", "refused", "closed", "stalled", "unanswered", "flapping"]
OUTAGES += ["403", "502", "503"]
VALUES = ["first", " .", "\u00a0.. ", "../é %2F?#+", "\0", "README", "huge" * 2000]
VALUES += ["poison\uffff\x01", "crash", "virus", "last"]
RECORDS = [json.dumps({"n": n, "k": k}).encode() for n, k in enumerate(VALUES)]
RECORDS.append(b'{"n": 11, "k": \xff')
# The records that each destination refuses.
REFUSED = {
    "s3": [1, 2, 6, 11],
    "parquet": [1, 2, 6, 11],
    "directory": [5, 6, 11],
    "channel": [11],
    "backup": [],
    "postgresql": [4, 11],
    "search": [6, 7, 8, 9, 11],
    **{name: [6, 7, 8, 9] for name in ("http", "splunk", "transform", "function")},
    **{name: [7] for name in ("failure-s3", "failure-queue", "failure-stream")},
}
IN_MINIO = ("s3", "parquet", "channel", "backup", "failure-s3")
# These are not behind a port. Their one outage is that they do not exist.
LOCAL = ("directory", "failure-stream")
CELLS = [(d, o) for d in REFUSED for o in (OUTAGES[:3] if d in LOCAL else OUTAGES)]
NO_RETRIES = {"RetryOptions": {"DurationInSeconds": 0}}


def numbers(texts):
    return sorted(int(n) for text in texts for n in re.findall(rb'\{"n": (\d+)', text))


class Cell:
    """A job with a destination and a forwarder of its own. It allows as few retries as it can."""

    def __init__(self, c, minio, postgresql, own, kind, outage):
        self.c, self.minio, self.sql, self.kind = c, minio, postgresql.sql, kind
        self.outage, self.name, self.mock = outage, f"m-{kind}-{outage}", own(Picky())
        self.table, self.queue = f"m_{outage}", f"arn:aws:sqs:us-east-1:{ACCOUNT}:{self.name}"
        port = postgresql.port if kind == "postgresql" else self.mock.port
        self.gate = own(Gate(int(minio.url.split(":")[2]) if kind in IN_MINIO else port, outage))

    def sections(self):
        kind, name, url = self.kind, self.name, self.gate.url
        if kind in IN_MINIO:
            yield self.minio.bucket(name).replace(self.minio.url, url)
        elif kind == "postgresql":
            self.sql(f"CREATE TABLE {self.table} (n int, k text)")
            connection = f"postgres://tristream@127.0.0.1:{self.gate.port}/postgres"
            yield section(f"databases.{self.table}", connection=connection, tables=[self.table])
        elif kind in ("function", "transform"):
            seconds = 2 if self.outage == "stalled" else 60
            yield section(f"functions.{name}", url=f"{url}/{kind}", timeout_seconds=seconds)
        elif kind == "failure-queue":
            key = {"access_key_id": "i", "secret_access_key": "s"}
            yield section(f'queues."{self.queue}"', endpoint=f"{url}/queue", **key)
        elif kind not in LOCAL:
            yield section(f"urls.{name}", url=f"{url}/", token="t")
        if kind.startswith("failure"):
            yield section(f"functions.{name}", url=f"{self.mock.url}/strict")

    def start(self):
        c, kind, name = self.c, self.kind, self.name
        if kind in LOCAL:
            self.repair()
        if kind == "channel":
            _, self.group = channels.start(c.kinesis, channels.settings(name, self.outage))
        elif kind == "function" or kind.startswith("failure"):
            sinks = {"failure-queue": self.queue, "failure-stream": c.arn(name)}
            rules = {"MaximumRetryAttempts": 0, "BisectBatchOnFunctionError": True}
            self.group = c.map(self.outage, name, sinks.get(kind, f"arn:aws:s3:::{name}"), **rules)
        else:
            settings, self.group = c.source(self.outage) | self.destination(), f"firehose.{name}"
            c.firehose.create_delivery_stream(DeliveryStreamName=name, **settings)
        if (kind, self.outage) == ("directory", "refused"):
            (c.buckets / name / "t").rename(c.buckets / name / ".away")
            (c.buckets / name / "t").touch()
        elif (kind, self.outage) == ("failure-stream", "refused"):
            c.kinesis.delete_stream(StreamName=name)
            wait("the deletion", lambda: name not in c.cli("stream", "list"))

    def destination(self):
        name, url, steps = self.name, f"{self.gate.url}/{self.kind}", "ProcessingConfiguration"
        divided = {"Prefix": "t/!{partitionKeyFromQuery:k}/", "ErrorOutputPrefix": "errors/"}
        divided["DynamicPartitioningConfiguration"] = {"Enabled": True}
        divided[steps] = {"Enabled": True, "Processors": [jq("{k}"), LINES]}
        transform, (backup,) = processors(name), to_s3(name).values()
        once = {"ParameterName": "NumberOfRetries", "ParameterValue": "1"}
        transform["Processors"][0]["Parameters"].append(once)
        del backup[steps]
        return {
            "parquet": to_s3(name, **divided, **parquet("matrix")),
            "backup": to_s3("unread", S3BackupMode="Enabled", S3BackupConfiguration=backup),
            "postgresql": to_database(name, self.table, self.table),
            "search": to_search(name, "i", ClusterEndpoint=url, IndexRotationPeriod="NoRotation"),
            "http": to_http(name, url, **NO_RETRIES),
            "splunk": to_splunk(name, url, **NO_RETRIES, **{steps: processors()}),
            "transform": to_s3(name, **{steps: transform}),
        }.get(self.kind, to_s3(name, **divided))

    def repair(self):
        self.gate.repair()
        home = self.c.buckets / self.name
        if self.kind == "failure-stream":
            self.c.stream(self.name)
        elif (home / ".away").exists():
            (home / "t").unlink()
            (home / ".away").rename(home / "t")
        elif self.kind == "directory":
            (home / "t").mkdir(parents=True, exist_ok=True)
            (home / "t/README").touch()

    def objects(self):
        if self.kind not in IN_MINIO:
            return self.c.objects(self.name)
        api, bucket = self.minio.api, {"Bucket": self.name}
        keys = [it["Key"] for it in api.list_objects_v2(**bucket).get("Contents", [])]
        return {key: api.get_object(**bucket, Key=key)["Body"].read() for key in keys}

    def result(self, sequence_numbers):
        """The records that have arrived, and those set aside. Only mocks ignore repeats."""
        arrived, aside, failures = [], [], list(self.mock.failures)
        for key, data in self.objects().items():
            if key.startswith("aws/lambda/"):
                event = json.loads(json.loads(data)["payload"])
                aside += numbers(decoded(it["kinesis"] for it in event["Records"]))
            elif "-failed/" in key:
                aside += numbers(decoded(parse(data), "rawData"))
            elif key.endswith(".parquet"):
                arrived += pyarrow.parquet.ParquetFile(io.BytesIO(data)).read()["n"].to_pylist()
            else:
                arrived += numbers([data])
        if self.kind == "postgresql":
            arrived += map(int, self.sql(f"SELECT n FROM {self.table}"))
        elif self.kind != "transform":
            arrived += numbers(self.mock.stored)
        if self.kind == "failure-stream":
            failures = [
                r["KinesisBatchInfo"]["startSequenceNumber"] for r in self.c.read(self.name)
            ]
        return sorted(arrived), sorted([*aside, *map(sequence_numbers.index, failures)])


def put(c, stream, records):
    entries = [{"PartitionKey": "k", "Data": it} for it in records]
    stored = c.kinesis.put_records(StreamName=stream, Records=entries)["Records"]
    return [it["SequenceNumber"] for it in stored]


def jobs(c):
    time.sleep(1)
    listed = json.loads(c.cli("group", "list", "--json"))["groups"]
    return {it["name"]: it["job"] | (it["job"].get("report") or {}) for it in listed if it["job"]}


def is_done(job):
    return sum(job.get(it, 0) for it in ("delivered", "set_aside", "discarded")) >= len(RECORDS)


@pytest.fixture(scope="module")
def matrix(root, minio, postgresql):
    """Runs all cells at the same time."""

    def all_cells(check):
        seen = jobs(c)
        return all(check(it, seen.get(it.group, {})) for it in cells)

    def has_met_outage(cell, job):
        return cell.outage in OUTAGES[:2] or cell.gate.connections or job.get("last_error")

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(8) as pool:
        own = stack.enter_context
        c = own(Cluster(root / "matrix", "--no-worker", "--quotas", "off"))
        worker = own(c.worker("matrix-worker"))
        cells = [Cell(c, minio, postgresql, own, *it) for it in CELLS]
        paused = own(Gate(own(Picky()).port, "paused"))
        c.allow(
            *pool.map(lambda it: "".join(it.sections()), cells),
            section('tables."db.matrix"', columns=["n int"]),
            section("functions.paused", url=f"{paused.url}/function", timeout_seconds=300),
        )
        channels.on_demand(c, "paused", *OUTAGES)
        list(pool.map(Cell.start, cells))
        paused.group = c.map("paused", "paused", MaximumRetryAttempts=0)
        worker.kill()
        put(c, "paused", [b"x" * 300_000] * 10)
        stored = {"steady": [], "backlog": [put(c, "backlog", [it])[0] for it in RECORDS]}
        worker.start()
        stored |= {outage: put(c, outage, RECORDS) for outage in OUTAGES[2:]}
        wait("the outages", lambda: all_cells(has_met_outage), 180)
        for record in RECORDS:
            stored["steady"] += put(c, "steady", [record])
            time.sleep(0.8)
        list(pool.map(Cell.repair, cells))
        # The tests say more than a timeout would.
        with contextlib.suppress(pytest.fail.Exception):
            wait("the jobs", lambda: all_cells(lambda _, job: is_done(job)), 180)
        c.cells, c.stored = dict(zip(CELLS, cells, strict=True)), stored
        c.paused, c.jobs = paused, jobs(c)
        yield c


@pytest.mark.parametrize(("kind", "outage"), CELLS)
def test_an_outage_changes_nothing(matrix, kind, outage):
    cell, refused = matrix.cells[kind, outage], REFUSED[kind]
    job, rest = matrix.jobs[cell.group], [n for n in range(len(RECORDS)) if n not in refused]
    assert cell.result(matrix.stored[outage]) == (rest, refused), job
    assert is_done(job), job


def test_a_function_may_leave_its_event_unread_until_its_timeout(matrix):
    assert not matrix.counts(matrix.paused.group, delivered=10, discarded=0).get("last_error")
