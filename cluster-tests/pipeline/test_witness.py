"""`tristream trial` judges programs that write no lines.

TRIAL_SEEDS=5 runs each program with five seeds instead of one.
"""

import json
import os
import random
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness import BINARY, HERE, KIT, free_ports, run, wait

pytestmark = pytest.mark.trial

SEEDS = int(os.environ.get("TRIAL_SEEDS", "1"))
# Trials mostly wait.
AT_ONCE = int(os.environ.get("TRIALS_AT_ONCE", "4"))
PROGRAMS = HERE / "unmodified"
EXAMPLES = HERE.parents[1] / "docs/examples"
PYTHON = shlex.quote(sys.executable)
BILLS = f'{PYTHON} -m sqlite3 "$TRISTREAM_STATE/bills.db" "SELECT id FROM bills ORDER BY seq"'


def program(role, name, *arguments):
    return f"--{role}={shlex.join([sys.executable, str(PROGRAMS / name), *arguments])}"


def producer(variant="none"):
    return program("producer", "producer.py", variant)


def consumer(mistake="none"):
    return program("consumer", "consumer.py", mistake)


FAULTY = {
    "concurrent_puts": [producer("concurrent_puts"), "--ordered"],
    "resent_failed_records": [producer("resent_failed_records"), "--ordered"],
    "resent_stored_record": [producer("resent_stored_record"), "--exactly-once"],
    "dropped_failed_records": [producer("dropped_failed_records"), "--patience=15s"],
    "resent_only_throttled": [producer("resent_only_throttled"), "--patience=15s"],
    "gave_up_silently": [producer("gave_up_silently"), "--patience=15s"],
    "child_before_parent": [consumer("child_before_parent")],
    "processed_out_of_order": [consumer("processed_out_of_order")],
    "checkpoint_before_work": [consumer("checkpoint_before_work"), "--output=-"],
    "saved_fetched_position": [consumer("saved_fetched_position")],
    "skipped_records": [consumer("skipped_records")],
    "not_reached": [consumer("not_reached"), "--patience=30s"],
    "empty_page_as_end": [consumer("empty_page_as_end")],
    "ignored_last_page": [consumer("ignored_last_page")],
    "ignored_next_token": [consumer("ignored_next_token"), "--patience=30s"],
    "repeat_after_restart": [consumer(), "--exactly-once"],
    "processed_twice": [consumer("processed_twice")],
    "not_idempotent": [consumer(), "--idempotent", "--allow=repeat_after_restart"],
    "stale_checkpoint": [program("consumer", "leased.py", "stale_checkpoint"), "--consumers=2"],
}
# A producer that resends concurrently makes both mistakes of order.
ALSO = {"concurrent_puts": {"resent_failed_records"}}

CORRECT = {
    "both": [producer(), "--ordered", "--id=id", consumer()],
    "transactional": [program("consumer", "transactional.py"), f"--output={BILLS}", "--idempotent"],
    "leased": [program("consumer", "leased.py"), "--consumers=2"],
    "stamping": [producer("stamps-each-attempt"), "--ordered", "--id=id"],
    "batch-job": [producer("gives-up-loudly"), "--ordered"],
}


def trial(root, *flags, env=None):
    """Returns its exit status and its result."""
    root.mkdir(exist_ok=True)
    words = [BINARY, "trial", "--up", "--json", *map(str, flags)]
    with (root / "trial.log").open("w") as log:
        options = {"cwd": root, "env": os.environ | (env or {}), "timeout": 1800, "stderr": log}
        done = subprocess.run(words, stdout=subprocess.PIPE, text=True, check=False, **options)
    (root / "result.json").write_text(done.stdout)
    return done.returncode, json.loads(done.stdout)


def found(result):
    return {mistake["name"] for mistake in result["application"]["mistakes"]}


def statuses(result):
    return {each["name"]: each["status"] for each in result["application"]["coverage"]}


def wrong_verdicts(tmp_path, programs, is_right):
    def check(case):
        name, seed = case
        status, result = trial(tmp_path / f"{name}-{seed}", "--seed", seed, *programs[name])
        if "application" not in result or not is_right(name, status, result):
            return [(name, seed, status, result.get("verdict", result))]
        return []

    cases = [(name, seed) for seed in random.sample(range(10**6), SEEDS) for name in programs]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        return [wrong for outcome in pool.map(check, cases) for wrong in outcome]


def test_each_mistake_is_caught_and_named(tmp_path):
    def is_right(name, status, result):
        return status == 1 and {name} <= found(result) <= {name, *ALSO.get(name, ())}

    assert wrong_verdicts(tmp_path, FAULTY, is_right) == []


def test_correct_programs_of_different_styles_pass(tmp_path):
    def is_right(name, status, result):
        untested = {mistake for mistake, it in statuses(result).items() if it == "not_tested"}
        expected = {"both": {"stale_checkpoint"}, "leased": {"resent_stored_record"}}
        return status == 0 and untested <= expected.get(name, untested)

    assert wrong_verdicts(tmp_path, CORRECT, is_right) == []


def test_a_consumer_that_is_slow_to_fetch_is_still_stopped_at_work(tmp_path):
    status, result = trial(tmp_path, consumer("saved_fetched_position"), env={"RESUMES_SLOWLY": "1"})
    assert (status, found(result)) == (1, {"saved_fetched_position"}), result


def test_the_example_of_the_guide_has_its_mistake(tmp_path):
    status, result = trial(tmp_path, f"--consumer={PYTHON} {EXAMPLES / 'billing.py'}")
    assert (status, found(result)) == (1, {"ignored_last_page"}), result
    assert '"label":"records-at-end"' in (tmp_path / result["report"]).read_text()


def test_what_a_kill_hides_from_the_standard_output_is_undecided(tmp_path):
    status, result = trial(tmp_path, program("consumer", "transactional.py"))
    assert (status, found(result)) == (3, {"gap_at_kill"}), result


def test_a_trial_that_could_test_nothing_has_no_verdict(tmp_path):
    status, result = trial(tmp_path, producer("stamps-each-attempt"), "--ordered", "--patience=15s")
    assert (status, found(result)) == (3, set()), result
    assert "--id" in result["verdict"]


def test_a_program_has_its_stream_region_and_port_built_in(tmp_path):
    port = free_ports()
    built_in = f"env -i AWS_ENDPOINT_URL=http://127.0.0.1:{port} AWS_DEFAULT_REGION=eu-west-1"
    built_in += " AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b TRISTREAM_STREAM=orders"
    command = f"--producer={built_in} {PYTHON} {PROGRAMS / 'producer.py'}"

    status, result = trial(tmp_path / "wrong", command, f"--listen={port}", "--patience=5s")
    assert status == 1, result
    assert "found no stream orders in eu-west-1" in result["verdict"]

    flags = [f"--listen={port}", "--stream=orders", "--region=eu-west-1"]
    status, result = trial(tmp_path / "right", command, *flags)
    assert (status, statuses(result)["dropped_failed_records"]) == (0, "tested"), result


def test_an_output_without_ids_is_no_mistake(tmp_path):
    status, result = trial(tmp_path, f"{consumer()} | cut -c 1-6", "--patience=10s")
    assert (status, found(result)) == (3, set()), result
    assert "has no ID of a record" in result["verdict"]


def test_every_process_is_stopped_and_gets_its_time(tmp_path):
    """`timeout` makes a process group, and `setsid` a session."""
    slow = "trap 'sleep 1; touch graceful; exit' TERM; echo $$ > pid; while :; do sleep 0.1; done"
    command = f"--producer=timeout 600 setsid sh -c {shlex.quote(slow)}"
    status, result = trial(tmp_path, command, "--patience=2s")
    assert status == 1, result
    assert (tmp_path / "graceful").exists()
    assert not Path("/proc", (tmp_path / "pid").read_text().strip()).exists()


def test_only_aws_calls_pass_the_witness(tmp_path):
    ask = 'curl -s --noproxy "*" --cacert "$TRISTREAM_KINESIS_CA" -o /dev/null -w "%{http_code} "'
    target = '-H "x-amz-target: Kinesis_20131202.ListStreams" -d {}'
    target += ' -H "content-type: application/x-amz-json-1.1"'
    secure = '"https://$TRISTREAM_KINESIS_HOST:$TRISTREAM_KINESIS_PORT/"'
    calls = [
        '"$AWS_ENDPOINT_URL/admin/v1/faults"',
        f'{target} "$AWS_ENDPOINT_URL"',
        f'{target} --http2-prior-knowledge "$AWS_ENDPOINT_URL"',
        f"{target} --http2 {secure}",
    ]
    script = "; ".join(f"{ask} {call} >> statuses" for call in calls)
    trial(tmp_path, f"--producer={script}")
    assert (tmp_path / "statuses").read_text().split() == ["404", "200", "200", "200"]


def test_no_cluster_outlives_a_trial_that_is_killed(tmp_path):
    def nodes():
        directories = []
        for process in Path("/proc").glob("[0-9]*"):
            try:
                directories.append(str((process / "cwd").readlink()))
            except OSError:
                continue
        return [path for path in directories if path.startswith(f"{tmp_path}/tristream-")]

    words = [BINARY, "trial", "--up", "--producer=touch begun; sleep 100"]
    with subprocess.Popen(words, cwd=tmp_path, env=os.environ | {"TMPDIR": str(tmp_path)}) as child:
        wait("the producer", (tmp_path / "begun").exists)
        assert len(nodes()) >= 4
        child.kill()
    wait("the end of the cluster", lambda: not nodes())


@pytest.fixture
def java(tmp_path):
    """Compiles a source file, and returns the command that runs its class."""
    if not (KIT / "java/.installed").exists():
        pytest.skip("the KCL could not be installed with Java and Maven")
    jars = KIT / "java/target/dependency/*"

    def compiled(source):
        run("javac", "-proc:none", "-cp", jars, "-d", tmp_path, source)
        words = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{tmp_path}:{jars}", source.stem]
        return shlex.join(words)

    return compiled


@pytest.mark.parametrize("retrieval", ["fan-out", "polling"])
def test_the_kcl_example_passes(tmp_path, java, retrieval):
    source = (EXAMPLES / "kcl/src/main/java/Reader.java").read_text()
    if retrieval == "polling":
        client = "configs.kinesisClient()"
        polling = f"new software.amazon.kinesis.retrieval.polling.PollingConfig({client})"
        polled = f"configs.retrievalConfig().retrievalSpecificConfig({polling})"
        source = source.replace("configs.retrievalConfig()", polled)
    (tmp_path / "Reader.java").write_text(source)

    command = java(tmp_path / "Reader.java")
    status, result = trial(tmp_path, f'--consumer={command} "$TRISTREAM_STREAM" billing')
    assert status == 0, result
    calls = (tmp_path / result["report"]).with_name("calls.log").read_text()
    assert ("GetRecords of" if retrieval == "polling" else "SubscribeToShard of") in calls
    assert "saved shardId" in calls


def test_a_kpl_producer_passes(tmp_path, java):
    status, result = trial(tmp_path, f"--producer={java(PROGRAMS / 'Orders.java')}")
    assert (status, statuses(result)["dropped_failed_records"]) == (0, "tested"), result
    assert "data_base64" in (tmp_path / result["report"]).with_name("puts.jsonl").read_text()


def test_a_lambda_handler_that_writes_to_postgresql_passes(tmp_path, postgresql):
    postgresql.sql("CREATE TABLE bills (seq serial, id bigint UNIQUE)")
    database = f"postgres://tristream@127.0.0.1:{postgresql.port}/postgres"
    variables = {"PSQL": str(KIT / "postgresql/bin/psql"), "DATABASE": database}
    variables["PYTHONPATH"] = str(PROGRAMS)

    consume = f'{BINARY} consume "$TRISTREAM_STREAM" --group bills --from trim-horizon'
    flags = [f"--consumer={consume} -- {PYTHON} -m awslambdaric bills.handle", "--idempotent"]
    flags.append('--output="$PSQL" "$DATABASE" -XAtc "SELECT id FROM bills ORDER BY seq"')
    status, result = trial(tmp_path, *flags, env=variables)
    assert (status, statuses(result)["not_idempotent"]) == (0, "tested"), result


def test_async_kinesis_reads_a_child_before_its_parent(tmp_path):
    if not (KIT / "async-kinesis/.installed").exists():
        pytest.skip("async-kinesis could not be installed")

    # The reader stops when its input ends.
    reader = f"{KIT}/async-kinesis/bin/python {HERE.parent}/clients/async-kinesis/reader.py"
    command = f'--consumer=sleep infinity | {reader} "$TRISTREAM_STREAM"'
    status, result = trial(tmp_path, command, "--patience=2m")
    assert (status, "child_before_parent" in found(result)) == (1, True), result
