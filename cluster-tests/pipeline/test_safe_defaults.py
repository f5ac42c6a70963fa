"""A restored cluster delivers nothing by itself, and a query has all records or fails."""

import os
import signal
import time

from harness import Cluster, to_s3, wait


def test_restored_jobs_are_paused_until_they_are_resumed(place):
    with Cluster(place / "old") as old:
        group = old.deliver("orders", to_s3("live"))
        old.put("orders", [{"n": 1}])
        old.rows("live", 1)
        old.cli("backup", place / "backup")
    old.cli("restore", place / "backup", "--data-dir", place / "new/tristream-data")

    for _ in ("start", "restart"):
        with Cluster(place / "new") as new:
            new.put("orders", [{"n": 2}])
            # A job that was created after the restore runs, so the worker is ready.
            name = f"fresh{time.monotonic_ns()}"
            new.deliver(name, to_s3(name))
            new.put(name, [{"n": 3}])
            new.rows(name, 1)
            assert new.objects("live") == {}
            new.job(group, "paused", lambda job: job["state"] == "paused")
        new.up.log.unlink()

    with Cluster(place / "new") as new:
        new.cli("group", "resume")
        wait("the delivery", lambda: b'"n": 2' in b"".join(new.objects("live").values()))


def test_a_query_without_a_quorum_fails_unless_it_may_be_stale(place):
    with Cluster(place, "--no-worker") as c:
        c.stream("orders")
        c.put("orders", [{"n": 1}])
        query = ["sql", "orders", "SELECT count(*) AS n FROM records", "--json"]
        wait("all replicas", lambda: '"n":1' in c.cli(*query))
        for zone in ("az-a", "az-b"):
            os.kill(int((c.data / zone / "node.pid").read_text()), signal.SIGKILL)
        wait("the loss of the quorum", lambda: c.spawn("query", *query).child.wait(60))
        assert "--allow-stale" in (place / "query.log").read_text()

        assert '"n":1' in c.cli(*query, "--allow-stale")
