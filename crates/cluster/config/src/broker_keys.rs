//! The general broker settings. Larger subjects have tables of their own, which are joined here.
//!
//! Defaults are Kafka 4.4's unless the row says how it differs. The keys that give topics their
//! defaults are here as well; what they mean is said in [`super::TOPIC_KEYS`].

use std::sync::LazyLock;

use super::group_keys::KEYS_FOR_GROUPS;
use super::key::ConfigKey;
use super::key::ValidValues::{
    Any, Directory, Id, Listeners, OneOf, Protocols, Range, RangeOrDefault,
};
use super::key::ValueType::{Boolean, Int, List, Long, String as Text};
use super::log_keys::LOG_KEYS;
use super::protocols;
use super::security_keys::SECURITY_KEYS;

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;

/// The tables of all subjects but the protocols, whose tables are in [`protocols::KEY_TABLES`].
#[rustfmt::skip]
const TABLES: &[&[ConfigKey]] = &[
    GENERAL_KEYS,
    super::balance_keys::BALANCE_KEYS,
    crate::protocol_keys::PROTOCOL_KEYS,
    KEYS_FOR_GROUPS,
    LOG_KEYS,
    super::mirror_keys::MIRROR_KEYS,
    super::remote_keys::REMOTE_KEYS,
    SECURITY_KEYS,
];

/// Every broker setting, sorted by name.
pub static BROKER_KEYS: LazyLock<Vec<ConfigKey>> = LazyLock::new(|| {
    let mut all = TABLES.concat();
    all.extend(protocols::KEY_TABLES.concat());
    all.sort_unstable_by_key(|key| key.name);
    all
});

const GENERAL_KEYS: &[ConfigKey] = &[
    ConfigKey::broker(
        "advertised.listeners",
        List,
        None,
        Listeners,
        "The address that clients connect to, for each listener. Defaults to listeners. Required when the broker listens on every address of the machine.",
    )
    .high(),
    ConfigKey::broker(
        "allow.insecure.listeners",
        Boolean,
        Some("false"),
        Any,
        "Whether a listener without encryption or authentication may serve other machines. This setting does not disable authentication on any listener.",
    )
    .high()
    .differs("Kafka has no such setting and always allows it"),
    ConfigKey::broker(
        "allow.start.without.login",
        Boolean,
        Some("false"),
        Any,
        "Whether a node of a secured cluster may start without authentication, so that every client has every permission. 'walser start --insecure' sets it.",
    )
    .not_in_kafka("Kafka does not remember that it was secured"),
    ConfigKey::broker(
        "auto.create.topics.enable",
        Boolean,
        Some("true"),
        Any,
        "Whether a metadata request for a topic that does not exist creates it.",
    )
    .live()
    .high()
    .differs("Kafka reads it only at start"),
    ConfigKey::broker(
        "broker.id",
        Int,
        None,
        Range(-1, INT_MAX),
        "The older name of node.id. It applies when node.id is not set.",
    ),
    ConfigKey::broker(
        "broker.rack",
        Text,
        None,
        Any,
        "The rack or zone of this broker. Clients see it in the metadata.",
    ),
    ConfigKey::broker(
        "cluster.id",
        Text,
        None,
        Id,
        "The id of a new cluster; random by default. An existing cluster keeps its id.",
    )
    .low()
    .differs("Kafka takes it when its storage is formatted"),
    ConfigKey::broker(
        "cluster.join",
        List,
        None,
        Any,
        "Nodes of the cluster to join, each as HOST:PORT; one reachable node is enough. All nodes can use the same list: they form a new cluster only if every node on the list answers and has no data. 'walser start --join' sets it.",
    )
    .high()
    .not_in_kafka("Kafka has controller.quorum.bootstrap.servers instead"),
    ConfigKey::broker(
        "compression.gzip.level",
        Int,
        Some("-1"),
        RangeOrDefault(1, 9),
        "Default of the topic setting compression.gzip.level.",
    )
    .live(),
    ConfigKey::broker(
        "compression.type",
        Text,
        Some("producer"),
        OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "Default of the topic setting compression.type.",
    )
    .live()
    .high(),
    ConfigKey::broker(
        "compression.zstd.level",
        Int,
        Some("3"),
        Range(-131_072, 22),
        "Default of the topic setting compression.zstd.level.",
    )
    .live(),
    ConfigKey::broker(
        "connections.max.idle.ms",
        Long,
        Some("600000"),
        Range(-1, LONG_MAX),
        "How many milliseconds a connection may stay without a request before it is closed. -1 never closes it.",
    ),
    ConfigKey::broker(
        "controller.listener.names",
        List,
        None,
        Any,
        "The listeners for Kafka's controllers. Walser ignores these listeners: each broker is its own controller.",
    ),
    ConfigKey::broker(
        "controller.quorum.bootstrap.servers",
        List,
        None,
        Any,
        "Kafka's name for cluster.join. It applies when cluster.join is not set. The node ignores its own addresses in the list.",
    )
    .low(),
    ConfigKey::broker(
        "default.replication.factor",
        Int,
        Some("1"),
        Range(1, 32_767),
        "The number of replicas of a topic that is created without a replication factor. If this is not set, the topic has a replica on each node, up to three, and gains replicas as nodes join.",
    )
    .differs("In Kafka, topics do not gain replicas automatically"),
    ConfigKey::broker(
        "delete.topic.enable",
        Boolean,
        Some("true"),
        Any,
        "Whether topics can be deleted.",
    )
    .high(),
ConfigKey::broker("errors.deadletterqueue.auto.create.topics.enable", Boolean, Some("false"), Any, "Whether the broker creates the dead-letter topic of a share group if it does not exist.").live(),
ConfigKey::broker("errors.deadletterqueue.topic.name.prefix", Text, Some("dlq."), Any, "The required prefix of dead-letter topic names. An empty value allows every name.").live(),
    ConfigKey::broker(
        "fetch.max.bytes",
        Int,
        Some("57671680"),
        Range(1024, INT_MAX),
        "The largest number of record bytes in one fetch reply, whatever the client asks for. A first batch that is larger is sent anyway.",
    ),
    ConfigKey::broker(
        "inter.broker.listener.name",
        Text,
        None,
        Any,
        "The listener that the other brokers of the cluster connect to. By default it is the first one.",
    ),
    ConfigKey::broker(
        "listener.security.protocol.map",
        List,
        Some("PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL"),
        Protocols,
        "The security protocol of each listener, by listener name: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.",
    ),
    ConfigKey::broker(
        "listeners",
        List,
        Some("PLAINTEXT://127.0.0.1:9092"),
        Listeners,
        "The addresses that the broker listens on. Addresses other than loopback require TLS and authentication, or allow.insecure.listeners. Port 0 picks a free port. The default listener also accepts connections on ::1, like the default listeners of the other protocols.",
    )
    .high()
    .differs("Kafka listens on every address unless told otherwise"),
    ConfigKey::broker(
        "logging.format",
        Text,
        Some("text"),
        OneOf(&["text", "json"]),
        "The format of the lines on standard error.",
    )
    .not_in_kafka("Kafka configures this in log4j"),
    ConfigKey::broker(
        "max.connections",
        Int,
        Some("16384"),
        Range(1, INT_MAX),
        "The largest number of open connections. Further ones are closed at once.",
    )
    .live()
    .differs("Kafka sets no limit; Walser bounds the memory that clients can use"),
    ConfigKey::broker(
        "max.connections.per.ip",
        Int,
        Some("2147483647"),
        Range(0, INT_MAX),
        "The largest number of open connections from one address.",
    )
    .live(),
    ConfigKey::broker(
        "max.incremental.fetch.session.cache.slots",
        Int,
        Some("1000"),
        Range(0, INT_MAX),
        "How many incremental fetch sessions the broker remembers. A client without a session sends its whole list of partitions with each fetch.",
    ),
    ConfigKey::broker(
        "max.decompressed.message.bytes",
        Int,
        Some("2147483639"),
        Range(1, INT_MAX),
        "Default of the topic setting max.decompressed.message.bytes.",
    )
    .live(),
    ConfigKey::broker(
        "message.max.bytes",
        Int,
        Some("1048588"),
        Range(0, INT_MAX),
        "Default of the topic setting max.message.bytes.",
    )
    .live()
    .high(),
    ConfigKey::broker(
        "metadata.log.dir",
        Text,
        None,
        Directory,
        "The directory for the cluster metadata; the first of log.dirs by default. The broker does not start without it. It may be one of log.dirs or another directory.",
    )
    .high(),
    ConfigKey::broker(
        "min.insync.replicas",
        Int,
        Some("1"),
        Range(1, INT_MAX),
        "Default of the topic setting min.insync.replicas. If neither the broker nor the topic sets it, the value is 2 for topics with at least three replicas.",
    )
    .live()
    .high()
    .differs("Kafka's default is 1 whatever the number of replicas is"),
    ConfigKey::broker(
        "node.id",
        Int,
        Some("1"),
        Range(0, INT_MAX),
        "The id of this broker in its cluster. A data directory belongs to the id that first used it.",
    )
    .high()
    .differs("Kafka has no default"),
    ConfigKey::broker(
        "num.io.threads",
        Int,
        None,
        Range(1, 1024),
        "Threads in addition to num.network.threads. Together they are at most one for each processor. No effect if num.network.threads is not set.",
    )
    .low()
    .differs("Kafka's default is 8, in a pool of their own"),
    ConfigKey::broker(
        "num.network.threads",
        Int,
        None,
        Range(1, 1024),
        "The number of threads that serve connections, appends and reads; one for each processor by default.",
    )
    .differs("Kafka's default is 3, plus 8 num.io.threads; in Walser one thread handles a request from socket to log"),
    ConfigKey::broker(
        "num.partitions",
        Int,
        Some("1"),
        Range(1, INT_MAX),
        "The number of partitions of a topic that is created without a partition count.",
    )
    .live()
    .differs("Kafka reads it only at start"),
    ConfigKey::broker(
        "offset.metadata.max.bytes",
        Int,
        Some("4096"),
        Range(0, INT_MAX),
        "The longest text that a client may store with a committed offset.",
    ),
    ConfigKey::broker(
        "offsets.commit.timeout.ms",
        Int,
        Some("5000"),
        Range(1, INT_MAX),
        "How long a group's request waits until its changes are on enough replicas. The client is then told to try again.",
    ),
    ConfigKey::broker(
        "offsets.retention.check.interval.ms",
        Long,
        Some("600000"),
        Range(1, LONG_MAX),
        "How often the broker looks for committed offsets whose retention time has passed.",
    ),
    ConfigKey::broker(
        "offsets.retention.minutes",
        Int,
        Some("10080"),
        Range(1, INT_MAX),
        "How many minutes a group's committed offsets are kept after its last member has left.",
    )
    .high(),
    ConfigKey::broker(
        "offsets.topic.num.partitions",
        Int,
        Some("50"),
        Range(1, INT_MAX),
        "The number of partitions that __consumer_offsets is created with. It cannot change later.",
    ),
    ConfigKey::broker(
        "offsets.topic.segment.bytes",
        Int,
        Some("104857600"),
        Range(1_048_576, INT_MAX),
        "The segment size of __consumer_offsets.",
    ),
    ConfigKey::broker(
        "max.new.producers",
        Int,
        Some("4000000"),
        Range(1, INT_MAX),
        "The maximum number of new idempotent producers of authenticated users that a node tracks within producer.id.expiration.ms. A producer counts once for each partition. When a user reaches its per-user limit, that user's new producers are refused.",
    )
    .low()
    .live()
    .not_in_kafka("Kafka sets no limit"),
    ConfigKey::broker(
        "producer.id.expiration.ms",
        Int,
        Some("86400000"),
        Range(1, INT_MAX),
        "How many milliseconds after its last record a partition forgets an idempotent producer.",
    )
    .low()
    .live(),
    ConfigKey::broker(
        "queued.max.request.bytes",
        Long,
        Some("268435456"),
        Range(1_048_576, LONG_MAX),
        "The memory limit for all requests and replies in flight. At the limit, the broker stops reading from connections until memory is free again.",
    )
    .high()
    .differs("Kafka sets no limit and counts requests only"),
ConfigKey::broker("replica.alter.log.dirs.io.max.bytes.per.second", Long, Some("9223372036854775807"), Range(0, LONG_MAX), "How fast a partition is copied to another log directory. Values below 65536 count as 65536.").low().live(),
    ConfigKey::broker(
        "replica.lag.time.max.ms",
        Long,
        Some("30000"),
        Range(1, LONG_MAX),
        "How long a follower may be behind its leader before it is removed from the in-sync replicas (ISR).",
    ),
ConfigKey::broker("share.coordinator.state.topic.min.isr",
        Int,
        Some("2"),
        Range(1, INT_MAX),
        "The min.insync.replicas of __share_group_state when it is created, at most its number of replicas.",
    )
    .low(),
    ConfigKey::broker(
        "share.coordinator.state.topic.num.partitions",
        Int,
        Some("50"),
        Range(1, INT_MAX),
        "The number of partitions that __share_group_state is created with. It cannot change later.",
    )
    .low(),
    ConfigKey::broker(
        "share.coordinator.state.topic.segment.bytes",
        Int,
        Some("104857600"),
        Range(1_048_576, INT_MAX),
        "The segment size that __share_group_state is created with.",
    )
    .low(),
ConfigKey::broker("share.coordinator.write.timeout.ms", Int, Some("5000"), Range(1, INT_MAX), "How long a change of a share partition waits until it is on enough replicas.").low(),
    ConfigKey::broker(
        "socket.request.max.bytes",
        Int,
        Some("104857600"),
        Range(1024, INT_MAX),
        "The largest request. A connection that announces a larger one is closed.",
    )
    .high(),
    ConfigKey::broker(
        "transaction.max.timeout.ms",
        Int,
        Some("900000"),
        Range(1, INT_MAX),
        "The longest timeout that a transactional producer may ask for. The broker aborts a transaction after its timeout.",
    ),
    ConfigKey::broker(
        "transaction.state.log.min.isr",
        Int,
        Some("2"),
        Range(1, INT_MAX),
        "The min.insync.replicas of __transaction_state when it is created, at most its number of replicas.",
    )
    .low(),
    ConfigKey::broker(
        "transaction.state.log.num.partitions",
        Int,
        Some("50"),
        Range(1, INT_MAX),
        "The number of partitions that __transaction_state is created with. It cannot change later.",
    )
    .low(),
    ConfigKey::broker(
        "transaction.state.log.segment.bytes",
        Int,
        Some("104857600"),
        Range(1_048_576, INT_MAX),
        "The segment size that __transaction_state is created with.",
    )
    .low(),
    ConfigKey::broker(
        "transactional.id.expiration.ms",
        Int,
        Some("604800000"),
        Range(1, INT_MAX),
        "How long a transactional id is remembered after its last transaction.",
    ),
    ConfigKey::broker(
        "unclean.leader.election.enable",
        Boolean,
        Some("false"),
        Any,
        "Default of the topic setting unclean.leader.election.enable.",
    )
    .live()
    .high(),
];
