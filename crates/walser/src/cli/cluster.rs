//! `walser cluster ...`

use clap::{Args, Subcommand};

use super::cert::Local;
use super::remote::Remote;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Show the nodes of the cluster, its controller, and partitions that lack replicas.
    ///
    /// Prints what is wrong, and what to do. Exits with 1 if the node reaches no majority or still waits for its cluster.
    Status(ClusterStatusArgs),
    /// Exit with 1 if the cluster has a problem, for scripts and rollouts.
    ///
    /// Problems are partitions that take no records, failed or full disks, clocks that are apart, and settings that differ.
    Check(CheckArgs),
    /// Move the leaders off a node, for maintenance.
    ///
    /// The node keeps its replicas, also while it is down for long. It stays drained over restarts.
    Drain(NodeArgs),
    /// Let a node lead again. Also ends its removal, if that is still under way.
    Undrain(NodeArgs),
    /// Even out the bytes, replicas and leaders of the nodes, or show the moves.
    ///
    /// The cluster also does this by itself, unless balance.enable is false.
    Rebalance(RebalanceArgs),
    /// Remove a node for good.
    ///
    /// The replicas of a running node move to other nodes first, and then it stops. That goes on if you end this command. A
    /// node that is down is removed at once, and other nodes rebuild its replicas.
    Remove(RemoveNodeArgs),
    /// Make a working cluster from the survivors when the majority is gone for good.
    ///
    /// Start all survivors first, and name one of them. The command shows what each partition may lose, and asks. The
    /// nodes that are gone can only come back with empty folders. A node with a login that still waits for its cluster
    /// answers only --cert DATA_DIR/security/node.pem.
    Recover(RecoverClusterArgs),
    /// Print a token for 'walser start --join'. Its holder can get every right in the cluster.
    Token(TokenArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ClusterStatusArgs {
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Ask instead whether every partition stays writable without this node. The default is the node that answers.
    #[arg(long, value_name = "NODE")]
    #[expect(clippy::option_option, reason = "clap's way to make the value of an option optional")]
    pub(crate) can_stop: Option<Option<i32>>,
    /// For the hook before a restart: ignore what no wait can change, such as a partition with one replica. Succeed if the
    /// node is no member, or if for 15 seconds no broker listens and the node in WALSER_BOOTSTRAP_SERVER sees no other one catch up.
    /// Here the default node is that in WALSER_NODE_ID, if it is set.
    #[arg(long, requires = "can_stop")]
    pub(crate) stop_hook: bool,
    /// Ask again for up to this many seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 0, hide_default_value = true)]
    pub(crate) wait: u64,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    /// The node's id.
    pub(crate) node: i32,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("mode").args(["dry_run", "pause", "resume", "no_wait"]))]
pub(crate) struct RebalanceArgs {
    /// Show the moves that are under way and those that would follow. Change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Begin no more moves of any kind. Those that are under way end.
    #[arg(long)]
    pub(crate) pause: bool,
    /// End a pause.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Return once the moves are ordered.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RemoveNodeArgs {
    /// The node's id.
    pub(crate) node: i32,
    /// Remove every node with this id or a higher one, the highest first. Succeeds if there is none.
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) and_higher: bool,
    /// Remove it at once, even if no other node is in sync for some partition.
    #[arg(long)]
    pub(crate) force: bool,
    /// Return once the moves are ordered.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

#[derive(Args, Debug)]
pub(crate) struct RecoverClusterArgs {
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) remote: Remote,
}

/// How a person agrees to a step that may lose records.
#[derive(Args, Debug)]
pub(crate) struct Consent {
    /// Do not ask. Without a terminal, the command needs this.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Show what may be lost, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TokenArgs {
    /// How long the token lasts.
    #[arg(long, value_name = "N", default_value_t = 60)]
    pub(crate) minutes: u32,
    #[command(flatten)]
    pub(crate) local: Local,
}
