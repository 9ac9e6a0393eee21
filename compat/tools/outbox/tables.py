"""Which rows become records, what those look like, and their order."""

import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg

from harness.lab import expect, until
from tools.outbox.site import INSERT, PREFIX, Site

DEBEZIUM = """CREATE TABLE outbox (id uuid PRIMARY KEY, aggregatetype varchar(255) NOT NULL, aggregateid varchar(255) NOT NULL,
    type varchar(255) NOT NULL, payload jsonb)"""
ESCAPED = r'{"a": "é\n\"quoted\""}'


def rows(site: Site) -> None:
    """A program that was written for Debezium works unchanged."""
    site.start()
    admin, ids = site.connect(), [str(uuid.uuid4()) for _ in range(5)]
    admin.execute(f"{DEBEZIUM}; CREATE ROLE program; GRANT INSERT, DELETE, SELECT ON outbox TO program")

    def insert(number: int, payload: str | None) -> None:
        program.execute("INSERT INTO outbox VALUES (%s, 'order', 'grüße', 'created', %s)", [ids[number], payload])

    program = site.connect()
    program.execute("SET ROLE program")
    insert(0, '"before init"')
    site.fails(5, "walser outbox init", "relay", "-b", site.brokers.bootstrap)
    expect("the note on older rows", "--existing" in site.attempt("init").stderr, True)
    insert(1, ESCAPED)
    site.outbox("init")
    with program.transaction():
        insert(2, None)
        program.execute("DELETE FROM outbox WHERE id = %s", [ids[2]])
    with program.transaction():
        insert(3, '"rolled back"')
        raise psycopg.Rollback
    relay = site.relay()
    site.drain()
    expect("the rows that stay", admin.execute("SELECT id::text FROM outbox").fetchall(), [(ids[0],)])
    site.outbox("init", "--existing")
    site.outbox("init", "--keep-rows")
    insert(4, "4")
    expect("the relay", site.drain()["relay"], True)
    expect("the rows that are kept", admin.execute("SELECT id::text FROM outbox").fetchall(), [(ids[4],)])
    wanted = [("grüße".encode(), value, {"id": ids[it].encode(), "message-id": ids[it].encode(), "type": b"created"})
              for it, value in [(1, ESCAPED.encode()), (2, None), (0, b'"before init"'), (4, b"4")]]
    expect("the records", [(it.key(), it.value(), dict(it.headers())) for it in site.records(f"{PREFIX}order")], wanted)
    admin.execute(f"DROP TABLE outbox; {DEBEZIUM}")
    until("the warning of a migration that has dropped the trigger", lambda: "trigger is missing" in site.log.read_text())
    expect("the trigger", site.outbox("status")["trigger"], False)
    relay.terminate()
    expect("the exit code after SIGTERM", relay.wait(), 0)


def names(site: Site) -> None:
    """Any name stays a name, and any bytes stay bytes. The printed SQL does the same as the command."""
    site.start()
    database, table = site.connect(), "Out\"box'; --\\"
    database.execute(r"""CREATE SCHEMA "My Shop";
        CREATE TABLE "My Shop"."Out""box'; --\" ("Id" bigserial, "select" text, "a""b" int, "$$" bytea)""")
    where = ["--schema=My Shop", f"--table={table}"]
    columns = ["--id-column=Id", "--topic-column=select", '--key-column=a"b', "--payload-column=$$"]
    site.fails(1, "column new.type does not exist", "init", *where, *columns)
    database.execute(site.attempt("init", "--print", *where, *columns, "--type-column=", WALSER_OUTBOX_URL="").stdout)
    database.execute(r"""INSERT INTO "My Shop"."Out""box'; --\" VALUES (7, 'bytes', NULL, '\x00ff5c')""")
    site.relay(*where, "--topic-prefix=")
    site.drain(*where)
    expect("the records", [(it.key(), it.value(), it.headers()) for it in site.records("bytes")],
           [(None, b"\0\xff\\", [("id", b"7"), ("message-id", b"7")])])


def migrations(site: Site) -> None:
    """What would break the commits, miss rows or publish them again is refused."""
    site.start()
    database = site.connect()
    database.execute(f"CREATE ROLE shop; GRANT CREATE ON SCHEMA public TO shop; {DEBEZIUM}; ALTER TABLE outbox OWNER TO shop")
    database.execute("ALTER TABLE outbox ALTER id SET DEFAULT gen_random_uuid(); CREATE TABLE heir () INHERITS (outbox)")
    site.fails(1, "inherit", "init")
    for name in ("add", "guard"):
        database.execute(f"""CREATE FUNCTION other_walser_{name}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
            ALTER FUNCTION other_walser_{name} OWNER TO shop""")
        site.fails(1, "a function of the relay exists", "init", "--table=other")
        database.execute(f"DROP FUNCTION other_walser_{name}")
    database.execute("DROP TABLE heir; CREATE PUBLICATION everything FOR TABLE outbox; ALTER TABLE outbox REPLICA IDENTITY NOTHING")
    site.fails(1, "replica identity", "init")
    database.execute("DROP PUBLICATION everything; CREATE TABLE audit (id uuid REFERENCES outbox)")
    site.fails(1, "foreign key", "init")
    database.execute("DROP TABLE audit; CREATE ROLE program; GRANT INSERT (type) ON outbox TO program")
    site.fails(1, "lacks SELECT or DELETE", "init")
    # Neither of these may run with the rights of another role.
    database.execute("""GRANT ALL ON outbox TO program; CREATE TABLE callers (name text); GRANT ALL ON callers TO PUBLIC;
        CREATE FUNCTION num_nulls(uuid, varchar, varchar, varchar, jsonb) RETURNS int RETURN -1;
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO public.callers VALUES (current_user); RETURN NULL; END';
        CREATE TRIGGER noting AFTER DELETE ON outbox EXECUTE FUNCTION note()""")
    site.fails(1, "trigger on DELETE", "init")
    database.execute("DROP TRIGGER noting ON outbox; CREATE TABLE outbox_walser_round ()")
    site.fails(1, "another owner", "init")
    database.execute("DROP TABLE outbox_walser_round; ALTER ROLE ALL SET default_transaction_isolation = 'repeatable read'")
    # The snapshot of `init` is older than this table.
    with ThreadPoolExecutor() as pool, database.transaction():
        database.execute("LOCK outbox; CREATE TABLE outbox_walser_round ()")
        racing, watcher = pool.submit(site.fails, 1, "another owner", "init"), site.connect()
        until("the wait for the lock", lambda: watcher.execute("SELECT FROM pg_locks WHERE NOT granted").rowcount)
    racing.result()
    database.execute("DROP TABLE outbox_walser_round; ALTER ROLE ALL RESET default_transaction_isolation")
    site.outbox("init")
    database.execute("CREATE TRIGGER noting AFTER DELETE ON outbox EXECUTE FUNCTION note()")
    expect("the owner of the queue", database.execute("SELECT tableowner FROM pg_tables WHERE tablename = 'outbox_walser'").fetchall(), [("shop",)])
    database.execute("SET ROLE program")
    with database.transaction():
        database.execute(INSERT, ["order", "key", "1"])
        database.execute("UPDATE outbox SET type = 'updated'")
    expect("the rows that stay", database.execute("SELECT FROM outbox").rowcount, 0)
    expect("who has run the program's trigger", database.execute("SELECT DISTINCT name FROM callers").fetchall(), [("program",)])
    database.execute("RESET ROLE")
    for change in ("DROP COLUMN type", "ALTER payload TYPE text"):
        with suppress(psycopg.DatabaseError):
            database.execute(f"ALTER TABLE outbox {change}")
            raise RuntimeError(f"PostgreSQL has allowed {change}")
    site.outbox("init", "--keep-rows")
    database.execute(INSERT, ["order", "key", "2"])
    site.fails(1, "--keep-rows", "init", "--existing")

    database.execute("""DROP TABLE outbox; CREATE TABLE outbox (id bigserial, aggregatetype text, aggregateid text, type text, payload json)
        PARTITION BY LIST (aggregatetype); CREATE TABLE part PARTITION OF outbox DEFAULT;
        ALTER TABLE outbox OWNER TO shop; ALTER TABLE part OWNER TO shop""")
    site.outbox("init")
    database.execute(INSERT, ["order", "key", "3"])
    site.relay()
    expect("the trigger", site.drain()["trigger"], True)
    expect("the records", site.by_key("order"), {"key": [1, 2, 3]})
    database.execute("ALTER TABLE part DISABLE TRIGGER walser")
    expect("the trigger", site.outbox("status")["trigger"], False)


def rights(site: Site) -> None:
    """The right on the relay's queue is worth no more than that on the outbox."""
    site.start()
    admin, program = site.connect(), site.connect()
    admin.execute(f"{DEBEZIUM}; CREATE ROLE program; GRANT ALL ON outbox TO program; ALTER TABLE outbox ENABLE ROW LEVEL SECURITY")
    expect("whether row security is refused", "row-level security" in site.attempt("init").stderr, True)
    admin.execute("ALTER TABLE outbox DISABLE ROW LEVEL SECURITY")
    site.outbox("init")
    program.execute("""SET ROLE program; CREATE TEMP TABLE own (); CREATE FUNCTION pg_temp.add() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN INSERT INTO walser_outbox.outbox_walser (topic) VALUES ('order'); RETURN NULL; END $$;
        CREATE TRIGGER add AFTER INSERT ON own EXECUTE FUNCTION pg_temp.add()""")
    program.execute("INSERT INTO outbox VALUES (gen_random_uuid(), 'order', 'key', 'event', '1')")
    for change in ("ALTER TABLE outbox ENABLE ROW LEVEL SECURITY",
                   "ALTER TABLE outbox DISABLE ROW LEVEL SECURITY; REVOKE INSERT ON outbox FROM program"):
        admin.execute(change)
        for statement in ("INSERT INTO walser_outbox.outbox_walser (topic) VALUES ('order')", "INSERT INTO own DEFAULT VALUES"):
            with suppress(psycopg.errors.InsufficientPrivilege):
                program.execute(statement)
        expect(f"the waiting rows after {change}", site.outbox("status")["waiting"], 1)
    admin.execute("CREATE VIEW events AS TABLE outbox; GRANT INSERT ON events, walser_outbox.outbox_walser TO program")
    program.execute("INSERT INTO events VALUES (gen_random_uuid(), 'order', 'key', 'event', '2')")
    expect("the waiting rows after one through a view", site.outbox("status")["waiting"], 2)
    admin.execute("ALTER TABLE outbox RENAME type TO kind")
    expect("the trigger after a column has a new name", site.outbox("status")["trigger"], False)


def replica(site: Site) -> None:
    """A session that switches triggers off still publishes. A logical subscriber publishes only its own rows."""
    site.start()
    copy = site.postgres.create("copy")
    site.postgres.crash()
    site.postgres.start("wal_level=logical")
    first, second = site.connect(), site.cleanup.enter_context(psycopg.connect(copy, autocommit=True))
    site.outbox("init", "--keep-rows")
    site.attempt("init", "--keep-rows", WALSER_OUTBOX_URL=copy).check_returncode()
    first.execute("SET session_replication_role = replica")
    first.execute(INSERT, ["order", "key", "1"])
    first.execute("CREATE TABLE orders AS SELECT 1 AS id; CREATE PUBLICATION rows FOR TABLE outbox, orders")
    second.execute("""CREATE TABLE orders (id int); CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql
        AS $$ BEGIN INSERT INTO public.outbox (aggregatetype, type) VALUES ('own', 'event'); RETURN NULL; END $$;
        CREATE TRIGGER tell AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION tell(); ALTER TABLE orders ENABLE ALWAYS TRIGGER tell""")
    first.execute("SELECT pg_create_logical_replication_slot('rows', 'pgoutput')")
    second.execute(f"CREATE SUBSCRIPTION rows CONNECTION '{site.url}' PUBLICATION rows WITH (create_slot = false)")
    for count in (2, 3):
        until("the subscriber", lambda: second.execute("SELECT FROM outbox").rowcount >= count)  # noqa: B023
        first.execute(INSERT, ["order", "key", "2"])
    expect("the rows of both queues", [it.execute("SELECT FROM walser_outbox.outbox_walser").rowcount for it in (first, second)], [3, 1])


def detours(site: Site) -> None:
    """Default privileges and a session without triggers give no right on the queue. `status` notices a table that inherits."""
    site.start()
    database = site.connect()
    database.execute("CREATE ROLE loader; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO loader")
    database.execute("ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO loader")
    site.outbox("init")
    rights = """SELECT has_table_privilege('loader', 'walser_outbox.outbox_walser', 'SELECT, INSERT, UPDATE')
        OR has_sequence_privilege('loader', pg_get_serial_sequence('walser_outbox.outbox_walser', 'number'), 'UPDATE')"""
    expect("a right on the whole queue", database.execute(rights).fetchone()[0], False)
    database.execute("REVOKE ALL ON outbox FROM loader; SET session_replication_role = replica; SET ROLE loader")
    with suppress(psycopg.errors.InsufficientPrivilege):
        database.execute("INSERT INTO walser_outbox.outbox_walser (topic) VALUES ('order')")
    database.execute("RESET ROLE; RESET session_replication_role")
    expect("the rows of the queue", database.execute("SELECT FROM walser_outbox.outbox_walser").rowcount, 0)
    database.execute("GRANT INSERT ON walser_outbox.outbox_walser TO loader; COMMENT ON TABLE walser_outbox.outbox_walser IS NULL")
    site.outbox("init")
    expect("a person's grant after another init", database.execute(rights).fetchone()[0], True)
    expect("the trigger", site.outbox("status")["trigger"], True)
    database.execute("CREATE TABLE heir () INHERITS (outbox)")
    expect("whether status tells", "missing or off" in site.attempt("status").stdout, True)


def backlog(site: Site) -> None:
    """A round reads only its own rows, also if the statistics call the queue empty."""
    database, rows = site.open(), 30_000
    insert = "INSERT INTO walser_outbox.outbox_walser (topic, key, payload) SELECT 'order', n, '1' FROM generate_series(1, %s) n"
    database.execute(insert, [rows])
    for statement in ("ALTER TABLE walser_outbox.outbox_walser SET (autovacuum_enabled = false)", "DELETE FROM walser_outbox.outbox_walser", "VACUUM ANALYZE"):
        database.execute(statement)
    database.execute(insert, [rows])
    relay = site.relay()
    until("the relay", lambda: not database.execute("SELECT FROM walser_outbox.outbox_walser LIMIT 1").rowcount)
    relay.terminate()
    relay.wait()
    counts = "SELECT idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'outbox_walser' AND n_tup_del = %s"
    (read,) = until("the statistics", lambda: database.execute(counts, [2 * rows]).fetchone())
    expect(f"whether {read} reads are at most three for each row", read <= 3 * rows, True)


def order(site: Site) -> None:
    """A transaction that commits late is not missed. Two that lock the same row are published in the order of their commits."""
    first, second = site.open(), site.connect()
    relay = site.relay()
    with first.transaction():
        first.execute(INSERT, ["order", "late", "1"])
        # The row gets its number now, and not at the commit.
        first.execute("SET CONSTRAINTS ALL IMMEDIATE")
        second.execute(INSERT, ["order", "early", "2"])
        site.drain()
        expect("before the late commit", site.by_key("order"), {"early": [2]})
    site.drain()
    expect("after the late commit", site.by_key("order"), {"early": [2], "late": [1]})
    relay.terminate()
    relay.wait()

    # Hibernate, for example, inserts before it updates.
    second.execute("CREATE TABLE orders AS SELECT 0 AS version")
    has_inserted = threading.Event()

    def insert_first_and_lock_last() -> None:
        with first.transaction():
            first.execute(INSERT, ["locked", "key", '"second"'])
            has_inserted.set()
            first.execute("UPDATE orders SET version = version + 1")

    with second.transaction():
        second.execute("UPDATE orders SET version = version + 1")
        (thread := threading.Thread(target=insert_first_and_lock_last)).start()
        has_inserted.wait()
        second.execute(INSERT, ["locked", "key", '"first"'])
    thread.join()
    site.relay()
    site.drain()
    expect("the order of the commits", site.by_key("locked"), {"key": ["first", "second"]})
