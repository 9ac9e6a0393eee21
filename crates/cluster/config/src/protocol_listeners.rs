//! Which protocols are switched on, and at which addresses they listen.

use crate::broker::BrokerConfig;
use crate::list;
use crate::listener::Listener;
use crate::protocols::Protocol;
use crate::reader::SettingsReader;

impl BrokerConfig {
    /// The items of `protocols`, in lower case.
    #[must_use]
    pub fn protocols(&self) -> Vec<String> {
        let text = SettingsReader {
            settings: self.settings(),
        }
        .text("protocols")
        .unwrap_or_default();
        list::items(&text)
            .flat_map(str::split_whitespace)
            .map(str::to_ascii_lowercase)
            .collect()
    }

    /// Whether the protocol's own `listeners` setting is given.
    #[must_use]
    pub fn has_listeners_of(&self, protocol: Protocol) -> bool {
        !self
            .settings()
            .explicit(&protocol.listeners_setting())
            .is_empty()
    }

    /// The addresses at which other machines can reach this node, each with its protocol, such as
    /// `mqtt 0.0.0.0:1883`.
    #[must_use]
    pub fn public_addresses(&self) -> Vec<String> {
        let kafka = self
            .listeners
            .iter()
            .filter(|listener| !listener.is_loopback());
        let mut addresses = Vec::from_iter(kafka.map(ToString::to_string));

        for protocol in Protocol::ALL.into_iter().chain([Protocol::NATS_WEBSOCKET]) {
            let listeners = match self.derived_listener(protocol) {
                Some((listener, _)) => listener.host_and_port(),
                None => SettingsReader {
                    settings: self.settings(),
                }
                .text(&protocol.listeners_setting())
                .unwrap_or_default(),
            };
            for item in list::items(&listeners) {
                let address = item
                    .rsplit("://")
                    .next()
                    .unwrap_or(item)
                    .trim_end_matches('/');
                if !Listener::parse(&format!("ANY://{address}"))
                    .is_some_and(|listener| listener.is_loopback())
                {
                    addresses.push(format!("{} {address}", protocol.name));
                }
            }
        }
        addresses
    }

    /// Derives the listener of another protocol, such as MQTT, that the setting `protocols`
    /// enables. It has the host and the security of Kafka's listener for clients, and the
    /// protocol's usual port. The bool says whether it has TLS.
    ///
    /// `None` if `protocols` does not name the protocol, or if the protocol has its own `listeners`
    /// setting or no usual port.
    #[must_use]
    pub fn derived_listener(&self, protocol: Protocol) -> Option<(Listener, bool)> {
        // `all` opens no interface for administration, and leaves the default protocols on
        // loopback.
        let is_in_all = !protocol.is_on_by_default
            && ![Protocol::AMQP_MANAGEMENT, Protocol::AMQP_METRICS].contains(&protocol);
        let enables_protocol =
            |name: &String| name == protocol.name || (name == "all" && is_in_all);
        if protocol.port == 0
            || self.has_listeners_of(protocol)
            || !self.protocols().iter().any(enables_protocol)
        {
            return None;
        }

        let kafka_listeners = || self.listeners.iter().zip(&self.security.listeners);
        let (kafka, security) = kafka_listeners()
            .find(|(listener, _)| listener.name != self.node_listener)
            .or(kafka_listeners().next())?;
        let has_tls = security.protocol.has_tls();
        let port = if has_tls {
            protocol.tls_port
        } else {
            protocol.port
        };
        Some((
            Listener {
                port,
                ..kafka.clone()
            },
            has_tls,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::Protocol;
    use crate::{BrokerConfig, Format, Settings};

    #[test]
    fn the_public_addresses_include_those_of_every_protocol() {
        let file = "protocols=amqp\nmqtt.listeners=127.0.0.1:1,0.0.0.0:2\nhttp.listeners=https://[::]:3\nnats.listeners=[::1]:4";
        let mut settings = Settings::new();
        assert_eq!(settings.add_file("file", Format::Properties, file), []);

        let addresses = BrokerConfig::from_settings(settings)
            .unwrap()
            .public_addresses();
        assert_eq!(addresses, ["http [::]:3", "mqtt 0.0.0.0:2"]);
    }

    #[test]
    fn a_named_protocol_gets_the_host_and_the_security_of_kafka() {
        let later = Protocol {
            name: "later",
            port: 7,
            tls_port: 8,
            is_on_by_default: false,
        };
        let two = "listeners=NODES://127.0.0.1:1,SASL_SSL://a:2\ninter.broker.listener.name=NODES\n\
                   listener.security.protocol.map=NODES:SASL_SSL,SASL_SSL:SASL_SSL\n";
        for (file, protocol, expected) in [
            ("", later, None),
            ("protocols=ALL", later, Some(("127.0.0.1:7", false))),
            ("protocols=all", Protocol::HTTP, None),
            (&format!("{two}protocols=all"), later, Some(("a:8", true))),
            (
                &format!("{two}protocols=rocketmq, http"),
                Protocol::HTTP,
                Some(("a:9644", true)),
            ),
            ("protocols=http\nhttp.listeners=", Protocol::HTTP, None),
        ] {
            let mut settings = Settings::new();
            assert_eq!(settings.add_file("file", Format::Properties, file), []);
            let found = BrokerConfig::from_settings(settings)
                .unwrap()
                .derived_listener(protocol);
            let found = found.map(|(listener, has_tls)| (listener.host_and_port(), has_tls));
            assert_eq!(
                found,
                expected.map(|(address, has_tls)| (address.to_owned(), has_tls)),
                "{file}"
            );
        }
    }
}
