//! What goes wrong with a schema, a comparison or a payload.

use std::fmt::{self, Display};

use serde_json::Value;

use crate::limits::STEPS_MAX;
use crate::values::{describe_value, excerpt, join_path};

/// Why a text is not a valid schema, as a clause in lower case that names the location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSchema(pub String);

/// Why a payload or a JSON value does not fit its schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{}{problem}", path, if path.is_empty() { "" } else { ": " })]
pub struct ValidationError {
    /// The field, such as `items[2].price`. Empty for the whole.
    pub path: String,
    /// A clause in lower case.
    pub problem: String,
}

impl ValidationError {
    pub(crate) fn at_path(path: impl Display, problem: impl Display) -> ValidationError {
        ValidationError {
            path: path.to_string(),
            problem: problem.to_string(),
        }
    }

    /// Puts the name of the enclosing field before the path.
    pub(crate) fn in_field(self, name: &str) -> ValidationError {
        ValidationError {
            path: join_path(&excerpt(name), &self.path),
            ..self
        }
    }

    /// Puts the index of the enclosing array item before the path.
    pub(crate) fn in_item(self, index: usize) -> ValidationError {
        ValidationError {
            path: join_path(&format!("[{index}]"), &self.path),
            ..self
        }
    }
}

/// One reason why a reader cannot read what a writer writes.
///
/// Either of them can be the new version, so the texts speak of "the reader" and "the writer".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// The rule, by the name that Avro or Confluent gives it.
    pub rule: &'static str,
    /// The field, such as `Order.customer.name`. Empty for the whole.
    pub path: String,
    /// A clause in lower case.
    pub problem: String,
    /// A sentence without its full stop.
    pub fix: String,
}

impl Display for Incompatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = if self.path.is_empty() {
            "the top"
        } else {
            &self.path
        };
        write!(
            f,
            "{} at {location}: {}. {}.",
            self.rule, self.problem, self.fix
        )
    }
}

/// Reading or hashing this many bytes of text costs one step of a [`WorkBudget`].
pub(crate) const BYTES_PER_STEP: usize = 64;

/// The steps that comparisons may still take.
#[derive(Debug)]
pub struct WorkBudget(usize);

impl Default for WorkBudget {
    fn default() -> WorkBudget {
        WorkBudget(STEPS_MAX)
    }
}

impl WorkBudget {
    /// Takes steps from the budget.
    pub fn spend(&mut self, steps: usize) -> Result<(), BudgetExceeded> {
        self.0 = self.0.checked_sub(steps).ok_or(BudgetExceeded)?;
        Ok(())
    }
}

/// A comparison has used up its budget, or goes too deep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the comparison takes more than {STEPS_MAX} steps, or goes too deep")]
pub struct BudgetExceeded;

pub(crate) fn expected_error(what: impl std::fmt::Display, value: &Value) -> ValidationError {
    ValidationError::at_path(
        "",
        format!("expected {what}, found {}", describe_value(value)),
    )
}
