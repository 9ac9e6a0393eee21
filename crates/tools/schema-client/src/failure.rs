//! Why a call has failed.

use client::ClientError;
use registry::{Code, Refusal};

/// What a caller has to know to react.
#[derive(Clone, Debug)]
pub enum Meaning {
    /// None of the others.
    Failed,
    /// The caller has given something invalid.
    Usage,
    /// The registry does not answer.
    Unreachable,
    /// It does not allow the call.
    Denied,
    /// It has no such subject, version, schema or setting.
    NotFound,
    /// The cluster of the registry cannot be used.
    Broker(Box<ClientError>),
}

/// A failure, with one or more whole messages.
#[derive(Clone, Debug)]
pub struct Failure {
    /// Its kind.
    pub meaning: Meaning,
    /// The messages. That of [`Meaning::Broker`] is not among them.
    pub lines: Vec<String>,
}

impl Failure {
    /// With one message.
    pub fn new(meaning: Meaning, line: impl Into<String>) -> Failure {
        Failure { meaning, lines: vec![line.into()] }
    }

    pub(crate) fn failed(line: impl Into<String>) -> Failure {
        Failure::new(Meaning::Failed, line)
    }

    pub(crate) fn usage(line: impl Into<String>) -> Failure {
        Failure::new(Meaning::Usage, line)
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        match &self.meaning {
            Meaning::Broker(error) => error.code().is_none() && error.is_retriable(),
            other => matches!(other, Meaning::Unreachable),
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cause =
            if let Meaning::Broker(error) = &self.meaning { Some(error.to_string()) } else { None };
        f.write_str(&Vec::from_iter(self.lines.iter().cloned().chain(cause)).join(": "))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure { meaning: Meaning::Broker(Box::new(error)), lines: Vec::new() }
    }
}

/// A plain 404 does not count: it comes from a wrong URL.
pub(crate) fn is_missing(refusal: &Refusal) -> bool {
    [Code::NO_SUBJECT, Code::NO_VERSION, Code::NO_SCHEMA, Code::NO_LEVEL, Code::NO_MODE]
        .contains(&refusal.error_code)
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let meaning = match refusal.error_code {
            _ if is_missing(&refusal) => Meaning::NotFound,
            Code::SUBJECT_DELETED | Code::VERSION_DELETED => Meaning::NotFound,
            Code::BAD_SCHEMA
            | Code::BAD_VERSION
            | Code::BAD_LEVEL
            | Code::BAD_MODE
            | Code::BAD_SUBJECT
            | Code::TOO_LARGE => Meaning::Usage,
            code if matches!(code.status(), 401 | 403) => Meaning::Denied,
            _ => Meaning::Failed,
        };
        Failure::new(meaning, refusal.message)
    }
}
