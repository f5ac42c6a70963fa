"""Which reads need the archive, and how many calls they take. A directory is the archive."""

import itertools

from archived import RECORD, Archived
from harness import client, refusal

SHARD = "shardId-000000000000"


def put(c, *texts):
    records = [{"PartitionKey": "k", "Data": text} for text in texts]
    stored = c.kinesis.put_records(StreamName="orders", Records=records)["Records"]
    return [it["SequenceNumber"] for it in stored]


def test_pages_span_objects_and_readers_resume_without_the_archive(place, subtests):
    archive = place / "archive"
    with Archived(place, "--archive", archive, "--archive-local", "1s") as c:

        def tail(*flags):
            return c.cli("tail", "orders", "--no-follow", "--raw", *flags).split()

        # The last put is large, so that its eviction shows in the size of the log.
        for size in [1] * 11 + [RECORD]:
            *_, unread, last = put(c, "a" * size, "b", "c")
            c.cli("backup")
        assert len(tail("--group", "billing", "--from", "trim-horizon")) == 36
        c.evict()
        c.stop()
        c.start()

        page, records, calls = {"NextShardIterator": c.iterator()}, [], 0
        while len(records) < 36 and calls < 36:
            page = c.kinesis.get_records(ShardIterator=page["NextShardIterator"])
            records, calls = records + page["Records"], calls + 1
        with subtests.test("pages"):
            assert len(records) == 36 and calls <= 3

        c.stop()
        archive.rename(place / "away")
        c.start()
        stream = c.kinesis.describe_stream_summary(StreamName="orders")["StreamDescriptionSummary"]
        consumer = c.kinesis.register_stream_consumer(
            StreamARN=stream["StreamARN"], ConsumerName="c"
        )
        later = records[-1]["ApproximateArrivalTimestamp"].timestamp() + 0.002
        starts = {
            "after": c.iterator("AFTER_SEQUENCE_NUMBER", StartingSequenceNumber=last),
            "time": c.iterator("AT_TIMESTAMP", Timestamp=later),
            "latest": c.iterator("LATEST"),
            "iterator": page["NextShardIterator"],
        }
        for new in ([], [b"new"]):
            if new:
                put(c, *new)
            for (name, at), url in itertools.product(starts.items(), c.urls):
                with subtests.test(name):
                    page = client("kinesis", url).get_records(ShardIterator=at)
                    assert [it["Data"] for it in page["Records"]] == new

        events = c.kinesis.subscribe_to_shard(
            ConsumerARN=consumer["Consumer"]["ConsumerARN"],
            ShardId=SHARD,
            StartingPosition={"Type": "AFTER_SEQUENCE_NUMBER", "SequenceNumber": last},
        )["EventStream"]
        pushed = (it for event in events for it in event["SubscribeToShardEvent"]["Records"])
        assert next(pushed)["Data"] == b"new"
        events.close()
        assert tail("--shard", "0", "--from", f"after:{last}") == ["new"]
        assert tail("--group", "billing") == ["new"]

        # A reader that lacks even one archived record must not skip it.
        for kind, number in (("AFTER", unread), ("AT", last)):
            at = c.iterator(f"{kind}_SEQUENCE_NUMBER", StartingSequenceNumber=number)
            assert "archive" in refusal(c.kinesis.get_records, ShardIterator=at)
