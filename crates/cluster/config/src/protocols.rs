//! The list of the protocols beside Kafka's: their modules, their tables of settings, and their
//! names and ports.
//!
//! Each protocol has its typed settings in `protocols/NAME.rs`, and its table in
//! `protocols/NAME/keys.rs`. This file names only the tables: the typed settings are read through
//! the joined table, so an import of them would close a cycle of modules.

pub(crate) mod amqp;
pub(crate) mod http;
pub(crate) mod mqtt;
pub(crate) mod nats;
pub(crate) mod notify;
pub(crate) mod rocketmq;

use crate::key::ConfigKey;

/// The broker settings of each protocol. The order has no effect, because the joined table is
/// sorted by name.
pub(crate) const KEY_TABLES: &[&[ConfigKey]] = &[
    amqp::keys::KEYS,
    http::keys::KEYS,
    mqtt::keys::KEYS,
    nats::keys::KEYS,
    notify::keys::KEYS,
    rocketmq::keys::KEYS,
];

/// A protocol beside Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Its name in the setting `protocols`. Its settings begin with that name, with a dot in place
    /// of each dash.
    pub name: &'static str,
    /// Its usual port.
    pub port: u16,
    /// Its usual port where it demands TLS.
    pub tls_port: u16,
    /// Whether it listens on loopback without being named. New protocols do not, so that an upgrade
    /// takes no port.
    pub is_on_by_default: bool,
}

impl Protocol {
    /// RocketMQ 5.
    pub const ROCKETMQ: Protocol = Protocol {
        name: "rocketmq",
        port: 8081,
        tls_port: 8081,
        is_on_by_default: true,
    };
    /// RocketMQ's classic clients.
    pub const ROCKETMQ_REMOTING: Protocol = Protocol {
        name: "rocketmq-remoting",
        port: 9876,
        tls_port: 9876,
        is_on_by_default: false,
    };
    /// The console, the API and the metrics.
    pub const HTTP: Protocol = Protocol {
        name: "http",
        port: 9644,
        tls_port: 9644,
        is_on_by_default: true,
    };
    /// MQTT.
    pub const MQTT: Protocol = Protocol {
        name: "mqtt",
        port: 1883,
        tls_port: 8883,
        is_on_by_default: false,
    };
    /// AMQP 0-9-1 and 1.0.
    pub const AMQP: Protocol = Protocol {
        name: "amqp",
        port: 5672,
        tls_port: 5671,
        is_on_by_default: false,
    };
    /// RabbitMQ's management API. `all` leaves it off, so that an upgrade opens no new interface
    /// for administration.
    pub const AMQP_MANAGEMENT: Protocol = Protocol {
        name: "amqp-management",
        port: 15672,
        tls_port: 15671,
        is_on_by_default: false,
    };
    /// RabbitMQ's metrics for Prometheus. `all` leaves them off too.
    pub const AMQP_METRICS: Protocol = Protocol {
        name: "amqp-metrics",
        port: 15692,
        tls_port: 15691,
        is_on_by_default: false,
    };
    /// STOMP.
    pub const STOMP: Protocol = Protocol {
        name: "stomp",
        port: 61613,
        tls_port: 61614,
        is_on_by_default: false,
    };
    /// NATS.
    pub const NATS: Protocol = Protocol {
        name: "nats",
        port: 4222,
        tls_port: 4222,
        is_on_by_default: false,
    };
    /// NATS over WebSocket. It has no usual port, so only its own setting switches it on.
    pub const NATS_WEBSOCKET: Protocol = Protocol {
        name: "nats.websocket",
        port: 0,
        tls_port: 0,
        is_on_by_default: false,
    };
    /// The protocols that the setting `protocols` can name.
    pub const ALL: [Protocol; 9] = [
        Protocol::ROCKETMQ,
        Protocol::HTTP,
        Protocol::MQTT,
        Protocol::AMQP,
        Protocol::STOMP,
        Protocol::NATS,
        Protocol::ROCKETMQ_REMOTING,
        Protocol::AMQP_MANAGEMENT,
        Protocol::AMQP_METRICS,
    ];

    /// The name of its own `listeners` setting.
    #[must_use]
    pub fn listeners_setting(self) -> String {
        format!("{}.listeners", self.name.replace('-', "."))
    }
}
