"""The keys, authorities and proxies with which workers and commands call other servers."""

import json
import ssl
import subprocess

import pytest

from harness import BINARY, ROLE, Cluster, numbered, run, section, to_http, to_s3
from receiver import Mock

ASSUMED = """<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>id</AccessKeyId><SecretAccessKey>s</SecretAccessKey>
<SessionToken>assumed</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>"""


@pytest.fixture(scope="module")
def tls(root):
    """A mock with a self-signed certificate."""
    key, pem = root / "mock.key", root / "mock.pem"
    words = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=mock"]
    words += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    run(*words, "-keyout", key, "-out", pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem, key)
    with Mock() as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        server.url, server.pem = server.url.replace("http", "https"), pem
        server.scripts["/"] = lambda it: (200, ASSUMED if "sts" in it.path else {"Records": [{}]})
        server.open()
        yield server
        server.shutdown()


def test_buckets_use_tokens_virtual_hosts_and_only_an_explicit_proxy(root, tls, mock):
    (root / "identity").write_text("proof")
    env = {"AWS_WEB_IDENTITY_TOKEN_FILE": f"{root}/identity", "AWS_ROLE_ARN": ROLE}
    env.update(AWS_ENDPOINT_URL_STS=f"{tls.url}/sts", AWS_CA_BUNDLE=str(tls.pem))
    env.update(AWS_SESSION_TOKEN="inherited", HTTPS_PROXY=mock.url, ALL_PROXY=mock.url)
    key = {"access_key_id": "id", "secret_access_key": "s", "session_token": "listed"}
    far = f"localhost:{tls.port}"
    with Cluster(root / "access", "--no-worker") as c:
        c.env.update(env)
        with c.worker("access-worker"):
            c.allow(
                section("buckets.assumed", endpoint=tls.url, credentials="web-identity"),
                section("buckets.inherited", endpoint=tls.url, credentials="environment"),
                section(
                    "buckets.far",
                    endpoint=f"http://{far}",
                    virtual_host=True,
                    proxy=mock.url,
                    **key,
                ),
                section("urls.far", url=f"http://{far}/", proxy=mock.url),
            )
            groups = [c.deliver(it, to_s3(it), "s") for it in ("assumed", "inherited", "far")]
            groups.append(c.deliver("http", to_http("errors", f"http://{far}/in"), "s"))
            c.put("s", numbered(1))
            for group in groups:
                c.counts(group, delivered=1)
    puts = tls.seen("/assumed/") + tls.seen("/inherited/") + mock.seen(f"http://far.{far}/2")
    assert [it.headers["X-Amz-Security-Token"] for it in puts] == ["assumed", "inherited", "listed"]
    assert "WebIdentityToken=proof" in tls.seen("/sts")[0].target
    assert mock.rows(f"http://{far}/in") == numbered(1)


def tristream(home, *words, **env):
    options = {"cwd": home, "env": {"HOME": home, **env}, "capture_output": True, "text": True}
    return subprocess.run([BINARY, *words], timeout=30, check=False, **options)


def agent(tls, home, **env):
    (home / "log").write_text("line\n")
    flow = {"filePattern": f"{home}/log", "kinesisStream": "s", "initialPosition": "START_OF_FILE"}
    (home / "agent.json").write_text(json.dumps({"kinesis.endpoint": tls.url, "flows": [flow]}))
    env = {"AWS_CA_BUNDLE": tls.pem, **env}
    return tristream(home, "agent", "--config", "agent.json", "--once", **env)


@pytest.mark.parametrize("source", ["variables", "config"])
def test_the_agent_finds_its_key_token_and_region(tls, tmp_path, source):
    values = {"aws_access_key_id": "ID", "aws_secret_access_key": "s", "aws_session_token": "a/b="}
    if source == "variables":
        env = {"AWS_REGION": "eu-west-3"} | {key.upper(): it for key, it in values.items()}
    else:
        env, text = {"AWS_PROFILE": "p"}, "".join(f"{key} = {it}\n" for key, it in values.items())
        (tmp_path / ".aws").mkdir()
        text = f"[profile p]\nregion = eu-west-3\n{text}[default]\nregion = us-west-1\n"
        (tmp_path / ".aws/config").write_text(text)
    assert agent(tls, tmp_path, **env).returncode == 0
    headers = tls.requests[-1].headers
    assert headers["X-Amz-Security-Token"] == "a/b="
    assert all(it in headers["Authorization"] for it in ("=ID/", "/eu-west-3/", "security-token"))


@pytest.mark.parametrize("form", ["utf-8-sig", "utf-16", "truncated", "empty"])
def test_a_ca_bundle_is_read_whole_or_named_in_the_error(tls, tmp_path, form):
    text, file = tls.pem.read_text(), tmp_path / "bundle.pem"
    damaged = {"truncated": text + text[:100], "empty": ""}
    file.write_bytes(damaged[form].encode() if form in damaged else text.encode(form))
    done = agent(tls, tmp_path, AWS_CA_BUNDLE=file)
    assert bool(done.returncode) == (str(file) in done.stderr) == (form in damaged), done.stderr


def test_secure_with_ca_does_not_use_the_root_key_of_up(root):
    with Cluster(root / "chosen", "--no-worker", "--secure") as c:
        file = c.data / "secrets/credentials"
        before, words = file.read_text(), ["secure", "--ca", c.data / "secrets/ca.pem"]
        assert tristream(c.root, *words, "--status", **c.env).returncode
        assert "nothing was changed" in tristream(c.root, *words, "--rotate", **c.env).stderr
        assert file.read_text() == before
        env = {"AWS_CONFIG_FILE": file, "TRISTREAM_ENDPOINTS": c.env["TRISTREAM_ENDPOINTS"]}
        assert tristream(c.root, *words, "--status", **env).returncode == 0
