"""What a name means to each caller, how long rights last, and what the audit log says of both."""

import itertools
import json
import socket
import stat
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.httpsession import URLLib3Session

from harness import (
    ACCOUNT,
    BINARY,
    HERE,
    PYTHON,
    Cluster,
    client,
    free_ports,
    lines,
    numbered,
    refusal,
    s3,
    to_s3,
    wait,
)
from queues import Queue
from test_channels import on_demand, settings, start
from test_denials import deny
from test_roles import allow, create, role

A, B = "1" * 12, "2" * 12


@pytest.fixture(scope="module")
def s(root):
    port = free_ports()
    flags = ["--secure", "--enable-faults", "--endpoint-port", port]
    with Cluster(root / "permissions", *flags) as c:
        c.port = port
        c.allow()
        c.team = member(c, "team", "--administrator")
        yield c


def member(c, name, *policy):
    """The variables for the commands of a new user of account A."""
    c.cli("user", "create", name, "--account", A)
    c.cli("policy", "create", name, *policy, "--attach", name)
    key = json.loads(c.cli("key", "create", name, "--json"))
    return signed(c, key["access_key_id"], key["secret_access_key"])


def signed(c, key, secret):
    ca = str(c.data / "secrets/ca.pem")
    return {"TRISTREAM_CA": ca, "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": secret}


def attempt(c, *words, text="", **env):
    options = {"cwd": c.root, "env": c.env | env, "input": text, "timeout": 60}
    return subprocess.run([BINARY, *words], capture_output=True, text=True, check=False, **options)


def full(account, name):
    return f"{account}/us-east-1/{name}"


def names(c):
    return {it["name"] for it in json.loads(c.cli("stream", "list", "--json"))["streams"]}


def share(c, name):
    actions = ["kinesis:PutRecords", "kinesis:ListShards", "kinesis:GetRecords", "tristream:*"]
    shared = allow(actions, Principal={"AWS": A}, Resource=[c.arn(name), c.arn(f"{name}/group/*")])
    policy = json.dumps({"Version": "2012-10-17", "Statement": [shared]})
    c.kinesis.put_resource_policy(ResourceARN=c.arn(name), Policy=policy)


def audited(c, name, *texts):
    def found():
        log = [it for file in c.data.glob("az-*/audit/audit.jsonl") for it in lines(file)]
        return [json.loads(it) for it in log if all(x in it for x in (f'"{name}"', *texts))]

    return wait(f"{name} with {texts} in the audit log", found, 10)


def test_a_repeated_deletion_spares_another_accounts_stream(s):
    s.stream("events"), s.stream(full(B, "events"))
    s.cli("stream", "delete", "events")
    wait("the deletion", lambda: "events" not in names(s))
    again = attempt(s, "stream", "delete", "events")
    assert again.returncode and full(B, "events") in again.stderr
    assert B not in attempt(s, "stream", "delete", "events", **s.team).stderr
    assert full(B, "events") in attempt(s, "put", "events", "1").stderr
    assert s.read(full(B, "events")) == [1]


def test_a_deletion_needs_no_other_right(s):
    s.stream("doomed")
    key = create(s, "deleter", allow("kinesis:DeleteStream"))
    done = attempt(s, "stream", "delete", "doomed", **signed(s, *key))
    assert done.returncode == 0, done.stderr
    assert audited(s, "DeleteStream", "deleter")
    log = [it for file in s.data.glob("az-*/audit/audit.jsonl") for it in lines(file)]
    assert not [it for it in log if "user/deleter" in it and "errorMessage" in it]


COUNT = "SELECT count(*) AS n FROM records"
COMMANDS = {
    "put": ["put", "NAME", "1"],
    "tail": ["tail", "NAME", "--from", "trim-horizon", "--no-follow"],
    "agent": ["agent", "NAME", "said.txt", "--once"],
    "sql": ["sql", "NAME", COUNT],
    "sql-into": ["sql", "probe", COUNT, "--window", "1s", "--into", "NAME", "--group", "g"],
    "consume": ["consume", "NAME", "--group", "g", "--", *PYTHON, "handlers.handle"],
}


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("owner", [ACCOUNT, B])
def test_a_command_says_once_that_it_took_another_accounts_stream(s, command, owner):
    name = f"said-{command}-{owner}"
    s.stream(full(owner, name))
    (s.root / "said.txt").write_text("1\n")
    words = [name if it == "NAME" else it for it in COMMANDS[command]]
    with s.spawn(name, *words, PYTHONPATH=str(HERE), OUT=str(s.root)) as process:
        wait("the start", lambda: process.has_ended() or "Ctrl-C" in process.log.read_text())
    said = [it for it in lines(process.log) if " means " in it]
    assert said == [f"tristream: {name} means the stream {full(B, name)}"] * (owner == B)
    assert process.child.returncode <= 0, process.log.read_text()


@pytest.mark.parametrize("present", [*itertools.product([0, 1], repeat=3)], ids=str)
def test_a_plain_name_prefers_the_callers_stream_and_a_full_name_is_exact(s, present):
    name = "orders" + "".join(map(str, present))
    owners = list(itertools.compress([A, ACCOUNT, B], present))
    expected = {owner: [] for owner in owners}
    for owner in owners:
        s.stream(full(owner, name))
    if ACCOUNT in owners:
        share(s, name)
    meanings = {name: [A, ACCOUNT], full(A, name): [A], full(ACCOUNT, name): [ACCOUNT]}
    for n, (spelling, choices) in enumerate(meanings.items()):
        owner = next((it for it in choices if it in owners), None)
        done = attempt(s, "put", spelling, str(n), **s.team)
        assert (done.returncode == 0) == bool(owner) and B not in done.stderr, done.stderr
        expected.get(owner, []).append(n)
    assert {owner: s.read(full(owner, name)) for owner in owners} == expected


def test_a_group_stays_on_a_shared_stream_beside_a_namesake(s):
    s.stream("shared"), share(s, "shared"), s.put("shared", ["first"])
    words = ["tail", "shared", "--group", "g", "--from", "trim-horizon", "--raw"]
    with s.spawn("member", *words, **s.team) as tail:
        wait("the record", lambda: tail.is_alive() and "first" in lines(tail.log))
        s.stream(full(A, "shared"))
        s.cli("stream", "split", "shared", "0", "--wait"), s.put("shared", ["second"])
        wait("the next record", lambda: "second" in lines(tail.log), 20)


def test_commands_follow_a_rotation_and_report_a_stale_authority(root):
    with Cluster(root / "rotated", "--secure", "--enable-faults", "--no-worker") as c:
        c.stream("s")
        env, log, stale = signed(c, *create(c, "ann", allow("*"))), c.root / "app", c.root / "old"
        stale.write_text((c.data / "secrets/ca.pem").read_text())
        log.write_text("")
        tail = ["tail", "s", "--from", "trim-horizon", "--raw"]
        with (
            c.spawn("agent", "agent", "s", log, **env) as agent,
            c.spawn("user", *tail, **env) as user,
            c.spawn("root", *tail) as admin,
            c.spawn("stale", *tail, **env | {"TRISTREAM_CA": str(stale)}) as left,
        ):

            def arrives(line, *readers):
                with log.open("a") as file:
                    file.write(line + "\n")
                return agent.is_alive() and all(line in lines(it.log) for it in readers)

            wait("a line", lambda: arrives("before", user, admin, left))
            c.cli("secure", "--rotate"), c.cli("secure", "--retire")
            c.cli("fault", "kill", "--az", "az-a,az-b,az-c", "--for", "1s")
            wait("a line after the restart", lambda: arrives("after", user, admin), 40)
            wait("a warning", lambda: "ca.pem" in left.log.read_text(), 40)


def test_the_audit_log_names_issued_keys_sources_and_faults(s):
    create(s, "role/audited", allow("*"))
    sts = client("sts", s.urls[0], *create(s, "issuer", allow("*")))
    key = sts.assume_role(RoleArn=role("audited"), RoleSessionName="test")["Credentials"]
    audited(s, "AssumeRole", key["AccessKeyId"])
    audited(s, "CreateEventSourceMapping", s.arn("probe"))
    s.deliver("sourced", to_s3("sourced"), "source")
    audited(s, "CreateDeliveryStream", s.arn("source"))
    s.cli("fault", "throttle", "--stream", "source", "--for", "1s")
    audited(s, "InjectFault", "throttle")


def test_a_tail_ends_with_the_right_to_assume_its_role(s):
    s.stream("assumed"), s.put("assumed", ["first"])
    create(s, "role/reader", allow("kinesis:*"))
    key = create(s, "bob", allow("sts:AssumeRole"))
    (s.root / "config").write_text(
        f"[profile bob]\naws_access_key_id = {key[0]}\naws_secret_access_key = {key[1]}\n"
        f"[default]\nrole_arn = {role('reader')}\nsource_profile = bob\n"
    )
    env = signed(s, "", "") | {"AWS_CONFIG_FILE": str(s.root / "config"), "AWS_ENDPOINT_URL": ""}
    with s.spawn("assumed", "tail", "assumed", "--from", "trim-horizon", "--raw", **env) as tail:
        wait("the record", lambda: tail.is_alive() and "first" in lines(tail.log))
        s.cli("policy", "detach", "bob", "bob")
        s.put("assumed", ["second"])
        wait("the end", tail.has_ended, 20)
        assert "second" not in lines(tail.log) and "sts:AssumeRole" in tail.log.read_text()


def test_a_receive_that_has_lost_its_rights_takes_no_record(s):
    queue, key = Queue(s.kinesis, "revoked"), create(s, "eve", allow("kinesis:*"))
    calls = [client("kinesis", url, *key).receive_queue_records for url in s.urls]
    with ThreadPoolExecutor() as pool:
        waiting = [pool.submit(refusal, call, QueueARN=queue.arn) for call in calls]
        time.sleep(1)
        s.cli("policy", "detach", "eve", "eve")
        queue.put([1])
        assert all("AccessDenied" in it.result() for it in waiting)
    queue.has(s, waiting=1, in_flight=0, dead=0, seconds=10)


def test_a_template_names_the_account_of_its_user(s):
    s.stream(full(A, "own"))
    assert attempt(s, "put", "own", "1", **member(s, "writer", "--producer", "own")).returncode == 0
    flags = ["--attach", "writer", "--replace"]
    for stream, is_moved in (("own", True), (full(ACCOUNT, "own"), False)):
        done = attempt(s, "policy", "create", "writer", "--producer", stream, *flags)
        assert done.returncode == 0 and (f"account {A}" in done.stderr) == is_moved, done.stderr


@pytest.mark.parametrize("template", ["producer", "consumer"])
@pytest.mark.parametrize("account", [ACCOUNT, B])
@pytest.mark.parametrize("attached", ["at-once", "later"])
def test_the_same_command_gives_the_same_policy(s, template, account, attached):
    name = f"{template}-{account}-{attached}"
    s.cli("user", "create", name, "--account", account)
    command = ["policy", "create", name, f"--{template}", "orders"]
    command += ["--attach", name] if attached == "at-once" else []
    s.cli(*command)
    s.cli("policy", "attach", name, name)
    first = s.cli("policy", "show", name)
    for more in ([], ["--replace"]):
        s.cli(*command, *more)
        assert s.cli("policy", "show", name) == first


@pytest.mark.parametrize(
    "line",
    ["delete", "split 0", "merge 0 1", "scale --shards 3", "mode on-demand", "tags a=b"],
)
def test_a_change_needs_the_full_name_of_a_stream_of_another_region(s, line):
    verb, *more = line.split()
    plain, other = f"here-{verb}", f"{ACCOUNT}/eu-west-1/there-{verb}"
    s.stream(plain, 2), s.stream(other, 2)
    here = attempt(s, "stream", verb, plain, *more)
    assert here.returncode == 0 and f"{ACCOUNT}/" not in here.stderr, here.stderr
    there = attempt(s, "stream", verb, f"there-{verb}", *more)
    assert there.returncode == 1 and other in there.stderr, there.stderr
    s.cli("stream", verb, other, *more)


def test_a_change_names_a_stream_of_the_callers_account(s):
    done = attempt(s, "stream", "create", "one", "--wait", **s.team)
    assert done.returncode == 0 and full(A, "one") in done.stderr, done.stderr
    assert full(A, "one") in attempt(s, "stream", "delete", "one").stderr
    assert attempt(s, "stream", "delete", "one", **s.team).returncode == 0


@pytest.mark.parametrize(
    "body, fault, node",
    [
        ({"do": "inject", "order": {"fault": "slow_disk", "delay_ms": 1}}, "slow_disk", "az-b"),
        ({"do": "inject", "order": {"fault": "loss", "az": ["az-a"], "share": 7}}, "loss", "az-c"),
        ({"do": "halt", "how": "pause", "for_ms": 1}, "pause", "az-c"),
        ({"do": "heal"}, "heal", "az-b"),
    ],
)
def test_the_audit_log_has_the_fault_and_the_node_of_the_console(s, body, fault, node):
    data = json.dumps(body | {"az": node}).encode()
    request = AWSRequest("POST", f"{s.urls[0]}/console/api/fault", data=data)
    key = Credentials(*s.keys((s.data / "secrets/credentials").read_text()))
    SigV4Auth(key, "tristream", "us-east-1").add_auth(request)
    response = URLLib3Session().send(request.prepare())
    assert response.status_code == (400 if fault == "loss" else 200), response.text

    (line,) = audited(s, "ConsoleFault", f'"{fault}"')
    shown = line["requestParameters"]
    assert shown.items() >= (body.get("order", {}) | {"fault": fault, "node": node}).items()
    assert ("errorCode" in line) == (fault == "loss")


def test_only_an_administrator_who_may_read_the_stream_seeks_a_channel(s):
    on_demand(s, "sought"), s.put("sought", numbered(3))
    create(s, "role/channel", allow("s3:PutObject"))
    request = settings("sought", seconds=300) | {"ServiceExecutionRoleARN": role("channel")}
    _, group = start(s.kinesis, request)
    blind = [allow("*"), deny("kinesis:GetRecords", Resource=s.arn("sought"))]
    users = {
        "tristream:Admin": [allow(["kinesis:*", "tristream:Observe", "tristream:UseGroup"])],
        "kinesis:GetRecords": blind,
        "moved": [allow("tristream:Admin")],
    }
    for n, (answer, statements) in enumerate(users.items()):
        env = signed(s, *create(s, f"seeker{n}", *statements))
        done = attempt(s, "group", "seek", group, "--to", "20m", **env)
        assert answer in done.stderr and (done.returncode == 0) == (answer == "moved"), done.stderr


def test_the_account_of_a_resource_is_evaluated(s):
    elsewhere = {"StringNotEquals": {"aws:ResourceAccount": ACCOUNT}}
    key = create(s, "fenced", allow("*"), deny("*", Condition=elsewhere))
    shards = client("kinesis", s.urls[0], *key).list_shards
    assert shards(StreamName="probe")["Shards"]
    assert "explicit deny" in refusal(shards, StreamARN=s.arn("probe").replace(ACCOUNT, B))


def test_a_policy_that_cannot_work_gets_a_warning(s):
    def said(*statements):
        text = json.dumps({"Version": "2012-10-17", "Statement": statements})
        done = attempt(s, "policy", "create", "warned", "-", "--replace", text=text)
        assert done.returncode == 0, done.stderr
        return done.stderr

    for action in ("kinesis:PutRecrod", "kinesys:*", "tristream:Read*"):
        assert action in said(allow(action))
    for service in ("cloudwatch", "dynamodb", "firehose", "iam", "lambda", "sts"):
        assert f"{service}:Misspelled" in said(allow(f"{service}:Misspelled"))
    words = ["policy", "create", "kcl", "--consumer", "s", "--application", "app"]
    done = attempt(s, *words)
    assert done.returncode == 0 and "warning" not in done.stderr, done.stderr
    old = {"DateLessThan": {"aws:TokenIssueTime": "2027-01-01T00:00:00Z"}}
    assert "aws:TokenIssueTime" in said(deny("*", Condition=old))
    for model in (s.kinesis.meta.service_model, s.firehose.meta.service_model):
        actions = [f"{model.service_name}:{it}" for it in model.operation_names]
        assert "warning" not in said(allow([*actions, "Kinesis:put*", "s3:PutObject"]))


def test_the_workers_files_are_private(root):
    files = [root / f"private/tristream-data/worker/worker.{it}" for it in ("toml", "log")]
    for _ in ("new", "existing"):
        with Cluster(root / "private"):
            wait("the log", files[1].exists)
            assert [stat.S_IMODE(it.stat().st_mode) for it in files] == [0o600] * 2
        (root / "private/up.log").unlink()
        for file in files:
            file.chmod(0o644)


def test_a_backup_has_its_own_role_which_the_caller_must_pass(s):
    for name in ("main", "copy"):
        create(s, f"role/{name}", allow("s3:PutObject", Resource=f"arn:aws:s3:::{name}/*"))
    key = create(s, "passer", allow("firehose:*"), allow("iam:PassRole", Resource=role("main")))
    limited, name = client("firehose", s.urls[0], *key), {"DeliveryStreamName": "two"}
    backup = {"S3BackupMode": "Enabled", "S3BackupConfiguration": s3("copy", RoleARN=role("copy"))}
    destination = to_s3("main", RoleARN=role("main"), **backup)
    assert role("copy") in refusal(limited.create_delivery_stream, **name, **destination)
    s.firehose.create_delivery_stream(**name, **destination)
    update = {"CurrentDeliveryStreamVersionId": "1", "DestinationId": "destinationId-000000000001"}
    update["ExtendedS3DestinationUpdate"] = {"Prefix": "new/"}
    assert role("copy") in refusal(limited.update_destination, **name, **update)
    limited.tag_delivery_stream(**name, Tags=[{"Key": "k", "Value": "v"}])
    s.firehose.put_record(**name, Record={"Data": json.dumps({"n": 0})})
    assert s.rows("main", 1) == s.rows("copy", 1) == numbered(1)


def test_the_endpoint_ends_an_unfinished_tls_handshake(s):
    with socket.create_connection(("127.0.0.1", s.port), timeout=30) as connection:
        connection.sendall(b"\x16\x03\x01\x02\x00" + b"\x01\x00\x01\xfc\x03\x03" + bytes(32))
        assert connection.recv(1) == b""
