"""Programs with SQLAlchemy and Alembic, and with Hibernate, behind PgBouncer in transaction mode."""

import os
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path
from unittest import mock

import sqlalchemy
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from harness import install
from harness.cache import Tool
from harness.lab import expect
from tools.outbox.pooler import start_pooler
from tools.outbox.site import PREFIX, Site

SOURCES = Path(__file__).with_name("frameworks")
# The oldest and the newest PostgreSQL that the outbox supports.
OLD, NEW = "14", "18"
ALEMBIC_ENV = """import sqlalchemy
from alembic import context
from tools.outbox.programs import Model

with sqlalchemy.create_engine({url!r}, connect_args={{"prepare_threshold": None}}).connect() as connection:
    context.configure(connection=connection, target_metadata=Model.metadata)
    with context.begin_transaction():
        context.run_migrations()
"""


class Model(DeclarativeBase):
    """The tables of a shop."""


class Event(Model):
    """A row of the outbox."""

    __tablename__ = "outbox"
    id: Mapped[uuid.UUID] = mapped_column(primary_key=True, default=uuid.uuid4)
    aggregatetype: Mapped[str] = mapped_column(default="order")
    aggregateid: Mapped[str] = mapped_column(default="17")
    type: Mapped[str] = mapped_column(default="paid")
    payload: Mapped[int] = mapped_column(sqlalchemy.JSON)


def with_alembic(site: Site, pooled: str) -> None:
    """A migration sets the outbox up. The next one that Alembic generates leaves the waiting rows alone."""
    url = pooled.replace("postgres://", "postgresql+psycopg://")
    folder = site.work / "alembic"
    folder.mkdir()

    def alembic(*words: str) -> str:
        path = os.pathsep.join(it for it in sys.path if it.startswith(str(install.ROOT)))
        return str(install.run("Alembic", [sys.executable, "-m", "alembic", *words], cwd=folder, env=os.environ | {"PYTHONPATH": path}))

    alembic("init", "migrations")
    (folder / "migrations" / "env.py").write_text(ALEMBIC_ENV.format(url=url))
    alembic("revision", "--autogenerate", "--rev-id=first")
    [first] = (folder / "migrations" / "versions").glob("first*.py")
    setting_up = f"    op.execute({site.attempt('init', '--print').stdout!r})\n    op.execute('SELECT FROM outbox')\n\n\n"
    first.write_text(first.read_text().replace("def downgrade", f"{setting_up}def downgrade"))
    alembic("upgrade", "head")

    engine = sqlalchemy.create_engine(url, connect_args={"prepare_threshold": None})
    site.cleanup.callback(engine.dispose)

    def commit(number: int, expires: bool) -> bytes:
        with Session(engine, expire_on_commit=expires) as session:
            session.add(event := Event(payload=number))
            session.commit()
            return str(event.id).encode()

    ids = [commit(1, expires=False)]
    alembic("check")
    alembic("revision", "--autogenerate")
    alembic("upgrade", "head")
    expect("the advice for SQLAlchemy", "expire_on_commit=False" in site.attempt("init", url).stderr, True)
    site.outbox("init", url, "--keep-rows")
    ids.append(commit(2, expires=True))

    site.relay()
    site.drain(url)
    found = [(dict(it.headers())["id"], it.value()) for it in site.records(f"{PREFIX}order")]
    expect("the records", found, [(ids[0], b"1"), (ids[1], b"2")])


def build_hibernate(directory: Path) -> None:
    """Fetches the jars, and compiles the program."""
    install.jdk()
    install.need("mvn", "maven")
    (directory / "pom.xml").write_text((SOURCES / "pom.xml").read_text())
    install.jars("Hibernate", directory)
    install.run("javac", ["javac", "-proc:none", "-cp", f"{directory}/lib/*", "-d", directory, SOURCES / "Shop.java"])


def with_hibernate(site: Site, pooled: str) -> None:
    """A `@Lob` and a binary key arrive as the program has stored them."""
    built = Tool("outbox-hibernate", sorted(SOURCES.iterdir()), build_hibernate).ready()
    options = "?user=postgres&prepareThreshold=0&currentSchema=parcels&ApplicationName=shop"
    url, direct = (it.replace("postgres://postgres@", "jdbc:postgresql://") + options for it in (pooled, site.url))
    # A pooler takes no search path at the start of a connection.
    pooled_options = url.replace("&currentSchema=parcels", "")

    def shop(*payloads: str) -> None:
        java = ["java", *install.JVM_OPTIONS, "-Dhibernate.default_schema=parcels", "-cp", f"{built}:{built}/lib/*"]
        install.run("Hibernate", [*java, "Shop", pooled_options, *payloads])

    site.connect().execute("CREATE SCHEMA parcels")
    shop()
    expect("the note on large objects", "vacuumlo" in site.attempt("init", url).stderr, True)
    payloads = ["17", "x" * 100_000]
    shop(*payloads)
    site.relay(direct)
    site.drain(url)
    expect("the records", [(it.key(), it.value().decode()) for it in site.records(f"{PREFIX}parcel")], [(b"\0\xff", it) for it in payloads])


def use_postgres(site: Site, version: str) -> None:
    """Puts that version of conda-forge on the PATH. Its folder is one that the server's user can read."""
    folder = Path(site.cleanup.enter_context(tempfile.TemporaryDirectory()))
    folder.chmod(0o755)
    install.run("PostgreSQL", ["micromamba", "create", "-y", "-q", "-p", folder / "env", "-c", "conda-forge", f"postgresql={version}"])
    site.cleanup.enter_context(mock.patch.dict(os.environ, PATH=f"{folder}/env/bin{os.pathsep}{os.environ['PATH']}"))
    printed = subprocess.run(["postgres", "--version"], capture_output=True, text=True, check=True).stdout
    expect("the version", printed.split()[-1].partition(".")[0], version)


def run_both(site: Site, version: str) -> None:
    """Runs both programs on one server."""
    use_postgres(site, version)
    site.start()
    pooled = start_pooler(site, "transaction")
    with_alembic(site, pooled)
    with_hibernate(site, pooled)


def on_old(site: Site) -> None:
    """With the oldest PostgreSQL."""
    run_both(site, OLD)


def on_new(site: Site) -> None:
    """With the newest PostgreSQL."""
    run_both(site, NEW)
