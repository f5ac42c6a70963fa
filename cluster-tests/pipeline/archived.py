"""Clusters with an archive, their buckets, and records that are cheap to make and to check."""

import contextlib
import functools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import time
from pathlib import Path

from harness import BINARY, LOGS, Cluster, answers, client, fetch, wait

MIB = 1 << 20
ZONES = ["az-a", "az-b", "az-c"]
QUICK = ["--archive-local", "1s", "--archive-interval", "1s"]
RECORD = 128 << 10
KEYS = 16


@functools.cache
def filler():
    """It compresses to about a tenth, at little cost."""
    draw = random.Random(1)
    return b"".join(draw.randbytes(400).hex().encode().ljust(4096, b".") for _ in range(1024))


def record(n):
    """Begins with its partition key and its number."""
    head, at = b"key%d %d " % (n % KEYS, n), n % 31 * RECORD
    return head + filler()[at + len(head) : at + RECORD]


def attempt(*words, **options):
    """Whether a command has succeeded, and all that it printed."""
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    done = subprocess.run([BINARY, *words], timeout=120, check=False, **streams, **options)
    return done.returncode == 0, done.stdout


def refused(*words, **options):
    succeeded, said = attempt(*words, **options)
    assert not succeeded, said
    return said


class Bucket:
    def __init__(self, api):
        self.api, self.name = api, f"archive{random.randrange(10**9)}"
        self.url = f"s3://{self.name}/pre/fix"
        api.create_bucket(Bucket=self.name)

    def find(self, pattern=r"/\d+/\d+/\d+$"):
        """The keys that match, by default those of the objects with records."""
        pages = self.api.get_paginator("list_objects_v2").paginate(Bucket=self.name)
        keys = (entry["Key"] for page in pages for entry in page.get("Contents", []))
        return [key for key in keys if re.search(pattern, key)]

    def get(self, key):
        return self.api.get_object(Bucket=self.name, Key=key)["Body"].read()

    def put(self, key, body):
        self.api.put_object(Bucket=self.name, Key=key, Body=body)

    def delete(self, key):
        self.api.delete_object(Bucket=self.name, Key=key)


class Archived(Cluster):
    """A cluster with the stream `orders`. Its first number of shards is `shards`."""

    def __init__(self, root, *flags, shards=1):
        super().__init__(root, "--no-worker", "--stream", f"orders:{shards}", *flags)
        self.written = 0
        LOGS.extend(self.data / zone / "node.log" for zone in ZONES)

    def stop(self):
        self.__exit__()
        self.up.log.unlink()

    def start(self):
        self.up.start()
        self.__enter__()

    def restart_with(self, setting):
        self.stop()
        for config in self.data.glob("*/node.toml"):
            config.write_text(f"{setting}\n{config.read_text()}")
        self.start()

    def pid(self, zone):
        return int((self.data / zone / "node.pid").read_text())

    def kill(self, zone):
        pid = self.pid(zone)
        os.kill(pid, signal.SIGKILL)
        wait(f"the end of {zone}", lambda: not Path(f"/proc/{pid}").exists())

    def revive(self):
        self.up.child.send_signal(signal.SIGUSR1)
        wait("all nodes", lambda: all(answers(f"{url}/readyz") for url in self.urls))

    def replace(self, zone):
        """Deletes a node, and returns the seconds from a new start until its successor is whole."""
        self.stop()
        shutil.rmtree(self.data / zone)
        begun = time.monotonic()
        self.start()
        self.cli("moves", "--wait")
        return time.monotonic() - begun

    def refuses(self, *words):
        return refused(*words, cwd=self.root, env=self.env)

    def status(self):
        return json.loads(self.cli("status", "--json"))

    def metric(self, name):
        """Its value at each node."""
        texts = (fetch(f"{url}/metrics") for url in self.urls)
        return [float(re.search(rf"\ntristream_{name} (.+)", text)[1]) for text in texts]

    def memory(self, field="RssAnon"):
        """The most that a node has, in MiB."""
        texts = (Path(f"/proc/{self.pid(zone)}/status").read_text() for zone in ZONES)
        return max(int(re.search(rf"{field}:\s*(\d+)", text)[1]) for text in texts) // 1024

    def local(self):
        """The most bytes that a node holds."""
        return max(node["log_bytes"] for node in self.status()["nodes"])

    def evict(self):
        """Waits until only the archive has the records."""
        self.cli("backup")
        wait("the nodes to drop the records", lambda: self.local() < RECORD)

    def send(self, chunks, *flags, stream="orders"):
        """Stores the lines in `chunks`."""
        words = [BINARY, "put", stream, "-", "--binary", *flags]
        with (
            (self.root / "put.log").open("w") as log,
            subprocess.Popen(
                words, stdin=subprocess.PIPE, stderr=log, cwd=self.root, env=self.env
            ) as put,
            contextlib.suppress(BrokenPipeError),
        ):
            put.stdin.writelines(chunks)
        assert put.returncode == 0, (self.root / "put.log").read_text()[-2000:]

    def write(self, size, halfway=None):
        """Stores the next `size` bytes of records, and calls `halfway` while puts are under way."""
        numbers = range(self.written, self.written + size // RECORD)

        def chunks():
            for n in numbers:
                yield from (record(n), b"\n")
                if halfway and n == numbers[len(numbers) // 2]:
                    halfway()

        self.send(chunks(), "--key-field", "1")
        self.written = numbers.stop

    def iterator(self, kind="TRIM_HORIZON", shard="shardId-000000000000", **position):
        asked = {"StreamName": "orders", "ShardId": shard, "ShardIteratorType": kind}
        return self.kinesis.get_shard_iterator(**asked, **position)["ShardIterator"]

    def records(self, node=None):
        """Everything from TRIM_HORIZON, through boto3, with parents before their children."""
        kinesis = self.kinesis if node is None else client("kinesis", self.urls[node])
        for shard in kinesis.list_shards(StreamName="orders")["Shards"]:
            at = self.iterator(shard=shard["ShardId"])
            while at:
                page = kinesis.get_records(ShardIterator=at)
                yield from page["Records"]
                has_more = page["Records"] or page["MillisBehindLatest"]
                at = has_more and page.get("NextShardIterator")

    def check(self, node=None):
        """Fails unless every written record is there once, and in the order of its key."""
        following, count = {f"key{n}": n for n in range(KEYS)}, 0
        for found in self.records(node):
            n = following[found["PartitionKey"]]
            assert found["Data"] == record(n), f"{found['Data'][:20]} instead of record {n}"
            following[found["PartitionKey"]], count = n + KEYS, count + 1
        assert count == self.written, f"{count} of {self.written} records"
