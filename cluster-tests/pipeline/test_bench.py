"""The cost of a delivery to a directory."""

import os
import re
from pathlib import Path

import pytest

from harness import Cluster, s3, wait

MIB = 1 << 20
TOTAL = 1024 * MIB


@pytest.mark.bench
def test_delivery_to_a_directory(root, capsys):
    with Cluster(root / "bench", "--no-worker") as c, c.worker("worker") as worker:
        c.allow()
        c.stream("bench", 4)
        settings = s3("bench", BufferingHints={"SizeInMBs": 5, "IntervalInSeconds": 5})
        c.deliver("bench", {"ExtendedS3DestinationConfiguration": settings})
        worker.kill()
        for _ in range(TOTAL // (64 * MIB)):
            c.put("bench", (os.urandom(512).hex() for _ in range(64 * 1024)))
        worker.start()
        proc = Path(f"/proc/{worker.child.pid}")

        def delivered():
            files = (c.buckets / "bench").glob("[0-9]*/*/*/*/bench-*")
            return worker.is_alive() and sum(file.stat().st_size for file in files)

        for goal in (TOTAL // 4, TOTAL):
            wait(f"{goal} bytes", lambda goal=goal: delivered() >= goal, 900)
            ticks = sum(map(int, (proc / "stat").read_text().rpartition(")")[2].split()[11:13]))
            seconds, megabytes = ticks / os.sysconf("SC_CLK_TCK"), delivered() / 1e6
            peak = int(re.search(r"VmHWM:\s*(\d+)", (proc / "status").read_text())[1]) // 1024
            with capsys.disabled():
                print(
                    f"\n{megabytes:.0f} MB in {seconds:.2f} CPU-seconds of the worker:"
                    f" {megabytes / seconds:.0f} MB per CPU-second, peak memory {peak} MiB"
                )
        assert delivered() == TOTAL
