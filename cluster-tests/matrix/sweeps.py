"""The faults of the sweeps through firewall rules and bandwidths."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from .cluster import run, wait
from .faults import Scene
from .networks import cable, cables, same_leaders
from .offered import OfferedLoad
from .strain import link, no_relay

# The load of each shard, as a share of a link's bandwidth. The busiest link of a zone carries the
# entries of one shard and the puts to another, which is twice that.
LOADS = {"below": 0.2, "above": 0.8}


@contextmanager
def firewall(
    direction: str, target: str, connections: str, peers: str, scene: Scene
) -> Iterator[None]:
    """One rule of iptables for the peer port, at one node."""
    rule = [{"in": "INPUT", "out": "OUTPUT"}[direction], "--protocol", "tcp", "--dport", "5567"]
    if connections == "new":
        rule += ["--syn"]
    if peers == "one":
        rule += [{"in": "--source", "out": "--destination"}[direction], scene.other.ip]
    rule += ["--jump", target.upper()]

    run(*scene.one.inside, "iptables", "--append", *rule)
    yield
    run(*scene.one.inside, "iptables", "--delete", *rule)


@contextmanager
def loaded(scene: Scene, megabits: int, load: str) -> Iterator[None]:
    assert isinstance(scene.load, OfferedLoad)
    scene.load.offer(LOADS[load] * megabits * 1e6 / 8)
    yield
    scene.load.offer(0)


@contextmanager
def narrow_zone(megabits: int, load: str, scene: Scene) -> Iterator[None]:
    """Both links of one node have this bandwidth."""
    with ExitStack() as stack:
        for peer in scene.cluster.nodes:
            if peer is not scene.one:
                stack.enter_context(cable(scene.one, peer, link(megabits)))
        with loaded(scene, megabits, load):
            yield


@contextmanager
def narrow_everywhere(megabits: int, load: str, scene: Scene) -> Iterator[None]:
    """All links have this bandwidth, so no leader and no route is better than another."""
    with (
        cables(scene, link(megabits)),
        loaded(scene, megabits, load),
        same_leaders(scene),
        no_relay(scene),
    ):
        yield


@contextmanager
def steady_overload(scene: Scene) -> Iterator[None]:
    """A node whose links cannot carry the load leaves once, and returns when the load has ended."""

    def departures() -> int:
        return scene.one.log.read_text().count("went out of service")

    with ExitStack() as stack:
        for peer in scene.cluster.nodes:
            if peer is not scene.one:
                stack.enter_context(cable(scene.one, peer, link(8)))
        before = departures()
        with loaded(scene, 8, "above"):
            yield
            if departures() - before != 1 or not scene.one.reports_failure():
                raise RuntimeError(f"the node left service {departures() - before} times")
    wait("the node to return", lambda: scene.one.get("/readyz?node"))
