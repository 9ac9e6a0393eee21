//! What an operator sees of an outbox, and does with its refused rows.

use crate::database::Database;
use crate::error::OutboxError;
use crate::limits::COUNTED_ROWS_MAX;
use crate::planner::{MAYBE_STORED_SUFFIX, WAITING_SUFFIX};
use crate::queue::LOCK_CLASS;
use crate::schema::RelayTables;

/// The state of an outbox.
#[derive(Clone, Copy, Debug)]
pub struct Status {
    /// Whether a relay is active.
    pub has_relay: bool,
    /// Whether new rows reach the queue.
    pub has_trigger: bool,
    /// The rows that wait for the relay or for their topic.
    pub waiting: i64,
    /// The age of the oldest of them, or 0.
    pub lag_seconds: f64,
    /// The rows that are held with an error.
    pub refused: i64,
    /// The rows that wait behind a refused row of their key.
    pub blocked: i64,
}

/// A row that is held with an error: it was refused, or waits for its topic.
#[derive(Clone, Debug)]
pub struct RejectedRow {
    /// Its number in the queue.
    pub number: i64,
    /// Its id, topic and key as the program has inserted them, and the reason.
    pub texts: [Option<String>; 4],
}

impl Database {
    /// Whether the trigger that copies new outbox rows to the relay's queue table works.
    ///
    /// It must be enabled for all sessions (`ALWAYS`), on the outbox and on all its partitions. Its
    /// function must use the present names of the columns. No table may inherit from the outbox.
    pub(crate) async fn has_trigger(&self) -> Result<bool, OutboxError> {
        // `pg_partition_tree` would lock each partition.
        let sql = r#"WITH RECURSIVE tree (relid) AS (
                SELECT to_regclass($1)::oid UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = relid)
            SELECT EXISTS (SELECT FROM pg_trigger own JOIN pg_proc ON pg_proc.oid = tgfoid
            WHERE tgrelid = to_regclass($1) AND tgname = 'walser' AND tgenabled = 'A' AND NOT EXISTS (
                SELECT FROM pg_depend JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid
                WHERE classid = 'pg_trigger'::regclass AND objid = own.oid AND refclassid = 'pg_class'::regclass
                    AND strpos(prosrc, 'NEW."' || replace(attname, '"', '""') || '"') = 0))
            AND NOT EXISTS (SELECT FROM tree JOIN pg_trigger ON tgrelid = relid WHERE tgname = 'walser' AND tgenabled <> 'A')
            AND NOT EXISTS (SELECT FROM pg_inherits JOIN pg_class ON oid = inhparent WHERE oid = to_regclass($1) AND relkind = 'r')"#;
        Ok(self
            .client
            .query_one(sql, &[&self.table.outbox])
            .await?
            .try_get(0)?)
    }

    /// Counts the rows of the queue.
    #[env::boxed]
    pub async fn status(&self) -> Result<Status, OutboxError> {
        self.transaction(self.count_rows()).await
    }

    /// Computes the status of an outbox from its queue table. It counts, up to a limit, the rows
    /// that wait to be published, that the broker has rejected, and that are blocked behind a
    /// rejected row of their key.
    ///
    /// It also finds the age of the oldest waiting row, whether a relay holds the lock, and whether
    /// the trigger works.
    async fn count_rows(&self) -> Result<Status, OutboxError> {
        let RelayTables {
            queue,
            state: state_table,
        } = self.find_relay_tables().await?;
        let sql = format!(
            "SELECT (SELECT count(*) FROM (SELECT FROM {queue} WHERE NOT is_held LIMIT {COUNTED_ROWS_MAX}) waiting)
                + count(*) FILTER (WHERE waits),
            count(error) FILTER (WHERE NOT waits), count(*) FILTER (WHERE error IS NULL AND NOT waits),
            coalesce(extract(epoch FROM clock_timestamp() - least(
                (SELECT created FROM {queue} WHERE NOT is_held ORDER BY number LIMIT 1), min(created) FILTER (WHERE waits)
            )), 0)::float8,
            EXISTS (
                SELECT FROM pg_locks JOIN pg_database ON pg_database.oid = database AND datname = current_database()
                WHERE locktype = 'advisory' AND classid = {LOCK_CLASS} AND objid = to_regclass($1)
            ) FROM (
                SELECT error, created,
                    coalesce(error LIKE '%{WAITING_SUFFIX}', bool_or(error LIKE '%{WAITING_SUFFIX}') OVER (PARTITION BY topic), false) AS waits
                FROM (SELECT topic, error, created FROM {queue} WHERE is_held ORDER BY number LIMIT {COUNTED_ROWS_MAX}) oldest
            ) held"
        );

        let row = self.client.query_one(&sql, &[&state_table]).await?;
        Ok(Status {
            waiting: row.try_get(0)?,
            refused: row.try_get(1)?,
            blocked: row.try_get(2)?,
            lag_seconds: row.try_get(3)?,
            has_relay: row.try_get(4)?,
            has_trigger: self.has_trigger().await?,
        })
    }

    /// Lists the oldest `count` rows of the outbox's queue table that are on hold with an error.
    #[env::boxed]
    pub async fn list_rejected(&self, count: i64) -> Result<Vec<RejectedRow>, OutboxError> {
        let parse_row = |row: &tokio_postgres::Row| {
            let texts = [
                row.try_get(1)?,
                row.try_get(2)?,
                row.try_get(3)?,
                row.try_get(4)?,
            ];
            Ok(RejectedRow {
                number: row.try_get(0)?,
                texts,
            })
        };
        self.transaction(async {
            let queue = self.find_relay_tables().await?.queue;
            let sql = format!(
                "SELECT number, id, topic, key, error FROM {queue} WHERE is_held AND error IS NOT NULL ORDER BY number LIMIT $1"
            );
            self.client.query(&sql, &[&count]).await?.iter().map(parse_row).collect()
        })
        .await
    }

    /// Fences the active relay, so that it drops the rows that it has read, in which some keys
    /// still count as on hold. Returns the name of the queue table.
    async fn fence_relay(&self) -> Result<String, OutboxError> {
        let RelayTables {
            queue,
            state: state_table,
        } = self.find_relay_tables().await?;
        self.client
            .batch_execute(&format!("UPDATE {state_table} SET version = version + 1"))
            .await?;
        Ok(queue)
    }

    /// Takes the outbox's rejected and blocked rows off hold for another attempt, and returns their
    /// count. Rows that the broker may have stored already stay on hold, unless
    /// `include_maybe_stored` is set.
    #[env::boxed]
    pub async fn retry(&self, include_maybe_stored: bool) -> Result<u64, OutboxError> {
        self.transaction(async {
            let queue = self.fence_relay().await?;
            let sql = format!(
                "UPDATE {queue} SET is_held = false, error = NULL WHERE is_held AND ($1 OR coalesce(error, '') NOT LIKE '%{MAYBE_STORED_SUFFIX}')"
            );
            Ok(self.client.execute(&sql, &[&include_maybe_stored]).await?)
        })
        .await
    }

    /// Deletes rejected rows from the outbox's queue table, and releases the rows that were blocked
    /// behind them. It deletes all of `row_numbers` or none.
    #[env::boxed]
    pub async fn discard(&self, row_numbers: &[i64]) -> Result<(), OutboxError> {
        self.transaction(async {
            let queue = self.fence_relay().await?;
            let sql = format!(
                "DELETE FROM {queue} WHERE is_held AND error IS NOT NULL AND number = ANY($1) RETURNING number"
            );
            let deleted = self.client.query(&sql, &[&row_numbers]).await?;
            let deleted = deleted.into_iter().map(|row| row.try_get(0)).collect::<Result<Vec<i64>, _>>()?;
            if let Some(number) = row_numbers.iter().find(|number| !deleted.contains(number)) {
                return Err(OutboxError::NotFound(format!(
                    "{number} is not the number of a refused row; nothing was changed"
                )));
            }

            // Rows on hold without an error were only blocked. Release them all; the relay blocks
            // again those that still follow a rejected row.
            let sql = format!("UPDATE {queue} SET is_held = false WHERE is_held AND error IS NULL");
            Ok(self.client.batch_execute(&sql).await?)
        })
        .await
    }
}
