//! The special names of Mosquitto and EMQX: `$SYS` and `$delayed`.

use broker::config::MqttConfig;
use gateway::{Kind, Result};

/// EMQX's longest delay.
const DELAY_SECONDS_MAX: u32 = 4_294_967;

/// Whether only the broker publishes under this name. Mosquitto's bridges report their states below
/// `$SYS` too.
pub(crate) fn is_system_topic(mqtt_topic: &str) -> bool {
    let is_broker_stat =
        mqtt_topic.starts_with("$SYS/broker/") || mqtt_topic.starts_with("$SYS/brokers/");
    is_broker_stat && !names::matches("$SYS/broker/connection/+/state", mqtt_topic)
}

/// The MQTT topic that a client needs write permission for, to publish to `text`. Fails if no
/// client may.
pub(crate) fn published_name(text: &str) -> Result<&str> {
    let (_, mqtt_topic) = split_delay(text)?;
    Kind::Denied.ensure(
        !is_system_topic(mqtt_topic),
        "Only the broker publishes below $SYS/broker.",
    )?;
    Ok(mqtt_topic)
}

/// Whether a denied message or will is dropped, instead of ending its connection. A bridge must be
/// able to connect without further permissions.
pub(crate) fn drops_denied_silently(config: &MqttConfig, mqtt_topic: &str) -> bool {
    config.drops_denied || mqtt_topic.starts_with("$SYS/")
}

/// Splits `$delayed/SECONDS/NAME` into the delay and the MQTT topic. Any other topic has no delay.
pub(crate) fn split_delay(text: &str) -> Result<(u32, &str)> {
    let has_number = |rest: &&str| {
        rest.starts_with(|first: char| first.is_ascii_digit() || first == '-' || first == '+')
    };
    let Some(rest) = text.strip_prefix("$delayed/").filter(has_number) else {
        return Ok((0, text));
    };

    let parts = rest
        .split_once('/')
        .and_then(|(seconds, mqtt_topic)| Some((seconds.parse().ok()?, mqtt_topic)));
    parts
        .filter(|(seconds, mqtt_topic)| {
            *seconds <= DELAY_SECONDS_MAX
                && !mqtt_topic.is_empty()
                && !mqtt_topic.starts_with("$delayed/")
        })
        .ok_or_else(|| {
            Kind::Invalid.error(format_args!(
                "A delayed name is $delayed/SECONDS/NAME, with at most {DELAY_SECONDS_MAX} seconds."
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_figures_below_sys_belong_to_the_broker() {
        assert_eq!(
            ["$SYS/broker/uptime", "$SYS/app/state"].map(is_system_topic),
            [true, false]
        );
    }

    #[test]
    fn a_delay_is_a_number_before_a_name() {
        for (text, expected) in [
            ("a/b", Some((0, "a/b"))),
            ("$delayed/15/a/b", Some((15, "a/b"))),
            ("$delayed/jobs", Some((0, "$delayed/jobs"))),
            ("$delayed/15/", None),
            ("$delayed/-1/a", None),
            ("$delayed/4294968/a", None),
            ("$delayed/1/$delayed/1/a", None),
        ] {
            assert_eq!(split_delay(text).ok(), expected, "{text}");
        }
    }
}
