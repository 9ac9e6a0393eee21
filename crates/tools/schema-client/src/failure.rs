//! Why a call has failed.

use client::ClientError;
use registry::{RegistryErrorCode, SchemaRegistryError};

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
pub struct RegistryClientError {
    /// Its kind.
    pub kind: RegistryFailureKind,
    /// The messages. That of [`RegistryFailureKind::Broker`] is not among them.
    pub messages: Vec<String>,
}

impl RegistryClientError {
    /// With one message.
    pub fn new(kind: RegistryFailureKind, message: impl Into<String>) -> RegistryClientError {
        RegistryClientError {
            kind,
            messages: vec![message.into()],
        }
    }

    pub(crate) fn failed(message: impl Into<String>) -> RegistryClientError {
        RegistryClientError::new(RegistryFailureKind::Failed, message)
    }

    pub(crate) fn usage(message: impl Into<String>) -> RegistryClientError {
        RegistryClientError::new(RegistryFailureKind::Usage, message)
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        match &self.kind {
            RegistryFailureKind::Broker(error) => error.code().is_none() && error.is_retriable(),
            other => matches!(other, RegistryFailureKind::Unreachable),
        }
    }
}

impl std::fmt::Display for RegistryClientError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cause = if let RegistryFailureKind::Broker(error) = &self.kind {
            Some(error.to_string())
        } else {
            None
        };
        f.write_str(&Vec::from_iter(self.messages.iter().cloned().chain(cause)).join(": "))
    }
}

impl From<ClientError> for RegistryClientError {
    fn from(error: ClientError) -> RegistryClientError {
        RegistryClientError {
            kind: RegistryFailureKind::Broker(Box::new(error)),
            messages: Vec::new(),
        }
    }
}

/// Whether the registry says that a subject, version, schema or setting does not exist. A plain 404
/// does not count: it comes from a wrong URL.
pub(crate) fn is_missing(error: &SchemaRegistryError) -> bool {
    [
        RegistryErrorCode::NO_SUBJECT,
        RegistryErrorCode::NO_VERSION,
        RegistryErrorCode::NO_SCHEMA,
        RegistryErrorCode::NO_LEVEL,
        RegistryErrorCode::NO_MODE,
    ]
    .contains(&error.error_code)
}

impl From<SchemaRegistryError> for RegistryClientError {
    fn from(error: SchemaRegistryError) -> RegistryClientError {
        let kind = match error.error_code {
            _ if is_missing(&error) => RegistryFailureKind::NotFound,
            RegistryErrorCode::SUBJECT_DELETED | RegistryErrorCode::VERSION_DELETED => {
                RegistryFailureKind::NotFound
            }
            RegistryErrorCode::BAD_SCHEMA
            | RegistryErrorCode::BAD_VERSION
            | RegistryErrorCode::BAD_LEVEL
            | RegistryErrorCode::BAD_MODE
            | RegistryErrorCode::BAD_SUBJECT
            | RegistryErrorCode::TOO_LARGE => RegistryFailureKind::Usage,
            code if matches!(code.status(), 401 | 403) => RegistryFailureKind::Denied,
            _ => RegistryFailureKind::Failed,
        };
        RegistryClientError::new(kind, error.message)
    }
}
