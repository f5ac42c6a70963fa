"""Real destinations, OpenTofu, and the whole pipeline under kills."""

import base64
import contextlib
import itertools
import json
import os
import random
import shutil
import signal
import threading
import time
from collections import Counter

import pytest

from harness import (
    HERE,
    Cluster,
    all_but,
    answers,
    fetch,
    ns,
    numbered,
    parse,
    run,
    to_database,
    to_s3,
    to_search,
    wait,
)

pytestmark = pytest.mark.servers


def create_index(opensearch, name):
    fields = {"n": {"type": "integer"}, "key": {"type": "keyword"}}
    index = {"settings": {"max_result_window": 10**6}, "mappings": {"properties": fields}}
    fetch(f"{opensearch.url}/{name}", index, "PUT")


def documents(opensearch, index):
    fetch(f"{opensearch.url}/{index}/_refresh", method="POST")
    count = json.loads(fetch(f"{opensearch.url}/{index}/_count"))["count"]
    found = json.loads(fetch(f"{opensearch.url}/{index}/_search", {"size": count}))
    return [hit["_source"] for hit in found["hits"]["hits"]]


def deliver_with_poison(c, name, destination, prefix):
    group = c.deliver(name, destination)
    c.put(name, [{"n": "poison"} if n == 6_543 else {"n": n} for n in range(10_000)])
    c.counts(group, delivered=9_999, set_aside=1)
    (error,) = c.rows(name, 1, prefix)
    assert b"poison" in base64.b64decode(error["rawData"]) and error["errorMessage"]


def test_s3(c, minio):
    c.allow(minio.bucket("remote"))
    group = c.deliver("remote", to_s3("remote", Prefix="a b+ü=/"))
    c.put("remote", numbered(1000))
    c.counts(group, delivered=1000)
    assert ns(parse(minio.text("remote"))) == list(range(1000))
    assert minio.api.list_objects_v2(Bucket="remote")["Contents"][0]["Key"].startswith("a b+ü=/")
    assert not c.objects("remote")


def test_opensearch(c, opensearch):
    c.allow(opensearch.section)
    create_index(opensearch, "events")
    destination = to_search("search", "events", IndexRotationPeriod="NoRotation")
    deliver_with_poison(c, "search", destination, "AmazonOpenSearchService-failed/")
    assert ns(documents(opensearch, "events")) == all_but(10_000, 6_543)

    settings = {"ClusterEndpoint": opensearch.url, "IndexRotationPeriod": "OneDay"}
    group = c.deliver("elastic", to_search("elastic", "daily", "Elasticsearch", **settings))
    c.put("elastic", [*numbered(5), "not JSON"])
    c.counts(group, delivered=5, set_aside=1)
    assert ns(documents(opensearch, "daily-2*")) == list(range(5))
    assert len(c.rows("elastic", 1, "elasticsearch-failed/")) == 1


def test_s3_with_object_lock(c, minio):
    c.allow(minio.bucket("locked", ObjectLockEnabledForBucket=True))
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    minio.api.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
    group = c.deliver("locked", to_s3("locked", Prefix="100%/a%20b/#?*~[]/"))
    c.put("locked", numbered(1))
    c.counts(group, delivered=1)
    (version,) = minio.api.list_object_versions(Bucket="locked")["Versions"]
    assert version["Key"].startswith("100%/a%20b/#?*~[]/")


def test_opensearch_errors_of_an_alias_a_pipeline_and_size(c, opensearch):
    def call(path, body):
        fetch(f"{opensearch.url}/{path}", body, "PUT")

    def blocked_by(text):
        job = c.job(group, text, lambda job: text in str(job.get("last_error")))
        assert job["set_aside"] == 0

    c.allow(opensearch.section.replace("urls.search", "urls.aliased"))
    call("piped-1", {"aliases": {"piped": {"is_write_index": False}}})
    settings = {"ClusterEndpoint": opensearch.url, "IndexRotationPeriod": "NoRotation"}
    group = c.deliver("piped", to_search("piped", "piped", **settings))
    c.put("piped", numbered(10))
    blocked_by("no write index")
    alias = {"piped": {"is_write_index": True}}
    call("piped-2", {"aliases": alias, "settings": {"default_pipeline": "check"}})
    blocked_by("pipeline with id [check]")
    steps = [{"fail": {"if": "ctx.n == 3", "message": "three"}}, {"drop": {"if": "ctx.n == 4"}}]
    steps.append({"script": {"source": "ctx.m = 1 / (ctx.n - 5)"}})
    call("_ingest/pipeline/check", {"processors": steps})
    c.counts(group, delivered=8, set_aside=2)
    c.put("piped", [{"n": 10, "text": "x" * 600_000}, {"n": 11}])
    c.counts(group, delivered=9, set_aside=3)
    assert ns(documents(opensearch, "piped")) == all_but(12, 3, 4, 5, 10)


def test_postgresql(c, postgresql):
    postgresql.sql("CREATE TABLE events (n int); CREATE TABLE pairs (n int, city text)")
    c.allow(postgresql.section)
    deliver_with_poison(c, "loaded", to_database("loaded", "events"), "redshift-failed/")
    assert sorted(map(int, postgresql.sql("SELECT n FROM events"))) == all_but(10_000, 6_543)

    for name, record, copy in [
        ("csv", '"a,b",1', {"CopyOptions": "CSV", "DataTableColumns": "city,n"}),
        ("delimited", "2;Oslo", {"CopyOptions": "DELIMITER ';'"}),
        ("anycase", {"N": 3, "City": "'); --\\"}, {"CopyOptions": "JSON 'auto ignorecase'"}),
    ]:
        group = c.deliver(name, to_database(name, "pairs", **copy))
        c.put(name, [record])
        c.counts(group, delivered=1)
    assert postgresql.sql("SELECT * FROM pairs ORDER BY n") == ["1|a,b", "2|Oslo", "3|'); --\\"]
    assert "password-of" not in str(c.firehose.describe_delivery_stream(DeliveryStreamName="csv"))


def test_a_batch_that_is_written_but_not_committed_is_not_written_again(
    root, minio, opensearch, postgresql
):
    def block_index(is_blocked):
        fetch(f"{opensearch.url}/again/_settings", {"index.blocks.write": is_blocked}, "PUT")

    def signal_majority(number):
        for zone in "ab":
            os.kill(int((c.data / f"az-{zone}/node.pid").read_text()), number)

    def found():
        places = [parse(minio.text("again")), documents(opensearch, "again")]
        places.append(map(json.loads, postgresql.sql("SELECT row_to_json(again) FROM again")))
        return [ns(rows) for rows in places]

    with Cluster(root / "again", "--no-worker") as c, c.worker("again") as worker:
        create_index(opensearch, "again")
        c.allow(minio.bucket("again"), opensearch.section, postgresql.section)
        minio.api.delete_bucket(Bucket="again")
        block_index(True)
        search = to_search("errors", "again", IndexRotationPeriod="NoRotation")
        destinations = [to_s3("again"), search, to_database("errors", "again")]
        groups = [c.deliver(f"again{n}", it, "again") for n, it in enumerate(destinations)]
        c.put("again", numbered(1))
        for group in groups:
            c.job(group, "to be blocked", lambda job: job["state"] == "blocked")

        # Without a majority, the worker can write its batches but cannot commit them.
        signal_majority(signal.SIGSTOP)
        try:
            minio.bucket("again")
            block_index(False)
            postgresql.sql("CREATE TABLE again (n int)")
            wait("the first attempts", lambda: found() == [[0]] * 3)
            worker.kill()
        finally:
            signal_majority(signal.SIGCONT)
        worker.start()
        for group in groups:
            c.counts(group, delivered=1, state="running")
        assert found() == [[0]] * 3


def test_opentofu(c, opentofu):
    work = c.root / "tofu"
    work.mkdir()
    shutil.copy(HERE / "main.tf", work)
    # OpenTofu must contact no registry and no update service.
    mirror = f'filesystem_mirror {{ path = "{opentofu}/plugins" }}'
    (work / "tofurc").write_text(f"provider_installation {{\n{mirror}\n}}\n")
    env = {**c.env, "TF_CLI_CONFIG_FILE": f"{work}/tofurc", "CHECKPOINT_DISABLE": "1"}
    env.update(TF_INPUT="0", TF_CLI_ARGS="-no-color")

    def tofu(*words):
        run(opentofu / "bin/tofu", *words, cwd=work, env=env, seconds=300)

    tofu("init")
    for stage in (1, 2):
        env["TF_VAR_stage"] = str(stage)
        tofu("apply", "-auto-approve")
        tofu("plan", "-detailed-exitcode")
    c.put("tofu", numbered(5))
    assert ns(c.rows("tofu", 5, "stage2/")) == ns(c.handled("tofu", 5)) == list(range(5))
    tofu("destroy", "-auto-approve")
    assert "tofu" not in c.firehose.list_delivery_streams(Limit=100)["DeliveryStreamNames"]
    mappings = c.functions.list_event_source_mappings()["EventSourceMappings"]
    assert c.arn("tofu") not in [mapping["EventSourceArn"] for mapping in mappings]


class Logs(threading.Thread):
    """Writes about 100 lines a second to each key's log, and rotates it 50 times a minute."""

    def __init__(self, folder, keys):
        super().__init__(daemon=True)
        self.folder, self.keys, self.stop = folder, keys, threading.Event()
        self.lines = self.rotations = 0

    def run(self):
        began = time.monotonic()
        while not self.stop.wait(0.05):
            rotate = time.monotonic() - began > 1.2 * (self.rotations + 1)
            for key in self.keys:
                log = self.folder / f"{key}.jsonl"
                with log.open("a") as file:
                    for n in range(self.lines, self.lines + 5):
                        file.write(json.dumps({"key": key, "n": n}) + "\n")
                if rotate:
                    log.rename(f"{log}.{self.rotations}")
            self.lines += 5
            self.rotations += rotate


def reshard(c):
    shards = c.kinesis.list_shards(StreamName="chaos", ShardFilter={"Type": "AT_LATEST"})["Shards"]
    shards.sort(key=lambda shard: int(shard["HashKeyRange"]["StartingHashKey"]))
    ids = [shard["ShardId"] for shard in shards]
    if len(ids) > 2:
        at = random.randrange(len(ids) - 1)
        c.cli("stream", "merge", "chaos", ids[at], ids[at + 1])
    else:
        c.cli("stream", "split", "chaos", random.choice(ids))


def kill_node(c, node=None):
    node = random.randrange(3) if node is None else node
    file = c.data / f"az-{'abc'[node]}/node.pid"
    pid = file.read_text()
    os.kill(int(pid), signal.SIGKILL)

    def is_back():
        with contextlib.suppress(FileNotFoundError):
            return file.read_text() not in ("", pid) and answers(f"{c.urls[node]}/readyz")

    wait("the node to return", is_back, 120)


def test_chaos(root, minio, opensearch, postgresql, request, capsys):
    keys, done = ["ash", "birch", "cedar"], Counter()
    create_index(opensearch, "chaos")
    postgresql.sql("CREATE TABLE chaos (key text, n int)")
    with contextlib.ExitStack() as stack:
        own = stack.enter_context
        c = own(Cluster(root / "chaos", "--no-worker", "--respawn", "--quotas", "off"))
        workers = [own(c.worker(f"worker-{n}")) for n in range(2)]
        handler = c.function("handle", "handle")
        c.allow(minio.bucket("chaos"), opensearch.section, postgresql.section, handler)
        c.stream("chaos", 2)
        search = to_search("errors", "chaos", IndexRotationPeriod="NoRotation")
        groups = [
            c.deliver("s3", to_s3("chaos"), "chaos"),
            c.deliver("search", search, "chaos"),
            c.deliver("database", to_database("errors", "chaos"), "chaos"),
            c.map("chaos", "handle"),
        ]
        agents = []
        for key in keys:
            words = [f"{c.root}/{key}.jsonl*", "--state", key, "--from", "start", "--key", key]
            agents.append(own(c.spawn(f"agent-{key}", "agent", "chaos", *words)))
        troubles = [
            ("worker kills", lambda: random.choice(workers).restart()),
            ("agent kills", lambda: random.choice(agents).restart()),
            ("reshards", lambda: reshard(c)),
            ("worker kills", lambda: random.choice(workers).restart()),
            ("node kills", lambda: kill_node(c)),
        ]
        logs = Logs(c.root, keys)
        logs.start()
        stack.callback(logs.stop.set)
        end = time.monotonic() + request.config.getoption("seconds")
        for name, trouble in itertools.cycle(troubles):
            if time.monotonic() > end and len(done) == 4:
                break
            time.sleep(random.uniform(0.3, 1.5))
            trouble()
            done[name] += 1
        logs.stop.set()
        logs.join()
        expected = Counter((key, n) for key in keys for n in range(logs.lines))
        done.update({"rotations of each log": logs.rotations, "lines": len(expected)})
        with capsys.disabled():
            print("\nchaos:", ", ".join(f"{count} {name}" for name, count in done.items()))

        def is_drained():
            time.sleep(1)
            assert all(process.is_alive() for process in workers + agents)
            return all(g["lag_ms"] == g["unknown_shards"] == 0 for g in map(c.group, groups))

        def count(rows):
            return Counter((row["key"], row["n"]) for row in rows)

        with contextlib.suppress(pytest.fail.Exception):
            # The comparisons below say more than a timeout would.
            wait("the agents", lambda: count(c.read("chaos")) >= expected, 120)
            wait("the jobs", is_drained, 180)
        table = postgresql.sql("SELECT row_to_json(chaos) FROM chaos")
        faults = []
        for place, rows in {
            "the stream": c.read("chaos"),
            "S3": parse(minio.text("chaos")),
            "OpenSearch": documents(opensearch, "chaos"),
            "PostgreSQL": map(json.loads, table),
        }.items():
            found = count(rows)
            for fault, wrong in [("lacks", expected - found), ("repeats", found - expected)]:
                if wrong:
                    faults.append(f"{place} {fault} {len(wrong)} lines: {sorted(wrong)[:5]}")
        assert not faults, "\n".join([*faults, c.cli("status")])
        sightings = count(c.handled("chaos"))
        for key in keys:
            assert [n for seen, n in sightings if seen == key] == list(range(logs.lines)), key
        assert not c.objects("errors")
