//! How a command fails: with an exit code that scripts can rely on, and a message that says what
//! was wrong, why, and what to do.

use std::io::IsTerminal;
use std::process::ExitCode;

use client::ClientError;
use wire::ErrorCode;

use walser::serve::StartError;

/// The meaning of each exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitMeaning {
    /// The reader of the output closed it, as in `| head`.
    Done = 0,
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
    AddressTaken = 6,
    /// The data directory cannot be used.
    DataDir = 7,
    /// Some records were sent before an invalid line.
    PartlySent = 8,
}

impl ExitMeaning {
    /// Exit codes and their meanings, in order.
    pub(crate) const TABLE: &[(u8, &str)] = &[
        (0, "success"),
        (1, "failure; the message says why"),
        (2, "the command line, the input or a setting is invalid; nothing was changed"),
        (3, "no broker answers at the address"),
        (4, "the broker refuses: authentication failed, or the action is not permitted"),
        (5, "the topic, group, setting or file does not exist"),
        (6, "another process listens on the address"),
        (7, "the data directory is in use, belongs to something else, or cannot be written"),
        (
            8,
            "a line of the input is invalid; the message says how many records before it were sent",
        ),
    ];

    pub(crate) fn help() -> String {
        let lines: Vec<String> =
            Self::TABLE.iter().map(|(code, meaning)| format!("  {code}  {meaning}")).collect();
        format!("Exit codes:\n{}", lines.join("\n"))
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) meaning: ExitMeaning,
    /// One or more complete messages, one per line.
    pub(crate) lines: Vec<String>,
}

impl Failure {
    pub(crate) fn new(meaning: ExitMeaning, line: impl Into<String>) -> Failure {
        Failure { meaning, lines: vec![line.into()] }
    }

    pub(crate) fn failed(line: impl Into<String>) -> Failure {
        Failure::new(ExitMeaning::Failed, line)
    }

    pub(crate) fn usage(line: impl Into<String>) -> Failure {
        Failure::new(ExitMeaning::Usage, line)
    }

    pub(crate) fn not_found(line: impl Into<String>) -> Failure {
        Failure::new(ExitMeaning::NotFound, line)
    }

    /// Reports all invalid settings.
    pub(crate) fn settings(errors: &[broker::config::ConfigError]) -> Failure {
        let lines = errors.iter().map(ToString::to_string).collect();
        Failure { meaning: ExitMeaning::Usage, lines }
    }

    /// Combines several failures. The first one decides the exit code.
    pub(crate) fn all(failures: Vec<Failure>) -> Result<(), Failure> {
        let mut failures = failures.into_iter();
        let Some(mut first) = failures.next() else { return Ok(()) };
        first.lines.extend(failures.flat_map(|failure| failure.lines));
        Err(first)
    }

    /// Prints the messages and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        let mark = if crate::output::has_colour(std::io::stderr().is_terminal()) {
            "\u{1b}[1;31merror:\u{1b}[0m"
        } else {
            "error:"
        };
        for line in &self.lines {
            eprintln!("{mark} {}", crate::output::harmless(line));
        }
        ExitCode::from(self.meaning as u8)
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let meaning = match &error {
            ClientError::Connect { .. }
            | ClientError::Resolve { .. }
            | ClientError::ConnectionLost { .. }
            | ClientError::NotKafka { .. }
            | ClientError::Tls { .. }
            | ClientError::NoToken { is_refused: false, .. }
            | ClientError::Timeout { .. } => ExitMeaning::Unreachable,
            ClientError::NoToken { is_refused: true, .. } => ExitMeaning::Denied,
            ClientError::BadAddress { .. } => ExitMeaning::Usage,
            _ => error.code().map_or(ExitMeaning::Failed, meaning_of),
        };
        let line = match &error {
            ClientError::Connect { .. } => format!(
                "{error} Start one with 'walser quickstart', or name another with --bootstrap-server"
            ),
            // The request that carries Walser's own commands means nothing to a user.
            ClientError::Broker { api: "Envelope", subject, code, .. } => {
                format!("{subject} refused the command: {} ({})", code.message(), code.name())
            }
            ClientError::NotKafka { .. } => {
                format!("{error} A broker with authentication needs --ca, and --user or --cert")
            }
            ClientError::Tls { .. } => {
                format!("{error}; check that the broker has TLS, and that --ca names its CA")
            }
            _ => error.to_string(),
        };
        Failure::new(meaning, line)
    }
}

/// The exit code for an error code from a broker.
fn meaning_of(code: ErrorCode) -> ExitMeaning {
    match code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::UnknownTopicId
        | ErrorCode::GroupIdNotFound
        | ErrorCode::ResourceNotFound => ExitMeaning::NotFound,
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed
        | ErrorCode::SaslAuthenticationFailed
        | ErrorCode::PolicyViolation => ExitMeaning::Denied,
        ErrorCode::InvalidConfig
        | ErrorCode::InvalidTopicException
        | ErrorCode::InvalidPartitions
        | ErrorCode::InvalidReplicationFactor => ExitMeaning::Usage,
        _ => ExitMeaning::Failed,
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Failure {
        let meaning = match &error {
            StartError::AddressTaken { .. } => ExitMeaning::AddressTaken,
            StartError::DataDir { .. } | StartError::Halted(_) => ExitMeaning::DataDir,
            StartError::Settings(_) => ExitMeaning::Usage,
            StartError::System(_) => ExitMeaning::Failed,
        };
        Failure::new(meaning, error.to_string())
    }
}

impl From<broker::security::SetupError> for Failure {
    fn from(error: broker::security::SetupError) -> Failure {
        Failure::usage(error.to_string())
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Failure {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => {
                Failure { meaning: ExitMeaning::Done, lines: Vec::new() }
            }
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

        assert_eq!(failure.meaning, ExitMeaning::Denied);
        assert!(
            failure.lines.concat().starts_with("host:9092 refused the command: "),
            "{failure:?}"
        );
    }
}
