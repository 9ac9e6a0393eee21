//! The records of `__notify`. docs/format/notify.md describes them. They are stored by position, so
//! new variants go to the end.

use std::fmt;
use std::str::FromStr;

use ring::digest::{Context, SHA256};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The first byte of every value.
const VERSION: u8 = 1;

/// The id of a message. It follows from the user and the idempotency key, so a repeated request
/// finds its message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MessageId(pub [u8; 12]);

/// What a user has agreed to, and where channels reach the user. docs/format/notify.md calls this
/// record the head.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserProfile {
    /// The id of the application.
    pub app: u32,
    /// The master switch is off.
    pub is_disabled: bool,
    /// The email address.
    pub email: Option<String>,
    /// The id at WeChat.
    pub openid: Option<String>,
    /// Long-term consents, and one-time ones with a free credit.
    pub consents: Vec<Consent>,
    /// The remembered answers: a template's id, and whether it is accepted.
    pub saved_answers: Vec<(u32, bool)>,
}

/// A consent to a template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consent {
    /// The template's id.
    pub template: u32,
    /// Without one, it pays for messages about any item.
    pub item: Option<String>,
    /// The free credits, at least one. `None` for a long-term consent.
    pub credits: Option<u32>,
    /// When it was given.
    pub since: i64,
}

/// A change of consent in a user's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// When it happened.
    pub time: i64,
    /// The id of its request, by which a retry is recognized.
    pub request_id: u64,
    /// What happened.
    pub action: ConsentAction,
    /// The template's name, which outlasts the template.
    pub template: Option<String>,
    /// The item.
    pub item: Option<String>,
    /// Whether the answer is remembered for later prompts.
    pub is_saved: bool,
    /// Where it came from.
    pub origin: Origin,
}

/// What a user has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "openapi",
    derive(schemars::JsonSchema),
    schemars(rename = "Deed")
)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the names say it")]
pub enum ConsentAction {
    Accept,
    Reject,
    Withdraw,
    Forget,
    SwitchOn,
    SwitchOff,
}

/// Where a change of consent came from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The user's token.
    User,
    /// This principal, on the user's behalf.
    Import(String),
    /// The link in a mail.
    Mail,
    /// WeChat, which knows of no consent.
    WeChat,
}

/// A message in any state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The template's id.
    pub template: u32,
    /// The template's version.
    pub version: u32,
    /// The item that the message is about.
    pub item: Option<String>,
    /// A hash of its request, which tells a repetition from another use of the key.
    pub fingerprint: [u8; 8],
    /// When it was submitted.
    pub created: i64,
    /// When it is due.
    pub due: i64,
    /// From then on, it is not sent and no attempt begins.
    pub expires: i64,
    /// The consent to its item pays for it, not the one to any item.
    pub uses_item_consent: bool,
    /// What a tap opens.
    pub page: Option<String>,
    /// The values, in the order of the version's fields.
    pub values: Vec<String>,
    /// Its state.
    pub state: State,
    /// One for each channel.
    pub deliveries: Vec<Delivery>,
}

/// The state of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It holds a credit, and is not due yet.
    Waiting,
    /// It is in the inbox.
    Sent {
        /// When it was sent, or a little later: it is above that of every earlier message of its
        /// user.
        position: i64,
        /// The user has marked it.
        is_read: bool,
        /// The user has withdrawn its consent since, so no channel may try again.
        is_withdrawn: bool,
    },
    /// It ended at this time without being sent.
    Unsent(i64, UnsentReason),
}

/// Why a message was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnsentReason {
    /// The request with this number cancelled it.
    Cancelled(u64),
    /// The request with this number withdrew its consent.
    Withdrawn(u64),
    /// It could not be sent in time.
    Expired,
    /// The master switch was off when it fell due.
    SwitchedOff,
    /// Its template was banned when it fell due.
    Banned,
}

/// The delivery of a message through one channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The channel's name.
    pub channel: String,
    /// How far it has come.
    pub progress: DeliveryProgress,
    /// The attempts that have begun.
    pub attempts: u32,
    /// Those that have failed since it was opened or resent.
    pub failures: u32,
    /// The number of the request that began the last attempt, until its outcome is reported.
    /// Otherwise 0.
    pub ticket: u64,
    /// The times and results of the last attempts.
    pub log: Vec<(i64, String)>,
}

/// How far a delivery has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeliveryProgress {
    /// Its message is not sent yet.
    Pending,
    /// The next attempt is due at this time.
    Waiting(i64),
    /// An attempt runs. It is recorded before it begins.
    Trying {
        /// After this time, its outcome counts as lost.
        until: i64,
        /// It must not be repeated then.
        is_at_most_once: bool,
    },
    /// The other side has taken it.
    Delivered,
    /// The other side has refused it, or all retries have failed.
    Failed,
    /// The other side may have taken it, and a repetition could do harm.
    Unknown,
    /// Its message has expired.
    Expired,
    /// Its message was not sent, or the user wants no more.
    Cancelled,
}

impl DeliveryProgress {
    /// When a sender has to look at an open delivery.
    #[must_use]
    pub fn due_ms(self) -> Option<i64> {
        match self {
            DeliveryProgress::Waiting(time) | DeliveryProgress::Trying { until: time, .. } => {
                Some(time)
            }
            _ => None,
        }
    }

    /// When the outcome of a running attempt counts as lost.
    pub(crate) fn attempt_deadline(self) -> Option<i64> {
        if matches!(self, DeliveryProgress::Trying { .. }) {
            self.due_ms()
        } else {
            None
        }
    }

    /// Whether the channel has given up, so that a person may resend it.
    #[must_use]
    pub fn is_given_up(self) -> bool {
        matches!(
            self,
            DeliveryProgress::Failed | DeliveryProgress::Unknown | DeliveryProgress::Expired
        )
    }
}

impl Delivery {
    /// A delivery of a message that waits.
    #[must_use]
    pub fn pending(channel: String) -> Delivery {
        Delivery {
            channel,
            progress: DeliveryProgress::Pending,
            attempts: 0,
            failures: 0,
            ticket: 0,
            log: Vec::new(),
        }
    }
}

impl MessageId {
    /// The id of the message that a user gets for an idempotency key.
    #[must_use]
    pub fn from_idempotency_key(app: u32, user_key: &str, idempotency_key: &[u8]) -> MessageId {
        MessageId(digest(&[
            &app.to_be_bytes(),
            user_key.as_bytes(),
            idempotency_key,
        ]))
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for MessageId {
    type Err = ();

    /// Parses an id from exactly 24 hexadecimal digits.
    fn from_str(text: &str) -> Result<MessageId, ()> {
        let is_well_formed = text.len() == 24 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_well_formed {
            return Err(());
        }

        let number = u128::from_str_radix(text, 16).map_err(drop)?;
        number
            .to_be_bytes()
            .last_chunk()
            .copied()
            .map(MessageId)
            .ok_or(())
    }
}

/// The first bytes of the SHA-256 of some parts. Users choose the parts, so a weaker hash could be
/// made to collide.
#[must_use]
pub fn digest<const N: usize>(parts: &[&[u8]]) -> [u8; N] {
    let mut hash = Context::new(&SHA256);
    for part in parts {
        hash.update(&(part.len() as u32).to_be_bytes());
        hash.update(part);
    }
    let hash = hash.finish();
    std::array::from_fn(|index| hash.as_ref()[index])
}

/// The key of a user. The name of an application has no slash.
#[must_use]
pub fn user_key(app: &str, user: &str) -> String {
    format!("{app}/{user}")
}

pub(crate) fn app_of(user_key: &str) -> &str {
    user_key.split_once('/').unwrap_or_default().0
}

/// The hash that stands for a user in the list of changed inboxes.
#[must_use]
pub fn user_hash(user_key: &str) -> u64 {
    u64::from_be_bytes(digest(&[user_key.as_bytes()]))
}

/// Which part of a user a record holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecordKind {
    Head,
    History,
    Message(MessageId),
}

impl RecordKind {
    pub fn record_key(self, user_key: &str) -> Vec<u8> {
        match self {
            RecordKind::Head => [&[1], user_key.as_bytes()].concat(),
            RecordKind::History => [&[2], user_key.as_bytes()].concat(),
            RecordKind::Message(id) => [&[3], &id.0[..], user_key.as_bytes()].concat(),
        }
    }

    pub fn parse_key(key: &[u8]) -> Option<(RecordKind, &[u8])> {
        match key.split_first()? {
            (1, user) => Some((RecordKind::Head, user)),
            (2, user) => Some((RecordKind::History, user)),
            (3, rest) => rest
                .split_first_chunk()
                .map(|(id, user)| (RecordKind::Message(MessageId(*id)), user)),
            _ => None,
        }
    }
}

/// The user whom a record belongs to, given its key.
#[must_use]
pub fn user_of_record(key: &[u8]) -> Option<&[u8]> {
    Some(RecordKind::parse_key(key)?.1)
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    bytes.push(VERSION);
    postcard::serialize_with_flavor(value, bytes)
        .unwrap_or_else(|error| unreachable!("all lengths are known: {error}"))
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[VERSION])?).ok()
}
