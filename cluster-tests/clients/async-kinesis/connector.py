"""Checks that a consumer reads 900 records across two splits and a restart, each once.

Usage: connector.py COMMAND... STREAM. The command gets the stream's name, prints `version X` and
`record DATA`, and stops when its input closes. Its log is in STREAM.log.
"""

import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import boto3

STREAM = sys.argv[-1]
LOG = Path(f"{STREAM}.log")
KEYS = 20
kinesis = boto3.client("kinesis", endpoint_url=os.environ["AWS_ENDPOINT_URL"])


def require_isolation() -> None:
    """Refuses to go on if any interface but loopback has a route."""
    routes = "".join(table.read_text() for table in Path("/proc/net").glob("*route"))
    if any(name in routes.split() for _, name in socket.if_nameindex() if name != "lo"):
        sys.exit("this client runs only in a network namespace that has only loopback")


def printed(word: str) -> list[str]:
    lines = LOG.read_text().split("\n")[:-1]
    return [line.split(" ", 1)[1] for line in lines if line.startswith(f"{word} ")]


def wait_until_active() -> None:
    config = {"Delay": 1, "MaxAttempts": 60}
    kinesis.get_waiter("stream_exists").wait(StreamName=STREAM, WaiterConfig=config)


def put(first: int, end: int) -> None:
    records = [{"PartitionKey": f"k{n % KEYS}", "Data": json.dumps({"n": n})} for n in range(end)]
    assert not kinesis.put_records(StreamName=STREAM, Records=records[first:])["FailedRecordCount"]


def split(index: int) -> None:
    shard = kinesis.list_shards(StreamName=STREAM)["Shards"][index]
    middle = str(sum(map(int, shard["HashKeyRange"].values())) // 2)
    kinesis.split_shard(StreamName=STREAM, ShardToSplit=shard["ShardId"], NewStartingHashKey=middle)
    wait_until_active()


@contextlib.contextmanager
def consumer(command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    with LOG.open("a") as log:
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log)
    try:
        yield process
        # Time for its periodic checkpoint, and for repeats to appear.
        time.sleep(5)
        process.communicate(timeout=60)
    finally:
        process.kill()


def expect(process: subprocess.Popen[bytes], count: int) -> None:
    print(f"step read {count} records", flush=True)
    deadline = time.monotonic() + 150
    while (seen := len(set(printed("record")))) < count:
        if process.poll() is not None or time.monotonic() > deadline:
            sys.exit(f"only {seen} records were read; see {LOG.resolve()}")
        time.sleep(0.5)


def main() -> None:
    LOG.write_text("")
    kinesis.create_stream(StreamName=STREAM, ShardCount=3)
    wait_until_active()
    put(0, 200)
    with consumer(sys.argv[1:]) as process:
        expect(process, 200)
        print(f"version {printed('version')[0]}\nhalfway", flush=True)
        sys.stdin.readline()
        put(200, 400)
        split(0)
        put(400, 600)
        expect(process, 600)
    # This parent closes with unread records.
    put(600, 750)
    split(1)
    put(750, 900)
    with consumer(sys.argv[1:]) as process:
        expect(process, 900)
    numbers = [json.loads(data)["n"] for data in printed("record")]
    if repeats := len(numbers) - len(set(numbers)):
        sys.exit(f"{repeats} records were repeated")
    if reasons := printed("unordered"):
        print(f"skipped order: {reasons[0]}")
    elif sorted(numbers, key=lambda n: n % KEYS) != sorted(numbers, key=lambda n: (n % KEYS, n)):
        sys.exit("the records of a key are out of order")
    kinesis.delete_stream(StreamName=STREAM)


if __name__ == "__main__":
    main()
