//! Rejects a record whose key would make an MQTT topic that a longer prefix in `mqtt.rules` maps to
//! another topic.
//!
//! Otherwise a writer of the outer topic could publish to the MQTT topics of the inner one. Readers
//! cannot decide that, because a record from before the longer mapping looks the same, and has to
//! be delivered. A broker without authentication checks nothing.

use config::BrokerConfig;
use log::RejectedRecord;
use records::batches;

/// Whether any topic needs the check of its record keys: authorization is on, and there are several
/// MQTT mappings.
pub(crate) fn is_check_needed(config: &BrokerConfig) -> bool {
    config.security.enforces_acls && config.mqtt.mapping_rules().nth(1).is_some()
}

/// Finds the first record in the batches `bytes` that would publish to an MQTT topic of another log
/// topic than `topic`.
///
/// `mqtt.rules` maps prefixes of MQTT topics to log topics, and a record's key is the rest of its
/// MQTT topic. So a key can reach into a longer prefix, for which the producer may have no
/// permission. Returns `None` if no record does.
pub(crate) fn find_misrouted_record(
    config: &BrokerConfig,
    topic: &str,
    decompressed_bytes_max: usize,
    bytes: &[u8],
) -> Option<RejectedRecord> {
    let mapping = config
        .mqtt
        .mapping_rules()
        .find(|rule| *rule.topic == *topic)?;
    if !config.security.enforces_acls {
        return None;
    }

    // The mappings of other topics below this topic's prefix, each with the rest of its prefix.
    let other_mappings = config
        .mqtt
        .mapping_rules()
        .filter(|rule| rule.topic != mapping.topic);
    let nested_mappings = Vec::from_iter(
        other_mappings.filter_map(|rule| Some((rule.prefix.strip_prefix(&*mapping.prefix)?, rule))),
    );
    if nested_mappings.is_empty() {
        return None;
    }

    // A batch that cannot be read is skipped here, because the log rejects it anyway.
    batches(bytes).map_while(Result::ok).find_map(|batch| {
        let record_bytes = batch.uncompressed_records(decompressed_bytes_max).ok()?;
        (0..).zip(batch.records(&record_bytes).map_while(Result::ok)).find_map(|(index, record)| {
            let key = record.key?;
            let (_, rule) = nested_mappings.iter().find(|(prefix_rest, _)| key.starts_with(prefix_rest.as_bytes()))?;
            let message = format!("the record's key makes an MQTT name below {}, which mqtt.rules gives to the topic {}", rule.prefix, rule.topic);
            Some(RejectedRecord { index, message })
        })
    })
}
