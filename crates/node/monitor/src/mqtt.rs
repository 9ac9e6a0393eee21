//! What MQTT counts in this process.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Open connections.
pub static CONNECTIONS: AtomicUsize = AtomicUsize::new(0);
/// Messages that clients published, and that are stored.
pub static PUBLISHED: AtomicU64 = AtomicU64::new(0);
/// Messages that were sent to subscribers.
pub static DELIVERED: AtomicU64 = AtomicU64::new(0);
/// How often a subscriber fell behind, and went on from the log.
pub static FELL_BEHIND: AtomicU64 = AtomicU64::new(0);

static DROPPED: [AtomicU64; Dropped::ALL.len()] = [const { AtomicU64::new(0) }; Dropped::ALL.len()];

/// Why something did not reach its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dropped {
    /// The publisher may not write the name.
    Denied,
    /// The topic did not take the message.
    Refused,
    /// A message expired before its delivery, or while it was retained.
    Expired,
    /// A message is larger than its subscriber allows.
    TooLarge,
    /// A message with QoS 0 came while its subscriber was away. Only those that a session reads past are counted.
    Offline,
    /// Retention removed a record where messages waited for a session. It may have had another name. A feed or a scan that is
    /// overtaken counts one.
    Overtaken,
    /// There was no room to retain a message.
    NotRetained,
    /// Compaction removed a record where messages waited for a session. It may have had another name.
    Compacted,
    /// A message waited for a session when its rule was removed, or got another prefix.
    Unmapped,
    /// A message waited for a session when its topic was deleted.
    TopicDeleted,
    /// A denial hides a message from all members of a shared subscription, or from all that take messages while too many wait.
    Hidden,
}

impl Dropped {
    /// All reasons, with their labels.
    pub(crate) const ALL: [(Dropped, &str); 11] = [
        (Dropped::Denied, "denied"),
        (Dropped::Refused, "refused"),
        (Dropped::Expired, "expired"),
        (Dropped::TooLarge, "too_large"),
        (Dropped::Offline, "offline_qos_0"),
        (Dropped::Overtaken, "overtaken"),
        (Dropped::NotRetained, "not_retained"),
        (Dropped::Compacted, "session_compacted"),
        (Dropped::Unmapped, "session_rule_removed"),
        (Dropped::TopicDeleted, "session_topic_deleted"),
        (Dropped::Hidden, "hidden_from_share"),
    ];

    /// Counts one.
    pub fn count(self) {
        self.add(1);
    }

    /// Counts several.
    pub fn add(self, count: u64) {
        DROPPED[self as usize].fetch_add(count, Relaxed);
    }

    pub(crate) fn total(self) -> u64 {
        DROPPED[self as usize].load(Relaxed)
    }
}
