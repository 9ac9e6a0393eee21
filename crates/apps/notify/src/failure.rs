//! Why an operation on notices fails: an error of the gateway, with what an application's code may want to tell apart.

use std::fmt::Display;

use gateway::{Error, Kind};
use ledger::Refusal;
use ledger::limits::{CHANGES_PER_MINUTE_MAX, CONSENTS_MAX, CREDITS_MAX, MESSAGES_MAX};
use templates::BadField;

/// The outcome of an operation on notices.
#[deprecated = "RN:pub:1981675:Outcome:NotifyResult"]
pub type Outcome<T> = Result<T, Failure>;

/// A failure.
#[derive(Clone, Debug)]
#[deprecated = "RN:pub:8767988:Failure:NotifyError"]
pub struct Failure {
    /// Its kind, and its cause for people.
    pub error: Error,
    /// What it is, if the kind does not say that.
    pub reason: Option<Reason>,
}

/// The failures that only notices have.
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:1445783:Reason:ErrorReason"]
pub enum Reason {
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

pub(crate) fn invalid(message: impl Display) -> Failure {
    Kind::Invalid.because(message).into()
}

pub(crate) fn not_found(what: &str, name: &str) -> Failure {
    Kind::NotFound.because(format_args!("There is no {what} '{name}'.")).into()
}

impl Reason {
    pub(crate) fn into_error(self, kind: Kind, message: &str) -> Failure {
        Failure { error: kind.because(message), reason: Some(self) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure { error, reason: None }
    }
}

impl From<BadField> for Failure {
    fn from(BadField { field, message }: BadField) -> Failure {
        Failure { error: Kind::Invalid.because(message), reason: field.map(Reason::BadField) }
    }
}

impl From<Refusal> for Failure {
    fn from(error: Refusal) -> Failure {
        let with_reason = |reason: Reason, message| reason.into_error(Kind::Conflict, message);
        let plain = |kind: Kind, message: &str| Failure::from(kind.because(message));
        match error {
            Refusal::NoConsent => with_reason(
                Reason::NoConsent,
                "The user has given no consent for this, or it is used up or withdrawn.",
            ),
            Refusal::SwitchedOff => {
                with_reason(Reason::SwitchedOff, "The user has switched all notices off.")
            }
            Refusal::Banned => with_reason(Reason::Banned, "The template is banned."),
            Refusal::TooLate => {
                with_reason(Reason::TooLate, "It is too late: the message was sent.")
            }
            Refusal::KeyUsed => {
                plain(Kind::Conflict, "The idempotency key was used for another request.")
            }
            Refusal::NotGivenUp => plain(
                Kind::Conflict,
                "Only a delivery that is failed, unknown or expired can be resent.",
            ),
            Refusal::Deleted => {
                plain(Kind::NotFound, "The application or the template was deleted.")
            }
            Refusal::NoMessage => plain(Kind::NotFound, "The user has no such message."),
            Refusal::TooManyConsents => plain(
                Kind::Busy,
                &format!(
                    "A user has at most {CONSENTS_MAX} consents, each with at most {CREDITS_MAX} credits."
                ),
            ),
            Refusal::TooManyMessages => plain(
                Kind::Busy,
                &format!(
                    "The user has {MESSAGES_MAX} messages that wait or have ended within a day, which is the limit."
                ),
            ),
            Refusal::Full => plain(
                Kind::Busy,
                "The memory for notices is used up, or the application has its share of it (notify.max.state.bytes).",
            ),
            Refusal::TooFast => plain(
                Kind::Busy,
                &format!(
                    "A user makes at most {CHANGES_PER_MINUTE_MAX} changes of consent in a minute."
                ),
            ),
            Refusal::Behind => {
                plain(Kind::Unavailable, "A node has not heard of the template yet.")
            }
        }
    }
}
