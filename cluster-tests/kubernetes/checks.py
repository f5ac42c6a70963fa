"""The checks. Each begins with a settled cluster, unless it installs one."""

import json
import pathlib
import re
import shlex
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from botocore.exceptions import BotoCoreError, ClientError
from kube import (
    ROOT,
    UPGRADE,
    attempt,
    cut_off,
    enter,
    get,
    manual,
    passes,
    paused,
    ready,
    service,
    set_values,
    settle,
    sh,
    tristream,
    until,
)
from load import client, load, new_stream, progress

PREVIOUS_RELEASE = (ROOT / ".ci/previous-release").read_text().strip()
LIST_STREAMS = (
    "curl -sS --retry 20 --retry-delay 1 --retry-all-errors -d {} "
    "-H X-Amz-Target:Kinesis_20131202.ListStreams -H Content-Type:application/x-amz-json-1.1"
)


def prints(script: str, text: str) -> bool:
    return text in attempt(script).stdout


def in_pod(component: str) -> str:
    return f"kubectl exec {min(until(f'a {component} is ready', lambda: ready(component)))} --"


def an_installation_with_pending_nodes_fails() -> None:
    sh("kubectl create namespace pending")
    done = attempt(
        "helm install tristream deploy/helm/tristream --namespace pending --values my-values.yaml"
        " --set zoneLabel=absent --wait --timeout 30s"
    )
    sh("kubectl delete namespace pending --wait=false")
    assert done.returncode and "tristream-guard" in done.stderr, done


def install() -> None:
    manual("Install")
    settle()
    assert [it["spec"]["nodeName"] for it in ready().values()] == ["m1", "m2", "m3"]


def install_the_previous_chart() -> None:
    paths = "deploy/helm/tristream docs/monitoring"
    sh(f"mkdir previous; git -C '{ROOT}' archive {PREVIOUS_RELEASE} {paths} | tar x -C previous")
    set_values(image="localhost/tristream:older", proxy=None)
    sh("helm install tristream previous/deploy/helm/tristream --values my-values.yaml")
    settle()

    older = tristream("--version")
    assert older != sh("tristream --version"), f"TRISTREAM_OLDER_BIN is the current {older}"


def delete_a_pod() -> None:
    sh("kubectl delete pod tristream-az-a-0")


def replace_a_volume() -> None:
    before = get("pvc data-tristream-az-b-0")["spec"]["volumeName"]
    manual("Replace a volume")
    settle()
    assert get("pvc data-tristream-az-b-0")["spec"]["volumeName"] != before


def drain_the_machine_of_the_guard() -> None:
    [guard] = until("the guard is ready", lambda: ready("guard")).values()
    machine = guard["spec"]["nodeName"]
    # A drain evicts its pods in any order. This is the one in which the budget refuses the guard.
    nodes = "--pod-selector app.kubernetes.io/component=node"
    sh(f"kubectl drain {machine} {nodes}")
    other = "m2" if machine == "m1" else "m1"
    second = attempt(f"kubectl drain {other} {nodes} --dry-run=server --timeout 10s")
    assert second.returncode and "disruption budget" in second.stderr, second
    manual("Drain a machine", variables=f"MACHINE={machine}")


def an_ended_guard_does_not_stall_an_upgrade() -> None:
    # A guard gives way by filling its log. Outside a drain, nothing deletes the evicted pod.
    [guard] = until("the guard is ready", lambda: ready("guard"))
    log = f"m?/log/pods/default_{guard}_*/guard/0.log"
    sh(f"head -c 1500000 /dev/urandom | base64 | tee --append {log}")
    until("another guard is ready", lambda: ready("guard").keys() - {guard})
    settle()
    set_values(guard={"resources": {"limits": {"memory": "300Mi"}}})
    with ThreadPoolExecutor() as pool:
        rollout = "kubectl rollout status deployment/tristream-guard --timeout 3m"
        command = pool.submit(sh, f"{UPGRADE} --no-hooks; {rollout}")

        def has_ended() -> bool:
            assert get("pdb tristream")["status"]["disruptionsAllowed"] <= 1
            return command.done()

        until("the guard is replaced", has_ended)
        command.result()


def restart_in_turn(block: int) -> None:
    before = settle()
    with ThreadPoolExecutor() as pool:
        command = pool.submit(manual, "Upgrade", block)

        def has_ended() -> bool:
            pods = get("pods --selector app.kubernetes.io/component=node")["items"]
            running = [
                pod for pod in pods for it in pod["status"].get("containerStatuses", [])
                if it["started"] and "deletionTimestamp" not in pod["metadata"]
            ]
            assert len(running) >= len(before) - 1, "two nodes were stopped at once"
            return command.done()

        until("the upgrade has ended", has_ended)
        command.result()
    assert not before & settle(), "a node was not restarted"


def upgrade() -> None:
    set_values(image="localhost/tristream:2")
    restart_in_turn(0)
    assert {it["spec"]["containers"][0]["image"][-2:] for it in ready().values()} == {":2"}


def restart() -> None:
    restart_in_turn(1)


def scale_out() -> None:
    before = settle()
    set_values(nodesPerZone=2)
    sh(UPGRADE)
    assert before < settle(), "a node was restarted"
    names = {it["name"] for it in json.loads(tristream("status --json"))["nodes"]}
    assert names == {f"az-{zone}{suffix}" for zone in "abc" for suffix in ("", "-1")}, names


def a_stopping_pod_drains_its_own_node() -> None:
    for pod, node in [("tristream-az-b-0", "az-b"), ("tristream-az-b-1", "az-b-1")]:
        hook = get(f"pod {pod}")["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]
        assert f"{node} leads nothing" in sh(f"kubectl exec {pod} -- {shlex.join(hook['command'])}")
        tristream(f"drain {node} --end")


def scale_in() -> None:
    set_values(nodesPerZone=1)
    refused = attempt(UPGRADE)
    assert refused.returncode and "tristream node remove az-" in refused.stderr, refused
    manual("Add and remove nodes")
    assert len(json.loads(tristream("status --json"))["nodes"]) == 3


def a_partial_outage_leaves_the_service_its_endpoints() -> None:
    stream, down = new_stream(16), {"tristream-az-a-0", "tristream-az-b-0"}
    kinesis = client(service("tristream"), read_timeout=3, retries={"total_max_attempts": 1})
    settle()
    others = [pod for name, pod in ready().items() if name not in down]
    probe = others[0]["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"]

    def put() -> bool:
        try:
            kinesis.put_record(StreamName=stream, PartitionKey=uuid.uuid4().hex, Data="x")
        except (BotoCoreError, ClientError):
            return False
        return True

    with paused(*down), ThreadPoolExecutor(initializer=enter, initargs=("m3",)) as pool:
        until("a group has no leader", lambda: not all(passes(it, "/readyz") for it in others))
        until("the others pass their probe", lambda: all(passes(it, probe) for it in others))
        names = {it["metadata"]["name"] for it in others}
        until("only the others are ready", lambda: ready().keys() == names)
        until("a shard takes a put", lambda: pool.submit(put).result())


def clients_leave_a_failed_node(name: str = "tristream-proxy") -> None:
    for what, fault in [
        ("a paused pod", paused("tristream-az-b-0")),
        ("a machine that is cut off", cut_off("m3")),
    ]:
        # New connections cover all nodes. A client that hangs outlasts the check.
        with load([name], ["m1"] * 6 + ["m2"] * 3, read_timeout=3600) as producers:
            with fault:
                print(f"  longest wait with {what}: {progress(producers, 25)} s")
            settle()


def the_proxy_outlasts_an_outage_of_dns() -> None:
    with load(["tristream-proxy"], ["m1"], retries={"total_max_attempts": 1}) as producers:
        with paused("coredns"):
            print(f"  longest wait: {progress(producers, 60)} s")
        settle()


def only_the_proxy_names_a_client() -> None:
    call = "curl -fsS --haproxy-protocol http://tristream-az-a-0.tristream-nodes:4560/healthz"
    sh(f"{in_pod('proxy')} {call}")
    assert attempt(f"{in_pod('guard')} {call}").returncode
    log = "kubectl logs tristream-az-a-0"
    until("the node says why", lambda: "--proxy-from does not list" in sh(log))


def only_the_names_of_the_chart_get_metrics() -> None:
    curl = f"{in_pod('guard')} curl -sS --output /dev/null --write-out %{{http_code}}"
    for address in [
        "tristream:4567",
        "tristream.default.svc:4567",
        "tristream.default.svc.cluster.local:4567",
        "tristream-proxy.default:4560",
        "tristream-az-a-0.tristream-nodes:4567",
    ]:
        assert sh(f"{curl} http://{address}/metrics") == "200", address

    assert sh(f"{curl} --header Host:evil.example http://tristream:4567/metrics") == "403"


def enable_the_proxy_and_chaos() -> None:
    manual("Run chaos")
    set_values(proxy={"enabled": True}, chaos={"enabled": True, "tokenSecret": "tristream-faults"})
    sh(f"{UPGRADE} --wait")
    assert not get("pods --selector app.kubernetes.io/component=chaos")["items"]


def chaos() -> None:
    sh("rm -rf reports; kubectl delete job chaos --ignore-not-found --cascade=foreground")
    output = manual("Run chaos", 1)
    print(output)
    assert "Failure" not in str(get("job chaos")["status"]["conditions"]), "chaos has failed"
    until("the job is complete", lambda: get("job chaos")["status"].get("succeeded"))
    assert "some clients use the endpoint http://tristream-proxy" in output
    [report] = pathlib.Path("reports").glob("*.html")
    assert report.read_text().rstrip().endswith("</script>")


def secure_and_add_a_worker() -> None:
    manual("Secure the cluster")
    sh("""
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=tristream -keyout tls.key -out tls.crt
        kubectl create secret tls tls --cert tls.crt --key tls.key
        kubectl create secret generic config --from-literal worker.toml=
    """)
    set_values(clusterSecret="tristream-cluster", tlsSecret="tls", workers={
        "replicas": 1, "configSecret": "config", "keySecret": "tristream-worker",
        "resources": {"limits": {"memory": "512Mi"}},
    })
    restart_in_turn(0)
    for address in ("tristream:6567", "tristream-proxy:4560"):
        call = f"{in_pod('guard')} {LIST_STREAMS} --insecure https://{address}"
        until("a key is required", partial(prints, call, "MissingAuthenticationToken"))
    log = "kubectl logs deployment/tristream-worker"
    until("the worker has connected", partial(prints, log, "connected to the cluster"))


def policies_see_the_address_of_the_client() -> None:
    [guard] = until("the guard is ready", lambda: ready("guard")).values()
    policy = json.dumps({"Version": "2012-10-17", "Statement": [{
        "Effect": "Allow", "Action": "kinesis:ListStreams", "Resource": "*",
        "Condition": {"IpAddress": {"aws:SourceIp": guard["status"]["podIP"]}},
    }]})
    tristream("user create shop")
    sh(f"echo '{policy}' | kubectl exec -i tristream-az-c-0 --"
       " tristream policy create near /dev/stdin --attach shop")
    key = ":".join(re.findall(r"aws_\w+ *= *(\S+)", tristream("key create shop")))
    call = f"{LIST_STREAMS} --aws-sigv4 aws:amz:us-east-1:kinesis -u {key} tristream-proxy:4560"
    until("that pod is admitted", partial(prints, f"{in_pod('guard')} {call}", "StreamNames"))
    until("another is denied", partial(prints, f"{in_pod('node')} {call}", "AccessDenied"))
