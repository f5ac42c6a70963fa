"""Runs the commands of the chart's containers as processes, with other addresses and paths."""

import json
import os
import re
import shutil
import urllib.request

from kubernetes import SECURED, SIX, WORKERS, ZONES, http, node_names
from processes import free_port, until

BINARY = os.environ["TRISTREAM_BIN"]
ADDRESS = re.compile(r"([\w.-]+):(\d+)")
REFERENCE = re.compile(r"\$\((\w+)\)")
UNSIGNED = "MissingAuthenticationToken"


class Container:
    """The only container of a workload. `ports` maps each host and port to one on loopback."""

    def __init__(self, processes, workload, host, ports, secrets):
        self.processes, self.host, self.ports = processes, host, ports
        self.name, pod = host.partition(".")[0], workload["spec"]["template"]["spec"]
        [self.spec] = pod["containers"]
        self.grace_seconds = pod["terminationGracePeriodSeconds"]
        self.root, self.read_only = processes.directory / self.name, {}
        volumes = {it["name"]: it for it in pod.get("volumes", [])}
        self.mounts = [it["mountPath"] for it in self.spec["volumeMounts"]]
        for mount in self.spec["volumeMounts"]:
            directory = self.root / mount["mountPath"].lstrip("/")
            directory.mkdir(parents=True, exist_ok=True)
            if secret := volumes.get(mount["name"], {}).get("secret"):
                assert secret["defaultMode"] == 0o440, "only root and fsGroup may read a Secret"
                # As a kubelet lays them out.
                shutil.rmtree(directory)
                (directory / "..data").mkdir(parents=True)
                for file in secrets[secret["secretName"]]:
                    os.chmod(shutil.copy(file, directory / "..data"), secret["defaultMode"])
                    (directory / file.name).symlink_to(f"..data/{file.name}")
                self.read_only[directory] = sorted(directory.iterdir())
        # Scripts find the binary by the name that it has in the image.
        binaries = self.root / "bin"
        binaries.mkdir(exist_ok=True)
        (binaries / "tristream").unlink(missing_ok=True)
        (binaries / "tristream").symlink_to(BINARY)
        self.env = {"PATH": f"{binaries}:{os.environ['PATH']}"}
        for variable in self.spec["env"]:
            self.env[variable["name"]] = self.value(variable)
        # The default ports may belong to another cluster on this machine.
        assert "TRISTREAM_ENDPOINTS" in self.env

    def value(self, variable):
        """As a kubelet computes it, from the pod's name or from earlier variables."""
        if source := variable.get("valueFrom"):
            assert source["fieldRef"]["fieldPath"] == "metadata.name"
            return self.name
        return self.substitute(REFERENCE.sub(lambda it: self.env[it[1]], variable["value"]))

    def substitute(self, text):
        if text.startswith("/"):
            assert any(f"{text}/".startswith(f"{it}/") for it in self.mounts), f"no volume: {text}"
            return f"{self.root}{text}"
        return ADDRESS.sub(lambda it: self.address(it[1], int(it[2])), text)

    def address(self, host, port):
        return f"127.0.0.1:{self.ports[self.host if host == '0.0.0.0' else host, port]}"

    def words(self, command):
        assert command[0] in ("tristream", "sh")
        return list(map(self.substitute, command))

    def start(self):
        words = self.words(self.spec["command"] + self.spec.get("args", []))
        self.process = self.processes.start(self.name, *words, env=self.env)

    def execute(self, *command, stdin=""):
        return self.processes.run(*self.words(command), env=self.env, stdin=stdin).stdout

    def pre_stop(self):
        command = self.spec["lifecycle"]["preStop"]["exec"]["command"]
        assert int(re.search(r"--timeout (\d+)s", command[-1])[1]) < self.grace_seconds
        self.execute(*command)

    def url(self, port, scheme="http"):
        [number] = [it["containerPort"] for it in self.spec["ports"] if it["name"] == port]
        return f"{scheme}://{self.address(self.host, number)}"

    def is_ready(self):
        assert self.process.poll() is None, f"{self.name} has exited"
        probes = [self.spec[it]["httpGet"] for it in ("startupProbe", "readinessProbe")]
        return all(http(self.url(it["port"]) + it["path"])[0] == 200 for it in probes)


def containers(release, secrets, ports, *values):
    """The nodes, zone by zone, and a worker. Adds their addresses to `ports`."""
    processes, objects = release.processes, release.render(WORKERS, *values)
    config = processes.directory / "worker.toml"
    config.touch()
    workloads = {}
    for az in ZONES:
        workload = objects["StatefulSet", f"ts-{az}"]
        service = workload["spec"]["serviceName"]
        assert objects["Service", service]["spec"]["clusterIP"] == "None"
        for ordinal in range(workload["spec"]["replicas"]):
            host = f"ts-{az}-{ordinal}.{service}.{release.namespace}.svc"
            workloads[host] = workload
            for port in workload["spec"]["template"]["spec"]["containers"][0]["ports"]:
                ports.setdefault((host, port["containerPort"]), free_port())
    workloads["worker"] = objects["Deployment", "ts-worker"]
    secrets = secrets | {"config": [config]}
    return [Container(processes, it, host, ports, secrets) for host, it in workloads.items()]


def start(nodes):
    for node in nodes:
        node.start()
    until("the nodes are ready", lambda: all(node.is_ready() for node in nodes))


def run_cluster(release, secrets, *values):
    """Starts the nodes and a worker, stops az-b as a kubelet would, and returns az-b."""
    a, b, c, worker = containers(release, secrets, {}, *values)
    worker.start()
    start([a, b, c])
    until("the worker has connected", lambda: worker.process.said("connected to the cluster"))
    a.execute("tristream", "stream", "create", "orders", "--shards", "3", "--wait")
    a.execute("tristream", "put", "orders", "-", stdin="before\n")

    b.pre_stop()
    status = json.loads(a.execute("tristream", "status", "--json"))
    assert [it["az"] for it in status["nodes"] if it.get("drained_seconds")] == ["az-b"], status
    assert b.process.stop() == 0
    a.execute("tristream", "put", "orders", "-", stdin="after\n")
    # Otherwise, the client service would lose all its endpoints with one node.
    until("the other nodes are ready", lambda: a.is_ready() and c.is_ready())
    for container in (a, b, c, worker):
        for directory, files in container.read_only.items():
            assert sorted(directory.iterdir()) == files, f"{directory} is read-only in a pod"
    return b


def make_secrets(processes):
    """The files of each Secret, made as docs/operating/kubernetes.md describes."""
    up = processes.start(
        "up", BINARY, "up", "--secure", "--no-worker",
        "--port", free_port(3), "--peer-port", free_port(3), "--tls-port", free_port(3),
    )
    try:
        until("up is ready", lambda: up.said("ready "))
    finally:
        up.stop()
    made = processes.directory / "tristream-data/secrets"
    return {
        "cluster": [made / "secret"],
        "key": list((made / "worker").iterdir()),
        "tls": sorted(processes.certificate().iterdir()),
    }


def list_streams_unsigned(url, trusted=None):
    headers = {
        "X-Amz-Target": "Kinesis_20131202.ListStreams",
        "Content-Type": "application/x-amz-json-1.1",
    }
    return http(urllib.request.Request(url, b"{}", headers), trusted)[1]


def test_an_open_cluster_drains_and_replaces_a_lost_volume(release):
    node = run_cluster(release, {})
    shutil.rmtree(node.env["TRISTREAM_DATA_DIR"])
    start([node])
    assert "orders" in list_streams_unsigned(node.url("kinesis"))


def test_further_pods_join_drain_and_leave_under_their_own_names(release):
    *nodes, _ = containers(release, {}, {}, SIX)
    first, leaving = nodes[0], nodes[3]

    def listed():
        return json.loads(first.execute("tristream", "status", "--json"))["nodes"]

    start(nodes)
    assert sorted(it["name"] for it in listed()) == node_names(2)
    first.execute("tristream", "stream", "create", "orders", "--shards", "4", "--wait")
    leaving.pre_stop()
    assert [it["name"] for it in listed() if it.get("drained_seconds")] == ["az-b-1"]

    first.execute("tristream", "node", "remove", "az-b-1")
    # The chart lowers `nodesPerZone` only over pods that are not ready.
    leaving.process.status()
    leaving.start()
    assert leaving.process.status() and leaving.process.said("was removed from the cluster")


def test_a_secured_cluster_drains_and_restarts(release):
    secrets = make_secrets(release.processes)
    node = run_cluster(release, secrets, SECURED)
    start([node])
    certificate, _ = secrets["tls"]
    assert UNSIGNED in list_streams_unsigned(node.url("tls", "https"), certificate)


def test_an_upgrade_secures_an_open_cluster(release):
    secrets, ports = make_secrets(release.processes), {}
    *nodes, _ = containers(release, {}, ports)
    *successors, _ = containers(release, secrets, ports, SECURED)
    start(nodes)
    for index, successor in enumerate(successors):
        nodes[index].pre_stop()
        assert nodes[index].process.stop() == 0
        nodes[index] = successor
        successor.start()
        until("all nodes are ready", lambda: all(node.is_ready() for node in nodes))
    until("the cluster is secured",
          lambda: all(UNSIGNED in list_streams_unsigned(node.url("kinesis")) for node in nodes))
