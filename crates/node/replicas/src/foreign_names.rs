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

/// The first such record.
pub(crate) fn find(
    config: &BrokerConfig,
    (topic, unpacked_bytes_max): (&str, usize),
    bytes: &[u8],
) -> Option<RecordFault> {
    let own = config
        .mqtt
        .rules()
        .find(|it| *it.topic == *topic)
        .filter(|_| config.security.is_enforced)?;
    let others = config.mqtt.rules().filter(|it| it.topic != own.topic);
    let inner =
        Vec::from_iter(others.filter_map(|it| Some((it.prefix.strip_prefix(&*own.prefix)?, it))));

    // The log refuses what cannot be read here.
    batches(bytes).take_while(|_| !inner.is_empty()).map_while(Result::ok).find_map(|batch| {
        let section = batch.uncompressed_records(unpacked_bytes_max).ok()?;
        (0..).zip(batch.records(&section).map_while(Result::ok)).find_map(|(index, record)| {
            let key = record.key?;
            let (_, rule) = inner.iter().find(|it| key.starts_with(it.0.as_bytes()))?;
            let message = format!("the record's key makes an MQTT name below {}, which mqtt.rules gives to the topic {}", rule.prefix, rule.topic);
            Some(RecordFault { index, message })
        })
    })
}
