"""Runs SDKs through load balancers under every fault, and checks what they are told."""

import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

import boto3

from . import nodejs, resends, sdks
from .cells import CELLS, SAMPLE, check_coverage, pairwise_selection
from .cluster import ROOT, ZONES, run
from .trial import Row, run_cell

COLUMNS = ["calls", "failed calls", "failed records", "false responses", "longest wait", "poll"]
LINE = "{:30} {:8} {:>6} {:>13} {:>15} {:>16} {:>13} {:>8}  {}"


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m matrix", description=__doc__)
    add = parser.add_argument
    binary = os.environ.get("TRISTREAM_BIN") or ROOT / "target/debug/tristream"
    add("cells", nargs="*", help="names or patterns, such as 'one/*'; by default, all cells")
    add("--sample", action="store_true", help="run a selection of cells, and three random others")
    add("--pairwise", action="store_true", help="run only a pairwise selection of each sweep")
    add("--list", action="store_true", help="only print the names of the cells")
    add("--binary", type=Path, default=binary, help="by default, TRISTREAM_BIN or the debug build")
    add("--older", type=Path, metavar="BINARY", help="run a mixed cluster with this second binary")
    add("--older-zone", choices=ZONES, action="append", help="a zone that runs it (default: az-a)")
    add("--baseline", type=Path, metavar="BINARY", help="repeat a failing cell with this binary")
    add("--json", action="store_true", help="print a JSON object for each row")
    add("--jobs", type=int, default=3, help="how many cells run at the same time (default: 3)")
    add("--seconds", type=float, help="how long each fault lasts at least")
    add("--nodes", type=int, choices=range(3, 10), help="the size of each cluster")
    add("--zone", choices=ZONES, help="the first affected zone; by default, a random one")
    add("--all-links", action="store_true", help="cut every link instead of a few")
    add("--logs", type=Path, default=ROOT / "target/matrix", help="by default, target/matrix")
    add("--inside", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.jobs < 1 or (options.seconds is not None and not 0 < options.seconds <= 500):
        parser.error("--jobs must be positive, and --seconds above 0 and at most 500")
    if not options.binary.is_file():
        parser.error(f"{options.binary} does not exist: build it, or use --binary")
    if (options.older or options.older_zone) and not (options.older and options.older.is_file()):
        parser.error("a mixed cluster needs --older with an existing binary")
    if options.baseline and not options.baseline.is_file():
        parser.error(f"{options.baseline} does not exist")
    if options.inside and os.getpid() != 1:
        parser.error("--inside is only for the namespaces that the matrix creates")
    patterns = options.cells + (SAMPLE if options.sample else []) or ["*"]
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in CELLS):
            parser.error(f"no cell matches {pattern}: see --list")
    options.cells = [name for name in CELLS if any(fnmatchcase(name, it) for it in patterns)]
    if options.pairwise:
        options.cells = pairwise_selection(options.cells)
    if options.sample:
        # The cells that last a minute would take the cores from the others.
        light = [name for name, cell in CELLS.items() if cell.seconds < 60 and not cell.is_heavy]
        rest = [name for name in light if name not in options.cells]
        options.cells += random.sample(rest, min(3, len(rest)))
    if options.older:
        options.cells = [name for name in options.cells if not CELLS[name].is_of_up]
        if not options.cells:
            parser.error("`tristream up` cannot run a mixed cluster")
    return options


def run_and_compare(options: argparse.Namespace, name: str) -> list[Row]:
    """Runs a cell, and again with the baseline if it fails."""
    zone = options.zone or random.choice(ZONES)
    logs = options.logs.resolve() / name.replace("/", "-")
    rows = isolate(options, name, options.binary, zone, logs)

    if options.baseline and any(row.problems for row in rows):
        earlier = isolate(options, name, options.baseline, zone, logs / "baseline")
        for row, other in zip(rows, earlier, strict=True):
            if row.problems:
                row.baseline_passes = not other.problems
    return rows


def run_all(options: argparse.Namespace) -> Iterator[list[Row]]:
    heavy = [name for name in options.cells if CELLS[name].is_heavy]
    light = [name for name in options.cells if name not in heavy]
    with ThreadPoolExecutor(options.jobs) as pool:
        yield from pool.map(partial(run_and_compare, options), light)
    for name in heavy:
        yield run_and_compare(options, name)


def isolate(
    options: argparse.Namespace, name: str, binary: Path, zone: str, logs: Path
) -> list[Row]:
    """Runs a cell without the machine's network, and without the user's settings for AWS."""
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    words = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    words += [sys.executable, "-Bu", "-m", "matrix", *sys.argv[1:], f"--inside={name}"]
    words += [f"--binary={binary.resolve()}", f"--zone={zone}", f"--logs={logs}"]
    words += [f"--older={options.older.resolve()}"] if options.older else []
    words += [f"--baseline={options.baseline.resolve()}"] if options.baseline else []
    with tempfile.TemporaryDirectory(prefix="tristream-matrix-") as home:
        variables = {
            "PATH": os.environ["PATH"],
            "HOME": home,
            "PYTHONPATH": str(Path(__file__).resolve().parents[1]),
            "AWS_EC2_METADATA_DISABLED": "true",
        }
        with (logs / "cell.log").open("w") as log:
            subprocess.run(words, cwd=home, env=variables, stdout=log, stderr=log, check=False)
    if (logs / "rows.json").exists():
        return [Row(**row) for row in json.loads((logs / "rows.json").read_text())]
    why = (logs / "cell.log").read_text().strip().rpartition("\n")[2]
    problems = [f"the cell did not finish: {why}"]
    return [Row(name, it, zone, problems=problems) for it in CELLS[name].balancers]


def line(row: Row) -> str:
    counts = (row.calls, row.failed_calls, row.failed_records, row.false_responses)
    poll = "-" if row.poll_ms is None else f"{row.poll_ms:.0f} ms"
    figures = [*counts, f"{row.longest_wait:.1f} s", poll] if row.calls else ["-"] * len(COLUMNS)
    failure = {None: "FAILED", True: "FAILED: regression", False: "FAILED: old fault"}
    result = failure[row.baseline_passes] if row.problems else "ok"
    return LINE.format(row.fault, row.balancer, *figures, result)


def main() -> int:
    options = parse()
    if options.inside:
        cell = CELLS[options.inside]
        cell = replace(
            cell, nodes=options.nodes or cell.nodes, seconds=options.seconds or cell.seconds
        )
        older = {zone: options.older for zone in options.older_zone or ZONES[:1] if options.older}
        rows = run_cell(cell, options.binary, older, options.zone, options.all_links, options.logs)
        (options.logs / "rows.json").write_text(json.dumps([asdict(row) for row in rows]))
        return 0
    check_coverage(run(options.binary.resolve(), "fault", "--help"), options.cells)
    if options.list:
        print(*options.cells, sep="\n")
        return 0
    if any(CELLS[name].has_javascript for name in options.cells):
        nodejs.install()
    if any(CELLS[name].has_sdks for name in options.cells):
        sdks.install()
    if any(CELLS[name].has_resenders for name in options.cells):
        resends.install()
    if not options.json:
        print(LINE.format("fault", "balancer", *COLUMNS, "result"), flush=True)
    failed = []
    for rows in run_all(options):
        for row in rows:
            print(json.dumps(asdict(row)) if options.json else line(row), flush=True)
        failed += [row for row in rows if row.problems]
    if not options.json:
        for row in failed:
            print(f"\n{row.fault} --zone {row.zone}, {row.balancer}:", *row.problems, sep="\n  ")
        total = sum(len(CELLS[name].balancers) for name in options.cells)
        print(f"\n{len(failed)} of {total} rows failed with boto3 {boto3.__version__}.", end=" ")
        print(f"The logs are in {options.logs}.")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
