"""Puts consecutive numbers under several keys until standard input ends, with boto3's defaults.

It then prints one JSON object: how many numbers each key has, the failed calls, and the pauses.
"""

import json
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.exceptions import BotoCoreError, ClientError

# Each producer has one connection, so every node gets some.
PRODUCERS = 6
KEYS_PER_BATCH = 6
FAILURES_MAX = 100


class Producer:
    """Uses PutRecord if it has one key, and PutRecords if it has several."""

    def __init__(self, stream: str, keys: list[str]) -> None:
        self.kinesis = boto3.client("kinesis")
        self.stream = stream
        self.keys = keys
        self.rounds = 0
        self.failures: list[str] = []
        self.waits: list[tuple[float, float]] = []

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(0.05):
            begun = time.monotonic()
            keys = self.keys
            while keys:
                keys = self.put(keys, str(self.rounds).encode())
                if len(self.failures) > FAILURES_MAX:
                    raise RuntimeError(f"too many failed calls; the last: {self.failures[-1]}")
            self.waits.append((time.time(), time.monotonic() - begun))
            self.rounds += 1

    def put(self, keys: list[str], data: bytes) -> list[str]:
        """Makes one call, and returns the keys that an application would send again."""
        try:
            if len(self.keys) == 1:
                self.kinesis.put_record(StreamName=self.stream, PartitionKey=keys[0], Data=data)
                return []
            records = [{"PartitionKey": key, "Data": data} for key in keys]
            results = self.kinesis.put_records(StreamName=self.stream, Records=records)["Records"]
        except (BotoCoreError, ClientError) as error:
            self.failures.append(str(error))
            return keys
        failed = {key: result for key, result in zip(keys, results) if "ErrorCode" in result}
        if failed:
            self.failures.append(f"PutRecords failed in part: {failed}")
        return list(failed)


def main() -> None:
    producers = [
        Producer(sys.argv[1], [f"key-{n}-{k}" for k in range(KEYS_PER_BATCH if n % 2 else 1)])
        for n in range(PRODUCERS)
    ]
    stop = threading.Event()
    with ThreadPoolExecutor(PRODUCERS) as pool:
        runs = [pool.submit(producer.run, stop) for producer in producers]
        try:
            print(boto3.__version__, flush=True)
            sys.stdin.read()
        finally:
            stop.set()
        for run in runs:
            run.result()
    summary = {
        "counts": {key: producer.rounds for producer in producers for key in producer.keys},
        "failures": [failure for producer in producers for failure in producer.failures],
        "waits": [wait for producer in producers for wait in producer.waits],
    }
    print(json.dumps(summary))


if __name__ == "__main__":
    main()
