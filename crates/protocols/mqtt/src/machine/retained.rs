//! The newest retained message of each name. They are copies of records, so they outlast retention.

use deadlines::Deadlines;
use std::collections::BTreeMap;
use std::ops::Bound;

use broker::access::share;
use broker::coordinator::Accounts;
use gateway::PartitionId;
use serde::{Deserialize, Serialize};

use super::changes::{Changes, RETAINED, decode, decode_with_trailer, encode};
use super::deletions::Deletions;
use super::kept::RetainedMessage;
use super::message::Message;
use super::scopes::Scopes;

/// A page ends after so many messages, bytes, or names that were looked at. The shard is locked meanwhile.
const PAGE_MESSAGES: usize = 256;
const PAGE_BYTES: usize = 64 << 10;
const PAGE_NAMES: usize = 8_192;
/// The most branches in an answer.
const BRANCHES_MAX: usize = 500;
/// About what the map and the allocator add to an entry.
const ENTRY_BYTES: usize = 80;
/// At most what an entry encodes besides the message: its position, its time and its Kafka topic's id.
const POSITION_BYTES: usize = 64;

/// The room that `message` takes as the retained message of `name`, once the client `publisher` has stored it in `topic`.
#[must_use]
pub fn retained_bytes(name: &str, message: &Message, publisher: &str, topic: &str) -> usize {
    let properties = message.properties.as_ref().map_or(0, |it| encode(it).len());
    let names = name.len() + publisher.len() + topic.len();
    ENTRY_BYTES + POSITION_BYTES + names + message.payload.len() + properties
}
/// A node gets this share of the room below half of the limit.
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
    /// The message of a whole name, with only the beginning of its payload, and the size of that payload.
    pub kept: Option<(RetainedMessage, usize)>,
}

#[derive(Debug, Default)]
pub(super) struct Retained {
    /// Encoded, and without their names.
    by_name: BTreeMap<Box<str>, Box<[u8]>>,
    expiring: Deadlines<i64, Box<str>>,
    pub bytes: usize,
    /// The bytes per scope. They are counted only from the first time that the limit is near.
    scopes: Option<Scopes>,
    pub deletions: Deletions,
    pub promises: super::promises::Promises,
}

fn unpack(name: &str, value: &[u8]) -> Option<RetainedMessage> {
    let (kept, topic): (RetainedMessage, _) = decode_with_trailer(value)?;
    Some(RetainedMessage {
        message: Message { name: name.to_owned(), ..kept.message },
        topic,
        ..kept
    })
}

fn pack(kept: &RetainedMessage) -> Vec<u8> {
    let message = Message { name: String::new(), ..kept.message.clone() };
    encode(&(RetainedMessage { message, topic: None, ..*kept }, &kept.topic))
}

impl Retained {
    pub(super) fn count(&self) -> usize {
        self.by_name.len()
    }

    /// Replaces or removes the encoded message of a name, and updates the byte counts and the expiry. It writes no record.
    pub(super) fn replay(&mut self, name: &str, value: Option<&[u8]>) {
        if let Some(old) = self.by_name.remove(name) {
            self.bytes -= ENTRY_BYTES + name.len() + old.len();
            let kept = decode::<RetainedMessage>(&old);
            if let Some((scopes, kept)) = self.scopes.as_mut().zip(kept.as_ref()) {
                let scope = scopes.of(name, kept.partition);
                scopes.bytes.remove(Some(&scope), ENTRY_BYTES + name.len() + old.len());
            }
            if let Some(expires_ms) = kept.and_then(|it| it.message.expires_ms) {
                self.expiring.cancel(expires_ms, name.into());
            }
        }
        if let Some((value, kept)) = value.zip(value.and_then(decode::<RetainedMessage>)) {
            if let Some(expires_ms) = kept.message.expires_ms {
                self.expiring.set(expires_ms, name.into());
            }
            self.bytes += ENTRY_BYTES + name.len() + value.len();
            if let Some(scopes) = &mut self.scopes {
                let scope = scopes.of(name, kept.partition);
                scopes.bytes.add(Some(&scope), ENTRY_BYTES + name.len() + value.len());
            }
            self.by_name.insert(name.into(), value.into());
        }
    }

    /// Whether a message of about so many `bytes` may replace that of `name`. If so, returns the allowance for further ones.
    pub(super) fn room_for(
        &mut self,
        name: &str,
        partition: PartitionId,
        bytes: usize,
        bytes_max: usize,
        accounts: Option<&dyn Accounts>,
        now_ms: i64,
    ) -> Option<usize> {
        let stored_bytes =
            self.by_name.get(name).map_or(0, |value| ENTRY_BYTES + name.len() + value.len());
        let added_bytes = bytes.saturating_sub(stored_bytes);
        let bytes_max = bytes_max.saturating_sub(self.promises.bytes());
        if !self.admits(name, partition, added_bytes, bytes_max, accounts) {
            return None;
        }

        let used = 2 * (self.bytes + added_bytes) + self.promises.bytes();
        let allowance = bytes_max.saturating_sub(used) / 2 / ALLOWANCE_DIVISOR;
        self.promises.add(name, added_bytes, allowance, now_ms);
        Some(allowance)
    }

    /// Whether the message of `name` may grow by so many bytes. Without `accounts`, only the total limit applies, and none per scope.
    fn admits(
        &mut self,
        name: &str,
        partition: PartitionId,
        added_bytes: usize,
        bytes_max: usize,
        accounts: Option<&dyn Accounts>,
    ) -> bool {
        match accounts {
            _ if added_bytes == 0 => true,
            Some(accounts) => share::admits((self.bytes, bytes_max), added_bytes, || {
                self.bytes_in_scope(name, partition, accounts)
            }),
            None => self.bytes + added_bytes <= bytes_max,
        }
    }

    /// The bytes of all retained messages in the scope of `name`. It counts all scopes first if they are missing or outdated.
    fn bytes_in_scope(
        &mut self,
        name: &str,
        partition: PartitionId,
        accounts: &dyn Accounts,
    ) -> usize {
        let policy = accounts.policy();
        self.scopes.take_if(|it| !it.follow(&policy));
        let scopes = self.scopes.get_or_insert_with(|| {
            let mut scopes = Scopes::new(policy);
            for (name, value) in &self.by_name {
                let scope = decode(value).map(|partition| scopes.of(name, partition));
                scopes.bytes.add(scope.as_deref(), ENTRY_BYTES + name.len() + value.len());
            }
            scopes
        });
        scopes.bytes.of(&scopes.of(name, partition))
    }

    /// Retains `new` under its name, or deletes the name's message if the payload is empty. It ignores `new` if a later one is known.
    ///
    /// MQTT's publishers have asked for room, so only wills and records of other protocols meet the limit here. Returns false then. The name has no
    /// message afterwards, rather than an outdated one.
    pub(super) fn keep(
        &mut self,
        new: &RetainedMessage,
        now_ms: i64,
        bytes_max: usize,
        accounts: Option<&dyn Accounts>,
        changes: &mut Changes,
    ) -> bool {
        let name = &*new.message.name;
        if self.deletions.outrank(new, now_ms, changes) {
            return true;
        }

        let stored = self.by_name.get(name);
        // A new leader scans some records again. Across partitions, only time gives an order. A time in the future
        // comes from a clock that was wrong, and gives none.
        let is_newer = |old: RetainedMessage| {
            if old.partition == new.partition {
                old.offset >= new.offset && old.timestamp >= new.timestamp
            } else {
                old.timestamp > new.timestamp && old.timestamp <= now_ms
            }
        };
        if stored.and_then(|it| decode(it)).is_some_and(is_newer) {
            return true;
        }

        let value = (!new.message.payload.is_empty()).then(|| pack(new));
        let size = |value: &[u8]| ENTRY_BYTES + name.len() + value.len();
        let stored_bytes = stored.map(|it| size(it));
        let added_bytes =
            value.as_deref().map_or(0, size).saturating_sub(stored_bytes.unwrap_or(0));
        let has_room = self.promises.redeem(name)
            || self.admits(name, new.partition, added_bytes, bytes_max, accounts);

        let value = if has_room { value } else { None };
        if value.is_some() || stored_bytes.is_some() {
            self.replay(name, value.as_deref());
            changes.put_encoded(RETAINED, name, value);
        }
        has_room
    }

    /// Handles a log that was truncated at `end`. Retained copies of its lost records stay, with offset -1, so that any later record
    /// replaces them.
    pub(super) fn rewind(&mut self, partition: PartitionId, end: i64, changes: &mut Changes) {
        let is_lost = |value: &[u8]| {
            decode::<(PartitionId, i64)>(value).is_some_and(|it| it.0 == partition && it.1 >= end)
        };
        let lost = self.by_name.iter().filter(|it| is_lost(it.1));
        let lost = lost.filter_map(|(name, value)| Some((name.clone(), unpack(name, value)?)));
        for (name, kept) in Vec::from_iter(lost) {
            let value = pack(&RetainedMessage { offset: -1, ..kept });
            self.replay(&name, Some(&value));
            changes.put_encoded(RETAINED, &name, Some(value));
        }
    }

    pub(super) fn expire(&mut self, now_ms: i64, changes: &mut Changes) {
        let due = self.expiring.due(now_ms).take(PAGE_NAMES);
        for name in due.cloned().collect::<Vec<_>>() {
            self.replay(&name, None);
            changes.delete(RETAINED, &name);
        }
    }

    /// The next page of retained messages that match `filter` and whose names sort after `after`.
    pub(super) fn page(&self, filter: &str, after: &str) -> Page {
        let stem = names::stem(filter);
        let start = if after < stem { Bound::Included(stem) } else { Bound::Excluded(after) };
        let is_near =
            |name: &str| if stem == filter { name == stem } else { name.starts_with(stem) };
        let near =
            self.by_name.range::<str, _>((start, Bound::Unbounded)).take_while(|it| is_near(it.0));

        let mut found = Vec::new();
        let mut bytes = 0;
        for (examined, (name, value)) in near.enumerate() {
            if names::matches(filter, name) {
                found.extend(unpack(name, value));
                bytes += value.len();
            }
            if found.len() >= PAGE_MESSAGES || bytes >= PAGE_BYTES || examined >= PAGE_NAMES {
                return Page { found, resume: Some(name.to_string()) };
            }
        }
        Page { found, resume: None }
    }

    /// Lists the next level below `prefix` in the tree of retained names. The flag says whether the list was cut off at `BRANCHES_MAX`.
    pub(super) fn branches(&self, prefix: &str) -> (Vec<Branch>, bool) {
        const PREVIEW_BYTES: usize = 256;
        let mut found = Vec::new();
        let mut start = Bound::Included(prefix.to_owned());
        while let Some((name, value)) = self
            .by_name
            .range::<str, _>((start.as_ref().map(String::as_str), Bound::Unbounded))
            .next()
            && let Some(rest) = name.strip_prefix(prefix)
        {
            if found.len() == BRANCHES_MAX {
                return (found, true);
            }

            if let Some((level, _)) = rest.split_once('/') {
                found.push(Branch { path: format!("{prefix}{level}/"), kept: None });
                // `0` is the character after the slash.
                start = Bound::Included(format!("{prefix}{level}0"));
                continue;
            }

            let kept = unpack(name, value).map(|mut kept| {
                let size = kept.message.payload.len();
                kept.message.payload =
                    kept.message.payload[..size.min(PREVIEW_BYTES)].to_vec().into();
                kept.message.properties = None;
                (kept, size)
            });
            found.push(Branch { path: name.to_string(), kept });
            start = Bound::Excluded(name.to_string());
        }
        (found, false)
    }
}
