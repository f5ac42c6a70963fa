"""What Kubernetes does with the objects of the chart."""

import http.server
import pathlib
import re
import threading

from kubernetes import SECURED, SIX, WORKERS, ZONES, pod_name
from processes import free_port, until

ALERTS = pathlib.Path(__file__).resolve().parents[3] / "docs/monitoring/alerts.yml"
RULES = {"prometheusRule": {"enabled": True, "labels": {"release": "monitoring"}}}
EXTRAS = {
    "proxy": {"enabled": True},
    "chaos": {"enabled": True, "tokenSecret": "token", "args": ["--seed", 4000000000]},
    "env": [{"name": "TRISTREAM_STREAMS", "value": "orders:4"}],
    "imagePullSecrets": [{"name": "registry"}],
    "tolerations": [{"key": "storage", "operator": "Exists"}],
}


def test_wrong_values_are_refused(release):
    for values, message in [
        ({"image": ""}, "image is required"),
        ({"restart": {"image": ""}}, "restart.image is required"),
        ({"zones": {"az-b": ""}}, "zones.az-b is required"),
        ({"zones": {"az-b": "west"}}, "three different zones"),
        ({"zones": {"az-d": "south"}}, "'az-d' not allowed"),
        ({"nodesPerZone": 0}, "minimum"),
        ({"nodesPerZone": 17}, "maximum"),
        ({"archive": {"url": "/mnt/archive"}}, "does not match"),
        ({"archive": {"url": "s3://records"}}, "archive.keySecret or"),
        ({"archive": {"local": "2h"}}, "archive.url is required"),
        ({"chaos": {"enabled": True}}, "chaos.tokenSecret is required"),
        ({"user": 0}, "minimum"),
        ({"replicas": 2}, "'replicas' not allowed"),
        ({"terminationGracePeriodSeconds": 30}, "minimum"),
        ({"workers": {"replicas": 1}}, "workers.configSecret is required"),
        (SECURED | {"workers": {"replicas": 1, "configSecret": "c"}}, "keySecret is required"),
        ({"open": False}, "or open=true"),
        ({"clusterSecret": "cluster"}, "set tlsSecret, or allowPlainHttp"),
        (WORKERS | SECURED | {"clusterSecret": "key"}, "must not read the cluster secret"),
    ]:
        done = release.processes.run(*release.helm("template", values), check=False)
        assert done.returncode and message in done.stderr, f"{values}: {done.stderr}"


def test_no_field_is_unknown_and_all_pods_are_restricted(release):
    text = release.processes.run(*release.helm("template")).stdout
    misspelled = release.validate(text.replace("fsGroup:", "fsGrop:"), check=False)
    assert misspelled.returncode and "fsGrop" in misspelled.stderr, misspelled.stderr

    until("pods can be created",
          lambda: release.kubernetes.find(release.path("serviceaccounts/default")))
    for values in [(), (SECURED, SIX, WORKERS, RULES, EXTRAS)]:
        for item in release.render(*values).values():
            if template := item.get("spec", {}).get("template"):
                spec = template["spec"] | {"serviceAccountName": "default"}
                assert spec["securityContext"]["fsGroup"] == 10001
                spec["volumes"] = [*spec.get("volumes", []), {"name": "data", "emptyDir": {}}]
                pod = {"metadata": {"name": "trial"}, "spec": spec}
                release.kubernetes.create(release.path("pods?dryRun=All"), pod)


def test_the_platform_can_assign_the_user(release):
    text = str(release.render(WORKERS, EXTRAS, {"user": "assigned"}))
    assert "runAsNonRoot" in text and not re.search("'(runAsUser|runAsGroup|fsGroup)'", text)


def test_values_that_an_older_chart_lacks_have_defaults(release):
    reused = dict.fromkeys(["user", "proxy", "chaos", "guard"]) | {"restart": {"resources": None}}
    old, new = (release.processes.run(*release.helm("template", it)).stdout for it in (reused, {}))
    assert old == new


def test_chaos_gets_its_arguments_and_never_starts_by_itself(release):
    spec = release.render(EXTRAS)["CronJob", "ts-chaos"]["spec"]
    chaos, _ = spec["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    assert spec["suspend"] and chaos["args"] == ["--seed", "4000000000"]
    assert "FAULT" not in str(release.render())


def test_numbers_and_booleans_in_env_become_text(release):
    cases = [(4000000000, "4000000000"), (0, "0"), (0.5, "0.5"), (False, "false"), ('"<', '"<')]
    cases += [("", None), (None, None)]
    env = [{"name": f"V{n}", "value": value} for n, (value, _) in enumerate(cases)]
    pod = release.render({"env": env})["StatefulSet", "ts-az-c"]["spec"]["template"]["spec"]
    found = {it["name"]: it.get("value") for it in pod["containers"][0]["env"]}
    assert [found[it["name"]] for it in env] == [text for _, text in cases]


def test_workers_get_a_ca_bundle_and_a_service_account(release):
    values = WORKERS["workers"] | {"caBundleConfigMap": "roots", "serviceAccountName": "loader"}
    pod = release.render({"workers": values})["Deployment", "ts-worker"]["spec"]["template"]["spec"]
    [worker] = pod["containers"]
    [volume] = [it for it in pod["volumes"] if it.get("configMap", {}).get("name") == "roots"]
    [mount] = [it["mountPath"] for it in worker["volumeMounts"] if it["name"] == volume["name"]]
    assert {"name": "AWS_CA_BUNDLE", "value": f"{mount}/ca.crt"} in worker["env"]
    assert pod["serviceAccountName"] == "loader"


def test_nodes_get_the_archive(release):
    values = {"url": "s3://records", "local": "2h", "keySecret": "s3", "serviceAccountName": "own"}
    pod = release.render({"archive": values})["StatefulSet", "ts-az-b"]["spec"]["template"]["spec"]
    env = {it["name"]: it.get("value") or it["valueFrom"] for it in pod["containers"][0]["env"]}
    assert (env["TRISTREAM_ARCHIVE"], env["TRISTREAM_ARCHIVE_LOCAL"]) == ("s3://records", "2h")
    for name, key in [("ACCESS_KEY_ID", "accessKeyId"), ("SECRET_ACCESS_KEY", "secretAccessKey")]:
        assert env[f"TRISTREAM_ARCHIVE_{name}"] == {"secretKeyRef": {"name": "s3", "key": key}}
    assert pod["serviceAccountName"] == "own"
    assert "ARCHIVE" not in str(release.render({"archive": None}))


def test_the_alerts_are_those_of_the_manual(release):
    assert (release.chart / "files/alerts.yml").resolve() == ALERTS
    rule = release.render(RULES)["PrometheusRule", "ts"]
    names = [it["alert"] for group in rule["spec"]["groups"] for it in group["rules"]]
    assert names == re.findall(r"- alert: (\w+)", ALERTS.read_text())
    assert rule["metadata"]["labels"]["release"] == "monitoring"


def test_only_a_starting_node_must_be_whole_to_get_clients(release):
    [node] = release.render()["StatefulSet", "ts-az-a"]["spec"]["template"]["spec"]["containers"]
    assert node["readinessProbe"]["httpGet"]["path"] == "/readyz?node"
    startup = node["startupProbe"]
    assert startup["httpGet"]["path"] == "/readyz?whole", "plain /readyz succeeds while a node lags"
    assert startup["failureThreshold"] * startup["periodSeconds"] > 30 * 86_400


def budget_counts(release, **counts):
    path = release.path("poddisruptionbudgets/ts", "policy")
    until(f"the budget has {counts}",
          lambda: counts.items() <= release.kubernetes.find(path)["status"].items())


def test_a_second_eviction_is_refused_among_six_nodes(release):
    release.install(SIX, WORKERS)
    # A worker must not count as a node.
    [worker] = until("a worker exists", lambda: release.pods("worker"))
    ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    release.report(worker["metadata"]["name"], ready)
    release.set_ready(*release.nodes)
    budget_counts(release, currentHealthy=7, expectedPods=7)
    assert release.evict("ts-az-a-1") == 201
    assert release.evict("ts-az-b-0") == 429
    # Nor may a waiting drain take a node that fails its probe.
    release.set_ready("az-b", ready=False)
    budget_counts(release, currentHealthy=5)
    assert release.evict("ts-az-b-0") == 429


def test_no_node_is_evicted_while_a_ready_one_lags(release):
    release.install()
    release.set_ready(*ZONES)
    [guard] = release.pods("guard")[0]["spec"]["containers"]
    command = guard["readinessProbe"]["exec"]["command"]
    assert command[4:] == [f"ts-{az}-0.ts-nodes.{release.namespace}.svc:4567" for az in ZONES]

    def node(*healthy):
        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_response_only(200 if self.path in healthy else 503)
                self.end_headers()

        return serve(Handler)

    def probe(*addresses):
        return release.processes.run(*command[:4], *addresses, check=False).returncode == 0

    whole, lagging = node("/readyz?node", "/readyz?whole"), node("/readyz?node")
    for down in (node(), f"127.0.0.1:{free_port()}"):
        assert probe(whole, whole, down), "the budget counts this one itself"
        assert not probe(whole, down, down), "`helm install --wait` must wait"
    budget_counts(release, disruptionsAllowed=1)
    release.set_guard(probe(whole, lagging, whole))
    budget_counts(release, disruptionsAllowed=0)
    assert release.evict("ts-az-a-0") == 429

    release.set_guard(probe(whole, whole, whole))
    budget_counts(release, disruptionsAllowed=1)
    assert release.evict("ts-az-a-0") == 201


def serve_nodes(release, lagging):
    """Returns the URL of an HTTP proxy that responds in place of the nodes."""
    domain = f"ts-nodes.{release.namespace}.svc"
    nodes = {f"http://{pod_name(it)}.{domain}:4567/readyz": it for it in release.nodes}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            url, _, query = self.path.partition("?")
            assert "Authorization" not in self.headers
            lags = url not in nodes or ("whole" in query and nodes[url] in lagging)
            self.send_response_only(503 if lags else 200)
            self.end_headers()

    return f"http://{serve(Handler)}"


def serve(handler):
    server = http.server.HTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{server.server_port}"


class Upgrade:
    """A running `helm upgrade` or `helm rollback`, whose job has a pod that has not started."""

    def __init__(self, release, words):
        self.release, kubernetes = release, release.kubernetes
        before = uids(release)
        self.helm = release.processes.start("helm", *words, "--timeout=10m")

        def new_pod():
            assert self.helm.poll() is None, "helm ended without its job"
            return [it for it in release.pods("restart") if it["status"]["phase"] == "Pending"]

        [self.pod] = until("the job has a pod", new_pod)
        # The controller deletes the pods of a rolling update before it writes this status.
        for az in ZONES:
            path = release.path(f"statefulsets/ts-{az}", "apps")
            until(f"the change of {az} is observed", lambda path=path: (
                (it := kubernetes.find(path))["status"]["observedGeneration"]
                == it["metadata"]["generation"]
            ))
        assert uids(release) == before and not release.stopping(), "helm alone stopped a pod"
        release.set_guard(ready=True)
        account = self.pod["spec"]["serviceAccountName"]
        token = kubernetes.create(release.path(f"serviceaccounts/{account}/token"), {})
        self.token = token["status"]["token"]

    def start_job(self, lagging=()):
        [container] = self.pod["spec"]["containers"]
        rights = self.release.kubernetes.kubeconfig(self.release.namespace, self.token)
        words = container["command"] + container["args"]
        env = {it["name"]: it["value"] for it in container["env"] if it["name"] != "HOME"}
        env["HTTP_PROXY"] = serve_nodes(self.release, lagging)
        self.job = self.release.processes.start("job", *words, env=env | rights)

    def replace(self, node):
        """Expects that this pod alone stops, and returns its successor, which is not ready."""
        until("the job waits for the pod", lambda: self.job.said(f"{pod_name(node)} is back"))
        assert self.release.stopping() == [node]
        self.release.finish_stop(node)
        pod = self.release.placed(node)
        self.release.set_ready(node, ready=False)
        return pod

    def end(self):
        """The exit statuses of the job and of helm."""
        status = self.job.status()
        phase = "Failed" if status else "Succeeded"
        self.release.report(self.pod["metadata"]["name"], {"phase": phase})
        return status, self.helm.status()


def uids(release):
    return {node: release.pod(node)["metadata"]["uid"] for node in release.nodes}


def test_the_restart_job_can_only_evict_its_nodes(release):
    release.install(SIX)
    release.set_ready(*release.nodes)
    upgrade = Upgrade(release, release.helm("upgrade", *release.values, {"image": "tristream:2"}))
    call, token = release.kubernetes.call, upgrade.token
    for method, path in [
        ("GET", release.path("secrets")),
        ("GET", release.path("pods")),
        ("DELETE", release.path("pods/ts-az-a-0")),
        ("DELETE", release.path("statefulsets/ts-az-a", "apps")),
    ]:
        assert call(method, path, token=token)[0] == 403, f"the job may {method} {path}"
    assert release.evict("another", token) == 403
    assert release.evict("ts-az-c-1", token) in (201, 429)


def test_a_refused_restart_job_names_the_guard_and_can_be_stopped(release):
    release.install()
    release.set_ready(*ZONES)
    upgrade = Upgrade(release, release.helm("upgrade", *release.values, {"image": "tristream:2"}))
    release.set_guard(ready=False)
    budget_counts(release, disruptionsAllowed=0)
    upgrade.start_job()
    until("the budget refuses", lambda: upgrade.job.said("disruption budget"))
    upgrade.job.terminate()
    # In a pod, the script is process 1, which receives only the signals that it handles.
    assert upgrade.job.status() == 143
    assert upgrade.job.said("guard") and not release.stopping()


def test_an_upgrade_stops_at_a_pod_that_does_not_return_and_is_rolled_back(release):
    release.install()
    release.set_ready(*ZONES)
    before = uids(release)
    broken = {"image": "broken", "restart": {"timeoutSeconds": 2}}
    upgrade = Upgrade(release, release.helm("upgrade", *release.values, broken))
    # The job has to stop by itself.
    release.kubernetes.must("DELETE", release.path("poddisruptionbudgets/ts", "policy"))
    # A pod that is not whole goes first.
    release.set_ready("az-b", ready=False)
    upgrade.start_job()
    upgrade.replace("az-b")
    assert upgrade.end() == (1, 1) and upgrade.job.said("ts-az-b-0 is back and whole; no further")
    assert not release.stopping()

    # With two pods that are not whole, it stops none.
    release.set_ready("az-c", ready=False)
    upgrade.start_job()
    assert upgrade.job.status() == 1 and not release.stopping()
    release.set_ready("az-c")

    # Nor does it if they are ready, but lag.
    release.set_ready("az-b")
    upgrade.start_job(lagging=["az-a", "az-c"])
    assert upgrade.job.status() == 1 and not release.stopping()
    release.set_ready("az-b", ready=False)

    rollback = Upgrade(release, [
        "helm", "rollback", "ts", "1", "--namespace", release.namespace,
        "--kubeconfig", release.kubernetes.admin["KUBECONFIG"],
    ])
    rollback.start_job()
    assert rollback.replace("az-b")["spec"]["containers"][0]["image"] == "tristream:1"
    release.set_ready("az-b")
    assert rollback.end() == (0, 0) and not release.stopping()
    assert [az for az, uid in uids(release).items() if uid != before[az]] == ["az-b"]
