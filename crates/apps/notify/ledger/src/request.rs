//! The requests to a ledger, and its replies. Both travel between nodes by position, so new variants go to the end.

use serde::{Deserialize, Serialize};

use crate::stored::{Entry, Head, Id, Message, Origin};
use crate::user_state::Figures;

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
        #[deprecated = "RN:pub:7119343:number:request_id"]
        number: u64,
        /// What to do.
        #[deprecated = "RN:pub:985844:ask:operation"]
        ask: Ask,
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
    #[deprecated = "RN:pub:6135362:Figures:Stats"]
    Figures,
    /// The inboxes that have changed since a cursor.
    #[deprecated = "RN:pub:9495437:Changes:InboxChanges"]
    Changes(Option<ChangeCursor>),
    /// Begins attempts that are due.
    #[deprecated = "RN:pub:1483994:Take:BeginAttempts"]
    Take(AttemptOptions),
}

/// What to do for one user.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[deprecated = "RN:pub:7709311:Ask:UserOperation"]
pub enum Ask {
    /// Records the answers to a prompt.
    #[deprecated = "RN:pub:4974349:Answer:RecordAnswers"]
    Answer(Answers),
    /// Withdraws the consents to a template: that to an item, that without one if the item is empty, or all.
    Withdraw(u32, Option<String>, Origin),
    /// Forgets the remembered answer to a template.
    #[deprecated = "RN:pub:4188445:Forget:ForgetAnswer"]
    Forget(u32),
    /// Turns the master switch on or off.
    #[deprecated = "RN:pub:5948002:Switch:SetEnabled"]
    Switch(bool),
    /// Sets the address for mail, and the id at WeChat.
    #[deprecated = "RN:pub:7950828:Contact:SetContact"]
    Contact(Option<String>, Option<String>),
    /// Submits a message.
    Send(Draft),
    /// Cancels waiting messages.
    Cancel(Cancellation),
    /// Cancels one.
    CancelOne(Id),
    /// Marks notices as read: these, and all up to a position.
    MarkRead(Vec<Id>, i64),
    /// Opens a delivery again, given its channel.
    Resend(Id, String),
    /// Records the outcome of an attempt.
    Report(Report),
    /// Deletes everything.
    Erase,
    /// Changes nothing.
    Read(Reading),
}

/// What to read of one user.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[deprecated = "RN:pub:9247238:Reading:ReadSelection"]
pub enum Reading {
    /// Everything.
    All,
    /// The profile, and the waiting messages without their values.
    #[deprecated = "RN:pub:6021451:Standing:ProfileAndWaiting"]
    Standing,
    /// The profile.
    #[deprecated = "RN:pub:7619631:Head:Profile"]
    Head,
    /// One message.
    #[deprecated = "RN:pub:4586366:One:Message"]
    One(Id),
    /// So many notices before a position, the newest first.
    #[deprecated = "RN:pub:7043455:Before:InboxBefore"]
    Before(i64, usize),
    /// So many notices after a position, the oldest first.
    #[deprecated = "RN:pub:6078750:After:InboxAfter"]
    After(i64, usize),
}

/// What to do for the users of an application.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Scan {
    /// Submits a message for each who has a consent to its template and its item.
    Broadcast(Draft),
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
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema), schemars(rename = "MessageFilter"))]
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
    #[deprecated = "RN:pub:5662950:are_kept:are_saved"]
    pub are_kept: bool,
    /// Who reports them.
    pub origin: Origin,
}

/// A message to submit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[deprecated = "RN:pub:479047:Draft:NewMessage"]
pub struct Draft {
    /// Its idempotency key.
    #[deprecated = "RN:pub:5816851:key:idempotency_key"]
    pub key: Vec<u8>,
    /// The message, in the state `Waiting`.
    pub message: Message,
}

/// Which messages to cancel.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cancellation {
    /// Their template.
    pub template: u32,
    /// Their item. `None` stands for any, and the empty text for those that a consent without an item pays for.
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
    #[deprecated = "RN:pub:5810812:is_once:is_at_most_once"]
    pub is_once: bool,
    /// A number that no other request has, and not 0. Two leaders can both begin a first attempt, of which one is lost with its log.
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
    pub id: Id,
    /// The message. Its delivery counts this attempt.
    pub message: Message,
}

/// The outcome of an attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[deprecated = "RN:pub:8369528:Report:AttemptReport"]
pub struct Report {
    /// The message.
    pub id: Id,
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

/// A position in a ledger's list of changes: a number that identifies this instance of the ledger, and the count of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCursor(pub u64, pub u64);

/// What a step has done to messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated = "RN:pub:3398188:Counts:MessageCounts"]
pub struct Counts {
    /// Submitted, or cancelled.
    #[deprecated = "RN:pub:6467847:done:applied"]
    pub done: u64,
    /// Submitted before, or already sent.
    #[deprecated = "RN:pub:2766969:before:already_sent"]
    pub before: u64,
    /// Rejected.
    #[deprecated = "RN:pub:9573552:refused:rejected"]
    pub refused: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Counts) {
        self.done += other.done;
        self.before += other.before;
        self.refused += other.refused;
    }
}

/// A user in a list.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema), schemars(rename = "NotifyUser"))]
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
    Message(Id, Box<Message>, bool),
    /// What a step has done, and the key at which a scan goes on.
    Counts(Counts, Option<String>),
    /// What was asked for of a user.
    #[deprecated = "RN:pub:930664:Account:User"]
    Account {
        /// `None` if nothing is stored.
        #[deprecated = "RN:pub:7036826:head:profile"]
        head: Option<Box<Head>>,
        /// The changes of consent, the oldest first.
        history: Vec<Entry>,
        /// Some messages.
        messages: Vec<(Id, Message)>,
        /// The notices that are not read.
        unread: usize,
        /// Further notices would have been in the page.
        has_more: bool,
    },
    /// Some users, and the key at which the list goes on.
    Users(Vec<Summary>, Option<String>),
    /// Some messages with their users' keys, and the key and the count of its messages at which the list goes on.
    Messages(Vec<(String, Id, Message)>, Option<(String, usize)>),
    /// The stats of each application.
    #[deprecated = "RN:pub:8833283:Figures:Stats"]
    Figures(Vec<(String, Figures)>),
    /// The next cursor, and the hashes of the users with changed inboxes. `None` means that any may have changed.
    #[deprecated = "RN:pub:4863043:Changes:InboxChanges"]
    Changes(ChangeCursor, Option<Vec<u64>>),
    /// Attempts to make.
    #[deprecated = "RN:pub:2630754:Parcels:Attempts"]
    Parcels(Vec<DeliveryAttempt>),
    /// Attempts not to make, because their records may be lost. In case they are not, each needs its report.
    #[deprecated = "RN:pub:5882225:Unconfirmed:UncommittedAttempts"]
    Unconfirmed(Vec<DeliveryAttempt>),
}

/// Why a request has failed. Only the rejections in a prompt, and the earlier steps of a scan, count nevertheless.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[deprecated = "RN:pub:8146771:Refusal:LedgerError"]
pub enum Refusal {
    /// The user has no credit and no long-term consent.
    NoConsent,
    /// The master switch is off.
    SwitchedOff,
    /// The template is banned.
    Banned,
    /// The message was sent.
    TooLate,
    /// Another request has used the idempotency key.
    #[deprecated = "RN:pub:3271514:KeyUsed:IdempotencyKeyReused"]
    KeyUsed,
    /// The application or the template was deleted.
    Deleted,
    /// There is no such message.
    NoMessage,
    /// The message has no such delivery that was given up.
    #[deprecated = "RN:pub:1011107:NotGivenUp:NoFailedDelivery"]
    NotGivenUp,
    /// The user has too many consents or credits.
    TooManyConsents,
    /// The user has too many messages.
    TooManyMessages,
    /// The ledger's memory is used up.
    #[deprecated = "RN:pub:9001953:Full:MemoryFull"]
    Full,
    /// This node has not heard of the application or the template yet.
    #[deprecated = "RN:pub:6310821:Behind:StaleMetadata"]
    Behind,
    /// The user changes consents too often.
    #[deprecated = "RN:pub:1798896:TooFast:RateLimited"]
    TooFast,
}

impl Request {
    /// Whether the request may append records.
    #[must_use]
    pub fn may_write(&self) -> bool {
        !matches!(
            self,
            Request::User { ask: Ask::Read(_), .. }
                | Request::Scan { scan: Scan::Users(_) | Scan::Messages { .. }, .. }
                | Request::Figures
                | Request::Changes(_)
        )
    }
}
