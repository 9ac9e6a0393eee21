//! One partition of `__transaction_state`: all transactional ids that hash to it.
//!
//! The driver replays the log into a shard, marks it as loaded, and then passes it requests and ticks. The
//! state changes before the records are committed; replies and endings wait for the records (see
//! [`TransactionEffects`]). Nothing is undone: when an append fails, the driver closes the shard and replays
//! the log into a new one.
//!
//! Deadlines are monotonic. Only after a replay are they computed from the times of day in the records.
//!
//! The driver guards a shard with one lock.

mod replay;

use super::config::TransactionConfig;
use super::effects::{Ending, TransactionEffects};
use super::error::TransactionError;
use super::limits;
use super::reply::TransactionReply;
use super::request::{
    AddPartitionsRequest, EndRequest, GATEWAY_PREFIX, InitRequest, MarkersWritten,
    TransactionRequest, is_of_gateway,
};
use super::rules::{Decision, Rejection, create};
use super::schema;
use super::state::{Phase, Producer, State, TopicPartition};
use crate::effects::Token;
use crate::effects::record::{CoordinatorRecord, weight};
use crate::shard::ReplayCounts;
use crate::timers::{Timer, Timers};
use records::Timestamp;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::sync::Arc;
use std::time::Duration;

/// Whether the shard takes requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Availability {
    Loading,
    /// Loaded at this time. The next request or tick resumes the open transactions.
    Loaded(Duration),
    Running,
    Closed(TransactionError),
}

/// All transactional ids of one partition of `__transaction_state`.
#[derive(Debug)]
pub struct TransactionShard {
    config: TransactionConfig,
    availability: Availability,
    pub(super) entries: BTreeMap<Arc<str>, Entry>,
    timers: Timers<Arc<str>>,
    /// The number of the last ending.
    endings: u64,
    replayed: ReplayCounts,
    /// The log has lost its end, so the replayed states may be old.
    has_lost_records: bool,
}

/// A transactional id.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) state: State,
    /// Due when an open transaction times out, or when an idle transactional id expires.
    timer: Timer,
    /// The number of the ending.
    ending: u64,
    /// Partitions of the ending without a marker.
    pub(super) unmarked: BTreeSet<TopicPartition>,
}

impl Entry {
    fn new(state: State) -> Self {
        Self { state, timer: Timer::default(), ending: 0, unmarked: BTreeSet::new() }
    }

    /// If the transaction has an outcome, gives its ending the next number and returns it, for the driver to write the markers.
    fn begin_ending(&mut self, id: &Arc<str>, endings: &mut u64) -> Option<Ending> {
        let Phase::Ending { committed, marker, partitions, starts } = &self.state.phase else {
            return None;
        };

        *endings += 1;
        self.ending = *endings;
        self.unmarked.clone_from(partitions);
        Some(Ending {
            // Before version 2, only a recovery moves the producer past the marker.
            may_be_over: self.state.version < 2 && *marker != self.state.producer,
            starts: starts.clone(),
            number: self.ending,
            transactional_id: Arc::clone(id),
            producer_id: marker.id,
            epoch: marker.epoch,
            committed: *committed,
            version: self.state.version,
            partitions: partitions.iter().cloned().collect(),
        })
    }
}

/// The context of a transition.
struct Context<'a> {
    now: Duration,
    wall: Timestamp,
    effects: &'a mut TransactionEffects,
}

impl TransactionShard {
    /// An empty shard, to replay a log into. Refuses requests until [`TransactionShard::loaded`] is called.
    #[must_use]
    pub fn new(config: TransactionConfig) -> Self {
        Self {
            config,
            availability: Availability::Loading,
            entries: BTreeMap::new(),
            timers: Timers::default(),
            endings: 0,
            replayed: ReplayCounts::default(),
            has_lost_records: false,
        }
    }

    /// Handles a request. The reply is in these effects.
    ///
    /// `now` is monotonic. `wall` is the time of day, for records.
    pub fn handle(
        &mut self,
        now: Duration,
        wall: Timestamp,
        token: Token,
        request: TransactionRequest,
    ) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let refused = match self.availability {
            Availability::Loaded(_) | Availability::Running => None,
            Availability::Loading => Some(TransactionError::CoordinatorLoadInProgress),
            Availability::Closed(error) => Some(error),
        };
        if let Some(error) = refused {
            effects.replies.push((token, request.refuse(error)));
            return effects;
        }

        let context = &mut Context { now, wall, effects: &mut effects };
        self.resume(context);
        // Even an error may depend on a record that is not committed yet.
        context.effects.barrier = true;

        let reply = match request {
            TransactionRequest::Init(request) => {
                reply(self.init(context, &request), TransactionReply::Init)
            }
            TransactionRequest::AddPartitions(request) => {
                TransactionReply::AddPartitions(self.add_partitions(context, request))
            }
            TransactionRequest::End(request) => {
                reply(self.end(context, request), TransactionReply::End)
            }
            TransactionRequest::MarkersWritten(report) => {
                self.markers_written(context, &report);
                TransactionReply::MarkersWritten
            }
            TransactionRequest::Describe { transactional_id } => {
                TransactionReply::Describe(self.describe(&transactional_id))
            }
            TransactionRequest::List(request) => {
                TransactionReply::List(Ok(self.list(wall, request)))
            }
        };
        effects.replies.push((token, reply));
        effects
    }

    /// Handles InitProducerId: checks the id and the timeout, then creates the transactional id or gives it a new producer epoch.
    fn init(
        &mut self,
        context: &mut Context<'_>,
        request: &InitRequest,
    ) -> Result<Producer, Rejection> {
        let id = request.transactional_id.as_str();
        let timeout = u64::try_from(request.timeout_ms).map(Duration::from_millis);
        if id.is_empty() || id.len() > limits::ID_BYTES_MAX {
            return Err(TransactionError::InvalidRequest.into());
        }
        if !timeout.is_ok_and(|t| !t.is_zero() && t <= self.config.timeout_max) {
            return Err(TransactionError::InvalidTransactionTimeout.into());
        }

        let InitRequest { timeout_ms, known, fresh, .. } = *request;
        match self.entries.get_key_value(id) {
            Some((id, entry)) => {
                let id = Arc::clone(id);
                let decision = entry.state.init(known, timeout_ms, fresh, context.wall)?;
                self.decide(context, &id, decision)
            }
            None if !is_of_gateway(id) && self.client_id_count() >= self.config.ids_max => {
                Err(TransactionError::UnknownServerError.into())
            }
            None => {
                let state = create(known, timeout_ms, fresh, context.wall)?;
                self.decide(context, &id.into(), Decision::Change(state))
            }
        }
    }

    /// Adds partitions to the producer's transaction. With `verify_only`, changes nothing and returns those that are not in it.
    fn add_partitions(
        &mut self,
        context: &mut Context<'_>,
        request: AddPartitionsRequest,
    ) -> Result<Vec<TopicPartition>, TransactionError> {
        let (id, entry) = self.find(&request.transactional_id)?;
        let AddPartitionsRequest { producer, partitions, version, losses, .. } = request;
        if request.verify_only {
            return entry.state.missing(producer, partitions);
        }

        let Some(mut state) = entry.state.add(producer, partitions, version, context.wall)? else {
            return Ok(Vec::new());
        };

        let is_new = |it: &TopicPartition| !matches!(&entry.state.phase, Phase::Ongoing { partitions } if partitions.contains(it));
        let added: BTreeMap<_, _> =
            losses.into_iter().filter(|(partition, _)| is_new(partition)).collect();
        state.losses = entry.state.losses + added.values().map(|it| i64::from(*it)).sum::<i64>();
        let record = record(&id, &state);
        let bytes_max = self.config.records_bytes_max.saturating_sub(limits::END_BYTES);
        if weight(std::slice::from_ref(&record)) > bytes_max {
            return Err(TransactionError::UnknownServerError);
        }

        context.effects.records.push(record);
        self.set(context, &id, state);
        Ok(Vec::new())
    }

    /// Handles EndTxn. The client has to retry if the open transaction is no longer the one that the driver has checked.
    fn end(
        &mut self,
        context: &mut Context<'_>,
        request: EndRequest,
    ) -> Result<Producer, Rejection> {
        let (id, entry) = self.find(&request.transactional_id)?;
        let EndRequest { producer, commit, version, fresh, starts, checked, .. } = request;
        if checked.is_some_and(|it| it != self.mark_of(&id))
            && matches!(entry.state.phase, Phase::Ongoing { .. })
        {
            return Err(TransactionError::ConcurrentTransactions.into());
        }

        let mut decision = entry.state.end(producer, commit, version, fresh, context.wall)?;
        if let Decision::Change(state) = &mut decision
            && !starts.is_empty()
        {
            // Every transaction must be able to end, also one whose partitions fill the record.
            let whole = state.with_starts(starts);
            if weight(&[record(&id, &whole)]) <= self.config.records_bytes_max {
                *state = whole;
            }
        }
        self.decide(context, &id, decision)
    }

    /// Notes the partitions that have their marker, and completes the transaction once all have. Ignores reports about earlier
    /// endings.
    fn markers_written(&mut self, context: &mut Context<'_>, report: &MarkersWritten) {
        let Some(entry) = self.entries.get_mut(&report.transactional_id) else { return };
        if entry.ending != report.ending || !matches!(entry.state.phase, Phase::Ending { .. }) {
            return;
        }

        for partition in &report.partitions {
            entry.unmarked.remove(partition);
        }

        if entry.unmarked.is_empty() {
            let state = entry.state.complete(context.wall);
            self.store(context, &report.transactional_id, state);
        }
    }

    fn find(&self, id: &str) -> Result<(Arc<str>, &Entry), TransactionError> {
        if id.is_empty() {
            return Err(TransactionError::InvalidRequest);
        }
        let found = self.entries.get_key_value(id);
        let (id, entry) = found.ok_or(TransactionError::InvalidProducerIdMapping)?;
        Ok((Arc::clone(id), entry))
    }

    /// Stores the state that `decision` has, if any, and returns the producer id and epoch for the reply.
    fn decide(
        &mut self,
        context: &mut Context<'_>,
        id: &Arc<str>,
        decision: Decision,
    ) -> Result<Producer, Rejection> {
        match decision {
            Decision::Keep => {}
            Decision::Change(state) => self.store(context, id, state),
            Decision::Retry(state) => {
                self.store(context, id, state);
                return Err(TransactionError::ConcurrentTransactions.into());
            }
        }
        let entry = self.entries.get(id);
        entry.map(|e| e.state.producer).ok_or(TransactionError::UnknownServerError.into())
    }

    /// Records a new state and enters it.
    fn store(&mut self, context: &mut Context<'_>, id: &Arc<str>, state: State) {
        context.effects.records.push(record(id, &state));
        self.set(context, id, state);
    }

    /// Enters a new state that is already recorded: sets the deadline, and begins with the markers.
    fn set(&mut self, context: &mut Context<'_>, id: &Arc<str>, state: State) {
        let phase = state.phase.name();
        let begins = self.entries.get(id).is_none_or(|entry| entry.state.phase.name() != phase);
        let entry = match self.entries.entry(Arc::clone(id)) {
            btree_map::Entry::Occupied(entry) => {
                let entry = entry.into_mut();
                entry.state = state;
                entry
            }
            btree_map::Entry::Vacant(entry) => entry.insert(Entry::new(state)),
        };

        let after = match entry.state.phase {
            Phase::Ongoing { .. } if begins => timeout(&entry.state),
            Phase::Ending { .. } if begins => {
                return context.effects.endings.extend(entry.begin_ending(id, &mut self.endings));
            }
            // The deadline of the transaction stays. Nothing happens when it passes during the ending.
            Phase::Ongoing { .. } | Phase::Ending { .. } => return,
            Phase::Empty | Phase::Ended { .. } => self.config.expiration_of(id),
        };
        let due = context.now.saturating_add(after);
        self.timers.arm(&mut entry.timer, due, || Arc::clone(id));
    }

    /// The earliest time at which [`TransactionShard::tick`] can have something to do. It may find nothing, as
    /// a postponed deadline is only noticed at its old time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Duration> {
        match self.availability {
            Availability::Loaded(at) => Some(at),
            Availability::Loading | Availability::Running | Availability::Closed(_) => {
                self.timers.next()
            }
        }
    }

    /// Aborts transactions that have timed out, and removes transactional ids that have expired. Stops when
    /// the records fill a batch; the rest is due at once.
    pub fn tick(&mut self, now: Duration, wall: Timestamp) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let context = &mut Context { now, wall, effects: &mut effects };
        self.resume(context);
        let mut bytes = 0;
        while bytes < self.config.records_bytes_max {
            let Some(id) = self.timers.pop(now) else { break };
            let before = context.effects.records.len();
            self.fire(context, &id);
            bytes += weight(context.effects.records.get(before..).unwrap_or_default());
        }
        effects
    }

    /// Handles a popped timer: aborts a transaction that has timed out, or deletes an idle transactional id.
    fn fire(&mut self, context: &mut Context<'_>, id: &Arc<str>) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        if !self.timers.fires(&mut entry.timer, context.now, Arc::clone(id)) {
            return;
        }
        match entry.state.phase {
            Phase::Ongoing { .. } => {
                // Its producer may go on: nobody has taken over.
                let state = entry.state.aborted(Some(entry.state.producer), context.wall);
                self.store(context, id, state);
            }
            Phase::Ending { .. } => {}
            Phase::Empty | Phase::Ended { .. } => {
                self.entries.remove(id);
                let key = schema::encode_key(id);
                context.effects.records.push(CoordinatorRecord { key, value: None });
            }
        }
    }

    /// Closes the shard because an append of its records failed. Refuses all later requests with
    /// `CoordinatorNotAvailable`. Clients then look for the coordinator again, and find the new shard that the
    /// driver loads from the log.
    pub fn failed(&mut self) {
        self.close(TransactionError::CoordinatorNotAvailable);
    }

    /// Closes the shard. Refuses all later requests with `error`, which is `NotCoordinator` if the partition
    /// has moved.
    pub fn close(&mut self, error: TransactionError) {
        self.entries.clear();
        self.timers.clear();
        self.availability = Availability::Closed(error);
    }

    /// Whether `id` may be used: it exists, belongs to a gateway, or the ids of its [scope](access::Acls::scope) are within their
    /// part of the limit.
    #[must_use]
    pub fn has_room_for(&self, id: &str, scope: Option<&str>) -> bool {
        let count_in_scope = || {
            let in_scope = access::share::in_scope(&self.entries, scope);
            in_scope.filter(|it| !it.state.producer.id.is_reserved()).count()
        };
        is_of_gateway(id)
            || self.entries.contains_key(id)
            || access::share::admits(
                (self.client_id_count(), self.config.ids_max),
                1,
                count_in_scope,
            )
    }

    fn client_id_count(&self) -> usize {
        self.entries.len() - access::share::in_scope(&self.entries, Some(GATEWAY_PREFIX)).count()
    }

    /// Whether an id has a transaction that lacks its outcome or a marker.
    #[must_use]
    pub fn is_open(&self, id: &str) -> bool {
        self.entries.get(id).is_some_and(|it| it.state.phase.is_open())
    }

    /// The number of transactional ids.
    #[must_use]
    pub fn id_count(&self) -> usize {
        self.entries.len()
    }
}

fn reply(
    outcome: Result<Producer, Rejection>,
    reply: impl FnOnce(Result<Producer, TransactionError>) -> TransactionReply,
) -> TransactionReply {
    match outcome {
        Ok(producer) => reply(Ok(producer)),
        Err(Rejection::Error(error)) => reply(Err(error)),
        Err(Rejection::NeedsProducerId) => TransactionReply::NeedsProducerId,
    }
}

fn record(id: &str, state: &State) -> CoordinatorRecord {
    CoordinatorRecord { key: schema::encode_key(id), value: Some(schema::encode(state)) }
}

/// The timeout of the transactions. A record may have a negative one.
fn timeout(state: &State) -> Duration {
    Duration::from_millis(u64::try_from(state.timeout_ms).unwrap_or(0))
}
