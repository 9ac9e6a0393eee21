//! One channel: the settings that all kinds share, and the time limit of an attempt.

use std::fmt;
use std::time::Duration;

use crate::limits::{NAME_BYTES_MAX, PARALLEL, PAUSE, RETRIES_MAX, TIMEOUT};
use crate::mail::Mail;
use crate::notice::Notice;
use crate::outcome::AttemptOutcome;
use crate::table::{ChannelTable, parse_duration};
use crate::webhook::Webhook;
use crate::wechat::WeChat;

/// The protocol of a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// A signed POST, as in Standard Webhooks.
    Webhook,
    /// A mail through one SMTP relay.
    Mail,
    /// A subscription message of a WeChat mini program.
    WeChat,
}

impl ChannelKind {
    /// The kind's name in the file and in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ChannelKind::Webhook => "webhook",
            ChannelKind::Mail => "mail",
            ChannelKind::WeChat => "wechat",
        }
    }
}

const COMMON_KEYS: &[&str] = &[
    "kind", "apps", "url", "ca_file", "parallel", "timeout", "retries",
];

/// A channel through which notices reach users, as one table of the channel file describes it.
pub struct Channel {
    /// The name by which templates and messages choose it.
    pub name: String,
    /// Its protocol.
    pub kind: ChannelKind,
    /// The most attempts at a time on one node.
    pub concurrency: usize,
    /// The time for one attempt.
    pub timeout: Duration,
    /// The pause before each retry.
    pub retry_delays: Vec<Duration>,
    apps: Vec<String>,
    sender: Sender,
}

enum Sender {
    Webhook(Webhook),
    Mail(Mail),
    WeChat(WeChat),
}

impl Channel {
    /// Builds a channel from its table in the channel file, with the defaults of its kind. An error
    /// is the text for the operator.
    pub(crate) fn from_table(name: &str, table: &ChannelTable<'_>) -> Result<Channel, String> {
        let (kind, defaults) = match table.string("kind")? {
            Some("webhook") => (ChannelKind::Webhook, Webhook::DEFAULTS),
            Some("mail") => (ChannelKind::Mail, Mail::DEFAULTS),
            Some("wechat") => (ChannelKind::WeChat, WeChat::DEFAULTS),
            _ => return Err("kind must be \"webhook\", \"mail\" or \"wechat\"".to_owned()),
        };

        table.reject_unknown_keys(&[COMMON_KEYS, defaults.keys].concat())?;
        let apps = table
            .string_list("apps")?
            .filter(|apps| !apps.is_empty() && apps.iter().all(|app| *app == "*" || is_valid_name(app)))
            .ok_or("apps must list the names of the applications that may use the channel, or be [\"*\"] for all")?;
        let timeout = parse_duration(table.string("timeout")?.unwrap_or(defaults.timeout))
            .filter(|timeout| TIMEOUT.contains(timeout))
            .ok_or_else(|| format!("timeout must be a time such as \"15s\" (ms, s, m or h), above 0 and up to {:?}", TIMEOUT.end()))?;
        let retries = table
            .string_list("retries")?
            .unwrap_or_else(|| defaults.retries.to_vec());
        let retries = retries
            .into_iter()
            .map(|pause| parse_duration(pause).filter(|pause| PAUSE.contains(pause)))
            .collect::<Option<Vec<_>>>()
            .filter(|retries| retries.len() <= RETRIES_MAX)
            .ok_or_else(|| {
                let hours = PAUSE.end().as_secs() / 3_600;
                format!("retries must list up to {RETRIES_MAX} times such as \"5m\" (ms, s, m or h), each up to {hours}h")
            })?;

        let parallel = table
            .integer("parallel", &PARALLEL)?
            .unwrap_or(defaults.parallel);
        let sender = match kind {
            ChannelKind::Webhook => Sender::Webhook(Webhook::from_table(table, parallel)?),
            ChannelKind::Mail => Sender::Mail(Mail::from_table(table)?),
            ChannelKind::WeChat => Sender::WeChat(WeChat::from_table(table)?),
        };
        let apps = apps.into_iter().map(str::to_owned).collect();
        Ok(Channel {
            name: name.to_owned(),
            kind,
            concurrency: parallel,
            timeout,
            retry_delays: retries,
            apps,
            sender,
        })
    }

    /// Whether an application may use this channel.
    #[must_use]
    pub fn allows_app(&self, app: &str) -> bool {
        self.apps
            .iter()
            .any(|allowed| allowed == "*" || allowed == app)
    }

    /// Tries once to deliver a notification by webhook, mail or WeChat. Ends within
    /// [`Channel::timeout`].
    pub async fn attempt(&self, notice: &Notice) -> AttemptOutcome {
        // The outcome if time runs out. The protocol's code replaces it as it goes on, for example
        // once the server has accepted the message.
        let mut on_timeout = AttemptOutcome::retry(format!("no answer within {:?}", self.timeout));
        let attempt = Box::pin(async {
            match &self.sender {
                Sender::Webhook(webhook) => webhook.attempt(notice, &mut on_timeout).await,
                Sender::Mail(mail) => mail.attempt(notice, &mut on_timeout).await,
                Sender::WeChat(wechat) => wechat.attempt(notice, &mut on_timeout).await,
            }
        });
        match env::clock::timeout(self.timeout, attempt).await {
            // `Err` is the outcome of an attempt that ended early.
            Some(Ok(outcome) | Err(outcome)) => outcome,
            None => on_timeout,
        }
    }
}

impl fmt::Debug for Channel {
    /// Leaves out the sender, because even a URL can hold a secret.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = formatter.debug_struct("Channel");
        debug
            .field("name", &self.name)
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

/// Whether a channel or an application can have this name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}
