"""What the archive costs. CPU times are those of the nodes, without MinIO and the clients."""

import itertools
import os
import random
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from archived import MIB, ZONES, Archived
from harness import BINARY, client, wait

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


def replay(c, nodes, limit):
    """Reads 100 shards at once. Returns the numbers of the records, and the retried calls."""
    readers = [client("kinesis", c.urls[n % nodes]) for n in range(100)]
    numbers, retries = [], []

    def read(n):
        at = c.iterator(shard=f"shardId-{n:012}")
        while at:
            page = readers[n].get_records(ShardIterator=at, Limit=limit)
            numbers.extend(int(it["PartitionKey"]) for it in page["Records"])
            retries.append(page["ResponseMetadata"]["RetryAttempts"])
            at = page["MillisBehindLatest"] and page["NextShardIterator"]

    with ThreadPoolExecutor(100) as pool:
        list(pool.map(read, range(100)))
    return sorted(numbers), sum(retries)


def test_a_hundred_readers_replay_a_hundred_shards(place, bucket, minio, capsys):
    def sent():
        return int(
            re.search(r"wchar: (\d+)", Path(f"/proc/{minio.server.child.pid}/io").read_text())[1]
        )

    # The records do not compress, which would hide repeated fetches.
    draw, size, count = random.Random(1).randbytes, 32 << 10, 600 * 32
    with Archived(place, "--archive", bucket.url, "--archive-local", "1s", shards=100) as c:
        c.restart_with(f"memory_limit_bytes = {1024 * MIB}")
        lines = (b"%d %b\n" % (n, draw(size).replace(b"\n", b" ")) for n in range(count))
        for _ in range(count // 640):
            c.send(itertools.islice(lines, 640), "--key-field", "1")
        c.cli("backup")
        wait("the nodes to drop the records", lambda: c.local() < MIB, 180)
        for nodes, limit in ((3, 10_000), (3, 4), (1, 10_000), (1, 4)):
            c.stop()
            c.start()
            before, idle, begun = sent(), c.memory("VmRSS"), time.monotonic()
            numbers, retries = replay(c, nodes, limit)
            assert numbers == list(range(count))
            fetched, grown = (sent() - before) / (size * count), c.memory("VmHWM") - idle
            with capsys.disabled():
                print(
                    f"\n{nodes} nodes, pages of up to {limit} records: {fetched:.2f} times the"
                    f" bytes fetched, {grown} MiB above {idle}, {retries} retries,"
                    f" {time.monotonic() - begun:.0f} s"
                )
            assert grown < 64 + 256, "beyond the budgets of archived reads and of responses"
            # One node cannot keep a block for each of 100 readers with small pages. Whether
            # their turns come within 3 s depends on the speed of the machine.
            assert fetched <= 1.3 or (nodes, limit) == (1, 4)
