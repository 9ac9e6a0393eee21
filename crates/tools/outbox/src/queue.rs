//! The SQL statements of the active relay.
//!
//! Each change is one statement, which takes effect only if the version in the round table is the
//! one that this relay has left there. So safety does not depend on the lock, which only keeps
//! relays from disturbing each other.

use std::collections::HashMap;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio_postgres::Statement;

use crate::database::{Database, SEARCH_PATH, with_database_timeout};
use crate::error::OutboxError;
use crate::limits::{
    RETRIED_TOPICS_MAX, ROUND_BYTES_MAX, ROUND_ROWS_MAX, ROW_BYTES_MAX, ROW_OVERHEAD_BYTES,
    SILENCE_MAX,
};
use crate::planner::{AUTO_RETRY_SUFFIX, PlannedBatch, QueueUpdate, QueuedRow};
use crate::schema::RelayTables;

/// The first half of the key of the advisory lock: "WALS". The second is the round's table.
pub(crate) const LOCK_CLASS: i32 = 0x5741_4c53;

/// The queue of an outbox, for the relay that has its lock.
pub(crate) struct OutboxQueue<'a> {
    database: &'a Database,
    tables: &'a RelayTables,
    /// The columns that [`parse_row`] reads, except for the last one.
    columns: String,
    version: i64,
    read_statement: Statement,
    save_batches_statement: Statement,
    update_statement: Statement,
}

impl Database {
    /// Configures the PostgreSQL session for the outbox relay, and returns the relay's tables.
    /// Creates the single row of the state table if it is missing. Fails if a table is missing, or
    /// the relay lacks a privilege.
    pub(crate) async fn prepare_relay(&self) -> Result<RelayTables, OutboxError> {
        let tables = self.transaction(self.find_relay_tables()).await?;
        let RelayTables {
            queue,
            state: state_table,
        } = &tables;
        let idle_timeout_ms = SILENCE_MAX.as_millis();
        // The queue is empty most of the time, so its statistics would favour sequential scans. The
        // `enable_` settings force index scans. The idle timeout frees the lock of a relay that
        // hangs. The statements with `WHERE false` only test the privileges.
        let sql = format!(
            "SET {SEARCH_PATH}; SET idle_session_timeout = {idle_timeout_ms}; SET tcp_user_timeout = {idle_timeout_ms}; SET jit = off;
            SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off;
            SET plan_cache_mode = force_generic_plan; SET max_parallel_workers_per_gather = 0;
            SET default_transaction_isolation = 'read committed'; SET statement_timeout = 0;
            SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off';
            UPDATE {state_table} SET version = version WHERE false;
            UPDATE {queue} SET error = error WHERE false; DELETE FROM {queue} WHERE false"
        );
        with_database_timeout(self.client.batch_execute(&sql)).await?;

        // The row is missing after a restore of a schema-only dump. Its version fences other
        // relays, so it starts from the clock, where no earlier relay has been.
        if with_database_timeout(
            self.client
                .query_opt(&format!("SELECT FROM {state_table}"), &[]),
        )
        .await?
        .is_none()
        {
            let sql = format!(
                "INSERT INTO {state_table} (version) VALUES (extract(epoch FROM now()) * 1e6) ON CONFLICT DO NOTHING"
            );
            with_database_timeout(self.client.batch_execute(&sql))
                .await
                .map_err(|error| match error {
                    OutboxError::Denied(_) => {
                        OutboxError::NotSetUp(format!("{state_table} is empty"))
                    }
                    error => error,
                })?;
        }
        Ok(tables)
    }

    /// Tries to take the advisory lock of the active relay, and returns whether it has succeeded.
    /// The session holds it until it ends.
    pub(crate) async fn try_lock(&self, tables: &RelayTables) -> Result<bool, OutboxError> {
        let sql = "SELECT pg_try_advisory_lock($1, $2::text::regclass::oid::int)";
        let row = with_database_timeout(self.client.query_one(sql, &[&LOCK_CLASS, &tables.state]))
            .await?;
        Ok(row.try_get(0)?)
    }
}

const ROW_SIZE_SQL: &str =
    "coalesce(octet_length(payload), 0)::bigint + octet_length(concat(id, id, key, type))";

/// Returns the SQL column list with which the relay reads a row of its `queue` table. The payload
/// of an oversized row is not read. Allows for a queue from release 0.4, which has no column for
/// binary keys.
async fn select_columns(database: &Database, queue: &str) -> Result<String, OutboxError> {
    let sql =
        "SELECT FROM pg_attribute WHERE attrelid = $1::text::regclass AND attname = 'binary_key'";
    let has_column = with_database_timeout(database.client.query_opt(sql, &[&queue]))
        .await?
        .is_some();
    let binary_key = if has_column { "binary_key" } else { "NULL" };
    Ok(format!(
        "number, id, topic, coalesce({binary_key}, convert_to(key, 'UTF8')), type,
        CASE WHEN size <= {ROW_BYTES_MAX} THEN payload END, size, created"
    ))
}

/// The SQL condition for the waiting rows whose numbers are in the parameter `array`. It avoids
/// `= ANY`, with which PostgreSQL scans the whole queue if that was empty at its last analysis.
fn row_number_condition(array: &str) -> String {
    let from_array = format!("FROM unnest({array}::bigint[]) n");
    format!(
        "NOT is_held AND number BETWEEN (SELECT min(n) {from_array}) AND (SELECT max(n) {from_array}) AND (number IN (SELECT n {from_array})) IS TRUE"
    )
}

/// Converts a result row of the relay's queue table. It must have the columns of
/// [`select_columns`], followed by a flag that says whether an older row with the same key is on
/// hold.
fn parse_row(row: &tokio_postgres::Row) -> Result<QueuedRow, tokio_postgres::Error> {
    Ok(QueuedRow {
        row_number: row.try_get(0)?,
        id: row.try_get(1)?,
        topic: row.try_get::<_, Option<_>>(2)?.unwrap_or_default(),
        key: row.try_get(3)?,
        event_type: row.try_get(4)?,
        payload: row.try_get(5)?,
        bytes: row.try_get(6)?,
        created: row
            .try_get::<_, SystemTime>(7)?
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default(),
        is_blocked: row.try_get(8)?,
    })
}

fn batches_to_json(batches: &[PlannedBatch]) -> Result<String, OutboxError> {
    serde_json::to_string(batches).map_err(|error| OutboxError::Invalid(error.to_string()))
}

impl<'a> OutboxQueue<'a> {
    /// Makes this relay the one that publishes the outbox: bumps the version in the state table,
    /// which fences the previous relay, and prepares the statements on the queue table.
    ///
    /// Also returns the batches that the previous relay may have sent.
    pub(crate) async fn take_over(
        database: &'a Database,
        tables: &'a RelayTables,
    ) -> Result<(OutboxQueue<'a>, Vec<PlannedBatch>), OutboxError> {
        let client = &database.client;
        let RelayTables {
            queue,
            state: state_table,
        } = tables;
        let fence_sql =
            format!("UPDATE {state_table} SET version = version + 1 RETURNING version, batches");
        let state_row = with_database_timeout(client.query_opt(&fence_sql, &[])).await?;
        let state_row =
            state_row.ok_or_else(|| OutboxError::NotSetUp(format!("{state_table} is empty")))?;

        // The columns are read after the takeover, so that an `init` which adds a column later
        // fences this relay.
        let columns = select_columns(database, queue).await?;
        let read_statement = format!(
            "SELECT {columns}, (
                SELECT true FROM {queue} held WHERE held.is_held AND left(held.key, 200) = left(next.key, 200)
                AND held.key = next.key AND held.topic = next.topic AND held.number < next.number LIMIT 1
            ) IS NOT NULL FROM (
                SELECT *, sum(size) OVER (ORDER BY number ROWS UNBOUNDED PRECEDING) - size AS before FROM (
                    SELECT *, {ROW_SIZE_SQL} + {ROW_OVERHEAD_BYTES} AS size FROM {queue}
                    WHERE NOT is_held AND topic <> ALL($1) ORDER BY number LIMIT {ROUND_ROWS_MAX}
                ) sized
            ) next WHERE before < {ROUND_BYTES_MAX} ORDER BY number"
        );
        let save_batches_statement = format!(
            "UPDATE {state_table} SET version = version + 1, batches = $2 WHERE version = $1"
        );
        let is_published = row_number_condition("$2");
        let is_rejected = row_number_condition("$3");
        // This statement commits asynchronously, and saving the next batches syncs it too. If a
        // crash loses it before, the broker recognizes the resent batches as duplicates. A
        // published row that still has its error was a retry, so its topic accepts records again.
        let update_statement = format!(
            "WITH own AS (
                UPDATE {state_table} SET version = version + 1, batches = $5 WHERE version = $1 RETURNING 1
            ), stored AS (
                DELETE FROM {queue} WHERE {is_published} AND EXISTS (SELECT FROM own) RETURNING topic, error
            ), recovered AS (
                SELECT topic FROM stored WHERE error IS NOT NULL
            ), released AS (
                UPDATE {queue} SET is_held = false, error = NULL WHERE EXISTS (SELECT FROM recovered)
                AND is_held AND (topic IN (SELECT topic FROM recovered)) IS TRUE AND (error IS NULL OR error LIKE '%{AUTO_RETRY_SUFFIX}')
            ), held AS (
                UPDATE {queue} SET is_held = true, error = ($4::text[])[array_position($3::bigint[], number)]
                WHERE {is_rejected} AND EXISTS (SELECT FROM own) AND (($4::text[])[array_position($3::bigint[], number)] IS NOT NULL
                    OR (topic IN (SELECT topic FROM recovered)) IS NOT TRUE)
            ) SELECT set_config('synchronous_commit', 'off', true) FROM own"
        );
        let (read_statement, save_batches_statement, update_statement) =
            with_database_timeout(async {
                tokio::try_join!(
                    client.prepare(&read_statement),
                    client.prepare(&save_batches_statement),
                    client.prepare(&update_statement)
                )
            })
            .await?;

        let batches =
            serde_json::from_str(state_row.try_get::<_, Option<&str>>(1)?.unwrap_or("[]"));
        let batches = batches.map_err(|error| {
            OutboxError::Invalid(format!("{state_table} cannot be read: {error}"))
        })?;
        Ok((
            OutboxQueue {
                database,
                tables,
                columns,
                version: state_row.try_get(0)?,
                read_statement,
                save_batches_statement,
                update_statement,
            },
            batches,
        ))
    }

    /// Reads the oldest unpublished rows of the outbox's queue table, in order. Leaves out rows on
    /// hold, and those of `excluded_topics`.
    ///
    /// It always reads from the start of the table, so a row whose transaction commits late is
    /// never skipped.
    pub(crate) async fn read_pending(
        &self,
        excluded_topics: &[&str],
    ) -> Result<Vec<QueuedRow>, OutboxError> {
        let rows = with_database_timeout(
            self.database
                .client
                .query(&self.read_statement, &[&excluded_topics]),
        )
        .await?;
        Ok(rows.iter().map(parse_row).collect::<Result<_, _>>()?)
    }

    /// Reads the queued rows that these batches consist of, in order.
    pub(crate) async fn read_batch_rows(
        &self,
        batches: &[PlannedBatch],
    ) -> Result<Vec<QueuedRow>, OutboxError> {
        let row_numbers: Vec<i64> = batches
            .iter()
            .flat_map(|batch| batch.rows.iter().copied())
            .collect();
        let sql = format!(
            "SELECT {}, false FROM (SELECT *, {ROW_SIZE_SQL} AS size FROM {}) sized
            WHERE {} ORDER BY number",
            self.columns,
            self.tables.queue,
            row_number_condition("$1")
        );
        let rows = with_database_timeout(self.database.client.query(&sql, &[&row_numbers])).await?;
        Ok(rows.iter().map(parse_row).collect::<Result<_, _>>()?)
    }

    /// Finds the outbox rows that are on hold only because their topic was missing or rejected all
    /// records. Returns the number of the oldest such row by topic name. The topics are a random
    /// sample, so that each gets retried even if there are many.
    pub(crate) async fn oldest_retriable_rows(&self) -> Result<HashMap<String, i64>, OutboxError> {
        let sql = format!(
            "SELECT topic, min(number) FROM {} WHERE is_held AND error LIKE '%{AUTO_RETRY_SUFFIX}' AND topic IS NOT NULL
            GROUP BY topic ORDER BY random() LIMIT {RETRIED_TOPICS_MAX}",
            self.tables.queue
        );
        let rows = with_database_timeout(self.database.client.query(&sql, &[])).await?;
        rows.iter()
            .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)))
            .collect()
    }

    /// Takes these rows of the outbox's queue table off hold, so that the relay sends them again.
    /// Fails if another relay has fenced this one.
    ///
    /// Each row keeps its error text. That marks it as a retry: once it is published, the other
    /// rows of its topic are released too.
    pub(crate) async fn release_rows(&mut self, row_numbers: &[i64]) -> Result<(), OutboxError> {
        let RelayTables {
            queue,
            state: state_table,
        } = self.tables;
        let sql = format!(
            "WITH own AS (
                UPDATE {state_table} SET version = version + 1 WHERE version = $1 RETURNING 1
            ), retried AS (
                UPDATE {queue} SET is_held = false WHERE is_held AND number = ANY($2) AND EXISTS (SELECT FROM own)
            ) SELECT FROM own"
        );
        let changed_rows = with_database_timeout(
            self.database
                .client
                .execute(&sql, &[&self.version, &row_numbers]),
        )
        .await?;
        self.advance_version(changed_rows)
    }

    /// Stores the planned batches (their rows, producer ids and sequence numbers) in the database,
    /// before they are sent. After a crash, another relay can then resend them unchanged, and the
    /// broker drops duplicates. Fails if another relay has fenced this one.
    pub(crate) async fn save_batches(
        &mut self,
        batches: &[PlannedBatch],
    ) -> Result<(), OutboxError> {
        let text = batches_to_json(batches)?;
        let changed = with_database_timeout(
            self.database
                .client
                .execute(&self.save_batches_statement, &[&self.version, &text]),
        )
        .await?;
        self.advance_version(changed)
    }

    /// Records the result of sending some batches in the queue table: deletes the published rows,
    /// puts the rejected ones on hold, and retains the batches whose outcome is unknown. Fails if
    /// another relay has fenced this one.
    pub(crate) async fn apply_update(&mut self, update: &QueueUpdate) -> Result<(), OutboxError> {
        // PostgreSQL's text cannot hold a NUL.
        let (rows_on_hold, reasons): (Vec<i64>, Vec<Option<String>>) = update
            .rows_on_hold
            .iter()
            .map(|(row, reason)| {
                (
                    *row,
                    reason
                        .as_ref()
                        .map(|reason| reason.to_string().replace('\0', "")),
                )
            })
            .unzip();
        let client = &self.database.client;
        let unresolved_batches = batches_to_json(&update.unresolved_batches)?;
        let changed_rows = with_database_timeout(client.execute(
            &self.update_statement,
            &[
                &self.version,
                &update.published_rows,
                &rows_on_hold,
                &reasons,
                &unresolved_batches,
            ],
        ))
        .await?;
        self.advance_version(changed_rows)
    }

    /// Follows the fencing version in the state table, which each of the relay's statements
    /// increments. `changed` is the statement's row count. It is 0 if the version did not match,
    /// because another program has fenced this relay.
    fn advance_version(&mut self, changed: u64) -> Result<(), OutboxError> {
        self.version += 1;
        if changed == 1 {
            Ok(())
        } else {
            Err(OutboxError::Fenced)
        }
    }
}
