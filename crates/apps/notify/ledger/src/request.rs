//! The requests to a ledger, and its replies. Both travel between nodes by position, so new
//! variants go to the end.

use serde::{Deserialize, Serialize};

use crate::stored::{HistoryEntry, Message, MessageId, Origin, UserProfile};
use crate::user_state::NotifyStats;

/// A request. The caller's permissions and the input are checked before it exists.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// About one user.
    User {
        /// The id of the application.
        app: u32,
        /// The user's key.
        key: String,
        /// Identifies the request: each repetition has this number, and no other request has.
        request_id: u64,
        /// What to do.
        operation: UserOperation,
    },
    /// One step through the users of an application, in the order of their keys.
    Scan {
        /// The id and the name of the application.
        app: (u32, String),
        /// The first key to look at. Empty at the start.
        from: String,
        /// What to do for each user.
        scan: Scan,
    },
    /// The stats of each application.
    Stats,
    /// The inboxes that have changed since a cursor.
    InboxChanges(Option<ChangeCursor>),
    /// Begins attempts that are due.
    BeginAttempts(AttemptOptions),
}

/// What to do for one user.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum UserOperation {
    /// Records the answers to a prompt.
    RecordAnswers(Answers),
    /// Withdraws the consents to a template: that to an item, that without one if the item is
    /// empty, or all.
    Withdraw(u32, Option<String>, Origin),
    /// Forgets the remembered answer to a template.
    ForgetAnswer(u32),
    /// Turns the master switch on or off.
    SetEnabled(bool),
    /// Sets the address for mail, and the id at WeChat.
    SetContact(Option<String>, Option<String>),
    /// Submits a message.
    Send(NewMessage),
    /// Cancels waiting messages.
    Cancel(Cancellation),
    /// Cancels one.
    CancelOne(MessageId),
    /// Marks notices as read: these, and all up to a position.
    MarkRead(Vec<MessageId>, i64),
    /// Opens a delivery again, given its channel.
    Resend(MessageId, String),
    /// Records the outcome of an attempt.
    Report(AttemptReport),
    /// Deletes everything.
    Erase,
    /// Changes nothing.
    Read(ReadSelection),
}

/// What to read of one user.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum ReadSelection {
    /// Everything.
    All,
    /// The profile, and the waiting messages without their values.
    ProfileAndWaiting,
    /// The profile.
    Profile,
    /// One message.
    Message(MessageId),
    /// So many notices before a position, the newest first.
    InboxBefore(i64, usize),
    /// So many notices after a position, the oldest first.
    InboxAfter(i64, usize),
}

/// What to do for the users of an application.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Scan {
    /// Submits a message for each who has a consent to its template and its item.
    Broadcast(NewMessage),
    /// Cancels waiting messages, under the id of a request.
    Cancel(Cancellation, u64),
    /// Lists so many users.
    Users(usize),
    /// Lists messages.
    Messages {
        /// Which.
        filter: Option<Filter>,
        /// How many of the first user's were listed before.
        skip: usize,
        /// How many at most.
        limit: usize,
    },
}

/// Which messages a list has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "openapi",
    derive(schemars::JsonSchema),
    schemars(rename = "MessageFilter")
)]
#[serde(rename_all = "snake_case")]
#[expect(
    missing_docs,
    reason = "the first five are the states of a message, and the others are about its deliveries"
)]
pub enum Filter {
    Waiting,
    Sent,
    Cancelled,
    Expired,
    Dropped,
    Failed,
    Retrying,
}

/// A user's answers to a prompt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Answers {
    /// Each template, and whether it is accepted.
    pub templates: Vec<(u32, bool)>,
    /// What the user subscribes to.
    pub item: Option<String>,
    /// Whether the answers are remembered for later prompts.
    pub are_saved: bool,
    /// Who reports them.
    pub origin: Origin,
}

/// A message to submit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NewMessage {
    /// Its idempotency key.
    pub idempotency_key: Vec<u8>,
    /// The message, in the state `Waiting`.
    pub message: Message,
}

/// Which messages to cancel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cancellation {
    /// Their template.
    pub template: u32,
    /// Their item. `None` stands for any, and the empty text for those that a consent without an
    /// item pays for.
    pub item: Option<String>,
}

/// The options with which the sender of a channel begins attempts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AttemptOptions {
    /// Its name.
    pub channel: String,
    /// How many attempts may begin now.
    pub count: usize,
    /// The time for an attempt and its report.
    pub lease_ms: i64,
    /// How often a delivery may fail and go on.
    pub retries: usize,
    /// An attempt without an outcome is not repeated, and each user gets one attempt at a time.
    pub is_at_most_once: bool,
    /// A number that no other request has, and not 0. Two leaders can both begin a first attempt,
    /// of which one is lost with its log.
    pub ticket: u64,
}

/// An attempt that has been recorded, and is now to be made.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DeliveryAttempt {
    /// The id of the application.
    pub app: u32,
    /// The user's key.
    pub key: String,
    /// The user's address for mail, and id at WeChat.
    pub contact: (Option<String>, Option<String>),
    /// The message's id.
    pub id: MessageId,
    /// The message. Its delivery counts this attempt.
    pub message: Message,
}

/// The outcome of an attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AttemptReport {
    /// The message.
    pub id: MessageId,
    /// The channel.
    pub channel: String,
    /// The ticket in the [`AttemptOptions`] that began the attempt.
    pub ticket: u64,
    /// What follows.
    pub verdict: Verdict,
    /// A line for the log.
    pub result: String,
}

/// What follows from an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// The attempt has succeeded.
    Delivered,
    /// Another attempt is due after so many milliseconds.
    Retry(i64),
    /// The attempt has failed, and no other follows.
    Failed,
    /// The attempt may have succeeded, and no other follows.
    Unknown,
    /// The other side knows of no consent, so ours are void. Messages that are paid for stay.
    NoConsent,
    /// The attempt was not made, so it does not count.
    Untried,
}

/// A position in a ledger's list of changes: a number that identifies this instance of the ledger,
/// and the count of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor(pub u64, pub u64);

/// What a step has done to messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageCounts {
    /// Submitted, or cancelled.
    pub applied: u64,
    /// Submitted before, or already sent.
    pub already_sent: u64,
    /// Rejected.
    pub rejected: u64,
}

impl std::ops::AddAssign for MessageCounts {
    fn add_assign(&mut self, other: MessageCounts) {
        self.applied += other.applied;
        self.already_sent += other.already_sent;
        self.rejected += other.rejected;
    }
}

/// A user in a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "openapi",
    derive(schemars::JsonSchema),
    schemars(rename = "NotifyUser")
)]
pub struct Summary {
    /// The user's id.
    pub user: String,
    /// The master switch.
    pub enabled: bool,
    /// Long-term consents, and one-time ones with a free credit.
    pub consents: usize,
    /// Messages that are not due yet.
    pub waiting: usize,
    /// Unread notifications.
    pub unread: usize,
}

/// A reply.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The request is carried out.
    Done,
    /// Whether each template is accepted.
    Accepted(Vec<bool>),
    /// A message, and whether this request has made it.
    Message(MessageId, Box<Message>, bool),
    /// What a step has done, and the key at which a scan goes on.
    Counts(MessageCounts, Option<String>),
    /// What was asked for of a user.
    User {
        /// `None` if nothing is stored.
        profile: Option<Box<UserProfile>>,
        /// The changes of consent, the oldest first.
        history: Vec<HistoryEntry>,
        /// Some messages.
        messages: Vec<(MessageId, Message)>,
        /// The notices that are not read.
        unread: usize,
        /// Further notices would have been in the page.
        has_more: bool,
    },
    /// Some users, and the key at which the list goes on.
    Users(Vec<Summary>, Option<String>),
    /// Some messages with their users' keys, and the key and the count of its messages at which the
    /// list goes on.
    Messages(Vec<(String, MessageId, Message)>, Option<(String, usize)>),
    /// The stats of each application.
    Stats(Vec<(String, NotifyStats)>),
    /// The next cursor, and the hashes of the users with changed inboxes. `None` means that any may
    /// have changed.
    InboxChanges(ChangeCursor, Option<Vec<u64>>),
    /// Attempts to make.
    Attempts(Vec<DeliveryAttempt>),
    /// Attempts not to make, because their records may be lost. In case they are not, each needs
    /// its report.
    UncommittedAttempts(Vec<DeliveryAttempt>),
}

/// Why a request has failed. Only the rejections in a prompt, and the earlier steps of a scan,
/// count nevertheless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LedgerError {
    /// The user has no credit and no long-term consent.
    NoConsent,
    /// The master switch is off.
    SwitchedOff,
    /// The template is banned.
    Banned,
    /// The message was sent.
    TooLate,
    /// Another request has used the idempotency key.
    IdempotencyKeyReused,
    /// The application or the template was deleted.
    Deleted,
    /// There is no such message.
    NoMessage,
    /// The message has no such delivery that was given up.
    NoFailedDelivery,
    /// The user has too many consents or credits.
    TooManyConsents,
    /// The user has too many messages.
    TooManyMessages,
    /// The ledger's memory is used up.
    MemoryFull,
    /// This node has not heard of the application or the template yet.
    StaleMetadata,
    /// The user changes consents too often.
    RateLimited,
}

impl Request {
    /// Whether the request may append records.
    #[must_use]
    pub fn may_write(&self) -> bool {
        !matches!(
            self,
            Request::User {
                operation: UserOperation::Read(_),
                ..
            } | Request::Scan {
                scan: Scan::Users(_) | Scan::Messages { .. },
                ..
            } | Request::Stats
                | Request::InboxChanges(_)
        )
    }
}
