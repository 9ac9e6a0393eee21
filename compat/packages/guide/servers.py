"""Gives a page the PostgreSQL and the S3 server that its reader has, if its commands name their addresses.

The servers are those of the outbox's and the tiers' checks. Each page gets new ones, on free ports and in directories of their own.
"""

import importlib
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

from harness import environments, install, lab, ports
from tools.outbox import needs
from tools.tiers import store

POSTGRES_PORT = "5432"
S3_PORT = "8333"


@dataclass
class Access:
    """How a page reaches its servers."""

    # The free port for each port that the page names.
    ports: dict[str, str] = field(default_factory=dict)
    # The credentials, which a reader has in the environment.
    variables: dict[str, str] = field(default_factory=dict)


def names(commands: str, port: str) -> bool:
    """Whether the commands use the server with this port."""
    return f"127.0.0.1:{port}" in commands


def prepare(commands: str) -> None:
    """Installs the servers that the commands use."""
    if names(commands, POSTGRES_PORT):
        needs.prepare()
        needs.CLIENTS.ready()
        install.need("psql", "postgresql-client")
    if names(commands, S3_PORT):
        lab.from_conda(store.PIN)


def start_postgres(access: Access, cleanup: ExitStack) -> None:
    """Starts a server whose role `shop` owns the empty database `shop`, and is no superuser."""
    # The fixture imports psycopg, which the runner's own Python lacks.
    environments.activate(needs.CLIENTS)
    needs.prepare()
    fixture = importlib.import_module("postgres")

    # The fixture sets PGPASSWORD, which later pages must not inherit.
    with mock.patch.dict(os.environ):
        server = fixture.Postgres(ports.free_port())
        cleanup.callback(server.remove)
        server.start()
        password = os.environ["PGPASSWORD"]
        statements = [f"CREATE ROLE shop LOGIN PASSWORD '{password}'", "CREATE DATABASE shop OWNER shop"]
        install.run("PostgreSQL", ["psql", server.url("postgres"), "-v", "ON_ERROR_STOP=1", *(f"--command={it}" for it in statements)])

    access.ports[POSTGRES_PORT] = str(server.port)
    access.variables["PGPASSWORD"] = password


def start_s3(access: Access, cleanup: ExitStack, directory: Path) -> None:
    """Starts a server with the bucket `history`."""
    server = cleanup.enter_context(store.running_store(directory / "seaweedfs"))
    access.ports[S3_PORT] = str(server.port)
    access.variables |= {"AWS_ACCESS_KEY_ID": store.KEY, "AWS_SECRET_ACCESS_KEY": store.SECRET}


@contextmanager
def provided(commands: str, directory: Path) -> Iterator[Access]:
    """Runs the servers that the commands use."""
    access = Access()
    with ExitStack() as cleanup:
        if names(commands, POSTGRES_PORT):
            start_postgres(access, cleanup)
        if names(commands, S3_PORT):
            start_s3(access, cleanup, directory)
        yield access
