//! The last messages that this process has dropped, and the last requests that it has rejected.
//!
//! Each reason has a buffer of its own, so that a flood of one does not push the others out.
//! Repetitions share an entry.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use parking_lot::Mutex;

use crate::connections::CURRENT;
use crate::text::truncate_text;

/// The most entries that are retained for one reason in one protocol.
pub(crate) const ENTRIES_PER_REASON_MAX: usize = 64;
/// A new drop is compared with this many of the newest entries to find a repetition.
const MERGE_CANDIDATES_MAX: usize = 8;

static RECENT_DROPS: Mutex<BTreeMap<[&str; 2], VecDeque<DropEntry>>> = Mutex::new(BTreeMap::new());

/// What is known about a dropped message or a rejected request.
#[derive(Clone, Copy, Debug, Default)]
pub struct DropDetails<'a> {
    /// The topic. A caller sees the entry only if it may describe this topic.
    pub topic: Option<&'a str>,
    /// The partition and the offset, if the message was stored.
    pub partition_offset: Option<(i32, i64)>,
    /// Anything else, for a person.
    pub detail: &'a str,
}

/// One or more drops that are alike.
#[derive(Clone, Debug)]
pub struct DropEntry {
    /// The protocol. Empty if the node itself has acted.
    pub protocol: &'static str,
    /// The label that the metrics have for it.
    pub reason: &'static str,
    /// When the last one happened.
    pub last_at: Deadline,
    /// How many there were.
    pub count: u64,
    /// [`DropDetails::topic`]
    pub topic: Option<Box<str>>,
    /// The partition and the offsets.
    pub partition_offsets: Option<(i32, Range<i64>)>,
    /// [`DropDetails::detail`]
    pub detail: Box<str>,
    /// The address of the connection whose task has recorded it.
    pub peer: Option<SocketAddr>,
    /// Its principal.
    pub user: Option<Arc<str>>,
    /// Its client id.
    pub client_id: Option<Arc<str>>,
}

impl<'a> DropDetails<'a> {
    /// Creates details with only a text, without a topic or an offset.
    #[must_use]
    pub fn detail(detail: &'a str) -> DropDetails<'a> {
        DropDetails {
            detail,
            ..DropDetails::default()
        }
    }
}

/// Records `count` dropped messages or rejected requests in memory, for operators to inspect.
/// Merges them into a recent entry with the same client, topic and detail, if its offsets end right
/// before this one.
///
/// Inside the task of a connection, that connection's protocol is used in place of `protocol`.
#[cold]
pub fn record(protocol: &'static str, reason: &'static str, count: u64, details: DropDetails<'_>) {
    if count == 0 {
        return;
    }

    let connection = CURRENT.try_with(Clone::clone).ok().flatten();
    let (user, client_id) = connection
        .as_ref()
        .map(|connection| connection.user_and_client_id())
        .unwrap_or_default();
    let (protocol, peer) = connection.map_or((protocol, None), |connection| {
        (connection.protocol, Some(connection.peer))
    });
    let DropDetails {
        topic,
        partition_offset,
        ..
    } = details;
    let detail = truncate_text(details.detail);
    let can_merge = |entry: &&mut DropEntry| {
        entry
            .partition_offsets
            .as_ref()
            .map(|(partition, offsets)| (*partition, offsets.end))
            == partition_offset
            && (entry.topic.as_deref(), &*entry.detail) == (topic, detail)
            && (
                entry.peer.map(|address| address.ip()),
                &entry.user,
                &entry.client_id,
            ) == (peer.map(|address| address.ip()), &user, &client_id)
    };

    let now = Deadline::after(Duration::ZERO);
    let mut recent_drops = RECENT_DROPS.lock();
    let entries = recent_drops.entry([protocol, reason]).or_default();
    if let Some(entry) = entries
        .iter_mut()
        .take(MERGE_CANDIDATES_MAX)
        .find(can_merge)
    {
        entry.last_at = now;
        entry.peer = peer;
        entry.count += count;
        if let Some((_, offsets)) = &mut entry.partition_offsets {
            offsets.end += 1;
        }
        return;
    }

    entries.truncate(ENTRIES_PER_REASON_MAX - 1);
    let topic = topic.map(|topic| truncate_text(topic).into());
    let detail = detail.into();
    let partition_offset =
        partition_offset.map(|(partition, offset)| (partition, offset..offset + 1));
    entries.push_front(DropEntry {
        protocol,
        reason,
        last_at: now,
        count,
        topic,
        partition_offsets: partition_offset,
        detail,
        peer,
        user,
        client_id,
    });
}

/// All retained entries, in no particular order.
#[must_use]
pub fn all() -> Vec<DropEntry> {
    RECENT_DROPS.lock().values().flatten().cloned().collect()
}
