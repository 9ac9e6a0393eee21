//! `walser config ...`

use clap::{Args, Subcommand};

use super::remote::Remote;
use super::values::Assignment;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigVerb {
    /// List settings.
    ///
    /// Without --topic or --broker: every setting there is, with its default; no broker is needed.
    #[command(visible_alias = "ls")]
    List(ListKeysArgs),
    /// Explain a setting.
    ///
    /// Says what it does, and which value a running broker has for it and where that comes from. With
    /// --topic or --broker, what it is there, and everything that gives it a value.
    Explain(ExplainArgs),
    /// Change settings of a running cluster, and show the values before and after.
    ///
    /// Without --topic, --group or --broker, the change applies to all brokers. It outlasts restarts.
    /// If one setting is invalid, none changes.
    Set(SetArgs),
}

/// Whose settings.
#[derive(Args, Clone, Debug)]
#[group(multiple = false)]
pub(crate) struct ResourceArgs {
    /// Ask for the settings of this topic.
    #[arg(long, value_name = "TOPIC")]
    pub(crate) topic: Option<String>,
    /// Ask for the settings of the broker with this number.
    #[arg(long, value_name = "NODE")]
    pub(crate) broker: Option<i32>,
}

#[derive(Args, Debug)]
pub(crate) struct ListKeysArgs {
    #[command(flatten)]
    pub(crate) resource: ResourceArgs,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// The setting.
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) resource: ResourceArgs,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// The settings, such as log.retention.ms=3d.
    #[arg(value_name = "KEY=VALUE", required_unless_present = "unset")]
    pub(crate) settings: Vec<Assignment>,
    /// A setting to reset to its default. May be repeated.
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
    /// Change this topic.
    #[arg(long, value_name = "TOPIC", group = "whose")]
    pub(crate) topic: Option<String>,
    /// Change this group.
    #[arg(long, value_name = "GROUP", group = "whose")]
    pub(crate) group: Option<String>,
    /// Change only the broker with this number.
    #[arg(long, value_name = "NODE", group = "whose")]
    pub(crate) broker: Option<i32>,
    /// Have the broker check the changes without making them.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}
