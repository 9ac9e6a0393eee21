//! Stamps: the fields of a record that the broker vouches for, and that a client cannot write.
//!
//! [`table`] lists them. Every way in by which a client chooses header names passes its records
//! through [`remove_forged_stamps`]. Protocols that build the headers themselves escape or leave
//! out these names.
//!
//! A false claim is removed and the record is stored, because programs such as MirrorMaker copy
//! records with all their headers. Stored records are never checked again.

pub(crate) mod table;

use std::borrow::Cow;

use fields::Properties;

pub use self::table::{
    AMQP_DEATHS, AMQP_PROPERTIES, AUTHOR_HEADER, DEAD_LETTER_SOURCES, ROCKETMQ_OWNER,
    ROCKETMQ_RETRY,
};
use self::table::{StampRule, stamp_rule};
use crate::record::{Record, Records};
use crate::varint;

/// In [`DEAD_LETTER_SOURCES`], stands for topics whose names are not known.
pub const UNKNOWN_SOURCE: &str = "*";

/// The source topic that a dead letter names. Anybody can write this header.
const DEAD_LETTER_TOPIC: &str = "__dlq.errors.topic";

/// A longer list of sources becomes [`UNKNOWN_SOURCE`], so that a dead letter cannot keep growing.
const SOURCES_BYTES_MAX: usize = 1_024;

/// The name and the value of a header.
pub type Header<'a> = (&'a [u8], Option<&'a [u8]>);

/// A client whose stamps are checked.
#[derive(Clone, Copy, Debug)]
pub struct ProducerIdentity<'a> {
    /// Its user name.
    pub user: &'a str,
    /// Its [`ROCKETMQ_OWNER`], if its protocol writes that header.
    pub owner_hash: Option<&'a str>,
}

/// What becomes of a header that a client has sent.
#[derive(Debug)]
pub enum HeaderAction {
    /// It stays.
    Keep,
    /// It goes.
    Remove,
    /// It gets this value.
    Replace(Vec<u8>),
}

impl ProducerIdentity<'_> {
    /// Decides whether to keep a header that this producer has sent. A stamp is a header that the
    /// broker vouches for, so a producer must not forge one. Other headers always stay.
    #[must_use]
    pub fn check_header(self, (name, value): Header<'_>) -> HeaderAction {
        match stamp_rule(name) {
            None => HeaderAction::Keep,
            Some(StampRule::MatchesOwnerHash) if value == self.owner_hash.map(str::as_bytes) => {
                HeaderAction::Keep
            }
            Some(StampRule::BrokerOnly | StampRule::MatchesOwnerHash) => HeaderAction::Remove,
            // The AMQP `user-id` property has to name the authenticated user.
            Some(StampRule::MatchesUserId) => match Properties::parse(value.unwrap_or_default()) {
                Ok(properties)
                    if properties
                        .user_id
                        .is_some_and(|id| id != self.user.as_bytes()) =>
                {
                    HeaderAction::Replace(
                        Properties {
                            user_id: None,
                            ..properties
                        }
                        .encode(),
                    )
                }
                // Consumers ignore malformed properties.
                Ok(_) | Err(_) => HeaderAction::Keep,
            },
        }
    }
}

/// Rewrites a record section without the stamps that its producer has forged. A stamp is a header
/// that the broker vouches for, such as the sender's identity. Returns `None` if nothing has to
/// change. The records must be valid.
#[must_use]
pub fn remove_forged_stamps(
    records: Records<'_>,
    producer: ProducerIdentity<'_>,
) -> Option<Vec<u8>> {
    let is_kept = |header| matches!(producer.check_header(header), HeaderAction::Keep);
    if records
        .clone()
        .flatten()
        .flat_map(|record| record.headers)
        .all(is_kept)
    {
        return None;
    }

    let mut section = Vec::with_capacity(records.rest().len());
    for record in records.flatten() {
        let headers =
            record
                .headers
                .filter_map(|(name, value)| match producer.check_header((name, value)) {
                    HeaderAction::Keep => Some((name, value.map(Cow::Borrowed))),
                    HeaderAction::Remove => None,
                    HeaderAction::Replace(value) => Some((name, Some(Cow::Owned(value)))),
                });
        write_record(&mut section, &record, headers);
    }
    Some(section)
}

/// Appends `record` to a record section, with `headers` in place of its own.
pub fn write_record<'a, V: AsRef<[u8]>>(
    section: &mut Vec<u8>,
    record: &Record<'_>,
    headers: impl Iterator<Item = (&'a [u8], Option<V>)>,
) {
    let mut encoded_headers = Vec::new();
    let mut header_count = 0;
    for (name, value) in headers {
        put_bytes(&mut encoded_headers, Some(name));
        put_bytes(&mut encoded_headers, value.as_ref().map(AsRef::as_ref));
        header_count += 1;
    }

    // A record's attributes are unused.
    let mut body = vec![0];
    varint::write_i64(&mut body, record.timestamp_delta);
    varint::write_i32(&mut body, record.offset_delta);
    put_bytes(&mut body, record.key);
    put_bytes(&mut body, record.value);
    varint::write_i32(&mut body, header_count);
    body.append(&mut encoded_headers);
    put_bytes(section, Some(&body));
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let Some(bytes) = bytes else {
        return varint::write_i32(out, -1);
    };
    varint::write_i32(out, i32::try_from(bytes.len()).unwrap_or(i32::MAX));
    out.extend_from_slice(bytes);
}

/// Returns the topics from which the broker has copied the record with these headers, as a dead
/// letter or a retry. There are none for a record that a client has written. A copy without the
/// broker's list of sources has an [`UNKNOWN_SOURCE`].
pub fn source_topics<'a>(
    headers: impl Iterator<Item = Header<'a>>,
) -> impl Iterator<Item = &'a str> {
    let mut sources_header = None;
    let mut is_dead_letter = false;
    let mut is_retry = false;
    for (name, value) in headers {
        match str::from_utf8(name) {
            Ok(DEAD_LETTER_SOURCES) => {
                sources_header = value.and_then(|list| str::from_utf8(list).ok());
            }
            Ok(DEAD_LETTER_TOPIC | AMQP_DEATHS) => is_dead_letter = true,
            Ok(ROCKETMQ_RETRY) => is_retry = true,
            _ => {}
        }
    }

    let list = match sources_header {
        // The retry of a dead letter keeps its list of sources, which lacks the dead-letter topic.
        _ if is_retry => UNKNOWN_SOURCE,
        Some(list) => list,
        None if is_dead_letter => UNKNOWN_SOURCE,
        None => "",
    };
    list.split_terminator(',')
}

/// Builds the [`DEAD_LETTER_SOURCES`] header for the dead letter of a record in `topic`: the
/// record's earlier source topics, and then `topic`. A list that gets too long becomes
/// [`UNKNOWN_SOURCE`], so that it cannot keep growing.
#[must_use]
pub fn dead_letter_sources<'a>(
    topic: &'a str,
    headers: impl Iterator<Item = Header<'a>>,
) -> String {
    let earlier = source_topics(headers).filter(|source| *source != topic);
    let list = Vec::from_iter(earlier.chain([topic])).join(",");
    if list.len() > SOURCES_BYTES_MAX {
        UNKNOWN_SOURCE.to_owned()
    } else {
        list
    }
}

#[cfg(test)]
mod tests;
