"""Rows that the broker refuses, and logins that the database or the broker refuses."""

import json
import os
import subprocess
from pathlib import Path

from harness import brokers
from harness.lab import PASSWORD, expect, until
from tools.outbox import proxy
from tools.outbox.faults import stop_at
from tools.outbox.site import INSERT, PREFIX, QUEUE, Site, metrics

LARGE = json.dumps("x" * 30_000)
MANY = """INSERT INTO outbox (aggregatetype, aggregateid, type, payload)
    SELECT 'order', n %% 10, 'event', CASE WHEN n = 503 THEN %s::jsonb ELSE to_jsonb(n) END FROM generate_series(0, 999) n"""


def refusals(site: Site) -> None:
    """A refused row holds up only its key, until a person retries or discards it."""
    database, port = site.open({"auto.create.topics.enable": "false"}), brokers.free_port()
    site.create("order", 1, "max.message.bytes=20000")
    site.create("table", 1, "cleanup.policy=compact")
    database.execute(MANY, [LARGE])
    for row in [("table", None, "1"), ("table", "key", "2"), ("missing", "key", "1"), ("missing", "key", "2"), ("a b\x1b[2J", "key", "1")]:
        database.execute(INSERT, row)
    site.relay(f"--metrics=127.0.0.1:{port}")
    site.drain()
    database.execute(INSERT, ["order", "3", "1003"])
    database.execute(INSERT, ["table", "3", "3"])
    status = site.drain()
    expect("the refused rows", [(it["topic"], it["key"]) for it in status["rows"]],
           [("order", "3"), ("table", None), ("missing", "key"), ("a b\x1b[2J", "key")])
    expect("their reasons", [word in it["reason"] for word, it in zip(("LARGE", "key", "no topic", "INVALID_TOPIC"), status["rows"])], [True] * 4)
    expect("control characters", "\x1b" in site.attempt("status").stdout + site.log.read_text(), False)
    wanted = {str(key): list(range(key, 503 if key == 3 else 1000, 10)) for key in range(10)}
    expect("the other keys", (site.by_key("order"), site.by_key("table")), (wanted, {"key": [2], "3": [3]}))
    # The relay omits the state of the queue if the database answers late.
    samples = until("the state of the queue", lambda: found if (found := metrics(port))["database_up"] else {})
    expect("the metrics", [samples[it] for it in ("refused_total", "refused_rows", "blocked_rows", "lag_seconds")], [4, 4, 51, 0])

    site.create("missing", 1)
    site.outbox("retry")
    status = site.drain()
    expect("after a retry", (status["refused"], site.by_key("missing"), site.by_key("order")), (3, {"key": [1, 2]}, wanted))
    numbers = [str(it["row"]) for it in status["rows"]]
    site.fails(5, "nothing was changed", "discard", f"--row={numbers[0]},1")
    site.outbox("discard", f"--row={','.join(numbers)}")
    expect("after the discard", [site.drain()[it] for it in ("refused", "blocked")], [0, 0])
    expect("the key that was held", site.by_key("order")["3"], [it for it in range(3, 1004, 10) if it != 503])


def doubt(site: Site) -> None:
    """A relay dies in a round, and the topic then refuses the batch. Only a batch that was stored is set aside as a whole."""
    database = site.open()
    for name, step, stored, refused in [("sent", proxy.BEFORE_END, ["small", "large"], 2), ("unsent", proxy.AFTER_BEGIN, ["small"], 1)]:
        site.create(name, 1)
        database.execute(INSERT, [name, "small", "1"])
        database.execute(INSERT, [name, "large", LARGE])
        relay, between = stop_at(site, step)
        relay.kill()
        between.go_on(passes=False)
        site.walser("config", "set", f"--topic={PREFIX}{name}", "max.message.bytes=20000")
        relay = site.relay()
        reasons = [it["reason"] for it in site.drain()["rows"] if it["topic"] == name]
        expect(f"the warnings for the {name} batch", ["may have stored" in it for it in reasons], [name == "sent"] * refused)
        expect(f"the records of the {name} batch", [it.key().decode() for it in site.records(PREFIX + name)], stored)
        relay.terminate()
        relay.wait()
    expect("the rows of a retry, and of one with --all", [site.outbox("retry", *it)["rows"] for it in ([], ["--all"])], [1, 2])


def flood(site: Site) -> None:
    """More bad rows than a round has in each of two topics do not hold up a third."""
    database = site.open()
    for name in ("order", "stock"):
        site.create(name, 1, "max.message.bytes=100")
        database.execute("INSERT INTO outbox (aggregatetype, aggregateid, type) SELECT %s, n, 'event' FROM generate_series(1, 5000) n", [name])
    database.execute(INSERT, ["other", "key", "1"])
    relay = site.relay()
    until("the other topic's row", lambda: not database.execute("SELECT FROM walser_outbox.outbox_walser WHERE topic = 'other'").rowcount)
    relay.kill()
    expect("whether bad rows still wait", site.outbox("status")["waiting"] > 9000, True)
    expect("the other topic", site.by_key("other"), {"key": [1]})


def outage(site: Site) -> None:
    """Rows wait for a topic that is read-only or missing, while other topics go on. No person has to release them."""
    source = Site(site.work / "source", 1, site.cleanup)
    source.start()
    source.create("standby", 2)
    (site.work / "old.properties").write_text(f"bootstrap.servers={source.brokers.bootstrap}\n")
    database = site.open({"auto.create.topics.enable": "false", "mirror.sources.dir": str(site.work)})
    site.walser("mirror", "create", "old", "--topics=*")
    until("the read-only topic", lambda: site.walser("mirror", "status", "old")["partitions"])
    site.create("open", 1)

    def insert(first: int, last: int) -> None:
        database.execute("""INSERT INTO outbox (aggregatetype, aggregateid, type, payload) SELECT topic, n %% 3, 'event', to_jsonb(n)
            FROM generate_series(%s::int, %s::int) n, unnest('{standby, later, open}'::text[]) topic ORDER BY n""", [first, last])

    insert(0, 299)
    relay = site.relay()
    until("the other topic", lambda: len(site.records(f"{PREFIX}open")) == 300)
    status = until("the reasons", lambda: (found := site.outbox("status"))["refused"] == 3 and found)
    expect("the rows of the read-only topic, and whether they are late", (status["waiting"], status["lag_seconds"] > 0), (300, True))
    insert(300, 599)
    relay.kill()
    site.relay()

    site.walser("mirror", "promote", "--yes", "old")
    site.create("later", 2)
    insert(600, 899)
    until("an empty queue", lambda: not database.execute(f"SELECT FROM {QUEUE} LIMIT 1").rowcount)
    for topic in ("standby", "later", "open"):
        expect(f"the records of {topic}", site.by_key(topic), {str(key): list(range(key, 900, 3)) for key in range(3)})


def self_signed(site: Site) -> None:
    """The certificate of PostgreSQL's manual works as it does for psql, also with channel binding."""
    server = site.postgres
    site.start()
    named = site.url.replace("127.0.0.1", "localhost")
    # The second command makes a certificate of version 1 before OpenSSL 3.2.
    for words in ("req -new -x509 -noenc -subj /CN=localhost -out own.pem -keyout own.key",
                  "req -new -noenc -subj /CN=localhost -out other.csr -keyout other.key", "x509 -req -in other.csr -signkey other.key -out other.pem"):
        subprocess.run(["openssl", *words.split()], cwd=site.work, capture_output=True, check=True)

    def serve(name: str) -> None:
        files = [server.give(it, (site.work / it).read_text()) for it in (f"{name}.pem", f"{name}.key")]
        server.crash()
        server.start("ssl=on", f"ssl_cert_file={files[0]}", f"ssl_key_file={files[1]}")

    serve("other")
    site.outbox("init", f"{named}?sslmode=verify-full&sslrootcert={site.work}/other.pem")
    serve("own")
    trusting = f"sslrootcert={site.work}/own.pem"
    site.outbox("init", f"{site.url}?sslmode=verify-ca&{trusting}")
    site.outbox("status", f"{named}?sslmode=verify-full&channel_binding=require&{trusting}")
    site.fails(2, "certificate", "status", f"{site.url}?sslmode=verify-full&{trusting}")
    site.fails(2, "certificate", "status", f"{named}?sslmode=require&sslrootcert={site.work}/other.pem")
    site.fails(2, "self-signed certificate", "status", f"{named}?sslmode=require")

    site.connect().execute("CREATE SCHEMA app")
    expect("the table of Prisma's URL", site.outbox("init", f"{site.url}?schema=app&connection_limit=1")["table"], '"app"."outbox"')
    site.fails(2, "unknown option", "init", "--print", f"{site.url}?schema=app&colour=red")


def certify(folder: Path, name: str) -> None:
    """Makes NAME-ca.pem, and with it NAME.pem and NAME.key for localhost."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    for more in (["-subj", f"/CN={name}", "-keyout", "ca.key", "-out", f"{name}-ca.pem"],
                 ["-subj", "/CN=localhost", "-keyout", f"{name}.key", "-out", f"{name}.pem", "-CA", f"{name}-ca.pem", "-CAkey", "ca.key",
                  "-addext", "subjectAltName=DNS:localhost", "-addext", "basicConstraints=CA:FALSE"]):
        subprocess.run([*new, *more], cwd=folder, capture_output=True, check=True)


def logins(site: Site) -> None:
    """TLS and logins on both sides. The password shows nowhere."""
    site.start_secured()
    server, password = site.postgres, os.environ["PGPASSWORD"]
    site.fails(2, "PGPASSWORD", "init", site.url.replace("@", f":{password}@"))
    site.fails(4, "password authentication failed", "init", PGPASSWORD="wrong")
    site.fails(4, "set PGPASSWORD", "init", PGPASSWORD="")
    site.fails(2, "offers no TLS", "init", f"{site.url}?sslmode=require")
    site.fails(3, "cannot reach", "init", f"postgres://127.0.0.1:{brokers.free_port()}/none")
    site.fails(5, "does not exist", "status", f"{site.url}x")
    for name in ("own", "other"):
        certify(site.work, name)
    files = [server.give(it, (site.work / it).read_text()) for it in ("own.pem", "own.key")]
    server.crash()
    server.start("ssl=on", f"ssl_cert_file={files[0]}", f"ssl_key_file={files[1]}")
    trusting = f"?sslrootcert={site.work}/own-ca.pem"
    site.fails(2, "certificate", "init", f"{site.url}?sslmode=require&sslrootcert={site.work}/other-ca.pem")
    site.fails(2, "certificate", "init", site.url + trusting)
    site.outbox("init", f"{site.url}{trusting}&sslmode=verify-ca")

    database = site.connect()
    database.execute(f"CREATE ROLE relay LOGIN PASSWORD '{password}'")
    url = f"postgres://relay:{password}@127.0.0.1:{brokers.free_port()},localhost:{server.port}/postgres{trusting}"
    site.fails(4, "permission denied", "relay", WALSER_OUTBOX_URL=url)
    database.execute("GRANT SELECT, UPDATE, DELETE ON walser_outbox.outbox_walser, walser_outbox.outbox_walser_round TO relay")
    site.walser("user", "create", "relay", "--password-stdin", stdin=PASSWORD)
    site.walser("acl", "allow", "relay", "--write", f"--topic={PREFIX}open")
    for name in ("open", "closed"):
        site.create(name, 1)
        database.execute(INSERT, [name, "key", "1"])
    relay = site.relay("--log-level=trace", WALSER_OUTBOX_URL=url, PGPASSWORD="", WALSER_USER="relay")
    listed = until("the row of the forbidden topic", lambda: site.outbox("status")["rows"])
    expect("that row", [(it["topic"], "AUTHORIZATION" in it["reason"]) for it in listed], [("closed", True)])
    site.walser("acl", "allow", "relay", "--write", f"--topic={PREFIX}closed")
    expect("the rows that are set aside", site.drain()["refused"], 0)
    expect("the records", [len(site.walser("topic", "consume", PREFIX + it, "--from=start")) for it in ("open", "closed")], [1, 1])
    tls = "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'relay' AND state IS NOT NULL"
    expect("TLS", until("the relay's session", lambda: database.execute(tls).fetchall()), [(True,)])
    shown = site.log.read_text() + Path(f"/proc/{relay.pid}/cmdline").read_text()
    expect("the passwords in the log and the arguments", [it for it in (password, PASSWORD) if it in shown], [])
