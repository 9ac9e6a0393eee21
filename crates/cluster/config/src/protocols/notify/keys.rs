//! The settings of notices.

use crate::key::ConfigKey;
use crate::key::Valid::{Any, Range};
use crate::key::ValueType::{Int, List, Long, String as Text};

const NO_NOTICES: &str = "Kafka sends no notices";

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("notify.channels.file", Text, Some(""), Any, "The file with the webhooks, mail relays and WeChat accounts that notices can use. All nodes need the same. Empty means that notices go only to inboxes.").not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.long.term.categories", List, Some("government,health,transport,finance,education"), Any, "The categories that a long-term template can have. WeChat allows such templates only for public services.").live().not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.max.state.bytes", Long, Some("2147483648"), Range(0, i64::MAX), "The memory for the users and messages of the cluster's applications. Each partition gets an equal part. Beyond it, new consents and messages are refused.").live().not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.max.streams", Int, Some("20000"), Range(0, i32::MAX as i64), "The most inbox streams of a node. They never take more than three quarters of its limit on open files.").live().not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.retention.ms", Long, Some("2592000000"), Range(1_000, i64::MAX), "How long a message stays after it was sent or has ended otherwise. Its idempotency key counts that long. Below a minute, a change of leader can send a message twice.").not_in_kafka(NO_NOTICES),
    ConfigKey::broker("notify.state.topic.num.partitions", Int, Some("8"), Range(1, 256), "The partitions of __notify, whose leaders hold the users and their messages. It counts only when the topic is created.").low().not_in_kafka(NO_NOTICES),
];
