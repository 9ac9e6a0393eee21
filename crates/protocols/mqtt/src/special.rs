//! The special names of Mosquitto and EMQX: `$SYS` and `$delayed`.

use broker::config::MqttConfig;
use gateway::{Kind, Result};

/// EMQX's longest delay.
const DELAY_SECONDS_MAX: u32 = 4_294_967;

/// Whether only the broker publishes under this name. Mosquitto's bridges report their states below `$SYS` too.
pub(crate) fn is_system(name: &str) -> bool {
    let is_figure = name.starts_with("$SYS/broker/") || name.starts_with("$SYS/brokers/");
    is_figure && !names::matches("$SYS/broker/connection/+/state", name)
}

/// The name that a client needs the permission for, to publish to `text`. Fails if no client may.
pub(crate) fn published_name(text: &str) -> Result<&str> {
    let (_, name) = split_delay(text)?;
    Kind::Denied.unless(!is_system(name), "Only the broker publishes below $SYS/broker.")?;
    Ok(name)
}

/// Whether a denied message or will is dropped, instead of ending its connection. A bridge must get in without further rights.
pub(crate) fn is_silent(config: &MqttConfig, name: &str) -> bool {
    config.drops_denied || name.starts_with("$SYS/")
}

/// The seconds and the name in `$delayed/SECONDS/NAME`. Any other name has no delay.
pub(crate) fn split_delay(text: &str) -> Result<(u32, &str)> {
    let has_number =
        |rest: &&str| rest.starts_with(|it: char| it.is_ascii_digit() || it == '-' || it == '+');
    let Some(rest) = text.strip_prefix("$delayed/").filter(has_number) else {
        return Ok((0, text));
    };

    let parts =
        rest.split_once('/').and_then(|(seconds, name)| Some((seconds.parse().ok()?, name)));
    parts
        .filter(|(seconds, name)| {
            *seconds <= DELAY_SECONDS_MAX && !name.is_empty() && !name.starts_with("$delayed/")
        })
        .ok_or_else(|| {
            Kind::Invalid.because(format_args!(
                "A delayed name is $delayed/SECONDS/NAME, with at most {DELAY_SECONDS_MAX} seconds."
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_figures_below_sys_belong_to_the_broker() {
        assert_eq!(["$SYS/broker/uptime", "$SYS/app/state"].map(is_system), [true, false]);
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
