//! Why a call fails, with the numbers of Confluent's API.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

/// An error's number. Its first three digits are the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegistryErrorCode(pub u32);

#[expect(missing_docs, reason = "the names say it")]
impl RegistryErrorCode {
    pub const DENIED: RegistryErrorCode = RegistryErrorCode(40301);
    pub const NO_SUBJECT: RegistryErrorCode = RegistryErrorCode(40401);
    pub const NO_VERSION: RegistryErrorCode = RegistryErrorCode(40402);
    pub const NO_SCHEMA: RegistryErrorCode = RegistryErrorCode(40403);
    pub const SUBJECT_DELETED: RegistryErrorCode = RegistryErrorCode(40404);
    pub const SUBJECT_NOT_DELETED: RegistryErrorCode = RegistryErrorCode(40405);
    pub const VERSION_DELETED: RegistryErrorCode = RegistryErrorCode(40406);
    pub const VERSION_NOT_DELETED: RegistryErrorCode = RegistryErrorCode(40407);
    pub const NO_LEVEL: RegistryErrorCode = RegistryErrorCode(40408);
    pub const NO_MODE: RegistryErrorCode = RegistryErrorCode(40409);
    pub const INCOMPATIBLE: RegistryErrorCode = RegistryErrorCode(40901);
    pub const BAD_SCHEMA: RegistryErrorCode = RegistryErrorCode(42201);
    pub const BAD_VERSION: RegistryErrorCode = RegistryErrorCode(42202);
    pub const BAD_LEVEL: RegistryErrorCode = RegistryErrorCode(42203);
    pub const BAD_MODE: RegistryErrorCode = RegistryErrorCode(42204);
    pub const NOT_PERMITTED: RegistryErrorCode = RegistryErrorCode(42205);
    pub const REFERENCED: RegistryErrorCode = RegistryErrorCode(42206);
    pub const OTHER_ID: RegistryErrorCode = RegistryErrorCode(42207);
    pub const BAD_SUBJECT: RegistryErrorCode = RegistryErrorCode(42208);
    pub const TOO_LARGE: RegistryErrorCode = RegistryErrorCode(42209);
    pub const FAILED: RegistryErrorCode = RegistryErrorCode(50001);
    pub const TIMED_OUT: RegistryErrorCode = RegistryErrorCode(50002);
    pub const NO_LEADER: RegistryErrorCode = RegistryErrorCode(50004);
}

impl RegistryErrorCode {
    /// The HTTP status.
    #[must_use]
    pub fn status(self) -> u16 {
        let status = if self.0 < 1000 { self.0 } else { self.0 / 100 };
        u16::try_from(status).unwrap_or(500)
    }

    /// An error with this code.
    pub fn with_message(self, message: impl Display) -> SchemaRegistryError {
        SchemaRegistryError {
            error_code: self,
            message: message.to_string(),
        }
    }

    /// Fails with this code unless a condition holds.
    pub fn ensure(self, condition: bool, message: impl Display) -> Result<(), SchemaRegistryError> {
        if condition {
            Ok(())
        } else {
            Err(self.with_message(message))
        }
    }
}

/// The body of an error. It has no other field, because older Java clients would fail on one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaRegistryError {
    /// For programs.
    pub error_code: RegistryErrorCode,
    /// For people.
    pub message: String,
}

impl Display for SchemaRegistryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SchemaRegistryError {}
