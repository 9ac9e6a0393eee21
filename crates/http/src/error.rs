//! How a request fails: a status, a stable code, and a sentence for people.

use std::fmt::Display;

use axum::http::StatusCode;
use axum::response::Response;
use gateway::Kind;
use schemars::JsonSchema;
use serde::Serialize;

use crate::response::json;

/// The outcome of a handler.
pub type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "a comment would enter the OpenAPI document")]
pub enum Code {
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
    TimedOut,
    ServiceFailed,
    BadField,
    NoConsent,
    SwitchedOff,
    Banned,
    TooLate,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[expect(missing_docs, reason = "a comment would enter the OpenAPI document")]
pub struct Error {
    pub code: Code,
    pub message: String,
    /// The field of a template that is refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Failure {
    error: Error,
}

impl Code {
    /// Builds an error with this code. Logs and counts it as a rejected request if a limit caused
    /// it.
    pub fn with_message(self, message: impl Display) -> Error {
        if matches!(self, Code::TooLarge | Code::Busy) {
            broker::refusals::record_limit_hit("http", &message);
        }
        Error {
            code: self,
            message: message.to_string(),
            field: None,
        }
    }

    /// The HTTP status of an error with this code.
    pub fn status(self) -> StatusCode {
        match self {
            Code::Invalid | Code::BadField => StatusCode::BAD_REQUEST,
            Code::LoginRequired | Code::LoginFailed => StatusCode::UNAUTHORIZED,
            Code::Denied | Code::ForeignOrigin => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::WrongMethod => StatusCode::METHOD_NOT_ALLOWED,
            Code::Conflict | Code::NoConsent | Code::SwitchedOff | Code::Banned | Code::TooLate => {
                StatusCode::CONFLICT
            }
            Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::UnsupportedType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Code::Busy => StatusCode::TOO_MANY_REQUESTS,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::TimedOut => StatusCode::GATEWAY_TIMEOUT,
            Code::ServiceFailed => StatusCode::BAD_GATEWAY,
        }
    }
}

impl Error {
    /// The response for the client.
    pub fn respond(self) -> Response {
        json(self.code.status(), &Failure { error: self })
    }
}

/// The error for a malformed request.
pub fn invalid(message: impl Display) -> Error {
    Code::Invalid.with_message(message)
}

/// The error for a failure of the broker.
pub fn internal(cause: impl Display) -> Error {
    Code::Internal.with_message(format!("The broker failed: {cause}"))
}

/// The error for something that does not exist, such as a topic.
pub fn no_such(kind: &str, name: impl Display) -> Error {
    Code::NotFound.with_message(format!("There is no {kind} '{name}'."))
}

impl From<gateway::Error> for Error {
    /// Maps an error of the protocol-independent gateway to the HTTP API's code, and keeps its
    /// message.
    fn from(gateway::Error { kind, message }: gateway::Error) -> Error {
        let code = match kind {
            Kind::Invalid | Kind::BadTime | Kind::BadGroup | Kind::BadFilter | Kind::OutOfRange => {
                Code::Invalid
            }
            Kind::Conflict | Kind::Ended | Kind::NotHeld | Kind::OutOfSequence => Code::Conflict,
            Kind::Denied => Code::Denied,
            Kind::NotFound | Kind::NoTopic | Kind::NoOffset => Code::NotFound,
            Kind::TooLarge => Code::TooLarge,
            Kind::Busy => Code::Busy,
            Kind::Unsupported | Kind::Failed => Code::Internal,
            Kind::Unavailable | Kind::TimedOut => Code::Unavailable,
        };
        code.with_message(message)
    }
}
