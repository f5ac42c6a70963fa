"""A run of the agent ends with status 0 only if everything arrived unchanged."""

import base64
import json
import os
import subprocess

import pytest

from conftest import NOBODY
from harness import BINARY, Cluster, parse, to_s3, wait
from test_rotations import compress

MIB = 1 << 20
PEOPLE = {"optionName": "CSVTOJSON", "customFieldNames": ["id", "name", "amount"]}
NUMBERS = {"optionName": "LOGTOJSON", "matchPattern": r"n=(\d+)", "customFieldNames": ["n"]}


class Flow:
    """A flow from `place/app.log` to a stream of its own."""

    def __init__(self, c, place, **settings):
        self.c, self.place, self.name, self.log = c, place, place.name, place / "app.log"
        c.stream(self.name)
        self.top = {}
        self.settings = {"filePattern": str(self.log), "kinesisStream": self.name}
        self.settings |= {"initialPosition": "START_OF_FILE", **settings}

    def append(self, text):
        with self.log.open("ab") as file:
            file.write(text.encode() if isinstance(text, str) else text)

    def configuration(self):
        return json.dumps({**self.top, "flows": [self.settings]}, indent=2, ensure_ascii=False)

    def run(self, *flags, status=0, saved=None):
        """Returns what the run has said."""
        (self.place / "agent.json").write_bytes(saved or self.configuration().encode())
        words = [BINARY, "agent", "--config", "agent.json", "--state", "state", "--once", *flags]
        options = {"cwd": self.place, "env": self.c.env, "timeout": 120, "text": True}
        done = subprocess.run(words, capture_output=True, check=False, **options)
        assert done.returncode == status, done.stderr
        return done.stderr

    def stored(self):
        """The data of the records, without their newlines."""
        return [data.removesuffix(b"\n") for data in stored(self.c, self.name)]

    def rejects(self):
        return [it for path in self.place.glob("state/*.jsonl") for it in parse(path.read_text())]


def stored(c, stream):
    shard = {"StreamName": stream, "ShardId": "shardId-000000000000"}
    page = c.kinesis.get_shard_iterator(**shard, ShardIteratorType="TRIM_HORIZON")
    iterator, found = page["ShardIterator"], []
    while (page := c.kinesis.get_records(ShardIterator=iterator))["Records"]:
        found += [record["Data"] for record in page["Records"]]
        iterator = page["NextShardIterator"]
    return found


def numbered(first, end):
    return [f"line {n}".encode() for n in range(first, end)]


def text_of(lines):
    return b"".join(line + b"\n" for line in lines)


@pytest.mark.parametrize("way", ["native", "http"])
def test_a_line_may_be_as_long_as_the_stream_allows(c, place, way):
    flow = Flow(c, place)
    flow.top = {"kinesis.endpoint": c.urls[0]} if way == "http" else {}
    lines = [b"a" * (MIB - 1), b"b" * MIB, b"c"]
    flow.append(text_of(lines))
    assert "rejects.jsonl" in flow.run(status=1)
    (reject,) = flow.rejects()
    assert (reject["file"], reject["offset"]) == (str(flow.log), MIB)
    assert reject["line"].encode() == lines.pop(1)

    c.kinesis.update_max_record_size(StreamARN=c.arn(flow.name), MaxRecordSizeInKiB=10240)
    lines.append(b"d" * (10 * MIB - 17))
    flow.append(text_of(lines[-1:]))
    flow.run()
    flow.append(text_of([b"e" * (10 * MIB - 16)]))
    flow.run(status=1)
    assert flow.stored() == lines


def test_a_flow_can_ask_to_truncate_and_to_skip(c, place):
    flow = Flow(c, place, truncateLongLines=True)
    flow.append("x" * 2 * MIB + "\n")
    flow.run()
    flow.settings |= {"dataProcessingOptions": [NUMBERS], "skipUnmatchedLines": True}
    flow.append("noise\nn=1\n")
    flow.run()
    assert flow.stored() == [b"x" * (MIB - 1), b'{"n":"1"}'] and not flow.rejects()


def test_a_delivery_has_the_limit_of_firehose(c, place):
    flow = Flow(c, place)
    c.firehose.create_delivery_stream(DeliveryStreamName=flow.name, **to_s3("limited"))
    flow.top = {"firehose.endpoint": c.urls[0]}
    flow.settings["deliveryStream"] = flow.settings.pop("kinesisStream")
    flow.append(f'"{"x" * 1_024_000}"\n1\n')
    flow.run(status=1)
    assert c.rows("limited", 1) == [1] and len(flow.rejects()) == 1


def test_a_row_with_a_stray_delimiter_is_rejected(c, place):
    flow = Flow(c, place, dataProcessingOptions=[PEOPLE], skipHeaderLines=1)
    flow.append("id,name,amount\n1, Hopper ,5\n\n2,Lovelace, Ada,7654321\n")
    flow.run(status=1)
    assert [json.loads(it) for it in flow.stored()] == [{"id": "1", "name": "Hopper", "amount": "5"}]
    assert [it["line"] for it in flow.rejects()] == ["2,Lovelace, Ada,7654321"]


def test_a_conversion_neither_drops_nor_alters_a_line(c, place):
    flow = Flow(c, place, dataProcessingOptions=[NUMBERS])
    flow.append(b"n=1\nnoise\nn=2 caf\xe9\n")
    flow.run(status=1)
    unmatched, invalid = flow.rejects()
    assert unmatched["line"] == "noise" and "does not match" in unmatched["reason"]
    assert base64.b64decode(invalid["line_base64"]) == b"n=2 caf\xe9"

    del flow.settings["dataProcessingOptions"]
    flow.append(b"caf\xe9\n")
    flow.run()
    assert flow.stored() == [b'{"n":"1"}', b"caf\xe9"]


@pytest.mark.parametrize("pattern", ["app.log", "app.log*"])
def test_lines_that_are_compressed_between_two_runs_arrive(c, place, pattern):
    flow = Flow(c, place, filePattern=str(place / pattern))
    flow.settings["initialPosition"] = "END_OF_FILE"
    (place / "app.log.1").write_text("before the first start\n")
    compress(flow.log)
    flow.run()
    flow.append(text_of(numbered(0, 10)))
    flow.run()
    for first in (10, 50):
        flow.append(text_of(numbered(first, first + 40)))
        if first == 50:
            (place / "app.log.2.gz").rename(place / "app.log.3.gz")
        flow.log.rename(place / "app.log.1")
        compress(flow.log)
    flow.append(text_of(numbered(90, 100)))
    for _ in range(2):
        flow.run()
        assert flow.stored() == numbered(0, 100)


@pytest.mark.skipif(not NOBODY, reason="only root can give a file to another user")
def test_the_unfinished_line_of_another_user_waits(c, place):
    flow = Flow(c, place)
    flow.append("whole\nhal")
    os.chown(flow.log, NOBODY["user"], NOBODY["group"])
    assert "left for the next run" in flow.run()
    flow.append("f\nlast")
    flow.run()
    assert flow.stored() == [b"whole", b"half"]
    flow.run("--line-wait", "1s")
    assert flow.stored() == [b"whole", b"half", b"last"]


@pytest.mark.parametrize("position", ["START_OF_FILE", "END_OF_FILE"])
def test_a_changed_pattern_continues(c, place, position):
    flow = Flow(c, place, initialPosition=position)
    flow.run()
    for n, pattern in enumerate(["app.log", "app*", "*.log", "app.log"]):
        flow.append(text_of(numbered(n, n + 1)))
        flow.settings["filePattern"] = str(place / pattern)
        flow.run()
    assert flow.stored() == numbered(0, 4)


def test_the_unacknowledged_batch_of_a_vanished_flow_is_sent(c, place):
    flow = Flow(c, place, kinesisStream=f"{place.name}-late")
    flow.append("a\n")
    flow.run(status=1)
    c.stream(flow.settings["kinesisStream"])
    flow.append("b\n")
    flow.settings["filePattern"] += "*"
    for _ in range(2):
        flow.run()
    assert stored(c, flow.settings["kinesisStream"]) == [b"a\n", b"b\n"]


def test_a_throttled_run_finishes_its_batch_when_it_is_stopped(place):
    """An unfinished batch would be stored again by a run after the deduplication window."""
    (place / "app.log").write_bytes(text_of(numbered(0, 30_000)))
    with Cluster(place / "cluster", "--no-worker", "--quotas", "aws") as c:
        c.stream("throttled")
        words = ["agent", "throttled", place / "app.log", "--state", place / "state", "--once"]
        with c.spawn("agent", *words) as agent:
            read = ["tail", "throttled", "--from", "trim-horizon", "--no-follow", "--raw"]
            wait("the first record", lambda: c.cli(*read))
            agent.child.terminate()
            assert agent.child.wait(60) == 1

        assert f"records sent: {len(c.cli(*read).splitlines())}" in agent.log.read_text()


def test_a_log_is_sent_again_only_after_a_truncation_that_was_seen(c, place):
    flow = Flow(c, place)
    for text in ("starting\npanic\n", "", "starting\npanic\n"):
        flow.log.write_text(text)
        flow.run()
    subprocess.run(["touch", flow.log], check=True)
    flow.log.read_text()
    flow.run()
    flow.log.write_text("starting\npanic\nmore\n")
    flow.run()
    assert flow.stored() == [b"starting", b"panic"] * 2 + [b"more"]


def shell(place, script):
    subprocess.run(["sh", "-ec", script], cwd=place, check=True)


@pytest.mark.parametrize(
    "change",
    [
        "cp -r logs copy; rm -r logs; mv copy logs",
        "cd logs; for f in *.gz; do gzip -dc $f | gzip -1 >tmp; mv tmp $f; done",
        "cd logs; cat app.log.3.gz app.log.2.gz >app.log.all.gz; rm app.log.[23].gz",
    ],
)
def test_archives_that_move_are_not_sent_again(c, place, change):
    flow = Flow(c, place, filePattern=f"{place}/logs/app.log*", initialPosition="END_OF_FILE")
    shell(place, "mkdir logs; seq 100 200 | gzip >logs/app.log.3.gz")
    flow.run()
    shell(place, "seq 1 3 | gzip >logs/app.log.2.gz; sleep 0.1; seq 4 5 >logs/app.log")
    flow.run()

    shell(place, f"echo 6 >>logs/app.log; {change}")
    flow.run()
    assert [int(line) for line in flow.stored()] == [1, 2, 3, 4, 5, 6]


def test_archives_are_sent_whatever_their_times_and_their_padding(c, place):
    flow = Flow(c, place, filePattern=f"{place}/*.log.gz")
    shell(place, "seq 1 300 | gzip >a.log.gz; touch -d 2020-01-01 a.log.gz")
    flow.run()
    shell(place, "(echo 301 | gzip; head -c 999 /dev/zero) >b.log.gz; touch -d 2019-01-01 b.log.gz")
    flow.run()
    assert [int(line) for line in flow.stored()] == list(range(1, 302))


def test_zeros_after_a_member_keep_no_line_back(c, place):
    flow = Flow(c, place, filePattern=f"{place}/*.gz")
    flow.run()
    shell(place, "sleep 0.1; (echo 1 | gzip; head -c 999 /dev/zero) >a.gz")
    flow.run()
    assert flow.stored() == [b"1"]


def test_a_log_that_is_rotated_into_another_directory_fails_the_run(c, place):
    flow = Flow(c, place)
    shell(place, "mkdir old; seq 1 2 >app.log")
    flow.run()
    shell(place, "echo 3 >>app.log; mv app.log old/app.log.1; seq 4 5 >app.log")
    assert "--former-file-pattern" in flow.run(status=1)

    widened = {"filePattern": f"{place}/{{app.log,old/*}}", "formerFilePattern": str(flow.log)}
    flow.settings |= widened
    flow.run()
    assert [int(line) for line in flow.stored()] == [1, 2, 4, 5, 3]

    flow.log.unlink()
    flow.run("--logs-are-deleted")


def test_a_row_ends_where_csv_says(c, place):
    flow = Flow(c, place, dataProcessingOptions=[PEOPLE])
    name = "a,b,c\n" * 301
    with flow.log.open("w") as writer:
        writer.write(f'1,"{name}')
        writer.flush()
        assert "left for the next run" in flow.run()
        writer.write('",5\n')
    flow.run()
    assert [json.loads(it) for it in flow.stored()] == [{"id": "1", "name": name, "amount": "5"}]


def test_the_first_row_does_not_set_the_width(c, place):
    flow = Flow(c, place, dataProcessingOptions=[PEOPLE])
    flow.append("1,Lovelace, Ada,7\n2,Hopper,5,\n")
    flow.run(status=1)
    assert [json.loads(it)["amount"] for it in flow.stored()] == ["5"]
    assert "dropExtraFields" in flow.rejects()[0]["reason"]


def test_text_outside_a_partial_match_is_kept(c, place):
    flow = Flow(c, place, dataProcessingOptions=[NUMBERS])
    flow.append("n=19.99 EUR\n")
    flow.run()
    assert [json.loads(it) for it in flow.stored()] == [{"n": "19", "_line": "n=19.99 EUR"}]


def test_discarded_rejects_are_counted_and_stop_no_good_line(c, place):
    flow = Flow(c, place)
    for _ in range(70):
        flow.append("x" * 2 * MIB + "\n")
    flow.append("good\n")
    said = flow.run(status=1)
    assert flow.stored() == [b"good"]
    assert f"discarded rejects: {70 - len(flow.rejects())};" in said


def test_a_skipped_file_fails_the_run(c, place):
    flow = Flow(c, place)
    flow.append("one\r\ntwo\r\n".encode("utf-16-le"))
    for _ in range(2):
        assert "UTF-16 without" in flow.run(status=1)


def test_a_misspelled_position_is_refused(c, place):
    flow = Flow(c, place)
    flow.append("a\n")
    flow.settings["initialPostion"] = flow.settings.pop("initialPosition")
    assert "initialPosition" in flow.run(status=1)
    assert not (place / "state").exists()


def test_a_single_run_honors_a_long_line_wait(c, place):
    flow = Flow(c, place)
    flow.append("whole\nhal")
    flow.run("--line-wait", "1h")
    assert flow.stored() == [b"whole"]
