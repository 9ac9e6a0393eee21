//! Refuses a record whose key would make an MQTT topic that a longer prefix in `mqtt.rules` maps to another topic.
//!
//! Otherwise a writer of the outer topic could publish to the MQTT topics of the inner one. Readers cannot decide that, because a
//! record from before the longer mapping looks the same, and has to be delivered. A broker without authentication checks nothing.

use config::BrokerConfig;
use log::RecordFault;
use records::batches;

/// Whether any topic needs the check.
pub(crate) fn are_possible(config: &BrokerConfig) -> bool {
    config.security.is_enforced && config.mqtt.rules().nth(1).is_some()
}

/// Finds the first record in `bytes` whose key makes an MQTT topic that `mqtt.rules` maps to another topic than `topic`.
pub(crate) fn find(
    config: &BrokerConfig,
    topic: &str,
    unpacked_bytes_max: usize,
    bytes: &[u8],
) -> Option<RecordFault> {
    let mapping = config.mqtt.rules().find(|rule| *rule.topic == *topic)?;
    if !config.security.is_enforced {
        return None;
    }

    // The mappings of other topics below this topic's prefix, each with the rest of its prefix.
    let others = config.mqtt.rules().filter(|rule| rule.topic != mapping.topic);
    let inner = Vec::from_iter(
        others.filter_map(|rule| Some((rule.prefix.strip_prefix(&*mapping.prefix)?, rule))),
    );
    if inner.is_empty() {
        return None;
    }

    // A batch that cannot be read is skipped here, because the log refuses it anyway.
    batches(bytes).map_while(Result::ok).find_map(|batch| {
        let section = batch.uncompressed_records(unpacked_bytes_max).ok()?;
        (0..).zip(batch.records(&section).map_while(Result::ok)).find_map(|(index, record)| {
            let key = record.key?;
            let (_, rule) = inner.iter().find(|(rest, _)| key.starts_with(rest.as_bytes()))?;
            let message = format!("the record's key makes an MQTT name below {}, which mqtt.rules gives to the topic {}", rule.prefix, rule.topic);
            Some(RecordFault { index, message })
        })
    })
}
