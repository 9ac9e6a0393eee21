//! The newest retained message of each name. They are copies of records, so they outlast retention.

mod seeking;

use deadlines::Deadlines;
use std::collections::BTreeMap;
use std::ops::Bound;

use broker::access::share;
use broker::coordinator::Accounts;
use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use self::seeking::next_possible_match;
use super::changes::{Changes, RETAINED, decode, decode_with_trailer, encode};
use super::deletions::RetainedDeletions;
use super::kept::RetainedMessage;
use super::message::Message;
use super::scopes::{Scopes, Usage};

/// A page ends after so many messages, bytes, or names that were looked at. The shard is locked
/// meanwhile.
const PAGE_MESSAGES: usize = 256;
const PAGE_BYTES: usize = 64 << 10;
const PAGE_NAMES: usize = 8_192;
/// How many messages a tick or a reservation counts for their scopes. The shard is locked meanwhile.
const COUNTED_PER_STEP: usize = 512;
/// How many a stored message counts. One step of the scan stores hundreds.
const COUNTED_PER_MESSAGE: usize = 8;
/// The most branches in a response.
const BRANCHES_MAX: usize = 500;
/// About what the map and the allocator add to an entry.
const ENTRY_BYTES: usize = 80;
/// At most what an entry encodes besides the message: its position, its time and its Kafka topic's
/// id.
const POSITION_BYTES: usize = 64;

/// The memory that `message` takes as the retained message of `mqtt_topic`, once the client
/// `publisher` has stored it in `topic`.
#[must_use]
pub fn retained_bytes(mqtt_topic: &str, message: &Message, publisher: &str, topic: &str) -> usize {
    let properties = message
        .properties
        .as_ref()
        .map_or(0, |properties| encode(properties).len());
    let name_bytes = mqtt_topic.len() + publisher.len() + topic.len();
    ENTRY_BYTES + POSITION_BYTES + name_bytes + message.payload.len() + properties
}
/// A node's allowance is this fraction of the free space below half of the limit.
const ALLOWANCE_DIVISOR: usize = 8;

/// Some retained messages, in the order of their names.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// The messages. There may be none although more follow.
    pub found: Vec<RetainedMessage>,
    /// More may follow after this name.
    pub resume: Option<String>,
}

/// A level in the tree of names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// A whole name, or a prefix with its final slash.
    pub path: String,
    /// The message of a whole name, with only the beginning of its payload, and the size of that
    /// payload.
    pub kept: Option<(RetainedMessage, usize)>,
}

#[derive(Debug, Default)]
pub(super) struct RetainedStore {
    /// Encoded, and without their names.
    by_name: BTreeMap<Box<str>, Box<[u8]>>,
    expiring: Deadlines<i64, Box<str>>,
    pub bytes: usize,
    /// The bytes per scope. They are counted only from the first time that the store is half full.
    scopes: Option<Scopes>,
    pub deletions: RetainedDeletions,
    pub reservations: super::promises::Reservations,
}

/// What an encoded message counts for its scope.
fn usage_of(mqtt_topic: &str, value: &[u8]) -> Option<Usage> {
    Some(Usage {
        // Only the first field of the message is decoded, which is its partition.
        partition: decode(value)?,
        bytes: ENTRY_BYTES + mqtt_topic.len() + value.len(),
    })
}

fn decode_retained(mqtt_topic: &str, value: &[u8]) -> Option<RetainedMessage> {
    let (retained, topic): (RetainedMessage, _) = decode_with_trailer(value)?;
    Some(RetainedMessage {
        message: Message {
            name: mqtt_topic.to_owned(),
            ..retained.message
        },
        topic,
        ..retained
    })
}

fn encode_retained(retained: &RetainedMessage) -> Vec<u8> {
    let message = Message {
        name: String::new(),
        ..retained.message.clone()
    };
    encode(&(
        RetainedMessage {
            message,
            topic: None,
            ..*retained
        },
        &retained.topic,
    ))
}

impl RetainedStore {
    pub(super) fn count(&self) -> usize {
        self.by_name.len()
    }

    /// Replaces the encoded retained message of `mqtt_topic` in memory, or removes it for `None`.
    /// It updates the expiry timer, the total bytes, and the bytes of the message's quota scope
    /// (the ACL pattern that it counts for). It writes no record.
    pub(super) fn replay(&mut self, mqtt_topic: &str, value: Option<&[u8]>) {
        if let Some(old) = self.by_name.remove(mqtt_topic) {
            self.bytes -= ENTRY_BYTES + mqtt_topic.len() + old.len();
            let retained = decode::<RetainedMessage>(&old);
            if let Some(scopes) = &mut self.scopes
                && let Some(usage) = usage_of(mqtt_topic, &old)
            {
                scopes.remove(mqtt_topic, &usage);
            }
            if let Some(expires_ms) = retained.and_then(|retained| retained.message.expires_ms) {
                self.expiring.cancel(expires_ms, mqtt_topic.into());
            }
        }
        if let Some((value, retained)) = value.zip(value.and_then(decode::<RetainedMessage>)) {
            if let Some(expires_ms) = retained.message.expires_ms {
                self.expiring.set(expires_ms, mqtt_topic.into());
            }
            self.bytes += ENTRY_BYTES + mqtt_topic.len() + value.len();
            if let Some(scopes) = &mut self.scopes
                && let Some(usage) = usage_of(mqtt_topic, value)
            {
                scopes.add(mqtt_topic, &usage);
            }
            self.by_name.insert(mqtt_topic.into(), value.into());
        }
    }

    /// Reserves space for a retained message of about `bytes` that replaces that of `mqtt_topic`.
    /// Returns `None` if it exceeds a limit.
    ///
    /// Otherwise it returns an allowance: further bytes that the requesting node may retain without
    /// a reservation.
    pub(super) fn reserve(
        &mut self,
        mqtt_topic: &str,
        partition: PartitionId,
        bytes: usize,
        bytes_max: usize,
        accounts: Option<&dyn Accounts>,
        now_ms: i64,
    ) -> Option<usize> {
        let stored_bytes = self
            .by_name
            .get(mqtt_topic)
            .map_or(0, |value| ENTRY_BYTES + mqtt_topic.len() + value.len());
        let added_bytes = bytes.saturating_sub(stored_bytes);
        let bytes_max = bytes_max.saturating_sub(self.reservations.bytes());
        self.count_scopes(accounts, COUNTED_PER_STEP);
        if !self.fits_limits(mqtt_topic, partition, added_bytes, bytes_max, accounts) {
            return None;
        }

        // The allowance is a fraction of the free space below half of the limit. So a store that is
        // half full grants none, and each message needs a reservation.
        let used = 2 * (self.bytes + added_bytes) + self.reservations.bytes();
        let allowance = bytes_max.saturating_sub(used) / 2 / ALLOWANCE_DIVISOR;
        self.reservations
            .add(mqtt_topic, added_bytes, allowance, now_ms);
        Some(allowance)
    }

    /// Whether the retained message of `mqtt_topic` may grow by `added_bytes`, within `bytes_max`
    /// for all retained messages.
    ///
    /// `accounts` is set if the broker authenticates clients. The messages under one write ACL
    /// pattern may then take only a part of the limit, so that one user cannot fill it.
    fn fits_limits(
        &mut self,
        mqtt_topic: &str,
        partition: PartitionId,
        added_bytes: usize,
        bytes_max: usize,
        accounts: Option<&dyn Accounts>,
    ) -> bool {
        if added_bytes == 0 {
            return true;
        }
        let Some(accounts) = accounts else {
            return self.bytes + added_bytes <= bytes_max;
        };

        // Scopes matter only above nine tenths of the limit. Their count takes many steps, so it
        // begins well before that.
        if self.scopes.is_none() && self.bytes + added_bytes > bytes_max / 2 {
            self.scopes = Some(Scopes::new(accounts.policy()));
            self.count_scopes(Some(accounts), COUNTED_PER_STEP);
        }
        share::fits_user_limit((self.bytes, bytes_max), added_bytes, || {
            self.scopes
                .as_ref()
                .map_or(0, |scopes| scopes.bytes_in_scope_of(mqtt_topic, partition))
        })
    }

    /// Counts up to `names_max` further messages for their scopes, if those are needed and do not
    /// reflect the present ACLs yet.
    fn count_scopes(&mut self, accounts: Option<&dyn Accounts>, names_max: usize) {
        if let Some(scopes) = &mut self.scopes
            && let Some(accounts) = accounts
        {
            let policy = accounts.policy();
            scopes.advance(&policy, &self.by_name, names_max, |mqtt_topic, value| {
                usage_of(mqtt_topic, value)
            });
        }
    }

    /// Does one step of counting the scopes, if there is anything to count.
    pub(super) fn continue_counting(&mut self, accounts: Option<&dyn Accounts>) {
        self.count_scopes(accounts, COUNTED_PER_STEP);
    }

    pub(super) fn is_counting(&self) -> bool {
        self.scopes.as_ref().is_some_and(Scopes::is_counting)
    }

    /// Retains `incoming` under its MQTT topic, or deletes that topic's message if the payload is
    /// empty. It ignores `incoming` if a later one is known.
    ///
    /// Returns false if the size limit is reached. The MQTT topic then has no message, rather than
    /// an outdated one. MQTT publishers reserve space first, so this happens only to wills and
    /// records of other protocols.
    pub(super) fn store(
        &mut self,
        incoming: &RetainedMessage,
        now_ms: i64,
        bytes_max: usize,
        accounts: Option<&dyn Accounts>,
        changes: &mut Changes,
    ) -> bool {
        let mqtt_topic = &*incoming.message.name;
        if self
            .deletions
            .supersedes_or_record(incoming, now_ms, changes)
        {
            return true;
        }

        let stored = self.by_name.get(mqtt_topic);
        // A new shard leader reads some records again, so `incoming` can be older than the stored
        // message. Across partitions, only timestamps give an order. One in the future comes from a
        // wrong clock, and is ignored.
        let is_newer = |old: RetainedMessage| {
            if old.partition == incoming.partition {
                old.offset >= incoming.offset && old.timestamp >= incoming.timestamp
            } else {
                old.timestamp > incoming.timestamp && old.timestamp <= now_ms
            }
        };
        if stored.and_then(|value| decode(value)).is_some_and(is_newer) {
            return true;
        }

        let value = (!incoming.message.payload.is_empty()).then(|| encode_retained(incoming));
        let size = |value: &[u8]| ENTRY_BYTES + mqtt_topic.len() + value.len();
        let stored_bytes = stored.map(|value| size(value));
        let added_bytes = value
            .as_deref()
            .map_or(0, size)
            .saturating_sub(stored_bytes.unwrap_or(0));
        self.count_scopes(accounts, COUNTED_PER_MESSAGE);
        let has_space = self.reservations.release(mqtt_topic)
            || self.fits_limits(
                mqtt_topic,
                incoming.partition,
                added_bytes,
                bytes_max,
                accounts,
            );

        let value = if has_space { value } else { None };
        if value.is_some() || stored_bytes.is_some() {
            self.replay(mqtt_topic, value.as_deref());
            changes.put_encoded(RETAINED, mqtt_topic, value);
        }
        has_space
    }

    /// Handles a log that was truncated at `end`. Retained copies of its lost records stay, with
    /// offset -1, so that any later record replaces them.
    pub(super) fn rewind(&mut self, partition: PartitionId, end: i64, changes: &mut Changes) {
        let is_lost = |value: &[u8]| {
            decode::<(PartitionId, i64)>(value)
                .is_some_and(|(id, offset)| id == partition && offset >= end)
        };
        let lost = self.by_name.iter().filter(|(_, value)| is_lost(value));
        let lost = lost.filter_map(|(mqtt_topic, value)| {
            Some((mqtt_topic.clone(), decode_retained(mqtt_topic, value)?))
        });
        for (mqtt_topic, retained) in Vec::from_iter(lost) {
            let value = encode_retained(&RetainedMessage {
                offset: -1,
                ..retained
            });
            self.replay(&mqtt_topic, Some(&value));
            changes.put_encoded(RETAINED, &mqtt_topic, Some(value));
        }
    }

    pub(super) fn expire(&mut self, now_ms: i64, changes: &mut Changes) {
        let due = self.expiring.due(now_ms).take(PAGE_NAMES);
        for mqtt_topic in due.cloned().collect::<Vec<_>>() {
            self.replay(&mqtt_topic, None);
            changes.delete(RETAINED, &mqtt_topic);
        }
    }

    /// The next page of retained messages that match `filter` and whose names sort after `after`.
    ///
    /// It skips the names that cannot match. So a `+` costs a few searches for each value that its
    /// level has, however many names lie below those.
    pub(super) fn page(&self, filter: &str, after: &str) -> Page {
        let literal_prefix = names::literal_prefix(filter);
        let start = if after < literal_prefix {
            Bound::Included(literal_prefix)
        } else {
            Bound::Excluded(after)
        };
        let entries_from =
            |start: Bound<&str>| self.by_name.range::<str, _>((start, Bound::Unbounded));
        let mut candidates = entries_from(start);

        let mut messages = Vec::new();
        let mut bytes = 0;
        for examined in 0.. {
            let Some((mqtt_topic, value)) = candidates.next() else {
                break;
            };
            if names::matches(filter, mqtt_topic) {
                messages.extend(decode_retained(mqtt_topic, value));
                bytes += value.len();
            } else {
                let Some(target) = next_possible_match(filter, mqtt_topic) else {
                    break;
                };
                // A search costs more than a step, so it has to skip something.
                let following = candidates.clone().next();
                if following.is_some_and(|(name, _)| **name < *target) {
                    candidates = entries_from(Bound::Included(&target));
                }
            }

            if messages.len() >= PAGE_MESSAGES || bytes >= PAGE_BYTES || examined >= PAGE_NAMES {
                return Page {
                    found: messages,
                    resume: Some(mqtt_topic.to_string()),
                };
            }
        }
        Page {
            found: messages,
            resume: None,
        }
    }

    /// Lists the next level below `prefix` in the tree of MQTT topics that have retained messages.
    /// A branch is either a longer prefix, or a topic with a preview of its message (`kept`).
    ///
    /// The flag says whether the list was cut off at `BRANCHES_MAX`.
    pub(super) fn branches(&self, prefix: &str) -> (Vec<Branch>, bool) {
        const PREVIEW_BYTES: usize = 256;
        let mut branches = Vec::new();
        let mut start = Bound::Included(prefix.to_owned());
        while let Some((mqtt_topic, value)) = self
            .by_name
            .range::<str, _>((start.as_ref().map(String::as_str), Bound::Unbounded))
            .next()
            && let Some(rest) = mqtt_topic.strip_prefix(prefix)
        {
            if branches.len() == BRANCHES_MAX {
                return (branches, true);
            }

            if let Some((level, _)) = rest.split_once('/') {
                branches.push(Branch {
                    path: format!("{prefix}{level}/"),
                    kept: None,
                });
                // Skip all topics below this level: `0` is the character that follows `/` in ASCII.
                start = Bound::Included(format!("{prefix}{level}0"));
                continue;
            }

            let preview = decode_retained(mqtt_topic, value).map(|mut preview| {
                let size = preview.message.payload.len();
                preview.message.payload = preview.message.payload[..size.min(PREVIEW_BYTES)]
                    .to_vec()
                    .into();
                preview.message.properties = None;
                (preview, size)
            });
            branches.push(Branch {
                path: mqtt_topic.to_string(),
                kept: preview,
            });
            start = Bound::Excluded(mqtt_topic.to_string());
        }
        (branches, false)
    }
}
