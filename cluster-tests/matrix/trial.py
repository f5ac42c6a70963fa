"""Runs one cell on a new cluster, and returns a row for each balancer."""

import itertools
import json
import random
import time
from collections import defaultdict
from dataclasses import asdict, dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from . import resends, sdks
from .cells import Cell
from .clients import STREAM, Load
from .cluster import EXITED, ZONES, Cluster, wait, within
from .faults import Scene
from .history import Call, Error, History
from .judge import Judge, has_failed
from .offered import GRACE, HEALTHY, OfferedLoad, median_poll_ms, shortfalls
from .shared_disks import retain

# How much longer a fault lasts if some client has not been served, or has not left its node.
PATIENCE = 20


@dataclass
class Row:
    fault: str
    balancer: str
    zone: str
    calls: int = 0
    failed_calls: int = 0
    failed_records: int = 0
    false_responses: int = 0
    longest_wait: float = 0
    # In a sweep: the median time of a poll after the grace.
    poll_ms: float | None = None
    # With `--baseline`, whether a row that has failed passes with that binary.
    baseline_passes: bool | None = None
    # The row passes if this is empty.
    problems: list[str] = field(default_factory=list)


def clock(at: float) -> str:
    """A monotonic time as the nodes' logs show it."""
    return f"{datetime.fromtimestamp(at + time.time() - time.monotonic(), UTC):%T.%f}"[:-3]


def note(text: str) -> None:
    print(clock(time.monotonic()), text, flush=True)


def wait_for_clients(load: Load) -> None:
    now, balancers = time.monotonic(), load.histories
    wait("all clients to be served", lambda: not any(load.unserved(it, now) for it in balancers))


def endure(cell: Cell, scene: Scene, rows: dict[str, Row]) -> None:
    """Makes the fault, checks that clients are served while it lasts, and waits for the recovery."""
    nodes = scene.cluster.nodes
    before = {(it, node): node.connections(it) for it in cell.serving for node in nodes}
    problems: list[tuple[str, str]] = []

    def is_settled() -> bool:
        problems.clear()
        failing = [node for node in nodes if cell.serving and node.reports_failure()]
        for it in cell.serving:
            if names := scene.load.unserved(it, late):
                problems.append((it, f"not served during the fault: {', '.join(names)}"))
            for node in failing:
                if kept := len(before[it, node] & node.connections(it)):
                    problems.append((it, f"{node.name} fails its check, but keeps {kept} clients"))
        return not problems

    note(f"Injecting the fault: one is {scene.one.name}, and the other is {scene.other.name}.")
    with cell.fault(scene):
        note("The fault is active.")
        time.sleep(scene.seconds)
        late = time.monotonic()
        within(PATIENCE, is_settled)
        note("Healing the fault.")
    for balancer, problem in problems:
        rows[balancer].problems.append(problem)
    scene.cluster.wait_until_ready()
    wait_for_clients(scene.load)
    note("The cluster has recovered.")


def endure_at_healthy_nodes(cell: Cell, scene: Scene, row: Row) -> None:
    """Makes the fault of a sweep, and judges the time between the grace and the healing."""
    note(f"Injecting the fault: one is {scene.one.name}, and the other is {scene.other.name}.")
    with cell.fault(scene):
        note("The fault is active.")
        begin = time.monotonic() + GRACE
        time.sleep(max(scene.seconds, GRACE + 1))
        end = time.monotonic()
        note("Healing the fault.")

    history = scene.load.histories[HEALTHY]
    row.poll_ms = median_poll_ms(history, begin, end)
    if cell.serving:
        row.problems += shortfalls(history, scene.load.shards, begin, end)

    scene.cluster.wait_until_ready()
    wait_for_clients(scene.load)
    note("The cluster has recovered.")


def score(row: Row, history: History, judge: Judge, is_flawless: bool) -> None:
    found: dict[str, list[str]] = defaultdict(list)

    def errors_of(call: Call) -> list[Error]:
        return [it for it in call.records.values() if isinstance(it, Error)]

    def report(what: str, call: Call, at: float) -> None:
        error = call.error or next(iter(errors_of(call)), None)
        example = f"{call.client} from {clock(call.began)} to {clock(at)}"
        example += f": {error.message}" if error else ""
        found[f"{call.operation}: {what}"].append(example)
        print(f"{call.operation}: {what}: {example}")

    row.calls, row.longest_wait = len(history.calls), round(max(judge.waits(history)), 1)
    for call in history.calls:
        row.failed_calls += has_failed(call)
        row.failed_records += len(errors_of(call))
        if is_flawless and (has_failed(call) or errors_of(call)):
            report("the call failed" if call.error else "records failed", call, call.ended)
    for what, call, at in judge.false_responses(history):
        row.false_responses += 1
        report(what, call, at)
    row.problems += [f"{what} ({len(cases)}), first {cases[0]}" for what, cases in found.items()]
    if judge.never_put:
        row.problems.append(f"nobody has put these records: {sorted(judge.never_put)}")


def binaries_of(cell: Cell, binary: Path, older: dict[str, Path], first: str) -> dict[str, Path]:
    """The program of each zone. `first` is the zone of the node `one`."""
    binaries = dict.fromkeys(ZONES, binary) | older
    if cell.wrap:
        for offset in range(cell.wrapped):
            zone = ZONES[(ZONES.index(first) + offset) % 3]
            binaries[zone] = cell.wrap(binaries[zone], zone)
    return binaries


def run_cell(
    cell: Cell, binary: Path, older: dict[str, Path], zone: str, all_links: bool, logs: Path
) -> list[Row]:
    note("Starting the cluster.")
    shared = Path("shared").resolve()
    shared.mkdir()
    flags = [flag.format(shared=shared) for flag in cell.node_flags]
    cluster = Cluster(binary, cell.nodes, logs, cell.is_of_up)
    if cell.is_of_up:
        cluster.start_up(flags)
    else:
        cluster.start(flags, binaries_of(cell, binary, older, zone), cell.settings)
    note("Starting the clients.")
    nodes = cluster.nodes
    load: Load
    if HEALTHY in cell.balancers:
        load = OfferedLoad([it for it in nodes[:3] if it.zone != zone], cell.nodes)
    else:
        load = Load(cell.balancers, cell.nodes, cell.visitors, cell.rate, cell.record_bytes)
    if cell.has_short_retention:
        retain(load.connect(load.first), STREAM)
    if cell.has_javascript:
        load.add_javascript()
    if cell.has_sdks:
        sdks.add_all(load)
    resent = resends.Resends()
    if cell.has_resenders:
        resent.watch()
        resends.add_all(load)
    load.start()
    wait_for_clients(load)
    rows = {balancer: Row(cell.name, balancer, zone) for balancer in cell.balancers}
    targets = [(nodes[ZONES.index(zone)], nodes[(ZONES.index(zone) + 1) % 3])]
    if cell.has_sdks or cell.has_resenders:
        targets = [(nodes[at], nodes[(at + 1) % 3]) for at in range(3)]
    if cell.links:
        links = list(itertools.combinations(nodes, 2))
        targets = links if all_links else random.sample(links, cell.links)
    try:
        for one, other in targets:
            scene = Scene(cluster, load, one, other, cell.seconds)
            if HEALTHY in rows:
                endure_at_healthy_nodes(cell, scene, rows[HEALTHY])
            else:
                endure(cell, scene, rows)
        judge = Judge(load.finish(), load.histories.values(), cell.excused)
    finally:
        with (logs / "calls.jsonl").open("w") as file:
            for call in [call for it in load.histories.values() for call in it.calls]:
                times = {"began": clock(call.began), "ended": clock(call.ended)}
                print(json.dumps(asdict(call) | times), file=file)
    signs = ["panicked"] if cell.may_exit else ["panicked", EXITED]
    crashed = [it.name for it in nodes if any(sign in it.log.read_text() for sign in signs)]
    for balancer, row in rows.items():
        score(row, load.histories[balancer], judge, balancer in cell.flawless)
        if cell.has_sdks and cell.serving:
            row.problems += sdks.failures(load.histories[balancer])
        if cell.has_resenders:
            row.problems += resent.problems(judge)
        row.problems += [f"{name} has crashed" for name in crashed]
    note("Done.")
    return list(rows.values())
