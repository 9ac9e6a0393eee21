//! The settings of the RocketMQ front end, and the defaults of its groups.

use crate::key::ConfigKey;
use crate::key::ValidValues::{Any, OneOf, Range};
use crate::key::ValueType::{Boolean, Int, List, String as Text};

const NO_ROCKETMQ: &str = "Kafka serves no RocketMQ clients";

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("rocketmq.listeners", List, Some("127.0.0.1:8081"), Any, "Where RocketMQ 5 clients connect, with or without TLS: HOST:PORT. If the default port is taken, the next free one is used. If empty, there is no listener.").high().not_in_kafka(NO_ROCKETMQ),
    ConfigKey::broker("rocketmq.remoting.advertised.address", Text, Some(""), Any, "The HOST:PORT that RocketMQ's classic clients receive in topic routes, such as the address of a load balancer. If empty, the listener address of the answering node is used.").not_in_kafka(NO_ROCKETMQ),
    ConfigKey::broker("rocketmq.remoting.listeners", List, Some(""), Any, "Where RocketMQ's classic clients and mqadmin connect, with or without TLS: HOST:PORT. Each address acts as both name server and broker. If empty, there is no listener, unless the setting protocols includes rocketmq-remoting.").high().not_in_kafka(NO_ROCKETMQ),
    ConfigKey::broker("rocketmq.trace.enable", Boolean, Some("false"), Any, "Whether the topic walser-trace records when RocketMQ clients send, receive and acknowledge each message.").live().not_in_kafka(NO_ROCKETMQ),
    ConfigKey::broker("rocketmq.transaction.check.interval.ms", Int, Some("30000"), Range(100, 3_600_000), "How often a producer is asked about a transactional message that is neither committed nor rolled back.").live().not_in_kafka(NO_ROCKETMQ),
];

pub(crate) const CONSUME_ORDER: ConfigKey = ConfigKey::group("rocketmq.consume.order", Text, OneOf(&["concurrent", "fifo", "priority"]), &[], "The order in which RocketMQ consumers receive messages. 'concurrent': one message at a time from each message group. 'fifo': several messages at a time from each message group, and the keys of Kafka records count as message groups too. 'priority': messages from higher-numbered partitions first.").with_default("concurrent").not_in_kafka(NO_ROCKETMQ);

/// For RocketMQ consumers, these replace the defaults of share groups.
pub(crate) const LEASE_DEFAULTS: &[(&str, &str)] = &[
    ("errors.deadletterqueue.copy.record.enable", "true"),
    ("share.auto.offset.reset", "earliest"),
    ("share.delivery.count.limit", "17"),
    ("share.isolation.level", "read_committed"),
    ("share.retry.backoff.max.ms", "7200000"),
    ("share.retry.backoff.ms", "1000"),
];
