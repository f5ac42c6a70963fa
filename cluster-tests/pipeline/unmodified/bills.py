"""A Lambda handler that writes each order to PostgreSQL once."""

import base64
import json
import os
import subprocess
from typing import Any


def handle(event: dict[str, Any], _context: object) -> None:
    orders = [json.loads(base64.b64decode(each["kinesis"]["data"])) for each in event["Records"]]
    rows = ", ".join(f"({int(order['id'])})" for order in orders)
    insert = f"INSERT INTO bills (id) VALUES {rows} ON CONFLICT DO NOTHING"
    subprocess.run([os.environ["PSQL"], os.environ["DATABASE"], "-Xqc", insert], check=True)
