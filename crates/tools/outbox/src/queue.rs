//! The SQL statements of the active relay.
//!
//! Each change is one statement, which takes effect only if the version in the round table is the one that this relay has left there.
//! So safety does not depend on the lock, which only keeps relays from disturbing each other.

use std::collections::HashMap;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio_postgres::Statement;

use crate::database::{Database, SEARCH_PATH, in_time};
use crate::error::OutboxError;
use crate::limits::{
    RETRIED_TOPICS_MAX, ROUND_BYTES_MAX, ROUND_ROWS_MAX, ROW_BYTES_MAX, ROW_OVERHEAD_BYTES,
    SILENCE_MAX,
};
use crate::planner::{Batch, RETRIED, Row, Verdicts};
use crate::schema::RelayTables;

/// The first half of the key of the advisory lock: "WALS". The second is the round's table.
pub(crate) const LOCK_CLASS: i32 = 0x5741_4c53;

/// The queue of an outbox, for the relay that has its lock.
pub(crate) struct Queue<'a> {
    database: &'a Database,
    tables: &'a RelayTables,
    /// The columns that [`row_of`] reads, except for the last one.
    columns: String,
    version: i64,
    read: Statement,
    begin: Statement,
    end: Statement,
}

impl Database {
    /// Sets the session up for a relay. Fails if a table is missing, or the relay lacks a privilege.
    pub(crate) async fn prepare_relay(&self) -> Result<RelayTables, OutboxError> {
        let tables = self.transaction(self.relay_tables()).await?;
        let RelayTables { queue, round } = &tables;
        let silence = SILENCE_MAX.as_millis();
        // The queue is empty most of the time, so its statistics would favour plans that read all of it.
        let sql = format!(
            "SET {SEARCH_PATH}; SET idle_session_timeout = {silence}; SET tcp_user_timeout = {silence}; SET jit = off;
            SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off;
            SET plan_cache_mode = force_generic_plan; SET max_parallel_workers_per_gather = 0;
            SET default_transaction_isolation = 'read committed'; SET statement_timeout = 0;
            SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off';
            UPDATE {round} SET version = version WHERE false;
            UPDATE {queue} SET error = error WHERE false; DELETE FROM {queue} WHERE false"
        );
        in_time(self.client.batch_execute(&sql)).await?;

        // A dump of the schema has no rows. A version from the clock is one that no earlier relay has.
        if in_time(self.client.query_opt(&format!("SELECT FROM {round}"), &[])).await?.is_none() {
            let sql = format!(
                "INSERT INTO {round} (version) VALUES (extract(epoch FROM now()) * 1e6) ON CONFLICT DO NOTHING"
            );
            in_time(self.client.batch_execute(&sql)).await.map_err(|error| match error {
                OutboxError::Denied(_) => OutboxError::NotSetUp(format!("{round} is empty")),
                error => error,
            })?;
        }
        Ok(tables)
    }

    /// Tries to take the advisory lock of the active relay, and returns whether it has succeeded. The session holds it until it ends.
    pub(crate) async fn try_lock(&self, tables: &RelayTables) -> Result<bool, OutboxError> {
        let sql = "SELECT pg_try_advisory_lock($1, $2::text::regclass::oid::int)";
        let row = in_time(self.client.query_one(sql, &[&LOCK_CLASS, &tables.round])).await?;
        Ok(row.try_get(0)?)
    }
}

const SIZE: &str =
    "coalesce(octet_length(payload), 0)::bigint + octet_length(concat(id, id, key, type))";

/// The SQL list of the columns to select for a row. It allows for a queue of release 0.4, which has no column for binary keys.
async fn columns(database: &Database, queue: &str) -> Result<String, OutboxError> {
    let sql =
        "SELECT FROM pg_attribute WHERE attrelid = $1::text::regclass AND attname = 'binary_key'";
    let has_column = in_time(database.client.query_opt(sql, &[&queue])).await?.is_some();
    let binary_key = if has_column { "binary_key" } else { "NULL" };
    Ok(format!(
        "number, id, topic, coalesce({binary_key}, convert_to(key, 'UTF8')), type,
        CASE WHEN size <= {ROW_BYTES_MAX} THEN payload END, size, created"
    ))
}

/// The SQL condition for the waiting rows whose numbers are in the parameter `array`. It avoids `= ANY`, with which PostgreSQL scans
/// the whole queue if that was empty at its last analysis.
fn among(array: &str) -> String {
    let all = format!("FROM unnest({array}::bigint[]) n");
    format!(
        "NOT is_held AND number BETWEEN (SELECT min(n) {all}) AND (SELECT max(n) {all}) AND (number IN (SELECT n {all})) IS TRUE"
    )
}

fn row_of(row: &tokio_postgres::Row) -> Result<Row, tokio_postgres::Error> {
    Ok(Row {
        number: row.try_get(0)?,
        id: row.try_get(1)?,
        topic: row.try_get::<_, Option<_>>(2)?.unwrap_or_default(),
        key: row.try_get(3)?,
        kind: row.try_get(4)?,
        payload: row.try_get(5)?,
        bytes: row.try_get(6)?,
        created: row.try_get::<_, SystemTime>(7)?.duration_since(UNIX_EPOCH).unwrap_or_default(),
        follows_held: row.try_get(8)?,
    })
}

fn batches_to_json(batches: &[Batch]) -> Result<String, OutboxError> {
    serde_json::to_string(batches).map_err(|error| OutboxError::Invalid(error.to_string()))
}

impl<'a> Queue<'a> {
    /// Fences the previous relay. Also returns the batches that it may have sent.
    pub(crate) async fn take_over(
        database: &'a Database,
        tables: &'a RelayTables,
    ) -> Result<(Queue<'a>, Vec<Batch>), OutboxError> {
        let client = &database.client;
        let RelayTables { queue, round } = tables;
        let taking = format!("UPDATE {round} SET version = version + 1 RETURNING version, batches");
        let taken = in_time(client.query_opt(&taking, &[])).await?;
        let taken = taken.ok_or_else(|| OutboxError::NotSetUp(format!("{round} is empty")))?;

        // The columns are read after the takeover, so that an `init` which adds a column later fences this relay.
        let columns = columns(database, queue).await?;
        let read = format!(
            "SELECT {columns}, (
                SELECT true FROM {queue} held WHERE held.is_held AND left(held.key, 200) = left(next.key, 200)
                AND held.key = next.key AND held.topic = next.topic AND held.number < next.number LIMIT 1
            ) IS NOT NULL FROM (
                SELECT *, sum(size) OVER (ORDER BY number ROWS UNBOUNDED PRECEDING) - size AS before FROM (
                    SELECT *, {SIZE} + {ROW_OVERHEAD_BYTES} AS size FROM {queue}
                    WHERE NOT is_held AND topic <> ALL($1) ORDER BY number LIMIT {ROUND_ROWS_MAX}
                ) sized
            ) next WHERE before < {ROUND_BYTES_MAX} ORDER BY number"
        );
        let begin =
            format!("UPDATE {round} SET version = version + 1, batches = $2 WHERE version = $1");
        let stored = among("$2");
        let held = among("$3");
        // The next round syncs this change too. If a crash loses it before, the broker recognizes the batches.
        // A stored row that still has its error was a retry, so its topic takes records again.
        let end = format!(
            "WITH own AS (
                UPDATE {round} SET version = version + 1, batches = $5 WHERE version = $1 RETURNING 1
            ), stored AS (
                DELETE FROM {queue} WHERE {stored} AND EXISTS (SELECT FROM own) RETURNING topic, error
            ), recovered AS (
                SELECT topic FROM stored WHERE error IS NOT NULL
            ), released AS (
                UPDATE {queue} SET is_held = false, error = NULL WHERE EXISTS (SELECT FROM recovered)
                AND is_held AND (topic IN (SELECT topic FROM recovered)) IS TRUE AND (error IS NULL OR error LIKE '%{RETRIED}')
            ), held AS (
                UPDATE {queue} SET is_held = true, error = ($4::text[])[array_position($3::bigint[], number)]
                WHERE {held} AND EXISTS (SELECT FROM own) AND (($4::text[])[array_position($3::bigint[], number)] IS NOT NULL
                    OR (topic IN (SELECT topic FROM recovered)) IS NOT TRUE)
            ) SELECT set_config('synchronous_commit', 'off', true) FROM own"
        );
        let (read, begin, end) = in_time(async {
            tokio::try_join!(client.prepare(&read), client.prepare(&begin), client.prepare(&end))
        })
        .await?;

        let batches = serde_json::from_str(taken.try_get::<_, Option<&str>>(1)?.unwrap_or("[]"));
        let batches = batches
            .map_err(|error| OutboxError::Invalid(format!("{round} cannot be read: {error}")))?;
        Ok((
            Queue { database, tables, columns, version: taken.try_get(0)?, read, begin, end },
            batches,
        ))
    }

    /// Reads the oldest rows that are committed and not held, in order, except those of the topics `other_than`. There is no cursor, so
    /// a row that commits late is never skipped.
    pub(crate) async fn read(&self, other_than: &[&str]) -> Result<Vec<Row>, OutboxError> {
        let rows = in_time(self.database.client.query(&self.read, &[&other_than])).await?;
        Ok(rows.iter().map(row_of).collect::<Result<_, _>>()?)
    }

    /// The rows of these batches, in order.
    pub(crate) async fn rows_of(&self, batches: &[Batch]) -> Result<Vec<Row>, OutboxError> {
        let numbers: Vec<i64> = batches.iter().flat_map(|it| it.rows.iter().copied()).collect();
        let sql = format!(
            "SELECT {}, false FROM (SELECT *, {SIZE} AS size FROM {}) sized
            WHERE {} ORDER BY number",
            self.columns,
            self.tables.queue,
            among("$1")
        );
        let rows = in_time(self.database.client.query(&sql, &[&numbers])).await?;
        Ok(rows.iter().map(row_of).collect::<Result<_, _>>()?)
    }

    /// For a random sample of topics, the number of the oldest row that is held only because of its topic.
    pub(crate) async fn oldest_retried(&self) -> Result<HashMap<String, i64>, OutboxError> {
        let sql = format!(
            "SELECT topic, min(number) FROM {} WHERE is_held AND error LIKE '%{RETRIED}' AND topic IS NOT NULL
            GROUP BY topic ORDER BY random() LIMIT {RETRIED_TOPICS_MAX}",
            self.tables.queue
        );
        let rows = in_time(self.database.client.query(&sql, &[])).await?;
        rows.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?))).collect()
    }

    /// Releases the held rows with these numbers. Each keeps its error, so that storing it releases the other rows of its topic.
    pub(crate) async fn retry(&mut self, numbers: &[i64]) -> Result<(), OutboxError> {
        let RelayTables { queue, round } = self.tables;
        let sql = format!(
            "WITH own AS (
                UPDATE {round} SET version = version + 1 WHERE version = $1 RETURNING 1
            ), retried AS (
                UPDATE {queue} SET is_held = false WHERE is_held AND number = ANY($2) AND EXISTS (SELECT FROM own)
            ) SELECT FROM own"
        );
        let changed =
            in_time(self.database.client.execute(&sql, &[&self.version, &numbers])).await?;
        self.advance(changed)
    }

    /// Stores the batches of a round durably. Only then may they be sent.
    pub(crate) async fn begin(&mut self, batches: &[Batch]) -> Result<(), OutboxError> {
        let text = batches_to_json(batches)?;
        let changed =
            in_time(self.database.client.execute(&self.begin, &[&self.version, &text])).await?;
        self.advance(changed)
    }

    /// Ends a round: deletes the rows that the broker has stored, marks the held ones, and keeps the batches without a clear answer.
    pub(crate) async fn end(&mut self, verdicts: &Verdicts) -> Result<(), OutboxError> {
        let (held, reasons): (Vec<i64>, Vec<Option<String>>) = verdicts
            .held
            .iter()
            .map(|(row, reason)| (*row, reason.as_ref().map(|it| it.replace('\0', ""))))
            .unzip();
        let client = &self.database.client;
        let open = batches_to_json(&verdicts.open)?;
        let changed = in_time(
            client.execute(&self.end, &[&self.version, &verdicts.stored, &held, &reasons, &open]),
        )
        .await?;
        self.advance(changed)
    }

    /// Follows the version in the round table after a statement. If that has changed no row, another program has fenced this relay.
    fn advance(&mut self, changed: u64) -> Result<(), OutboxError> {
        self.version += 1;
        if changed == 1 { Ok(()) } else { Err(OutboxError::Overtaken) }
    }
}
