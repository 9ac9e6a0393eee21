//! The arguments of `walser notify ...`

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use notify::Filter;

use crate::cli::connection::ConnectionArgs;
use crate::cli::parse_positive_duration;

#[derive(Debug, Subcommand)]
pub(crate) enum NotifyVerb {
    /// List the applications with their users, messages and memory.
    Apps(ConnectionArgs),
    /// Store, list, preview and delete templates.
    #[command(subcommand)]
    Template(TemplateVerb),
    /// Print a token with which a user gives consents and reads the inbox.
    Token {
        #[command(flatten)]
        of: RecipientArgs,
        /// How long the token is valid. 1h by default, and at most 24h.
        #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration)]
        lifetime: Option<Duration>,
    },
    /// Revoke the tokens of all users of an application.
    EndTokens(AppArgs),
    /// Record consents that a user has given or refused elsewhere. The history lists you as the
    /// importer.
    #[command(group = ArgGroup::new("answers").required(true).multiple(true))]
    Import {
        #[command(flatten)]
        of: RecipientArgs,
        /// An accepted template. Can be repeated.
        #[arg(
            long,
            group = "answers",
            value_name = "TEMPLATE",
            value_delimiter = ','
        )]
        accept: Vec<String>,
        /// A rejected template. Can be repeated.
        #[arg(
            long,
            group = "answers",
            value_name = "TEMPLATE",
            value_delimiter = ','
        )]
        reject: Vec<String>,
        /// What the user subscribes to.
        #[arg(long)]
        item: Option<String>,
        /// Remember the answers, so that the user need not be asked again.
        #[arg(long)]
        always: bool,
        /// An idempotency key that makes the command safe to retry.
        #[arg(long)]
        key: Option<String>,
    },
    /// Send a message to one user, now or later.
    Send {
        #[command(flatten)]
        of: RecipientArgs,
        #[command(flatten)]
        message: MessageArgs,
    },
    /// Send a message to all users who have subscribed to an item.
    Broadcast {
        #[command(flatten)]
        of: AppArgs,
        #[command(flatten)]
        message: MessageArgs,
    },
    /// Cancel waiting messages. Their credits return to their users.
    Cancel {
        #[command(flatten)]
        of: TemplateArgs,
        /// Only messages about this item.
        #[arg(long)]
        item: Option<String>,
        /// Only messages for this user.
        #[arg(
            long = "to",
            value_name = "USER",
            required_unless_present = "all_users"
        )]
        recipient: Option<String>,
        /// Cancel the messages of all users.
        #[arg(long, conflicts_with = "recipient")]
        all_users: bool,
    },
    /// List messages with their deliveries.
    Messages {
        #[command(flatten)]
        of: AppArgs,
        /// Only messages in this state: waiting, sent, cancelled, expired or dropped. 'failed' and
        /// 'retrying' select messages by the state of their deliveries.
        #[arg(long, value_parser = parse_state)]
        state: Option<Filter>,
        /// List at most this many entries.
        #[arg(long, value_name = "N", default_value_t = 1000)]
        max: usize,
    },
    /// Retry a delivery that its channel has stopped retrying.
    Resend {
        #[command(flatten)]
        of: RecipientArgs,
        /// The message's id.
        id: String,
        /// The channel's name.
        channel: String,
    },
    /// List, export and erase users, and set their addresses.
    #[command(subcommand)]
    User(RecipientVerb),
    /// Delete an application with its templates, users and messages.
    Delete {
        #[command(flatten)]
        of: AppArgs,
        /// Do not ask for confirmation. Required when there is no terminal.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TemplateVerb {
    /// Store a template, or its next version. The first template creates its application.
    Put {
        #[command(flatten)]
        of: TemplateArgs,
        /// The definition in JSON, or - for the standard input.
        file: PathBuf,
    },
    /// List the templates of an application.
    List(AppArgs),
    /// Print a template's definition, in the format that `put` accepts.
    Show {
        #[command(flatten)]
        of: TemplateArgs,
        /// An earlier version.
        #[arg(long, value_name = "N")]
        number: Option<u32>,
    },
    /// Validate field values, and show the resulting notification.
    Preview {
        #[command(flatten)]
        of: TemplateArgs,
        /// A value for each field.
        #[arg(value_name = "FIELD=VALUE", value_parser = parse_field)]
        values: Vec<(String, String)>,
    },
    /// Delete a template with its consents and its messages, including messages in inboxes.
    Delete {
        #[command(flatten)]
        of: TemplateArgs,
        /// Do not ask for confirmation. Required when there is no terminal.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RecipientVerb {
    /// List the users of an application.
    List {
        #[command(flatten)]
        of: AppArgs,
        /// List at most this many entries.
        #[arg(long, value_name = "N", default_value_t = 1000)]
        max: usize,
    },
    /// Show a user's consents, history and messages. With -o json, prints the complete data export.
    Show(RecipientArgs),
    /// Replace a user's addresses. An address that you omit is deleted.
    Contact {
        #[command(flatten)]
        of: RecipientArgs,
        /// The email address.
        #[arg(long)]
        email: Option<String>,
        /// The user's WeChat OpenID.
        #[arg(long)]
        openid: Option<String>,
    },
    /// Delete everything about a user.
    Erase {
        #[command(flatten)]
        of: RecipientArgs,
        /// Do not ask for confirmation. Required when there is no terminal.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct AppArgs {
    /// The application.
    pub(crate) app: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct TemplateArgs {
    /// The application.
    pub(crate) app: String,
    /// The template.
    pub(crate) template: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RecipientArgs {
    /// The application.
    pub(crate) app: String,
    /// The user's id in the application.
    #[arg(value_name = "USER")]
    pub(crate) recipient: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct MessageArgs {
    /// The template.
    pub(crate) template: String,
    /// A value for each field.
    #[arg(value_name = "FIELD=VALUE", value_parser = parse_field)]
    pub(crate) values: Vec<(String, String)>,
    /// The item that the message is about.
    #[arg(long)]
    pub(crate) item: Option<String>,
    /// When to send the message, with a time zone, such as 2027-01-11T14:45:00+01:00.
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// Send the message after this delay, such as 10m.
    #[arg(long = "in", value_name = "DURATION", value_parser = parse_positive_duration, conflicts_with = "at")]
    pub(crate) delay: Option<Duration>,
    /// How long after its due time the message may still be sent. 2 days by default.
    #[arg(long, value_name = "DURATION", value_parser = parse_positive_duration)]
    pub(crate) expires_in: Option<Duration>,
    /// The path or URL that opens when the user taps the notification.
    #[arg(long)]
    pub(crate) page: Option<String>,
    /// Use this channel instead of the template's channels. 'inbox' delivers to the inbox only. Can
    /// be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) channel: Vec<String>,
    /// An idempotency key that makes the command safe to retry.
    #[arg(long)]
    pub(crate) key: Option<String>,
}

fn parse_field(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text
        .split_once('=')
        .ok_or("write FIELD=VALUE, and quote a value with spaces")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

fn parse_state(text: &str) -> Result<Filter, &'static str> {
    let state = serde_json::from_value(text.trim().to_lowercase().into());
    state.map_err(|_| "write waiting, sent, cancelled, expired, dropped, failed or retrying")
}
