"""The manual's commands that delete, skip or replay records, as its pages spell them."""

import gzip
import itertools
import json
import re
import resource
import subprocess
import time

import pytest

from harness import HERE, Cluster, ns, numbered, parse, processors, to_s3, wait
from queues import Queue, numbers
from test_errors import put
from test_remedies import held, update
from test_rotations import append


@pytest.fixture(scope="module")
def o(root):
    with (
        Cluster(root / "recipes", "--no-worker", "--quotas", "off") as c,
        c.worker("recipe-worker") as c.process,
    ):
        c.allow(c.function("handle", "handle"), c.function("transform", "transform"))
        yield c


def block(page, words):
    """The only block of a page that has these words."""
    text = (HERE.parents[1] / f"docs/{page}.md").read_text()
    (found,) = (it for it in re.findall(r"(?ms)^```\w+\n(.*?)^```", text) if words in it)
    return found


def shell(c, script, place=None, status=0, **env):
    options = {"cwd": place or c.root, "env": c.env | env, "timeout": 90, "text": True}
    words = ["bash", "-euo", "pipefail", "-c", script]
    done = subprocess.run(words, capture_output=True, check=False, **options)
    assert done.returncode == status, done.stderr
    return done


@pytest.mark.parametrize(("rotations", "has_file"), [*itertools.product([1, 3], [False, True])])
def test_a_wider_pattern_sends_exactly_the_skipped_lines(o, place, rotations, has_file):
    def agent(is_wider, status=0):
        line = "tristream agent logs app.log --once"
        line = block("guides/agent", "--former").strip() if is_wider else line
        line = line.replace("logs", name) + " --partition-key file"
        flow = {"kinesisStream": name, "filePattern": "app.log", "partitionKeyOption": "FILE"}
        flow["initialPosition"] = "END_OF_FILE" if is_wider else "START_OF_FILE"
        flow |= {"filePattern": "app*.log", "formerFilePattern": "app.log"} if is_wider else {}
        (place / "a.json").write_text(json.dumps({"flows": [flow]}))
        line = "tristream agent --config a.json --once" if has_file else line
        return shell(o, line, place, status).stderr

    o.stream(name := place.name)
    append(log := place / "app.log", 0)
    append(place / "app-0.log", -1)
    agent(False)
    for n in range(1, rotations + 1):
        log.rename(place / f"app-{n}.log")
        append(log, n)
    said = agent(False, int(rotations > 1))
    assert ("formerFilePattern" in said) == (rotations > 1) and "app-0" not in said
    for count in (rotations + 1, rotations + 2):
        agent(True)
        assert ns(o.read(name)) == [*range(count)]
        append(log, count)
    records = parse(o.cli("tail", name, "--from", "trim-horizon", "--no-follow", "--json"))
    assert {it["partition_key"] for it in records} == {str(log)}


def rotate_between_two_runs(o, place, own, logs, name, then, rotations, first="echo first $log"):
    """Checks that the second run for the log `own` fails exactly if it skips lines. Returns its errors."""
    o.stream(place.name)
    script = f"""
        for log in {logs}; do {first} >$log.log; done
        tristream agent {place.name} {own}.log --once
        for n in $(seq {rotations}); do for log in {logs}; do
            sleep 0.02; mv $log.log {name}; echo line $log $n >$log.log; {then} {name}
        done; done
        tristream agent {place.name} {own}.log --once || echo the run failed
        tristream tail {place.name} --from trim-horizon --no-follow
    """
    done = shell(o, script, place)
    is_complete = done.stdout.count(f"line {own} ") == rotations
    assert ("the run failed" not in done.stdout) == is_complete, done.stderr
    assert is_complete or rotations > 1
    return done.stderr


@pytest.mark.parametrize("name", ["$log-$n.log", "$log.log.$n"])
@pytest.mark.parametrize("then", [":", "gzip"])
@pytest.mark.parametrize("first", ["echo first $log", ":"])
@pytest.mark.parametrize("rotations", [1, 3])
def test_a_run_fails_exactly_if_it_skips_a_rotation(o, place, name, then, first, rotations):
    errors = rotate_between_two_runs(o, place, "web1", "web1 web2 web10", name, then, rotations, first)
    assert "web2" not in errors and "web10" not in errors


@pytest.mark.parametrize("name", ["$log.log.$n", "$log.log-2027010$n", "$log-$n.log"])
@pytest.mark.parametrize("then", [":", "gzip"])
@pytest.mark.parametrize("logs", ["web web2 web_3", "web2 web-80 web"])
@pytest.mark.parametrize("rotations", [1, 3])
def test_another_log_never_fails_a_run(o, place, name, then, logs, rotations):
    errors = rotate_between_two_runs(o, place, "web", logs, name, then, rotations)
    assert not re.search(r"/web(2|_3|-80)[.-]", errors), errors


@pytest.mark.parametrize("older", ["web-20270101.log.{}", "web-20270101.{}.log"])
def test_skipped_rotations_with_a_date_and_an_index_fail_a_run(o, place, older):
    o.stream(place.name)
    command = f"tristream agent {place.name} web.log --once"
    append(log := place / "web.log", 0)
    shell(o, command, place)
    for number, name in enumerate([older.format(2), older.format(1), "web-20270101.log"], 1):
        time.sleep(0.02)
        log.rename(place / name)
        append(log, number)
    assert older.format(1) in shell(o, command, place, 1).stderr


def write_plain(path, line):
    path.write_bytes(line)


def write_compressed(path, line):
    path.with_suffix(".log.gz").write_bytes(gzip.compress(line))
    path.unlink(missing_ok=True)


@pytest.mark.parametrize(
    ("changes", "start"),
    [
        ([write_plain], b""),
        ([write_compressed], b""),
        ([write_plain, write_compressed], b""),
        ([write_plain, write_compressed], b"1" * 280),
    ],
    ids=["plain", "compressed", "compressed_later", "alike_and_compressed_later"],
)
def test_the_agents_work_grows_in_proportion_to_its_new_files(o, place, changes, start):
    def cpu_per_file(count):
        """That of the last run. The agent runs after each change of all files."""
        directory = place / str(count)
        directory.mkdir()
        command = f"tristream agent {place.name} '*.log*' --once"
        (directory / "first.log").write_text("-1\n")
        shell(o, command, directory)
        for change in changes:
            for number in range(count):
                change(directory / f"job-{number}.log", start + b"%d\n" % number)
            before = resource.getrusage(resource.RUSAGE_CHILDREN)
            shell(o, command, directory)
            after = resource.getrusage(resource.RUSAGE_CHILDREN)
        return (after.ru_utime - before.ru_utime) / count

    o.stream(place.name)
    # Quadratic work would give up to 20.
    assert cpu_per_file(30_000) / cpu_per_file(1_500) < 3
    assert len(o.read(place.name)) == 30_000 + 1_500 + 2


def test_the_agent_resends_but_refuses_a_misspelled_former_pattern(o, place):
    o.stream("logs"), append(place / "app.log", 0)
    shell(o, "tristream agent logs app.log --once", place)
    misspelled = block("guides/agent", "--former").replace(" app.log", " ap.log")
    assert "no checkpoint" in shell(o, misspelled, place, 1).stderr
    shell(o, block("guides/agent", "--resend"), place)
    assert ns(o.read("logs")) == [0, 0]


def test_dead_letters_are_restored_or_discarded_and_waiting_records_stay(o):
    queue = Queue(o.kinesis, "thumbnails", receives=1)
    queue.put(range(5))
    for words, waiting in (("queue restore", 5), ("--ack", 3)):
        queue.release(queue.take(2))
        queue.has(o, waiting=3, in_flight=0, dead=2)
        shell(o, block("guides/queues", words))
        queue.has(o, waiting=waiting, in_flight=0, dead=0)


@pytest.mark.parametrize("receives", [2, 3, 6])
def test_a_record_that_crashes_its_worker_dies_alone(o, receives):
    queue, bad = Queue(o.kinesis, f"crashes{receives}", receives=receives), [3, 17, 18, 40]
    queue.put(range(50))
    receive = {"QueueARN": queue.arn, "WaitTimeSeconds": 2}
    while records := o.kinesis.receive_queue_records(**receive)["QueueRecords"]:
        while records and int(records[0]["Data"]) not in bad:
            queue.ack([records.pop(0)])
        if records:
            queue.release(records)
    queue.has(o, waiting=0, in_flight=0, dead=len(bad), seconds=10)
    assert numbers(queue.take(len(bad), "dead_letter_queue")) == bad


def test_a_blocking_record_is_skipped(o):
    o.stream("skipped"), put(o, "skipped", numbered(4, poison=0))
    number = held(o, group := o.map("skipped", "handle"))["blocking"]["sequence_number"]
    shell(o, block("operating/workers", "group seek"), GROUP=group, NUMBER=number)
    assert ns(o.handled("skipped", 3)) == [1, 2, 3]


def test_the_range_of_a_failure_is_read_again(o):
    o.stream("orders"), put(o, "orders", numbered(6, poison=2))
    o.map("orders", "handle", o.stream("failures"), BatchSize=2, MaximumRetryAttempts=0)
    it = wait("the message", lambda: o.read("failures"))[0]["KinesisBatchInfo"]
    bounds = {"START": it["startSequenceNumber"], "END": it["endSequenceNumber"]}
    printed = shell(o, block("guides/lambda", "$END"), SHARD=it["shardId"], **bounds).stdout
    assert ns(json.loads(row["data"]) for row in parse(printed)) == [2, 3]


def test_records_that_were_set_aside_are_resent(o):
    more = {"Prefix": "good/", "ErrorOutputPrefix": "errors/", "CompressionFormat": "GZIP"}
    more["ProcessingConfiguration"] = processors("transform")
    group = o.deliver("clicks", to_s3("clicks", **more))
    put(o, "clicks", numbered(3, fail=1))
    o.counts(group, delivered=2, set_aside=1)
    o.process.kill()
    update(o, "clicks", ExtendedS3DestinationUpdate={"ProcessingConfiguration": processors()})
    o.process.start()
    shell(o, block("guides/firehose", "rawData"), o.buckets / "clicks")
    wait("the record", lambda: set(ns(o.rows("clicks", 3, "good/"))) == {0, 1, 2})


def test_restarts_neither_postpone_a_buffer_nor_cut_a_backlog_into_pieces(o):
    hints = {"IntervalInSeconds": 12, "SizeInMBs": 64}
    o.deliver("restarted", to_s3("restarted", BufferingHints=hints))
    o.process.kill()
    o.put("restarted", [it | {"padding": "x" * 100_000} for it in numbered(40)])
    o.process.start()

    def restarted():
        time.sleep(6)
        o.process.restart()
        return o.objects("restarted")

    assert len(wait("an object", restarted, 40)) == 1 == len(o.rows("restarted", 40)) // 40
    assert len(o.objects("restarted")) == 1


def test_a_job_without_its_stream_looks_healthy_nowhere(o):
    groups = o.deliver("orphan", to_s3("orphan")), o.map("orphan", "handle")
    put(o, "orphan", numbered(1))
    for group in groups:
        o.counts(group, delivered=1)
    o.kinesis.delete_stream(StreamName="orphan")
    for _ in ("being deleted", "deleted"):
        mapping = o.functions.get_event_source_mapping(UUID=groups[1].split(".")[1])
        assert mapping["LastProcessingResult"].startswith("PROBLEM")
        delivery = o.firehose.describe_delivery_stream(DeliveryStreamName="orphan")
        assert "orphan" in delivery["DeliveryStreamDescription"]["FailureDescription"]["Details"]
        for group in groups:
            for words in ("status", "group list", f"group show {group}"):
                assert re.search(f"{group}.*failing", shell(o, f"tristream {words} 2>&1").stdout)
        wait("the deletion", lambda: "orphan" not in o.kinesis.list_streams()["StreamNames"])
