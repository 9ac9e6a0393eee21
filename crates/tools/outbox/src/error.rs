//! The errors of the outbox. None of them shows a password.

use std::error::Error as _;
use std::io;

use client::ClientError;
use thiserror::Error;
use tokio_postgres::error::SqlState;

/// Why a command or the relay has failed.
#[derive(Debug, Error)]
pub enum OutboxError {
    /// The URL, a name or an option cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// No connection could be opened, or it broke.
    #[error("cannot reach PostgreSQL: {0}")]
    Unreachable(String),
    /// PostgreSQL rejects the credentials, or the role lacks a privilege.
    #[error("PostgreSQL does not allow it: {0}")]
    Denied(String),
    /// The tables of the relay are missing.
    #[error("{0}; run 'walser outbox init' with the same --schema and --table")]
    NotSetUp(String),
    /// The database, the schema or a row is missing.
    #[error("{0}")]
    NotFound(String),
    /// PostgreSQL rejects a statement.
    #[error("PostgreSQL says: {0}")]
    StatementFailed(String),
    /// Another relay or a command has changed the queue while this relay was publishing.
    #[error("another program has changed the queue")]
    Fenced,
    /// The broker fails.
    #[error(transparent)]
    Broker(#[from] ClientError),
}

impl OutboxError {
    /// Whether a later attempt can succeed without an operator's help.
    pub(crate) fn is_retriable(&self) -> bool {
        match self {
            OutboxError::Unreachable(_) | OutboxError::Fenced => true,
            OutboxError::Broker(error) => {
                error.is_retriable() || matches!(error, ClientError::Resolve { .. })
            }
            OutboxError::Invalid(_)
            | OutboxError::Denied(_)
            | OutboxError::NotSetUp(_)
            | OutboxError::NotFound(_)
            | OutboxError::StatementFailed(_) => false,
        }
    }
}

impl From<tokio_postgres::Error> for OutboxError {
    /// Classifies a driver error by its cause or its SQLSTATE, so that the relay knows whether to
    /// retry, and adds advice for the operator.
    fn from(error: tokio_postgres::Error) -> OutboxError {
        let Some(db_error) = error.as_db_error() else {
            let cause = error.source();
            let text = cause.map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
            let io_error = cause.and_then(|cause| cause.downcast_ref::<io::Error>());
            return match io_error.map(io::Error::kind) {
                // `InvalidData` is a failed TLS handshake. The error for a wrong host name already
                // says what to do.
                Some(io::ErrorKind::InvalidData) if text.contains("subjectAltName") => {
                    OutboxError::Invalid(text)
                }
                Some(io::ErrorKind::InvalidData) => OutboxError::Invalid(format!(
                    "{text}; ?sslrootcert=FILE names the server's CA, or its self-signed certificate"
                )),
                Some(_) => OutboxError::Unreachable(text),
                None if error.is_closed() => OutboxError::Unreachable(text),
                None if text.ends_with("password missing") => {
                    OutboxError::Denied("it asks for a password; set PGPASSWORD".to_owned())
                }
                None if text.ends_with("does not support TLS") => OutboxError::Invalid(
                    "PostgreSQL offers no TLS; add ?sslmode=disable to go on without".to_owned(),
                ),
                None => OutboxError::Invalid(format!("cannot use PostgreSQL: {text}")),
            };
        };

        let text = db_error.message().to_owned();
        let code = db_error.code();
        match code.code().get(..2) {
            _ if *code == SqlState::INSUFFICIENT_PRIVILEGE => OutboxError::Denied(text),
            _ if *code == SqlState::UNDEFINED_TABLE => OutboxError::NotSetUp(text),
            _ if *code == SqlState::LOCK_NOT_AVAILABLE => OutboxError::StatementFailed(
                "an open transaction holds the table; nothing was changed".to_owned(),
            ),
            // The SQLSTATE classes for an unknown database or schema, and for failed
            // authentication.
            Some("3D" | "3F") => OutboxError::NotFound(text),
            Some("28") => OutboxError::Denied(text),
            // PgBouncer gives all its errors this code.
            _ if *code == SqlState::PROTOCOL_VIOLATION => classify_pooler_error(text),
            // The connection, the resources, or a start or stop of the server.
            Some("08" | "53" | "57") => OutboxError::Unreachable(text),
            _ => OutboxError::StatementFailed(text),
        }
    }
}

/// Classifies an error of PgBouncer by its text.
fn classify_pooler_error(text: String) -> OutboxError {
    let has_any = |phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
    if has_any(&[
        "authentication failed",
        "no such user",
        "login rejected",
        "no authentication method",
    ]) {
        OutboxError::Denied(text)
    } else if has_any(&["no such database"]) {
        OutboxError::NotFound(text)
    } else {
        OutboxError::Unreachable(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_login_at_a_pooler_is_not_repeated() {
        for text in [
            "SASL authentication failed",
            "password authentication failed",
            "no such database: shop",
        ] {
            assert!(
                !classify_pooler_error(text.to_owned()).is_retriable(),
                "{text}"
            );
        }
        for text in [
            "query_wait_timeout",
            "server conn crashed?",
            "no more connections allowed (max_client_conn)",
        ] {
            assert!(
                classify_pooler_error(text.to_owned()).is_retriable(),
                "{text}"
            );
        }
    }
}
