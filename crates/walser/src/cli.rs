//! The definition of the command line. Parsing, `--help`, completions, man pages and the page
//! `docs/guide/cli.md` all come from it.

mod access;
#[cfg(any(feature = "amqp", feature = "stomp"))]
pub(crate) mod amqp;
pub(crate) mod backup;
mod cert;
mod cluster;
mod config;
mod credentials;
mod dlq;
#[cfg(feature = "export")]
pub(crate) mod export;
mod format;
mod group;
pub(crate) mod insight;
mod message;
#[cfg(feature = "mirror")]
pub(crate) mod mirror;
#[cfg(feature = "mqtt")]
mod mqtt;
mod notify;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
pub(crate) mod preview;
mod rates;
#[cfg_attr(not(feature = "registry"), path = "cli/no_registry.rs")]
mod registry;
pub(crate) mod remote;
#[cfg(feature = "registry")]
pub(crate) mod schema;
#[cfg(feature = "nats")]
mod service;
mod topic;
pub(crate) mod values;

#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

pub(crate) use access::{
    AclVerb, ListAclsArgs, PasswordArgs, QuotaVerb, RuleArgs, SetQuotaArgs, TestAclArgs, UserArgs,
    UserVerb,
};
pub(crate) use cert::{AuthorityVerb, CertVerb, IssueCertArgs, Local, ReplaceAuthorityArgs};
#[cfg(any(feature = "amqp", feature = "mqtt", feature = "stomp"))]
pub(crate) use cluster::ImportConsent;
pub(crate) use cluster::{
    CheckArgs, ClusterStatusArgs, ClusterVerb, Consent, NodeArgs, RebalanceArgs,
    RecoverClusterArgs, RemoveNodeArgs, TokenArgs,
};
pub(crate) use config::{ConfigVerb, ExplainArgs, ListKeysArgs, ResourceArgs, SetArgs};
pub(crate) use credentials::Credentials;
pub(crate) use dlq::{DlqVerb, LetterArgs, ListLettersArgs, SettleArgs, ShowLettersArgs};
pub(crate) use group::{
    DeleteGroupsArgs, DescribeGroupsArgs, GroupVerb, LagArgs, ListGroupsArgs, SeekArgs,
};
pub(crate) use message::{FindMessagesArgs, MessageVerb, SpanArgs, TraceMessageArgs};
#[cfg(feature = "mqtt")]
pub(crate) use mqtt::{ClientArgs, ListClientsArgs, MqttVerb, RetainedArgs, TreeArgs};
pub(crate) use notify::{
    MessageArgs, NotifyVerb, OfApp, OfTemplate, OfUser, RecipientVerb, TemplateVerb,
};
pub(crate) use rates::{BenchConsumeArgs, BenchProduceArgs, BenchVerb, TopArgs};
pub(crate) use registry::DecodeArgs;
#[cfg(feature = "registry")]
pub(crate) use registry::{Place, RegistryArgs};
#[cfg(feature = "nats")]
pub(crate) use service::{CallArgs, DeclareArgs, NatsVerb, ServiceVerb};
pub(crate) use topic::{
    AlterTopicArgs, ConsumeArgs, CopyArgs, CreateTopicArgs, DeleteTopicsArgs, DescribeTopicsArgs,
    ListTopicsArgs, ProduceArgs, RecoverTopicArgs, TopicVerb, TrimArgs,
};
pub(crate) use values::{Assignment, GroupTarget, Move, OutputFormat, Position, isolation};

use crate::failure::ExitMeaning;

/// A distributed messaging system: replicated logs and queues for clients of Kafka, RocketMQ, MQTT,
/// AMQP, STOMP, NATS and HTTP.
#[derive(Debug, Parser)]
#[command(name = "walser", version, after_help = ExitMeaning::help(), arg_required_else_help = true)]
pub(crate) struct Cli {
    /// What to log to standard error: error, warn, info, debug, trace, or a filter such as
    /// "info,log=debug".
    #[arg(long, global = true, env = "WALSER_LOG", value_name = "FILTER", hide_env_values = true)]
    pub(crate) log_level: Option<String>,

    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a broker, show it at work, and keep serving.
    ///
    /// Starts a broker on 127.0.0.1 with its data in one directory, creates a topic, sends records
    /// through it, reads them back through a consumer group, and prints what it did and how fast.
    Quickstart(QuickstartArgs),
    /// Run a broker.
    ///
    /// Settings come from their defaults, the configuration file, WALSER_... environment variables
    /// (WALSER_LOG_RETENTION_MS is log.retention.ms) and --set, each winning over those before it.
    /// The KAFKA_... variables of Kafka's container images work as well.
    /// SIGTERM and SIGINT stop the broker cleanly.
    Start(StartArgs),
    /// Create, show, change and delete topics; write and read records.
    #[command(subcommand)]
    Topic(TopicVerb),
    /// Show and delete consumer groups, and move their offsets.
    #[command(subcommand)]
    Group(GroupVerb),
    /// Show the dead letters of groups and queues, send them again, or discard them.
    ///
    /// A letter is open until it is redriven or discarded. The topic walser-dlq-settled remembers that;
    /// the letter itself stays in its topic until retention deletes it.
    #[command(subcommand)]
    Dlq(DlqVerb),
    /// Find messages by key, id or time, and show what happened to one.
    #[command(subcommand)]
    Message(MessageVerb),
    /// Show what every reader has not finished, in all protocols.
    Backlog(insight::BacklogArgs),
    /// Show where a message would go, and why not elsewhere. Sends nothing.
    Route(insight::RouteArgs),
    /// List and close the connections of all protocols.
    #[command(subcommand)]
    Connection(insight::ConnectionVerb),
    /// Register, show, compare and import the schemas of records.
    ///
    /// Works on the broker's own registry, or with --registry on any that has Confluent's API.
    #[cfg(feature = "registry")]
    #[command(subcommand)]
    Schema(schema::SchemaVerb),
    /// Show and change the exchanges, bindings and queues of AMQP and STOMP.
    #[cfg(any(feature = "amqp", feature = "stomp"))]
    #[command(subcommand)]
    Amqp(amqp::AmqpVerb),
    /// Show MQTT clients and retained messages; publish, subscribe and disconnect.
    #[cfg(feature = "mqtt")]
    #[command(subcommand)]
    Mqtt(MqttVerb),
    /// Publish and subscribe to subjects.
    #[cfg(feature = "nats")]
    #[command(subcommand)]
    Nats(NatsVerb),
    /// Declare, list and call services and their actors.
    #[cfg(feature = "nats")]
    #[command(subcommand)]
    Service(ServiceVerb),
    /// Send notices to people who have agreed to them.
    #[command(subcommand)]
    Notify(NotifyVerb),
    /// Create, list and delete users.
    #[command(subcommand)]
    User(UserVerb),
    /// Allow and deny actions, and test what a user may do.
    #[command(subcommand)]
    Acl(AclVerb),
    /// Limit users, client ids and addresses.
    #[command(subcommand)]
    Quota(QuotaVerb),
    /// Show, renew, issue and revoke certificates, and replace the cluster's own authority.
    #[command(subcommand)]
    Cert(CertVerb),
    /// Show the state of the cluster, invite and remove nodes, and recover it.
    #[command(subcommand)]
    Cluster(ClusterVerb),
    /// Show, explain and change settings.
    #[command(subcommand)]
    Config(ConfigVerb),
    /// Watch the busiest topics and the groups that are furthest behind.
    ///
    /// Works with any Kafka-compatible broker. Ctrl-C ends it.
    Top(TopArgs),
    /// Measure throughput and latency of any Kafka-compatible broker.
    #[command(subcommand)]
    Bench(BenchVerb),
    /// Write the committed records of a topic to Parquet or NDJSON files.
    ///
    /// Works with any Kafka-compatible broker. Started again, it goes on where its files end.
    #[cfg(feature = "export")]
    Export(export::ExportArgs),
    /// Publish the rows that programs insert into a table of PostgreSQL.
    ///
    /// Works with any Kafka-compatible broker. The password comes from PGPASSWORD, or with the URL from WALSER_OUTBOX_URL.
    #[cfg(feature = "outbox")]
    #[command(subcommand)]
    Outbox(outbox::OutboxVerb),
    /// Copy a running Kafka or Walser cluster with the same offsets, and take over from it.
    ///
    /// With logins, a change needs a super user.
    #[cfg(feature = "mirror")]
    #[command(subcommand)]
    Mirror(mirror::MirrorVerb),
    /// Copy a running cluster to S3 or a directory, and restore topics or the whole cluster.
    ///
    /// WALSER_BACKUP_PASSWORD encrypts the users, the keys and the other metadata.
    #[command(subcommand)]
    Backup(backup::BackupVerb),
    /// Take over the data of a stopped Kafka broker.
    ///
    /// Creates a data directory with copies of the topics of a Kafka 4 broker in KRaft mode: records
    /// with their offsets, topic ids and settings, and the offsets of consumer groups. Checks every
    /// batch, and changes nothing in the source. Lists what it does not take over; --dry-run shows
    /// that list beforehand.
    Import(ImportArgs),
    /// Print the content of a file in a data directory, without a broker.
    ///
    /// Takes segments (.log), offset indexes (.index), time indexes (.timeindex), indexes of keys (.keys), producer snapshots
    /// (.snapshot), journal files, the catalogue and the list of damaged records (quarantine).
    /// Reports damage with its position, and exits with 1 if there is any.
    Dump(DumpArgs),
    /// Print a completion script for a shell.
    Completions(CompletionsArgs),
    /// Print the man page, or write one for every command into a directory.
    Man(ManArgs),
    /// Write the generated pages of the user guide.
    #[command(hide = true)]
    Docs(DocsArgs),
}

#[derive(Args, Debug)]
pub(crate) struct QuickstartArgs {
    /// The directory for the data; created if missing. The default is ./walser-data, or ./walser-quickstart if
    /// that cannot be used. For several brokers it is ./walser-cluster.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The port to listen on; 0 picks a free one. The default is 9092, or a free one if that is taken.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// How many records to send through one broker. Several get records for a fixed time.
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) records: u64,
    /// How many brokers to start. With several, one is killed while records are written, to show that none
    /// is lost.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub(crate) nodes: u8,
    /// Stop after the demonstration.
    #[arg(long)]
    pub(crate) exit: bool,
}

#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// A configuration file: Kafka's server.properties, or TOML when it ends in .toml.
    #[arg(long, value_name = "FILE", env = "WALSER_CONFIG", hide_env_values = true)]
    pub(crate) config: Option<PathBuf>,
    /// The directory for the data, created if missing; the same as --set log.dirs=DIR. Separate several,
    /// one for each disk, by commas.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The address to listen on. On any but loopback, the broker demands TLS and a login. Its first start
    /// there creates a certificate authority and the user admin.
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) listen: Option<String>,
    /// Demand TLS and a login on loopback too.
    #[arg(long, conflicts_with = "insecure")]
    pub(crate) secure: bool,
    /// The port to listen on; 0 picks a free one. The host stays as configured.
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<u16>,
    /// Members of the cluster to join, with commas between them; any one will do. All brokers can have the same list.
    /// Without it, the broker is a cluster of its own, which others can join. For a cluster with its own certificate
    /// authority, give what 'walser cluster token' prints.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) join: Vec<String>,
    /// Protocols to serve on the host of the Kafka listener, with the same security: amqp, mqtt, nats, stomp, rocketmq-remoting, rocketmq, http. 'all' switches on
    /// every protocol that is off by default, and leaves these two on loopback.
    #[arg(long, value_name = "LIST")]
    pub(crate) protocols: Vec<String>,
    /// A setting that overrides the file and the environment. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Run without TLS, logins and ACLs at the address of --listen, even if the cluster was secured. Listeners from the settings
    /// keep their protocol. It also sets allow.insecure.listeners.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Create this file when the node is removed from its cluster, and refuse to start while it exists. So a supervisor
    /// that restarts the node does not join it anew.
    #[arg(long, value_name = "FILE")]
    pub(crate) removal_marker: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    /// A directory in the log.dirs of the Kafka broker. Repeat the option for each.
    #[arg(long, value_name = "DIR", required = true)]
    pub(crate) from: Vec<PathBuf>,
    /// The metadata.log.dir of the Kafka broker, if it is not one of them.
    #[arg(long, value_name = "DIR")]
    pub(crate) metadata: Option<PathBuf>,
    /// The data directory to create.
    #[arg(long, value_name = "DIR", default_value = "./walser-data")]
    pub(crate) data_dir: PathBuf,
    /// The node.id of the new broker.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) node_id: i32,
    /// Check everything and list what would be taken over, without writing anything.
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
