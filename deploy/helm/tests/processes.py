"""Child processes that end with their test, free ports, and waiting."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import tempfile
import time

LIMIT_SECONDS = 120
# Above the ports of the other test suites, and below those of outgoing connections.
_ports = iter(range(32_000 + os.getpid() % 8 * 64, 32_760))


def free_port(count=1):
    """The first of `count` consecutive ports that are free and were not returned before."""
    while True:
        ports = [next(_ports) for _ in range(count)]
        with contextlib.suppress(OSError), contextlib.ExitStack() as held:
            for port in ports:
                held.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return ports[0]


def until(what, condition):
    deadline = time.monotonic() + LIMIT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"gave up waiting until {what}"
        time.sleep(0.1)
    return result


class Process(subprocess.Popen):
    def __init__(self, words, log, **options):
        self.log = log
        with log.open("w") as file:
            super().__init__(
                words, stdin=subprocess.DEVNULL, stdout=file, stderr=file,
                start_new_session=True, **options,
            )

    def said(self, text):
        """Whether the process has printed this. It must not exit without having done so."""
        status = self.poll()
        found = text in self.log.read_text()
        assert found or status is None, f"{self.log.stem} exited without printing {text!r}"
        return found

    def status(self):
        return self.wait(LIMIT_SECONDS)


class Processes(contextlib.AbstractContextManager):
    """Children inherit only PATH, so they find neither the user's cluster nor a proxy."""

    def __init__(self, parent):
        self.directory = pathlib.Path(tempfile.mkdtemp(dir=parent))
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(parent)}
        self.started = []

    def start(self, name, *words, env=None):
        log = self.directory / f"{len(self.started)}-{name}.log"
        self.started.append(Process(list(map(str, words)), log, **self._options(env)))
        return self.started[-1]

    def run(self, *words, env=None, stdin="", check=True):
        done = subprocess.run(
            list(map(str, words)), input=stdin, capture_output=True, text=True, check=False,
            timeout=LIMIT_SECONDS, **self._options(env),
        )
        assert not check or done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done

    def certificate(self):
        """A certificate for loopback and its key, as in a Secret of type kubernetes.io/tls."""
        directory = self.directory / "certificate"
        directory.mkdir()
        self.run(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=check",
            "-addext", "subjectAltName=IP:127.0.0.1",
            "-out", directory / "tls.crt", "-keyout", directory / "tls.key",
        )
        return directory

    def print_logs(self):
        for process in self.started:
            print(f"--- {process.log.stem}", *process.log.read_text().splitlines()[-8:], sep="\n")

    def _options(self, env):
        return {"env": self.environment | (env or {}), "cwd": self.directory}

    def __exit__(self, *_):
        for process in reversed(self.started):
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
