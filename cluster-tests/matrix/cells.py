"""The cells of the matrix: each has a fault, and says what applications may expect during it."""

import itertools
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from . import (
    disks,
    http2,
    networks,
    only_at_aws,
    pairwise,
    resends,
    sectors,
    shared_disks,
    storage_keys,
    strain,
    sweeps,
)
from .faults import EXITS, Fault, Injected, backlog, cut
from .offered import GRACE, HEALTHY


@dataclass
class Cell:
    name: str
    fault: Fault
    balancers: tuple[str, ...] = ("haproxy", "keeping")
    # Whether the JavaScript SDK also makes calls, through the first balancer.
    has_javascript: bool = False
    # Whether all SDKs of sdks.py do so. The fault is then aimed at each zone in turn.
    has_sdks: bool = False
    # The same for the programs of resends.py.
    has_resenders: bool = False
    # No call or record may fail through these balancers.
    flawless: tuple[str, ...] = ("haproxy",)
    # Every client of these balancers must be served during the fault, and leave an unhealthy node.
    serving: tuple[str, ...] = ("haproxy", "keeping")
    # See `Judge`.
    excused: tuple[str, ...] = ()
    seconds: float = 5
    nodes: int = 3
    # `{shared}` is an empty directory. Fault injection buffers 4 MiB for each connection, which
    # hides a blocked write, so the cells of narrow and blocked links in the kernel run without it.
    node_flags: tuple[str, ...] = ("--enable-faults",)
    # Lines of `node.toml`, in place of `node_flags`. Only for three nodes.
    settings: str = ""
    # The calls per second of each operation through each balancer, at most.
    rate: float = 2
    record_bytes: int = 100
    # How many clients of each balancer keep opening new connections.
    visitors: int = 1
    # For how many random links the fault is repeated. With 0, it is aimed at a zone.
    links: int = 0
    may_exit: bool = False
    # Turns the binary into the program that a zone runs.
    wrap: Callable[[Path, str], Path] | None = None
    # How many zones do so, beginning with those of `one` and `other`.
    wrapped: int = 1
    # In a sweep, the value from each of its lists. The first part of the name is the sweep.
    values: tuple[str, ...] = ()
    # It needs the cores to itself.
    is_heavy: bool = False

    @property
    def is_of_up(self) -> bool:
        return "up" in self.balancers

    @property
    def has_short_retention(self) -> bool:
        return "retention_override_seconds" in self.settings


# The subcommands of `tristream fault` that inject nothing.
NO_FAULTS = {"resume", "heal", "list", "token", "help"}
OF_ZONES = {
    "partition": "partition",
    "delay": "delay --by 300ms --jitter 50ms",
    "loss": "loss --share 5%",
    "narrow-link": "narrow-link --kbits 2000",
    "gray-link": "gray-link",
    "pause": "pause",
    "kill": "kill",
    "power-loss": "power-loss",
    "stop": "stop",
    "slow-disk": "slow-disk --by 500ms",
    "stalled-disk": "stalled-disk",
    "full-disk": "full-disk",
    "failed-sync": "failed-sync",
    "torn-write": "torn-write",
    "blocked-port": "blocked-port",
    "clock-jump": "clock-jump --by 20s",
    "clock-drift": "clock-drift --ppm 300000",
}
# The faults of disks that several nodes can have at once. `flip-bit` and `wipe` refuse that.
OF_DISKS = {
    "failed-reads": "failed-reads",
    "slow-disk": "slow-disk --by 800ms",
    "stalled-disk": "stalled-disk",
    "full-disk": "full-disk",
    "failed-sync": "failed-sync",
    "torn-write": "torn-write",
    "power-loss": "power-loss",
}
SHIMMED = [f"{calls}-{how}" for calls in ("reads", "writes", "syncs") for how in ("fail", "hang")]
SHIMMED += ["filesystem-readonly"]
# Smaller records would pass these faults.
RECORD_BYTES = {"narrow-link": 100_000, "gray-link": 2000}
OF_CALLS = [
    "throttle",
    "internal-error",
    "unavailable",
    "expired-iterator",
    "partial-put",
    "failed-records",
    "empty-page",
    "lost-response",
    # These refuse the retries of calls that are already stored.
    "lost-response+throttle",
    "lost-response+unavailable",
    "lost-response+partial-put",
]
SAMPLE = [
    "link/both",
    "link/*-of-6",
    "one/partition",
    "one/backlog",
    "kernel/mtu",
    "two/kill",
    "http2/pause",
    "up/last-node",
    "api/lost-response+throttle",
]


def links() -> Iterator[Cell]:
    for way in ("both", "to", "from", "flapping"):
        yield Cell(f"link/{way}", partial(cut, way), seconds=3, links=3 if way == "both" else 1)
    for way in ("to", "flapping"):
        yield Cell(f"link/{way}-of-6", partial(cut, way), nodes=6, links=3)
    yield Cell("link/partition", Injected("partition --az {one} --from {other}"))


def one_zone() -> Iterator[Cell]:
    for name, command in OF_ZONES.items():
        cell = Cell(f"one/{name}", Injected(command + " --az {one}"), may_exit=name in EXITS)
        cell.record_bytes = RECORD_BYTES.get(name, cell.record_bytes)
        if name == "pause":
            # A paused node cannot close its connections.
            cell.serving = ("haproxy",)
        yield cell
    for way in ("to", "from"):
        yield Cell(f"one/partition-{way}", Injected("partition --az {one} --direction " + way))
    yield Cell("one/wipe", Injected("wipe {node}"), may_exit=True)
    yield Cell("one/flip-bit", Injected("flip-bit {node} --stream {stream}"), seconds=3)
    yield Cell("one/failed-reads", disks.FailedReads("failed-reads --az {one}"), seconds=25)
    yield Cell("one/backlog", backlog, seconds=8, visitors=3, may_exit=True)


def others() -> Iterator[Cell]:
    only_true = partial(Cell, flawless=(), serving=())
    for name, command in OF_ZONES.items():
        cell = only_true(f"two/{name}", Injected(command + " --az {two}"), may_exit=name in EXITS)
        cell.record_bytes = RECORD_BYTES.get(name, cell.record_bytes)
        if name == "full-disk":
            cell.excused = ("InternalFailure",)
        elif name in ("partition", "kill", "pause", "stalled-disk"):
            # Calls must run out of attempts.
            cell.seconds = 20
        yield cell
    for name in OF_CALLS:
        fault = Injected(*(kind + " --stream {stream} --share 50%" for kind in name.split("+")))
        excused = ("ExpiredIteratorException",) if name == "expired-iterator" else ()
        yield only_true(
            f"api/{name}", fault, excused=excused, seconds=8 if "+" in name else 3, rate=5
        )
    for name, check in only_at_aws.CHECKS.items():
        yield Cell(f"api/{name}", only_at_aws.Imitated(name, check), seconds=3)
    yield Cell("api/slow-response", Injected("slow-response --stream {stream} --by 300ms"))
    flags = ("--enable-faults", "--archive={shared}", "--archive-interval=2s")
    yield Cell("all/archive-outage", Injected("archive-outage"), node_flags=flags)


def in_the_kernel() -> Iterator[Cell]:
    gray = partial(Cell, seconds=12, record_bytes=2000, node_flags=())
    # The port also drops the requests of clients, so the node cannot send them away.
    yield gray("kernel/mtu", networks.small_mtu, serving=("haproxy",))
    yield gray("kernel/gray-link", partial(networks.bad_link, networks.SMALL_ONLY))
    narrow = partial(networks.bad_link, networks.NARROW)
    yield gray("kernel/narrow-link", narrow, record_bytes=100_000)
    yield Cell("kernel/long-outage", networks.long_outage, may_exit=True)
    yield Cell("kernel/far-zones", networks.far_zones, may_exit=True)
    strained = partial(Cell, flawless=(), serving=(), seconds=60, node_flags=())
    yield strained("all/narrow", networks.all_narrow, record_bytes=100_000)
    yield strained("all/overload", networks.overload)


def under_strain() -> Iterator[Cell]:
    short = partial(Cell, seconds=1)
    yield Cell("strain/busy-links", strain.busy_links, seconds=30, node_flags=())
    yield Cell("strain/firewall", strain.forgotten_connections, node_flags=())
    yield short("strain/large-put", strain.large_put, node_flags=())
    yield short("strain/large-page", partial(strain.large_page, 30, 1), nodes=6)
    yield short("strain/large-pages", partial(strain.large_page, 100, 4), nodes=6)
    yield Cell("strain/filling-disk", strain.filling_disk, seconds=3)
    yield Cell("strain/starved", strain.starved, flawless=(), serving=(), seconds=35)


def over_http2() -> Iterator[Cell]:
    for group, only in (("http2", ("haproxy",)), ("up", ("up",))):
        cell = partial(
            Cell, balancers=only, flawless=only, serving=only, has_javascript=True, seconds=3
        )
        for kind in ("partition", "pause", "kill"):
            yield cell(f"{group}/{kind}", Injected(kind + " --az {one}"), may_exit=kind in EXITS)
        yield cell(f"{group}/stop", http2.graceful_stops, may_exit=True, seconds=1)
        yield cell(f"{group}/last-node", http2.last_node, may_exit=True, flawless=(), serving=())


def swept(sweep: str, values: tuple[str, ...], fault: Fault) -> Cell:
    """A cell that is judged by what the clients of the healthy nodes see after the grace."""
    only = (HEALTHY,)
    cell = Cell(f"{sweep}/{'-'.join(values)}", fault, only, flawless=(), serving=only)
    cell.values = values
    cell.seconds = GRACE + 10
    cell.node_flags = ()
    return cell


def firewalls() -> Iterator[Cell]:
    lists = (("in", "out"), ("drop", "reject"), ("all", "new"), ("one", "both"))
    for values in itertools.product(*lists):
        yield swept("firewall", values, partial(sweeps.firewall, *values))


def bandwidths() -> Iterator[Cell]:
    faults = {"zone": sweeps.narrow_zone, "all": sweeps.narrow_everywhere}
    for where, megabits, load in itertools.product(faults, (1, 2, 4, 8, 16, 32, 64), sweeps.LOADS):
        cell = swept(
            "bandwidth", (where, str(megabits), load), partial(faults[where], megabits, load)
        )
        cell.is_heavy = megabits * sweeps.LOADS[load] > 20
        if where == "all":
            cell.serving = ()
        yield cell

    steady = swept("steady", ("overload",), sweeps.steady_overload)
    steady.seconds = GRACE + 300
    yield steady


def of_disks() -> Iterator[Cell]:
    faults: dict[tuple[str, ...], Fault] = {}
    for how in ("fail", "hang"):
        faults["reads", how] = partial(disks.bad_reads, how)
    for calls in ("writes", "syncs"):
        faults[calls, "fail"] = partial(disks.refused_writes, f"{calls} fail")
        faults[calls, "hang"] = partial(disks.hanging_writes, f"{calls} hang")
    for what in ("directory", "segments"):
        faults[what, "deleted"] = partial(disks.deleted, what)
    faults["filesystem", "readonly"] = partial(disks.refused_writes, "filesystem readonly")

    for (what, how), fault in faults.items():
        cell = swept("disk", (what, how), fault)
        cell.may_exit = what != "reads" and how != "hang"
        cell.wrap = disks.with_shim
        yield cell

    for how in disks.COPY_COMMANDS:
        copied = swept("disk", ("directory", how), partial(disks.replaced_by_copies, how))
        copied.may_exit = True
        copied.wrap = disks.with_shim
        # There is less to copy.
        copied.settings = "log.segment_bytes = 16777216\n"
        yield copied

    stalled = swept("disk", ("queue", "full"), disks.full_queue)
    stalled.node_flags = ("--enable-faults",)
    stalled.is_heavy = True
    yield stalled


def of_shared_disks() -> Iterator[Cell]:
    for zones, count in (("all", 3), ("two", 2)):
        faults: dict[str, Fault] = {}
        for name, command in OF_DISKS.items():
            faults[name] = Injected(f"{command} --az {{{zones}}}")
        for name in SHIMMED:
            faults[name] = partial(shared_disks.shimmed_for, name.replace("-", " "))

        for name, fault in faults.items():
            cell = Cell(
                f"disks/{name}-{zones}",
                partial(shared_disks.while_expiring, fault),
                balancers=("haproxy",),
                flawless=(),
                serving=(),
                seconds=6,
                settings=shared_disks.SETTINGS,
                may_exit=True,
                wrapped=count,
            )
            if name in SHIMMED:
                cell.wrap = disks.with_shim
            if name == "full-disk":
                cell.excused = ("InternalFailure",)
            yield cell


def of_sectors_and_keys() -> Iterator[Cell]:
    for zones, count in (("one", 1), ("all", 3)):
        cell = partial(Cell, may_exit=True, node_flags=())
        if count > 1:
            cell = partial(cell, flawless=(), serving=())

        shimmed = partial(cell, wrap=disks.with_shim, wrapped=count)
        records = partial(sectors.under_records, count)
        footers = partial(sectors.in_footers, count)
        yield shimmed(f"sectors/record-{zones}", records, settings=sectors.SETTINGS)
        yield shimmed(f"sectors/footer-{zones}", footers, settings=sectors.SMALL_SEGMENTS)

        keyless = partial(storage_keys.missing, count)
        keyed = partial(cell, wrap=storage_keys.with_key, wrapped=3)
        yield keyed(f"keys/missing-{zones}", keyless, seconds=15)


def of_clients() -> Iterator[Cell]:
    for kind, balancer in itertools.product(
        ("kill", "pause", "partition", "stop"), ("up", "haproxy")
    ):
        only = (balancer,)
        fault = Injected(kind + " --az {one}")
        # `sdks.failures` judges the failed calls.
        cell = Cell(f"clients/{kind}-{balancer}", fault, only, flawless=(), serving=only)
        cell.values = (kind, balancer)
        cell.seconds = 3
        cell.may_exit = kind in EXITS
        cell.has_sdks = True
        cell.is_heavy = True
        yield cell

    # An HTTP library that resent a first attempt by itself would have its records stored twice.
    lost = Injected("lost-response --stream {stream} --share 30%")
    yield Cell("clients/lost-response", lost, ("up",), has_sdks=True, flawless=(), serving=())


def of_resends() -> Iterator[Cell]:
    only = ("up",)
    cell = partial(Cell, balancers=only, has_resenders=True, seconds=3, is_heavy=True)
    lost = Injected("lost-response --stream {stream} --share 30%")
    yield cell("resends/lost-response", lost, flawless=(), serving=())
    for kind in ("kill", "pause"):
        fault = partial(resends.before_responses, kind)
        yield cell(f"resends/{kind}", fault, flawless=only, serving=only, may_exit=kind in EXITS)


GROUPS = (
    links,
    one_zone,
    others,
    in_the_kernel,
    under_strain,
    over_http2,
    firewalls,
    bandwidths,
    of_disks,
    of_shared_disks,
    of_sectors_and_keys,
    of_clients,
    of_resends,
)
CELLS = {cell.name: cell for group in GROUPS for cell in group()}


def pairwise_selection(names: list[str]) -> list[str]:
    """These cells, with only a pairwise selection of each sweep."""
    of_sweeps: dict[str, dict[str, tuple[str, ...]]] = {}
    for name in names:
        if CELLS[name].values:
            of_sweeps.setdefault(name.partition("/")[0], {})[name] = CELLS[name].values

    chosen = {name for cells in of_sweeps.values() for name in pairwise.select(cells)}
    return [name for name in names if name in chosen or not CELLS[name].values]


def check_coverage(usage: str, selected: list[str]) -> None:
    """Fails unless each fault of `tristream fault --help` has a cell, and it has the selected ones."""
    commands = usage.partition("Commands:\n")[2].partition("\nOptions:")[0]
    listed = set(re.findall(r"(?m)^  (\S+)", commands)) - NO_FAULTS
    kinds = {it.name: it.fault.kinds for it in CELLS.values() if isinstance(it.fault, Injected)}
    covered = {kind for of_cell in kinds.values() for kind in of_cell}
    if listed - covered:
        raise SystemExit(f"These faults have no cell in cells.py: {sorted(listed - covered)}")
    if unknown := {kind for name in selected for kind in kinds.get(name, ())} - listed:
        raise SystemExit(f"The binary does not list these faults: {sorted(unknown)}")
