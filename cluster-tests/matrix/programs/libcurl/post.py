"""Sends concurrent POST requests with libcurl, which has its defaults.

The argument is the endpoint. `Imitation` in resends.py describes the input and the output.
"""

import json
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pycurl

# Each thread has one handle, which keeps its connection.
of_thread = threading.local()
printing = threading.Lock()


def open_handle() -> None:
    of_thread.handle = pycurl.Curl()
    of_thread.handle.setopt(pycurl.URL, sys.argv[1])


def post(call: dict[str, Any]) -> None:
    handle = of_thread.handle
    headers = call["members"]["Headers"]
    handle.setopt(pycurl.HTTPHEADER, [f"{name}: {value}" for name, value in headers.items()])
    handle.setopt(pycurl.POSTFIELDS, call["members"]["Body"])
    try:
        body = handle.perform_rs()
        outcome = {"response": {"Status": handle.getinfo(pycurl.RESPONSE_CODE), "Body": body}}
    except pycurl.error as error:
        outcome = {"error": {"Code": "", "Message": repr(error)}}

    with printing:
        print(json.dumps({"id": call["id"]} | outcome), flush=True)


if __name__ == "__main__":
    with ThreadPoolExecutor(initializer=open_handle) as threads:
        for line in sys.stdin:
            threads.submit(post, json.loads(line))
