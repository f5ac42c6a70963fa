"""A cluster with a network namespace for each node, behind two load balancers, or one of `up`.

The caller must be process 1 of new network and PID namespaces, so that everything ends with it.
"""

import os
import re
import secrets
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ZONES = ["az-a", "az-b", "az-c"]
# Each balancer listens at its address, and connects to the nodes from it.
BALANCERS = {"haproxy": "10.59.0.1", "keeping": "10.59.0.2", "up": "127.0.0.1"}
EXITED = "The node has exited with status"
SUPERVISOR = f'for _ in $(seq 20); do "$@"; echo "{EXITED} $?."; sleep 0.2; done'
# Like a Kubernetes Service, it has no PROXY protocol, no second try and no fallback.
KEEPING = f"""
global
    fd-hard-limit 4096
listen keeping
    mode tcp
    bind {BALANCERS["keeping"]}:4560
    source {BALANCERS["keeping"]}
    balance roundrobin
    retries 0
    timeout connect 5s
    timeout client 1h
    timeout server 1h
    timeout check 750ms
    option httpchk GET /readyz?node
    default-server check inter 500ms fastinter 100ms fall 2 rise 2
"""


def run(*words: object) -> str:
    command = [str(word) for word in words]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(command)}` failed: {done.stderr.strip()}")
    return done.stdout


def start(log: Path, *words: object) -> int:
    with log.open("a") as output:
        return subprocess.Popen([str(word) for word in words], stdout=output, stderr=output).pid


def within(seconds: float, holds: Callable[[], object]) -> bool:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        with suppress(OSError):
            if holds():
                return True
        time.sleep(0.2)
    return False


def wait(what: str, holds: Callable[[], object], seconds: float = 120) -> None:
    if not within(seconds, holds):
        raise TimeoutError(f"waited {seconds} s for {what}")


def get(address: str, path: str, seconds: float = 10) -> str:
    with urllib.request.urlopen(f"http://{address}{path}", timeout=seconds) as response:
        return str(response.read().decode())


class Node:
    """A supervised node."""

    def __init__(self, number: int, home: Path, is_of_up: bool) -> None:
        self.number = number
        self.zone = ZONES[number % 3]
        self.name = self.zone if number < 3 else f"{self.zone}-{number // 3 + 1}"
        self.ip, offset = ("127.0.0.1", number) if is_of_up else (f"10.59.0.{11 + number}", 0)
        self.api, self.peer = f"{self.ip}:{4567 + offset}", f"{self.ip}:{5567 + offset}"
        self.log, self.port = home / f"{self.name}.log", f"v{number}"

    def start(self, command: Sequence[object], settings: str) -> None:
        """Starts it in a namespace, whose `eth0` is connected to the device `port` of the bridge."""
        holder = start(self.log, "unshare", "--net", "sleep", "1d")
        own = os.readlink("/proc/self/ns/net")
        wait("a namespace", lambda: os.readlink(f"/proc/{holder}/ns/net") != own)
        self.inside = ["nsenter", f"--target={holder}", "--net"]
        run("ip", "link", "add", self.port, "type", "veth", "peer", "eth0", "netns", holder)
        run("ip", "link", "set", self.port, "master", "bridge0", "up")
        run(*self.inside, "ip", "address", "add", f"{self.ip}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run(*self.inside, "ip", "link", "set", device, "up")
        founders = (f"{az}=10.59.0.{at}:5567/10.59.0.{at}:4567" for at, az in enumerate(ZONES, 11))
        flags = [f"--az={self.zone}", f"--nodes={','.join(founders)}", f"--data-dir={self.name}"]
        if settings:
            flags = [f"--config={self.write_settings(settings)}"]
        flags += [f"--proxy-listen={self.ip}:4560", f"--proxy-from={BALANCERS['haproxy']}"]
        if self.number >= 3:
            flags += ["--join", f"--name={self.name}", f"--advertise={self.peer}/{self.api}"]
        start(self.log, *self.inside, "sh", "-c", SUPERVISOR, "sh", *command, *flags)

    def write_settings(self, settings: str) -> Path:
        """The settings file of one of the first three nodes. It replaces most flags."""
        token = os.environ["TRISTREAM_FAULT_TOKEN"]
        text = f'az = "{self.zone}"\ndata_dir = "{self.name}"\nfault_token = "{token}"\n{settings}'
        for at, az in enumerate(ZONES, 11):
            text += f'[[nodes]]\naz = "{az}"\n'
            text += f'peer = "10.59.0.{at}:5567"\nkinesis = "10.59.0.{at}:4567"\n'

        path = Path(f"{self.name}.toml")
        path.write_text(text)
        return path

    def get(self, path: str, seconds: float = 10) -> str:
        return get(self.api, path, seconds)

    def pid(self) -> int:
        return int(Path(self.name, "node.pid").read_text().split()[0])

    def reports_failure(self) -> bool:
        """Whether the node responds to its health check with an error."""
        try:
            self.get("/readyz?node", 1)
        except OSError as error:
            return isinstance(error, urllib.error.HTTPError)
        return False

    def connections(self, balancer: str) -> set[str]:
        """The local addresses of the balancer's connections to this node."""
        ends = ["src", BALANCERS[balancer], "dst", self.api if balancer == "up" else self.ip]
        lines = run("ss", "-Htn", "state", "established", *ends)
        return {line.split()[2] for line in lines.splitlines()}


class Cluster:
    """Keeps its data in the current directory, and its logs in `home`."""

    def __init__(self, binary: Path, count: int, home: Path, is_of_up: bool) -> None:
        self.binary, self.home = binary, home
        self.nodes = [Node(number, home, is_of_up) for number in range(count)]
        os.environ["TRISTREAM_FAULT_TOKEN"] = secrets.token_hex(16)
        os.environ["TRISTREAM_OPEN"] = "1"
        run("ip", "link", "set", "lo", "up")

    def start_up(self, flags: Sequence[str]) -> None:
        """Starts the nodes with `tristream up`, behind its endpoint."""
        words = ["up", "--data-dir=up", "--respawn", "--no-worker", *flags]
        start(self.home / "up.log", self.binary, *words, f"--nodes={len(self.nodes)}")
        wait("the endpoint", lambda: get(f"{BALANCERS['up']}:4560", "/readyz"))
        self.wait_until_ready()
        for node in self.nodes:
            start(node.log, "tail", "--lines=+1", "--follow", f"up/{node.name}/node.log")

    def start(self, flags: Sequence[str], binaries: Mapping[str, Path], settings: str) -> None:
        """Starts the nodes and two balancers. `binaries` names the zones that run another one."""
        addresses = [BALANCERS["haproxy"], BALANCERS["keeping"]]
        run("ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        for address in addresses:
            run("ip", "address", "add", f"{address}/24", "dev", "bridge0")
        for nodes in (self.nodes[:3], self.nodes[3:]):
            for it in nodes:
                it.start([binaries.get(it.zone, self.binary), "node", *flags], settings)
            self.wait_until_ready(nodes)
        self.wait_until_ready()
        keeping = KEEPING + "".join(f"    server {it.name} {it.ip}:4567\n" for it in self.nodes)
        for name, text in (("haproxy", self.shipped_settings()), ("keeping", keeping)):
            Path(f"{name}.cfg").write_text(text)
            start(self.home / f"{name}.log", "haproxy", "-db", "-f", f"{name}.cfg")
        wait("the balancers", lambda: [get(f"{it}:4560", "/readyz") for it in addresses])

    def shipped_settings(self) -> str:
        """deploy/haproxy.cfg with the addresses of this cluster."""

        def for_each_node(line: re.Match[str]) -> str:
            return "".join(
                line[0].replace("az-a:", f"{it.ip}:").replace("az-a", it.name) for it in self.nodes
            )

        settings = re.sub(r" *server az-[bc].*\n", "", (ROOT / "deploy/haproxy.cfg").read_text())
        settings = settings.replace("parse-resolv-conf", "nameserver none 127.0.0.1:53")
        settings = settings.replace("bind :", f"bind {BALANCERS['haproxy']}:")
        return re.sub(r" *server az-a.*\n", for_each_node, settings)

    def wait_until_ready(self, nodes: Sequence[Node] = ()) -> None:
        nodes, paths = nodes or self.nodes, ("/readyz", "/readyz?node")
        wait("the nodes to be ready", lambda: [it.get(path) for it in nodes for path in paths])

    def command(self, *words: str) -> str:
        endpoints = ",".join(node.peer for node in self.nodes)
        return run(self.binary, *words, f"--endpoint={endpoints}")

    def metric(self, name: str) -> int:
        """The sum of a series over all nodes."""
        pattern = rf"(?m)^tristream_{re.escape(name)} (\d+)$"
        return sum(int(n) for it in self.nodes for n in re.findall(pattern, it.get("/metrics")))
