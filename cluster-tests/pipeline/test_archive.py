"""The archive's setting, its readers, its deletions, and what operators see of it."""

import contextlib
import json
import os
import random
import re
import shutil
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

import pytest

from archived import MIB, QUICK, RECORD, ZONES, Archived, attempt, record, refused
from harness import fetch, free_ports, ns, parse, refusal, section, wait
from test_access import ASSUMED

pytestmark = pytest.mark.archive


class Careless(BaseHTTPRequestHandler):
    """An S3 server that ignores conditions, and an STS whose sessions it denies."""

    def do_GET(self, status=200, body=b"x"):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_PUT(self):
        is_denied = self.headers["X-Amz-Security-Token"] == "assumed"
        self.do_GET(*(403, b"<Code>AccessDenied</Code>") if is_denied else ())

    def do_POST(self):
        self.do_GET(body=ASSUMED.encode())

    do_DELETE = do_GET


def test_a_wrong_setting_is_refused_with_its_cause(place, bucket):
    port = free_ports(11)
    ports = [f"--port={port}", f"--peer-port={port + 3}", f"--tls-port={port + 6}"]
    careless, closed = ({"ENDPOINT": f"http://127.0.0.1:{port + n}"} for n in (9, 10))
    (place / "file").write_text("token")
    role = {"AWS_ROLE_ARN": "role", "AWS_WEB_IDENTITY_TOKEN_FILE": "file"}
    role["AWS_ENDPOINT_URL_STS"] = careless["ENDPOINT"]
    with ThreadingHTTPServer(("127.0.0.1", port + 9), Careless) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        for url, settings, cause in [
            ("s3://absent", {}, "NoSuchBucket"),
            (bucket.url, {"SECRET_ACCESS_KEY": "wrong"}, "SignatureDoesNotMatch"),
            (bucket.url, {"SECRET_ACCESS_KEY": ""}, "key is incomplete"),
            (bucket.url, {"LOCAL": "soon"}, "--archive-local"),
            (bucket.url, closed, "Connection refused"),
            (bucket.url, careless, "ignores conditional writes"),
            (bucket.url, careless | {"ACCESS_KEY_ID": "", "SECRET_ACCESS_KEY": ""}, "AccessDenied"),
            ("gs://bucket", {}, "must be s3://"),
            ("file/below", {}, "Not a directory"),
        ]:
            env = os.environ | role | {f"TRISTREAM_ARCHIVE_{k}": v for k, v in settings.items()}
            assert cause in refused("up", *ports, "--archive", url, cwd=place, env=env)
            assert not (place / "tristream-data/az-a").exists()
        server.shutdown()
    assert not bucket.find("")


def test_a_running_cluster_gets_an_archive_and_every_reader_uses_it(place, bucket):
    rows = [{"n": n, "text": "x" * 20_000} for n in range(150)]
    with Archived(place) as c:
        c.put("orders", rows[:100])
        # boto3 may send whole seconds.
        second = int(time.time()) + 1
        wait("the next second", lambda: time.time() > second)
        c.put("orders", rows[100:])
        before = list(c.records())
        assert "archive" not in c.status() and "no archive" in c.refuses("backup")
        for zone in ZONES:
            config = c.data / zone / "node.toml"
            plain = config.read_text()
            c.kill(zone)
            if zone == "az-a":
                config.write_text(plain + section("archive", url="s3://absent"))
                assert "NoSuchBucket" in c.refuses("node", "--config", config)
            assert not bucket.find(), "records are archived before every node can read them"
            config.write_text(plain + section("archive", url=bucket.url, local="1s", interval="1s"))
            c.revive()
        c.evict()
        stored = sum(len(bucket.get(key)) for key in bucket.find())
        assert 0 < c.status()["archive"]["archived_bytes"] == stored < MIB // 10
        assert "archive" in c.refuses("backup", place / "copy")
        c.refuses("restore", place / "copy", "--data-dir", place / "partial")

        assert all(list(c.records(node)) == before for node in range(3))
        number = before[100]["SequenceNumber"]
        for at, expected in [
            (c.iterator("AT_SEQUENCE_NUMBER", StartingSequenceNumber=number), [before[100]]),
            (c.iterator("AFTER_SEQUENCE_NUMBER", StartingSequenceNumber=number), [before[101]]),
            (c.iterator("AT_TIMESTAMP", Timestamp=second), [before[100]]),
            (c.iterator("LATEST"), []),
        ]:
            assert c.kinesis.get_records(ShardIterator=at, Limit=1)["Records"] == expected
        assert ns(subscribed(c, len(rows))) == ns(rows)
        tail = ["tail", "orders", "--from", "trim-horizon", "--no-follow", "--raw"]
        assert ns(parse(c.cli(*tail))) == ns(parse(c.cli(*tail, "--group", "g"))) == ns(rows)
        assert ns(parse(c.cli("sql", "orders", "SELECT n FROM records", "--json"))) == ns(rows)
        for query, n in [(f"number={number}", 100), ("from=1", 0), ("", -1)]:
            shown = fetch(f"{c.urls[1]}/console/api/records?stream=orders&{query}")
            assert before[n]["SequenceNumber"] in shown
        with c.worker("worker"):
            c.allow(c.function("handle", "handle"))
            c.map("orders", "handle")
            assert ns(c.handled("orders", len(rows))) == ns(rows)

        c.kill("az-c")
        config.write_text(plain)
        assert "cannot be turned off" in c.refuses("node", "--config", config)


def subscribed(c, count):
    made = c.kinesis.register_stream_consumer(StreamARN=c.arn("orders"), ConsumerName="fan")
    consumer, rows = {"ConsumerARN": made["Consumer"]["ConsumerARN"]}, []
    wait("the consumer", lambda: "ACTIVE" in str(c.kinesis.describe_stream_consumer(**consumer)))
    position = {"ShardId": "shardId-000000000000", "StartingPosition": {"Type": "TRIM_HORIZON"}}
    events = c.kinesis.subscribe_to_shard(**consumer, **position)["EventStream"]
    with contextlib.closing(events):
        for event in events:
            rows += (json.loads(it["Data"]) for it in event["SubscribeToShardEvent"]["Records"])
            if len(rows) >= count:
                break
    return rows


def test_a_bad_object_is_named_and_new_nodes_copy_no_object(place, bucket):
    with Archived(place, "--archive", bucket.url, *QUICK) as c:
        c.write(2 * MIB)
        c.cli("backup")
        earlier = bucket.find()
        c.write(RECORD)
        c.cli("backup")
        (key,), following = set(bucket.find()) - set(earlier), record(c.written)
        c.write(4 * MIB)
        c.evict()
        body, name = bucket.get(key), key.removeprefix("pre/fix/")
        flipped = body[:-9] + bytes([body[-9] ^ 1]) + body[-8:]
        for cause, harm in [
            ("lacks", bucket.delete),
            ("damaged", lambda k: bucket.put(k, flipped)),
        ]:
            harm(key)
            for said in (refusal(c.check), c.refuses("restore", bucket.url, "--verify")):
                assert name in said and cause in said
            advice = "stream orders continues at sequence number ([0-9]+)"
            number = wait("advice", lambda it=advice: re.search(it, str(c.status())))[1]
            at = c.iterator("AT_SEQUENCE_NUMBER", StartingSequenceNumber=number)
            assert c.kinesis.get_records(ShardIterator=at)["Records"][0]["Data"] == following
        bucket.put(key, body)
        assert "all intact" in c.cli("restore", bucket.url, "--verify")
        c.check()

        c.replace("az-b")
        assert c.metric("log_bytes_written_total")[1] < 2 * MIB
        c.check(node=1)


def test_expired_records_and_deleted_streams_leave_and_nothing_else_does(place, bucket):
    flags = ["--archive-history", "1s", "--retention-override", "3s"]
    with Archived(place, "--archive", bucket.url, *QUICK, *flags) as c:
        own = "pre/fix/" + json.loads(c.cli("backup", "--json"))["cluster"]
        objects = {}
        for stream in ("orders", "deleted", "expired"):
            c.stream(stream)
            c.kinesis.increase_stream_retention_period(StreamName=stream, RetentionPeriodHours=8760)
            c.put(stream, [1])
            c.cli("backup")
            (objects[stream],) = set(bucket.find()) - set(objects.values())
        others = ("pre/fix/other", f"{own}-2", "pre")
        foreign = {key.replace(own, other) for key in objects.values() for other in others}
        for key in foreign:
            bucket.put(key, b"foreign")
        points = set(bucket.find("/points/"))
        c.kinesis.delete_stream(StreamName="deleted")
        c.kinesis.decrease_stream_retention_period(StreamName="expired", RetentionPeriodHours=24)
        gone = points | {objects["deleted"], objects["expired"]}
        wait("the deletions", lambda: gone.isdisjoint(bucket.find("")))
        assert set(bucket.find()) == foreign | {objects["orders"]}
        assert (c.read("orders"), c.read("expired")) == ([1], [])


def test_chaos_interrupts_the_archive(place):
    scenario = ["chaos", "--scenario", "archive-outage", "--json"]
    with Archived(place, "--enable-faults") as c:
        assert "--archive" in c.refuses(*scenario)
        assert "--archive" in c.refuses("fault", "archive-outage")
        c.stop()
        c.up.words += ["--archive", "archive", "--archive-local", "1s"]
        c.start()
        events = json.loads(c.cli(*scenario))["events"]
        assert {it["kind"] for it in events if it["hit"]} == {"archive_outage", "split"}


def test_nodes_without_the_tables_write_restore_points(place):
    with Archived(place, "--nodes", "6", "--secure", "--archive", place / "archive") as c:
        c.cli("tail", "orders", "--group", "readers", "--no-follow")
        for peer in c.env["TRISTREAM_ENDPOINTS"].split(","):
            assert json.loads(c.cli("backup", "--endpoint", peer, "--json"))["shards"] == 1


def test_lost_objects_are_uploaded_again_or_reported_and_a_stale_copy_is_refused(place):
    archive = place / "archive"

    def lose():
        for file in archive.glob("*/*/0/*"):
            file.unlink()

    with Archived(place, "--archive", archive) as c:
        c.write(MIB)
        c.cli("backup")
        c.stop()
        shutil.copytree(archive, place / "stale")
        lose()
        c.up.words = [*c.up.words, *QUICK]
        c.start()
        c.evict()
        c.check()
        c.cli("backup")
        c.stop()
        c.cli("restore", archive, "--verify")
        lose()
        c.start()
        assert "lacks the object" in refusal(c.check)
        wait("a warning", lambda: "cannot read archived records" in str(c.status()))
        c.stop()
        c.up.words = [place / "stale" if str(it) == str(archive) else it for it in c.up.words]
        c.up.start()
        # The first refusal stops the other nodes.
        logs, words = list(c.data.glob("az-*/node.log")), "the cluster's records are in"
        wait("the refusal", lambda: any(words in log.read_text() for log in logs))


def test_wrong_restores_are_corrected_and_their_prefixes_are_cleaned_up(place):
    archive, numbers, shards = place / "archive", [], []

    def put(c, value):
        """Returns the cluster, and a time at which its newest point ends with this record."""
        stored = c.kinesis.put_record(StreamName="orders", PartitionKey="k", Data=b"%d" % value)
        numbers.append(int(stored["SequenceNumber"]))
        shards.append(stored["ShardId"])
        return json.loads(c.cli("backup", "--json"))["cluster"], str(int(time.time() * 1000))

    def restore(name, *flags):
        return ["restore", archive, "--adopt", "--data-dir", place / name / c.data.name, *flags]

    with Archived(place / "a", "--archive", archive) as c:
        (first, early), (_, right), (owner, late) = (put(c, n) for n in (1, 2, 3))
    for name, flags, expected, settings in [
        ("b", ["--before", early], [1], []),
        ("c", ["--before", late], [1, 2, 3], []),
        ("d", ["--before", right, "--cluster", first], [1, 2], [*QUICK, "--archive-history=1s"]),
    ]:
        if owner != first:
            assert f"--discard {owner}" in c.refuses(*restore(name, *flags))
            flags.append(f"--discard={owner}")
            assert "has not adopted" in c.refuses(*restore(name, *flags, "--discard=other"))
        c.cli(*restore(name, *flags))
        if name == "d":
            # An operator may also delete the prefix of a discarded cluster by hand.
            shutil.rmtree(archive / owner)
        with Archived(place / name, *settings) as c:
            fence, (owner, _) = archive / owner / "adopted", put(c, 9)
            wait("the adoption", fence.exists)
            if name == "d":
                kept = {archive / first / "1/0" / n for n in "01"}

                def is_clean(stay=(owner, "marker", "adopted"), kept=kept):
                    files = {archive / at / it for at, _, names in os.walk(archive) for it in names}
                    return {it for it in files if set(stay).isdisjoint(it.parts)} == kept

                wait("the deletions", is_clean)
            assert c.read("orders") == [*expected, 9]
    assert numbers == sorted(set(numbers)) and len(set(shards)) == 4
    c.cli("restore", archive, "--verify")


class Unreliable(BaseHTTPRequestHandler):
    """Serves the directories in `server.root` as buckets, unless `server.fault` gives a status."""

    def do_GET(self):
        url = urlsplit(self.path)
        path, headers = self.server.root / url.path.lstrip("/"), {}
        self.server.asked.append(url.path)
        status, body = self.server.fault(self.path) or 200, b""
        if status == 200 and url.query:
            below = parse_qs(url.query).get("prefix", [""])[0]
            entry = "<CommonPrefixes><Prefix>{}/</Prefix></CommonPrefixes>"
            names = "".join(entry.format(below + it.name) for it in (path / below).glob("*"))
            body = f"<ListBucketResult>{names}</ListBucketResult>".encode()
        elif status == 200 and not path.exists():
            status = 404
        elif status == 200:
            body = whole = path.read_bytes()
            if "Range" in self.headers:
                begin, last = map(int, re.findall(r"\d+", self.headers["Range"]))
                status, body = 206, whole[begin : last + 1]
                headers["Content-Range"] = f"bytes {begin}-{begin + len(body) - 1}/{len(whole)}"
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def unreliable(place, monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", free_ports()), Unreliable) as server:
        server.socket.listen(128)
        server.root, server.asked, server.fault = place, [], lambda _: None
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


def test_a_check_outlasts_failures_names_a_damaged_object_and_continues(place, unreliable):
    archive, progress = place / "archive", place / "progress"
    with Archived(place, "--archive", archive, shards=100) as c:
        while len(objects := sorted(archive.glob("*/*/0/*"))) < 500:
            c.send((b"%d\n" % n for n in range(2000)), "--key-field", "1")
            c.cli("backup")
    draw, verify = random.Random(1), ["restore", "s3://archive", "--verify"]
    # An outage at the start hits the choice of the point.
    unreliable.fault = lambda _: (len(unreliable.asked) < 6 or draw.random() < 0.1) and 503
    intact = c.cli(*verify)
    assert f"{len(objects)} objects" in intact

    bad, body = str(objects[0].relative_to(archive)), objects[0].read_bytes()
    objects[0].write_bytes(body[:-1] + bytes([body[-1] ^ 1]))
    verify += ["--concurrency", "32", "--progress-file", progress]
    assert re.findall(r"object (\S+) is damaged", c.refuses(*verify)) == [bad]
    assert "not from a check" in c.refuses("restore", archive, *verify[2:])

    progress.unlink()
    unreliable.fault = lambda path: "/90/0/" in path and 403
    assert "the same command continues" in c.refuses(*verify)
    progress.write_bytes(progress.read_bytes()[:-8])
    unreliable.fault = lambda _: None
    said = c.refuses(*verify)
    assert "Continuing after" in said and bad in said
    objects[0].write_bytes(body)
    unreliable.asked.clear()
    assert c.cli(*verify) == intact and not progress.exists()
    assert {it for it in unreliable.asked if "/0/" in it} == {f"/archive/{bad}"}


def test_an_early_point_is_found_with_few_requests(place, unreliable):
    with Archived(place, "--archive", place / "archive") as c:
        c.cli("backup")
        before = str(int(time.time() * 1000))
        c.put("orders", [1])
        c.cli("backup")
    newest = max(place.glob("archive/*/points/*"))
    for n in range(1628):
        newest.with_name(f"{10**9 + n:016}-{0:016}").hardlink_to(newest)
    succeeded, said = attempt("restore", "s3://archive", "--verify", "--before", before)
    assert succeeded and " 0 objects" in said, said
    assert sum("/points/" in it for it in unreliable.asked) <= 12
