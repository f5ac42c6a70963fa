"""A cluster with a network namespace for each node, behind two load balancers.

The caller must be process 1 of new network and PID namespaces, so that everything ends with it.
"""

import os
import re
import secrets
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ZONES = ["az-a", "az-b", "az-c"]
# Each balancer listens at its address, and connects to the nodes from it.
BALANCERS = {"haproxy": "10.59.0.1", "keeping": "10.59.0.2"}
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
    """A supervised node. Its device `eth0` is connected to the device `port` of the bridge."""

    def __init__(self, number: int, home: Path, command: Sequence[object]) -> None:
        self.zone = ZONES[number % 3]
        self.name = self.zone if number < 3 else f"{self.zone}-{number // 3 + 1}"
        self.ip, self.port = f"10.59.0.{11 + number}", f"v{number}"
        self.log = home / f"{self.name}.log"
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
        flags += [f"--proxy-listen={self.ip}:4560", f"--proxy-from={BALANCERS['haproxy']}"]
        if number >= 3:
            flags += ["--join", f"--name={self.name}", f"--advertise={self.ip}:5567/{self.ip}:4567"]
        start(self.log, *self.inside, "sh", "-c", SUPERVISOR, "sh", *command, *flags)

    def get(self, path: str, seconds: float = 10) -> str:
        return get(f"{self.ip}:4567", path, seconds)

    def reports_failure(self) -> bool:
        """Whether the node responds to its health check with an error."""
        try:
            self.get("/readyz?node", 1)
        except OSError as error:
            return isinstance(error, urllib.error.HTTPError)
        return False

    def connections(self, balancer: str) -> set[str]:
        """The local addresses of the balancer's connections to this node."""
        lines = run(
            "ss", "-Htn", "state", "established", "src", BALANCERS[balancer], "dst", self.ip
        )
        return {line.split()[2] for line in lines.splitlines()}


class Cluster:
    """Keeps its data in the current directory, and its logs in `home`."""

    def __init__(self, binary: Path, count: int, flags: Sequence[str], home: Path) -> None:
        self.binary = binary
        os.environ["TRISTREAM_FAULT_TOKEN"] = secrets.token_hex(16)
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
        for address in BALANCERS.values():
            run("ip", "address", "add", f"{address}/24", "dev", "bridge0")
        self.nodes: list[Node] = []
        command = [binary, "node", "--enable-faults", *flags]
        for numbers in (range(3), range(3, count)):
            self.nodes.extend(Node(number, home, command) for number in numbers)
            self.wait_until_ready()
        keeping = KEEPING + "".join(f"    server {it.name} {it.ip}:4567\n" for it in self.nodes)
        for name, settings in (("haproxy", self.shipped_settings()), ("keeping", keeping)):
            Path(f"{name}.cfg").write_text(settings)
            start(home / f"{name}.log", "haproxy", "-db", "-f", f"{name}.cfg")
        wait("the balancers", lambda: [get(f"{it}:4560", "/readyz") for it in BALANCERS.values()])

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

    def wait_until_ready(self) -> None:
        paths = ("/readyz", "/readyz?node")
        wait("the nodes to be ready", lambda: [it.get(path) for it in self.nodes for path in paths])

    def command(self, *words: str) -> str:
        endpoints = ",".join(f"{node.ip}:5567" for node in self.nodes)
        return run(self.binary, *words, f"--endpoint={endpoints}")

    def metric(self, name: str) -> int:
        """The sum of a series over all nodes."""
        pattern = rf"(?m)^tristream_{re.escape(name)} (\d+)$"
        return sum(int(n) for it in self.nodes for n in re.findall(pattern, it.get("/metrics")))
