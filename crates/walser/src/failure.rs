//! How a command fails: with an exit code that scripts can rely on, and a message that says what
//! was wrong, why, and what to do.

use std::process::ExitCode;

use client::{ClientError, RangeReadError};
use wire::ErrorCode;

use walser::serve::StartError;

/// The kind of a failure. Its value is the exit code of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// The reader of the output closed it, as in `| head`.
    OutputClosed = 0,
    /// The command failed.
    Failed = 1,
    /// The command line or a setting is invalid.
    Usage = 2,
    /// No broker answers.
    Unreachable = 3,
    /// The broker does not allow it.
    Denied = 4,
    /// The named thing does not exist.
    NotFound = 5,
    /// Another process listens on the address.
    AddressInUse = 6,
    /// The data directory cannot be used.
    DataDir = 7,
    /// Some records were sent before an invalid line.
    PartlySent = 8,
}

impl FailureKind {
    /// Exit codes and their meanings, in order.
    pub(crate) const EXIT_CODES: &[(u8, &str)] = &[
        (0, "success"),
        (1, "failure; the message says why"),
        (
            2,
            "the command line, the input or a setting is invalid; nothing was changed",
        ),
        (3, "no broker answers at the address"),
        (
            4,
            "the broker refuses: authentication failed, or the action is not permitted",
        ),
        (5, "the topic, group, setting or file does not exist"),
        (6, "another process listens on the address"),
        (
            7,
            "the data directory is in use, belongs to something else, or cannot be written",
        ),
        (
            8,
            "a line of the input is invalid; the message says how many records before it were sent",
        ),
    ];

    pub(crate) fn exit_codes_help() -> String {
        let lines: Vec<String> = Self::EXIT_CODES
            .iter()
            .map(|(code, meaning)| format!("  {code}  {meaning}"))
            .collect();
        format!("Exit codes:\n{}", lines.join("\n"))
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    /// One or more complete messages, one per line.
    pub(crate) messages: Vec<String>,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl Into<String>) -> Failure {
        Failure {
            kind,
            messages: vec![message.into()],
        }
    }

    pub(crate) fn failed(message: impl Into<String>) -> Failure {
        Failure::new(FailureKind::Failed, message)
    }

    pub(crate) fn usage(message: impl Into<String>) -> Failure {
        Failure::new(FailureKind::Usage, message)
    }

    pub(crate) fn not_found(message: impl Into<String>) -> Failure {
        Failure::new(FailureKind::NotFound, message)
    }

    /// Reports all invalid settings.
    pub(crate) fn invalid_settings(errors: &[broker::config::ConfigError]) -> Failure {
        let messages = errors.iter().map(ToString::to_string).collect();
        Failure {
            kind: FailureKind::Usage,
            messages,
        }
    }

    /// Merges `failures` into one, whose exit code is that of the first. Returns `Ok` if there are
    /// none.
    pub(crate) fn combine(failures: Vec<Failure>) -> Result<(), Failure> {
        let mut failures = failures.into_iter();
        let Some(mut first) = failures.next() else {
            return Ok(());
        };
        first
            .messages
            .extend(failures.flat_map(|failure| failure.messages));
        Err(first)
    }

    /// Prints each message to standard error after the label `error:`, and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        let label = if crate::output::should_use_colour(&std::io::stderr()) {
            "\u{1b}[1;31merror:\u{1b}[0m"
        } else {
            "error:"
        };
        for message in &self.messages {
            eprintln!("{label} {}", crate::output::escape_control_chars(message));
        }
        ExitCode::from(self.kind as u8)
    }
}

impl From<ClientError> for Failure {
    /// Maps an error of the Kafka client to an exit code, and adds advice to the common connection
    /// errors.
    fn from(error: ClientError) -> Failure {
        let kind = match &error {
            ClientError::Connect { .. }
            | ClientError::Resolve { .. }
            | ClientError::ConnectionLost { .. }
            | ClientError::NotKafka { .. }
            | ClientError::Tls { .. }
            | ClientError::NoToken {
                is_refused: false, ..
            }
            | ClientError::Timeout { .. } => FailureKind::Unreachable,
            ClientError::NoToken {
                is_refused: true, ..
            } => FailureKind::Denied,
            ClientError::BadAddress { .. } => FailureKind::Usage,
            _ => error.code().map_or(FailureKind::Failed, kind_of_error_code),
        };
        let message = match &error {
            ClientError::Connect { .. } => format!(
                "{error} Start one with 'walser quickstart', or name another with --bootstrap-server"
            ),
            // Walser's own admin commands travel inside an Envelope request, whose name means
            // nothing to a user.
            ClientError::Broker {
                api: "Envelope",
                subject,
                code,
                ..
            } => {
                format!(
                    "{subject} refused the command: {} ({})",
                    code.message(),
                    code.name()
                )
            }
            ClientError::NotKafka { .. } => {
                format!("{error} A broker with authentication needs --ca, and --user or --cert")
            }
            ClientError::Tls { .. } => {
                format!("{error}; check that the broker has TLS, and that --ca names its CA")
            }
            _ => error.to_string(),
        };
        Failure::new(kind, message)
    }
}

impl From<RangeReadError> for Failure {
    fn from(error: RangeReadError) -> Failure {
        match error {
            RangeReadError::Client(error) => error.into(),
            RangeReadError::Stalled { .. } => Failure::failed(error.to_string()),
        }
    }
}

/// Maps a Kafka error code to the kind of failure, which decides the exit code.
fn kind_of_error_code(code: ErrorCode) -> FailureKind {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::GroupIdNotFound
        | ErrorCode::ResourceNotFound => FailureKind::NotFound,
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::SaslAuthenticationFailed
        | ErrorCode::PolicyViolation => FailureKind::Denied,
        ErrorCode::InvalidConfig
        | ErrorCode::InvalidTopicException
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidReplicationFactor => FailureKind::Usage,
        _ => FailureKind::Failed,
    }
}

impl From<StartError> for Failure {
    /// Maps the reason why a broker did not start to an exit code.
    fn from(error: StartError) -> Failure {
        let kind = match &error {
            StartError::AddressTaken { .. } => FailureKind::AddressInUse,
            StartError::DataDir { .. } | StartError::Halted(_) => FailureKind::DataDir,
            StartError::Settings(_) => FailureKind::Usage,
            StartError::System(_) => FailureKind::Failed,
        };
        Failure::new(kind, error.to_string())
    }
}

impl From<broker::security::SetupError> for Failure {
    fn from(error: broker::security::SetupError) -> Failure {
        Failure::usage(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    /// Converts an I/O error. A broken pipe, as in `walser ... | head`, ends the command silently
    /// with exit code 0.
    fn from(error: std::io::Error) -> Failure {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Failure {
                kind: FailureKind::OutputClosed,
                messages: Vec::new(),
            },
            _ => Failure::failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_command_does_not_name_the_request_that_carries_it() {
        let failure = Failure::from(ClientError::Broker {
            api: "Envelope",
            subject: "host:9092".to_owned(),
            code: ErrorCode::ClusterAuthorizationFailed,
            message: None,
        });

        assert_eq!(failure.kind, FailureKind::Denied);
        assert!(
            failure
                .messages
                .concat()
                .starts_with("host:9092 refused the command: "),
            "{failure:?}"
        );
    }
}
