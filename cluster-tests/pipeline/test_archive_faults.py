"""The archive when disks are small, nodes are lost, or the bucket is down. See README.md."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import time

import pytest

from archived import MIB, QUICK, RECORD, ZONES, Archived, attempt, record
from harness import KIT, Process, answers, fetch, lines, refusal, run, wait

pytestmark = pytest.mark.archive
DISK = int(os.environ.get("ARCHIVE_DISK_MIB", "48")) * MIB
OUTAGE = int(os.environ.get("ARCHIVE_OUTAGE_SECONDS", "4"))


def print_log(log):
    """The log vanishes with its disk, before a failure is reported."""
    if log.exists():
        print(log, *log.read_text(errors="replace").splitlines()[-20:], sep="\n")


@contextlib.contextmanager
def small_disks(place, size):
    with contextlib.ExitStack() as mounted:
        for path in (place / "tristream-data" / zone for zone in ZONES):
            path.mkdir(parents=True)
            words = ["mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "tmpfs", path]
            if subprocess.run(words, check=False).returncode:
                pytest.skip("this user cannot mount a tmpfs")
            mounted.callback(run, "umount", "--lazy", path)
            mounted.callback(print_log, path / "node.log")
        yield


def test_disks_take_five_times_their_size_while_nodes_die_and_shards_split(place, bucket):
    # Records may stay for a day, so only the lack of space evicts them.
    with small_disks(place, DISK), Archived(place, "--archive", bucket.url, shards=2) as c:
        step = DISK // 8
        # For a disk of 2 GiB, this is the default.
        c.restart_with(f"log.segment_bytes = {step}")

        def room(node):
            # The log keeps up to two empty segments, which the next records fill.
            spare = step * len(list((c.data / node["az"]).rglob("free-*.tmp")))
            return node["storage"]["free_bytes"] + spare - node["storage"]["reserve_bytes"]

        def has_room():
            return all(room(node) > step for node in c.status()["nodes"] if node["storage"])

        events = {}
        for n, zone in enumerate(ZONES):
            events[12 * n + 4] = lambda zone=zone: c.kill(zone)
            events[12 * n + 6] = lambda n=n: c.cli("stream", "split", "orders", n)
            events[12 * n + 10] = c.revive
        for n in range(40):
            try:
                wait("room on the disks", has_room)
            except pytest.fail.Exception:
                print(c.cli("status"), run("du", "--all", "--threshold=1M", c.data))
                raise
            c.write(step, events.get(n))
        assert c.written * RECORD == 5 * DISK
        c.restart_with(f"memory_limit_bytes = {384 * MIB}")
        before = c.memory()
        c.check()
        print(f"\n{c.written} records, memory {before} to {c.memory()} MiB\n{c.cli('status')}")
        assert c.memory() - before < 48 + 96, "beyond the budgets of the archive and of responses"


def test_records_are_evicted_before_the_disk_of_a_follower_is_full(place):
    with small_disks(place, 128 * MIB), Archived(place, "--archive", place / "archive") as c:
        c.restart_with(f"log.segment_bytes = {8 * MIB}")
        c.write(10 * MIB)
        c.cli("backup")
        assert c.local() >= 10 * MIB
        status = c.status()
        leader = next(it["leader"] for it in status["groups"] if it["stream"] == "orders")
        follower = next(it for it in status["nodes"] if leader not in (it["id"], it["az"]))
        disk, reserve = c.data / follower["az"], follower["storage"]["reserve_bytes"]
        (disk / "foreign").write_bytes(bytes(shutil.disk_usage(disk).free - reserve * 3 // 2))
        wait("the nodes to drop the records", lambda: c.local() < 2 * MIB)
        assert "nearly full" not in (disk / "node.log").read_text()
        c.check()


def consume(c, last):
    """Runs an application until it has checkpointed record `last`. Returns what it has seen."""
    if not os.environ.get("ARCHIVE_KCL"):
        flags = ["--group", "billing", "--from", "trim-horizon", "--no-follow", "--raw"]
        return [int(line.split()[1]) for line in c.cli("tail", "orders", *flags).splitlines()]
    env, credentials, log = dict(c.env), c.data / "secrets/credentials", c.root / f"kcl{last}.log"
    if credentials.exists():
        env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"] = c.keys(credentials.read_text())
    env["AWS_REGION"] = "us-east-1"
    words = ["java", "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    words += ["-cp", "classes:dependency/*", "Worker", "polling"]

    def said():
        return "\n".join(line[:80] for line in lines(log))

    with Process(words, log, cwd=KIT / "java/target", env=env) as kcl:
        done = rf"(?s)record (\S+) \S+ \S+ {last} .*checkpointed \1"
        wait("the KCL", lambda: kcl.is_alive() and re.search(done, said()), 300)
    return [int(n) for n in re.findall(r"record shardId\S+ \S+ \S+ (\d+) ", said())]


@pytest.mark.parametrize("secure", [[], ["--secure"]], ids=["open", "secured"])
def test_after_a_total_loss_records_and_checkpoints_are_restored(place, bucket, secure):
    with Archived(place, "--archive", bucket.url, *QUICK, *secure) as c:
        restore = ["restore", bucket.url, "--adopt"]
        if secure:
            c.cli("stream", "settings", "orders", "--encryption", "alias/aws/kinesis")
            shutil.copy(c.data / "secrets/secret", place)
        c.write(8 * RECORD)
        assert consume(c, 7) == list(range(8))
        c.write(8 * RECORD)
        before = list(c.records())
        # Nobody runs a command. The first new point may have begun before the last put.
        known = set(bucket.find("/points/"))
        wait("restore points", lambda: len(set(bucket.find("/points/")) - known) >= 2)
        for zone in ZONES:
            c.kill(zone)
        c.stop()
        shutil.rmtree(c.data)

        objects = {key: bucket.get(key) for key in bucket.find()}
        # Only ciphertext does not compress.
        assert (sum(map(len, objects.values())) > 16 * RECORD) == bool(secure)
        if secure:
            assert "secret" in c.refuses(*restore)
            restore += ["--secret-file", "secret"]
        # The restore cannot download what is not there.
        for key in objects:
            bucket.delete(key)
        assert json.loads(c.cli(*restore, "--json"))["may_be_lost"]
        for key, body in objects.items():
            bucket.put(key, body)
        c.up.words = c.up.words[: c.up.words.index("--stream")]
        c.start()
        assert list(c.records()) == before
        c.write(8 * RECORD)
        assert consume(c, 23) == list(range(8, 24))
        c.cli("backup")
        c.check()


def test_a_drill_leaves_the_archive_to_its_cluster_and_an_adoption_takes_it(place):
    archive = place / "archive"
    with Archived(place / "old", "--archive", archive, *QUICK) as old:
        old.write(MIB)
        source = [archive, "--cluster", json.loads(old.cli("backup", "--json"))["cluster"]]
        assert "or --drill" in old.refuses("restore", *source, "--data-dir", place / "neither")
        for name, flag in [("drill", "--drill"), ("heir", "--adopt")]:
            data = place / name / "tristream-data"
            succeeded, said = attempt("restore", *source, flag, "--data-dir", data)
            assert succeeded and ("whatever it deletes is lost" in said) == (name == "drill"), said
            with Archived(place / name) as new:
                new.written = old.written
                new.write(MIB)
                new.cli("backup")
                new.check()
                if name == "heir":
                    wait("the old cluster to notice", lambda: "has adopted" in old.cli("status"))
                    assert "without --adopt" not in new.cli("status")
                else:
                    wait("a warning", lambda: "without --adopt" in new.cli("status"))
                    old.cli("backup")
                    assert "several clusters" in old.refuses("restore", archive, "--verify")
        old.check()


def test_recover_takes_what_the_survivor_lacks_from_the_archive(place, bucket):
    with Archived(place, "--archive", bucket.url) as c:
        c.cli("backup")
        c.write(MIB)
        c.kill("az-a")
        c.write(MIB)
        c.cli("backup")
        c.stop()
        # An older point and the objects after it are enough.
        bucket.put(max(bucket.find("/points/")), b"damaged")
        for zone in ZONES[1:]:
            shutil.rmtree(c.data / zone)
        c.up.start()
        recover = ["recover", *ZONES[1:]]
        wait("the survivor", lambda: attempt(*recover, "--dry-run", env=c.env)[0])
        c.cli(*recover, "--yes")
        c.cli("moves", "--wait")
        c.write(MIB)
        c.cli("backup")
        c.check()


def test_puts_and_recent_reads_continue_while_the_bucket_is_down(place, bucket, minio):
    with Archived(place, "--archive", bucket.url, *QUICK) as c:
        # The cache of recent records would otherwise grow for most of the test.
        c.restart_with(f"log.tail_bytes = {MIB}")
        c.write(MIB)
        c.evict()
        recent, memory = c.iterator("LATEST"), []
        try:
            # The bucket first hangs, and then refuses connections.
            for fault in (signal.SIGSTOP, signal.SIGKILL):
                minio.server.child.send_signal(fault)
                for _ in range(2 * OUTAGE):
                    data, pace = record(c.written), time.monotonic() + 0.25
                    key = data[:9].split()[0].decode()
                    c.kinesis.put_record(StreamName="orders", PartitionKey=key, Data=data)
                    page = c.kinesis.get_records(ShardIterator=recent)
                    assert [it["Data"] == data for it in page["Records"]] == [True]
                    recent, c.written = page["NextShardIterator"], c.written + 1
                    memory.append(c.memory())
                    time.sleep(max(0, pace - time.monotonic()))
            print(f"\nMiB during the outage: {memory[:: len(memory) // 10]}")
            assert max(memory) - memory[len(memory) // 10] < 48
            assert re.match("(ServiceUnavailable|InternalFailure).*archive", refusal(c.check))
            shows_the_outage(c, len(memory) * RECORD)
            c.kill("az-c")
            c.revive()
        finally:
            minio.server.kill()
            minio.server.start()
            wait("MinIO", lambda: answers(f"{minio.url}/minio/health/cluster"))
        wait("the uploads", lambda: c.local() < RECORD and not any(c.metric("archive_failing")))
        assert "oldest unarchived record: none" in c.cli("status")
        c.check()


def shows_the_outage(c, backlog):
    wait("a warning", lambda: "archive is unavailable" in c.cli("status"))
    wait("the backlog", lambda: min(c.metric("archive_backlog_bytes")) >= backlog)
    wait("a failure", lambda: any(c.metric("archive_failing")))
    assert c.local() >= backlog
    for name in ("stored_bytes", "backlog_age_seconds", "restore_point_age_seconds"):
        assert all(c.metric(f"archive_{name}"))
    shown = r"KiB archived, [1-9].* on the nodes.*\n.*record: .* old; newest restore point: .* old"
    assert re.search(shown, c.cli("status"))
    url = f"{c.urls[0]}/console/api/cluster"
    console = wait("the console", lambda: json.loads(fetch(url)).get("archive"))
    assert all(console.values()) and console.keys() == c.status()["archive"].keys()
    assert json.loads(fetch(url))["zones"][0]["health"]["local_bytes"] >= backlog


@pytest.mark.parametrize("is_archive", [False, True], ids=["backup", "archive"])
def test_a_copy_has_the_records_of_a_stream_that_is_still_being_created(place, is_archive):
    copy = place / "copy"
    with Archived(place / "old", *(["--archive", copy] if is_archive else [])) as c:
        backup = ["backup", *([] if is_archive else [copy])]
        c.cli(*backup)
        # The key belongs to the first shard, which opens long before the last.
        c.cli("stream", "create", "new", "--shards", 400)
        c.send([b"1\n"], "--key", "168", stream="new")
        c.cli(*backup)
    flags = ["--adopt"] if is_archive else []
    c.cli("restore", copy, *flags, "--data-dir", place / "new/tristream-data")
    with Archived(place / "new") as c:
        assert c.cli("tail", "new", "--from", "trim-horizon", "--no-follow", "--raw") == "1\n"
