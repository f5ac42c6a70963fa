"""The archive's setting, its readers, its deletions, and what operators see of it."""

import contextlib
import json
import os
import re
import shutil
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from archived import MIB, QUICK, RECORD, ZONES, Archived, record, refused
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
