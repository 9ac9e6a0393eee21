//! The settings of notices.

use crate::key::ConfigKey;
use crate::key::ValidValues::{Any, Range};
use crate::key::ValueType::{Int, List, Long, String as Text};

const NO_NOTICES: &str = "Kafka sends no notifications";

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("notify.channels.file", Text, Some(""), Any, "The file that defines the notification channels: webhooks, mail relays and WeChat accounts. All nodes need the same file. If empty, notifications go only to inboxes.").not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.long.term.categories", List, Some("government,health,transport,finance,education"), Any, "The categories that a long-term template can have. WeChat allows such templates only for public services.").live().not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.max.state.bytes", Long, Some("2147483648"), Range(0, i64::MAX), "The memory limit for the users and messages of all notification applications in the cluster. The limit is divided equally among the partitions. Above the limit, new consents and messages are refused.").live().not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.max.streams", Int, Some("20000"), Range(0, i32::MAX as i64), "The maximum number of inbox streams on a node. They never use more than three quarters of the node's limit on open files.").live().not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.retention.ms", Long, Some("2592000000"), Range(1_000, i64::MAX), "How long a notification is kept after it was sent or reached another final state. Its idempotency key is remembered for the same time. With less than a minute, a leader change can send a notification twice.").not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.state.topic.num.partitions", Int, Some("8"), Range(1, 256), "The number of partitions of __notify, whose leaders hold the users and their messages. It applies only when the topic is created.").low().not_in_kafka(NO_NOTICES),
];
