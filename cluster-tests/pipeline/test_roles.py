"""STS AssumeRole, and the condition keys of AWS's guides."""

import json

import boto3
import pytest

from harness import ACCOUNT, HERE, KIT, Cluster, client, refusal, run, wait


def role(name, account=ACCOUNT):
    return f"arn:aws:iam::{account}:role/{name}"


def allow(action, **more):
    return {"Effect": "Allow", "Action": action, "Resource": "*", **more}


def create(c, name, *statements):
    """Creates a user or a role, and returns a user's key."""
    file = c.root / "policy.json"
    file.write_text(json.dumps({"Version": "2012-10-17", "Statement": statements}))
    c.cli("user", "create", name)
    c.cli("policy", "create", name.replace("/", "-"), file, "--attach", name)
    if "/" not in name:
        key = json.loads(c.cli("key", "create", name, "--json"))
        return key["access_key_id"], key["secret_access_key"]


def assume(c, key, arn, **more):
    """Returns a function that makes clients for another node than the one that issued the key."""
    sts = client("sts", c.urls[0], *key)
    got = sts.assume_role(RoleArn=arn, RoleSessionName="test", **more)["Credentials"]
    session = boto3.Session(got["AccessKeyId"], got["SecretAccessKey"], got["SessionToken"])
    return lambda service: session.client(service, endpoint_url=c.urls[1])


@pytest.fixture(scope="module")
def s(root):
    """A secured cluster, and a user who may only assume the role `app` with an external ID."""
    with Cluster(root / "roles", "--secure") as c:
        c.stream("s", 3)
        create(c, "role/app", allow(["kinesis:*", "cloudwatch:*"]))
        condition = {"StringEquals": {"sts:ExternalId": "ours"}}
        c.key = create(c, "ann", allow("sts:AssumeRole", Resource=role("app"), Condition=condition))
        (c.root / "config").write_text(
            f"[profile ann]\naws_access_key_id = {c.key[0]}\naws_secret_access_key = {c.key[1]}\n"
            f"[profile app]\nrole_arn = {role('app')}\nsource_profile = ann\nexternal_id = ours\n"
            "role_session_name = mine\nregion = us-east-1\n"
        )
        c.profile = {name: it for name, it in c.env.items() if "ACCESS_KEY" not in name}
        c.profile.update(AWS_CONFIG_FILE=str(c.root / "config"), AWS_PROFILE="app")
        yield c


def test_a_profile_with_a_role_works_in_the_aws_cli_and_is_audited(s):
    assert "AccessDenied" in refusal(client("kinesis", s.urls[0], *s.key).list_streams)
    assert "s" in json.loads(run("aws", "kinesis", "list-streams", env=s.profile))["StreamNames"]
    log = s.data / "az-a/audit/audit.jsonl"
    wait("the audit log", lambda: f"sts::{ACCOUNT}:assumed-role/app/mine" in log.read_text())
    assert '"roleSessionName":"mine"' in log.read_text()


@pytest.mark.servers
def test_the_java_sdk_assumes_a_role_and_reads_sums_from_each_node(s):
    jars = KIT / "java/target/dependency"
    if not jars.exists():
        pytest.skip(f"the Java SDK could not be installed; see {KIT}/java.log")
    s.stream("java", 3)
    key = s.keys((s.data / "secrets/credentials").read_text())
    records = [{"Data": b"x", "PartitionKey": str(n)} for n in range(111)]
    for url in s.urls:
        client("kinesis", url, *key).put_records(StreamName="java", Records=records)
    # No host name resolves, so no call can leave this machine.
    java = ["java", "-Djdk.net.hosts.file=/dev/null", "-cp", f"{jars}/*"]
    env = {**s.profile, "AWS_REGION": "us-east-1"}
    assert run(*java, HERE / "Sums.java", "java", *s.urls, env=env).split() == ["333.0"] * 6


def test_assuming_a_role_is_checked(s):
    for name, more, error in [
        ("app", {}, "AccessDenied: User"),
        ("app", {"ExternalId": "theirs"}, "AccessDenied: User"),
        ("app/other", {"ExternalId": "ours"}, "AccessDenied: User"),
        ("app", {"ExternalId": "ours", "Policy": "{}"}, "session policies"),
        ("app", {"ExternalId": "ours", "DurationSeconds": 43201}, "ValidationError"),
    ]:
        assert error in refusal(assume, s, s.key, role(name), **more)


def test_a_session_ends_with_its_role_or_the_key_that_assumed_it(s):
    key = create(s, "bob", allow("sts:AssumeRole"))
    assert "has no role/brief" in refusal(assume, s, key, role("brief"))
    s.cli("user", "create", "role/brief")
    brief, app = (assume(s, key, role(name))("sts") for name in ("brief", "service-role/app"))
    assert brief.get_caller_identity()["Arn"].endswith(":assumed-role/brief/test")
    for change in ("delete", "create"):
        s.cli("user", change, "role/brief")
        assert "InvalidClientTokenId" in refusal(brief.get_caller_identity)
    app.get_caller_identity()
    s.cli("key", "revoke", key[0])
    assert "InvalidClientTokenId" in refusal(app.get_caller_identity)


def test_a_trial_issues_no_valid_session_to_a_caller_without_the_permission(root):
    with Cluster(root / "trial", "--no-worker") as c:
        c.cli("secure", "--trial")
        c.cli("user", "create", "role/app")
        keys = [create(c, name, allow(f"{name}:*")) for name in ("sts", "kinesis")]
        allowed, other = (assume(c, key, role("app"))("sts") for key in keys)
        other.get_caller_identity()
        c.cli("secure")
        allowed.get_caller_identity()
        assert "InvalidClientTokenId" in refusal(other.get_caller_identity)


def test_any_role_works_in_its_account_on_an_open_cluster(c):
    account = "123456789012"
    session = assume(c, (), role("any", account))
    arn = session("sts").get_caller_identity()["Arn"]
    assert arn == f"arn:aws:sts::{account}:assumed-role/any/test"
    session("kinesis").create_stream(StreamName="assumed", ShardCount=1)
    assert account in session("kinesis").list_streams()["StreamSummaries"][0]["StreamARN"]


@pytest.mark.parametrize("way", ["http", "native"])
def test_the_agent_assumes_its_role(s, tmp_path, way):
    s.stream(way)
    (tmp_path / "log").write_text('{"n": 1}\n')
    flow = {"filePattern": "log", "kinesisStream": way, "initialPosition": "START_OF_FILE"}
    settings, key = {"assumeRoleARN": role("app"), "flows": [flow]}, s.key
    if way == "http":
        settings |= {"kinesis.endpoint": s.urls[0], "assumeRoleExternalId": "ours"}
    else:
        key = create(s, "agent", allow("sts:AssumeRole"))
    (tmp_path / "agent.json").write_text(json.dumps(settings))
    env = {**s.env, "AWS_ACCESS_KEY_ID": key[0], "AWS_SECRET_ACCESS_KEY": key[1]}
    words = ["agent", "--config", "agent.json", "--once", "--ca", s.data / "secrets/ca.pem"]
    run("tristream", *words, cwd=tmp_path, env=env, seconds=30)
    assert s.read(way) == [{"n": 1}]


@pytest.mark.parametrize("year", [2001, 2999])
def test_the_agent_renews_a_session_by_its_expiration(c, mock, tmp_path, year):
    key = {"AccessKeyId": "i", "SecretAccessKey": "s", "SessionToken": "t"}
    key["Expiration"] = f"{year}-01-01T00:00:00Z"
    xml, name = "".join(f"<{tag}>{it}</{tag}>" for tag, it in key.items()), f"sts{year}"
    mock.scripts[f"/{name}"] = lambda _: (200, xml)
    c.stream(name)
    (tmp_path / "log").write_text("1\n" * 501)
    flow = {"filePattern": "log", "kinesisStream": name, "initialPosition": "START_OF_FILE"}
    settings = {"assumeRoleARN": role("app"), "flows": [flow], "kinesis.endpoint": c.urls[0]}
    settings["sts.endpoint"] = f"{mock.url}/{name}"
    (tmp_path / "agent.json").write_text(json.dumps(settings))
    run("tristream", "agent", "--config", "agent.json", "--once", cwd=tmp_path, env=c.env)
    assert (len(mock.seen(f"/{name}")) > 1) == (year == 2001)


def test_conditions_see_the_region_the_namespace_and_the_function(s):
    key = create(
        s,
        "guided",
        allow("kinesis:*", Condition={"StringEquals": {"aws:RequestedRegion": "eu-west-1"}}),
        allow("cloudwatch:*", Condition={"StringEquals": {"cloudwatch:namespace": "mine"}}),
        allow("lambda:*", Condition={"ArnLike": {"lambda:FunctionArn": "arn:*:*:*:*:*:mine"}}),
    )
    far = boto3.Session(*key, region_name="eu-west-1").client("kinesis", endpoint_url=s.urls[0])
    far.list_streams()
    assert "AccessDenied" in refusal(client("kinesis", s.urls[0], *key).list_streams)
    start = s.kinesis.get_shard_iterator(StreamName="s", ShardId="0", ShardIteratorType="LATEST")
    assert "AccessDenied" in refusal(far.get_records, ShardIterator=start["ShardIterator"])

    put = client("cloudwatch", s.urls[0], *key).put_metric_data
    data = [{"MetricName": "m", "Value": 1}]
    put(Namespace="mine", MetricData=data)
    assert "AccessDenied" in refusal(put, Namespace="other", MetricData=data)

    s.allow(s.function("mine", "handle"), s.function("other", "handle"))
    other = s.map("s", "other", Enabled=False).removeprefix("lambda.")
    api = client("lambda", s.urls[0], *key)
    source = {"EventSourceArn": s.arn("s"), "StartingPosition": "LATEST", "Enabled": False}
    mine = api.create_event_source_mapping(FunctionName="mine", **source)["UUID"]
    for call, members in [
        (api.create_event_source_mapping, {"FunctionName": "other:mine", **source}),
        (api.update_event_source_mapping, {"UUID": mine, "FunctionName": "other"}),
        (api.update_event_source_mapping, {"UUID": other, "FunctionName": "mine"}),
        (api.delete_event_source_mapping, {"UUID": other}),
    ]:
        assert "AccessDenied" in refusal(call, **members)
    api.delete_event_source_mapping(UUID=mine)
