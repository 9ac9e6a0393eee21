//! Decides whether a dead letter may be redriven to the source that it names.
//!
//! The headers of a dead letter prove nothing, because clients can write them. A redrive has the operator's permissions, so it could
//! put a record where its writer may not. A node judges each [`Claim`] by the settings and the ACLs. The dead letter is then compared
//! with the record in the source.

use std::sync::Arc;

use client::ConsumedRecord;
use serde::{Deserialize, Serialize};

use crate::letters::{DeadLetter, PREFIX, Source};

/// The header with what a publisher of AMQP or STOMP has sent. The broker puts the headers of its own letters beside it.
const AMQP_PROPERTIES: &str = "amqp.properties";
/// With this header, a message that has expired would expire again at once.
const AMQP_EXPIRES: &str = "amqp.expires";

/// What a dead letter says about its origin.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The dead-letter topic.
    pub topic: Arc<str>,
    /// The topic of the record that failed.
    pub source: Arc<str>,
    /// The group that dead-lettered the record. The dead letters of an AMQP queue have none.
    pub group: Option<String>,
    /// Without an offset, a RocketMQ consumer has sent the letter's content itself.
    pub has_offset: bool,
}

/// What a node says about a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trust {
    /// The cluster checks no permissions, so a forger gains nothing.
    Open,
    /// The source does not send its letters to this topic.
    Unrelated,
    /// The source sends its letters to this topic.
    Related {
        /// A user who may not write to the source can write such a letter.
        is_forgeable: bool,
        /// The caller may read the source.
        may_compare: bool,
    },
}

impl DeadLetter {
    /// Reads the origin that this letter names.
    #[must_use]
    pub fn claim(&self) -> Claim {
        Claim {
            topic: self.record.topic.clone(),
            source: self.source.topic.clone(),
            group: self.group.clone(),
            has_offset: self.source_offset.0 >= 0,
        }
    }

    /// Chooses the record to redrive, given what the `source` has at the dead letter's offset. The caller has checked that the source
    /// sends its dead letters to this topic. `None` if the dead letter may be forged.
    pub(crate) fn proven(&self, source: Source, is_forgeable: bool) -> Option<ConsumedRecord> {
        match source {
            Source::NeverHad => None,
            Source::Unknown if is_forgeable => None,
            Source::Unknown => self.copy(),
            Source::Has(mut record) => {
                let Some(copy) = self.copy() else { return Some(record) };
                if copy.value.as_deref().unwrap_or_default()
                    != record.value.as_deref().unwrap_or_default()
                {
                    return None;
                }
                // The key and the headers of a real letter can differ from its record's, so they cannot be compared.
                record.headers.retain(|it| it.name != AMQP_EXPIRES);
                Some(if is_forgeable { record } else { copy })
            }
        }
    }

    /// Whether an AMQP or STOMP publisher has set dead-letter headers itself, which makes this dead letter forgeable. A publisher
    /// reaches a queue through an exchange, without a permission on the queue that a node could find.
    pub(crate) fn has_headers_of_publisher(&self) -> bool {
        let all = self.record.headers.iter().filter(|it| it.name == AMQP_PROPERTIES);
        all.filter_map(|it| it.value.as_deref()).any(|properties| {
            properties.windows(PREFIX.len()).any(|window| window == PREFIX.as_bytes())
        })
    }
}

#[cfg(test)]
mod tests {
    use client::{RecordHeader, TopicPartition};
    use records::{Offset, Timestamp, TimestampType};

    use super::*;

    fn record(key: &'static str, value: &'static str, headers: &[&str]) -> ConsumedRecord {
        let header = |name: &&str| RecordHeader { name: (*name).to_owned(), value: None };
        ConsumedRecord {
            topic: "orders".into(),
            partition: 0,
            offset: Offset(3),
            timestamp: Timestamp(0),
            timestamp_type: TimestampType::CreateTime,
            key: Some(key.into()),
            value: Some(value.into()),
            headers: headers.iter().map(header).collect(),
        }
    }

    fn dead_letter(record: ConsumedRecord) -> DeadLetter {
        DeadLetter {
            record,
            source: TopicPartition::new("orders", 0),
            source_offset: Offset(3),
            source_id: None,
            group: None,
            deliveries: None,
            reason: None,
            is_settled: false,
        }
    }

    #[test]
    fn a_dead_letter_that_contradicts_its_source_is_never_sent() {
        let letter = dead_letter(record("key", "forged", &[]));
        for is_forgeable in [false, true] {
            let source = Source::Has(record("key", "real", &[]));
            assert_eq!(letter.proven(source, is_forgeable), None);
            assert_eq!(letter.proven(Source::NeverHad, is_forgeable), None);
        }
    }

    #[test]
    fn a_copy_without_its_source_is_sent_only_if_nobody_could_forge_it() {
        let letter = dead_letter(record("key", "value", &["own", "__dlq.errors.topic"]));

        assert_eq!(letter.proven(Source::Unknown, false), Some(record("key", "value", &["own"])));
        assert_eq!(letter.proven(Source::Unknown, true), None);
    }

    #[test]
    fn a_forgeable_dead_letter_sends_the_key_and_headers_of_its_source() {
        let letter = dead_letter(record("forged", "value", &["forged"]));
        let source = Source::Has(record("key", "value", &["own", AMQP_EXPIRES]));

        assert_eq!(letter.proven(source, true), Some(record("key", "value", &["own"])));
    }
}
