//! The arguments of `walser notify ...`

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use notify::Filter;

use crate::cli::duration;
use crate::cli::remote::Remote;

#[derive(Debug, Subcommand)]
pub(crate) enum NotifyVerb {
    /// List the applications with their users, messages and memory.
    Apps(Remote),
    /// Store, list, preview and delete templates.
    #[command(subcommand)]
    Template(TemplateVerb),
    /// Print a token with which a user gives consents and reads the inbox.
    Token {
        #[command(flatten)]
        of: RecipientArgs,
        /// How long it works. 1h by default, and at most 24h.
        #[arg(long, value_name = "DURATION", value_parser = duration)]
        lifetime: Option<Duration>,
    },
    /// End all tokens of an application's users.
    EndTokens(AppArgs),
    /// Record answers that a user has given elsewhere. The history names you.
    #[command(group = ArgGroup::new("answers").required(true).multiple(true))]
    Import {
        #[command(flatten)]
        of: RecipientArgs,
        /// An accepted template. Can be repeated.
        #[arg(long, group = "answers", value_name = "TEMPLATE", value_delimiter = ',')]
        accept: Vec<String>,
        /// A rejected template. Can be repeated.
        #[arg(long, group = "answers", value_name = "TEMPLATE", value_delimiter = ',')]
        reject: Vec<String>,
        /// What the user subscribes to.
        #[arg(long)]
        item: Option<String>,
        /// Keep the answers.
        #[arg(long)]
        always: bool,
        /// Makes a repetition of the command safe.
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
    /// Send a message to all who have subscribed to an item.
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
        /// Only those about this item.
        #[arg(long)]
        item: Option<String>,
        /// Only those for this user.
        #[arg(long = "to", value_name = "USER", required_unless_present = "all_users")]
        recipient: Option<String>,
        /// Those for any user.
        #[arg(long, conflicts_with = "recipient")]
        all_users: bool,
    },
    /// List messages with their deliveries.
    Messages {
        #[command(flatten)]
        of: AppArgs,
        /// waiting, sent, cancelled, expired or dropped; or by their deliveries, failed or retrying.
        #[arg(long, value_parser = state)]
        state: Option<Filter>,
        /// Stop after so many.
        #[arg(long, value_name = "N", default_value_t = 1000)]
        max: usize,
    },
    /// Try a delivery again that its channel has given up.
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
        /// Do not ask. Without a terminal, the command needs this.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TemplateVerb {
    /// Store a template, or its next version. The first one creates its application.
    Put {
        #[command(flatten)]
        of: TemplateArgs,
        /// The definition in JSON, or - for the standard input.
        file: PathBuf,
    },
    /// List the templates of an application.
    List(AppArgs),
    /// Print a definition, as `put` takes it.
    Show {
        #[command(flatten)]
        of: TemplateArgs,
        /// An earlier version.
        #[arg(long, value_name = "N")]
        number: Option<u32>,
    },
    /// Check values, and show the notice that they make.
    Preview {
        #[command(flatten)]
        of: TemplateArgs,
        /// A value for each field.
        #[arg(value_name = "FIELD=VALUE", value_parser = field)]
        values: Vec<(String, String)>,
    },
    /// Delete a template with its consents and its messages, also those in inboxes.
    Delete {
        #[command(flatten)]
        of: TemplateArgs,
        /// Do not ask. Without a terminal, the command needs this.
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
        /// Stop after so many.
        #[arg(long, value_name = "N", default_value_t = 1000)]
        max: usize,
    },
    /// Show a user's consents, history and messages. As JSON, it is the whole export.
    Show(RecipientArgs),
    /// Replace a user's addresses. One that is left out is deleted.
    Contact {
        #[command(flatten)]
        of: RecipientArgs,
        /// The address for mail.
        #[arg(long)]
        email: Option<String>,
        /// The id at WeChat.
        #[arg(long)]
        openid: Option<String>,
    },
    /// Delete everything about a user.
    Erase {
        #[command(flatten)]
        of: RecipientArgs,
        /// Do not ask. Without a terminal, the command needs this.
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args, Debug)]
pub(crate) struct AppArgs {
    /// The application.
    pub(crate) app: String,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct TemplateArgs {
    /// The application.
    pub(crate) app: String,
    /// The template.
    pub(crate) template: String,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct RecipientArgs {
    /// The application.
    pub(crate) app: String,
    /// The user's id in the application.
    #[arg(value_name = "USER")]
    pub(crate) recipient: String,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct MessageArgs {
    /// The template.
    pub(crate) template: String,
    /// A value for each field.
    #[arg(value_name = "FIELD=VALUE", value_parser = field)]
    pub(crate) values: Vec<(String, String)>,
    /// What it is about.
    #[arg(long)]
    pub(crate) item: Option<String>,
    /// When it is due, with its zone, such as 2027-01-11T14:45:00+01:00.
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
    /// When it is due, counted from now, such as 10m.
    #[arg(long = "in", value_name = "DURATION", value_parser = duration, conflicts_with = "at")]
    pub(crate) delay: Option<Duration>,
    /// How long after that it may still be sent. 2 days by default.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) expires_in: Option<Duration>,
    /// What a tap opens: a path, or a URL.
    #[arg(long)]
    pub(crate) page: Option<String>,
    /// A channel instead of the template's, or inbox for none. Can be repeated.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) channel: Vec<String>,
    /// Makes a repetition of the command safe.
    #[arg(long)]
    pub(crate) key: Option<String>,
}

fn field(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) =
        text.split_once('=').ok_or("write FIELD=VALUE, and quote a value with spaces")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

fn state(text: &str) -> Result<Filter, &'static str> {
    let state = serde_json::from_value(text.trim().to_lowercase().into());
    state.map_err(|_| "write waiting, sent, cancelled, expired, dropped, failed or retrying")
}
