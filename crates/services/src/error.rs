//! What can go wrong for a caller ([`Error`]), and what a worker reports ([`Failure`]).

use subjects::headers::{self, HeaderBlockBuilder};

/// Why an operation has failed. For a call, the variant says whether it may have run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The call did not run: there is no worker, or no room in the mailbox.
    #[error("the call did not run: {0}")]
    NoResponders(String),
    /// No answer came in time. The call may have run.
    #[error("no answer came in time")]
    Timeout,
    /// A worker or a connection was lost during the call. It may have run.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The worker has reported a failure, or the broker has refused its answer or a declaration.
    #[error(transparent)]
    Service(Failure),
    /// The call was not sent, because the actor at this subject waits for the caller.
    #[error("the actor at {0} would wait for itself")]
    Cycle(String),
    /// The server has refused a message or a subscription, in these words.
    #[error("the server refuses: {0}")]
    Denied(String),
    /// This subject, filter, group or key is not valid.
    #[error("{0:?} is not valid here; see the rules for subjects in the guide")]
    InvalidName(String),
    /// The message was not sent, because the server would refuse it.
    #[error("the message has {bytes} bytes, and the server takes {bytes_max}")]
    TooLarge {
        /// Its payload and headers.
        bytes: usize,
        /// The server's limit.
        bytes_max: usize,
    },
    /// A value cannot be written as JSON, or a payload is not the JSON of the expected type.
    #[error("the payload does not fit its type: {0}")]
    Json(String),
    /// The subscription was read too slowly, and has lost this many messages. It goes on.
    #[error("{0} messages were dropped, because the subscription was read too slowly")]
    Lagged(u64),
    /// Nothing was sent, because the connection was down or full until the timeout.
    #[error("the connection is down or full")]
    Disconnected,
    /// Nothing was sent, because the bus is closed.
    #[error("the bus is closed")]
    Closed,
    /// The bus could not be opened.
    #[error("cannot open {address}: {reason}")]
    Open {
        /// Where it was to listen or connect.
        address: String,
        /// What went wrong there.
        reason: String,
    },
}

impl Error {
    /// Whether a repetition may succeed. It is safe only if the call cannot have run, or has an id.
    #[must_use]
    pub fn is_retriable(&self) -> bool {
        matches!(self, Error::NoResponders(_) | Error::Disconnected) || self.is_outcome_unknown()
    }

    /// Whether nobody knows if the call has run.
    #[must_use]
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::Timeout | Error::Unknown(_))
    }

    /// Fails if the NATS headers of a reply or a push report an error. The broker uses the code 503
    /// for a call that did not run, and 504 for one with an unknown outcome.
    pub(crate) fn check_headers(header_block: &[u8]) -> Result<(), Error> {
        if headers::is_no_responders(header_block) {
            return Err(Error::NoResponders(
                "Nobody subscribes to the subject.".to_owned(),
            ));
        }
        let Some(code) = headers::get(header_block, headers::ERROR_CODE) else {
            return Ok(());
        };
        let text = headers::get(header_block, headers::ERROR)
            .unwrap_or_default()
            .to_owned();
        Err(match code.parse().unwrap_or(500) {
            503 => Error::NoResponders(text),
            504 => Error::Unknown(text),
            code => Error::Service(Failure { code, text }),
        })
    }
}

/// A worker's answer that is no result. It travels as `Nats-Service-Error-Code` and
/// `Nats-Service-Error`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text} ({code})")]
pub struct Failure {
    /// A number in the manner of HTTP. 503 and 504 belong to the broker, and are sent as 500.
    pub code: u16,
    /// What went wrong. The first 1,000 characters are sent.
    pub text: String,
}

impl Failure {
    /// A failure with a code and a reason.
    pub fn new(code: u16, text: impl Into<String>) -> Failure {
        Failure {
            code,
            text: text.into(),
        }
    }

    pub(crate) fn to_headers(&self) -> HeaderBlockBuilder {
        // With 503, a caller would repeat a call that has run.
        let code = if matches!(self.code, 503 | 504) {
            500
        } else {
            self.code
        };
        let text = String::from_iter(self.text.chars().take(1_000));
        HeaderBlockBuilder::default()
            .with(headers::ERROR_CODE, code.to_string())
            .with(headers::ERROR, text)
    }
}

/// With this, `?` passes on the error of a call that a handler makes.
impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::Service(failure) => failure,
            Error::Cycle(_) => Failure::new(508, error.to_string()),
            _ => Failure::new(500, error.to_string()),
        }
    }
}
