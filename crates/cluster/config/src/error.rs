//! Errors in settings. Each message says what is wrong, where, and what to do.

use std::fmt;

use super::key::Scope;
use super::source::Source;

/// The file, variable or flag that gave an invalid setting, as the prefix of an error message.
/// Empty for values that came over the network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorLocation(Option<Source>);

impl ErrorLocation {
    /// The location to name in an error about a value from `source`. Defaults and dynamic configs
    /// have none.
    pub(crate) fn from_source(source: Source) -> ErrorLocation {
        match source {
            Source::File(..) | Source::Environment(_) | Source::Flag(_) => {
                ErrorLocation(Some(source))
            }
            Source::Default
            | Source::DynamicDefaultBroker
            | Source::DynamicBroker
            | Source::DynamicTopic
            | Source::DynamicGroup => ErrorLocation(None),
        }
    }
}

impl fmt::Display for ErrorLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Some(source) => write!(f, "{source}: "),
            None => Ok(()),
        }
    }
}

/// A setting that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// There is no such key.
    #[error("{at}there is no {} setting '{name}'{}", .scope.name(), advice(*.nearest, *.other_scope))]
    Unknown {
        /// Where keys were looked for.
        scope: Scope,
        /// The name that was given.
        name: String,
        /// The key that was probably meant.
        nearest: Option<&'static str>,
        /// Another scope that has a key of this name.
        other_scope: Option<Scope>,
        /// Where it was given.
        at: ErrorLocation,
    },
    /// Kafka has the key, and it would change nothing here.
    #[error("{at}'{name}' is a {} setting of Kafka that has no effect in Walser", .scope.name())]
    Unsupported {
        /// Where keys were looked for.
        scope: Scope,
        /// The name that was given.
        name: String,
        /// Where it was given.
        at: ErrorLocation,
    },
    /// The value is not one the key takes.
    #[error("{at}{key} cannot be '{value}': it takes {expected}")]
    Value {
        /// The key.
        key: &'static str,
        /// What was given.
        value: String,
        /// What the key takes, in words.
        expected: String,
        /// Where it was given.
        at: ErrorLocation,
    },
    /// Two values contradict each other, or Walser cannot do what a value asks for.
    #[error("{at}{problem}; {fix}")]
    Conflict {
        /// What is wrong.
        problem: String,
        /// What to do.
        fix: String,
        /// Where the value was given.
        at: ErrorLocation,
    },
    /// A line or file that cannot be parsed.
    #[error("{at}{problem}")]
    Syntax {
        /// What is wrong with it.
        problem: String,
        /// Where.
        at: ErrorLocation,
    },
    /// A running broker cannot change the key.
    #[error(
        "{key} takes effect only when the broker starts: set it in the configuration file and restart"
    )]
    NeedsRestart {
        /// The key.
        key: &'static str,
    },
}

/// The advice that ends the message about an unknown setting: its right scope, a similar name, or
/// how to list all settings.
fn advice(nearest: Option<&str>, other_scope: Option<Scope>) -> String {
    match (nearest, other_scope) {
        (_, Some(Scope::Topic)) => {
            "; it is a topic setting: give it with 'walser topic create --config' or 'walser topic alter'"
                .to_owned()
        }
        (_, Some(Scope::Group)) => "; it is a group setting: give it with 'kafka-configs.sh --group'".to_owned(),
(_, Some(Scope::Broker)) => {
            "; it is a broker setting: give it to 'walser start'".to_owned()
        }
        (Some(key), _) => format!("; did you mean '{key}'?"),
        (None, _) => "; 'walser config list' shows all settings".to_owned(),
    }
}
