"""Runs the tests of the chart against one control plane. Start it with ../check."""

import contextlib
import pathlib
import signal
import sys
import tempfile
import time
import traceback

import objects
from kubernetes import Kubernetes, Release
from processes import Processes

CHART = pathlib.Path(__file__).resolve().parents[1] / "tristream"
TESTS = [test for name, test in vars(objects).items() if name.startswith("test_")]


def passes(kubernetes, test, chart=CHART):
    started = time.monotonic()
    with Processes(kubernetes.processes.directory) as processes:
        try:
            test(Release(kubernetes, processes, chart))
        except Exception:  # noqa: BLE001
            traceback.print_exc(file=sys.stdout)
            processes.print_logs()
            print(f"FAILED {test.__name__}", flush=True)
            return False
    print(f"passed {test.__name__} ({time.monotonic() - started:.0f} s)", flush=True)
    return True


@contextlib.contextmanager
def control_plane():
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("stopped by a signal"))
    with tempfile.TemporaryDirectory() as directory, Processes(directory) as processes:
        try:
            yield Kubernetes(processes)
        except Exception:
            processes.print_logs()
            raise


if __name__ == "__main__":
    words = sys.argv[1:] or [""]
    chosen = [test for test in TESTS if any(word in test.__name__ for word in words)]
    if not chosen:
        sys.exit("no test has such a name")
    with control_plane() as plane:
        results = [passes(plane, test) for test in chosen]
    sys.exit(0 if all(results) else 1)
