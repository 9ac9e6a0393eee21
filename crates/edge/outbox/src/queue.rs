//! The statements of a relay that works.
//!
//! Each change is one statement, which takes effect only if the version in the round's table is the one that this relay has
//! left there. So safety does not rest on the lock, which only keeps relays from disturbing each other.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio_postgres::Statement;

use crate::database::{Database, SEARCH_PATH, in_time};
use crate::error::OutboxError;
use crate::limits::{
    ROUND_BYTES_MAX, ROUND_ROWS_MAX, ROW_BYTES_MAX, ROW_OVERHEAD_BYTES, SILENCE_MAX,
};
use crate::planner::{Batch, Row, Verdicts};
use crate::schema::Table;

/// The first half of the key of the advisory lock: "WALS". The second is the round's table.
pub(crate) const LOCK_CLASS: i32 = 0x5741_4c53;

/// The queue of an outbox, for the relay that has its lock.
pub(crate) struct Queue<'a> {
    database: &'a Database,
    version: i64,
    read: Statement,
    begin: Statement,
    end: Statement,
}

impl Database {
    /// Sets the session up for a relay. Fails if the relay lacks a table or a right.
    pub(crate) async fn prepare_relay(&self) -> Result<(), OutboxError> {
        let (Table { queue, round, .. }, silence) = (&self.table, SILENCE_MAX.as_millis());
        // The queue is empty most of the time, so its statistics would favour plans that read all of it.
        let sql = format!(
            "SET {SEARCH_PATH}; SET idle_session_timeout = {silence}; SET tcp_user_timeout = {silence}; SET jit = off;
            SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_sort = off;
            SET plan_cache_mode = force_generic_plan; SET max_parallel_workers_per_gather = 0;
            SET default_transaction_isolation = 'read committed';
            SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off';
            UPDATE {round} SET version = version WHERE false;
            UPDATE {queue} SET error = error WHERE false; DELETE FROM {queue} WHERE false"
        );
        in_time(self.client.batch_execute(&sql)).await
    }

    /// Whether this session has got the lock of the relay that works. It keeps that to its end.
    pub(crate) async fn try_lock(&self) -> Result<bool, OutboxError> {
        let sql = "SELECT pg_try_advisory_lock($1, $2::text::regclass::oid::int)";
        let row = in_time(self.client.query_one(sql, &[&LOCK_CLASS, &self.table.round])).await?;
        Ok(row.try_get(0)?)
    }
}

const SIZE: &str =
    "coalesce(octet_length(payload), 0)::bigint + octet_length(concat(id, id, key, type))";

fn columns() -> String {
    format!(
        "number, id, topic, key, type, CASE WHEN size <= {ROW_BYTES_MAX} THEN payload END, size, created"
    )
}

/// Selects the waiting rows whose numbers are in an array. With `= ANY`, a queue that was empty at its last analysis is read whole.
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

fn listed(batches: &[Batch]) -> Result<String, OutboxError> {
    serde_json::to_string(batches).map_err(|error| OutboxError::Invalid(error.to_string()))
}

impl<'a> Queue<'a> {
    /// Fences the previous relay. Also returns the batches that it may have sent.
    pub(crate) async fn take_over(
        database: &'a Database,
    ) -> Result<(Queue<'a>, Vec<Batch>), OutboxError> {
        let (client, Table { queue, round, .. }) = (&database.client, &database.table);
        let read = format!(
            "SELECT {}, (
                SELECT true FROM {queue} held WHERE held.is_held AND left(held.key, 200) = left(next.key, 200)
                AND held.key = next.key AND held.topic = next.topic AND held.number < next.number LIMIT 1
            ) IS NOT NULL FROM (
                SELECT *, sum(size) OVER (ORDER BY number ROWS UNBOUNDED PRECEDING) - size AS before FROM (
                    SELECT *, {SIZE} + {ROW_OVERHEAD_BYTES} AS size FROM {queue}
                    WHERE NOT is_held AND topic <> ALL($1) ORDER BY number LIMIT {ROUND_ROWS_MAX}
                ) sized
            ) next WHERE before < {ROUND_BYTES_MAX} ORDER BY number",
            columns()
        );
        let begin =
            format!("UPDATE {round} SET version = version + 1, batches = $2 WHERE version = $1");
        let (stored, held) = (among("$2"), among("$3"));
        // The next round syncs this change too. If a crash loses it before, the broker recognizes the batches.
        let end = format!(
            "WITH own AS (
                UPDATE {round} SET version = version + 1, batches = $5 WHERE version = $1 RETURNING 1
            ), stored AS (
                DELETE FROM {queue} WHERE {stored} AND EXISTS (SELECT FROM own)
            ), held AS (
                UPDATE {queue} SET is_held = true, error = ($4::text[])[array_position($3::bigint[], number)]
                WHERE {held} AND EXISTS (SELECT FROM own)
            ) SELECT set_config('synchronous_commit', 'off', true) FROM own"
        );
        let taking = format!("UPDATE {round} SET version = version + 1 RETURNING version, batches");
        let (read, begin, end, taken) = in_time(async {
            tokio::try_join!(
                client.prepare(&read),
                client.prepare(&begin),
                client.prepare(&end),
                client.query_opt(&taking, &[])
            )
        })
        .await?;
        let taken = taken.ok_or_else(|| OutboxError::NotSetUp(format!("{round} is empty")))?;
        let batches = serde_json::from_str(taken.try_get::<_, Option<&str>>(1)?.unwrap_or("[]"));
        let batches = batches
            .map_err(|error| OutboxError::Invalid(format!("{round} cannot be read: {error}")))?;
        Ok((Queue { database, version: taken.try_get(0)?, read, begin, end }, batches))
    }

    /// The oldest rows that are committed and not held, in order. No position is kept, so a late commit is never passed.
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
            columns(),
            self.database.table.queue,
            among("$1")
        );
        let rows = in_time(self.database.client.query(&sql, &[&numbers])).await?;
        Ok(rows.iter().map(row_of).collect::<Result<_, _>>()?)
    }

    /// Stores the batches of a round durably. Only then may they be sent.
    pub(crate) async fn begin(&mut self, batches: &[Batch]) -> Result<(), OutboxError> {
        let text = listed(batches)?;
        let changed =
            in_time(self.database.client.execute(&self.begin, &[&self.version, &text])).await?;
        self.advance(changed)
    }

    /// Ends a round: deletes the stored rows, and sets the held ones aside.
    pub(crate) async fn end(&mut self, verdicts: &Verdicts) -> Result<(), OutboxError> {
        let (held, reasons): (Vec<i64>, Vec<Option<String>>) = verdicts
            .held
            .iter()
            .map(|(row, reason)| (*row, reason.as_ref().map(|it| it.replace('\0', ""))))
            .unzip();
        let (client, open) = (&self.database.client, listed(&verdicts.open)?);
        let changed = in_time(
            client.execute(&self.end, &[&self.version, &verdicts.stored, &held, &reasons, &open]),
        )
        .await?;
        self.advance(changed)
    }

    fn advance(&mut self, changed: u64) -> Result<(), OutboxError> {
        self.version += 1;
        if changed == 1 { Ok(()) } else { Err(OutboxError::Overtaken) }
    }
}
