"""An ordinary consumer: it prints a bill for each record, and keeps its positions in files."""

import os
import sys
import time
from pathlib import Path

import boto3
from botocore.exceptions import BotoCoreError, ClientError

stream = os.environ["TRISTREAM_STREAM"]
positions = Path(os.environ["TRISTREAM_STATE"])
kinesis = boto3.client("kinesis", endpoint_url=os.environ["AWS_ENDPOINT_URL"])


def process_page(shard: str) -> bool:
    """Returns whether the shard has ended."""
    position = positions / shard
    start = {"ShardIteratorType": "TRIM_HORIZON"}
    if position.exists():
        last = position.read_text()
        start = {"ShardIteratorType": "AFTER_SEQUENCE_NUMBER", "StartingSequenceNumber": last}
    iterator = kinesis.get_shard_iterator(StreamName=stream, ShardId=shard, **start)
    page = kinesis.get_records(ShardIterator=iterator["ShardIterator"])

    if not page.get("NextShardIterator"):
        return True

    for record in page["Records"]:
        print("billed", record["Data"].decode())
        draft = position.with_suffix(".draft")
        draft.write_text(record["SequenceNumber"])
        draft.replace(position)
    return False


ended: set[str] = set()
while True:
    try:
        page = kinesis.list_shards(StreamName=stream)
        shards = page["Shards"]
        while "NextToken" in page:
            page = kinesis.list_shards(NextToken=page["NextToken"])
            shards += page["Shards"]

        unfinished = {shard["ShardId"] for shard in shards} - ended
        for shard in shards:
            name = shard["ShardId"]
            parents = {shard.get("ParentShardId"), shard.get("AdjacentParentShardId")}
            if name in unfinished and not parents & unfinished and process_page(name):
                ended.add(name)
    except (BotoCoreError, ClientError) as error:
        print(f"retrying: {error}", file=sys.stderr)
    time.sleep(0.25)
