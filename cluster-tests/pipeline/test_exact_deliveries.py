"""Partitions keep their digits, and handlers get neither less nor other code than they expect."""

import pytest

from harness import HERE, PYTHON, ns, numbered, refusal, section
from test_processing import BY_K, LINES, TRANSFORM, deliver, jq, put

IDS = [1234567890123456789 + step for step in range(4)] + [89014103211118510721]


@pytest.mark.parametrize(
    ("name", "prefix", "step"),
    [
        ("passed", BY_K, jq("{k: .keys.k}")),
        ("spelled", BY_K, jq('{k: "\\(.keys.k | tostring)"}')),
        ("returned", "t/k=!{partitionKeyFromLambda:k}/", TRANSFORM),
    ],
)
def test_each_long_id_has_a_partition_of_its_own(c, name, prefix, step):
    group = deliver(c, bucket := f"ids-{name}", prefix, step, LINES)
    put(c, bucket, [{"keys": {"k": it}} for it in IDS])
    c.counts(group, delivered=len(IDS))
    assert {key.split("/")[1] for key in c.objects(bucket)} == {f"k={it}" for it in IDS}


def test_consume_honors_batch_item_failures_without_a_flag(c):
    c.stream("reported")
    put(c, "reported", numbered(10, partial=4))
    words = ["consume", "reported", "--group", "reported", "--from", "trim-horizon", "--"]
    with c.spawn("reported", *words, *PYTHON, "handlers.handle", cwd=HERE, OUT=str(c.root)):
        assert ns(c.handled("reported", 10)) == [*range(10)]


def test_two_mappings_cannot_use_different_versions_of_a_function(c):
    c.allow(*(section(f"functions.{it}", command=["false"]) for it in ("versioned", "plain")))
    for stream in ("prod-a", "prod-b", "testing"):
        c.stream(stream)
    groups = [c.map(it, "versioned:prod", Enabled=False) for it in ("prod-a", "prod-b")]
    arn = "arn:aws:lambda:us-east-1:000000000000:function:versioned:test"
    for function in ("versioned:test", arn, "versioned"):
        error = refusal(c.map, "testing", function, Enabled=False)
        assert error.startswith("InvalidParameterValueException") and "versioned:prod" in error

    update = c.functions.update_event_source_mapping
    other = c.map("testing", "plain", Enabled=False).removeprefix("lambda.")
    c.map("prod-a", "plain:$LATEST", Enabled=False)
    assert "versioned:prod" in refusal(update, UUID=other, FunctionName="versioned:test")
    for group in groups:
        update(UUID=group.removeprefix("lambda."), FunctionName="versioned:next")
