//! The settings that switch protocols on.

use crate::key::ConfigKey;
use crate::key::Valid::Any;
use crate::key::ValueType::List;

pub(crate) const PROTOCOL_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("protocols", List, Some(""), Any, "Protocols to serve on the host of the Kafka listener, with the same security: amqp, mqtt, nats, stomp, rocketmq-remoting, rocketmq, http. Without it, the last two listen on loopback. 'all' switches on every protocol that is off by default, and leaves these two there. amqp-management has to be named. A protocol's own listeners setting comes first.").high().not_in_kafka("Kafka serves one protocol"),
    ConfigKey::broker("proxy.protocol.addresses", List, Some(""), Any, "The addresses or networks of load balancers. Each of their connections has to begin with a header of the PROXY protocol, whose address then counts.").not_in_kafka("Kafka lacks the PROXY protocol"),
    ConfigKey::broker("proxy.protocol.ports", List, Some(""), Any, "The ports on which that holds. Empty means all.").not_in_kafka("Kafka lacks the PROXY protocol"),
];
