//! Why an operation on notices fails: an error of the gateway, with what an application's code may
//! want to tell apart.

use std::fmt::Display;

use gateway::{Error, Kind};
use ledger::LedgerError;
use ledger::limits::{CHANGES_PER_MINUTE_MAX, CONSENTS_MAX, CREDITS_MAX, MESSAGES_MAX};
use templates::FieldError;

/// The outcome of an operation on notices.
pub type NotifyResult<T> = Result<T, NotifyError>;

/// A failure.
#[derive(Clone, Debug)]
pub struct NotifyError {
    /// Its kind, and its cause for people.
    pub error: Error,
    /// What it is, if the kind does not say that.
    pub reason: Option<ErrorReason>,
}

/// The failures that only notices have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErrorReason {
    /// The user has no credit and no long-term consent.
    NoConsent,
    /// The user's master switch is off.
    SwitchedOff,
    /// The template is banned.
    Banned,
    /// The message was sent.
    TooLate,
    /// This field is invalid.
    BadField(String),
    /// A token is wrong or has ended.
    BadToken,
}

pub(crate) fn invalid(message: impl Display) -> NotifyError {
    Kind::Invalid.error(message).into()
}

pub(crate) fn not_found(what: &str, name: &str) -> NotifyError {
    Kind::NotFound
        .error(format_args!("There is no {what} '{name}'."))
        .into()
}

impl ErrorReason {
    pub(crate) fn into_error(self, kind: Kind, message: &str) -> NotifyError {
        NotifyError {
            error: kind.error(message),
            reason: Some(self),
        }
    }
}

impl From<Error> for NotifyError {
    fn from(error: Error) -> NotifyError {
        NotifyError {
            error,
            reason: None,
        }
    }
}

impl From<FieldError> for NotifyError {
    fn from(FieldError { field, message }: FieldError) -> NotifyError {
        NotifyError {
            error: Kind::Invalid.error(message),
            reason: field.map(ErrorReason::BadField),
        }
    }
}

impl From<LedgerError> for NotifyError {
    fn from(error: LedgerError) -> NotifyError {
        let with_reason = |reason: ErrorReason, message| reason.into_error(Kind::Conflict, message);
        let plain = |kind: Kind, message: &str| NotifyError::from(kind.error(message));
        match error {
            LedgerError::NoConsent => with_reason(
                ErrorReason::NoConsent,
                "The user has given no consent for this, or it is used up or withdrawn.",
            ),
            LedgerError::SwitchedOff => with_reason(
                ErrorReason::SwitchedOff,
                "The user has switched all notices off.",
            ),
            LedgerError::Banned => with_reason(ErrorReason::Banned, "The template is banned."),
            LedgerError::TooLate => with_reason(
                ErrorReason::TooLate,
                "It is too late: the message was sent.",
            ),
            LedgerError::IdempotencyKeyReused => plain(
                Kind::Conflict,
                "The idempotency key was used for another request.",
            ),
            LedgerError::NoFailedDelivery => plain(
                Kind::Conflict,
                "Only a delivery that is failed, unknown or expired can be resent.",
            ),
            LedgerError::Deleted => plain(
                Kind::NotFound,
                "The application or the template was deleted.",
            ),
            LedgerError::NoMessage => plain(Kind::NotFound, "The user has no such message."),
            LedgerError::TooManyConsents => plain(
                Kind::Busy,
                &format!(
                    "A user has at most {CONSENTS_MAX} consents, each with at most {CREDITS_MAX} credits."
                ),
            ),
            LedgerError::TooManyMessages => plain(
                Kind::Busy,
                &format!(
                    "The user has {MESSAGES_MAX} messages that wait or have ended within a day, which is the limit."
                ),
            ),
            LedgerError::MemoryFull => plain(
                Kind::Busy,
                "The memory for notices is used up, or the application has its share of it (notify.max.state.bytes).",
            ),
            LedgerError::RateLimited => plain(
                Kind::Busy,
                &format!(
                    "A user makes at most {CHANGES_PER_MINUTE_MAX} changes of consent in a minute."
                ),
            ),
            LedgerError::StaleMetadata => plain(
                Kind::Unavailable,
                "A node has not heard of the template yet.",
            ),
        }
    }
}
