//! The setting that switches protocols on.

use crate::key::ConfigKey;
use crate::key::Valid::Any;
use crate::key::ValueType::List;

pub(crate) const PROTOCOL_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("protocols", List, Some(""), Any, "Protocols to serve on the host of the Kafka listener, with the same security: amqp, mqtt, nats, stomp, rocketmq-remoting, rocketmq, http. Without it, the last two listen on loopback. 'all' switches on every protocol that is off by default, and leaves these two there. A protocol's own listeners setting comes first.").high().not_in_kafka("Kafka serves one protocol"),
];
