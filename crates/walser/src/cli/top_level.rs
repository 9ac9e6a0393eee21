//! The top level of the command line: the global options, and the commands in the order of
//! `--help`.
//!
//! It imports the verbs of the protocols, and they import from `cli`. So `cli` must not re-export
//! it, or the modules would form a cycle.

use clap::{Parser, Subcommand};

use super::{
    AclVerb, BenchVerb, CertVerb, ClusterVerb, CompletionsArgs, ConfigVerb, DlqVerb, DocsArgs,
    DumpArgs, GroupVerb, ImportArgs, ManArgs, MessageVerb, QuickstartArgs, QuotaVerb, StartArgs,
    TopArgs, TopicVerb, UserVerb,
};
use crate::failure::FailureKind;
use crate::verbs::protocols::ProtocolVerb;

/// A distributed messaging system: replicated logs and queues for clients of Kafka, RocketMQ, MQTT,
/// AMQP, STOMP, NATS and HTTP.
#[derive(Debug, Parser)]
#[command(name = "walser", version, after_help = FailureKind::exit_codes_help(), arg_required_else_help = true)]
pub(crate) struct Cli {
    /// What to log to standard error: error, warn, info, debug, trace, or a filter such as
    /// "info,log=debug".
    #[arg(
        long,
        global = true,
        env = "WALSER_LOG",
        value_name = "FILTER",
        hide_env_values = true
    )]
    pub(crate) log_level: Option<String>,

    #[command(subcommand)]
    pub(crate) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Verb {
    /// Start a broker, run a short demonstration, and keep serving.
    ///
    /// Starts a broker on 127.0.0.1 with its data in one directory, creates a topic, sends records
    /// through it, reads them back through a consumer group, and prints what it did and how fast.
    Quickstart(QuickstartArgs),
    /// Run a broker.
    ///
    /// Settings come from their defaults, the configuration file, WALSER_... environment variables
    /// (WALSER_LOG_RETENTION_MS is log.retention.ms) and --set. Later sources in this list override
    /// earlier ones. The KAFKA_... variables of Kafka's container images work as well. SIGTERM and
    /// SIGINT stop the broker cleanly.
    Start(StartArgs),
    /// Create, show, change and delete topics; write and read records.
    #[command(subcommand)]
    Topic(TopicVerb),
    /// Show and delete consumer groups, and move their offsets.
    #[command(subcommand)]
    Group(GroupVerb),
    /// List, redrive or discard the dead letters of groups and queues (DLQ).
    ///
    /// A dead letter is open until it is redriven or discarded. The topic walser-dlq-settled
    /// records which dead letters are no longer open. The dead letter itself stays in its
    /// dead-letter topic until retention deletes it.
    #[command(subcommand)]
    Dlq(DlqVerb),
    /// Find messages by key, id or time, and trace what happened to a message.
    #[command(subcommand)]
    Message(MessageVerb),
    /// Show the backlog of every group, queue and subscriber, in all protocols.
    Backlog(super::insight::BacklogArgs),
    /// Show how a message would be routed, and why, without sending it.
    Route(super::insight::RouteArgs),
    /// List and close the connections of all protocols.
    #[command(subcommand)]
    Connection(super::insight::ConnectionVerb),
    /// Register, show, compare and import the schemas of records.
    ///
    /// Works on the broker's own schema registry. With --registry, works on any registry that has
    /// Confluent's API.
    #[cfg(feature = "registry")]
    #[command(subcommand)]
    Schema(super::schema::SchemaVerb),
    #[command(flatten)]
    Protocol(ProtocolVerb),
    /// Create, list and delete users.
    #[command(subcommand)]
    User(UserVerb),
    /// Manage ACLs, and test a user's permissions.
    #[command(subcommand)]
    Acl(AclVerb),
    /// Set and list quotas for users, client ids and IP addresses.
    #[command(subcommand)]
    Quota(QuotaVerb),
    /// Show, renew, issue and revoke certificates, and replace the cluster's certificate authority
    /// (CA).
    #[command(subcommand)]
    Cert(CertVerb),
    /// Show the state of the cluster, add and remove nodes, and recover the cluster.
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
    /// Works with any Kafka-compatible broker. A later run continues after the last exported file.
    #[cfg(feature = "export")]
    Export(super::export::ExportArgs),
    /// Publish the rows that applications insert into a PostgreSQL outbox table.
    ///
    /// Works with any Kafka-compatible broker. The database password comes from PGPASSWORD, or from
    /// the URL in WALSER_OUTBOX_URL.
    #[cfg(feature = "outbox")]
    #[command(subcommand)]
    Outbox(super::outbox::OutboxVerb),
    /// Mirror a running Kafka or Walser cluster with the same offsets, for migration or failover.
    ///
    /// On a cluster with authentication, only a super user can change a mirror.
    #[cfg(feature = "mirror")]
    #[command(subcommand)]
    Mirror(super::mirror::MirrorVerb),
    /// Back up a running cluster to S3 or a directory, and restore topics or the whole cluster.
    ///
    /// WALSER_BACKUP_PASSWORD encrypts the users, the keys and the other metadata.
    #[command(subcommand)]
    Backup(super::backup::BackupVerb),
    /// Import the data of a stopped Kafka broker.
    ///
    /// Creates a data directory with copies of the topics of a Kafka 4 broker in KRaft mode:
    /// records with their offsets, topic ids and settings, and the offsets of consumer groups.
    /// Checks every batch, and changes nothing in the source. Lists what it does not import;
    /// --dry-run shows that list beforehand.
    Import(ImportArgs),
    /// Print the content of a file in a data directory, without a broker.
    ///
    /// Reads segments (.log), offset indexes (.index), time indexes (.timeindex), key indexes
    /// (.keys), producer snapshots (.snapshot), journal files, the catalogue and the list of
    /// damaged records (quarantine). Reports damage with its position, and exits with 1 if there is
    /// any.
    Dump(DumpArgs),
    /// Print a completion script for a shell.
    Completions(CompletionsArgs),
    /// Print the man page, or write one for every command into a directory.
    Man(ManArgs),
    /// Write the generated pages of the user guide.
    #[command(hide = true)]
    Docs(DocsArgs),
}
