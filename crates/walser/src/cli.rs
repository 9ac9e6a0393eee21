//! The definition of the command line. Parsing, `--help`, completions, man pages and the page
//! `docs/guide/cli.md` all come from it.
//!
//! [`top_level`] lists the commands. This module has their arguments, except those of the
//! protocols, which are beside their verbs.

mod access;
pub(crate) mod backup;
mod cert;
mod cluster;
mod config;
pub(crate) mod connection;
mod credentials;
mod dlq;
#[cfg(feature = "export")]
pub(crate) mod export;
mod format;
mod group;
pub(crate) mod insight;
pub(crate) mod loss_consent;
mod message;
#[cfg(feature = "mirror")]
pub(crate) mod mirror;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
mod rates;
#[cfg_attr(not(feature = "registry"), path = "cli/no_registry.rs")]
mod registry;
#[cfg(feature = "registry")]
pub(crate) mod schema;
pub(crate) mod top_level;
mod topic;
pub(crate) mod values;

#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::Args;

pub(crate) use access::{
    AclArgs, AclVerb, ListAclsArgs, PasswordArgs, QuotaVerb, RemoveAclsArgs, SetPasswordArgs,
    SetQuotaArgs, TestAclArgs, UserArgs, UserVerb,
};
pub(crate) use cert::{AuthorityVerb, CertVerb, DataDirArgs, IssueCertArgs, ReplaceAuthorityArgs};
pub(crate) use cluster::{
    AdoptArgs, CheckArgs, ClusterStatusArgs, ClusterVerb, Consent, NodeArgs, RebalanceArgs,
    RecoverClusterArgs, RemoveNodeArgs, TokenArgs,
};
pub(crate) use config::{ConfigVerb, ExplainArgs, ListKeysArgs, ResourceArgs, SetArgs};
pub(crate) use credentials::Credentials;
pub(crate) use dlq::{
    DeadLetterFilterArgs, DlqVerb, ListDeadLettersArgs, SettleArgs, ShowDeadLettersArgs,
};
pub(crate) use group::{
    DeleteGroupsArgs, DescribeGroupsArgs, GroupVerb, LagArgs, ListGroupsArgs, SeekArgs,
};
pub(crate) use message::{FindMessagesArgs, MessageVerb, SearchRangeArgs, TraceMessageArgs};
pub(crate) use rates::{
    BenchConsumeArgs, BenchProduceArgs, BenchVerb, TopArgs, parse_positive_duration,
};
pub(crate) use registry::DecodeArgs;
#[cfg(feature = "registry")]
pub(crate) use registry::{RegistryArgs, SubjectVersion};
pub(crate) use topic::{
    AlterTopicArgs, ConsumeArgs, CopyArgs, CreateTopicArgs, DeleteTopicsArgs, DescribeTopicsArgs,
    ListTopicsArgs, ProduceArgs, RecoverTopicArgs, TopicVerb, TrimArgs,
};
pub(crate) use values::{
    ConfigAssignment, OutputFormat, Position, SeekTarget, TopicSelector, parse_isolation_level,
};

#[derive(Args, Debug)]
pub(crate) struct QuickstartArgs {
    /// The data directory; created if missing. The default is ./walser-data, or ./walser-quickstart
    /// if ./walser-data cannot be used. With several nodes, the default is ./walser-cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The port to listen on; 0 picks a free one. The default is 9092, or a free one if that is
    /// taken.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// How many records to send with one node. With several nodes, records are sent for a fixed
    /// time instead.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: u64,
    /// How many nodes to start. With several nodes, one node is killed while records are written,
    /// to show that no record is lost.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: u8,
    /// Stop after the demonstration.
    #[arg(long)]
    pub(crate) exit: bool,
}

#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// A configuration file: Kafka's server.properties, or TOML when it ends in .toml.
    #[arg(
        long,
        value_name = "FILE",
        env = "WALSER_CONFIG",
        hide_env_values = true
    )]
    pub(crate) config: Option<PathBuf>,
    /// The data directory, created if missing; the same as --set log.dirs=DIR. For several disks,
    /// list one directory for each disk, separated by commas.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The address to listen on. On any address other than loopback, the broker requires TLS and
    /// authentication. The first start on such an address creates a certificate authority (CA) and
    /// the user admin.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) listen: Option<String>,
    /// Require TLS and authentication on loopback too.
    #[arg(long, conflicts_with = "insecure")]
    pub(crate) secure: bool,
    /// The port to listen on; 0 picks a free one. The host stays as configured.
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// Nodes of the cluster to join, separated by commas; one reachable node is enough. All nodes
    /// can use the same list. Without --join, the node forms its own cluster, which other nodes can
    /// join. If the cluster has its own certificate authority (CA), pass the token that 'walser
    /// cluster token' prints.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Vec<String>,
    /// Protocols to serve on the host of the Kafka listener, with the same security: amqp, mqtt,
    /// nats, stomp, rocketmq-remoting, rocketmq, http. 'all' enables every protocol that is off by
    /// default, and leaves rocketmq and http on loopback.
    #[arg(long, value_name = "LIST")]
    pub(crate) protocols: Vec<String>,
    /// A setting that overrides the file and the environment. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Run without TLS, authentication and ACLs at the --listen address, even if the cluster was
    /// secured. Listeners defined in the settings keep their security protocol. Also sets
    /// allow.insecure.listeners.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Create this file when the node is removed from its cluster, and refuse to start while it
    /// exists. This keeps a removed node from rejoining when a supervisor restarts it.
    #[arg(long, value_name = "FILE")]
    pub(crate) removal_marker: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// A directory in the log.dirs of the Kafka broker. Repeat the option for each.
    #[arg(long, value_name = "DIR", required = true)]
    pub(crate) from: Vec<PathBuf>,
    /// The metadata.log.dir of the Kafka broker, if it is not one of the --from directories.
    #[arg(long, value_name = "DIR")]
    pub(crate) metadata: Option<PathBuf>,
    /// The data directory to create.
    #[arg(long, value_name = "DIR", default_value = "./walser-data")]
    pub(crate) data_dir: PathBuf,
    /// The node.id of the new broker.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) node_id: i32,
    /// Check everything and list what would be imported, without writing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct DumpArgs {
    /// The file.
    pub(crate) file: PathBuf,
    /// Also print the records of each batch.
    #[arg(long)]
    pub(crate) records: bool,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct CompletionsArgs {
    /// The shell.
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// Where to write the pages; without it, the main page goes to standard output.
    pub(crate) dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct DocsArgs {
    /// The directory of the guide.
    #[arg(long, value_name = "DIR")]
    pub(crate) write: PathBuf,
}
