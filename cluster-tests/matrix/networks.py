"""Networks that pass pulses but hinder work. The nodes know nothing of these faults."""

import fcntl
import itertools
import multiprocessing
import os
import select
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import boto3
from botocore.config import Config

from .clients import STREAM
from .cluster import BALANCERS, Node, run, wait, within
from .faults import Injected, Scene, shaped

NARROW = "tbf rate 2mbit burst 16kb latency 50ms"
# A token bucket drops every packet that is larger than its burst.
SMALL_ONLY = "tbf rate 100mbit burst 1400 limit 1mb"
TUNSETIFF, TUN_WITHOUT_HEADER = 0x400454CA, 0x1001


def sdk_at(node: Node, config: Config | None = None) -> Any:
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    url = f"http://{node.api}"
    return boto3.client("kinesis", "us-east-1", endpoint_url=url, config=config, **keys)


def create(sdk: Any, name: str, shards: int) -> None:
    sdk.create_stream(StreamName=name, ShardCount=shards)
    sdk.get_waiter("stream_exists").wait(StreamName=name, WaiterConfig={"Delay": 1})


def latest(sdk: Any, stream: str, shard: str) -> str:
    start = sdk.get_shard_iterator(StreamName=stream, ShardId=shard, ShardIteratorType="LATEST")
    return str(start["ShardIterator"])


@contextmanager
def cable(one: Node, other: Node, discipline: str) -> Iterator[None]:
    """Connects two nodes directly, with a queueing discipline at each end."""
    far_end = ["peer", one.port, "netns", other.inside[1].partition("=")[2]]
    run(*one.inside, "ip", "link", "add", other.port, "type", "veth", *far_end)
    for here, there in ((one, other), (other, one)):
        run(*here.inside, "ip", "link", "set", there.port, "up", "gso_max_segs", 1)
        run(*here.inside, "tc", "qdisc", "add", "dev", there.port, "root", *discipline.split())
    for here, there in ((one, other), (other, one)):
        run(*here.inside, "ip", "route", "add", there.ip, "dev", there.port, "src", here.ip)
    yield
    run(*one.inside, "ip", "link", "delete", other.port)


@contextmanager
def same_leaders(scene: Scene) -> Iterator[None]:
    before = scene.cluster.metric("elections_total")
    yield
    if count := scene.cluster.metric("elections_total") - before:
        raise RuntimeError(f"there were {count} elections")
    if all(node.reports_failure() for node in scene.cluster.nodes):
        raise RuntimeError("all nodes fail their checks")


@contextmanager
def bad_link(discipline: str, scene: Scene) -> Iterator[None]:
    with cable(scene.one, scene.other, discipline):
        yield
        wait("a relay", lambda: scene.cluster.metric("relayed_peers"), 10)
    wait("direct links", lambda: not scene.cluster.metric("relayed_peers"))


@contextmanager
def small_mtu(scene: Scene) -> Iterator[None]:
    """A node's switch port drops full packets. Segmentation offload would hide that."""
    run("ip", "link", "set", "bridge0", "mtu", 1499, "gso_max_segs", 1)
    # A bridge follows the MTU of its ports, unless its own was changed.
    run("ip", "link", "set", "bridge0", "mtu", 1500)
    for node in scene.cluster.nodes:
        run(*node.inside, "ip", "link", "set", "eth0", "gso_max_segs", 1)
    run("ip", "link", "set", scene.one.port, "mtu", 1400)
    yield
    run("ip", "link", "set", scene.one.port, "mtu", 1500)


@contextmanager
def cables(scene: Scene, discipline: str) -> Iterator[None]:
    with ExitStack() as stack:
        for one, other in itertools.combinations(scene.cluster.nodes, 2):
            stack.enter_context(cable(one, other, discipline))
        yield


@contextmanager
def all_narrow(scene: Scene) -> Iterator[None]:
    with cables(scene, NARROW), same_leaders(scene):
        yield


@contextmanager
def overload(scene: Scene) -> Iterator[None]:
    """Large batches arrive as fast as the nodes take them, while other processes use every core."""
    seconds = int(scene.seconds) + 15
    bench = f"bench put --http --batch 500 --calls 16 --bytes 100 --seconds {seconds}".split()
    commands = [[str(scene.cluster.binary), *bench, f"--endpoint={scene.one.ip}:5567"]]
    commands += [["timeout", str(seconds), "sha256sum", "/dev/zero"]] * (os.cpu_count() or 1)
    processes = [subprocess.Popen(command) for command in commands]
    # The stream of the load elects its first leaders.
    time.sleep(10)
    with same_leaders(scene):
        yield
    statuses = [process.wait(120) for process in processes]
    if statuses[0]:
        raise RuntimeError("the load has failed")


@contextmanager
def long_outage(scene: Scene) -> Iterator[None]:
    """A node that returns with a backlog serves new streams and records before it has copied it."""
    node, returned, healthy = scene.one, sdk_at(scene.one), sdk_at(scene.other)
    create(healthy, "backlog", 6)
    with shaped(node, "tbf rate 30mbit burst 64kb latency 20ms"):
        with Injected("kill --az {node}")(scene):
            for key in range(100):
                healthy.put_record(StreamName="backlog", PartitionKey=str(key), Data=bytes(10**6))
        wait("the node to pass its check", lambda: node.get("/readyz?node"))
        time.sleep(3)
        create(healthy, "new", 1)
        for stream in ("new", "backlog"):
            iterator = latest(returned, stream, "shardId-000000000000")
            returned.put_record(StreamName=stream, PartitionKey="k", ExplicitHashKey="0", Data="x")
            if not returned.get_records(ShardIterator=iterator)["Records"]:
                raise RuntimeError(f"a reader at LATEST misses a record of the stream {stream}")
        if within(0.1, lambda: node.get("/readyz?whole")):
            raise RuntimeError("the node served only after it had copied its backlog")
        yield


def reflect(device: int, seconds: float) -> None:
    """Returns each packet of a TUN device to the kernel after a delay."""
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        pause = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], pause)[0]:
            packets.append((time.monotonic() + seconds, os.read(device, 1 << 16)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


def stale_reads(sdk: Any, shard: str) -> int:
    iterator = latest(sdk, STREAM, shard)
    pages = [sdk.get_records(ShardIterator=iterator) for _ in range(5)]
    return sum("x-tristream-stale" in page["ResponseMetadata"]["HTTPHeaders"] for page in pages)


def delay_between(nodes: Sequence[Node], seconds: float) -> None:
    """Delays every packet between these nodes for the rest of the cell.

    Not every kernel has netem, so the packets are routed through a TUN device.
    """
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", TUN_WITHOUT_HEADER))
    multiprocessing.get_context("fork").Process(
        target=reflect, args=(device, seconds), daemon=True
    ).start()
    for name, value in {"ip_forward": 1, "conf/all/rp_filter": 0, "conf/far/rp_filter": 0}.items():
        Path("/proc/sys/net/ipv4", name).write_text(str(value))
    run("ip", "link", "set", "far", "up")
    run("ip", "route", "add", "default", "dev", "far", "table", 1)
    run("ip", "rule", "add", "iif", "bridge0", "table", 1)
    for here, there in itertools.permutations(nodes, 2):
        run(*here.inside, "ip", "route", "add", there.ip, "via", BALANCERS["haproxy"])


@contextmanager
def far_zones(scene: Scene) -> Iterator[None]:
    """Every packet between nodes takes 150 ms. No read is stale, and a node's death is survived."""
    nodes = scene.cluster.nodes
    delay_between(nodes, 0.15)
    time.sleep(3)
    readers = list(itertools.product(map(sdk_at, nodes), scene.load.shards * 2))
    with ThreadPoolExecutor(len(readers)) as pool:
        if count := sum(pool.map(lambda reader: stale_reads(*reader), readers)):
            raise RuntimeError(f"{count} of {5 * len(readers)} reads are stale")
    with Injected("kill --az {node}")(scene):
        yield
