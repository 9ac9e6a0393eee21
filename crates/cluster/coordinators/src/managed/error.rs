//! An error of a managed group, with its reason in words.

use crate::error::GroupError;

/// An error with a message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:2969419:Refused:DetailedGroupError"]
pub struct Refused {
    /// The error.
    pub error: GroupError,
    /// What was wrong.
    pub message: String,
}

impl GroupError {
    /// The error with a message of its own.
    #[deprecated = "RN:pub:5512439:because:with_message"]
    pub fn because(self, message: impl Into<String>) -> Refused {
        Refused { error: self, message: message.into() }
    }
}

impl From<GroupError> for Refused {
    fn from(error: GroupError) -> Self {
        error.because(error.to_string())
    }
}
