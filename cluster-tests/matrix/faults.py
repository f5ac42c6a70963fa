"""The ways to make a fault. Each is a context manager, which heals the fault when it is left."""

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass

from .clients import STREAM, Load
from .cluster import Cluster, Node, run, wait

# No interface has this address, so every receiver drops what is sent to it.
NOWHERE = "02:00:00:00:00:ff"
EXITS = {"kill", "power-loss", "stop", "wipe", "torn-write", "failed-sync"}
# These faults happen once, and the cluster repairs them.
DAMAGE = {"wipe", "flip-bit"}


@dataclass
class Scene:
    """`one` and `other` are the nodes that a fault is aimed at, or the ends of its link."""

    cluster: Cluster
    load: Load
    one: Node
    other: Node
    seconds: float

    def zones(self, *nodes: Node) -> str:
        """The names of all nodes in the zones of these."""
        zones = {node.zone for node in nodes}
        return ",".join(it.name for it in self.cluster.nodes if it.zone in zones)


Fault = Callable[[Scene], AbstractContextManager[None]]


class Injected:
    """Commands of `tristream fault`, which are active at the same time."""

    def __init__(self, *commands: str) -> None:
        self.commands = commands
        self.kinds = {command.split()[0] for command in commands}

    @contextmanager
    def __call__(self, scene: Scene) -> Iterator[None]:
        cluster, one, other = scene.cluster, scene.one, scene.other
        names = {"one": scene.zones(one), "two": scene.zones(one, other), "stream": STREAM}
        names["all"] = scene.zones(*cluster.nodes)
        for command in self.commands:
            words = command.format(node=one.name, other=other.zone, **names).split()
            cluster.command("fault", *words, *([] if words[0] in DAMAGE else ["--for=10m"]))
        yield
        # The command itself confirms the other kinds.
        counted = (kind.replace("-", "_") for kind in self.kinds - EXITS - DAMAGE - {"pause"})
        series = [f'fault_hits_total{{fault="{kind}"}}' for kind in counted]
        wait("the fault to hit something", lambda: all(map(cluster.metric, series)), 30)
        if "wipe" in self.kinds:
            cluster.wait_until_ready()
            cluster.command("moves", "--wait")
        else:
            cluster.command("fault", "heal")


@contextmanager
def shaped(node: Node, discipline: str) -> Iterator[None]:
    """Passes everything that is sent to the node through a queueing discipline of `tc`."""
    run("tc", "qdisc", "add", "dev", node.port, "root", *discipline.split())
    yield
    run("tc", "qdisc", "delete", "dev", node.port, "root")


@contextmanager
def backlog(scene: Scene) -> Iterator[None]:
    """A node returns over a narrow link, so that a small backlog takes it ten seconds to copy."""
    with shaped(scene.one, "tbf rate 10mbit burst 64kb latency 50ms"):
        with Injected("kill --az {node}")(scene):
            scene.load.put_backlog(megabytes=12)
        wait("the node to pass its check", lambda: scene.one.get("/readyz?node"))
        yield


@contextmanager
def cut(way: str, scene: Scene) -> Iterator[None]:
    """The kernel silently drops the packets of one link. A flapping link stays cut in the end."""
    cluster, ends = scene.cluster, (scene.one, scene.other)
    pairs = {"to": [ends], "from": [ends[::-1]]}.get(way, [ends, ends[::-1]])

    def change(is_cut: bool) -> None:
        verb, *rest = ["replace", "lladdr", NOWHERE, "nud", "permanent"] if is_cut else ["delete"]
        for one, other in pairs:
            run(*one.inside, "ip", "neighbor", verb, other.ip, *rest, "dev", "eth0")

    elections, until = cluster.metric("elections_total"), time.monotonic() + scene.seconds
    change(True)
    turns = itertools.cycle([(1.5, 0.3), (0.4, 2.0)])
    while way == "flapping" and time.monotonic() < until:
        for seconds, is_cut in zip(next(turns), (False, True), strict=True):
            time.sleep(seconds)
            change(is_cut)
    yield
    change(False)
    wait("direct links", lambda: not cluster.metric("relayed_peers"), 180)
    time.sleep(1)
    if (count := cluster.metric("elections_total") - elections) > len(scene.load.shards) + 2:
        raise RuntimeError(f"leaderships have bounced: there were {count} elections")
