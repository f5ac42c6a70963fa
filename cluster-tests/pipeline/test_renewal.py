"""Running programs read renewed credentials, and commands accept sessions and roles."""

import base64
import json
import subprocess
import time

import pytest

from harness import BINARY, Cluster, Process, client, numbered, parse, run, section, to_s3, wait
from receiver import Mock
from test_access import ASSUMED
from test_roles import allow, create, role


def profile(name, key="id", secret="s", token=""):
    values = {"access_key_id": key, "secret_access_key": secret, "session_token": token}
    return f"[{name}]\n" + "".join(f"aws_{what} = {it}\n" for what, it in values.items())


def assuming(name):
    return f"[default]\nrole_arn = {role(name)}\nsource_profile = own\n"


def agent(place, stream, settings, env):
    flow = {"filePattern": "log", "kinesisStream": stream, "initialPosition": "START_OF_FILE"}
    flow["maxBufferAgeMillis"] = 1000
    (place / "agent.json").write_text(json.dumps({"flows": [flow], **settings}))
    (place / "log").touch()
    return Process(
        [BINARY, "agent", "--config", "agent.json"], place / "agent.log", cwd=place, env=env
    )


def store():
    """The script of a bucket that is just good enough for an archive to start."""
    objects = {}

    def respond(it):
        if "list-type" in it.target:
            probe = "<CommonPrefixes><Prefix>marker</Prefix></CommonPrefixes>"
            return 200, f"<ListBucketResult>{probe * ('probe' in it.target)}</ListBucketResult>"
        if it.method == "PUT":
            if it.path in objects and "If-None-Match" in it.headers:
                return 412, ""
            objects[it.path] = it.body
        body = objects.get(it.path, b"") if it.method == "GET" else b""
        return 200 if it.path in objects else 404, body, ("ETag", '"1"')

    return respond


def test_nodes_workers_and_the_agent_follow_the_credentials_file(place, monkeypatch):
    file, blob = place / "credentials", base64.b64encode(bytes(32)).decode()
    file.write_text(profile("default", token="first"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    with Mock() as mock:
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", f"{mock.url}/sts")
        mock.scripts = {
            "/sts": lambda _: (200, ASSUMED),
            "/archive": store(),
            "/agent": lambda it: (200, {"Records": [{} for _ in json.loads(it.body)["Records"]]}),
            "/": lambda _: (200, {"CiphertextBlob": blob, "Plaintext": blob}),
        }
        mock.open()
        flags = ["--secure", "--archive", "s3://archive", "--archive-endpoint", mock.url]
        flags += ["--archive-interval", "1s", "--kms-endpoint", mock.url]
        settings = {"kinesis.endpoint": f"{mock.url}/agent"}
        with Cluster(place, *flags) as c, agent(place, "s", settings, c.env):
            create(c, "role/delivery", allow("*"))
            c.allow(section("buckets.worker", endpoint=mock.url, credentials="environment"))
            c.deliver("s", to_s3("worker"))

            def is_used(token, *users):
                c.put("s", numbered(1))
                with (place / "log").open("a") as log:
                    log.write("line\n")
                seen = [it for it in mock.requests if it.headers["X-Amz-Security-Token"] == token]
                return {it.path.split("/")[1] or "kms" for it in seen} >= set(users)

            for token, text in [
                ("first", file.read_text()),
                ("second", profile("default", token="second")),
                ("assumed", assuming("any") + profile("own")),
            ]:
                file.write_text(text)
                time.sleep(1)  # A file is read at most once a second.
                wait(token, lambda token=token: is_used(token, "archive", "worker", "agent"))
                c.stream(token)
                c.kinesis.start_stream_encryption(
                    StreamName=token, EncryptionType="KMS", KeyId="alias/k"
                )
                assert is_used(token, "kms")
        mock.shutdown()


@pytest.fixture(scope="module")
def s(root):
    """A secured cluster, and a user who may only assume the role `app`."""
    with Cluster(root / "renewal", "--secure", "--no-worker") as c:
        create(c, "role/app", allow("*"))
        create(c, "role/other", allow("*"))
        c.key = create(c, "ann", allow("sts:AssumeRole", Resource=role("app")))
        c.file = c.root / "credentials"
        c.user = {name: it for name, it in c.env.items() if not name.startswith("AWS_")}
        c.user.update(AWS_SHARED_CREDENTIALS_FILE=c.file, TRISTREAM_CA=c.data / "secrets/ca.pem")
        yield c


def session(s, key):
    got = client("sts", s.urls[0], *key).assume_role(RoleArn=role("app"), RoleSessionName="test")
    return [got["Credentials"][it] for it in ("AccessKeyId", "SecretAccessKey", "SessionToken")]


@pytest.mark.parametrize("way", ["variables", "file", "role", "sts"])
def test_commands_work_with_a_session_or_a_role(s, way):
    env = dict(s.user)
    s.file.write_text(assuming("app") + profile("own", *s.key))
    if way == "variables":
        names = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
        env.update(zip(names, session(s, s.key), strict=True))
    elif way == "file":
        s.file.write_text(profile("default", *session(s, s.key)))
    elif way == "sts":
        env["AWS_ENDPOINT_URL"] = s.urls[1]
    for line in [
        "status",
        f"stream create {way} --shards 1 --wait",
        f"stream tags {way}",
        f"put {way} -",
        f"backup {way}",
        "user list",
    ]:
        run(BINARY, *line.split(), env=env, cwd=s.root, input="1\n")
    read = run(BINARY, "tail", way, "--from", "trim-horizon", "--no-follow", "--raw", env=env)
    assert parse(read) == [1]


def test_a_role_that_cannot_be_assumed_names_the_cause(s):
    for text, env, cause in [
        (assuming("other"), {}, "sts:AssumeRole"),
        (assuming("other"), {"AWS_ENDPOINT_URL_STS": s.urls[0]}, "cannot assume"),
        (assuming("app") + "external_id = ours\n", {}, "set AWS_ENDPOINT_URL_STS"),
        ("[default]\nrole_arn = r\n", {}, "needs source_profile"),
    ]:
        s.file.write_text(text + profile("own", *s.key))
        options = {"env": s.user | env, "capture_output": True, "text": True, "timeout": 60}
        done = subprocess.run([BINARY, "stream", "list"], check=False, **options)
        assert done.returncode and cause in done.stderr


def test_native_calls_continue_with_a_renewed_session(s, place):
    s.stream("native")
    key = create(s, "bob", allow("sts:AssumeRole"))
    s.file.write_text(profile("default", *session(s, key)))
    with agent(place, "native", {}, s.user), (place / "log").open("a") as log:
        print(1, file=log, flush=True)
        wait("the first line", lambda: s.read("native") == [1], 30)
        s.cli("key", "revoke", key[0])
        s.file.write_text(profile("default", *session(s, s.key)))
        print(2, file=log, flush=True)
        wait("the second line", lambda: s.read("native") == [1, 2])
