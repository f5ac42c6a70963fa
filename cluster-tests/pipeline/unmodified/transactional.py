"""Commits each page with its position in SQLite, and has a thread for each shard.

It follows `ChildShards`, and prints a page only after its commit.
"""

import contextlib
import json
import os
import sqlite3
import threading
import time
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

STREAM = os.environ["TRISTREAM_STREAM"]
kinesis = boto3.client("kinesis")
database = sqlite3.connect(f"{os.environ['TRISTREAM_STATE']}/bills.db", check_same_thread=False)
database.executescript("""
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS bills (seq INTEGER PRIMARY KEY, id TEXT UNIQUE);
    CREATE TABLE IF NOT EXISTS positions (shard TEXT PRIMARY KEY, last TEXT);
""")
lock = threading.Lock()
ended: set[str] = set()


def next_page(shard: str) -> dict[str, Any]:
    start = {"ShardIteratorType": "TRIM_HORIZON"}
    with lock:
        for (last,) in database.execute("SELECT last FROM positions WHERE shard = ?", [shard]):
            start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": last}
    iterator = kinesis.get_shard_iterator(StreamName=STREAM, ShardId=shard, **start)
    return dict(kinesis.get_records(ShardIterator=iterator["ShardIterator"]))


def commit(shard: str, records: list[dict[str, Any]]) -> None:
    ids = [json.loads(record["Data"])["id"] for record in records]
    with lock, database:
        for record, name in zip(records, ids, strict=True):
            time.sleep(0.002)
            database.execute("INSERT OR IGNORE INTO bills (id) VALUES (?)", [name])
            position = [shard, record["SequenceNumber"]]
            database.execute("REPLACE INTO positions VALUES (?, ?)", position)
    for name in ids:
        print(f"committed {name}\n", end="")


def follow(shard: str) -> None:
    while True:
        time.sleep(0.15)
        with contextlib.suppress(BotoCoreError, ClientError):
            page = next_page(shard)
            commit(shard, page["Records"])
            if "ChildShards" in page:
                break

    with lock:
        ended.add(shard)
        for child in page["ChildShards"]:
            if ended.issuperset(child["ParentShards"]):
                threading.Thread(target=follow, args=[child["ShardId"]]).start()


for number in range(2):
    threading.Thread(target=follow, args=[f"shardId-{number:012}"]).start()
threading.Event().wait()
