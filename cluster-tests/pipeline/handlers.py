"""Lambda handlers that know nothing of Tristream. A record's field `do` makes them misbehave."""

import base64
import json
import os
import time
from pathlib import Path


def first_time(name):
    mark = Path(os.environ["OUT"], name)
    is_first = not mark.exists()
    mark.touch()
    return is_first


def handle(event, context):
    """Notes each invocation in $OUT/STREAM.calls."""
    records = event["Records"]
    stream = records[0]["eventSourceARN"].split("/")[1]
    rows = [json.loads(base64.b64decode(record["kinesis"]["data"])) for record in records]
    orders = [row.get("do") for row in rows]
    failures = []
    if "partial" in orders and first_time(f"{stream}.partial"):
        at = orders.index("partial")
        failures = [{"itemIdentifier": r["kinesis"]["sequenceNumber"]} for r in records[at:][::-1]]
        rows = rows[:at]
    call = {
        "ok": not {"poison", "crash", "hang"} & set(orders),
        "rows": rows,
        "first": records[0],
        "remaining_ms": context.get_remaining_time_in_millis(),
        "leaked": "NOT_FOR_FUNCTIONS" in os.environ,
    }
    # One write, which begins a line even if a killed predecessor left half of one.
    with open(Path(os.environ["OUT"], f"{stream}.calls"), "ab", buffering=0) as calls:
        calls.write(f"\n{json.dumps(call)}\n".encode())
    if "poison" in orders:
        raise ValueError("poison record")
    if "crash" in orders:
        os._exit(1)
    if "hang" in orders:
        time.sleep(300)
    return {"batchItemFailures": failures}


def transform(event, _context):
    """A Firehose transformation that adds the field `seen`."""
    results = []
    for record in event["records"]:
        row = json.loads(base64.b64decode(record["data"]))
        order = row.get("do")
        if order == "crash" or (order == "stumble" and first_time("stumbled")):
            os._exit(1)
        result = {"drop": "Dropped", "fail": "ProcessingFailed"}.get(order, "Ok")
        data = base64.b64encode(json.dumps({**row, "seen": True}).encode()).decode()
        if order != "omit":
            results.append({"recordId": record["recordId"], "result": result, "data": data})
            results[-1]["metadata"] = {"partitionKeys": row.get("keys", {})}
    return {"records": results}
