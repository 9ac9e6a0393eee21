"""The outbox is a guest in its database: it lives with migrations, dumps, partitions and any column type."""

import itertools
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

import psycopg
from postgres import program

from harness.lab import expect, until
from tools.outbox import proxy
from tools.outbox.faults import stop_at
from tools.outbox.site import INSERT, PREFIX, QUEUE, Site

# What `walser outbox init --print` has printed in release b71702a.
RELEASED = Path(__file__).with_name("released-0.4.sql").read_text()
SETTINGS = "SELECT current_user::text, current_setting('search_path'), current_setting('lock_timeout')"


def visible_tables(database: Any, schema: str = "public") -> list[str]:
    """The tables that a migration tool sees."""
    return [name for (name,) in database.execute("SELECT tablename FROM pg_tables WHERE schemaname = %s ORDER BY 1", [schema])]


def expect_undroppable(database: Any, schema: str) -> None:
    """PostgreSQL has to refuse a plain DROP TABLE of both tables of the relay."""
    for table in ("outbox_walser", "outbox_walser_round"):
        try:
            database.execute(f"DROP TABLE {schema}.{table}")
        except psycopg.errors.DependentObjectsStillExist:
            continue
        raise RuntimeError(f"PostgreSQL has dropped {table}")


def upgrade(site: Site) -> None:
    """An outbox of release 0.4 works as it is. Its tables then move with their rows, their grants and a round under way."""
    site.start()
    database, writer = site.connect(), site.connect()
    database.execute(RELEASED)
    database.execute("CREATE ROLE program; GRANT ALL ON outbox TO program")
    database.execute(RELEASED)
    writer.execute("SET ROLE program")

    writer.execute(INSERT, ["order", "key", "1"])
    relay, between = stop_at(site, proxy.BEFORE_END)
    relay.kill()
    between.go_on(passes=False)
    writer.execute(INSERT, ["order", "key", "2"])
    expect("the queue", site.outbox("init")["queue"], '"walser_outbox"."outbox_walser"')
    expect("the tables beside the outbox", visible_tables(database), ["outbox"])
    expect_undroppable(database, "walser_outbox")
    writer.execute(INSERT, ["order", "key", "3"])

    # A project's old migration runs again.
    site.relay()
    site.drain()
    database.execute(RELEASED)
    until("the relay's warning", lambda: "two queues" in site.log.read_text())
    writer.execute(INSERT, ["order", "key", "4"])
    site.fails(5, "two queues", "status")
    site.outbox("init")
    site.drain()
    expect("the records", site.by_key("order"), {"key": [1, 2, 3, 4]})

    database.execute("DROP SCHEMA walser_outbox CASCADE")
    database.execute(RELEASED)
    for number in range(5, 205):
        writer.execute(INSERT, ["order", "key", str(number)])
        if number == 100:
            site.drain()
        if number == 150:
            site.outbox("init")
    site.drain()
    expect("the records of a relay that has worked through the move", site.by_key("order"), {"key": list(range(1, 205))})


def modest_owner(site: Site) -> None:
    """An owner who may create no schema keeps the tables beside the outbox. Nobody else's table passes for the queue."""
    site.start()
    admin, owner = site.connect(), site.connect()
    admin.execute("CREATE ROLE migrator; CREATE SCHEMA app AUTHORIZATION migrator")
    owner.execute("SET ROLE migrator; SET search_path = app; SET lock_timeout = '77s'")
    printed = site.attempt("init", "--print", "--schema=app").stdout
    with owner.transaction():
        before = owner.execute(SETTINGS).fetchone()
        owner.execute(printed)
        expect("the settings after the printed SQL", owner.execute(SETTINGS).fetchone(), before)
    expect_undroppable(owner, "app")

    admin.execute("""CREATE SCHEMA walser_app_outbox; CREATE TABLE walser_app_outbox.outbox_walser (LIKE app.outbox_walser INCLUDING ALL);
        INSERT INTO walser_app_outbox.outbox_walser (topic, key, payload) VALUES ('order', 'key', '9')""")
    site.fails(1, "another owner", "init", "--schema=app")
    owner.execute(INSERT, ["order", "key", "1"])
    site.relay("--schema=app")
    site.drain("--schema=app")

    with admin.transaction():
        admin.execute("ALTER TABLE app.outbox RENAME TO away; CREATE TABLE app.outbox ()")
    site.fails(5, "two queues", "status", "--schema=app")
    admin.execute("DROP TABLE app.outbox; ALTER TABLE app.away RENAME TO outbox")

    admin.execute("DROP SCHEMA walser_app_outbox CASCADE; CREATE SCHEMA walser_app_outbox AUTHORIZATION migrator")
    owner.execute(printed)
    owner.execute(INSERT, ["order", "key", "2"])
    site.drain("--schema=app")
    expect("the tables and the records", (visible_tables(admin, "app"), site.by_key("order")), (["outbox"], {"key": [1, 2]}))


def dumped(site: Site) -> None:
    """A database that is built from a dump of the schema publishes. A relay that may not repair it exits."""
    site.open().execute("CREATE ROLE relay; GRANT SELECT, UPDATE, DELETE ON ALL TABLES IN SCHEMA walser_outbox TO relay")
    url = site.postgres.create("built")
    dump = subprocess.run([program("pg_dump"), "--schema-only", site.url], capture_output=True, check=True).stdout
    subprocess.run([program("psql"), "-q", "-v", "ON_ERROR_STOP=1", url], input=dump, capture_output=True, check=True)
    with psycopg.connect(url) as built:
        built.execute(INSERT, ["order", "key", "1"])

    site.fails(5, "is empty", "relay", f"{url}?options=-c%20role%3Drelay", "-b", site.brokers.bootstrap)
    site.relay(url)
    site.drain(url)
    expect("the records", site.by_key("order"), {"key": [1]})


def partitions(site: Site) -> None:
    """A commit locks only its own partition, with or without rights on it. The relay locks none."""
    site.start()
    admin, writer = site.connect(), site.connect()
    admin.execute("CREATE ROLE program; CREATE SCHEMA closed; CREATE TYPE closed.kind AS ENUM ('a', 'b'); CREATE DOMAIN number AS int")
    writer.execute("SET ROLE program; SET lock_timeout = '2s'; SET DateStyle = 'SQL, DMY'; SET TimeZone = 'Asia/Kolkata'")
    hashed = ("WITH (MODULUS 2, REMAINDER 0)", "WITH (MODULUS 2, REMAINDER 1)")
    # The key, the bounds of the other partition and of the row's own, and an update that stays in that.
    shapes = [("RANGE (day)", "FROM (0) TO (7)", "FROM (7) TO (9)", "day = 8"),
              ("RANGE ((day + 1))", "FROM (0) TO (8)", "FROM (8) TO (10)", "day = 8"),
              ("RANGE (at)", "FROM (MINVALUE) TO ('2030-01-02Z')", "FROM ('2030-01-02Z') TO (MAXVALUE)", "day = 8"),
              ("LIST (day)", "IN (1)", "", "type = 'other'"), ("LIST (missing)", "IN (1)", "IN (NULL)", "day = 8"),
              ("LIST (kind)", "IN ('a')", "IN ('b')", "day = 8"), ("HASH (day)", *hashed, "type = 'other'"), ("HASH (copy)", *hashed, "day = 8")]
    count = 0

    for (key, other, own, update), granted in itertools.product(shapes, ("outbox", "outbox, own")):
        admin.execute(f"""DROP TABLE IF EXISTS outbox; CREATE TABLE outbox (id uuid DEFAULT gen_random_uuid(), aggregatetype text,
                aggregateid text, type text, payload jsonb, day int DEFAULT 7, copy number DEFAULT 7, missing int,
                at timestamptz DEFAULT '2030-01-02Z', kind closed.kind DEFAULT 'b') PARTITION BY {key};
            CREATE TABLE other PARTITION OF outbox FOR VALUES {other};
            CREATE TABLE own PARTITION OF outbox {f"FOR VALUES {own}" if own else "DEFAULT"}; GRANT ALL ON {granted} TO program""")
        site.outbox("init")
        if count == 0:
            site.relay()
        with writer.transaction():
            writer.execute(INSERT, ["order", "key", str(count)])
            writer.execute(f"UPDATE outbox SET {update}")
        with admin.transaction():
            admin.execute("TRUNCATE other")
            writer.execute(INSERT, ["order", "key", str(count + 1)])
            expect(f"the trigger of {key}", site.drain()["trigger"], True)
        count += 2
        expect(f"the rows that stay with {key} and rights on {granted}", admin.execute("SELECT FROM outbox").rowcount, 0)
    expect("the records", site.by_key("order"), {"key": list(range(count))})


def shut_out(site: Site) -> None:
    """A role that may not use the schema of the outbox gets nothing from the move of the queue."""
    site.start()
    admin, former = site.connect(), site.connect()
    admin.execute(RELEASED)
    admin.execute("CREATE ROLE former; GRANT ALL ON ALL TABLES IN SCHEMA public TO former; REVOKE ALL ON SCHEMA public FROM PUBLIC")
    site.outbox("init")
    former.execute("SET ROLE former")
    with suppress(psycopg.errors.InsufficientPrivilege):
        former.execute(f"SELECT FROM {QUEUE}")
        raise RuntimeError("the role reads the queue")


def types(site: Site) -> None:
    """A record has the stored key and payload, or `init` refuses the column."""
    site.start()
    database = site.connect()
    database.execute("CREATE DOMAIN blob AS bytea; CREATE DOMAIN deep AS blob; CREATE DOMAIN lob AS oid; SET bytea_output = 'escape'")

    def create(table: str, key: str = "text", payload: str = "text", id: str = "int") -> None:
        database.execute(f"CREATE TABLE {table} (id {id}, aggregatetype text, aggregateid {key}, type text, payload {payload})")

    binary = b"\0\xff\\"
    cases = [("bytea", "oid", "%s", "lo_from_bytea(0, %s)", binary, binary), ("deep", "deep", "%s", "%s", binary, binary),
             ("bytea", "lob", "%s", "%s", None, None), ("varchar", "json", "%s", "%s", "é", '{ "a":  1 }')]
    for number, (key, payload, key_sql, payload_sql, *values) in enumerate(cases):
        table = f"--table=t{number}"
        create(f"t{number}", key, payload)
        site.outbox("init", table)
        database.execute(f"INSERT INTO t{number} VALUES (1, 't{number}', {key_sql}, 'event', {payload_sql})", values)
        site.relay(table)
        site.drain(table)
        expect(f"the record of {key} and {payload}", [[it.key(), it.value()] for it in site.records(f"{PREFIX}t{number}")],
               [[it.encode() if isinstance(it, str) else it for it in values]])

    for number, columns in enumerate([{"id": "bytea"}, {"key": "oid"}, {"key": "timestamptz"}, {"payload": "bytea[]"}]):
        create(f"refused{number}", **columns)
        site.fails(1, "store it as text", "init", f"--table=refused{number}")
    database.execute("DROP TABLE t0")
    create("t0", payload="bytea[]")
    site.fails(1, "store it as text", "init", "--table=t0")
