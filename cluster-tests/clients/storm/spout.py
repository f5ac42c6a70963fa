"""Checks that Storm's spout reads 600 records once and in order, and replays only a failed tuple.

Usage: spout.py STREAM. No shard is split, because that kills the spout. The log is in STREAM.log.
"""

import json
import sys

import connector
from connector import KEYS, LOG, STREAM, kinesis, printed


def main() -> None:
    connector.require_isolation()
    LOG.write_text("")
    kinesis.create_stream(StreamName=STREAM, ShardCount=3)
    connector.wait_until_active()
    connector.put(0, 300)
    with connector.consumer(["bash", "reader.sh", STREAM]) as process:
        connector.expect(process, 300)
        print(f"version {printed('version')[0]}\nhalfway", flush=True)
        sys.stdin.readline()
        connector.put(300, 600)
        connector.expect(process, 600)
    numbers = [json.loads(data)["n"] for data in printed("record")]
    if sorted(numbers, key=lambda n: n % KEYS) != sorted(range(600), key=lambda n: n % KEYS):
        sys.exit("records are repeated or out of order")
    if (replays := len(printed("replayed"))) != 1:
        sys.exit(f"the failed tuple was replayed {replays} times")
    print("skipped split: the spout fails at the end of a shard")
    kinesis.delete_stream(StreamName=STREAM)


main()
