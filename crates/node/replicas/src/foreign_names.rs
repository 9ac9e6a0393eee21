//! Keeps a record out of a topic if its key makes an MQTT name that a longer rule gives to another topic.
//!
//! Otherwise a writer of the outer topic could publish the names of the inner one. Readers cannot decide that, because a record
//! from before the longer rule looks the same, and has to be delivered. A broker without a login checks nothing.

use config::BrokerConfig;
use log::RecordFault;
use records::batches;

/// Whether any topic needs the check.
pub(crate) fn are_possible(config: &BrokerConfig) -> bool {
    config.security.is_enforced && config.mqtt.rules().nth(1).is_some()
}

/// The first record whose key makes an MQTT name that `mqtt.rules` gives to another topic.
pub(crate) fn find(
    config: &BrokerConfig,
    topic: &str,
    unpacked_bytes_max: usize,
    bytes: &[u8],
) -> Option<RecordFault> {
    let own = config.mqtt.rules().find(|rule| *rule.topic == *topic)?;
    if !config.security.is_enforced {
        return None;
    }

    // The rules of other topics below this topic's prefix, each with the rest of its prefix.
    let others = config.mqtt.rules().filter(|rule| rule.topic != own.topic);
    let inner = Vec::from_iter(
        others.filter_map(|rule| Some((rule.prefix.strip_prefix(&*own.prefix)?, rule))),
    );
    if inner.is_empty() {
        return None;
    }

    // The log refuses what cannot be read here.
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
