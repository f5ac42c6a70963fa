"""`tristream trial` finds each mistake, passes correct programs, and leaves nothing behind.

TRIAL_SEEDS=10 runs each program with ten seeds instead of one.
"""

import json
import os
import random
import shlex
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.etree import ElementTree

import pytest

from harness import BINARY, HERE, KIT, Cluster, run, wait

pytestmark = pytest.mark.trial

MISTAKES = [
    "concurrent_puts",
    "resent_failed_records",
    "resent_stored_record",
    "dropped_failed_records",
    "child_before_parent",
    "processed_out_of_order",
    "checkpoint_before_work",
    "skipped_records",
    "not_reached",
    "repeat_after_restart",
    "processed_twice",
]
VARIANTS = [
    "child_before_parent/adjacent",
    "child_before_parent/rarely-lists",
    "not_reached/lists-once",
]
APPLICANT = shlex.join([sys.executable, str(HERE / "applicant.py")])
ORDERS = shlex.join([sys.executable, str(HERE.parents[1] / "docs/examples/orders.py")])
OK_LINE = {"at_ms": 1, "by": "p", "event": "ok", "record": 1, "shard": "", "sequence_number": ""}
OK_WITHOUT_SHARD = f"echo '{json.dumps(OK_LINE)}' >> \"$TRISTREAM_HISTORY\""
SEEDS = int(os.environ.get("TRIAL_SEEDS", "1"))
# Trials mostly wait.
AT_ONCE = 4


@pytest.fixture
def own(tmp_path):
    with Cluster(tmp_path, "--enable-faults", "--no-worker") as cluster:
        yield cluster


def programs(program, mistake=""):
    return [f"--{role}={program} {role} {mistake}" for role in ("producer", "consumer")]


def trial(cluster, *flags):
    words = [BINARY, "trial", "--json", *map(str, flags)]
    options = {"cwd": cluster.root, "env": cluster.env, "timeout": 900}
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    return done.returncode, json.loads(done.stdout)


def found(result):
    return [mistake["name"] for mistake in result["application"]["mistakes"]]


def statuses(result):
    return {each["name"]: each["status"] for each in result["application"]["coverage"]}


def processes_of(cluster):
    """Every process of a program has the trial's directory in its environment."""
    mark = f"TRISTREAM_STATE={cluster.root}".encode()
    pids = []
    for environ in Path("/proc").glob("[0-9]*/environ"):
        try:
            pids += [environ.parent.name] if mark in environ.read_bytes() else []
        except OSError:
            continue
    return pids


def test_each_mistake_is_found_and_a_correct_program_passes(tmp_path):
    def check(case):
        variant, seed = case
        mistake = variant.split("/")[0]
        flags = ["--seed", seed, *programs(APPLICANT, variant)]
        if mistake in ("none", "repeat_after_restart", "processed_twice"):
            flags.append("--exactly-once")
        if mistake == "not_reached":
            flags.append("--patience=30s")
        root = tmp_path / f"{variant.replace('/', '-')}-{seed}"
        with Cluster(root, "--enable-faults", "--no-worker") as cluster:
            status, result = trial(cluster, *flags)
            assert not processes_of(cluster)
            assert cluster.cli("stream", "list", "--json").count("ACTIVE") == 0

        if mistake == "none":
            assert status == 0, (seed, result)
            assert {statuses(result)[name] for name in MISTAKES} == {"tested"}, (seed, result)
        else:
            assert (status, mistake in found(result)) == (1, True), (variant, seed, result)

    seeds = random.sample(range(10**6), SEEDS)
    cases = [(variant, seed) for seed in seeds for variant in ["none", *MISTAKES, *VARIANTS]]
    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(check, cases))


def test_a_kcl_application_passes(tmp_path):
    if not (KIT / "java/.installed").exists():
        pytest.skip("the KCL could not be installed with Java and Maven")
    jars = KIT / "java/target/dependency/*"
    run("javac", "-proc:none", "-cp", jars, "-d", tmp_path, HERE / "Applicant.java")
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{tmp_path}:{jars}", "Applicant"]

    def check(seed):
        flags = [f"--producer={APPLICANT} producer", f"--consumer={shlex.join(java)}"]
        with Cluster(tmp_path / str(seed), "--enable-faults", "--no-worker") as cluster:
            status, result = trial(cluster, "--seed", seed, *flags)
        assert status == 0, (seed, result)
        assert statuses(result)["child_before_parent"] == "tested", (seed, result)

    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(check, random.sample(range(10**6), SEEDS)))


def test_the_example_passes_on_a_secured_cluster(tmp_path):
    with Cluster(tmp_path, "--enable-faults", "--no-worker", "--secure") as cluster:
        secrets = ["--secrets", cluster.data / "secrets"]
        flags = [*programs(ORDERS), *secrets, "--exactly-once", "--junit=o.xml"]
        status, result = trial(cluster, *flags)
    assert status == 0, result
    assert (tmp_path / result["report"]).parent.stat().st_mode & 0o077 == 0

    suite = ElementTree.parse(tmp_path / "o.xml").find("testsuite")
    assert (suite.get("failures"), suite.get("errors")) == ("0", "0")
    assert set(MISTAKES) < {case.get("name") for case in suite}


def test_a_repeat_after_a_restart_is_allowed_by_default(own):
    status, result = trial(own, *programs(APPLICANT, "repeat_after_restart"))
    assert (status, statuses(result)["repeat_after_restart"]) == (0, "allowed"), result


def test_a_consumer_may_return_to_its_checkpoint_after_an_error(own):
    status, result = trial(own, *programs(APPLICANT, "processed_twice"))
    assert (status, statuses(result)["processed_twice"]) == (0, "allowed"), result


def test_copies_that_the_lines_do_not_show_are_explained_by_the_calls(own):
    status, result = trial(own, f"--producer={APPLICANT} producer silent-copies")
    rulings = {case["promise"]: case["ruling"] for case in result["promises"]}
    assert (status, rulings["nothing_stored_twice"]) == (0, "held"), result
    assert result["foreign"] > 0
    assert "--all-puts" not in json.dumps(result)


def test_several_consumers_that_do_not_share_the_work_are_judged_apart(own):
    consumer = f'mkdir -p "$TRISTREAM_BY"; TRISTREAM_STATE=$TRISTREAM_BY {APPLICANT} consumer'
    flags = [f"--producer={APPLICANT} producer", f"--consumer={consumer}", "--consumers=2"]
    status, result = trial(own, *flags)
    assert status == 0, result
    assert len(list(own.root.glob("trial-*/consumer-?.jsonl"))) == 2


def test_programs_that_run_elsewhere_are_provoked_but_not_killed(own):
    own.stream("orders")
    started = []
    try:
        for role in ("producer", "consumer"):
            (own.root / role).touch()
            variables = {"TRISTREAM_HISTORY": role, "TRISTREAM_BY": role}
            variables |= {"TRISTREAM_STREAM": "orders", "TRISTREAM_STATE": str(own.root)}
            words = [*shlex.split(APPLICANT), role, "child_before_parent"]
            started.append(subprocess.Popen(words, cwd=own.root, env=own.env | variables))

        status, result = trial(own, "--stream=orders", "--history=producer", "--history=consumer")
        assert (status, found(result)) == (1, ["child_before_parent"]), result
        assert statuses(result)["skipped_records"] == "not_tested"
        assert [process.poll() for process in started] == [None, None]
        assert "orders" in own.cli("stream", "list")
    finally:
        for process in started:
            process.kill()
            process.wait()


def test_a_program_that_ends_or_writes_nonsense_does_not_pass(own):
    producer = f"--producer={APPLICANT} producer"
    for flags, expected, words in [
        ([producer, "--consumer=echo no database >&2; exit 7"], 1, "no database"),
        ([producer, "--consumer=sleep 100", "--patience=3s"], 1, "--patience"),
        (["--producer=sleep 100", "--patience=1s"], 1, "stored no new record"),
        ([f"--producer={OK_WITHOUT_SHARD}; sleep 100"], 2, "ErrorCode"),
        ([producer, "--consumer=true"], 3, "must run until it is stopped"),
        (["--producer=true"], 3, "without a put"),
        (['--producer=echo nonsense >> "$TRISTREAM_HISTORY"; sleep 100'], 2, "producer.jsonl:1"),
    ]:
        status, result = trial(own, *flags)
        assert (status, words in json.dumps(result)) == (expected, True), result
        assert not processes_of(own)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_no_process_outlives_a_trial_that_is_ended(own, number):
    stubborn = "--producer=trap '' TERM; sleep 100 & sleep 100"
    running = own.spawn("trial", "trial", stubborn)
    wait("the producer", lambda: len(processes_of(own)) >= 3)

    running.child.send_signal(number)
    assert running.child.wait(60) == (130 if number == signal.SIGINT else -number)
    wait("the end of the producer", lambda: not processes_of(own))
