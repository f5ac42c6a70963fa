"""A refused certificate or option of a PostgreSQL connection comes with advice that works."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from harness import BINARY, numbered, run, section, wait
from test_postgresql import load

# From "Creating Certificates" in PostgreSQL's manual.
REQUESTS = """
openssl req -new -nodes -text -out root.csr -keyout root.key -subj /CN=root.example
openssl x509 -req -in root.csr -text -days 3650 -extfile /etc/ssl/openssl.cnf -extensions v3_ca \
    -signkey root.key -out root.crt
openssl req -new -nodes -text -out server.csr -keyout server.key -subj /CN=localhost
"""
SIGN = (
    "openssl x509 -req -in server.csr -text -days 365 -CA root.crt -CAkey root.key -CAcreateserial"
)


@pytest.mark.servers
def test_the_advice_for_a_certificate_works(c, postgresql):
    def serve(name, options):
        run("bash", "-c", f"{SIGN} -out {name}.crt {options}", cwd=data)
        for setting in [f"ssl_cert_file = '{name}.crt'", "ssl_key_file = 'server.key'", "ssl = on"]:
            sql(f"ALTER SYSTEM SET {setting}")
        sql("SELECT pg_reload_conf()")
        wait("the reload", lambda: sql("SHOW ssl_cert_file") == [f"{name}.crt"])

    sql = postgresql.sql
    data, (port,) = Path(sql("SHOW data_directory")[0]), sql("SHOW port")
    run("bash", "-ec", REQUESTS, cwd=data)
    os.chown(data / "server.key", data.stat().st_uid, -1)
    url = f"port={port} user=tristream dbname=postgres hostaddr=127.0.0.1"
    url += f" sslmode=verify-full sslrootcert={data}/root.crt"
    # With any extension, a certificate has version 3, as it always has since OpenSSL 3.2.
    unnamed = "-extfile <(echo subjectKeyIdentifier=hash)"
    for name, host, options in [("manual", "localhost", ""), ("unnamed", "127.0.0.1", unnamed)]:
        sql(f"CREATE TABLE {name} (n int)")
        c.allow(section(f"databases.{name}", connection=f"host={host} {url}", tables=[name]))
        serve(name, options)
        job = load(c, name, numbered(1), name)()
        advice = re.search("`(-extfile .*?)`", job["last_error"]["message"])
        assert advice and not job["delivered"], job["last_error"]["message"]
        serve(f"{name}-advised", advice[1])
        wait("the row", lambda name=name: sql(f"SELECT n FROM {name}") == ["0"])


def test_a_refused_option_is_named_without_the_password(tmp_path):
    url, config = "postgres://u:secret@127.0.0.1/db", tmp_path / "worker.toml"
    for connection, words in [
        (f"{url}?sslmode=require&sslcert=/a", "unknown option `sslcert`"),
        (f"{url}?gssencmode=disable", "unknown option `gssencmode`"),
        (f"{url}?connect_timeout=secret", "invalid value for option `connect_timeout`"),
        ("host=127.0.0.1 password=secret sslcrl=/a", "unknown option `sslcrl`"),
        ("host=127.0.0.1 password=top secret=1", "after the password"),
        ("postgres://u:t@p?secret=1@127.0.0.1/db", "after the password"),
        (f"jdbc:{url}?ssl=true", "not a PostgreSQL URL"),
    ]:
        config.write_text(section("databases.own", connection=connection, tables=["t"]))
        command = [BINARY, "worker", "--config", config]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
        assert words in done.stderr and "secret" not in done.stderr, done.stderr


@pytest.mark.servers
def test_a_line_without_its_serial_column_is_set_aside_with_advice(c, postgresql):
    postgresql.sql("CREATE TABLE filled (id bigserial, sku text, note text, status text)")
    url = f"postgres://tristream@127.0.0.1:{postgresql.port}/postgres"
    c.allow(section("databases.filled", connection=url, tables=["filled"]))
    job = load(c, "filled", ["100,A-100,gift"], "filled", CopyOptions="CSV")()
    assert job["set_aside"] == 1 and "DataTableColumns" in job["last_error"]["message"]
    assert postgresql.sql("TABLE filled") == []
