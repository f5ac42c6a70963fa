"""Transfers through a slow link to a peer port. They take minutes, so they run with --bench."""

import contextlib
import json
import os
import socket
import socketserver
import threading
import time

import pytest

from harness import BINARY, Cluster, Process, answers, free_ports, parse, run, wait

pytestmark = pytest.mark.bench
BYTES_PER_SECOND = 200_000


class Link(socketserver.ThreadingTCPServer):
    """A proxy whose connections share one rate."""

    daemon_threads, request_queue_size = True, 64

    def __init__(self, port):
        super().__init__(("127.0.0.1", 0), None)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        self.port, self.address = port, f"127.0.0.1:{self.server_address[1]}"
        self.lock, self.free_at, self.carried, self.rate = threading.Lock(), 0, 0, BYTES_PER_SECOND
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        print(f"the link carried {self.carried} bytes")
        self.shutdown()
        self.server_close()

    def finish_request(self, near, _):
        with socket.socket() as far, contextlib.suppress(OSError):
            far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
            far.connect(("127.0.0.1", self.port))
            threading.Thread(target=self.copy, args=(far, near), daemon=True).start()
            self.copy(near, far)

    def copy(self, source, sink):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(4096):
                with self.lock:
                    now = time.monotonic()
                    self.free_at = end = max(self.free_at, now) + len(data) / self.rate
                    self.carried += len(data)
                time.sleep(end - now)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def rows(megabytes):
    return [{"n": n, "noise": os.urandom(5_000).hex()} for n in range(100 * megabytes)]


@pytest.fixture
def far(place):
    """A cluster whose nodes reach each other directly."""
    with Cluster(place, "--no-worker") as c:
        c.peers = c.env["TRISTREAM_ENDPOINTS"].split(",")
        yield c


def test_a_backup_finishes(far):
    far.stream("s", 4)
    far.put("s", rows(8))
    with Link(int(far.peers[0].split(":")[1])) as link:
        far.cli("backup", "copy", "--endpoint", link.address)
        assert 8e6 < link.carried < 1.2 * 8e6


def test_a_move_finishes(far):
    far.stream("s")
    far.put("s", rows(8))
    port = free_ports(2)
    nodes = [f"az-{z}={p}/{u[7:]}" for z, p, u in zip("abc", far.peers, far.urls, strict=True)]
    with Link(port) as link:
        words = ["node", "--join", "--az", "az-c", "--name", "new", "--data-dir", "new"]
        words += ["--advertise", f"{link.address}/127.0.0.1:{port + 1}", "--nodes", ",".join(nodes)]
        with far.spawn("new", *words, "--peer-listen", f"127.0.0.1:{port}") as node:
            wait(
                "the node",
                lambda: node.is_alive() and answers(f"http://127.0.0.1:{port + 1}/readyz"),
            )
            far.cli("node", "remove", "az-c", seconds=100)
        # A new session of replication may repeat the two requests that were in flight.
        assert 8e6 < link.carried < 8e6 + (4 << 20)


def test_the_agent_stores_each_line_once_and_in_order(place):
    port, sent = free_ports(6), rows(3)
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(Link(port + n)) for n in range(3)]
        nodes = [f"az-{n}={links[n].address}/127.0.0.1:{port + 3 + n}" for n in range(3)]
        for n in range(3):
            words = [BINARY, "node", "--az", f"az-{n}", "--data-dir", place / str(n)]
            words += ["--nodes", ",".join(nodes), "--peer-listen", f"127.0.0.1:{port + n}"]
            stack.enter_context(Process(words, place / f"{n}.log"))
        wait("the cluster", lambda: answers(f"http://127.0.0.1:{port + 3}/readyz"))
        at = ["--endpoint", links[0].address]
        run(BINARY, "stream", "create", "s", "--shards", 1, "--wait", *at)
        (place / "log").write_text("".join(json.dumps(row) + "\n" for row in sent))
        flow = {"filePattern": "log", "kinesisStream": "s", "initialPosition": "START_OF_FILE"}
        (place / "agent.json").write_text(json.dumps({"flows": [flow]}))
        run(BINARY, "agent", "--config", "agent.json", "--once", *at, cwd=place, seconds=100)
        for link in links:
            link.rate = 1e9
        assert (
            parse(run(BINARY, "tail", "s", "--from", "trim-horizon", "--no-follow", "--raw", *at))
            == sent
        )
