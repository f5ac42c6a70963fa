"""Makes concurrent calls with one client of capo, which has its default retries but uses HTTP/2.

The argument is the endpoint. bridge.py describes the input and the output.
"""

import asyncio
import json
import re
import sys
from base64 import b64decode, b64encode
from typing import Any

from capo_kinesis import AsyncKinesisClient
from capo_kinesis.errors import ServiceError
from zapros import AsyncStdNetworkHandler


def snake_case(name: str) -> str:
    return re.sub(r"(?<=.)([A-Z])", r"_\1", name).lower()


def to_capo(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            snake_case(name): b64decode(it) if name == "Data" else to_capo(it)
            for name, it in value.items()
        }
    return [to_capo(it) for it in value] if isinstance(value, list) else value


def from_capo(value: Any) -> Any:
    if isinstance(value, dict):
        return {name.title().replace("_", ""): from_capo(it) for name, it in value.items()}
    if isinstance(value, bytes):
        return b64encode(value).decode()
    return [from_capo(it) for it in value] if isinstance(value, list) else value


async def perform(sdk: Any, call: dict[str, Any]) -> None:
    method = getattr(sdk, snake_case(call["operation"]))
    try:
        outcome = {"response": from_capo(await method(**to_capo(call["members"])))}
    except Exception as error:  # noqa: BLE001, because any error fails the call.
        code = error.code if isinstance(error, ServiceError) else None
        outcome = {"error": {"Code": code or "", "Message": repr(error)}}
    print(json.dumps({"id": call["id"]} | outcome, default=str), flush=True)


async def main() -> None:
    sdk = AsyncKinesisClient(
        http_handler=AsyncStdNetworkHandler(http1=False, http2=True),
        endpoint=sys.argv[1],
        region="us-east-1",
        credentials={"access_key": "test", "secret_key": "test"},
    )
    async with asyncio.TaskGroup() as calls:
        while line := await asyncio.to_thread(sys.stdin.readline):
            calls.create_task(perform(sdk, json.loads(line)))


if __name__ == "__main__":
    asyncio.run(main())
