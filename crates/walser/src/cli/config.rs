//! `walser config ...`

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::values::ConfigAssignment;

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigVerb {
    /// List settings.
    ///
    /// Without --topic or --broker, lists every setting with its default, and needs no running
    /// broker.
    #[command(visible_alias = "ls")]
    List(ListKeysArgs),
    /// Explain a setting.
    ///
    /// Shows what the setting does, its value on a running broker, and the source of that value.
    /// With --topic or --broker, shows the value for that topic or node, and every source that sets
    /// it.
    Explain(ExplainArgs),
    /// Change settings of a running cluster, and show the values before and after.
    ///
    /// Without --topic, --group or --broker, the change applies to all brokers. The change persists
    /// across restarts. If any setting is invalid, nothing changes.
    Set(SetArgs),
}

/// Whose settings.
#[derive(Args, Clone, Debug)]
#[group(multiple = false)]
pub(crate) struct ResourceArgs {
    /// Show the settings of this topic.
    #[arg(long, value_name = "TOPIC")]
    pub(crate) topic: Option<String>,
    /// Show the settings of the node with this id.
    #[arg(long, value_name = "NODE")]
    pub(crate) broker: Option<i32>,
}

#[derive(Args, Debug)]
pub(crate) struct ListKeysArgs {
    #[command(flatten)]
    pub(crate) resource: ResourceArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// The setting.
    pub(crate) key: String,
    #[command(flatten)]
    pub(crate) resource: ResourceArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SetArgs {
    /// The settings, such as log.retention.ms=3d.
    #[arg(value_name = "KEY=VALUE", required_unless_present = "unset")]
    pub(crate) settings: Vec<ConfigAssignment>,
    /// A setting to reset to its default. May be repeated.
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
    /// Change this topic.
    #[arg(long, value_name = "TOPIC", group = "whose")]
    pub(crate) topic: Option<String>,
    /// Change this group.
    #[arg(long, value_name = "GROUP", group = "whose")]
    pub(crate) group: Option<String>,
    /// Change only the node with this id.
    #[arg(long, value_name = "NODE", group = "whose")]
    pub(crate) broker: Option<i32>,
    #[command(flatten)]
    pub(crate) consent: super::loss_consent::LossConsent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
