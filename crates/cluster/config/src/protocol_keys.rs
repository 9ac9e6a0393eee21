//! The settings that switch protocols on.

use crate::key::ConfigKey;
use crate::key::ValidValues::Any;
use crate::key::ValueType::List;

pub(crate) const PROTOCOL_KEYS: &[ConfigKey] = &[
    ConfigKey::broker("protocols", List, Some(""), Any, "Protocols to serve on the host of the Kafka listener, with the same security: amqp, mqtt, nats, stomp, rocketmq-remoting, rocketmq, http. Unless they are listed, rocketmq and http listen on loopback. 'all' enables every protocol that is off by default, and leaves rocketmq and http on loopback. amqp-management and amqp-metrics must be listed explicitly. A protocol's own listeners setting overrides this setting.").high().not_in_kafka("Kafka serves one protocol"),
    ConfigKey::broker("proxy.protocol.addresses", List, Some(""), Any, "The addresses or networks of load balancers. Each connection from these addresses must begin with a PROXY protocol header. The broker uses the address in that header as the client's address.").not_in_kafka("Kafka lacks the PROXY protocol"),
    ConfigKey::broker("proxy.protocol.ports", List, Some(""), Any, "The ports to which proxy.protocol.addresses applies. Empty means all ports.").not_in_kafka("Kafka lacks the PROXY protocol"),
];
