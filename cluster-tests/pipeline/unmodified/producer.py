"""A producer that writes no lines, and makes one mistake or none: producer.py [MISTAKE|STYLE]."""

import itertools
import json
import os
import sys
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

KEYS = 5
THROTTLED = "ProvisionedThroughputExceededException"
VARIANT = sys.argv[1] if sys.argv[1:] else "none"
STREAM = os.environ["TRISTREAM_STREAM"]
RUN = uuid.uuid4().hex[:8]
ATTEMPTS = 3 if VARIANT == "concurrent_puts" else 1
kinesis = boto3.client("kinesis", config=Config(retries={"total_max_attempts": ATTEMPTS}))


def record(number: int) -> dict[str, str]:
    order: dict[str, object] = {"id": f"order-{RUN}-{number}"}
    if VARIANT == "stamps-each-attempt":
        order["sent"] = time.time()
    return {"PartitionKey": str(number % KEYS), "Data": json.dumps(order)}


def put(numbers: list[int]) -> dict[int, str]:
    """Makes one call, and returns the error of each record that has failed."""
    try:
        response = kinesis.put_records(StreamName=STREAM, Records=list(map(record, numbers)))
    except (BotoCoreError, ClientError) as error:
        return dict.fromkeys(numbers, str(error))
    results = zip(numbers, response["Records"], strict=True)
    return {number: result["ErrorCode"] for number, result in results if "ErrorCode" in result}


def put_all(numbers: list[int]) -> None:
    for attempt in itertools.count(1):
        errors = put(numbers)
        is_partial = len(errors) < len(numbers)
        if not errors or VARIANT == "dropped_failed_records" and is_partial:
            return
        if VARIANT == "resent_only_throttled" and "InternalFailure" in errors.values():
            return
        if attempt == 10 and all(THROTTLED in error for error in errors.values()):
            if VARIANT == "gave_up_silently":
                return
            if VARIANT == "gives-up-loudly":
                sys.exit("the stream is throttled")

        if not (VARIANT == "resent_stored_record" and attempt == 1):
            numbers = list(errors)
        time.sleep(0.05)


# With more records than keys, a call has several of one key.
size = {"concurrent_puts": 1, "resent_failed_records": 3 * KEYS}.get(VARIANT, KEYS)
pool = ThreadPoolExecutor(10)
for first in range(0, 150 if VARIANT == "gives-up-loudly" else 10**9, size):
    time.sleep(0.02 * size)
    batch = list(range(first, first + size))
    if VARIANT == "concurrent_puts":
        pool.submit(put_all, batch)
    else:
        put_all(batch)
