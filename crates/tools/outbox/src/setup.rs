//! Sets an outbox up. The SQL is in `setup/`, and is one statement, so that any migration tool can
//! run it.

use crate::database::Database;
use crate::error::OutboxError;
use crate::limits::NAME_BYTES_MAX;
use crate::schema::{
    ADD_FUNCTION, GUARD_FUNCTION, HELD_INDEX, OutboxTable, QUEUE_SUFFIX, STATE_TABLE_SUFFIX,
    check_name, quote_identifier, quote_literal,
};

/// The comments on the queue, by which a later run knows what the trigger does.
const KEEPS_ROWS_COMMENT: &str = "The trigger keeps the rows of the outbox.";
const DELETES_ROWS_COMMENT: &str = "The trigger deletes the rows of the outbox.";

/// The names of the columns of an outbox.
#[derive(Clone, Debug)]
pub struct Columns {
    /// The id of the message.
    pub id: String,
    /// The end of the topic's name.
    pub topic: String,
    /// The key.
    pub key: String,
    /// The type of the event. It is empty if the table has none.
    pub kind: String,
    /// The value.
    pub payload: String,
}

/// How an outbox is set up.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Its columns.
    pub columns: Columns,
    /// Whether rows stay in the outbox after their commit.
    pub keeps_rows: bool,
    /// Whether the rows that it has now are published too.
    pub publishes_existing: bool,
}

/// An outbox that is set up.
#[derive(Clone, Debug)]
pub struct InstalledOutbox {
    /// The quoted name of the table with the rows that are not published yet.
    pub queue: String,
    /// What a person should know.
    pub notes: Vec<String>,
}

impl OutboxTable {
    /// Builds the SQL that installs an outbox: it creates the missing tables, and replaces the
    /// trigger that copies new rows to the relay's queue table.
    pub fn setup_sql(&self, setup: &Setup) -> Result<String, OutboxError> {
        let Columns {
            id,
            topic,
            key,
            kind,
            payload,
        } = &setup.columns;
        let kind = Some(kind).filter(|kind| !kind.is_empty());
        let names = Vec::from_iter(
            [Some(id), Some(topic), Some(key), kind, Some(payload)]
                .into_iter()
                .flatten(),
        );
        names
            .iter()
            .try_for_each(|name| check_name(name, NAME_BYTES_MAX))?;

        let of_new = |name: &str| format!("NEW.{}", quote_identifier(name));
        let kind_definition = kind.map(|kind| {
            format!(
                "\n        {} varchar(255) NOT NULL,",
                quote_identifier(kind)
            )
        });
        let deletion = format!(
            include_str!("setup/deletion.sql"),
            outbox = self.outbox,
            outbox_text = quote_literal(&self.outbox),
            id = quote_identifier(id),
            id_text = quote_literal(&quote_identifier(id)),
        );

        Ok(format!(
            include_str!("setup/outbox.sql"),
            outbox = self.outbox,
            outbox_text = quote_literal(&self.outbox),
            schema_text = quote_literal(&quote_identifier(&self.schema)),
            own_schema_text = quote_literal(&quote_identifier(&self.relay_schema)),
            queue_text = quote_literal(&self.object_name(QUEUE_SUFFIX)),
            round_text = quote_literal(&self.object_name(STATE_TABLE_SUFFIX)),
            add_text = quote_literal(&self.object_name(ADD_FUNCTION)),
            guard_text = quote_literal(&self.object_name(GUARD_FUNCTION)),
            index_text = quote_literal(&self.object_name(HELD_INDEX)),
            id = quote_identifier(id),
            topic = quote_identifier(topic),
            key = quote_identifier(key),
            payload = quote_identifier(payload),
            kind_definition = kind_definition.unwrap_or_default(),
            id_text = quote_literal(id),
            topic_text = quote_literal(topic),
            key_text = quote_literal(key),
            kind_text = quote_literal(&setup.columns.kind),
            payload_text = quote_literal(payload),
            new_id = quote_literal(&of_new(id)),
            new_topic = quote_literal(&of_new(topic)),
            new_key = quote_literal(&of_new(key)),
            new_kind = quote_literal(&kind.map_or("NULL".to_owned(), |kind| of_new(kind))),
            new_payload = quote_literal(&of_new(payload)),
            new_columns = Vec::from_iter(names.iter().map(|name| of_new(name))).join(", "),
            deletion = deletion.trim_end(),
            keeps_rows = setup.keeps_rows,
            takes_existing = setup.publishes_existing,
            keeps_comment = KEEPS_ROWS_COMMENT,
            comment = if setup.keeps_rows {
                KEEPS_ROWS_COMMENT
            } else {
                DELETES_ROWS_COMMENT
            },
        ))
    }
}

impl Database {
    /// Runs [`OutboxTable::setup_sql`].
    #[env::boxed]
    pub async fn set_up(&self, setup: &Setup) -> Result<InstalledOutbox, OutboxError> {
        let sql = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED;\n{}COMMIT",
            self.table.setup_sql(setup)?
        );
        self.client.batch_execute(&sql).await?;
        self.transaction(self.inspect_setup(setup)).await
    }

    /// Inspects an outbox table that was just set up. Returns the name of its queue table, and
    /// warnings for the operator.
    async fn inspect_setup(&self, setup: &Setup) -> Result<InstalledOutbox, OutboxError> {
        let OutboxTable {
            outbox,
            relay_schema,
            ..
        } = &self.table;
        let queue = self.find_relay_tables().await?.queue;
        let sql = format!(
            "SELECT EXISTS (SELECT FROM {outbox}), EXISTS (SELECT FROM pg_class WHERE relname = 'alembic_version'),
            EXISTS (SELECT FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
                WHERE tgrelid = to_regclass($1) AND tgname = 'walser' AND strpos(prosrc, 'lo_get(') > 0)"
        );
        let row = self.client.query_one(&sql, &[outbox]).await?;
        let has_rows: bool = row.try_get(0)?;
        let has_alembic: bool = row.try_get(1)?;
        let has_large_objects: bool = row.try_get(2)?;

        let mut notes = Vec::new();
        if has_rows && !setup.keeps_rows {
            notes.push(
                "the table has older rows, which stay unpublished unless you give --existing"
                    .to_owned(),
            );
        }
        if has_alembic && !setup.keeps_rows {
            notes.push(
                "SQLAlchemy loads an object again after the commit, when its row is gone; \
                 use expire_on_commit=False, or give --keep-rows"
                    .to_owned(),
            );
        }
        if has_large_objects {
            notes.push("a large object outlasts its row, because other rows may use it; run vacuumlo now and then".to_owned());
        }
        if queue != self.table.relay_tables(relay_schema).queue {
            notes.push(format!(
                "the relay's tables are beside the outbox, where migration tools see them, because this role may create no schema; \
                 have the schema {} made for the table's owner, and run init again",
                quote_identifier(relay_schema)
            ));
        }
        Ok(InstalledOutbox { queue, notes })
    }
}
