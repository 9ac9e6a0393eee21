//! The names of an outbox and of the relay's tables. Every name in SQL is quoted.

use records::murmur2::murmur2;

use crate::error::OutboxError;
use crate::limits::NAME_BYTES_MAX;

/// The suffixes that turn the outbox's name into the names of the relay's objects.
pub(crate) const QUEUE_SUFFIX: &str = "_walser";
pub(crate) const STATE_TABLE_SUFFIX: &str = "_walser_round";
pub(crate) const ADD_FUNCTION: &str = "_walser_add";
pub(crate) const GUARD_FUNCTION: &str = "_walser_guard";
pub(crate) const HELD_INDEX: &str = "_walser_held";

/// An outbox.
#[derive(Clone, Debug)]
pub struct OutboxTable {
    /// The quoted name of the table into which programs insert, with its schema.
    pub outbox: String,
    pub(crate) name: String,
    /// The schema of the outbox. Release 0.4 has the relay's tables there, and so does an owner who
    /// may create no schema.
    pub(crate) schema: String,
    /// The schema of the relay's tables, which migration tools do not look at.
    pub(crate) relay_schema: String,
}

/// The quoted names of the relay's tables in one database.
#[derive(Clone, Debug)]
pub(crate) struct RelayTables {
    /// The rows that are not published yet.
    pub(crate) queue: String,
    /// One row, with the batches that are under way.
    pub(crate) state: String,
}

/// Rejects a name that PostgreSQL would truncate, or that could end one of the dollar quotes in the
/// setup SQL, which all begin with `$walser`.
pub(crate) fn check_name(name: &str, bytes_max: usize) -> Result<(), OutboxError> {
    if name.is_empty() || name.len() > bytes_max || name.contains('\0') || name.contains("$walser")
    {
        return Err(OutboxError::Invalid(format!(
            "the name '{name}' must have 1 to {bytes_max} bytes, and no $ before 'walser'"
        )));
    }
    Ok(())
}

/// Quotes an SQL identifier.
pub(crate) fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes an SQL string literal, so that it is right with any value of
/// `standard_conforming_strings`.
pub(crate) fn quote_literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!(
        "{prefix}'{}'",
        text.replace('\\', "\\\\").replace('\'', "''")
    )
}

impl OutboxTable {
    /// Checks the names of an outbox and its schema, and derives the name of the relay's schema.
    /// Names are case-sensitive.
    pub fn new(schema: &str, table: &str) -> Result<OutboxTable, OutboxError> {
        if table.contains('.') {
            return Err(OutboxError::Invalid(
                "give the table without its schema, and that with --schema".to_owned(),
            ));
        }
        check_name(schema, NAME_BYTES_MAX)?;
        // The relay's tables are named after the outbox, so its name must leave space for the
        // longest suffix.
        check_name(table, NAME_BYTES_MAX - STATE_TABLE_SUFFIX.len())?;

        let base_name = if schema == "public" {
            table.to_owned()
        } else {
            format!("{schema}_{table}")
        };
        let mut relay_schema = format!("walser_{base_name}");
        if relay_schema.len() > NAME_BYTES_MAX {
            relay_schema = format!("walser_{:08x}", murmur2(base_name.as_bytes()));
        }
        Ok(OutboxTable {
            outbox: format!("{}.{}", quote_identifier(schema), quote_identifier(table)),
            name: table.to_owned(),
            schema: schema.to_owned(),
            relay_schema,
        })
    }

    /// The quoted name of one of the relay's objects, without a schema.
    pub(crate) fn object_name(&self, suffix: &str) -> String {
        quote_identifier(&format!("{}{suffix}", self.name))
    }

    pub(crate) fn relay_tables(&self, schema: &str) -> RelayTables {
        let qualified_name =
            |suffix| format!("{}.{}", quote_identifier(schema), self.object_name(suffix));
        RelayTables {
            queue: qualified_name(QUEUE_SUFFIX),
            state: qualified_name(STATE_TABLE_SUFFIX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_a_name() {
        let table = OutboxTable::new("My Shop", "a\"; DROP TABLE b; --").unwrap();
        assert_eq!(
            table.relay_tables(&table.schema).queue,
            r#""My Shop"."a""; DROP TABLE b; --_walser""#
        );
        assert_eq!(quote_literal(r"a'\"), r"E'a''\\'");
        for name in ["", "public.outbox", "a$walser$b", "a\0", &"x".repeat(51)] {
            assert!(OutboxTable::new("public", name).is_err(), "{name}");
        }
    }

    /// Databases have schemas with these names.
    #[test]
    fn the_name_of_the_own_schema_stays() {
        let long = "x".repeat(50);
        let own = |schema, table| OutboxTable::new(schema, table).unwrap().relay_schema;
        assert_eq!(own("public", "outbox"), "walser_outbox");
        assert_eq!(own("shop", "events"), "walser_shop_events");
        assert_eq!(own("public", &long), format!("walser_{long}"));
        assert_eq!(own(&long, &long), "walser_d9d72516");
    }
}
