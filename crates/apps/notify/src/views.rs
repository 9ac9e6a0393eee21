//! What callers get, as JSON shows it. The comments become part of the OpenAPI document.
#![expect(
    missing_docs,
    reason = "the guide explains the fields, and comments here tell only what their names do not"
)]

use std::collections::BTreeMap;

use ledger::{
    ConsentAction, DeliveryProgress, HistoryEntry, MessageId, NotifyStats, Origin, State,
    UnsentReason, UserProfile,
};
use serde::{Deserialize, Serialize};
use templates::{ConsentKind, Definition, FilledField, TemplateCatalog};

use crate::failure::{NotifyError, NotifyResult};

/// Gives types the derives that all views have, and a name that is unique in the OpenAPI document.
macro_rules! views {
    ($($name:literal => $(#[$meta:meta])* pub $kind:ident $type:ident $(<$of:ident>)? { $($body:tt)* })*) => {$(
        #[derive(Clone, Debug, Serialize, Deserialize)]
        #[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = $name))]
        #[serde(rename_all = "snake_case")]
        $(#[$meta])*
        pub $kind $type $(<$of>)? { $($body)* }
    )*};
}

views! {
    "{T}Cursor" => pub struct Paged<T> {
        pub items: Vec<T>,
        /// The cursor of the next page. A page before the last one can be short or empty.
        pub next: Option<String>,
    }

    "NotifyApp" => pub struct App {
        pub name: String,
        pub templates: usize,
        #[serde(flatten)]
        pub figures: NotifyStats,
    }

    "NotifyChannel" => pub struct Channel {
        pub name: String,
        /// `webhook`, `mail` or `wechat`.
        pub kind: String,
    }

    "NotifyTemplate" => pub struct Template {
        pub name: String,
        pub version: u32,
        pub definition: Definition,
    }

    "UserToken" => pub struct Token {
        pub token: String,
        pub expires: i64,
    }

    "NotifyMessage" => pub struct Message {
        pub id: String,
        pub user: String,
        pub template: String,
        pub version: u32,
        pub item: Option<String>,
        pub data: BTreeMap<String, String>,
        pub page: Option<String>,
        pub state: MessageState,
        /// Why it was dropped, or that a withdrawal cancelled it.
        pub reason: Option<String>,
        pub created: i64,
        pub due: i64,
        pub expires: i64,
        /// When the message was sent or otherwise finished.
        pub ended: Option<i64>,
        pub read: bool,
        pub deliveries: Vec<Delivery>,
    }

    "NotifyMessageState" => pub enum MessageState { Waiting, Sent, Cancelled, Expired, Dropped }

    "NotifyDelivery" => pub struct Delivery {
        pub channel: String,
        pub state: DeliveryState,
        pub attempts: u32,
        /// When the next attempt is due.
        pub next: Option<i64>,
        /// The last attempts.
        pub log: Vec<Attempt>,
    }

    "NotifyDeliveryState" => pub enum DeliveryState { Pending, Waiting, Trying, Delivered, Failed, Unknown, Expired, Cancelled }

    "NotifyAttempt" => pub struct Attempt {
        pub time: i64,
        pub result: String,
    }

    "BroadcastCounts" => pub struct Broadcast {
        pub sent: u64,
        /// Users who already have the message with this key, and still have a consent.
        pub repeated: u64,
        /// Users who have turned off notifications, or who have too many messages.
        pub refused: u64,
    }

    "CancelCounts" => pub struct Cancelled {
        pub cancelled: u64,
        /// The matching messages that were sent.
        pub too_late: u64,
    }

    "NotifyConsent" => pub struct Consent {
        pub template: String,
        pub title: String,
        pub kind: ConsentKind,
        pub item: Option<String>,
        /// The free credits of a one-time consent.
        pub credits: Option<u32>,
        pub since: i64,
    }

    "NotifyChoice" => pub struct Choice {
        pub template: String,
        pub title: String,
        pub answer: Answer,
    }

    "PromptAnswer" => #[derive(Copy, PartialEq, Eq)] pub enum Answer { Accept, Reject, Ban, Filter }

    "PromptResults" => pub struct Results {
        pub results: BTreeMap<String, Answer>,
    }

    "Prompt" => pub struct Prompt {
        /// The master switch.
        pub enabled: bool,
        pub templates: Vec<Question>,
    }

    "PromptQuestion" => pub struct Question {
        pub template: String,
        pub title: String,
        pub kind: ConsentKind,
        pub labels: Vec<String>,
        /// Set if the user need not be asked.
        pub answer: Option<Answer>,
    }

    "ConsentChange" => pub struct Change {
        pub time: i64,
        pub what: ConsentAction,
        pub template: Option<String>,
        pub item: Option<String>,
        pub always: bool,
        /// `user`, `import`, `mail` or `wechat`.
        pub source: String,
        /// Who has imported it.
        pub by: Option<String>,
    }

    "UserExport" => pub struct Export {
        pub user: String,
        /// The master switch.
        pub enabled: bool,
        pub email: Option<String>,
        pub openid: Option<String>,
        pub consents: Vec<Consent>,
        pub choices: Vec<Choice>,
        pub history: Vec<Change>,
        pub messages: Vec<Message>,
    }

    "UserStanding" => pub struct Standing {
        pub app: String,
        pub user: String,
        /// The master switch.
        pub enabled: bool,
        pub unread: usize,
        pub consents: Vec<Consent>,
        pub choices: Vec<Choice>,
        pub waiting: Vec<Upcoming>,
    }

    "UpcomingNotice" => pub struct Upcoming {
        pub id: String,
        pub template: String,
        pub title: String,
        pub item: Option<String>,
        pub due: i64,
    }

    "Notice" => pub struct Notice {
        pub id: String,
        /// The position, which increases with each notification of a user.
        pub position: i64,
        pub sent: i64,
        pub read: bool,
        pub template: String,
        pub item: Option<String>,
        pub title: String,
        /// Plain text.
        pub text: String,
        pub fields: Vec<FilledField>,
        pub page: Option<String>,
    }

    "Inbox" => pub struct Inbox {
        pub items: Vec<Notice>,
        pub unread: usize,
        /// The value of `before` for the next page.
        pub next: Option<i64>,
    }
}

/// The name of a message's template, and the definition of the message's version. `None` if the
/// template was deleted. Fails if this node's metadata does not have it yet.
pub(crate) fn template_of<'a>(
    catalog: &'a TemplateCatalog,
    message: &ledger::Message,
) -> NotifyResult<Option<(&'a str, &'a Definition)>> {
    let template_version = catalog
        .by_id(message.template)
        .and_then(|template| Some((&*template.name, &**template.version(message.version)?)));
    if template_version.is_some() || catalog.has_deleted(message.template) {
        Ok(template_version)
    } else {
        Err(NotifyError::from(ledger::LedgerError::StaleMetadata))
    }
}

/// Converts messages to views with `to_view`, and leaves out those of deleted templates.
pub(crate) fn to_views<M, V>(
    messages: Vec<M>,
    to_view: impl Fn(M) -> NotifyResult<Option<V>>,
) -> NotifyResult<Vec<V>> {
    messages
        .into_iter()
        .filter_map(|message| to_view(message).transpose())
        .collect()
}

impl Message {
    /// Converts a stored message to the view that its application gets. `None` if the catalog no
    /// longer has its template.
    pub(crate) fn from_stored(
        catalog: &TemplateCatalog,
        user: &str,
        id: MessageId,
        message: ledger::Message,
    ) -> NotifyResult<Option<Message>> {
        let Some((template, definition)) = template_of(catalog, &message)? else {
            return Ok(None);
        };
        let (state, ended, reason) = match message.state {
            State::Waiting => (MessageState::Waiting, None, None),
            State::Sent { position, .. } => (MessageState::Sent, Some(position), None),
            State::Unsent(time, ending) => match ending {
                UnsentReason::Cancelled(_) => (MessageState::Cancelled, Some(time), None),
                UnsentReason::Withdrawn(_) => {
                    (MessageState::Cancelled, Some(time), Some("withdrawn"))
                }
                UnsentReason::Expired => (MessageState::Expired, Some(time), None),
                UnsentReason::SwitchedOff => {
                    (MessageState::Dropped, Some(time), Some("switched_off"))
                }
                UnsentReason::Banned => (MessageState::Dropped, Some(time), Some("banned")),
            },
        };
        Ok(Some(Message {
            id: id.to_string(),
            user: user.to_owned(),
            template: template.to_owned(),
            version: message.version,
            item: message.item,
            data: definition
                .fields
                .iter()
                .map(|field| field.name.clone())
                .zip(message.values)
                .collect(),
            page: message.page,
            state,
            reason: reason.map(str::to_owned),
            created: message.created,
            due: message.due,
            expires: message.expires,
            ended,
            read: matches!(message.state, State::Sent { is_read: true, .. }),
            deliveries: message.deliveries.into_iter().map(Delivery::from).collect(),
        }))
    }
}

impl From<ledger::Delivery> for Delivery {
    /// Converts the stored state of a notification's delivery through one channel to its API form.
    /// `next` is the time of the next attempt.
    fn from(
        ledger::Delivery {
            channel,
            progress,
            attempts,
            log,
            ..
        }: ledger::Delivery,
    ) -> Delivery {
        let (state, next) = match progress {
            DeliveryProgress::Pending => (DeliveryState::Pending, None),
            DeliveryProgress::Waiting(time) => (DeliveryState::Waiting, Some(time)),
            DeliveryProgress::Trying { .. } => (DeliveryState::Trying, None),
            DeliveryProgress::Delivered => (DeliveryState::Delivered, None),
            DeliveryProgress::Failed => (DeliveryState::Failed, None),
            DeliveryProgress::Unknown => (DeliveryState::Unknown, None),
            DeliveryProgress::Expired => (DeliveryState::Expired, None),
            DeliveryProgress::Cancelled => (DeliveryState::Cancelled, None),
        };
        Delivery {
            channel,
            state,
            attempts,
            next,
            log: log
                .into_iter()
                .map(|(time, result)| Attempt { time, result })
                .collect(),
        }
    }
}

impl Notice {
    /// Renders a stored message as a notice for its user. `None` if it is not sent, or if the
    /// catalog no longer has its template.
    pub(crate) fn from_stored(
        catalog: &TemplateCatalog,
        id: MessageId,
        message: ledger::Message,
    ) -> NotifyResult<Option<Notice>> {
        let (
            Some((template, definition)),
            State::Sent {
                position, is_read, ..
            },
        ) = (template_of(catalog, &message)?, message.state)
        else {
            return Ok(None);
        };

        let templates::Rendering {
            title,
            text,
            fields,
        } = definition.render(&message.values);
        let id = id.to_string();
        let template = template.to_owned();
        Ok(Some(Notice {
            id,
            position,
            // The position in the inbox is the time at which the message was sent.
            sent: position,
            read: is_read,
            template,
            item: message.item,
            title,
            text,
            fields,
            page: message.page,
        }))
    }
}

impl Upcoming {
    /// Converts a stored message to a preview with its title and due time. `None` if the catalog no
    /// longer has its template.
    pub(crate) fn from_stored(
        catalog: &TemplateCatalog,
        id: MessageId,
        message: ledger::Message,
    ) -> NotifyResult<Option<Upcoming>> {
        Ok(
            template_of(catalog, &message)?.map(|(template, definition)| Upcoming {
                id: id.to_string(),
                template: template.to_owned(),
                title: definition.title.clone(),
                item: message.item,
                due: message.due,
            }),
        )
    }
}

impl From<HistoryEntry> for Change {
    /// Converts an entry of a user's consent history to its API form. `by` is the principal that
    /// imported the consent, if any.
    fn from(entry: HistoryEntry) -> Change {
        let (source, by) = match entry.origin {
            Origin::User => ("user", None),
            Origin::Import(principal) => ("import", Some(principal)),
            Origin::Mail => ("mail", None),
            Origin::WeChat => ("wechat", None),
        };
        Change {
            time: entry.time,
            what: entry.action,
            template: entry.template,
            item: entry.item,
            always: entry.is_saved,
            source: source.to_owned(),
            by,
        }
    }
}

impl From<bool> for Answer {
    fn from(accepts: bool) -> Answer {
        if accepts {
            Answer::Accept
        } else {
            Answer::Reject
        }
    }
}

impl From<ledger::MessageCounts> for Cancelled {
    fn from(counts: ledger::MessageCounts) -> Cancelled {
        Cancelled {
            cancelled: counts.applied,
            too_late: counts.already_sent,
        }
    }
}

/// Converts an end user's notification consents, and the answers that the user has saved for later
/// consent prompts, to their API forms. Those of deleted templates are left out.
pub(crate) fn consents_and_choices(
    catalog: &TemplateCatalog,
    profile: &UserProfile,
) -> (Vec<Consent>, Vec<Choice>) {
    let consents = profile.consents.iter().filter_map(|consent| {
        let template = catalog.by_id(consent.template)?;
        Some(Consent {
            template: template.name.clone(),
            title: template.latest.title.clone(),
            kind: template.latest.kind,
            item: consent.item.clone(),
            credits: consent.credits,
            since: consent.since,
        })
    });
    let choices = profile.saved_answers.iter().filter_map(|(id, accepts)| {
        catalog.by_id(*id).map(|template| Choice {
            template: template.name.clone(),
            title: template.latest.title.clone(),
            answer: Answer::from(*accepts),
        })
    });
    (consents.collect(), choices.collect())
}
