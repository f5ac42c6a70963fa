"""Policies that name the path of a role, or only some of a job's objects."""

import json

import pytest

from harness import Cluster, client, refusal, to_s3
from test_channels import on_demand, settings, start
from test_processing import deliver, jq, put
from test_roles import allow, assume, create, role


def deny(action, **more):
    return allow(action, Effect="Deny", **more)


@pytest.fixture(scope="module")
def s(root):
    with Cluster(root / "denials", "--secure", "--quotas", "off") as c:
        c.allow()
        for name in ("delivery", "x", "y"):
            create(c, f"role/{name}", allow("kinesis:*"))
        c.key = create(c, "anyone", allow("sts:AssumeRole"))
        yield c


def all_but(effect, action, resource):
    return {"Effect": effect, "Action": action, "NotResource": resource}


PATHS = {
    "deny-one": ([allow("*"), deny("*", Resource=role("team/x"))], "y"),
    "deny-path": ([allow("*"), deny("*", Resource=role("team/*"))], ""),
    "allow-one": ([allow("*", Resource=[role("team/x"), role("team/*")])], "x"),
    "allow-others": ([all_but("Allow", "*", role("team/x*"))], "y"),
    "deny-others": ([allow("*"), all_but("Deny", "*", [role("team/x"), role("team/*")])], "x"),
}


@pytest.mark.parametrize("case", PATHS)
def test_no_spelling_of_a_path_changes_who_may_use_a_role(s, case):
    statements, allowed = PATHS[case]
    key = create(s, case, allow("firehose:*"), *statements)
    for name in (path + it for path in ("", "team/", "invented/") for it in "xy"):
        if name[-1] == allowed:
            assume(s, key, role(name))
            continue
        assert "AccessDenied" in refusal(assume, s, key, role(name))
        if case != "deny-others":
            call = client("firehose", s.urls[0], *key).create_delivery_stream
            destination = to_s3("passed", RoleARN=role(name))
            assert "iam:PassRole" in refusal(call, DeliveryStreamName="passed", **destination)


def attach(s, stream, statement):
    policy = {"Version": "2012-10-17", "Statement": [statement | {"Resource": s.stream(stream)}]}
    s.kinesis.put_resource_policy(ResourceARN=s.arn(stream), Policy=json.dumps(policy))


def shards(s, name, stream):
    return assume(s, s.key, role(name))("kinesis").list_shards(StreamName=stream)


@pytest.mark.parametrize("way", ["principal", "condition"])
def test_a_stream_denies_a_role_with_a_path(s, way):
    named = {"Principal": {"AWS": role("team/x")}}
    if way == "condition":
        named = {"Principal": "*", "Condition": {"ArnLike": {"aws:PrincipalArn": role("team/x*")}}}
    attach(s, way, deny("kinesis:ListShards", **named))
    assert "explicit deny" in refusal(shards, s, "x", way)
    shards(s, "y", way)


def test_a_grant_to_a_role_with_a_path_ends_with_that_role(s):
    attach(s, "granted", allow("kinesis:ListShards", Principal={"AWS": role("team/z")}))
    s.cli("user", "create", "role/z")
    shards(s, "z", "granted")
    for change in ("delete", "create"):
        s.cli("user", change, "role/z")
    assert "AccessDenied" in refusal(shards, s, "z", "granted")


def test_a_numeric_condition_never_widens_access(s):
    recent = {"Condition": {"NumericLessThan": {"aws:MultiFactorAuthAge": 3600}}}
    for n, policy in enumerate([[allow("*", **recent)], [allow("*"), deny("*", **recent)]]):
        api = client("kinesis", s.urls[0], *create(s, f"numeric{n}", *policy))
        assert "AccessDenied" in refusal(api.list_streams)


def objects(*keys):
    return [f"arn:aws:s3:::{it}" for it in keys]


def outcome(s, group):
    job = s.job(group, "an outcome", lambda it: it["state"] == "failing" or it.get("delivered"))
    return "delivered" if job.get("delivered") else json.dumps(job)


def test_a_deny_of_some_objects_stops_only_a_delivery_that_could_write_them(s):
    def without(*keys):
        return [allow("*"), deny("s3:PutObject", Resource=objects(*keys))]

    context = {"StringLike": {"kms:EncryptionContext:aws:s3:arn": objects("*/d/p=secret/*")}}
    kms = {"KMSEncryptionConfig": {"AWSKMSKeyARN": "arn:aws:kms:us-east-1:000000000000:key/1"}}
    cases = {
        "value": (without("value/d/p=secret/*"), "s3:PutObject"),
        "month": (without("*/2031/Feb/*"), "s3:PutObject"),
        "error": (without("error/errors/processing-failed/*"), "s3:PutObject"),
        "except": ([all_but("Allow", "*", objects("*/p=secret/*"))], "s3:PutObject"),
        "short": ([allow("*", Resource=objects("*/d/p=?", "*/errors/*"))], "s3:PutObject"),
        "sealed": ([allow("*"), deny("kms:*", Condition=context)], "kms:GenerateDataKey"),
        "apart": (without("other/*", "*.exe", "*/d/q=*", "*/p=a/b/*", "*/errors/x*"), "delivered"),
    }
    prefix = "d/p=!{partitionKeyFromQuery:p}/!{timestamp:yyyy/MMM}/"
    for name, (policy, _) in cases.items():
        create(s, f"role/{name}", *policy)
        more = {"EncryptionConfiguration": kms} if name == "sealed" else {}
        deliver(s, name, prefix, jq("{p}"), RoleARN=role(name), **more)
        put(s, name, [{"p": "secret"}])
    assert [it for it in cases if cases[it][1] not in outcome(s, f"firehose.{it}")] == []
    assert [it for it in cases if s.objects(it)] == ["apart"]


def test_a_deny_of_some_objects_stops_only_a_channel_that_could_write_them(s):
    create(s, "role/keys", allow("*"), deny("s3:PutObject", Resource=objects("*/secret/*")))
    for name, expected in [("secret", "s3:PutObject"), ("public", "delivered")]:
        on_demand(s, name)
        request = settings(name, OutputKeyTemplate=f"d/!{{yyyy}}/{name}/part")
        _, group = start(s.kinesis, request | {"ServiceExecutionRoleARN": role("keys")})
        put(s, name, [{"n": 1}])
        assert expected in outcome(s, group)
