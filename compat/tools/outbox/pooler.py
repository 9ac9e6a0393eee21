"""The commands and the relay behind PgBouncer."""

import os
import subprocess
import tempfile
from contextlib import closing
from pathlib import Path

import psycopg

from harness import brokers, install
from harness.lab import expect, until
from tools.outbox.site import Site

PGBOUNCER = Path("/usr/sbin/pgbouncer")
# What a client can leave behind in a session. The pooler itself sets the name of the application.
SESSION = """SELECT array(SELECT name FROM pg_settings WHERE source = 'session' AND setting <> reset_val
        AND name <> 'application_name'),
    array(SELECT name FROM pg_prepared_statements), (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory')"""


def start_pooler(site: Site, mode: str) -> str:
    """Returns its URL."""
    if not PGBOUNCER.exists():
        install.apt("pgbouncer")
    port = brokers.free_port()
    folder = Path(site.cleanup.enter_context(tempfile.TemporaryDirectory()))
    folder.chmod(0o755)
    # Starting the server sets the password.
    server_port = site.postgres.port
    (folder / "users").write_text(f'"postgres" "{os.environ["PGPASSWORD"]}"\n')
    (folder / "pool.ini").write_text(
        f"[databases]\npostgres = host=127.0.0.1 port={server_port}\n[pgbouncer]\nlisten_addr=127.0.0.1\nlisten_port={port}\n"
        f"unix_socket_dir=\nauth_type=scram-sha-256\nauth_file=users\npool_mode={mode}\n")

    # It refuses to run as root.
    user = ["--user", "nobody"] if os.getuid() == 0 else []
    process = subprocess.Popen([PGBOUNCER, "--quiet", *user, "pool.ini"], cwd=folder)
    site.cleanup.callback(process.kill)
    until("the pooler", lambda: brokers.listening(port))
    return f"postgres://postgres@127.0.0.1:{port}/postgres"


def pooler(site: Site) -> None:
    """No command leaves anything in a pooled session. The relay refuses transaction mode, and works in session mode."""
    site.open()
    url = start_pooler(site, "transaction")
    program = site.cleanup.enter_context(closing(psycopg.connect(url, autocommit=True, prepare_threshold=None)))
    before = program.execute(SESSION).fetchone()

    for verb in ("init", "status", "retry"):
        expect(f"the exit code of {verb}", site.attempt(verb, url).returncode, site.attempt(verb).returncode)
        expect(f"the session after {verb}", program.execute(SESSION).fetchone(), before)
    site.fails(2, "transaction mode", "relay", url, "-b", site.brokers.bootstrap)
    expect("the session after the relay", program.execute(SESSION).fetchone(), before)

    site.relay(WALSER_OUTBOX_URL=start_pooler(site, "session"))
    until("the relay's lock", lambda: program.execute(SESSION).fetchone() != before)
