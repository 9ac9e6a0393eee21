//! `walser cluster ...`

use clap::{Args, Subcommand};

use super::cert::DataDirArgs;
use super::connection::ConnectionArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterVerb {
    /// Show the nodes of the cluster, its controller, and under-replicated partitions.
    ///
    /// Prints what is wrong, and what to do. Exits with 1 if the node cannot reach a majority, or
    /// is still waiting for its cluster.
    Status(ClusterStatusArgs),
    /// Exit with 1 if the cluster has a problem, for scripts and rollouts.
    ///
    /// These count as problems: partitions that accept no records, failed or full disks, clock skew
    /// between nodes, and settings that differ between nodes.
    Check(CheckArgs),
    /// Move the leaders off a node, for maintenance.
    ///
    /// The node keeps its replicas, even during a long downtime. It stays drained across restarts.
    Drain(NodeArgs),
    /// Let a drained node lead partitions again. Also cancels the node's removal, if one is in
    /// progress.
    Undrain(NodeArgs),
    /// Even out the bytes, replicas and leaders of the nodes, or show the moves.
    ///
    /// The cluster also does this by itself, unless balance.enable is false.
    Rebalance(RebalanceArgs),
    /// Remove a node from the cluster permanently.
    ///
    /// The replicas of a running node move to other nodes first, and then the node stops. The
    /// removal continues if you interrupt this command. A node that is down is removed at once, and
    /// other nodes rebuild its replicas.
    Remove(RemoveNodeArgs),
    /// Let this cluster write and delete objects in its bucket, after its disks were moved, copied
    /// or rolled back.
    ///
    /// Do not run this on a clone while its original is still needed. The clone would delete the
    /// original's history.
    Adopt(AdoptArgs),
    /// Rebuild a working cluster from the surviving nodes after the majority is permanently lost.
    ///
    /// Start all surviving nodes first, and pass one of them as --bootstrap-server. The command
    /// shows what each partition may lose, and asks for confirmation. The lost nodes can rejoin
    /// only with empty data directories. If the node requires authentication and is still waiting
    /// for its cluster, authenticate with --cert DATA_DIR/security/node.pem; no other credentials
    /// work.
    Recover(RecoverClusterArgs),
    /// Print a token for 'walser start --join'. Its holder can obtain every permission in the
    /// cluster.
    Token(TokenArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ClusterStatusArgs {
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Check instead whether every partition stays writable if this node stops. The default is the
    /// node that answers the command.
    #[arg(long, value_name = "NODE")]
    #[expect(
        clippy::option_option,
        reason = "clap's way to make the value of an option optional"
    )]
    pub(crate) can_stop: Option<Option<i32>>,
    /// Use with --can-stop in a pre-stop hook. Ignores problems that waiting cannot fix, such as a
    /// partition with one replica. Succeeds if the node is not a cluster member. Also succeeds when
    /// the whole cluster is stopping: for 15 seconds, no broker listens, and the node in
    /// WALSER_BOOTSTRAP_SERVER sees no other node catching up. If WALSER_NODE_ID is set, it is the
    /// default for --can-stop. Without a node after --can-stop, a yes is a reservation, so nodes
    /// that ask together stop in turn.
    #[arg(long, requires = "can_stop")]
    pub(crate) stop_hook: bool,
    /// Also fail if a replica is not in sync, or if a partition has yet to get its replicas on
    /// nodes that have joined.
    #[arg(long, conflicts_with = "can_stop")]
    pub(crate) in_sync: bool,
    /// Repeat the check for up to this many seconds, until it succeeds.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub(crate) wait: u64,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct NodeArgs {
    /// The node's id.
    pub(crate) node: i32,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("mode").args(["dry_run", "pause", "resume", "no_wait"]))]
pub(crate) struct RebalanceArgs {
    /// Show the replica moves in progress and the planned moves, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Start no new moves of any kind. Moves in progress run to completion.
    #[arg(long)]
    pub(crate) pause: bool,
    /// Resume moves after --pause.
    #[arg(long)]
    pub(crate) resume: bool,
    /// Return once the moves are requested, without waiting for them to finish.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct RemoveNodeArgs {
    /// The node's id.
    pub(crate) node: i32,
    /// Remove every node with this id or a higher one, the highest first. Succeeds if there is
    /// none.
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) and_higher: bool,
    /// Remove the node at once, even if it holds the only in-sync replica of a partition.
    #[arg(long)]
    pub(crate) force: bool,
    /// Return once the moves are requested, without waiting for them to finish.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RecoverClusterArgs {
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// How a person agrees to a step that may lose records.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Consent {
    /// Do not ask for confirmation. Required when there is no terminal.
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Show what may be lost, and change nothing.
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct TokenArgs {
    /// How long the token is valid, in minutes.
    #[arg(long, value_name = "N", default_value_t = 60)]
    pub(crate) minutes: u32,
    #[command(flatten)]
    pub(crate) local: DataDirArgs,
}

/// The arguments of `cluster adopt`.
#[derive(Debug, clap::Args)]
pub(crate) struct AdoptArgs {
    #[command(flatten)]
    pub(crate) consent: Consent,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}
