"""Runs a suite of checks. Start it with `./run python3 -m suites NAME`."""

import pathlib
import subprocess
import sys
import time
from collections.abc import Callable

import checks
from kube import attempt, set_values, settle, sh, until
from load import Producer, load, progress

MACHINES = ["m1", "m2", "m3"]
QUOTA = "kubectl create quota memory --hard limits.memory=100Gi"


def run(*steps: Callable[[], None], producers: list[Producer] | None = None) -> None:
    for step in steps:
        started = time.monotonic()
        step()
        settle()
        wait = f", longest wait of a producer {progress(producers, 3)} s" if producers else ""
        print(f"passed {step.__name__} ({time.monotonic() - started:.0f} s{wait})")


def operations() -> None:
    # The chart also sets these variables, and an added node's address refers to the second.
    data = "/var/lib/tristream/elsewhere"
    set_values(user=23456, env=[
        {"name": "TRISTREAM_DATA_DIR", "value": data},
        {"name": "POD_NAME", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
    ])
    run(checks.install)
    assert sh(f"kubectl exec tristream-az-a-0 -- stat -c %u {data}") == "23456\n"
    with load(["tristream", "tristream-proxy"], MACHINES) as producers:
        run(
            checks.delete_a_pod,
            checks.replace_a_volume,
            checks.drain_the_machine_of_the_guard,
            checks.an_ended_guard_does_not_stall_an_upgrade,
            checks.upgrade,
            checks.scale_out,
            checks.a_stopping_pod_drains_its_own_node,
            checks.scale_in,
            producers=producers,
        )


def outages() -> None:
    run(
        checks.install,
        checks.an_installation_with_pending_nodes_fails,
        checks.only_the_proxy_names_a_client,
        checks.only_the_names_of_the_chart_get_metrics,
        checks.clients_leave_a_failed_node,
        checks.the_proxy_outlasts_an_outage_of_dns,
        checks.restart,
        checks.scale_out,
        checks.a_partial_outage_leaves_the_service_its_endpoints,
    )


def chaos(open_runs: str = "0") -> None:
    run(checks.install_the_previous_chart)
    with load(["tristream"], MACHINES) as producers:
        run(checks.upgrade, producers=producers)
        run(checks.enable_the_proxy_and_chaos, producers=producers)
        run(*[checks.chaos] * int(open_runs), producers=producers)
        run(checks.secure_and_add_a_worker, producers=producers)
    run(checks.policies_see_the_address_of_the_client, checks.chaos)


def prepare() -> None:
    """Restricts the namespace, and creates the secrets, whose root key the producers use."""
    sh(f"kubectl label namespace default pod-security.kubernetes.io/enforce=restricted; {QUOTA}")
    log = pathlib.Path("up.log")
    with log.open("w") as file:
        up = subprocess.Popen(["tristream", "up", "--secure"], stdout=file, stderr=file)
    until("`tristream up` is ready", lambda: "ready " in log.read_text())
    up.terminate()
    up.wait()
    sh(r"mkdir .aws; sed 's/^\[.*/[default]/' tristream-data/secrets/credentials >.aws/credentials")


if __name__ == "__main__":
    suites: list[Callable[..., None]] = [operations, outages, chaos]
    suite = {it.__name__: it for it in suites}[sys.argv[1]]
    try:
        prepare()
        suite(*sys.argv[2:])
    except Exception:
        print(attempt("""
            kubectl logs --selector app.kubernetes.io/name=tristream --prefix --tail 30 || true
            kubectl events --types Warning | tail -n 20
            kubectl get pods --output wide
        """).stdout)
        print(f"FAILED {suite.__name__}")
        raise
