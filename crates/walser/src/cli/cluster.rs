//! `walser cluster ...`

use clap::{Args, Subcommand};

use super::{Local, Remote};

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Show the nodes of the cluster, its controller, and partitions that lack replicas.
    Status(ClusterStatusArgs),
    /// Print a token for 'walser start --join'. Its holder can get every right in the cluster.
    Token(TokenArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ClusterStatusArgs {
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct TokenArgs {
    /// How long the token lasts.
    #[arg(long, value_name = "N", default_value_t = 60)]
    pub(crate) minutes: u32,
    #[command(flatten)]
    pub(crate) local: Local,
}
