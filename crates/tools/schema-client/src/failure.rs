//! Why a call has failed.

use client::ClientError;
use registry::{Code, Refusal};

/// The kind of a failure, which decides how a caller reacts.
#[derive(Clone, Debug)]
pub enum RegistryFailureKind {
    /// None of the others.
    Failed,
    /// The caller has given something invalid.
    Usage,
    /// The registry does not respond.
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
#[deprecated = "RN:pub:6473946:Failure:RegistryClientError"]
pub struct Failure {
    /// Its kind.
    #[deprecated = "RN:pub:1336060:meaning:kind"]
    pub meaning: RegistryFailureKind,
    /// The messages. That of [`RegistryFailureKind::Broker`] is not among them.
    #[deprecated = "RN:pub:3159879:lines:messages"]
    pub lines: Vec<String>,
}

impl Failure {
    /// With one message.
    pub fn new(kind: RegistryFailureKind, message: impl Into<String>) -> Failure {
        Failure { meaning: kind, lines: vec![message.into()] }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Failure {
        Failure::new(RegistryFailureKind::Failed, message)
    }

    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure::new(RegistryFailureKind::Usage, message)
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        match &self.meaning {
            RegistryFailureKind::Broker(error) => error.code().is_none() && error.is_retriable(),
            other => matches!(other, RegistryFailureKind::Unreachable),
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cause = if let RegistryFailureKind::Broker(error) = &self.meaning {
            Some(error.to_string())
        } else {
            None
        };
        f.write_str(&Vec::from_iter(self.lines.iter().cloned().chain(cause)).join(": "))
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure { meaning: RegistryFailureKind::Broker(Box::new(error)), lines: Vec::new() }
    }
}

/// Whether the registry says that a subject, version, schema or setting does not exist. A plain 404 does not count: it comes from a
/// wrong URL.
pub(crate) fn is_missing(error: &Refusal) -> bool {
    [Code::NO_SUBJECT, Code::NO_VERSION, Code::NO_SCHEMA, Code::NO_LEVEL, Code::NO_MODE]
        .contains(&error.error_code)
}

impl From<Refusal> for Failure {
    fn from(error: Refusal) -> Failure {
        let kind = match error.error_code {
            _ if is_missing(&error) => RegistryFailureKind::NotFound,
            Code::SUBJECT_DELETED | Code::VERSION_DELETED => RegistryFailureKind::NotFound,
            Code::BAD_SCHEMA
            | Code::BAD_VERSION
            | Code::BAD_LEVEL
            | Code::BAD_MODE
            | Code::BAD_SUBJECT
            | Code::TOO_LARGE => RegistryFailureKind::Usage,
            code if matches!(code.status(), 401 | 403) => RegistryFailureKind::Denied,
            _ => RegistryFailureKind::Failed,
        };
        Failure::new(kind, error.message)
    }
}
