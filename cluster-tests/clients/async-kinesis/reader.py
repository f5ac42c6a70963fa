"""A consumer of async-kinesis for connector.py, with its checkpoints in a table."""

import asyncio
import json
import os
import sys
from importlib.metadata import version

from kinesis import Consumer, DynamoDBCheckPointer


async def main(stream: str, url: str) -> None:
    print("version", version("async-kinesis"), flush=True)
    stop = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
    checkpointer = DynamoDBCheckPointer(stream, table_name=stream, endpoint_url=url)
    async with Consumer(stream, endpoint_url=url, checkpointer=checkpointer) as consumer:
        while not stop.done():
            async for record in consumer:
                print("record", json.dumps(record), flush=True)


asyncio.run(main(sys.argv[1], os.environ["AWS_ENDPOINT_URL"]))
