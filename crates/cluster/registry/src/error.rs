//! Why a call fails, with the numbers of Confluent's API.

use std::fmt::{self, Display};

use serde::{Deserialize, Serialize};

/// An error's number. Its first three digits are the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated = "RN:pub:6362643:Code:RegistryErrorCode"]
pub struct Code(pub u32);

#[expect(missing_docs, reason = "the names say it")]
impl Code {
    pub const DENIED: Code = Code(40301);
    pub const NO_SUBJECT: Code = Code(40401);
    pub const NO_VERSION: Code = Code(40402);
    pub const NO_SCHEMA: Code = Code(40403);
    pub const SUBJECT_DELETED: Code = Code(40404);
    pub const SUBJECT_NOT_DELETED: Code = Code(40405);
    pub const VERSION_DELETED: Code = Code(40406);
    pub const VERSION_NOT_DELETED: Code = Code(40407);
    pub const NO_LEVEL: Code = Code(40408);
    pub const NO_MODE: Code = Code(40409);
    pub const INCOMPATIBLE: Code = Code(40901);
    pub const BAD_SCHEMA: Code = Code(42201);
    pub const BAD_VERSION: Code = Code(42202);
    pub const BAD_LEVEL: Code = Code(42203);
    pub const BAD_MODE: Code = Code(42204);
    pub const NOT_PERMITTED: Code = Code(42205);
    pub const REFERENCED: Code = Code(42206);
    pub const OTHER_ID: Code = Code(42207);
    pub const BAD_SUBJECT: Code = Code(42208);
    pub const TOO_LARGE: Code = Code(42209);
    pub const FAILED: Code = Code(50001);
    pub const TIMED_OUT: Code = Code(50002);
    pub const NO_LEADER: Code = Code(50004);
}

impl Code {
    /// The HTTP status.
    #[must_use]
    pub fn status(self) -> u16 {
        let status = if self.0 < 1000 { self.0 } else { self.0 / 100 };
        u16::try_from(status).unwrap_or(500)
    }

    /// An error with this code.
    #[deprecated = "RN:pub:3499847:because:with_message"]
    pub fn because(self, message: impl Display) -> Refusal {
        Refusal { error_code: self, message: message.to_string() }
    }

    /// Fails with this code unless a condition holds.
    #[deprecated = "RN:pub:9398500:unless:ensure"]
    pub fn unless(self, condition: bool, message: impl Display) -> Result<(), Refusal> {
        if condition { Ok(()) } else { Err(self.because(message)) }
    }
}

/// The body of an error. It has no other field, because older Java clients would fail on one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated = "RN:pub:3465900:Refusal:SchemaRegistryError"]
pub struct Refusal {
    /// For programs.
    pub error_code: Code,
    /// For people.
    pub message: String,
}

impl Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Refusal {}
