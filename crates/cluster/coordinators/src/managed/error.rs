//! An error of a managed group, with its reason in words.

use crate::error::GroupError;

/// An error with a message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailedGroupError {
    /// The error.
    pub error: GroupError,
    /// What was wrong.
    pub message: String,
}

impl GroupError {
    /// The error with a message of its own.
    pub fn with_message(self, message: impl Into<String>) -> DetailedGroupError {
        DetailedGroupError {
            error: self,
            message: message.into(),
        }
    }
}

impl From<GroupError> for DetailedGroupError {
    fn from(error: GroupError) -> Self {
        error.with_message(error.to_string())
    }
}
