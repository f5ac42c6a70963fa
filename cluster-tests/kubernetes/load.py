"""Producers with boto3, and the check that the stream holds what they were told it does."""

import collections
import contextlib
import threading
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from kube import enter, service, tristream, until


def client(url: str, **config: object) -> Any:
    return boto3.client("kinesis", "us-east-1", endpoint_url=url, config=Config(**config))


def new_stream(shards: int) -> str:
    name = f"load-{uuid.uuid4().hex[:8]}"
    tristream(f"stream create {name} --shards {shards} --wait")
    return name


class Producer(threading.Thread):
    """Puts rising numbers under its own key. Only the SDK retries."""

    def __init__(self, stream: str, name: str, machine: str, kinesis: Any) -> None:
        super().__init__(name=name, daemon=True)
        self.stream, self.machine, self.kinesis = stream, machine, kinesis
        self.acknowledged: list[int] = []
        self.failed: set[int] = set()
        self.longest_wait, self.stop = 0.0, threading.Event()

    def run(self) -> None:
        enter(self.machine)
        number, since = 0, 0.0
        while not self.stop.wait(0.2):
            number, since = number + 1, since or time.monotonic()
            try:
                self.kinesis.put_record(
                    StreamName=self.stream, PartitionKey=self.name, Data=str(number)
                )
            except (BotoCoreError, ClientError) as error:
                print(f"  {self.name}: {error}")
                self.failed.add(number)
            else:
                self.longest_wait, since = max(self.longest_wait, time.monotonic() - since), 0.0
                self.acknowledged.append(number)


def progress(producers: list[Producer], puts: int = 10) -> float:
    """Waits for more puts of each producer. Returns the longest wait since the previous call."""
    goals = {it: len(it.acknowledged) + puts for it in producers}
    until("every producer is served", lambda: all(len(it.acknowledged) >= goals[it] for it in goals))
    longest = max(it.longest_wait for it in producers)
    for producer in producers:
        producer.longest_wait = 0
    return round(longest, 1)


def read(stream: str) -> dict[str, list[int]]:
    kinesis, stored = client(service("tristream")), collections.defaultdict(list)
    for shard in kinesis.list_shards(StreamName=stream)["Shards"]:
        iterator = kinesis.get_shard_iterator(
            StreamName=stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON"
        )["ShardIterator"]
        while True:
            page = kinesis.get_records(ShardIterator=iterator)
            for record in page["Records"]:
                stored[record["PartitionKey"]].append(int(record["Data"]))
            if not page["Records"] and not page["MillisBehindLatest"]:
                break
            iterator = page["NextShardIterator"]
    return stored


@contextlib.contextmanager
def load(services: list[str], machines: list[str], **config: object) -> Iterator[list[Producer]]:
    """Runs a producer for each Service on each machine, and checks their stream at the end."""
    stream = new_stream(4)
    producers = [
        Producer(stream, f"{name}-{index}", machine, client(url, **config))
        for name, url in zip(services, map(service, services), strict=True)
        for index, machine in enumerate(machines)
    ]
    try:
        for producer in producers:
            producer.start()
        progress(producers)
        yield producers
        progress(producers)
    finally:
        for producer in producers:
            producer.stop.set()
    until("the producers have ended", lambda: not any(it.is_alive() for it in producers))
    with ThreadPoolExecutor(initializer=enter, initargs=("m1",)) as pool:
        stored = pool.submit(read, stream).result()
    for it in producers:
        numbers = stored[it.name]
        assert len(set(numbers)) == len(numbers), f"{it.name}: repeated records in {numbers}"
        assert not (lost := set(it.acknowledged) - set(numbers)), f"{it.name}: lost {lost}"
        certain = [number for number in numbers if number not in it.failed]
        assert certain == it.acknowledged, f"{it.name}: reordered records in {numbers}"
    print(
        f"  {sum(len(it.acknowledged) for it in producers)} acknowledged puts are stored once and"
        f" in order; {sum(len(it.failed) for it in producers)} calls failed"
    )
