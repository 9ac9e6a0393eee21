//! Incremental fetch sessions (KIP-227). A client names its partitions once, and then only changes.
//! Replies leave out partitions without news.
//!
//! A session has a client's partitions, their fetch offsets, and what the last reply said of each.
//! A client has one fetch in flight. The number of sessions is limited
//! (`max.incremental.fetch.session.cache.slots`). When all slots are taken, or the user has reached
//! its per-user limit, a new session replaces one that was idle for two minutes. If there is none,
//! the client gets no session and sends full requests.
//!
//! Invariant: the epoch of a session increases by one with each request. A request with another
//! epoch is rejected. This detects lost replies; the client then starts a new session.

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
pub(crate) const TOPIC_IDS_SINCE: i16 = 13;

/// The first version with sessions.
const SESSIONS_SINCE: i16 = 7;

/// Session epochs with a special meaning.
const EPOCH_FINAL: i32 = -1;
const EPOCH_INITIAL: i32 = 0;

/// All sessions of a front end.
pub(crate) struct FetchSessions {
    slots: usize,
    cache: Mutex<SessionCache>,
}

#[derive(Default)]
struct SessionCache {
    sessions: HashMap<i32, Arc<Mutex<FetchSession>>>,
    /// Ids count up.
    last_id: i32,
}

/// The session of one client.
struct FetchSession {
    /// The principal that opened it. Ids are easy to guess.
    owner: Box<str>,
    next_epoch: i32,
    last_used_at: Duration,
    uses_topic_ids: bool,
    partitions: Vec<RequestedPartition>,
    /// The index in `partitions`, by topic and partition number.
    indexes: HashMap<(TopicKey, i32), usize>,
    /// The index of the partition to read first. It rotates, as a response may be full before all
    /// partitions are read.
    first_to_read: usize,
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
    pub(crate) authorization_error: Option<ErrorCode>,
    /// Set if the client may read only some of its dead letters. Also decided for each request.
    pub(crate) dead_letter_filter: Option<Arc<broker::security::DeadLetterFilter>>,
    last_reported: Option<ReportedState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReportedState {
    high_watermark: i64,
    log_start: i64,
    error: i16,
}

/// The partitions of a request, completed from its session.
pub(crate) struct FetchPlan {
    pub(crate) partitions: Vec<RequestedPartition>,
    /// The consumer's rack, if it may read from followers.
    pub(crate) rack: Option<Box<str>>,
    /// The session id for the reply; 0 without a session.
    pub(crate) session_id: i32,
    session: Option<Arc<Mutex<FetchSession>>>,
    /// Whether the reply leaves out partitions without news.
    is_incremental: bool,
}

impl FetchSessions {
    pub(crate) fn new(slots: usize) -> FetchSessions {
        FetchSessions {
            slots,
            cache: Mutex::default(),
        }
    }

    /// Creates, continues or closes the fetch session of `request` (KIP-227), and returns the
    /// partitions to read. `owner` is the principal; it cannot touch the sessions of others. If the
    /// cache is full, the fetch goes on without a session.
    pub(crate) fn plan_fetch(
        &self,
        owner: &str,
        version: i16,
        request: FetchRequest,
        now: Duration,
    ) -> Result<FetchPlan, ErrorCode> {
        if version < SESSIONS_SINCE {
            return Ok(FetchPlan::without_session(requested_partitions(request)));
        }
        match request.session_epoch {
            EPOCH_FINAL => {
                self.cache.lock().close(owner, request.session_id);
                Ok(FetchPlan::without_session(requested_partitions(request)))
            }
            EPOCH_INITIAL => {
                let mut cache = self.cache.lock();
                cache.close(owner, request.session_id);
                let partitions = requested_partitions(request);
                if partitions.is_empty() || !cache.find_free_slot(owner, self.slots, now) {
                    return Ok(FetchPlan::without_session(partitions));
                }
                Ok(cache.open(owner, version >= TOPIC_IDS_SINCE, partitions, now))
            }
            _ => self.continue_session(owner, version, request, now),
        }
    }

    /// Applies an incremental fetch request to its session, and returns all partitions of the
    /// session.
    fn continue_session(
        &self,
        owner: &str,
        version: i16,
        request: FetchRequest,
        now: Duration,
    ) -> Result<FetchPlan, ErrorCode> {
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
            // Session ids are easy to guess, so another principal's session counts as missing.
            if *session.owner != *owner {
                return Err(ErrorCode::FetchSessionIdNotFound);
            }
            if session.uses_topic_ids != (version >= TOPIC_IDS_SINCE) {
                return Err(ErrorCode::FetchSessionTopicIdError);
            }
            if session.next_epoch != request.session_epoch {
                return Err(ErrorCode::InvalidFetchSessionEpoch);
            }

            session.next_epoch = next_positive(session.next_epoch);
            session.last_used_at = now;
            session.remove_partitions(&request.forgotten_topics_data);
            for partition in requested_partitions(request) {
                session.upsert_partition(partition);
            }

            let mut requested = session.partitions.clone();
            // Start after the partition that last returned records, so that none starves.
            let first = session
                .first_to_read
                .checked_rem(requested.len())
                .unwrap_or(0);
            requested.rotate_left(first);
            requested
        };
        Ok(FetchPlan {
            partitions: requested,
            rack: None,
            session_id,
            session: Some(session),
            is_incremental: true,
        })
    }
}

impl SessionCache {
    fn close(&mut self, owner: &str, id: i32) {
        if self
            .sessions
            .get(&id)
            .is_some_and(|session| *session.lock().owner == *owner)
        {
            self.sessions.remove(&id);
        }
    }

    /// Whether the principal `owner` may open a fetch session. The cache has `slots` in total, and
    /// one user may take only a part of them.
    ///
    /// At either limit, it evicts the least recently used session if that has been idle for
    /// `EVICTABLE_AFTER`, and returns whether it did.
    fn find_free_slot(&mut self, owner: &str, slots: usize, now: Duration) -> bool {
        let owned_count = || match owner {
            // Unauthenticated clients have no per-user limit.
            "" | ANONYMOUS => 0,
            _ => self
                .sessions
                .values()
                .filter(|session| *session.lock().owner == *owner)
                .count(),
        };
        if share::fits_user_limit((self.sessions.len(), slots), 1, owned_count) {
            return true;
        }

        let evictable = self
            .sessions
            .iter()
            .map(|(id, session)| (session.lock().last_used_at, *id))
            .min()
            .filter(|(used_at, _)| now.saturating_sub(*used_at) >= EVICTABLE_AFTER);

        let has_evicted = evictable.is_some_and(|(_, id)| self.sessions.remove(&id).is_some());
        // The cache is not full, so it is the per-user limit that the client has hit.
        if !has_evicted && self.sessions.len() < slots {
            let limit = "max.incremental.fetch.session.cache.slots";
            broker::refusals::record_limit_hit(
                "kafka",
                &format_args!("{owner} has its share of {limit}"),
            );
        }
        has_evicted
    }

    /// Opens a fetch session under an unused id, and returns the plan for its first fetch, which is
    /// a full one.
    fn open(
        &mut self,
        owner: &str,
        uses_topic_ids: bool,
        requested: Vec<RequestedPartition>,
        now: Duration,
    ) -> FetchPlan {
        self.last_id = next_positive(self.last_id);
        while self.sessions.contains_key(&self.last_id) {
            self.last_id = next_positive(self.last_id);
        }

        let mut session = FetchSession {
            owner: owner.into(),
            next_epoch: 1,
            last_used_at: now,
            uses_topic_ids,
            partitions: Vec::with_capacity(requested.len()),
            indexes: HashMap::with_capacity(requested.len()),
            first_to_read: 0,
        };

        for partition in requested {
            session.upsert_partition(partition);
        }

        let requested = session.partitions.clone();
        let session = Arc::new(Mutex::new(session));
        self.sessions.insert(self.last_id, session.clone());
        FetchPlan {
            partitions: requested,
            rack: None,
            session_id: self.last_id,
            session: Some(session),
            is_incremental: false,
        }
    }
}

impl FetchSession {
    /// Adds a partition, or updates its fetch position and keeps the offsets that the last response
    /// reported for it.
    fn upsert_partition(&mut self, requested: RequestedPartition) {
        match self
            .indexes
            .entry((requested.topic.clone(), requested.partition))
        {
            Entry::Occupied(entry) => {
                if let Some(existing) = self.partitions.get_mut(*entry.get()) {
                    *existing = RequestedPartition {
                        last_reported: existing.last_reported,
                        ..requested
                    };
                }
            }
            Entry::Vacant(entry) => {
                entry.insert(self.partitions.len());
                self.partitions.push(requested);
            }
        }
    }

    /// Removes the partitions that the client no longer reads, and rebuilds the indexes of the
    /// others.
    fn remove_partitions(&mut self, forgotten: &[ForgottenTopic]) {
        if forgotten.is_empty() {
            return;
        }

        for topic in forgotten {
            let key = TopicKey {
                name: topic.topic.clone(),
                id: topic.topic_id,
            };
            for partition in &topic.partitions {
                self.indexes.remove(&(key.clone(), *partition));
            }
        }

        let indexes = &self.indexes;
        self.partitions.retain(|remaining| {
            indexes.contains_key(&(remaining.topic.clone(), remaining.partition))
        });
        for (index, remaining) in self.partitions.iter().enumerate() {
            self.indexes
                .insert((remaining.topic.clone(), remaining.partition), index);
        }
    }

    /// Remembers the offsets that a response reports for a partition. Returns whether an
    /// incremental response has to include the partition: if it has records, an error, a preferred
    /// replica or changed offsets, or is unknown to the session.
    fn record_response(&mut self, topic: &TopicKey, response: &PartitionData) -> bool {
        let Some(&index) = self.indexes.get(&(topic.clone(), response.partition_index)) else {
            return true;
        };
        let Some(partition) = self.partitions.get_mut(index) else {
            return true;
        };
        let reported = ReportedState {
            high_watermark: response.high_watermark,
            log_start: response.log_start_offset,
            error: response.error_code,
        };
        let has_records = response
            .records
            .as_ref()
            .is_some_and(|records| !records.is_empty());
        if has_records {
            // The next fetch starts after this partition, so that none starves.
            self.first_to_read = index + 1;
        }

        let must_include = has_records
            || response.error_code != 0
            || response.preferred_read_replica >= 0
            || partition.last_reported != Some(reported);

        // As in Kafka, errors are repeated in every reply.
        partition.last_reported = (response.error_code == 0).then_some(reported);
        must_include
    }
}

impl FetchPlan {
    fn without_session(requested: Vec<RequestedPartition>) -> FetchPlan {
        FetchPlan {
            partitions: requested,
            rack: None,
            session_id: 0,
            session: None,
            is_incremental: false,
        }
    }

    /// Records a partition's response in the session. Returns whether the reply has to contain it.
    pub(crate) fn record_response(&self, topic: &TopicKey, response: &PartitionData) -> bool {
        match &self.session {
            Some(session) => {
                session.lock().record_response(topic, response) || !self.is_incremental
            }
            None => true,
        }
    }
}

/// The next epoch or id. Both are positive and wrap to 1.
fn next_positive(value: i32) -> i32 {
    value.checked_add(1).unwrap_or(1)
}

/// The partitions that a request names. Copies topic names, as they outlive the receive buffer.
fn requested_partitions(request: FetchRequest) -> Vec<RequestedPartition> {
    let partition_count = request
        .topics
        .iter()
        .map(|topic| topic.partitions.len())
        .sum();
    let mut requested = Vec::with_capacity(partition_count);
    for topic in request.topics {
        let key = TopicKey {
            name: topic.topic.deep_copy(),
            id: topic.topic_id,
        };
        requested.extend(
            topic
                .partitions
                .iter()
                .map(|partition| RequestedPartition::new(&key, partition)),
        );
    }
    requested
}

impl RequestedPartition {
    fn new(topic: &TopicKey, partition: &FetchPartition) -> RequestedPartition {
        RequestedPartition {
            topic: topic.clone(),
            partition: partition.partition,
            fetch_offset: partition.fetch_offset,
            current_leader_epoch: partition.current_leader_epoch,
            bytes_max: partition.partition_max_bytes,
            authorization_error: None,
            dead_letter_filter: None,
            last_reported: None,
        }
    }
}

#[cfg(test)]
mod tests;
