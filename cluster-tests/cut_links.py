"""Cuts each link between two nodes in turn, while boto3 producers and a subscriber use the one endpoint.

Every node runs in a network namespace of its own, behind HAProxy with the settings of docker-compose. A cut drops
packets silently. The script first leaves the machine's network, so it needs root, iproute2 and HAProxy.
"""

import argparse
import itertools
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import boto3
from botocore.exceptions import BotoCoreError, ClientError

ROOT = Path(__file__).resolve().parents[1]
BINARY = os.environ.get("TRISTREAM_BIN", str(ROOT / "target/debug/tristream"))
BRIDGE = "10.59.0.1"
ZONES = ["az-a", "az-b", "az-c"]
SHARDS = 6
PRODUCERS = 6
# No interface has this address, so every receiver drops what is sent to it.
NOWHERE = "02:00:00:00:00:ff"


def run(*words: object) -> None:
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL)


def wait(what: str, holds: Callable[[], object], seconds: float = 180) -> None:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        with suppress(OSError):
            if holds():
                return
        time.sleep(0.2)
    raise TimeoutError(f"waited {seconds} s for {what}")


def start(stack: ExitStack, log: Path, *words: object) -> int:
    output = stack.enter_context(log.open("a"))
    child = subprocess.Popen([str(word) for word in words], stdout=output, stderr=output)
    stack.callback(child.wait)
    stack.callback(child.kill)
    return child.pid


def kinesis() -> Any:
    """A client with the default retries."""
    keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
    return boto3.client("kinesis", "us-east-1", endpoint_url=f"http://{BRIDGE}:4560", **keys)


class Node:
    """A node in its own namespace."""

    def __init__(self, number: int, home: Path, stack: ExitStack) -> None:
        zone = ZONES[number % 3]
        self.name = zone if number < 3 else f"{zone}-{number // 3 + 1}"
        self.ip = f"10.59.0.{11 + number}"
        log = home / f"{self.name}.log"
        holder = start(stack, log, "unshare", "--net", "sleep", "1d")
        own = os.readlink("/proc/self/ns/net")
        wait("a namespace", lambda: os.readlink(f"/proc/{holder}/ns/net") != own)
        self.inside = ["nsenter", f"--target={holder}", "--net"]
        run("ip", "link", "add", f"v{number}", "type", "veth", "peer", "eth0", "netns", holder)
        run("ip", "link", "set", f"v{number}", "master", "bridge0", "up")
        run(*self.inside, "ip", "address", "add", f"{self.ip}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run(*self.inside, "ip", "link", "set", device, "up")
        founders = (f"{az}=10.59.0.{at}:5567/10.59.0.{at}:4567" for at, az in enumerate(ZONES, 11))
        flags = [f"--az={zone}", f"--nodes={','.join(founders)}", f"--data-dir={home / self.name}"]
        flags += [f"--proxy-listen={self.ip}:4560", f"--proxy-from={BRIDGE}"]
        if number >= 3:
            flags += ["--join", f"--name={self.name}", f"--advertise={self.ip}:5567/{self.ip}:4567"]
        start(stack, log, *self.inside, BINARY, "node", *flags)

    def get(self, path: str) -> str:
        with urllib.request.urlopen(f"http://{self.ip}:4567{path}", timeout=10) as response:
            return str(response.read().decode())

    def metric(self, name: str) -> int:
        return sum(map(int, re.findall(rf"(?m)^tristream_{name} (\d+)$", self.get("/metrics"))))

    def drop_to(self, other: "Node", is_cut: bool) -> None:
        change = ["replace", "lladdr", NOWHERE, "nud", "permanent"] if is_cut else ["delete"]
        run(*self.inside, "ip", "neighbor", change[0], other.ip, *change[1:], "dev", "eth0")


def start_cluster(count: int, home: Path, stack: ExitStack) -> list[Node]:
    run("ip", "link", "set", "lo", "up")
    run("ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{BRIDGE}/24", "dev", "bridge0")
    nodes: list[Node] = []
    for numbers in (range(3), range(3, count)):
        nodes.extend(Node(number, home, stack) for number in numbers)
        wait("the nodes", lambda: all(node.get("/readyz") for node in nodes))

    def for_each_node(line: re.Match[str]) -> str:
        texts = (line[0].replace("az-a:", f"{it.ip}:").replace("az-a", "@") for it in nodes)
        return "".join(text.replace("@", it.name) for text, it in zip(texts, nodes, strict=True))

    settings = re.sub(r" *server az-[bc].*\n", "", (ROOT / "deploy/haproxy.cfg").read_text())
    settings = settings.replace("parse-resolv-conf", "nameserver none 127.0.0.1:53")
    (home / "haproxy.cfg").write_text(re.sub(r" *server az-a.*\n", for_each_node, settings))
    start(stack, home / "haproxy.log", "haproxy", "-db", "-f", home / "haproxy.cfg")
    wait(
        "the endpoint", lambda: urllib.request.urlopen(f"http://{BRIDGE}:4560/readyz").close() or 1
    )
    return nodes


class Clients:
    """Producers that each keep their connection, and a subscription to each shard."""

    def __init__(self) -> None:
        self.is_producing = True
        self.acked: list[str] = []
        self.failed: list[str] = []
        self.received: list[str] = []
        # The times at which each client was served.
        self.served: dict[str, list[float]] = {}
        client = kinesis()
        client.create_stream(StreamName="links", ShardCount=SHARDS)
        client.get_waiter("stream_exists").wait(StreamName="links", WaiterConfig={"Delay": 1})
        stream = client.describe_stream(StreamName="links")["StreamDescription"]
        consumer = client.register_stream_consumer(StreamARN=stream["StreamARN"], ConsumerName="c")
        self.hashes = [shard["HashKeyRange"]["StartingHashKey"] for shard in stream["Shards"]]
        self.producers = [self.begin(f"producer-{n}", self.produce) for n in range(PRODUCERS)]
        self.consumer = consumer["Consumer"]["ConsumerARN"]
        for shard in stream["Shards"]:
            self.begin(shard["ShardId"], self.subscribe)

    def begin(self, name: str, work: Callable[[str, Any], None]) -> threading.Thread:
        """Waits for the first response, so that the endpoint gives each client the next node."""
        self.served[name] = []
        thread = threading.Thread(target=work, args=(name, kinesis()), daemon=True)
        thread.start()
        wait(name, lambda: self.served[name])
        return thread

    def produce(self, name: str, client: Any) -> None:
        for number in itertools.takewhile(lambda _: self.is_producing, itertools.count()):
            key, shard = f"{name}/{number % SHARDS}", self.hashes[number % SHARDS]
            data = f"{key} {number}"
            try:
                client.put_record(
                    StreamName="links", PartitionKey=key, ExplicitHashKey=shard, Data=data
                )
            except (BotoCoreError, ClientError) as error:
                print(f"  {name}: {error}", flush=True)
                self.failed.append(data)
            else:
                self.acked.append(data)
                self.served[name].append(time.monotonic())
            time.sleep(0.2)

    def subscribe(self, shard: str, client: Any) -> None:
        position = {"Type": "TRIM_HORIZON"}
        while True:
            # An application subscribes again whenever its subscription ends.
            with suppress(Exception):
                response = client.subscribe_to_shard(
                    ConsumerARN=self.consumer, ShardId=shard, StartingPosition=position
                )
                for event in response["EventStream"]:
                    page = event["SubscribeToShardEvent"]
                    self.received += [record["Data"].decode() for record in page["Records"]]
                    self.served[shard] += [time.monotonic()] * len(page["Records"])
                    number = page["ContinuationSequenceNumber"]
                    position = {"Type": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": number}
            time.sleep(0.2)

    def longest_pause(self, since: float) -> float:
        def longest(times: list[float]) -> float:
            times = [since, *(at for at in times if at > since), time.monotonic()]
            return max(later - earlier for earlier, later in itertools.pairwise(times))

        return max(map(longest, self.served.values()))

    def verify(self) -> None:
        self.is_producing = False
        for producer in self.producers:
            producer.join()
        wait("every acknowledged record", lambda: set(self.acked) <= set(self.received), 60)
        twice = [data for data, times in Counter(self.received).items() if times > 1]
        assert not twice, f"stored twice: {twice}"
        assert set(self.received) <= {*self.acked, *self.failed}, "a record was never put"
        newest: dict[str, int] = {}
        for key, number in (data.split() for data in self.received if data not in self.failed):
            assert newest.get(key, -1) < int(number), f"{key} {number} is out of order"
            newest[key] = int(number)


def cut(
    nodes: list[Node], ends: tuple[Node, Node], way: str, seconds: float, clients: Clients
) -> float:
    """Cuts one link, and returns the longest pause until the link is in use again."""
    pairs = {"to": [ends], "from": [ends[::-1]]}.get(way, [ends, ends[::-1]])

    def change(is_cut: bool) -> None:
        for one, other in pairs:
            one.drop_to(other, is_cut)

    def elections() -> int:
        return sum(node.metric("elections_total") for node in nodes)

    began, failed, elected = time.monotonic(), len(clients.failed), elections()
    change(True)
    for turn in itertools.count():
        if time.monotonic() > began + seconds:
            break
        time.sleep((1.5, 0.3, 0.4, 2)[turn % 4] if way == "flapping" else seconds)
        if way == "flapping":
            change(turn % 2 == 1)
    if way == "flapping":
        change(True)
    late = time.monotonic()
    # Each client is served twice, because one response may have been under way.
    wait(
        "every client to be served while the link is cut",
        lambda: all(times[-2:][0] > late for times in clients.served.values()),
        30,
    )
    change(False)
    wait("direct links", lambda: not any(node.metric("relayed_peers") for node in nodes))
    time.sleep(1)
    pause, elected = clients.longest_pause(began), elections() - elected
    link = f"{ends[0].name} {way} {ends[1].name}"
    print(f"{link:26} {pause:5.1f} s {len(clients.failed) - failed:8} {elected:10}", flush=True)
    assert elected <= SHARDS + 2, "leaderships have bounced"
    return pause


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=3, choices=range(3, 10))
    parser.add_argument("--seconds", type=float, default=30, help="how long each link is cut")
    ways = ["both", "to", "from", "flapping"]
    parser.add_argument("--ways", nargs="+", default=ways, choices=ways)
    parser.add_argument("--every", type=int, default=1, help="cut only every Nth link")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.isolated:
        kept = {"PATH": os.environ["PATH"], "TRISTREAM_BIN": BINARY}
        words = ["unshare", "--net", sys.executable, *sys.argv, "--isolated"]
        os.execvpe(words[0], words, {**kept, "AWS_EC2_METADATA_DISABLED": "true"})
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tristream-links-")))
        try:
            nodes = start_cluster(options.nodes, home, stack)
            clients, links = Clients(), list(itertools.combinations(nodes, 2))[:: options.every]
            print(f"{'cut':26} {'pause':>7} {'failed':>8} {'elections':>10}")
            cuts = itertools.product(options.ways, links)
            pause = max(cut(nodes, ends, way, options.seconds, clients) for way, ends in cuts)
            clients.verify()
        except BaseException:
            for log in sorted(home.glob("*.log")):
                print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
            raise
        print(f"{len(clients.acked)} records arrived once and in order", end="; ")
        print(f"{len(clients.failed)} calls failed; the longest pause was {pause:.1f} s")
        assert not clients.failed


if __name__ == "__main__":
    main()
