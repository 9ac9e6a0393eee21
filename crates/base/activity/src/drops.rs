//! The last messages that this process has dropped, and the last requests that it has refused.
//!
//! Each reason has a buffer of its own, so that a flood of one does not push the others out. Repetitions share an entry.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::clock::Deadline;
use parking_lot::Mutex;

use crate::connections::CURRENT;
use crate::text::cut;

/// The most entries that are retained for one reason in one protocol.
pub(crate) const KEPT_MAX: usize = 64;
/// A new drop is compared with this many of the newest entries to find a repetition.
const COMPARED_MAX: usize = 8;

static KEPT: Mutex<BTreeMap<[&str; 2], VecDeque<Entry>>> = Mutex::new(BTreeMap::new());

/// What is known about a drop or a refusal.
#[derive(Clone, Copy, Debug, Default)]
pub struct DropDetails<'a> {
    /// The topic. A caller sees the entry only if it may describe this topic.
    pub topic: Option<&'a str>,
    /// The partition and the offset, if the message was stored.
    pub place: Option<(i32, i64)>,
    /// Anything else, for a person.
    pub detail: &'a str,
}

/// One or more drops that are alike.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The protocol. Empty if the node itself has acted.
    pub protocol: &'static str,
    /// The label that the metrics have for it.
    pub reason: &'static str,
    /// When the last one happened.
    pub at: Deadline,
    /// How many there were.
    pub count: u64,
    /// [`DropDetails::topic`]
    pub topic: Option<Box<str>>,
    /// The partition and the offsets.
    pub place: Option<(i32, Range<i64>)>,
    /// [`DropDetails::detail`]
    pub detail: Box<str>,
    /// The address of the connection whose task has noted it.
    pub peer: Option<SocketAddr>,
    /// Its principal.
    pub user: Option<Arc<str>>,
    /// Its client id.
    pub client: Option<Arc<str>>,
}

impl<'a> DropDetails<'a> {
    /// Creates details with only a text, without a topic or an offset.
    #[must_use]
    pub fn detail(detail: &'a str) -> DropDetails<'a> {
        DropDetails { detail, ..DropDetails::default() }
    }
}

/// Records `count` drops or refusals, and merges them into a recent entry that is alike. Inside the task of a connection, that
/// connection's protocol is used in place of `protocol`.
#[cold]
pub fn note(protocol: &'static str, reason: &'static str, count: u64, about: DropDetails<'_>) {
    if count == 0 {
        return;
    }

    let connection = CURRENT.try_with(Clone::clone).ok().flatten();
    let (user, client) = connection.as_ref().map(|it| it.identity()).unwrap_or_default();
    let (protocol, peer) = connection.map_or((protocol, None), |it| (it.protocol, Some(it.peer)));
    let DropDetails { topic, place, .. } = about;
    let detail = cut(about.detail);
    let is_alike = |it: &&mut Entry| {
        it.place.as_ref().map(|(partition, offsets)| (*partition, offsets.end)) == place
            && (it.topic.as_deref(), &*it.detail) == (topic, detail)
            && (it.peer.map(|it| it.ip()), &it.user, &it.client)
                == (peer.map(|it| it.ip()), &user, &client)
    };

    let at = Deadline::after(Duration::ZERO);
    let mut all = KEPT.lock();
    let entries = all.entry([protocol, reason]).or_default();
    if let Some(entry) = entries.iter_mut().take(COMPARED_MAX).find(is_alike) {
        entry.at = at;
        entry.peer = peer;
        entry.count += count;
        entry.place.iter_mut().for_each(|it| it.1.end += 1);
        return;
    }

    entries.truncate(KEPT_MAX - 1);
    let topic = topic.map(|it| cut(it).into());
    let detail = detail.into();
    let place = place.map(|(partition, offset)| (partition, offset..offset + 1));
    entries.push_front(Entry {
        protocol,
        reason,
        at,
        count,
        topic,
        place,
        detail,
        peer,
        user,
        client,
    });
}

/// All retained entries, in no particular order.
#[must_use]
pub fn all() -> Vec<Entry> {
    KEPT.lock().values().flatten().cloned().collect()
}
