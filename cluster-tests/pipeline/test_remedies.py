"""A job that is held up moves after the remedy in the manual. test_outages.py has the outages."""

import json
import os

import pytest

from conftest import NOBODY
from harness import (
    BINARY,
    PYTHON,
    ROLE,
    Cluster,
    Process,
    client,
    ns,
    numbered,
    parse,
    section,
    to_s3,
    wait,
)
from test_errors import put
from test_processing import BY_K, deliver, jq
from test_values import through_parquet

SMALL_ONLY = "import time\ndef handler(e, _): time.sleep(300 * (len(e['Records']) > 10))"
BROKEN = {
    "raises": "def handler(e, _): raise ValueError",
    "reports": "def handler(e, _): return {'batchItemFailures': "
    "[{'itemIdentifier': e['Records'][0]['eventID']}]}",
    "garbles": "def handler(e, _): return {'batchItemFailures': 1}",
    "exits": "import os\ndef handler(e, _): os._exit(1)",
    "misspelled": "def handler(",
}


def held(c, group, advice="", state="blocked"):
    """Waits until the job is held up, and says why."""
    return c.job(
        group,
        f"{state} with {advice!r}",
        lambda it: it["state"] == state and advice in str(it.get("last_error")),
    )


def edit(c, old, new):
    text, draft = c.config.read_text(), c.root / "edited.toml"
    assert old in text
    draft.write_text(text.replace(old, new, 1))
    draft.replace(c.config)


def update(c, name, **change):
    version = {"CurrentDeliveryStreamVersionId": "1", "DestinationId": "destinationId-000000000001"}
    c.firehose.update_destination(DeliveryStreamName=name, **version, **change)


def function(c, name, code, count, **more):
    """Writes a handler, fills a stream of its name, and returns its section."""
    (c.root / f"{name}.py").write_text(code)
    c.stream(name)
    put(c, name, numbered(count))
    command = [*PYTHON, f"{name}.handler"]
    return section(f"functions.{name}", command=command, directory=c.root, **more)


def test_a_lower_batch_size_divides_the_stored_batch(c):
    c.allow(function(c, "lowered", SMALL_ONLY, 100, timeout_seconds=2))
    held(c, group := c.map("lowered", "lowered"), "timed out")
    c.functions.update_event_source_mapping(UUID=group.split(".")[1], BatchSize=10)
    c.counts(group, delivered=100)


def test_a_lower_batch_size_applies_to_consume(c):
    def consume(size):
        words = ["--group", "resumed", "--from", "trim-horizon", "--batch-size", size]
        words += ["--timeout", "2s", "--", *PYTHON, "resumed.handler"]
        return c.spawn("resumed", "consume", "resumed", *words)

    function(c, "resumed", SMALL_ONLY + "; print('done')", 100)
    with consume(100) as first:
        wait("a timeout", lambda: "timed out" in first.log.read_text())
        first.child.terminate()
        first.child.wait(60)
    with consume(10) as second:
        wait("ten invocations", lambda: second.log.read_text().count("done") >= 10)


def test_a_longer_timeout_applies(c):
    code = "import time\ndef handler(e, _): time.sleep(3)"
    c.allow(entry := function(c, "patient", code, 1, timeout_seconds=1))
    held(c, group := c.map("patient", "patient"), "timed out")
    edit(c, entry, entry.replace("seconds = 1", "seconds = 60"))
    c.counts(group, delivered=1)


@pytest.mark.parametrize("name", BROKEN)
def test_a_corrected_handler_takes_effect(c, name):
    c.allow(function(c, name, BROKEN[name], 3))
    held(c, group := c.map(name, name, FunctionResponseTypes=["ReportBatchItemFailures"]))
    (c.root / f"{name}.py").write_text("def handler(e, _): pass")
    c.counts(group, delivered=3)


@pytest.mark.parametrize("name", ["isolated", "sought"])
def test_a_blocking_record_is_passed(c, name):
    c.stream(name)
    put(c, name, numbered(4, poison=0))
    number = held(c, group := c.map(name, "handle"))["blocking"]["sequence_number"]
    if name == "sought":
        c.cli("group", "seek", group, "--to", f"after:{number}")
    else:
        rules = {"BisectBatchOnFunctionError": True, "MaximumRetryAttempts": 0}
        rules["DestinationConfig"] = {"OnFailure": {"Destination": "arn:aws:s3:::isolated"}}
        c.functions.update_event_source_mapping(UUID=group.split(".")[1], **rules)
    c.counts(group, delivered=3, set_aside=int(name == "isolated"))


def test_a_corrected_query_applies(c):
    group = deliver(c, "requeried", BY_K, jq("{k: tostirng}"))
    put(c, "requeried", numbered(1))
    held(c, group, "tostirng", "failing")
    steps = {"ProcessingConfiguration": {"Enabled": True, "Processors": [jq("{k: .n}")]}}
    update(c, "requeried", ExtendedS3DestinationUpdate=steps)
    c.counts(group, delivered=1)


@pytest.mark.parametrize("kind", ["delivery", "mapping"])
def test_a_deleted_source_stream_is_created_again(c, kind):
    c.stream(name := f"recreated-{kind}")
    group = c.deliver(name, to_s3(name)) if kind == "delivery" else c.map(name, "handle")
    put(c, name, numbered(2))
    c.counts(group, delivered=2)
    c.kinesis.delete_stream(StreamName=name)
    held(c, group, "Stream.NotFound", "failing")
    c.stream(name)
    put(c, name, numbered(3))
    c.counts(group, delivered=5)
    if kind == "delivery":
        assert sorted(ns(c.rows(name, 5))) == [0, 0, 1, 1, 2]


def test_each_obstacle_before_a_directory_is_removed_in_turn(place):
    place.chmod(0o755)
    key = {"KMSEncryptionConfig": {"AWSKMSKeyARN": "arn:aws:kms:us-east-1:000000000000:key/k"}}
    with Cluster(place, "--no-worker") as c:
        with c.worker("first-worker"):
            c.allow()
            group = c.deliver("steps", to_s3("steps", EncryptionConfiguration=key))
        put(c, "steps", numbered(1))
        c.job(group, "no worker", lambda it: "worker" in it["state"])
        c.config, home = place / "worker.toml", place / "home"
        c.config.write_text(reserve := f"disk_reserve_mib = {10**12}\n")
        # The worker may not list this directory to remove old files.
        (home / ".partial").mkdir(parents=True)
        (home / ".partial").chmod(0o333)
        home.chmod(0o555)
        # That user may be unable to reach the binary by its path.
        with open(BINARY, "rb") as binary:
            words = [f"/proc/self/fd/{binary.fileno()}", "worker", "--config", c.config]
            options = {"env": c.env, "cwd": "/", "pass_fds": [binary.fileno()], **NOBODY}
            worker = Process(words, place / "worker.log", **options)
        with worker:
            held(c, group, "[buckets.steps]", "failing")
            edit(c, reserve, reserve + section("buckets.steps", directory=home))
            held(c, group, "ignore_kms_keys", "failing")
            edit(c, reserve, reserve + "ignore_kms_keys = true\n")
            held(c, group, "Permission denied")
            os.chown(home, NOBODY.get("user", -1), -1)
            home.chmod(0o700)
            held(c, group, "disk_reserve_mib")
            edit(c, reserve, "")
            c.counts(group, delivered=1)


def test_a_time_with_too_many_digits_names_its_remedy(c):
    records = [json.dumps(it) for it in ({"n": 0, "micros": 1767225600.1234567}, {"n": 0.5})]
    _, reasons = through_parquet(c, "clock", records)
    assert ["truncate_times = true" in reasons[it] for it in records] == [True, False]
    (row,), _ = through_parquet(c, "cutclock", records, truncate_times=True)
    assert row["micros"].microsecond == 123456
    words = ["sql", "clock", "FROM records", "--column=micros TIMESTAMP", "--column=n INT"]
    with c.spawn("clock", *words) as sql:
        assert sql.child.wait(60) == 0 and sql.log.read_text().count("--truncate-times") == 1


@pytest.mark.servers
def test_s3_needs_only_put_object(c, minio):
    def entry(action):
        statement = {"Effect": "Allow", "Action": action, "Resource": "arn:aws:s3:::least/*"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        sts = client("sts", minio.url, *minio.keys)
        key = sts.assume_role(RoleArn=ROLE, RoleSessionName="least", Policy=policy)["Credentials"]
        access = {"access_key_id": key["AccessKeyId"], "secret_access_key": key["SecretAccessKey"]}
        access["session_token"] = key["SessionToken"]
        return section("buckets.least", endpoint=minio.url, **access)

    minio.bucket("least")
    c.allow(reader := entry("s3:GetObject"))
    group = c.deliver("least", to_s3("least"))
    put(c, "least", numbered(3))
    held(c, group, "AccessDenied")
    edit(c, reader, entry("s3:PutObject"))
    c.counts(group, delivered=3)
    assert ns(parse(minio.text("least"))) == [0, 1, 2]
