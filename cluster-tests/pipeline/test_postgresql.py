"""Ordinary tables, errors, TLS and poolers, with a real PostgreSQL."""

import base64
import json
import os
import random
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest

from harness import numbered, run, section, to_database, wait
from test_errors import put
from test_remedies import edit, held, update

pytestmark = pytest.mark.servers

CSV, ANY_CASE = {"CopyOptions": "CSV"}, {"CopyOptions": "JSON 'auto ignorecase'"}
LONG = "12345678901234567890.123456789"
# The columns, the CopyCommand, the records, and the rows. A record without a row is set aside.
TABLES = {
    "camel": ('"userId" int', ANY_CASE, [{"userId": 1}, {"USERID": 2}], ["1", "2"]),
    "listed": ('"userId" int', {"DataTableColumns": "userId"}, [{"userId": 1}], ["1"]),
    "twice": ("id int", ANY_CASE, [{"Id": 1, "ID": 2}, {"id": 3, "ID": 4}], ["3"]),
    "long": ("x numeric", ANY_CASE, [f'{{"X": {LONG}}}'], [LONG]),
    "document": ("j jsonb", CSV, ['"{""a"":1.10}"', "{"], ['{"a": 1.10}']),
    "quotes": ("t text", CSV, ['"Big" sale', '"open', r'"\N"'], [r"\N"]),
    "serials": ("id bigserial, n int", {}, [{"n": 7}, {"id": 9}, {"n": 8}], ["1|7", "9|", "2|8"]),
    "identities": ("id int GENERATED ALWAYS AS IDENTITY", {}, [{}, {"id": 9}], ["1", "9"]),
    "counted": ("id serial, n int", CSV, ["9,8", ",6"], ["9|8", "1|6"]),
    "shifted": ("id bigserial, sku text, note text", CSV, ["101,A-1,x", "102,A-2"], ["101|A-1|x"]),
    "short": ("id serial, n int", CSV, ["7", "5,8", "6"], ["5|8"]),
    "cropped": ("id bigserial, sku text, note text", CSV, ["102,A-2"], []),
    "uncounted": ("id serial, n int", CSV | {"DataTableColumns": "n"}, ["7", "9,8"], ["1|7"]),
    "compact": ("t timestamp", CSV, ["2017-02-07T1030-0500"], ["2017-02-07 15:30:00"]),
    "ordered": ("d date", CSV, ["02/07/2017", "07.02.2017"], ["2017-02-07"]),
    "eras": (
        "t timestamp[]",
        {},
        [{"t": '{"March 15, 0044 BC",infinity}'}],
        ['{"0044-03-15 00:00:00 BC",infinity}'],
    ),
    "restricted": (
        "d interval day, s interval minute to second",
        CSV,
        ["5,10:30", "1 day 2 hours,0"],
        ["5 days|00:10:30"],
    ),
    "computed": (
        "n int DEFAULT 5, m int GENERATED ALWAYS AS (2 * n) STORED",
        {},
        [{"n": 1}, {}, {"n": None}],
        ["1|2", "5|10", "|"],
    ),
    "vectors": ("v tsvector", {}, [{"v": "a"}, {"v": "'"}, {"v": "b"}], ["'a'", "'b'"]),
    "arrays": (
        "a cents[], t text[]",
        {},
        [{"a": [1.25], "t": ["a,b"]}, {"a": [1.255]}, {"a": "{1.255}"}, {"a": "{1,NULL}"}],
        ['{1.25}|{"a,b"}', "{1.00,NULL}|"],
    ),
    "composite": ("p priced", {}, [{"p": {"c": 1.25}}, {"p": {"c": 1.255}}], ["(1.25)"]),
    "rounded": ("p priced", {}, [{"p": "(1.25)"}, {"p": "(1.255)"}], ["(1.25)"]),
    "nested": ("n noted[]", {}, [{"n": '{"(a,now)"}'}, {"n": [{"note": "a"}]}], ['{"(a,)"}']),
    "written": (
        "n noted",
        {},
        [{"n": '("a,b",2017-02-07T1030-0500)'}, {"n": "(a,now)"}, {"n": r"(\,,)"}],
        ['("a,b","2017-02-07 15:30:00")', '(",",)'],
    ),
    "spelled": (
        "t timestamp",
        {},
        [{"t": "Feb 7, 2017 1:00 PM"}, {"t": "Feb 7, 2017 1:00 PST"}],
        ["2017-02-07 13:00:00"],
    ),
    "zones": (
        "t timestamptz",
        CSV,
        [
            "Tue Feb 07 10:00:00 +0200 2017",
            "Tue Feb 07 10:00:00 GMT+02:00 2017",
            *(f"2017-02-07 10:00:00 {it}" for it in ("Europe/Berlin", "UTC+02:00", "GMT+2", "IST")),
            "2017-02-07T10:30.5",
            "01-02-03",
        ],
        ["2017-02-07 08:00:00+00", "2017-02-07 09:00:00+00"],
    ),
    "clocks": ("t timetz", CSV, ["10:00+02", "10:00 GMT+2", "10:30.5"], ["10:00:00+02"]),
    "amounts": ("m money", {}, [{"m": it} for it in ("", "1,50", "-$1,234.5")], ["-$1,234.50"]),
    "oids": ("o oid", CSV, ["-1", "4294967295"], ["4294967295"]),
    "spans": (
        "i interval",
        CSV,
        ["1M", "1.01 years", "1.5 microseconds", "1.5 years", "PT1M0.5S"],
        ["1 year 6 mons", "00:01:00.5"],
    ),
}
# The body of a trigger, what it is for, and whether its failure is the record's fault.
TRIGGERS = {
    "picky": ("IF NEW.n = 1 THEN RAISE SQLSTATE 'U0001'; END IF", "ROW", True),
    "closed": ("RAISE 'maintenance'", "STATEMENT", False),
    "broken": ("PERFORM FROM missing", "ROW", False),
    "exhausted": ("PERFORM nextval('few') FROM generate_series(1, 3)", "ROW", False),
}
# What a trigger does before it returns NULL, the rows, the records set aside, and the job's error.
SKIPS = {
    "sieve": ("IF NEW.n <> 1 THEN RETURN NEW; END IF", "02", 1, "Redshift.LoadError"),
    "routed": ("INSERT INTO routed_child SELECT NEW.n", "012", 0, None),
    "gap": ("INSERT INTO gap_child SELECT NEW.n WHERE NEW.n <> 1", "02", 1, "Redshift.LoadError"),
    "moved": ("INSERT INTO moved_other SELECT NEW.n", "012", 3, "Redshift.LoadError"),
}
# The rows that are slow for a while, and the size of the batch. `turns` counts the trigger's calls.
SLOW = {
    "stalled": ("true", 3),
    "lonely": ("true", 1),
    "tiring": ("nextval('turns') <> 2", 3),
}
# The batches of a delivery, the columns that the user then lists, and the rows and bad records.
LAYOUTS = {
    "cut": ([["102,A-2"], [f"{n},A,x" for n in range(100)]], "id,sku,note", 101, 0),
    "stray": ([["1,A,x"], ["A,x"] * 100], "sku,note", 101, 0),
    "mixed": ([["102,A-2", "103,A-3", "104,A-4,x"]], "id,sku,note", 1, 2),
}
MORE = ["echo", "upgraded", *LAYOUTS]


@pytest.fixture(scope="module")
def db(c, postgresql):
    (port,) = postgresql.sql("SHOW port")
    url = f"postgres://tristream@127.0.0.1:{port}/postgres"
    postgresql.sql("ALTER ROLE tristream SET TimeZone = 'UTC'")
    postgresql.sql("CREATE DOMAIN cents numeric(9, 2); CREATE TYPE priced AS (c cents)")
    postgresql.sql("CREATE TYPE noted AS (note text, t timestamp)")
    postgresql.sql("CREATE SEQUENCE few MAXVALUE 2; CREATE TABLE plain (n int)")
    postgresql.sql("ALTER TABLE plain ADD later int DEFAULT 1")
    hasty = f"{url}?options=-cstatement_timeout%3D500"
    c.allow(
        section("databases.own", connection=url, tables=[*TABLES, *TRIGGERS, *SKIPS, *MORE]),
        section("databases.hasty", connection=hasty, tables=["slow", "endless", "locked", *SLOW]),
    )
    return SimpleNamespace(sql=postgresql.sql, port=int(port))


def load(c, table, records, database="own", **copy):
    """Starts a delivery. Returns a function that waits for its end or an error of the server."""

    def is_settled(job):
        code = (job.get("last_error") or {}).get("code", "Redshift.LoadError")
        done = job.get("delivered", 0) + job.get("set_aside", 0)
        return done == len(records) or code != "Redshift.LoadError"

    name = f"{database}-{table}"
    group = c.deliver(name, to_database(name, table, database, **copy))
    # One call makes one batch.
    texts = [it if isinstance(it, str) else json.dumps(it) for it in records]
    entries = [{"PartitionKey": "k", "Data": text} for text in texts]
    c.kinesis.put_records(StreamName=name, Records=entries)
    return lambda: c.job(group, "an outcome", is_settled)


def with_trigger(db, table, body, each):
    db.sql(f"""
        CREATE TABLE {table} (n int);
        CREATE FUNCTION {table}() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {body}; RETURN NULL; END $$;
        CREATE TRIGGER own AFTER INSERT ON {table} REFERENCING NEW TABLE AS added
            FOR EACH {each} EXECUTE FUNCTION {table}()""")


@pytest.fixture(scope="module")
def loads(c, db):
    """The deliveries run side by side."""
    started = {}
    for table, (columns, copy, records, _) in TABLES.items():
        db.sql(f"CREATE TABLE {table} ({columns})")
        started[table] = load(c, table, records, **copy)
    for table, (body, each, _) in TRIGGERS.items():
        with_trigger(db, table, body, each)
        started[table] = load(c, table, numbered(3))
    yield started
    for table in started:
        c.firehose.delete_delivery_stream(DeliveryStreamName=f"own-{table}")


@pytest.mark.parametrize("table", TABLES)
def test_a_table_is_loaded(db, loads, table):
    job, (_, _, records, rows) = loads[table](), TABLES[table]
    assert db.sql(f"SELECT * FROM {table}") == rows, job.get("last_error")
    assert job["set_aside"] == len(records) - len(rows)


def note_layout(db, table, omits_counters):
    """Writes what a worker of release 0.9.0 has noted after a delivery's first lines."""
    note = f'layout of own-{table} for "{table}"'
    for text in [note, f"{note} omits counters"][: 1 + omits_counters]:
        db.sql(f"INSERT INTO tristream_batches VALUES ('{text}')")


@pytest.mark.parametrize("table", LAYOUTS)
def test_lines_against_a_noted_layout_wait_for_the_list_of_columns(c, db, loads, table):
    (first, *later), columns, delivered, aside = LAYOUTS[table]
    loads["short"]()
    note_layout(db, table, omits_counters=table == "cut")
    db.sql(f"CREATE TABLE {table} (id bigserial, sku text, note text)")
    load(c, table, first, **CSV)()
    for batch in later:
        put(c, f"own-{table}", batch)
    assert held(c, f"firehose.own-{table}", "DataTableColumns")["set_aside"] == 0
    command = CSV | {"DataTableName": table, "DataTableColumns": columns}
    update(c, f"own-{table}", RedshiftDestinationUpdate={"CopyCommand": command})
    c.counts(f"firehose.own-{table}", delivered=delivered, set_aside=aside)
    assert db.sql(f"SELECT count(*) FROM {table}") == [str(delivered)]


def test_the_layout_that_an_older_worker_noted_still_applies(c, db, loads):
    loads["short"]()
    note_layout(db, "upgraded", omits_counters=True)
    db.sql("CREATE TABLE upgraded (id serial, n int)")
    assert load(c, "upgraded", ["7", "9,8", "6"], **CSV)()["set_aside"] == 1
    assert db.sql("TABLE upgraded") == ["1|7", "2|6"]


def test_the_least_privileges_suffice_and_housekeeping_blocks_nothing(c, db):
    def deliver_after_a_reload(count):
        c.allow()
        put(c, "tight-tight", ["7"])
        c.counts(group, delivered=count, set_aside=0)
        return db.sql("SELECT id FROM tight.tristream_batches WHERE id = 'old'")

    db.sql("""
        CREATE ROLE loader LOGIN; CREATE SCHEMA tight; ALTER ROLE loader SET search_path = tight;
        SET search_path = tight; CREATE TABLE tight (id serial, n int);
        CREATE TABLE tristream_batches (id text PRIMARY KEY, loaded timestamptz DEFAULT now());
        INSERT INTO tristream_batches VALUES ('old', '2000-01-01')""")
    url = f"postgres://loader@127.0.0.1:{db.port}/postgres"
    c.allow(section("databases.tight", connection=url, tables=["tight"]))
    group = "firehose.tight-tight"
    load(c, "tight", ["7"], "tight", DataTableColumns="n", **CSV)
    for error, grant in [
        ("no schema", "USAGE ON SCHEMA tight"),
        ("table tristream_batches", "SELECT, INSERT ON tight.tristream_batches"),
        ("table tight", "INSERT ON tight.tight"),
        ("sequence", "USAGE ON tight.tight_id_seq"),
    ]:
        held(c, group, error)
        db.sql(f"GRANT {grant} TO loader")
    c.counts(group, delivered=1)
    assert deliver_after_a_reload(2) == ["old"]
    db.sql("GRANT DELETE ON tight.tristream_batches TO loader")
    holder = "FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%FOR UPDATE%'"
    with ThreadPoolExecutor() as threads:
        threads.submit(db.sql, "TABLE tight.tristream_batches FOR UPDATE; SELECT pg_sleep(100)")
        wait("the lock", lambda: db.sql(f"SELECT pid {holder}"))
        assert deliver_after_a_reload(3) == ["old"]
        db.sql(f"SELECT pg_terminate_backend(pid) {holder}")
    assert deliver_after_a_reload(4) == []


def test_only_a_record_at_fault_is_set_aside(c, db, loads):
    expected = {table: int(is_of_record) for table, (_, _, is_of_record) in TRIGGERS.items()}
    assert {table: loads[table]()["set_aside"] for table in TRIGGERS} == expected
    db.sql(";".join(f"DROP TRIGGER own ON {table}" for table in TRIGGERS))
    for table, count in expected.items():
        c.counts(f"firehose.own-{table}", delivered=3 - count)


@pytest.mark.parametrize("table", SKIPS)
def test_rows_that_a_trigger_skips(c, db, table):
    body, rows, aside, code = SKIPS[table]
    db.sql(f"""
        CREATE TABLE {table} (n int);
        CREATE TABLE {table}_child () INHERITS ({table});
        CREATE TABLE {table}_other (n int);
        CREATE FUNCTION {table}() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {body}; RETURN NULL; END $$;
        CREATE TRIGGER own BEFORE INSERT ON {table} FOR EACH ROW EXECUTE FUNCTION {table}()""")
    job = load(c, table, numbered(3))()
    assert (job.get("delivered", 0), job.get("set_aside", 0)) == (3 - aside, aside)
    assert (job.get("last_error") or {}).get("code") == code
    assert db.sql(f"TABLE {table} UNION ALL TABLE {table}_other") == list(rows)
    if aside:
        errors = c.rows(f"own-{table}", aside)
        numbers = [json.loads(base64.b64decode(it["rawData"]))["n"] for it in errors]
        assert sorted(numbers) == ([1] if aside == 1 else [0, 1, 2])


def test_nested_text_that_postgresql_writes_is_loaded_unchanged(c, db):
    draw = random.Random(1)
    notes = ["".join(draw.choices([*'a ,"\\(){}\né', "NULL"], k=n % 7)) for n in range(300)]
    db.sql(f"""
        CREATE TYPE deep AS (one noted, many noted[], days date[], span tsrange);
        CREATE TABLE original AS
            SELECT ARRAY[(x, (ARRAY[x, NULL])[:n % 3], ARRAY[t::date], tsrange(t, NULL))::deep] d
            FROM json_array_elements_text('{json.dumps(notes)}') WITH ORDINALITY a (note, n),
                LATERAL (SELECT to_timestamp(n * 1234567.5)::timestamp t) b,
                LATERAL (SELECT (note, t)::noted x) c;
        CREATE TABLE echo (LIKE original)""")
    texts = "SELECT json_build_object('d', d::text) FROM "
    job = load(c, "echo", db.sql(texts + "original"))()
    assert job["delivered"] == len(notes), job
    assert db.sql(texts + "echo") == db.sql(texts + "original")


def test_a_statement_that_times_out_is_halved(c, db):
    with_trigger(db, "slow", "PERFORM pg_sleep(60) FROM added HAVING count(*) > 2", "STATEMENT")
    load(c, "slow", numbered(4), "hasty")
    c.counts("firehose.hasty-slow", delivered=4, set_aside=0)
    assert db.sql("SELECT n FROM slow") == list("0123")


def test_a_row_that_always_times_out_is_set_aside(c, db):
    with_trigger(db, "endless", "PERFORM pg_sleep(60) WHERE NEW.n IN (1, 3)", "ROW")
    db.sql("ALTER TABLE endless ADD PRIMARY KEY (n)")
    load(c, "endless", [{"n": "bad"}, *numbered(4)], "hasty")
    c.counts("firehose.hasty-endless", delivered=2, set_aside=3)
    assert db.sql("SELECT n FROM endless") == list("02")


@pytest.mark.parametrize("table", SLOW)
def test_rows_wait_while_the_table_is_slow(c, db, table):
    condition, count = SLOW[table]
    db.sql("CREATE SEQUENCE IF NOT EXISTS turns")
    with_trigger(db, table, f"PERFORM pg_sleep(1) WHERE {condition}", "ROW")
    job = load(c, table, numbered(count), "hasty")()
    assert job["set_aside"] == 0 and "raise statement_timeout" in job["last_error"]["message"]
    edit(c, "timeout%3D500", "timeout%3D60000")
    c.counts(f"firehose.hasty-{table}", delivered=count, set_aside=0)
    edit(c, "timeout%3D60000", "timeout%3D500")
    c.allow()


def test_a_row_that_times_out_on_a_lock_waits(c, db):
    with_trigger(db, "locked", "PERFORM pg_advisory_xact_lock(NEW.n)", "ROW")
    holder = "FROM pg_locks WHERE locktype = 'advisory' AND objid = 1 AND granted"
    with ThreadPoolExecutor() as threads:
        threads.submit(db.sql, "SELECT pg_advisory_lock(1), pg_sleep(60)")
        wait("the lock", lambda: db.sql(f"SELECT pid {holder}"))
        job = load(c, "locked", numbered(3), "hasty")()
        db.sql(f"SELECT pg_terminate_backend(pid) {holder}")
    assert job["last_error"]["code"] == "Redshift.Refused"
    c.counts("firehose.hasty-locked", delivered=3, set_aside=0)


def test_a_pooled_session_keeps_no_setting(c, db):
    def pool():
        """Relays one client, and then uses its session as a pooler's next client would."""
        with listener.accept()[0] as client, client.makefile("rb") as requests:
            responses, head = threads.submit(relay, client), requests.read(4)
            while head[:1] != b"X":
                server.sendall(head + requests.read(int.from_bytes(head[-4:], "big") - 4))
                head = requests.read(5)
            sql = b"INSERT INTO seen SELECT name FROM pg_settings WHERE source = 'session' "
            sql += b"UNION SELECT 'asked'\0"
            server.sendall(b"Q" + struct.pack("!i", 4 + len(sql)) + sql + head)
            responses.exception()

    def relay(client):
        while data := server.recv(1 << 16):
            client.sendall(data)

    db.sql("CREATE TABLE seen (name text)")
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(60)
        url = f"postgres://tristream@127.0.0.1:{listener.getsockname()[1]}/postgres?sslmode=disable"
        c.allow(section("databases.pooled", connection=url, tables=["plain"]))
        with socket.create_connection(("127.0.0.1", db.port), 60) as server:
            pooled = threads.submit(pool)
            assert load(c, "plain", numbered(1), "pooled")()["delivered"] == 1
            pooled.result()
    assert wait("the next client", lambda: db.sql("SELECT * FROM seen")) == ["asked"]


def test_tls_verifies_the_server(c, db):
    def certificate(name, *more):
        """By the recipe in PostgreSQL's manual."""
        files = ["-out", data / f"{name}.crt", "-keyout", data / f"{name}.key"]
        run("openssl", "req", "-new", "-x509", "-nodes", "-subj", f"/CN={name}", *files, *more)
        os.chown(files[3], data.stat().st_uid, -1)
        return f"sslrootcert={files[1]}"

    def serve(name):
        for setting in [
            f"ssl_cert_file = '{name}.crt'",
            f"ssl_key_file = '{name}.key'",
            "ssl = on",
        ]:
            db.sql(f"ALTER SYSTEM SET {setting}")
        db.sql("SELECT pg_reload_conf()")
        wait("the reload", lambda: db.sql("SHOW ssl_key_file") == [f"{name}.key"])

    data = Path(db.sql("SHOW data_directory")[0])
    own, authority = certificate("localhost"), certificate("authority")
    signer = ["-CA", data / "authority.crt", "-CAkey", data / "authority.key"]
    leaf = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=DNS:localhost"]
    certificate("signed", *signer, *leaf)
    db.sql("CREATE ROLE careful SUPERUSER LOGIN PASSWORD 'secret'")
    db.sql("CREATE ROLE careless SUPERUSER LOGIN")
    rules = "hostnossl all careless all trust\n"
    rules += "hostssl all careful all scram-sha-256\nhost all tristream all trust\n"
    (data / "pg_hba.conf").write_text(rules)
    name, address = (
        f"postgres://careful:secret@{host}:{db.port}/postgres?hostaddr=127.0.0.1"
        for host in ("localhost", "127.0.0.1")
    )
    pairs = f"host=127.0.0.1 port={db.port} user=careful password=secret dbname=postgres"
    cases = [
        ("localhost", f"{name}&sslmode=verify-full&channel_binding=require&{own}", None),
        ("localhost", f"{address}&sslmode=verify-full&{own}", "not valid for name"),
        ("localhost", f"{address}&sslmode=require&{own}", None),
        ("localhost", f"{name}&sslmode=require&{authority}", "sslrootcert"),
        ("signed", f"{name}&sslmode=verify-full&{authority}", None),
        ("signed", f"{pairs} sslmode=verify-ca {authority}", None),
        ("signed", f"{address}&sslmode=verify-full&{authority}", "not valid for name"),
        ("signed", f"{name}&channel_binding=require", "sslrootcert"),
        ("signed", address, None),
        ("localhost", f"{address}&sslmode=prefer", None),
        ("localhost", f"{address}&sslmode=prefer&{authority}", "sslrootcert"),
        ("localhost", f"{address}&sslmode=disable", "no encryption"),
        ("localhost", address.replace("careful:secret", "careless"), None),
    ]
    urls = enumerate(case[1] for case in cases)
    c.allow(*(section(f"databases.tls{n}", connection=url, tables=["plain"]) for n, url in urls))
    for served in ("localhost", "signed"):
        serve(served)
        chosen = [n for n, case in enumerate(cases) if case[0] == served]
        for n, outcome in [(n, load(c, "plain", numbered(1), f"tls{n}")) for n in chosen]:
            job, (_, url, error) = outcome(), cases[n]
            c.firehose.delete_delivery_stream(DeliveryStreamName=f"tls{n}-plain")
            assert job["delivered"] == (not error), (url, job)
            assert not error or error in job["last_error"]["message"], url
