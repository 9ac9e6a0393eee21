//! Incremental fetch sessions (KIP-227). A client names its partitions once, and then only changes.
//! Replies leave out partitions without news.
//!
//! A session has a client's partitions, their fetch offsets, and what the last reply said of each. A
//! client has one fetch in flight. The number of sessions is limited
//! (`max.incremental.fetch.session.cache.slots`). When all slots are taken, or the user has reached its per-user limit, a new
//! session replaces one that was idle for two minutes. If there is none, the client gets no session and sends full requests.
//!
//! Invariant: the epoch of a session increases by one with each request. A request with another epoch is
//! refused. This detects lost replies; the client then starts a new session.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{ANONYMOUS, share};
use parking_lot::Mutex;
use uuid::Uuid;
use wire::messages::fetch::{FetchPartition, FetchRequest, ForgottenTopic, PartitionData};
use wire::{ErrorCode, Str};

/// A session may be evicted after it was idle for this long, as in Kafka.
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);

/// The first version that names topics by id.
pub(crate) const IDS_SINCE: i16 = 13;

/// The first version with sessions.
const SESSIONS_SINCE: i16 = 7;

/// Session epochs with a special meaning.
const EPOCH_FINAL: i32 = -1;
const EPOCH_INITIAL: i32 = 0;

/// All sessions of a front end.
pub(crate) struct FetchSessions {
    slots: usize,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    sessions: HashMap<i32, Arc<Mutex<Session>>>,
    /// Ids count up.
    id_last: i32,
}

/// The session of one client.
struct Session {
    /// The principal that opened it. Ids are easy to guess.
    owner: Box<str>,
    epoch_next: i32,
    used_at: Duration,
    by_id: bool,
    partitions: Vec<RequestedPartition>,
    /// The index in `partitions`, by topic and partition number.
    indexes: HashMap<(TopicKey, i32), usize>,
    /// The index of the partition to read first. It rotates, as a reply may not have room for all partitions.
    first: usize,
}

/// A fetch names a topic by name or by id, depending on its version.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct TopicKey {
    pub(crate) name: Str,
    pub(crate) id: Uuid,
}

/// A partition that a client reads, with what the last reply said of it.
#[derive(Clone, Debug)]
pub(crate) struct RequestedPartition {
    pub(crate) topic: TopicKey,
    pub(crate) partition: i32,
    pub(crate) fetch_offset: i64,
    pub(crate) current_leader_epoch: i32,
    pub(crate) bytes_max: i32,
    /// Why the client may not read it. This is decided anew for each request.
    pub(crate) denied: Option<ErrorCode>,
    /// Set if the client may read only some of its dead letters. Also decided for each request.
    pub(crate) filter: Option<Arc<broker::security::SourceFilter>>,
    reported: Option<ReportedState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReportedState {
    high_watermark: i64,
    log_start: i64,
    error: i16,
}

/// The partitions of a request, completed from its session.
pub(crate) struct Plan {
    pub(crate) requested: Vec<RequestedPartition>,
    /// The consumer's rack, if it may read from followers.
    pub(crate) rack: Option<Box<str>>,
    /// The session id for the reply; 0 without a session.
    pub(crate) session_id: i32,
    session: Option<Arc<Mutex<Session>>>,
    /// Whether the reply leaves out partitions without news.
    incremental: bool,
}

impl FetchSessions {
    pub(crate) fn new(slots: usize) -> FetchSessions {
        FetchSessions { slots, cache: Mutex::default() }
    }

    /// Creates, continues or closes the session of `request`, and returns the partitions to read.
    pub(crate) fn begin(
        &self,
        owner: &str,
        version: i16,
        request: FetchRequest,
        now: Duration,
    ) -> Result<Plan, ErrorCode> {
        if version < SESSIONS_SINCE {
            return Ok(Plan::without_session(requested_partitions(request)));
        }
        match request.session_epoch {
            EPOCH_FINAL => {
                self.cache.lock().close(owner, request.session_id);
                Ok(Plan::without_session(requested_partitions(request)))
            }
            EPOCH_INITIAL => {
                let mut cache = self.cache.lock();
                cache.close(owner, request.session_id);
                let requested = requested_partitions(request);
                if requested.is_empty() || !cache.make_room(owner, self.slots, now) {
                    return Ok(Plan::without_session(requested));
                }
                Ok(cache.open(owner, version >= IDS_SINCE, requested, now))
            }
            _ => self.resume(owner, version, request, now),
        }
    }

    /// Applies an incremental request to its session, and returns all partitions of the session.
    fn resume(
        &self,
        owner: &str,
        version: i16,
        request: FetchRequest,
        now: Duration,
    ) -> Result<Plan, ErrorCode> {
        let session_id = request.session_id;
        let session = self
            .cache
            .lock()
            .sessions
            .get(&session_id)
            .cloned()
            .ok_or(ErrorCode::FetchSessionIdNotFound)?;

        let requested = {
            let mut session = session.lock();
            if *session.owner != *owner {
                return Err(ErrorCode::FetchSessionIdNotFound);
            }
            if session.by_id != (version >= IDS_SINCE) {
                return Err(ErrorCode::FetchSessionTopicIdError);
            }
            if session.epoch_next != request.session_epoch {
                return Err(ErrorCode::InvalidFetchSessionEpoch);
            }

            session.epoch_next = following(session.epoch_next);
            session.used_at = now;
            session.forget(&request.forgotten_topics_data);
            for changed in requested_partitions(request) {
                session.put(changed);
            }

            let mut requested = session.partitions.clone();
            let first = session.first.checked_rem(requested.len()).unwrap_or(0);
            requested.rotate_left(first);
            requested
        };
        Ok(Plan { requested, rack: None, session_id, session: Some(session), incremental: true })
    }
}

impl Cache {
    fn close(&mut self, owner: &str, id: i32) {
        if self.sessions.get(&id).is_some_and(|session| *session.lock().owner == *owner) {
            self.sessions.remove(&id);
        }
    }

    /// Whether `owner` may open a session. Evicts the longest idle session if that is needed and allowed.
    fn make_room(&mut self, owner: &str, slots: usize, now: Duration) -> bool {
        let owned_count = || match owner {
            "" | ANONYMOUS => 0,
            _ => self.sessions.values().filter(|it| *it.lock().owner == *owner).count(),
        };
        if share::admits((self.sessions.len(), slots), 1, owned_count) {
            return true;
        }

        let evictable = self
            .sessions
            .iter()
            .map(|(id, session)| (session.lock().used_at, *id))
            .min()
            .filter(|(used_at, _)| now.saturating_sub(*used_at) >= EVICTABLE_AFTER);

        let has_room = evictable.is_some_and(|(_, id)| self.sessions.remove(&id).is_some());
        if !has_room && self.sessions.len() < slots {
            let limit = "max.incremental.fetch.session.cache.slots";
            broker::refusals::note("kafka", &format_args!("{owner} has its share of {limit}"));
        }
        has_room
    }

    /// Opens a session under an unused id. Its first reply names all partitions.
    fn open(
        &mut self,
        owner: &str,
        by_id: bool,
        requested: Vec<RequestedPartition>,
        now: Duration,
    ) -> Plan {
        self.id_last = following(self.id_last);
        while self.sessions.contains_key(&self.id_last) {
            self.id_last = following(self.id_last);
        }

        let mut session = Session {
            owner: owner.into(),
            epoch_next: 1,
            used_at: now,
            by_id,
            partitions: Vec::with_capacity(requested.len()),
            indexes: HashMap::with_capacity(requested.len()),
            first: 0,
        };

        for partition in requested {
            session.put(partition);
        }

        let requested = session.partitions.clone();
        let session = Arc::new(Mutex::new(session));
        self.sessions.insert(self.id_last, session.clone());
        Plan {
            requested,
            rack: None,
            session_id: self.id_last,
            session: Some(session),
            incremental: false,
        }
    }
}

impl Session {
    /// Adds a partition, or updates its fetch position and keeps what the last reply said of it.
    fn put(&mut self, requested: RequestedPartition) {
        match self.indexes.entry((requested.topic.clone(), requested.partition)) {
            Entry::Occupied(entry) => {
                if let Some(existing) = self.partitions.get_mut(*entry.get()) {
                    *existing = RequestedPartition { reported: existing.reported, ..requested };
                }
            }
            Entry::Vacant(entry) => {
                entry.insert(self.partitions.len());
                self.partitions.push(requested);
            }
        }
    }

    /// Removes the partitions that the client no longer reads, and rebuilds the indexes of the others.
    fn forget(&mut self, forgotten: &[ForgottenTopic]) {
        if forgotten.is_empty() {
            return;
        }

        for topic in forgotten {
            let key = TopicKey { name: topic.topic.clone(), id: topic.topic_id };
            for partition in &topic.partitions {
                self.indexes.remove(&(key.clone(), *partition));
            }
        }

        let indexes = &self.indexes;
        self.partitions.retain(|remaining| {
            indexes.contains_key(&(remaining.topic.clone(), remaining.partition))
        });
        for (at, remaining) in self.partitions.iter().enumerate() {
            self.indexes.insert((remaining.topic.clone(), remaining.partition), at);
        }
    }

    /// Remembers what the reply says about a partition. Returns whether the client needs it: records, an error, a preferred
    /// replica or changed offsets.
    fn record(&mut self, topic: &TopicKey, response: &PartitionData) -> bool {
        let Some(&index) = self.indexes.get(&(topic.clone(), response.partition_index)) else {
            return true;
        };
        let Some(stored) = self.partitions.get_mut(index) else { return true };
        let reported = ReportedState {
            high_watermark: response.high_watermark,
            log_start: response.log_start_offset,
            error: response.error_code,
        };
        let has_records = response.records.as_ref().is_some_and(|records| !records.is_empty());
        if has_records {
            self.first = index + 1;
        }

        let news = has_records
            || response.error_code != 0
            || response.preferred_read_replica >= 0
            || stored.reported != Some(reported);

        // As in Kafka, errors are repeated in every reply.
        stored.reported = (response.error_code == 0).then_some(reported);
        news
    }
}

impl Plan {
    fn without_session(requested: Vec<RequestedPartition>) -> Plan {
        Plan { requested, rack: None, session_id: 0, session: None, incremental: false }
    }

    /// Records a partition's response in the session. Returns whether the reply has to contain it.
    pub(crate) fn record(&self, topic: &TopicKey, response: &PartitionData) -> bool {
        match &self.session {
            Some(session) => session.lock().record(topic, response) || !self.incremental,
            None => true,
        }
    }
}

/// The next epoch or id. Both are positive and wrap to 1.
fn following(number: i32) -> i32 {
    number.checked_add(1).unwrap_or(1)
}

/// The partitions that a request names. Copies topic names, as they outlive the receive buffer.
fn requested_partitions(request: FetchRequest) -> Vec<RequestedPartition> {
    let partitions = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    let mut all = Vec::with_capacity(partitions);
    for topic in request.topics {
        let key = TopicKey { name: topic.topic.detach(), id: topic.topic_id };
        all.extend(
            topic.partitions.iter().map(|partition| RequestedPartition::new(&key, partition)),
        );
    }
    all
}

impl RequestedPartition {
    fn new(topic: &TopicKey, partition: &FetchPartition) -> RequestedPartition {
        RequestedPartition {
            topic: topic.clone(),
            partition: partition.partition,
            fetch_offset: partition.fetch_offset,
            current_leader_epoch: partition.current_leader_epoch,
            bytes_max: partition.partition_max_bytes,
            denied: None,
            filter: None,
            reported: None,
        }
    }
}

#[cfg(test)]
mod tests;
