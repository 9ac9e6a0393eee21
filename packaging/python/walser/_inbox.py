"""Makes a message take effect once, by storing its id in the transaction of the effect."""

import hashlib
import inspect
import sys
from datetime import timedelta
from typing import Any

# The headers that can hold the id of a record. The first one that it has counts.
_ID_HEADERS = ("message-id", "Nats-Msg-Id", "walser-id", "rocketmq.id")
_MASK = 0xFFFFFFFF


def message_id(record: Any) -> str:
    """The id of a record that confluent-kafka, kafka-python or aiokafka has read. A dead letter and a redrive keep it."""
    topic, partition, offset, timestamp, headers = (
        it() if callable(it) else it for it in (record.topic, record.partition, record.offset, record.timestamp, record.headers))
    last = dict(headers or ())
    for name in _ID_HEADERS:
        if last.get(name):
            # PostgreSQL stores neither a zero byte nor invalid UTF-8.
            return bytes(last[name]).decode(errors="backslashreplace").replace("\0", "\\x00")
    milliseconds = timestamp[1] if isinstance(timestamp, tuple) else timestamp
    key, value = (it() if callable(it) else it for it in (record.key, record.value))
    if not all(it is None or isinstance(it, (bytes, bytearray, memoryview)) for it in (key, value)):
        raise TypeError("a record without an id needs its key and value as bytes; deserialize them after this call")
    place = f"{_murmur2(topic.encode()):08X}{(-1 if milliseconds is None else milliseconds) % 2**64:012X}{partition:04X}{offset:012X}"
    checksum = hashlib.sha256()
    for part in (key, value, *(it for name, text in headers or () for it in (name.encode(), text))):
        length = -1 if part is None else len(part)
        checksum.update(length.to_bytes(4, "big", signed=True))
        checksum.update(part or b"")
    return f"{place}-{checksum.hexdigest()[:16].upper()}"


def _murmur2(data: bytes) -> int:
    """Kafka's hash."""
    factor, whole = 0x5BD1E995, len(data) & ~3
    result = 0x9747B28C ^ len(data)
    for start in range(0, whole, 4):
        word = int.from_bytes(data[start:start + 4], "little") * factor & _MASK
        result = (result * factor ^ (word ^ word >> 24) * factor) & _MASK
    if data[whole:]:
        result = (result ^ int.from_bytes(data[whole:], "little")) * factor & _MASK
    result = (result ^ result >> 13) * factor & _MASK
    return result ^ result >> 15


class Inbox:
    """The messages that one receiver has handled, in two tables of its own database.

    `connection` is one of psycopg, psycopg2 or sqlite3. The inbox never commits: your commit stores the id with the effect.
    Commit after `create` and `prune` too. Receivers with different names can share the tables.
    """

    def __init__(self, connection: Any, receiver: str, table: str = "walser_inbox") -> None:
        if inspect.iscoroutinefunction(connection.commit):
            raise TypeError("the inbox needs a connection that blocks; with asyncio, run the SQL of the manual yourself")
        self._connection, self._receiver = connection, receiver
        sqlite = sys.modules.get("sqlite3")
        self._is_sqlite = sqlite is not None and isinstance(connection, sqlite.Connection)
        # PostgreSQL would cut a longer name, and take both tables for one.
        if not 0 < len(table.encode()) <= 54 or set(table) & set("%?\0"):
            raise ValueError("the name of the table needs 1 to 54 bytes, without % and ?")
        self._ids, self._versions, self._index = ('"' + (table + it).replace('"', '""') + '"' for it in ("", "_versions", "_by_age"))
        self._now = "CAST(strftime('%s', 'now') AS integer)" if self._is_sqlite else "floor(extract(epoch FROM now()))::bigint"

    def create(self) -> None:
        """Makes the tables if they are missing. Any number of programs may call it at once."""
        statements = [
            f"CREATE TABLE IF NOT EXISTS {self._ids} (receiver text, id text, received bigint NOT NULL, PRIMARY KEY (receiver, id))",
            f"CREATE INDEX IF NOT EXISTS {self._index} ON {self._ids} (receiver, received)",
            f"CREATE TABLE IF NOT EXISTS {self._versions} (receiver text, key text, version bigint NOT NULL, PRIMARY KEY (receiver, key))"]
        if self._is_sqlite:
            for statement in statements:
                self._run(statement)
            return

        # No name contains its own hash, so none can end these quotes.
        digest = hashlib.sha256(self._ids.encode()).hexdigest()[:15]
        names = ", ".join(f"$n{digest}${it}$n{digest}$" for it in (self._ids, self._index, self._versions))
        is_missing = (f"EXISTS (SELECT FROM unnest(ARRAY[{names}]) AS name "
                      "WHERE to_regclass(quote_ident(current_schema()) || '.' || name) IS NULL)")
        # IF NOT EXISTS misses a table that is not committed yet, and for an index it waits for each receiver at work.
        self._run(f"DO $b{digest}$ BEGIN IF {is_missing} THEN PERFORM pg_advisory_xact_lock({int(digest, 16)}); "
                  f"{'; '.join(statements)}; END IF; END $b{digest}$")

    def is_new(self, id: str) -> bool:
        """Notes the id, and says whether to apply the message. A second transaction with the same id waits for the first."""
        if not isinstance(id, str) or not id:
            raise ValueError(f"the id of a message is a text that is not empty, and not {id!r}")
        return self._changes(f"INSERT INTO {self._ids} VALUES (?, ?, {self._now}) ON CONFLICT DO NOTHING", self._receiver, id)

    def is_newer(self, key: str, version: int) -> bool:
        """Notes the version, and says whether it is above all earlier ones of this key. Use it if a message has a whole state."""
        if not isinstance(key, str) or not isinstance(version, int):
            raise TypeError(f"a key is a text and a version is a whole number, and not {key!r} and {version!r}")
        return self._changes(f"INSERT INTO {self._versions} AS known VALUES (?, ?, ?) ON CONFLICT (receiver, key) "
                             "DO UPDATE SET version = excluded.version WHERE known.version < excluded.version",
                             self._receiver, key, version)

    def prune(self, age: timedelta) -> int:
        """Forgets the ids that are older, and returns their number. A message with such an id would take effect again."""
        return self._run(f"DELETE FROM {self._ids} WHERE receiver = ? AND received < {self._now} - ?",
                         self._receiver, int(age.total_seconds()))

    def _changes(self, sql: str, *values: object) -> bool:
        """An id that is committed before its effect would lose the message in a crash, and so would a wrong "no"."""
        it = self._connection
        if self._is_sqlite:
            is_alone = not it.in_transaction and (it.isolation_level is None or it.autocommit is True)
        else:
            is_alone = it.autocommit and it.info.transaction_status == 0
        if is_alone:
            raise RuntimeError("the connection commits each statement; begin the transaction of the effect first")
        if (count := self._run(sql, *values)) not in (0, 1):
            raise RuntimeError("the connection does not count the changed rows; do not use the inbox in a pipeline")
        return count == 1

    def _run(self, sql: str, *values: object) -> int:
        cursor = self._connection.cursor()
        try:
            cursor.execute(sql if self._is_sqlite else sql.replace("?", "%s"), values)
            return int(cursor.rowcount)
        finally:
            cursor.close()
