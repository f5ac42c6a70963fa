"""A control plane on loopback with three made-up machines, and releases of the chart in it.

No kubelet runs, so no container starts, and the tests report the state of pods themselves.
"""

import itertools
import json
import secrets
import ssl
import urllib.error
import urllib.request

from processes import LIMIT_SECONDS, free_port, until

ZONE_LABEL = "topology.kubernetes.io/zone"
ZONES = {"az-a": "west", "az-b": "east", "az-c": "north"}
REQUIRED = {"image": "tristream:1", "zones": ZONES, "restart": {"image": "kubectl:1"}, "open": True}
WORKERS = {"workers": {"replicas": 1, "configSecret": "config", "keySecret": "key"}}
SIX = {"nodesPerZone": 2}
SECURED = {"clusterSecret": "cluster", "tlsSecret": "tls"}
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,disruption,endpointslice,serviceaccount,"
    "persistentvolume-binder"
)
# Stands in for the definition of the Prometheus Operator, and does not judge the rules.
PROMETHEUS_RULE = {
    "metadata": {"name": "prometheusrules.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"plural": "prometheusrules", "kind": "PrometheusRule"},
        "versions": [{
            "name": "v1", "served": True, "storage": True,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": {
                "type": "object", "properties": {"groups": {"type": "array", "items": {
                    "type": "object", "x-kubernetes-preserve-unknown-fields": True,
                }}},
            }}}},
        }],
    },
}


def pod_name(node):
    """The pod of the node `az-a` is `ts-az-a-0`, and that of `az-a-1` is `ts-az-a-1`."""
    return f"ts-{node}-0" if node in ZONES else f"ts-{node}"


def node_names(per_zone):
    return [f"{az}-{n}" if n else az for az in ZONES for n in range(per_zone)]


def http(request, trusted=None):
    """The status and body of a response; status 0 if there is none."""
    context = ssl.create_default_context(cafile=trusted) if trusted else None
    opener = urllib.request.build_opener(
        urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context)
    )
    try:
        with opener.open(request, timeout=LIMIT_SECONDS) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError as error:
        return 0, str(error)


class Kubernetes:
    def __init__(self, processes):
        self.processes, self.numbers = processes, itertools.count()
        self.token, port = secrets.token_hex(), free_port()
        self.url, pair = f"https://127.0.0.1:{port}", processes.certificate()
        self.certificate, key = pair / "tls.crt", pair / "tls.key"
        self.admin = self.kubeconfig("admin", self.token)
        (processes.directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        clients, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        processes.start(
            "etcd", "etcd", "--data-dir=etcd", f"--initial-cluster=default={peers}",
            f"--listen-client-urls={clients}", f"--advertise-client-urls={clients}",
            f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}",
        )
        server = processes.start(
            "apiserver", "kube-apiserver", f"--etcd-servers={clients}", f"--secure-port={port}",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none", "--service-cluster-ip-range=198.51.100.0/24",
            f"--tls-cert-file={self.certificate}", f"--tls-private-key-file={key}",
            "--token-auth-file=tokens", "--authorization-mode=RBAC",
            f"--service-account-issuer={self.url}", f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            # Only a kubelet could remove the taint of a new machine.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        until("the API server is ready",
              lambda: server.poll() is not None or self.call("GET", "/readyz")[0] == 200)
        common = (f"--kubeconfig={self.admin['KUBECONFIG']}", "--leader-elect=false",
                  "--bind-address=127.0.0.1", "--secure-port=0")
        processes.start("scheduler", "kube-scheduler", *common)
        processes.start(
            "controllers", "kube-controller-manager", *common, f"--controllers={CONTROLLERS}",
            "--cloud-provider=", "--flex-volume-plugin-dir=plugins",
        )
        self.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", PROMETHEUS_RULE)
        self.create("/apis/storage.k8s.io/v1/storageclasses", {
            "metadata": {"name": "local"},
            "provisioner": "kubernetes.io/no-provisioner",
            "volumeBindingMode": "WaitForFirstConsumer",
        })
        for zone in ZONES.values():
            self.create("/api/v1/nodes", {
                "metadata": {"name": zone, "labels": {ZONE_LABEL: zone}},
                "status": {"capacity": {"cpu": "1000", "memory": "10Ti", "pods": "1000"}},
            })
        until("PrometheusRule is served",
              lambda: self.call("GET", "/apis/monitoring.coreos.com/v1/prometheusrules")[0] == 200)

    def kubeconfig(self, name, token):
        """The environment in which kubectl and helm use this token."""
        file = self.processes.directory / f"{name}.kubeconfig"
        cluster = {"server": self.url, "certificate-authority": str(self.certificate)}
        file.touch(0o600)
        file.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "it",
            "clusters": [{"name": "it", "cluster": cluster}],
            "users": [{"name": "it", "user": {"token": token}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
        }))
        return {"KUBECONFIG": str(file)}

    def call(self, method, path, body=None, token=None):
        kind = "strategic-merge-patch+json" if method == "PATCH" else "json"
        headers = {
            "Authorization": f"Bearer {token or self.token}", "Content-Type": f"application/{kind}",
        }
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        return http(request, self.certificate)

    def must(self, method, path, body=None):
        status, text = self.call(method, path, body)
        assert 200 <= status < 300, f"{method} {path}: {status} {text}"
        return json.loads(text)

    def create(self, path, body):
        return self.must("POST", path, body)

    def find(self, path):
        status, text = self.call("GET", path)
        assert status in (200, 404), f"{path}: {status} {text}"
        return json.loads(text) if status == 200 else None


class Release:
    """The release `ts`, in a new namespace that admits only restricted pods."""

    def __init__(self, kubernetes, processes, chart):
        self.kubernetes, self.processes, self.chart = kubernetes, processes, chart
        self.namespace = f"test-{next(kubernetes.numbers)}"
        self.values_files = (processes.directory / f"values-{n}.json" for n in itertools.count())
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        kubernetes.create(
            "/api/v1/namespaces", {"metadata": {"name": self.namespace, "labels": labels}}
        )

    def path(self, rest, group=None):
        return f"{f'/apis/{group}' if group else '/api'}/v1/namespaces/{self.namespace}/{rest}"

    def helm(self, verb, *values, name="ts"):
        """A command line, with these values on top of the required ones."""
        words = ["helm", verb, name, self.chart, "--namespace", self.namespace,
                 "--kubeconfig", self.kubernetes.admin["KUBECONFIG"]]
        for layer, file in zip([REQUIRED, *values], self.values_files, strict=False):
            file.write_text(json.dumps(layer))
            words += ["--values", file]
        return words

    def validate(self, manifests, check=True):
        return self.processes.run(
            "kubectl", "create", "--namespace", self.namespace, "--dry-run=server",
            "--validate=strict", "--output=json", "--filename=-",
            env=self.kubernetes.admin, stdin=manifests, check=check,
        )

    def render(self, *values):
        """The objects as the API server would store them, by kind and name."""
        text = self.validate(self.processes.run(*self.helm("template", *values)).stdout).stdout
        found = {}
        while text := text.lstrip():
            item, end = json.JSONDecoder().raw_decode(text)
            found[item["kind"], item["metadata"]["name"]], text = item, text[end:]
        return found

    def install(self, *values):
        """Installs the chart, with a volume for each node, and waits until the pods are placed."""
        self.values = [{"storage": {"className": "local"}}, *values]
        self.nodes = node_names(max(it.get("nodesPerZone", 1) for it in self.values))
        for node in self.nodes:
            zone = ZONES[node[:len("az-a")]]
            term = {"matchExpressions": [{"key": ZONE_LABEL, "operator": "In", "values": [zone]}]}
            self.kubernetes.create("/api/v1/persistentvolumes", {
                "metadata": {"name": f"{self.namespace}-{node}"},
                "spec": {
                    "storageClassName": "local", "capacity": {"storage": "100Gi"},
                    "accessModes": ["ReadWriteOnce"], "local": {"path": "/made-up"},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
                },
            })
        self.processes.run(*self.helm("install", *self.values))
        for node in self.nodes:
            self.placed(node)
        self.set_guard(ready=True)

    def set_guard(self, ready):
        """Lets an outdated guard stop, and reports the state of the current one."""
        def current():
            wanted = self.kubernetes.find(self.path("deployments/ts-guard", "apps"))["spec"]
            for pod in self.pods("guard"):
                name, [container] = pod["metadata"]["name"], pod["spec"]["containers"]
                if "deletionTimestamp" in pod["metadata"]:
                    self.kubernetes.call("DELETE", self.path(f"pods/{name}?gracePeriodSeconds=0"))
                elif container["image"] == wanted["template"]["spec"]["containers"][0]["image"]:
                    return name
            return None

        conditions = [{"type": "Ready", "status": str(ready)}]
        self.report(until("the guard exists", current), {"phase": "Running", "conditions": conditions})

    def pod(self, node):
        return self.kubernetes.find(self.path(f"pods/{pod_name(node)}"))

    def pods(self, component):
        path = self.path(f"pods?labelSelector=app.kubernetes.io/component={component}")
        return self.kubernetes.find(path)["items"]

    def placed(self, node):
        return until(f"{node} is placed",
                     lambda: (pod := self.pod(node)) and "nodeName" in pod["spec"] and pod)

    def report(self, name, status):
        self.kubernetes.must("PATCH", self.path(f"pods/{name}/status"), {"status": status})

    def set_ready(self, *nodes, ready=True):
        for node in nodes:
            self.report(pod_name(node), {
                "phase": "Running",
                "podIP": f"192.0.2.{self.nodes.index(node) + 1}",
                "conditions": [{"type": "Ready", "status": str(ready)}],
            })

    def stopping(self):
        return [it for it in self.nodes if "deletionTimestamp" in self.pod(it)["metadata"]]

    def finish_stop(self, node):
        def is_noticed():
            budget = self.kubernetes.find(self.path("poddisruptionbudgets/ts", "policy"))
            return not (budget and budget["status"].get("disruptedPods"))

        # Otherwise, the budget would take the successor for the evicted pod, for two minutes.
        until("the budget has noticed the stop", is_noticed)
        self.kubernetes.must("DELETE", self.path(f"pods/{pod_name(node)}?gracePeriodSeconds=0"))

    def evict(self, name, token=None):
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self.kubernetes.call("POST", self.path(f"pods/{name}/eviction"), body, token)[0]
