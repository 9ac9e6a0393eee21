//! The names of an outbox's tables, and the SQL that makes them. Every name is quoted.

use crate::error::OutboxError;
use crate::limits::NAME_BYTES_MAX;

/// Encloses the body of the trigger's function.
const BODY_QUOTE: &str = "$walser$";
/// The comments on the queue, by which a later run knows what the trigger does.
const KEEPS: &str = "The trigger keeps the rows of the outbox.";
const DELETES: &str = "The trigger deletes the rows of the outbox.";
const LONGEST_SUFFIX: &str = "_walser_round";

/// The quoted names of an outbox, and of what belongs to it.
#[derive(Clone, Debug)]
pub struct Table {
    /// The table into which programs insert.
    pub outbox: String,
    /// The rows that are not published yet.
    pub queue: String,
    /// One row, with the batches that are under way.
    pub(crate) round: String,
    pub(crate) function: String,
    guard: String,
    held_index: String,
}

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
    pub takes_existing: bool,
}

fn quoted(name: &str, suffix: &str) -> Result<String, OutboxError> {
    let longest = NAME_BYTES_MAX - if suffix.is_empty() { 0 } else { LONGEST_SUFFIX.len() };
    if name.is_empty()
        || name.len() > longest
        || name.contains('\0')
        || ["$walser", "walser$", "walser_text$"].iter().any(|it| name.contains(it))
    {
        let reason =
            format!("the name '{name}' must have 1 to {longest} bytes, and no $ beside 'walser'");
        return Err(OutboxError::Invalid(reason));
    }
    Ok(format!("\"{}{suffix}\"", name.replace('"', "\"\"")))
}

/// A name as a text. `quoted` has refused those that could end it.
fn text(name: &str) -> String {
    format!("$walser_text${name}$walser_text$")
}

impl Table {
    /// Names keep their case.
    pub fn new(schema: &str, table: &str) -> Result<Table, OutboxError> {
        if table.contains('.') {
            return Err(OutboxError::Invalid(
                "give the table without its schema, and that with --schema".to_owned(),
            ));
        }
        let schema = quoted(schema, "")?;
        let whole = |suffix| Ok::<_, OutboxError>(format!("{schema}.{}", quoted(table, suffix)?));
        Ok(Table {
            queue: whole("_walser")?,
            outbox: whole("")?,
            round: whole(LONGEST_SUFFIX)?,
            function: whole("_walser_add")?,
            guard: whole("_walser_guard")?,
            held_index: quoted(table, "_walser_held")?,
        })
    }

    /// The statements that make what is missing, and replace the trigger. They belong in one transaction.
    pub fn sql(&self, setup: &Setup) -> Result<String, OutboxError> {
        let Table { outbox, queue, round, function, guard, held_index } = self;
        let Columns { id, topic, key, kind, payload } = &setup.columns;
        let names = Vec::from_iter([id, topic, key, kind, payload].map(|it| text(it))).join(", ");
        let kind = (!kind.is_empty()).then(|| quoted(kind, "")).transpose()?;
        let (id, topic, key, payload) =
            (quoted(id, "")?, quoted(topic, "")?, quoted(key, "")?, quoted(payload, "")?);
        let kind_column = kind
            .as_ref()
            .map(|it| format!("\n    {it} varchar(255) NOT NULL,"))
            .unwrap_or_default();
        let all = [Some(&id), Some(&topic), Some(&key), kind.as_ref(), Some(&payload)];
        let all =
            Vec::from_iter(all.into_iter().flatten().map(|it| format!("NEW.{it}"))).join(", ");
        let kind = kind.map_or_else(|| "NULL".to_owned(), |it| format!("NEW.{it}::text"));
        // The cast to bytea stands outside the CASE, because the planner evaluates constants in a branch that is not taken.
        let copy = format!(
            "INSERT INTO {queue} (id, topic, key, type, payload)
    SELECT NEW.{id}::text, NEW.{topic}::text, NEW.{key}::text, {kind}, coalesce(
        (CASE WHEN pg_typeof(NEW.{payload}) = 'bytea'::regtype THEN NEW.{payload}::text END)::bytea,
        convert_to(NEW.{payload}::text, 'UTF8'))"
        );
        let (comment, delete, trial) = match setup.keeps_rows {
            true => (KEEPS, String::new(), String::new()),
            false => (
                DELETES,
                format!(
                    "
    DELETE FROM {outbox} AS moved WHERE moved.ctid = NEW.ctid AND moved.tableoid = TG_RELID;
    IF NOT FOUND THEN DELETE FROM {outbox} AS moved WHERE moved.{id} = NEW.{id}; END IF;"
                ),
                format!("EXPLAIN DELETE FROM {outbox} WHERE ctid = '(0,0)' AND {id} = {id};\n"),
            ),
        };
        let existing = match setup.takes_existing {
            true => format!(";\nDELETE FROM {outbox};"),
            false => " WHERE false;".to_owned(),
        };
        let (checks, writers) = (self.checks(&names, setup), self.writers());
        let (outbox_text, queue_text, round_text) = (text(outbox), text(queue), text(round));
        let (guard_text, function_text) = (text(guard), text(function));
        // An older snapshot would miss the rows and tables that were committed while this waited for its lock.
        Ok(format!(
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
SET LOCAL search_path = pg_catalog, pg_temp;
-- Programs wait while this waits for its lock.
SET LOCAL lock_timeout = '5s';
CREATE TABLE IF NOT EXISTS {outbox} (
    {id} uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    {topic} varchar(255) NOT NULL,
    {key} varchar(255),{kind_column}
    {payload} jsonb
);
LOCK TABLE {outbox};

{checks}

DO {BODY_QUOTE} BEGIN PERFORM set_config('walser.is_new', (to_regclass({queue_text}) IS NULL)::text, true); END {BODY_QUOTE};

-- The rows that are not published yet. A held row was refused, or follows a refused row of its key.
CREATE TABLE IF NOT EXISTS {queue} (
    number bigint GENERATED ALWAYS AS IDENTITY,
    created timestamptz NOT NULL DEFAULT clock_timestamp(),
    id text,
    topic text,
    key text,
    type text,
    payload bytea,
    is_held boolean NOT NULL DEFAULT false,
    error text,
    PRIMARY KEY (is_held, number)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false);

-- The batches that the relay is sending.
CREATE TABLE IF NOT EXISTS {round} (
    single boolean PRIMARY KEY DEFAULT true CHECK (single),
    version bigint NOT NULL DEFAULT 0,
    batches text
);

DO {BODY_QUOTE} BEGIN
    -- An old snapshot does not show a table that another role has just created.
    IF (SELECT count(*) FROM pg_class WHERE oid IN ({queue_text}::regclass, {round_text}::regclass)
            AND pg_get_userbyid(relowner) = current_user) <> 2 THEN
        RAISE 'a table of the relay exists, and has another owner than the outbox';
    END IF;
END {BODY_QUOTE};
-- Default privileges must not let a role read or publish. An older queue keeps the grants that people have made.
DO {BODY_QUOTE} DECLARE given record; BEGIN
    FOR given IN SELECT DISTINCT oid::regclass AS own, grantee FROM pg_class, aclexplode(relacl)
        WHERE oid IN ({queue_text}::regclass, {round_text}::regclass, pg_get_serial_sequence({queue_text}, 'number')::regclass)
            AND grantee <> relowner AND current_setting('walser.is_new') = 'true' LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s', given.own, CASE given.grantee WHEN 0 THEN 'PUBLIC' ELSE given.grantee::regrole::text END);
    END LOOP;
END {BODY_QUOTE};
COMMENT ON TABLE {queue} IS '{comment}';
CREATE INDEX IF NOT EXISTS {held_index} ON {queue} (left(key, 200), number) WHERE is_held;
DO {BODY_QUOTE} DECLARE writer text; BEGIN
    FOR writer IN SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END FROM {writers} LOOP
        EXECUTE format('GRANT INSERT (id, topic, key, type, payload) ON %s TO %s', {queue_text}, writer);
    END LOOP;
END {BODY_QUOTE};
-- Such a grant can outlast the right on the outbox, so each insert asks for that right. A person's grant on the whole queue counts too.
CREATE OR REPLACE FUNCTION {guard}() RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS {BODY_QUOTE}
BEGIN
    IF NOT has_table_privilege(TG_RELID, 'INSERT') AND NOT EXISTS (SELECT FROM pg_partition_tree(to_regclass({outbox_text}))
            WHERE pg_trigger_depth() > 1 AND has_any_column_privilege(relid, 'INSERT') AND NOT row_security_active(relid)) THEN
        RAISE insufficient_privilege USING MESSAGE = 'this role may not publish: it needs INSERT on the outbox without row-level security, or on the whole queue';
    END IF;
    RETURN NULL;
END {BODY_QUOTE};
CREATE OR REPLACE TRIGGER walser BEFORE INSERT ON {queue}
WHEN (NOT coalesce(pg_trigger_depth() > 0 AND has_any_column_privilege(to_regclass({outbox_text}), 'INSERT')
    AND NOT row_security_active(to_regclass({outbox_text})), false))
EXECUTE FUNCTION {guard}();
ALTER TABLE {queue} ENABLE ALWAYS TRIGGER walser;
INSERT INTO {round} DEFAULT VALUES ON CONFLICT DO NOTHING;

-- The trigger runs at the commit, so the numbers follow the order in which transactions got their locks.
CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off AS {BODY_QUOTE}
BEGIN
    {copy};{delete}
    RETURN NULL;
END {BODY_QUOTE};
-- A function that is replaced keeps its owner, who could change it again.
DO {BODY_QUOTE} BEGIN
    IF EXISTS (SELECT FROM pg_proc WHERE oid IN (to_regprocedure({guard_text} || '()'), to_regprocedure({function_text} || '()'))
            AND pg_get_userbyid(proowner) <> current_user) THEN
        RAISE 'a function of the relay exists, and has another owner than the outbox';
    END IF;
END {BODY_QUOTE};
DROP TRIGGER IF EXISTS walser ON {outbox};
CREATE CONSTRAINT TRIGGER walser AFTER INSERT ON {outbox}
DEFERRABLE INITIALLY DEFERRED FOR EACH ROW
-- The first test is always true. It makes PostgreSQL refuse to drop or retype these columns, which would break the commits.
-- The second leaves out the rows that a logical subscriber gets from its publisher.
WHEN (num_nulls({all}) >= 0 AND (current_setting('session_replication_role') <> 'replica' OR current_query() IS NOT NULL
    OR pg_trigger_depth() > 0))
EXECUTE FUNCTION {function}();
ALTER TABLE {outbox} ENABLE ALWAYS TRIGGER walser;

-- What the trigger cannot do fails here, and not at a program's commit.
{trial}{copy}
    FROM {outbox} AS NEW{existing}
SET LOCAL role TO DEFAULT;
SET LOCAL search_path TO DEFAULT;
"
        ))
    }

    /// A subquery with each `grantee` that may insert into the outbox, a partition or some columns.
    fn writers(&self) -> String {
        let own = format!("{}::regclass", text(&self.outbox));
        format!(
            "(SELECT DISTINCT grantee FROM pg_class JOIN pg_attribute ON attrelid = oid,
            LATERAL (SELECT * FROM aclexplode(relacl) UNION SELECT * FROM aclexplode(attacl)) rights
            WHERE privilege_type = 'INSERT' AND (oid = {own} OR oid IN (SELECT relid FROM pg_partition_tree({own})))) writers"
        )
    }

    /// Refuses a table whose rows the trigger would miss or spoil, or whose programs it would break.
    fn checks(&self, columns: &str, setup: &Setup) -> String {
        let (outbox, own, queue) = (&self.outbox, text(&self.outbox), text(&self.queue));
        let mut checks = vec![
            (
                "pg_inherits JOIN pg_class ON oid = inhparent WHERE oid = own AND relkind = 'r'"
                    .to_owned(),
                "other tables inherit from the outbox, and their rows would be missed",
            ),
            (
                format!(
                    "pg_attribute WHERE attrelid = own AND attgenerated = 'v' AND attname IN ({columns})"
                ),
                "a trigger cannot read a virtual column",
            ),
            (
                format!(
                    "pg_class, {} WHERE oid = own AND relrowsecurity
        AND grantee NOT IN (SELECT oid FROM pg_roles WHERE rolbypassrls OR pg_has_role(oid, relowner, 'USAGE'))
        AND has_table_privilege(grantee, to_regclass({queue}), 'INSERT') IS NOT true",
                    self.writers()
                ),
                "row-level security limits a writer of the outbox; switch it on after init, and grant that role INSERT on the queue",
            ),
        ];
        let of_deleting = [
            (
                format!(
                    "{outbox} WHERE obj_description(to_regclass({queue}), 'pg_class') = '{KEEPS}'"
                ),
                "the outbox keeps its published rows; give --keep-rows again, or empty it first",
            ),
            (
                "pg_constraint WHERE confrelid = own".to_owned(),
                "a foreign key refers to the outbox; give --keep-rows",
            ),
            (
                "pg_trigger WHERE tgrelid = own AND NOT tgisinternal AND tgtype & 8 <> 0"
                    .to_owned(),
                "the outbox has a trigger on DELETE; give --keep-rows",
            ),
            (
                format!(
                    "{} WHERE NOT (has_table_privilege(grantee, own, 'SELECT') AND has_table_privilege(grantee, own, 'DELETE'))",
                    self.writers()
                ),
                "a role may insert into the outbox, but lacks SELECT or DELETE; grant those, or give --keep-rows",
            ),
        ];
        checks.extend(of_deleting.into_iter().filter(|_| !setup.keeps_rows));
        let raise = |(rows, reason)| {
            format!(
                "    IF EXISTS (SELECT FROM {rows}) THEN\n        RAISE '{reason}';\n    END IF;\n"
            )
        };
        format!(
            "DO {BODY_QUOTE} #variable_conflict use_variable
DECLARE own regclass = {own}; BEGIN
    -- All else belongs to the owner of the outbox.
    PERFORM set_config('role', pg_get_userbyid(relowner), true) FROM pg_class WHERE oid = own;
{}END {BODY_QUOTE};",
            String::from_iter(checks.into_iter().map(raise))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_a_name() {
        let table = Table::new("My Shop", "a\"; DROP TABLE b; --").unwrap();
        assert_eq!(table.queue, r#""My Shop"."a""; DROP TABLE b; --_walser""#);
        for name in ["", "public.outbox", "a$walser$b", "walser$", "a\0", &"x".repeat(51)] {
            assert!(Table::new("public", name).is_err(), "{name}");
        }
        assert!(Table::new("public", &"x".repeat(50)).is_ok());
    }
}
