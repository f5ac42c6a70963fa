"""The agent beside the real logrotate, and beside the logs of other programs."""

import gzip
import itertools
import json
import os
import shutil
import signal
import time

import pytest

from conftest import installed
from harness import ns, run, wait

WAYS = ["create", "copytruncate"], ["nocompress", "compress", "compress\ndelaycompress"]
SETTINGS = [*itertools.product(*WAYS, ["", "dateext\ndateformat -%s"], ["app.log", "app.log*"])]


def append(path, n):
    with path.open("a") as file:
        file.write(json.dumps({"n": n}) + "\n")


class Agent:
    """Runs all the time, or once for each `catch_up`."""

    def __init__(self, c, place, patterns, is_running):
        self.c, self.name, self.is_running, self.process = c, place.name, is_running, None
        c.stream(self.name)
        flow = {"kinesisStream": self.name, "initialPosition": "START_OF_FILE"}
        flows = [flow | {"filePattern": str(it), "maxBufferAgeMillis": 1000} for it in patterns]
        (place / "agent.json").write_text(json.dumps({"flows": flows}))
        self.words = ["agent", "--config", place / "agent.json", "--state", place / "state"]

    def catch_up(self, count, status=0):
        if self.is_running:
            self.process = self.process or self.c.spawn(self.name, *self.words)
        else:
            self.process = self.c.spawn(self.name, *self.words, "--once")
            assert self.process.child.wait(60) == status
        wait(f"{count} lines", lambda: len(self.c.read(self.name)) >= count)
        return ns(self.c.read(self.name))

    def notices(self):
        """All that it has said about single files."""
        said = self.process.log.read_text().splitlines()
        return [it for it in said if "/app" in it and "records sent" not in it]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()


def logrotate(place, settings):
    kit = installed("logrotate")
    text = "".join(f"{log} {{\nrotate 2\n{lines}\n}}\n" for log, lines in settings.items())
    (place / "rules").write_text(text)
    (place / "rules").chmod(0o600)
    env = os.environ | {"LD_LIBRARY_PATH": str(next(kit.rglob("libpopt.so.0")).parent)}
    run(kit / "usr/sbin/logrotate", "-f", "-s", place / "status", place / "rules", env=env)


@pytest.mark.servers
@pytest.mark.parametrize("mode", ["running", "paused", "stopped"])
def test_an_agent_that_has_sent_everything_says_nothing(c, place, mode):
    logs = {place / f"{at}/app.log": "\n".join(it[:3]) for at, it in enumerate(SETTINGS)}
    patterns = [place / f"{at}/{it[3]}" for at, it in enumerate(SETTINGS)]
    with Agent(c, place, patterns, mode != "stopped") as agent:
        for first in range(0, 6 * len(logs), len(logs)):
            for n, log in enumerate(logs, first):
                log.parent.mkdir(0o700, exist_ok=True)
                append(log, n)
            if first and mode == "paused":
                agent.process.child.send_signal(signal.SIGCONT)
            assert agent.catch_up(first + len(logs)) == list(range(first + len(logs)))
            # The names with dates must differ.
            time.sleep(1)
            if mode == "paused":
                agent.process.child.send_signal(signal.SIGSTOP)
            logrotate(place, logs)
        assert not agent.notices(), "\n".join(agent.notices())


@pytest.mark.servers
@pytest.mark.parametrize("way", WAYS[0])
@pytest.mark.parametrize("pattern", ["app.log", "app.log*"])
def test_a_line_that_is_compressed_unread_is_sent(c, place, way, pattern):
    append(log := place / "app.log", 0)
    with Agent(c, place, [place / pattern], False) as agent:
        agent.catch_up(1)
        append(log, 1)
        logrotate(place, {log: f"{way}\ncompress"})
        append(log, 2)
        assert agent.catch_up(3) == [0, 1, 2] and not agent.notices()


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("form", ["app-{}.log", "app.{}.log", "app.log.{}"])
def test_the_log_of_another_program_is_not_sent(c, place, form, is_running):
    log, other = place / "app.log", place / form.format(2)
    append(log, 0)
    append(other, -1)
    # This exceeds the agent's allowance for the clock of a file system.
    time.sleep(3.5)
    with Agent(c, place, [log], is_running) as agent:
        agent.catch_up(1)
        for n in (1, 3):
            append(log, n)
            append(other, -1)
            log.rename(place / form.format(20260100 + n))
            append(log, n + 1)
            assert agent.catch_up(n + 2) == list(range(n + 2))
        assert not agent.notices()


@pytest.mark.parametrize(
    ("rotated", "other", "is_earlier"),
    [
        ("app.log.1", "app2.log", False),
        ("app.log.1", "app2.log", True),
        ("app-20260101.log", "app-2.log", False),
    ],
)
def test_a_new_log_of_another_program_is_not_missed(c, place, rotated, other, is_earlier):
    append(log := place / "app.log", 0)
    with Agent(c, place, [log], False) as agent:
        agent.catch_up(1)
        if is_earlier:
            append(place / other, -1)
        log.rename(place / rotated)
        append(log, 1)
        # This exceeds a tick of the file system's clock.
        time.sleep(0.05)
        append(place / other, -1)
        assert agent.catch_up(2) == [0, 1] and "missing" not in agent.process.log.read_text()
        assert not agent.notices()


def compress(log):
    """Does to `log.1` what logrotate's `compress` does."""
    plain, packed = (log.with_name(f"{log.name}.1{it}") for it in ("", ".gz"))
    if packed.exists():
        packed.rename(f"{log}.2.gz")
    packed.write_bytes(gzip.compress(plain.read_bytes()))
    shutil.copystat(plain, packed)
    plain.unlink()


def test_a_rotation_that_was_sent_and_compressed_is_not_reported_after_a_restart(c, place):
    def rotate():
        for log in logs:
            shutil.copy(log, f"{log}.1") if log == copied else log.rename(f"{log}.1")
            log.write_text("")

    def write():
        written.extend(numbers := range(len(written), len(written) + len(logs)))
        for log, n in zip(logs, numbers, strict=True):
            append(log, n)

    logs = renamed, copied, late = [place / f"app-{it}.log" for it in ("a", "b", "c")]
    written = []
    with Agent(c, place, logs, True) as agent:
        for _ in range(2):
            write()
            agent.catch_up(len(written))
        agent.process.child.send_signal(signal.SIGSTOP)
        os.waitpid(agent.process.child.pid, os.WUNTRACED)
        rotate()
        compress(renamed)
        compress(copied)
        write()
        agent.process.child.send_signal(signal.SIGCONT)
        agent.catch_up(len(written))
        compress(late)
        # The agent follows a deleted file for 30 s.
        time.sleep(35)
        agent.process.child.terminate()
        assert agent.process.child.wait(60) == 0
        rotate()
        for log in logs:
            compress(log)
        write()
        agent.is_running = False
        assert agent.catch_up(len(written)) == written
        assert not agent.notices(), "\n".join(agent.notices())
