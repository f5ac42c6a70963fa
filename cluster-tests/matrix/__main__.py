"""Runs SDKs through load balancers under every fault, and checks what they are told."""

import argparse
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, replace
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

import boto3

from . import nodejs
from .cells import CELLS, SAMPLE, check_coverage
from .cluster import ROOT, ZONES, run
from .trial import Row, run_cell

COLUMNS = ["calls", "failed calls", "failed records", "false responses", "longest wait"]
LINE = "{:30} {:8} {:>6} {:>13} {:>15} {:>16} {:>13}  {}"


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m matrix", description=__doc__)
    add = parser.add_argument
    binary = os.environ.get("TRISTREAM_BIN") or ROOT / "target/debug/tristream"
    add("cells", nargs="*", help="names or patterns, such as 'one/*'; by default, all cells")
    add("--sample", action="store_true", help="run a selection of cells, and three random others")
    add("--list", action="store_true", help="only print the names of the cells")
    add("--binary", type=Path, default=binary, help="by default, TRISTREAM_BIN or the debug build")
    add("--older", type=Path, metavar="BINARY", help="run a mixed cluster with this second binary")
    add("--older-zone", choices=ZONES, action="append", help="a zone that runs it (default: az-a)")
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
    if options.inside and os.getpid() != 1:
        parser.error("--inside is only for the namespaces that the matrix creates")
    patterns = options.cells + (SAMPLE if options.sample else []) or ["*"]
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in CELLS):
            parser.error(f"no cell matches {pattern}: see --list")
    options.cells = [name for name in CELLS if any(fnmatchcase(name, it) for it in patterns)]
    if options.sample:
        # The cells that last a minute would take the cores from the others.
        rest = [it for it in CELLS if it not in options.cells and CELLS[it].seconds < 60]
        options.cells += random.sample(rest, min(3, len(rest)))
    if options.older:
        options.cells = [name for name in options.cells if not CELLS[name].is_of_up]
        if not options.cells:
            parser.error("`tristream up` cannot run a mixed cluster")
    return options


def isolate(options: argparse.Namespace, name: str) -> list[Row]:
    """Runs a cell without the machine's network, and without the user's settings for AWS."""
    zone = options.zone or random.choice(ZONES)
    logs = options.logs.resolve() / name.replace("/", "-")
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    words = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]
    words += [sys.executable, "-Bu", "-m", "matrix", *sys.argv[1:], f"--inside={name}"]
    words += [f"--binary={options.binary.resolve()}", f"--zone={zone}", f"--logs={logs}"]
    words += [f"--older={options.older.resolve()}"] if options.older else []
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
    figures = [*counts, f"{row.longest_wait:.1f} s"] if row.calls else ["-"] * len(COLUMNS)
    return LINE.format(row.fault, row.balancer, *figures, "FAILED" if row.problems else "ok")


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
    if not options.json:
        print(LINE.format("fault", "balancer", *COLUMNS, "result"), flush=True)
    failed = []
    with ThreadPoolExecutor(options.jobs) as pool:
        for rows in pool.map(partial(isolate, options), options.cells):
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
