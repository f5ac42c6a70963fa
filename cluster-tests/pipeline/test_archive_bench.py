"""What the archive costs. CPU times are those of the nodes, without MinIO and the clients."""

import os
import random
import subprocess
import time
from pathlib import Path

import pytest

from archived import MIB, ZONES, Archived
from harness import BINARY, wait

pytestmark = pytest.mark.bench
SIZE = int(os.environ.get("ARCHIVE_MIB", "256"))


def cpu_seconds(c):
    stats = (Path(f"/proc/{c.pid(zone)}/stat").read_text().rpartition(")")[2] for zone in ZONES)
    return sum(int(n) for stat in stats for n in stat.split()[11:13]) / os.sysconf("SC_CLK_TCK")


def json_lines():
    """8 MiB of lines of about 1 KiB, so that none is repeated within a block of an object."""
    draw = random.Random(1).randrange
    item = b'{"sku":"item-%05d","quantity":%d,"price":%d.99,"status":"sent"}'
    items = [item % (draw(10**5), draw(9), draw(10, 99)) for _ in range(16 * 8192)]
    return b"".join(b"[%b]\n" % b",".join(items[n::8192]) for n in range(8192))


def read_seconds(c):
    words = [BINARY, "tail", "orders", "--from", "trim-horizon", "--no-follow", "--raw"]
    begun = time.monotonic()
    subprocess.run(words, env=c.env, stdout=subprocess.DEVNULL, check=True, timeout=900)
    return time.monotonic() - begun


def test_cost_of_puts_and_reads(place, bucket, capsys):
    chunks, figures = [json_lines()] * (SIZE // 8), []
    size = sum(map(len, chunks)) / MIB
    for flags in ([], ["--archive", bucket.url, "--archive-local", "1s"]):
        with Archived(place / str(len(flags)), *flags, shards=4) as c:
            before = cpu_seconds(c)
            c.send(chunks)
            if flags:
                c.cli("backup")
            put = cpu_seconds(c) - before
            if flags:
                c.evict()
                shrunk = size * MIB / c.status()["archive"]["archived_bytes"]
            # This empties the caches of the nodes, but not the page cache.
            c.stop()
            c.start()
            figures.append((put, size / read_seconds(c)))
    (put, read), (archived_put, archived_read) = figures
    with capsys.disabled():
        print(
            f"\n{size:.0f} MiB of JSON records of 1 KiB, which compress {shrunk:.1f} times"
            f"\nputs: {put:.2f} CPU-seconds, with an archive {archived_put:.2f}"
            f" ({archived_put / put:.2f} times)"
            f"\nreads: {read:.0f} MiB/s, from the archive {archived_read:.0f}"
            f" ({archived_read / read:.2f} times)"
        )


def test_memory_and_replacement_with_ten_times_the_data(place, bucket, capsys):
    with Archived(place, "--archive", bucket.url, "--archive-local", "1s", shards=4) as c:
        # The smaller amount then fills the caches too.
        c.restart_with(f"memory_limit_bytes = {1024 * MIB}")
        for times, more, zone in ((1, 1, 1), (10, 9, 2)):
            for _ in range(more):
                c.write(SIZE * MIB)
                wait("the uploads", lambda: c.local() < 256 * MIB)
            c.evict()
            writing, seconds = c.memory("VmHWM"), c.replace(ZONES[zone])
            idle, copied = c.memory(), c.metric("log_bytes_written_total")[zone] / MIB
            read_seconds(c)
            with capsys.disabled():
                print(
                    f"\n{times * SIZE} MiB archived: a start with a replacement takes"
                    f" {seconds:.1f} s and writes {copied:.1f} MiB. A node then has {idle} MiB;"
                    f" its peak is {writing} MiB for the puts and {c.memory('VmHWM')} for the reads"
                )
