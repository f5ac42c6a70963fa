"""Large calls and scarce resources, which the nodes must not mistake for a failure."""

import itertools
import os
import secrets
import signal
import threading
import time
import urllib.error
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from .cluster import Node, run, wait
from .faults import NOWHERE, Injected, Scene, shaped
from .networks import cables, create, same_leaders, sdk_at

STREAM = "strain"
SHARD = "shardId-000000000000"
PUT_BYTES_MAX = 10 * 2**20
PERIOD_MICROS, QUOTA_MICROS = 100_000, 2000


def link(megabits: int) -> str:
    return f"tbf rate {megabits}mbit burst 32kb latency 50ms"


def put(sdk: Any, size: int, key: str = "k", shard_of_3: int = 0) -> None:
    place = str((2 * shard_of_3 + 1) * 2**128 // 6)
    sdk.put_record(
        StreamName=STREAM, PartitionKey=key, ExplicitHashKey=place, Data=os.urandom(size)
    )


def arn_of(sdk: Any) -> str:
    summary = sdk.describe_stream_summary(StreamName=STREAM)["StreamDescriptionSummary"]
    return str(summary["StreamARN"])


def read_keys(sdk: Any) -> list[str]:
    start = sdk.get_shard_iterator(
        StreamName=STREAM, ShardId=SHARD, ShardIteratorType="TRIM_HORIZON"
    )
    iterator, keys = start["ShardIterator"], []
    for _ in range(1000):
        page = sdk.get_records(ShardIterator=iterator)
        keys += [record["PartitionKey"] for record in page["Records"]]
        iterator = page["NextShardIterator"]
        if not page["Records"] and page["MillisBehindLatest"] == 0:
            return keys
    raise RuntimeError("a reader never catches up")


@contextmanager
def repeating(steps: Sequence[Callable[[], None]], period: float) -> Iterator[None]:
    """Repeats each step on its own thread, and raises the first error in the end."""
    end = threading.Event()

    def repeat(step: Callable[[], None], due: float) -> None:
        while not end.wait(max(0, due - time.monotonic())):
            due = time.monotonic() + period
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        starts = itertools.count(time.monotonic(), period / len(steps))
        results = pool.map(repeat, steps, starts)
        try:
            yield
        finally:
            end.set()
        list(results)


@contextmanager
def no_relay(scene: Scene) -> Iterator[None]:
    def relays() -> int:
        return sum(it.log.read_text().count("using a relay") for it in scene.cluster.nodes)

    before = relays()
    yield
    if count := relays() - before or scene.cluster.metric("relayed_peers"):
        raise RuntimeError(f"the nodes chose a relay {count} times, although all links are equal")


@contextmanager
def busy_links(scene: Scene) -> Iterator[None]:
    """All links have 10 Mbit/s, and the nodes receive 0.6 MB/s in puts of 1 MB."""
    sdks = [sdk_at(node) for node in scene.cluster.nodes]
    create(sdks[0], STREAM, 3)
    for shard in range(3):
        put(sdks[0], 1, shard_of_3=shard)
    steps = [partial(put, sdk, 10**6, shard_of_3=shard) for sdk in sdks for shard in range(3)]
    with (
        cables(scene, link(10)),
        repeating(steps, len(steps) / 0.6),
        same_leaders(scene),
        no_relay(scene),
    ):
        yield


@contextmanager
def forgotten_connections(scene: Scene) -> Iterator[None]:
    """A firewall drops the packets of a node's open connections to its peers, but not of new ones."""
    node, sdk, gateway = scene.one, sdk_at(scene.one), "10.59.0.99"

    def put_on_each_shard() -> None:
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(partial(put, sdk, 900_000, "k"), range(3)))

    def dialed() -> set[str]:
        lines = run(*node.inside, "ss", "-Htn4", "state", "established", "dport", ":5567")
        return {line.split()[2] for line in lines.splitlines()}

    create(sdk, STREAM, 3)
    # This opens the connections for large messages.
    put_on_each_shard()
    dead, peers = dialed(), {it.ip: it for it in scene.cluster.nodes if it is not node}
    hole = [
        f"neighbor add {gateway} lladdr {NOWHERE} nud permanent dev eth0",
        f"route add default via {gateway} table 1",
    ]
    commands = {it: list(hole) for it in scene.cluster.nodes}
    rule = "rule add to {} ipproto tcp sport {} dport {} table 1"
    for line in run(*node.inside, "ss", "-Htn4", "state", "established").splitlines():
        (_, near), (ip, far) = (address.split(":") for address in line.split()[2:4])
        if ip in peers:
            commands[node].append(rule.format(ip, near, far))
            commands[peers[ip]].append(rule.format(node.ip, far, near))
    if not dead:
        raise RuntimeError(f"{node.name} has no connection to a peer")
    for it, lines in commands.items():
        Path("firewall").write_text("\n".join(lines) + "\n")
        run(*it.inside, "ip", "-batch", "firewall")
    with repeating([put_on_each_shard] * 4, 4):
        # A connection that is stuck in a write must not last until its ping times out after 32 s.
        wait("the node to close its dead connections", lambda: not dead & dialed(), 20)
        yield


@contextmanager
def large_put(scene: Scene) -> Iterator[None]:
    """At 10 Mbit/s, the largest puts succeed at every node without a retry, and are stored once."""
    sdk, sent = sdk_at(scene.one), []
    create(sdk, STREAM, 1)
    sdk.update_max_record_size(StreamARN=arn_of(sdk), MaxRecordSizeInKiB=PUT_BYTES_MAX // 1024)

    with cables(scene, link(10)):
        for node, count in itertools.product(scene.cluster.nodes, (1, 10)):
            keys = [f"{node.name}/{count}/{number}" for number in range(count)]
            size = PUT_BYTES_MAX // count - len(keys[0])
            records = [{"PartitionKey": key, "Data": os.urandom(size)} for key in keys]

            once = sdk_at(node, Config(retries={"total_max_attempts": 1}))
            response = once.put_records(StreamName=STREAM, Records=records)
            if response["FailedRecordCount"]:
                raise RuntimeError(f"records failed at {node.name}: {response['Records']}")
            sent += keys
        yield
    if (stored := read_keys(sdk)) != sent:
        raise RuntimeError(f"the shard holds {stored}")


@contextmanager
def large_page(megabits: int, readers: int, scene: Scene) -> Iterator[None]:
    """A shard holds 10 MB, and is read at both nodes of a zone, of which one has no replica."""
    sdk, sent = sdk_at(scene.one), [str(number) for number in range(10)]
    create(sdk, STREAM, 1)
    for key in sent:
        put(sdk, 10**6, key)
    with ExitStack() as stack, ThreadPoolExecutor(readers) as pool:
        for node in scene.cluster.nodes:
            stack.enter_context(shaped(node, link(megabits)))
        for node in (it for it in scene.cluster.nodes if it.zone == scene.one.zone):
            for keys in pool.map(read_keys, [sdk_at(node)] * readers):
                if keys != sent:
                    raise RuntimeError(f"a reader at {node.name} got {keys}")
        yield


@contextmanager
def filling_disk(scene: Scene) -> Iterator[None]:
    """Batches arrive so often that some meet a leader between its full disk and its handover."""
    sdks = [sdk_at(node) for node in scene.cluster.nodes]
    create(sdks[0], STREAM, 24)
    records = [{"PartitionKey": str(key), "Data": b"x"} for key in range(50)]
    errors: list[str] = []

    def batch(sdk: Any) -> None:
        results = sdk.put_records(StreamName=STREAM, Records=records)["Records"]
        errors.extend(it["ErrorMessage"] for it in results if "ErrorCode" in it)

    steps = [partial(batch, sdk) for sdk in sdks * 2]
    with repeating(steps, 0.05), Injected("full-disk --az {node}")(scene):
        yield
    if errors:
        raise RuntimeError(f"{len(errors)} records failed inside a 200: {errors[0]}")


@contextmanager
def in_cgroup(pid: int) -> Iterator[None]:
    """Limits a process in a new cgroup below its own, so that the limits of that one still apply."""
    lines = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    paths = {name: path for _, names, path in lines for name in names.split(",")}
    if "cpu" in paths:
        parent = Path("/sys/fs/cgroup/cpu" + paths["cpu"])
        limit, value = "cpu.cfs_quota_us", f"{QUOTA_MICROS}"
    else:
        parent = Path("/sys/fs/cgroup" + paths.get("", ""))
        limit, value = "cpu.max", f"{QUOTA_MICROS} {PERIOD_MICROS}"
    group = parent / f"tristream-matrix-{secrets.token_hex(4)}"
    with ExitStack() as stack:
        group.mkdir()
        stack.callback(group.rmdir)
        # Without the CPU controller, this file does not exist.
        with (group / limit).open("r+") as file:
            file.write(value)
        (group / "cgroup.procs").write_text(str(pid))
        stack.callback((parent / "cgroup.procs").write_text, str(pid))
        yield


@contextmanager
def throttled(pid: int) -> Iterator[None]:
    """Gives a process 2% of a core, with signals where no cgroup can be made."""

    def hold() -> None:
        os.kill(pid, signal.SIGSTOP)
        time.sleep((PERIOD_MICROS - QUOTA_MICROS) / 1e6)
        os.kill(pid, signal.SIGCONT)
        time.sleep(QUOTA_MICROS / 1e6)

    with ExitStack() as stack:
        try:
            stack.enter_context(in_cgroup(pid))
        except OSError as error:
            print(f"Throttling with signals, because there is no cgroup: {error}")
            stack.enter_context(repeating([hold], 0))
        yield


@contextmanager
def starved(scene: Scene) -> Iterator[None]:
    """All nodes lack CPU time. On average, each may fail its check once and pass it again."""
    nodes = scene.cluster.nodes
    sdks = [sdk_at(node) for node in nodes]
    create(sdks[0], STREAM, 48)
    records = [{"PartitionKey": str(key), "Data": bytes(1000)} for key in range(200)]
    statuses = dict.fromkeys(nodes, 200)
    flips: Counter[str] = Counter()

    def batch(sdk: Any) -> None:
        with suppress(BotoCoreError, ClientError):
            sdk.put_records(StreamName=STREAM, Records=records)

    def check(node: Node) -> None:
        # A timeout is no decision of the node.
        with suppress(OSError):
            try:
                node.get("/readyz?node")
                status, text = 200, "it passes"
            except urllib.error.HTTPError as error:
                status, text = error.code, error.read().decode().strip()
            if status != statuses[node]:
                print(f"The check of {node.name} has changed: {text}")
                statuses[node] = status
                flips[node.name] += 1

    with repeating([partial(batch, sdk) for sdk in sdks * 2], 0.2), ExitStack() as stack:
        for node in nodes:
            stack.enter_context(throttled(node.pid()))
        with repeating([partial(check, node) for node in nodes], 0.25):
            yield
    if flips.total() > 2 * len(nodes):
        raise RuntimeError(f"the checks have changed {flips.total()} times: {dict(flips)}")
