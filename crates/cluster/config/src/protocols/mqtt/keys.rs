//! The settings of MQTT.

use crate::key::ConfigKey;
use crate::key::ValidValues::{Any, Range};
use crate::key::ValueType::{Boolean, Int, List, Long, String as Text};

const NO_MQTT: &str = "Kafka serves no MQTT clients";
const INT_MAX: i64 = i32::MAX as i64;

pub(crate) const KEYS: &[ConfigKey] = &[
    ConfigKey::broker("mqtt.amq.topic.filters", List, Some(""), Any, "Topic filters, such as plant/#, for the MQTT topics that are bridged to and from the AMQP exchange amq.topic. Slashes in an MQTT topic become dots in the routing key, and the reverse.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.drop.denied", Boolean, Some("false"), Any, "Whether ACL denials are silent, as in Mosquitto. If true, a denied message or will message is dropped, and a topic filter that is wider than the client's permissions delivers only the allowed messages.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.listeners", List, Some(""), Any, "Where MQTT clients connect: HOST:PORT. Each port accepts TCP, TLS and WebSocket. If empty, there is no listener, unless the setting protocols includes mqtt.").high().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.connections", Int, Some("1000000"), Range(0, INT_MAX), "The maximum number of MQTT connections on a node. They never use more than three quarters of the node's limit on open files.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.inflight", Int, Some("256"), Range(1, 4_096), "The maximum number of unacknowledged messages in flight to one subscriber. An MQTT 5 client can ask for fewer.").live().low().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.packet.bytes", Int, Some("1048576"), Range(1_024, 16 << 20), "The largest packet that a client may send. The max.message.bytes of a topic applies too.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.queued.ms", Long, Some("2592000000"), Range(0, i64::MAX), "How long the default retention keeps a message that a persistent session or a shared subscription has not received. A retention that is set on the topic deletes it earlier.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.retained.bytes", Long, Some("1073741824"), Range(0, i64::MAX), "The memory limit for the retained messages of the cluster. Above the limit, a publish with the retain flag is refused, unless it replaces a message that is as large.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.session.expiry.seconds", Long, Some("4294967295"), Range(0, u32::MAX as i64), "The maximum session expiry: how long a session is kept after its client disconnects. With the default, there is no maximum.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.sessions", Int, Some("2000000"), Range(0, INT_MAX), "The approximate maximum number of MQTT sessions in the cluster, connected or not.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.max.subscriptions", Int, Some("100000"), Range(1, 150_000), "The maximum number of subscriptions of one MQTT session.").live().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.rules", List, Some(""), Any, "The MQTT topic mappings. Each maps a prefix of MQTT topics to a Kafka topic, such as orders/=orders,plant/=sensors. The longest matching prefix wins, and the rest of the MQTT topic becomes the record's key.").live().high().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.state.topic.num.partitions", Int, Some("8"), Range(1, 256), "The number of partitions of __mqtt_state, which holds sessions and retained messages. It applies only when the topic is created.").low().not_in_kafka(NO_MQTT),
    ConfigKey::broker("mqtt.topic", Text, Some("mqtt"), Any, "The Kafka topic that stores messages whose MQTT topic matches no mapping in mqtt.rules.").live().not_in_kafka(NO_MQTT),
];

#[cfg(test)]
mod tests {
    use crate::{BrokerConfig, Format, Settings};

    fn read(rules: &str) -> Option<BrokerConfig> {
        let mut settings = Settings::new();
        assert_eq!(
            settings.add_file("file", Format::Properties, format!("mqtt.rules={rules}")),
            []
        );
        BrokerConfig::from_settings(settings).ok()
    }

    #[test]
    fn the_longest_prefix_wins_however_it_is_written() {
        let config = read("a=one, a/b/# = two,c/=three").unwrap().mqtt;
        for (name, topic) in [
            ("a/x", "one"),
            ("a/b/", "two"),
            ("a/b", "one"),
            ("a", "mqtt"),
            ("c/#", "three"),
        ] {
            assert_eq!(&*config.rule_for(name).topic, topic, "{name}");
        }
    }

    #[test]
    fn rules_with_another_separator_do_not_become_one() {
        for separator in [";", " ", " ; ", "|", "，", "；", "、"] {
            assert!(
                read(&format!("a/=one{separator}b/=two")).is_none(),
                "{separator}"
            );
        }
        assert_eq!(
            &*read("site=a/=one").unwrap().mqtt.rule_for("site=a/x").topic,
            "one"
        );
    }

    #[test]
    fn ambiguous_rules_and_internal_topics_are_refused() {
        for rules in [
            "a",
            "=t",
            "a/+/=t",
            "a=__mqtt_state",
            "a=b c",
            "a=t,b=t",
            "a=t,a/=u",
            "a=mqtt",
        ] {
            assert!(read(rules).is_none(), "{rules}");
        }
    }
}
