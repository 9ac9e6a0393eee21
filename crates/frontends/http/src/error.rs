//! How a request fails: a status, a stable code, and a sentence for people.

use std::fmt::Display;

use axum::http::StatusCode;
use axum::response::Response;
use broker::error::QuorumUnavailable;
use broker::{Refusal, TopicRefusal};
use client::ClientError;
use schemars::JsonSchema;
use serde::Serialize;
use wire::ErrorCode;

use crate::exchange::json;

pub(crate) type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Code {
    Invalid,
    LoginRequired,
    LoginFailed,
    Denied,
    ForeignOrigin,
    NotFound,
    WrongMethod,
    Conflict,
    TooLarge,
    UnsupportedType,
    Busy,
    Internal,
    Unavailable,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub(crate) struct Error {
    pub code: Code,
    pub message: String,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Failure {
    error: Error,
}

impl Code {
    pub fn says(self, message: impl Display) -> Error {
        Error { code: self, message: message.to_string() }
    }

    fn status(self) -> StatusCode {
        match self {
            Code::Invalid => StatusCode::BAD_REQUEST,
            Code::LoginRequired | Code::LoginFailed => StatusCode::UNAUTHORIZED,
            Code::Denied | Code::ForeignOrigin => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::WrongMethod => StatusCode::METHOD_NOT_ALLOWED,
            Code::Conflict => StatusCode::CONFLICT,
            Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::UnsupportedType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Code::Busy => StatusCode::TOO_MANY_REQUESTS,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    /// Callers have found the topic in this node's metadata. So a node that does not know it is only behind.
    fn of(code: ErrorCode) -> Code {
        use ErrorCode as Kafka;
        match code {
            Kafka::GroupIdNotFound => Code::NotFound,
            Kafka::NonEmptyGroup | Kafka::UnknownMemberId | Kafka::RebalanceInProgress => {
                Code::Conflict
            }
            Kafka::MessageTooLarge | Kafka::RecordListTooLarge => Code::TooLarge,
            Kafka::UnknownServerError | Kafka::CorruptMessage => Code::Internal,
            code if code.is_retriable() => Code::Unavailable,
            _ => Code::Invalid,
        }
    }
}

impl Error {
    pub fn respond(self) -> Response {
        json(self.code.status(), &Failure { error: self })
    }
}

pub(crate) fn invalid(message: impl Display) -> Error {
    Code::Invalid.says(message)
}

pub(crate) fn internal(cause: impl Display) -> Error {
    Code::Internal.says(format!("The broker failed: {cause}"))
}

pub(crate) fn no_such(kind: &str, name: impl Display) -> Error {
    Code::NotFound.says(format!("There is no {kind} '{name}'."))
}

/// Turns the error code in a node's answer into an error.
pub(crate) fn check(code: i16, message: Option<&str>) -> Result<()> {
    ErrorCode::from_wire(code)
        .ok()
        .map_err(|code| Code::of(code).says(message.unwrap_or(code.message())))
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Error {
        let code = match &error {
            ClientError::UnknownTopic { .. } | ClientError::UnknownPartition { .. } => {
                Code::NotFound
            }
            ClientError::RecordTooLarge { .. } => Code::TooLarge,
            ClientError::Encode { .. } => Code::Invalid,
            other => other.code().map_or(Code::Unavailable, Code::of),
        };
        code.says(error)
    }
}

impl From<dead_letters::Error> for Error {
    fn from(error: dead_letters::Error) -> Error {
        match error {
            dead_letters::Error::Client(error) => error.into(),
            dead_letters::Error::Stuck { .. } => Code::Unavailable.says(error),
        }
    }
}

impl From<QuorumUnavailable> for Error {
    fn from(error: QuorumUnavailable) -> Error {
        Code::Unavailable.says(error)
    }
}

impl From<TopicRefusal> for Error {
    fn from(refusal: TopicRefusal) -> Error {
        let code = match &refusal {
            TopicRefusal::Declined(Refusal::TopicExists { .. })
            | TopicRefusal::DeletionDisabled => Code::Conflict,
            TopicRefusal::Declined(
                Refusal::UnknownTopic { .. } | Refusal::UnknownTopicId { .. },
            ) => Code::NotFound,
            TopicRefusal::Declined(_) | TopicRefusal::Config(_) => Code::Invalid,
            TopicRefusal::Unavailable(_) => Code::Unavailable,
        };
        code.says(refusal)
    }
}
