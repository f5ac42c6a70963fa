"""Queues under kills, splits and crowds, and through expiry, the archive and the loss of nodes."""

import base64
import collections
import contextlib
import http.client
import itertools
import json
import multiprocessing
import os
import random
import resource
import selectors
import shutil
import signal
import time

import pytest

from archived import QUICK, RECORD, Archived, attempt
from harness import BINARY, Cluster, Process, answers, fetch, lines, wait
from queues import Queue, call, connect, entries, numbers, on_demand, send, summary
from test_servers import kill_node

RECORDS = int(os.environ.get("QUEUE_RECORDS", "1500"))
POISON = [RECORDS // 10 * n for n in range(10)]
VISIBILITY = 3
DEAD = "dead_letter_queue"


def receiver(urls, arn, path):
    """Abandons some records, hands poison back, and notes everything before it acts."""
    parent, log = os.getppid(), os.open(path, os.O_WRONLY | os.O_CREAT)

    def note(kind, records, *times):
        rows = ([kind, it["n"], it["ReceiveCount"], *times] for it in records)
        os.write(log, "".join(json.dumps(row) + "\n" for row in rows).encode())

    def work(node):
        sent = time.monotonic()
        got = call(node, "ReceiveQueueRecords", QueueARN=arn, WaitTimeSeconds=1)["QueueRecords"]
        got = [it | {"n": int(base64.b64decode(it["Data"]))} for it in got]
        note("received", got, sent, time.monotonic())
        time.sleep(random.random() / 5)
        if poison := [it for it in got if it["n"] in POISON]:
            back = entries(poison, VisibilityTimeoutSeconds=0)
            call(node, "UpdateQueueRecordsVisibility", QueueARN=arn, Entries=back)
        if done := [
            it
            for it in got
            if it not in poison and random.random() > 0.05 * (it["ReceiveCount"] == 1)
        ]:
            note("processed", done)
            acked = call(node, "AcknowledgeQueueRecords", QueueARN=arn, Entries=entries(done))[
                "Successful"
            ]
            note("acked", [it for it in done if entries([it])[0] in acked], time.monotonic())

    node = connect(random.choice(urls))
    while os.getppid() == parent:
        try:
            work(node)
        except (OSError, http.client.HTTPException, KeyError):
            time.sleep(0.1)
            node = connect(random.choice(urls))


def test_twenty_receivers_finish_while_they_and_the_nodes_are_killed_and_shards_split(root):
    with (
        Cluster(root / "receivers", "--no-worker", "--respawn", "--quotas=off") as c,
        contextlib.ExitStack() as stack,
    ):
        q, names = Queue(c.kinesis, "work", seconds=VISIBILITY, receives=12), itertools.count()
        c.cli("stream", "account", "--commitment", "on")

        def start():
            arguments = c.urls, q.arn, c.root / f"{next(names)}.notes"
            process = multiprocessing.get_context("fork").Process(target=receiver, args=arguments)
            process.start()
            stack.callback(process.kill)
            return process

        receivers, rounds = [start() for _ in range(20)], max(3, RECORDS // 5000)
        for turn in range(rounds):
            shards = summary(c.kinesis, "work")["OpenShardCount"]
            c.kinesis.update_stream_warm_throughput(
                StreamName="work", WarmThroughputMiBps=shards + 1
            )
            c.put("work", range(turn, RECORDS, rounds))
            for at in random.sample(range(20), 5):
                receivers[at].kill()
                receivers[at] = start()
            kill_node(c, leader(c) if turn % 2 == 0 else None)

            def has_split(before=shards):
                now = summary(c.kinesis, "work")
                return now["OpenShardCount"] > before and now["StreamStatus"] == "ACTIVE"

            wait("a split", has_split)
        q.has(c, 0, 0, 10, seconds=60 + RECORDS // 100)
        assert numbers(q.take(10, DEAD)) == POISON and all(it.is_alive() for it in receivers)

    notes = collections.defaultdict(lambda: collections.defaultdict(list))
    for kind, n, *rest in (json.loads(it) for file in c.root.glob("*.notes") for it in lines(file)):
        notes[kind][n].append(rest)
    assert set(notes["processed"]) == set(range(RECORDS)) - set(POISON)
    repeats = 0
    for n, deliveries in notes["received"].items():
        for (count, sent, _), (later, _, got) in itertools.pairwise(sorted(deliveries)):
            assert count < later <= 12, f"{n} has a wrong count: {deliveries}"
            assert n in POISON or got > sent + VISIBILITY, f"{n} returned early: {deliveries}"
            repeats += n not in POISON
        for count, acked in notes["acked"][n]:
            # Its deadline must have passed before the acknowledgment did.
            due = next(it[1] for it in deliveries if it[0] == count) + VISIBILITY
            later = [sent for number, sent, _ in deliveries if number > count]
            assert all(max(sent, due) < acked for sent in later), (
                f"{n} returned after {acked}: {deliveries}"
            )
    assert repeats
    print(
        f"{RECORDS} records, {repeats} repeated; {rounds} node kills and splits, {5 * rounds} receiver kills"
    )


def leader(c):
    """The node that serves the queues."""

    def exporters():
        return [n for n in range(3) if "tristream_queue_full{" in fetch(f"{c.urls[n]}/metrics")]

    return wait("the metrics of queues", exporters)[0]


def test_waiting_receivers_neither_starve_puts_nor_hold_up_a_stop(root):
    files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    # As many as a node has slots for other requests.
    admitted = 1024

    class Limited(Cluster):
        def spawn(self, name, *words):
            words = ["prlimit", f"--nofile={4 * admitted}", BINARY, *words]
            return Process(words, self.root / f"{name}.log", cwd=self.root, env=self.env)

    with Limited(root / "crowd", "--no-worker") as c, contextlib.ExitStack() as stack:
        q, crowd = Queue(c.kinesis, "idle"), stack.enter_context(selectors.DefaultSelector())
        c.stream("busy")
        node = leader(c)
        for _ in range(admitted + 1):
            connection = stack.enter_context(contextlib.closing(connect(c.urls[node])))
            send(connection, "ReceiveQueueRecords", {"QueueARN": q.arn, "WaitTimeSeconds": 20})
            crowd.register(connection.sock, selectors.EVENT_READ, connection)

        def response():
            return crowd.unregister(crowd.select(60)[0][0].fd).data.getresponse()

        refused = response()
        assert b"ThrottlingException" in refused.read() and refused.will_close
        put = call(connect(c.urls[node]), "PutRecord", StreamName="busy", PartitionKey="k", Data="")
        assert "SequenceNumber" in put and not crowd.select(0)
        os.kill(int((c.data / f"az-{'abc'[node]}/node.pid").read_text()), signal.SIGTERM)
        assert b"The node is stopping" in response().read()


def mixed(c):
    """A queue with 2 acknowledged records, 1 dead letter, 2 records in flight and 3 waiting."""
    q = Queue(c.kinesis, "mixed", receives=1)
    c.cli("stream", "settings", q.name, "--retention", "365d")
    q.put(range(5))
    got = sorted(q.take(5), key=lambda it: it["Data"])
    assert not q.ack(got[:2]) and not q.release(got[2:3])
    q.put(range(5, 8))
    q.has(c, 3, 2, 1)
    return q, got[3:]


def goes_on(c, q):
    q.api = c.kinesis
    q.has(c, 3, 2, 1)
    c.put(q.name, [8])
    assert numbers(q.take(4)) == [5, 6, 7, 8] and numbers(q.take(1, DEAD)) == [2]
    q.has(c, 0, 6, 1)


def test_a_queue_survives_a_replaced_node_a_recovery_and_a_restore(root):
    with Cluster(root / "losses", "--no-worker") as c:
        q, in_flight = mixed(c)
        c.cli("backup", c.root / "backup")

        def lose(*zones):
            c.__exit__()
            for zone in zones:
                shutil.rmtree(c.data / zone)
            c.up.start()
            wait("the nodes", lambda: all(answers(f"{url}/healthz") for url in c.urls))

        def whole():
            wait("all replicas", lambda: all(answers(f"{url}/readyz?whole") for url in c.urls), 120)

        lose("az-a")
        whole()
        # Only the copy on the new node survives this.
        lose("az-b", "az-c")
        recover = "recover", "az-b", "az-c"
        wait("the survivor", lambda: attempt(*recover, "--dry-run", cwd=c.root, env=c.env)[0])
        c.cli(*recover, "--yes")
        whole()
        goes_on(c, q)
        assert not q.ack(in_flight)
        q.has(c, 0, 4, 1)
    c.cli("restore", c.root / "backup", "--data-dir", root / "restored-queue/tristream-data")
    with Cluster(root / "restored-queue", "--no-worker") as restored:
        goes_on(restored, q)
        assert len(q.ack(in_flight)) == 2


def test_records_expire_in_every_state(root):
    with Cluster(root / "expiry", "--no-worker", "--retention-override", "1s") as c:
        q, _ = mixed(c)
        c.cli("stream", "settings", q.name, "--retention", "1d")
        q.has(c, 0, 0, 0)
        assert q.shown(c)["expired"] == 6
        c.cli("stream", "settings", q.name, "--retention", "365d")
        q.put([8])
        assert numbers(q.take(1)) == [8]


def test_records_in_every_state_come_from_the_archive(root):
    with Archived(root / "queue-archive", "--archive", root / "queue-objects", *QUICK) as c:
        q = Queue(c.kinesis, "archived")
        c.send([b"%d" % n + b" " * 2 * RECORD + b"\n" for n in range(6)], stream=q.name)
        assert not q.release(q.take(6)[:2]) and not q.release(dead := q.take(1))
        c.evict()
        c.stop()
        c.start()
        assert numbers(q.take(1, DEAD)) == numbers(dead) and q.take(1)[0]["ReceiveCount"] == 2
        assert numbers(Queue(c.kinesis, "replay", q.stream).take(6)) == list(range(6))


@pytest.mark.bench
@pytest.mark.parametrize("backlog", [100_000, 1_000_000])
def test_memory_with_a_backlog(place, backlog):
    with Archived(place, "--quotas=off") as c:
        stream = on_demand(c.kinesis, "work")
        c.send((b"%1000d\n" % n for n in range(backlog)), stream="work")
        filled = c.memory()
        # This empties the caches that the puts have filled.
        c.stop()
        c.start()
        q, received, peak = Queue(c.kinesis, "work", stream), 0, 0
        with contextlib.closing(connect(c.urls[0])) as node:
            while received < 50_000:
                got = call(node, "ReceiveQueueRecords", QueueARN=q.arn)["QueueRecords"]
                done = call(node, "AcknowledgeQueueRecords", QueueARN=q.arn, Entries=entries(got))
                received, peak = received + len(done["Successful"]), max(peak, c.memory())
        q.has(c, backlog - received, 0, 0)
        print(f"{backlog} records: {filled} MiB after the puts, {peak} MiB while receiving")
