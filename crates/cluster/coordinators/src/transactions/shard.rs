//! One partition of `__transaction_state`: all transactional ids that hash to it.
//!
//! The driver replays the log into a shard, marks it as loaded, and then passes it requests and
//! ticks. The state changes before the records are committed; replies and marker writes wait for
//! the records (see [`TransactionEffects`]). Nothing is undone: when an append fails, the driver
//! closes the shard and replays the log into a new one.
//!
//! Deadlines are monotonic. Only after a replay are they computed from the times of day in the
//! records.
//!
//! The driver guards a shard with one lock.

mod replay;

use super::config::TransactionConfig;
use super::effects::{MarkerWrite, TransactionEffects};
use super::error::TransactionError;
use super::limits;
use super::reply::TransactionReply;
use super::request::{
    AddPartitionsRequest, EndRequest, InitRequest, MarkersWritten, TransactionRequest,
    is_gateway_id,
};
use super::rules::{Decision, Outcome, Rejection, initial_state};
use super::schema;
use super::state::{Producer, TopicPartition, TransactionMetadata, TransactionPhase};
use crate::effects::RequestToken;
use crate::effects::record::{CoordinatorRecord, records_size};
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
    pub(super) entries: BTreeMap<Arc<str>, TransactionEntry>,
    /// How many of the `entries` belong to the broker's own gateways.
    gateway_id_count: usize,
    timers: Timers<Arc<str>>,
    /// The sequence of the last marker write.
    last_write_sequence: u64,
    replayed: ReplayCounts,
    /// The log has lost its end, so the replayed states may be old.
    has_lost_records: bool,
}

/// A transactional id.
#[derive(Debug)]
pub(super) struct TransactionEntry {
    pub(super) state: TransactionMetadata,
    /// Due when an open transaction times out, or when an idle transactional id expires.
    timer: Timer,
    /// The sequence of its last marker write.
    write_sequence: u64,
    /// The partitions that still lack their marker.
    pub(super) partitions_without_marker: BTreeSet<TopicPartition>,
}

impl TransactionEntry {
    fn awaits_markers(&self, write_sequence: u64) -> bool {
        self.write_sequence == write_sequence
            && matches!(self.state.phase, TransactionPhase::Ending { .. })
    }

    fn new(state: TransactionMetadata) -> Self {
        Self {
            state,
            timer: Timer::default(),
            write_sequence: 0,
            partitions_without_marker: BTreeSet::new(),
        }
    }

    /// If the transaction is being committed or aborted, returns the task of writing its markers,
    /// under the shard's next sequence number. Otherwise `None`.
    fn start_marker_write(
        &mut self,
        id: &Arc<str>,
        last_sequence: &mut u64,
    ) -> Option<MarkerWrite> {
        let TransactionPhase::Ending {
            committed,
            marker,
            partitions,
            starts,
        } = &self.state.phase
        else {
            return None;
        };

        *last_sequence += 1;
        self.write_sequence = *last_sequence;
        self.partitions_without_marker.clone_from(partitions);
        Some(MarkerWrite {
            // Before transaction version 2, the producer differs from that of the markers only
            // after an unclean election has fenced it. That election may have lost the record that
            // says that the markers were written.
            may_be_complete: self.state.version < 2 && *marker != self.state.producer,
            starts: starts.clone(),
            sequence: self.write_sequence,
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
    wall_time: Timestamp,
    effects: &'a mut TransactionEffects,
}

impl TransactionShard {
    /// An empty shard, to replay a log into. Rejects requests until
    /// [`TransactionShard::finish_loading`] is called.
    #[must_use]
    pub fn new(config: TransactionConfig) -> Self {
        Self {
            config,
            availability: Availability::Loading,
            entries: BTreeMap::new(),
            gateway_id_count: 0,
            timers: Timers::default(),
            last_write_sequence: 0,
            replayed: ReplayCounts::default(),
            has_lost_records: false,
        }
    }

    /// Makes the sequences of this shard's marker writes begin after `sequence`. Two loads of one
    /// partition must not share any, because a write of the first can outlive it.
    #[must_use]
    pub fn with_write_sequences_after(mut self, sequence: u64) -> Self {
        self.last_write_sequence = sequence;
        self
    }

    /// Handles a request to the transaction coordinator. The reply is in the returned effects.
    ///
    /// `now` is monotonic. `wall_time` is the time of day, for records.
    pub fn handle(
        &mut self,
        now: Duration,
        wall_time: Timestamp,
        token: RequestToken,
        request: TransactionRequest,
    ) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let rejection = match self.availability {
            Availability::Loaded(_) | Availability::Running => None,
            Availability::Loading => Some(TransactionError::CoordinatorLoadInProgress),
            Availability::Closed(error) => Some(error),
        };
        if let Some(error) = rejection {
            effects.replies.push((token, request.error_reply(error)));
            return effects;
        }

        let context = &mut Context {
            now,
            wall_time,
            effects: &mut effects,
        };
        self.resume_after_load(context);
        // Even an error may depend on a record that is not committed yet.
        context.effects.awaits_earlier_appends = true;

        let reply = match request {
            TransactionRequest::Init(request) => {
                to_reply(self.init(context, &request), TransactionReply::Init)
            }
            TransactionRequest::AddPartitions(request) => {
                TransactionReply::AddPartitions(self.add_partitions(context, request))
            }
            TransactionRequest::End(request) => {
                to_reply(self.end(context, request), TransactionReply::End)
            }
            TransactionRequest::MarkersWritten(report) => {
                self.on_markers_written(context, &report);
                TransactionReply::MarkersWritten
            }
            TransactionRequest::Describe { transactional_id } => {
                TransactionReply::Describe(self.describe(&transactional_id))
            }
            TransactionRequest::List(request) => {
                TransactionReply::List(Ok(self.list(wall_time, request)))
            }
        };
        effects.replies.push((token, reply));
        effects
    }

    /// Handles InitProducerId: checks the id and the timeout, then creates the transactional id or
    /// gives it a new producer epoch.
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
        if !timeout.is_ok_and(|duration| !duration.is_zero() && duration <= self.config.timeout_max)
        {
            return Err(TransactionError::InvalidTransactionTimeout.into());
        }

        let InitRequest {
            timeout_ms,
            current_producer,
            unused_producer_id,
            ..
        } = *request;
        match self.entries.get_key_value(id) {
            Some((id, entry)) => {
                let id = Arc::clone(id);
                let decision = entry.state.init(
                    current_producer,
                    timeout_ms,
                    unused_producer_id,
                    context.wall_time,
                )?;
                self.apply_decision(context, &id, decision)
            }
            // The ids of the broker's own gateways do not count against the limit. Kafka has no
            // error code for that limit.
            None if !is_gateway_id(id) && self.client_id_count() >= self.config.ids_max => {
                Err(TransactionError::UnknownServerError.into())
            }
            None => {
                let state = initial_state(
                    current_producer,
                    timeout_ms,
                    unused_producer_id,
                    context.wall_time,
                )?;
                self.apply_decision(context, &id.into(), Decision::Change(state))
            }
        }
    }

    /// Adds partitions to the producer's transaction. With `verify_only`, changes nothing and
    /// returns those that are not in it. Fails if the transaction's record would leave no space for
    /// its end.
    fn add_partitions(
        &mut self,
        context: &mut Context<'_>,
        request: AddPartitionsRequest,
    ) -> Result<Vec<TopicPartition>, TransactionError> {
        let (id, entry) = self.find_entry(&request.transactional_id)?;
        let AddPartitionsRequest {
            producer,
            partitions,
            version,
            unclean_elections,
            ..
        } = request;
        if request.verify_only {
            return entry.state.missing_partitions(producer, partitions);
        }

        let Some(mut state) =
            entry
                .state
                .add_partitions(producer, partitions, version, context.wall_time)?
        else {
            return Ok(Vec::new());
        };

        // Remember the new partitions' last unclean elections, so that the commit can tell whether
        // one has happened since.
        let is_new = |partition: &TopicPartition| !matches!(&entry.state.phase, TransactionPhase::Ongoing { partitions } if partitions.contains(partition));
        let added: BTreeMap<_, _> = unclean_elections
            .into_iter()
            .filter(|(partition, _)| is_new(partition))
            .collect();
        state.election_checksum = entry.state.election_checksum
            + added
                .values()
                .map(|checksum| i64::from(*checksum))
                .sum::<i64>();
        let record = state_record(&id, &state);
        let bytes_max = self
            .config
            .records_bytes_max
            .saturating_sub(limits::END_BYTES);
        if records_size(std::slice::from_ref(&record)) > bytes_max {
            return Err(TransactionError::UnknownServerError);
        }

        context.effects.records.push(record);
        self.enter_state(context, &id, state);
        Ok(Vec::new())
    }

    /// Handles EndTxn. Before a commit, the caller checks the open transaction with the leaders of
    /// its partitions. `checked_transaction` identifies the transaction that it checked. If another
    /// has begun since, the client has to retry.
    ///
    /// `starts` has the transaction's first offset in each partition.
    fn end(
        &mut self,
        context: &mut Context<'_>,
        request: EndRequest,
    ) -> Result<Producer, Rejection> {
        let (id, entry) = self.find_entry(&request.transactional_id)?;
        let EndRequest {
            producer,
            commit,
            version,
            unused_producer_id,
            starts,
            checked_transaction,
            ..
        } = request;
        if checked_transaction.is_some_and(|token| token != self.transaction_token(&id))
            && matches!(entry.state.phase, TransactionPhase::Ongoing { .. })
        {
            return Err(TransactionError::ConcurrentTransactions.into());
        }

        let outcome = if commit {
            Outcome::Commit
        } else {
            Outcome::Abort
        };
        let mut decision = entry.state.end(
            producer,
            outcome,
            version,
            unused_producer_id,
            context.wall_time,
        )?;
        if let Decision::Change(state) = &mut decision
            && !starts.is_empty()
        {
            // Store the transaction's start offsets only if they fit. Every transaction must be
            // able to end, also one whose partitions fill the record.
            let with_starts = state.with_starts(starts);
            if records_size(&[state_record(&id, &with_starts)]) <= self.config.records_bytes_max {
                *state = with_starts;
            }
        }
        self.apply_decision(context, &id, decision)
    }

    /// Whether the transaction still waits for this write of its markers. Any other write must send
    /// no more of them: in the old protocol, a marker would end the producer's next transaction.
    #[must_use]
    pub fn awaits_markers(&self, write: &MarkerWrite) -> bool {
        let entry = self.entries.get(&write.transactional_id);
        entry.is_some_and(|entry| entry.awaits_markers(write.sequence))
    }

    /// Records the partitions that have their marker, and completes the transaction once all have.
    /// Ignores reports about earlier marker writes.
    fn on_markers_written(&mut self, context: &mut Context<'_>, report: &MarkersWritten) {
        let entry = self.entries.get_mut(&report.transactional_id);
        let Some(entry) = entry.filter(|entry| entry.awaits_markers(report.write_sequence)) else {
            return;
        };

        for partition in &report.partitions {
            entry.partitions_without_marker.remove(partition);
        }

        if entry.partitions_without_marker.is_empty() {
            let state = entry.state.complete(context.wall_time);
            self.store_state(context, &report.transactional_id, state);
        }
    }

    fn find_entry(&self, id: &str) -> Result<(Arc<str>, &TransactionEntry), TransactionError> {
        if id.is_empty() {
            return Err(TransactionError::InvalidRequest);
        }
        let found = self.entries.get_key_value(id);
        let (id, entry) = found.ok_or(TransactionError::InvalidProducerIdMapping)?;
        Ok((Arc::clone(id), entry))
    }

    /// Stores the state that `decision` has, if any, and returns the producer id and epoch for the
    /// reply.
    fn apply_decision(
        &mut self,
        context: &mut Context<'_>,
        id: &Arc<str>,
        decision: Decision,
    ) -> Result<Producer, Rejection> {
        match decision {
            Decision::Keep => {}
            Decision::Change(state) => self.store_state(context, id, state),
            Decision::Retry(state) => {
                self.store_state(context, id, state);
                return Err(TransactionError::ConcurrentTransactions.into());
            }
        }
        let entry = self.entries.get(id);
        entry
            .map(|entry| entry.state.producer)
            .ok_or(TransactionError::UnknownServerError.into())
    }

    /// Records a new state and enters it.
    fn store_state(
        &mut self,
        context: &mut Context<'_>,
        id: &Arc<str>,
        state: TransactionMetadata,
    ) {
        context.effects.records.push(state_record(id, &state));
        self.enter_state(context, id, state);
    }

    /// Enters a new state whose record is already written. A new transaction gets its timeout, and
    /// an idle id its expiry. A transaction that has just got its outcome starts to write its
    /// markers.
    fn enter_state(
        &mut self,
        context: &mut Context<'_>,
        id: &Arc<str>,
        state: TransactionMetadata,
    ) {
        let phase = state.phase.to_state();
        let is_new_phase = self
            .entries
            .get(id)
            .is_none_or(|entry| entry.state.phase.to_state() != phase);
        let entry = match self.entries.entry(Arc::clone(id)) {
            btree_map::Entry::Occupied(entry) => {
                let entry = entry.into_mut();
                entry.state = state;
                entry
            }
            btree_map::Entry::Vacant(entry) => {
                self.gateway_id_count += usize::from(is_gateway_id(id));
                entry.insert(TransactionEntry::new(state))
            }
        };

        let delay = match entry.state.phase {
            TransactionPhase::Ongoing { .. } if is_new_phase => transaction_timeout(&entry.state),
            TransactionPhase::Ending { .. } if is_new_phase => {
                return context
                    .effects
                    .marker_writes
                    .extend(entry.start_marker_write(id, &mut self.last_write_sequence));
            }
            // The deadline of the transaction stays. Nothing happens when it passes during the
            // ending.
            TransactionPhase::Ongoing { .. } | TransactionPhase::Ending { .. } => return,
            TransactionPhase::Empty | TransactionPhase::Ended { .. } => {
                self.config.expiration_of(id)
            }
        };
        let due = context.now.saturating_add(delay);
        self.timers.arm(&mut entry.timer, due, || Arc::clone(id));
    }

    /// The earliest time at which [`TransactionShard::tick`] can have something to do. It may find
    /// nothing, as a postponed deadline is only noticed at its old time.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Duration> {
        match self.availability {
            Availability::Loaded(loaded_at) => Some(loaded_at),
            Availability::Loading | Availability::Running | Availability::Closed(_) => {
                self.timers.next()
            }
        }
    }

    /// Aborts transactions that have timed out, and removes transactional ids that have expired.
    /// Stops when the records fill a batch; the rest is due at once.
    pub fn tick(&mut self, now: Duration, wall_time: Timestamp) -> TransactionEffects {
        let mut effects = TransactionEffects::default();
        let context = &mut Context {
            now,
            wall_time,
            effects: &mut effects,
        };
        self.resume_after_load(context);
        let mut bytes = 0;
        while bytes < self.config.records_bytes_max {
            let Some(id) = self.timers.pop(now) else {
                break;
            };
            let records_before = context.effects.records.len();
            self.on_timeout(context, &id);
            bytes += records_size(
                context
                    .effects
                    .records
                    .get(records_before..)
                    .unwrap_or_default(),
            );
        }
        effects
    }

    /// Handles a transactional id's timer, unless it was postponed: aborts a transaction that has
    /// timed out, or deletes an idle transactional id.
    fn on_timeout(&mut self, context: &mut Context<'_>, id: &Arc<str>) {
        let Some(entry) = self.entries.get_mut(id) else {
            return;
        };
        if !self
            .timers
            .confirm_due(&mut entry.timer, context.now, Arc::clone(id))
        {
            return;
        }
        match entry.state.phase {
            TransactionPhase::Ongoing { .. } => {
                // Its producer may go on: nobody has taken over.
                let state = entry
                    .state
                    .force_abort(Some(entry.state.producer), context.wall_time);
                self.store_state(context, id, state);
            }
            TransactionPhase::Ending { .. } => {}
            TransactionPhase::Empty | TransactionPhase::Ended { .. } => {
                self.remove_entry(id);
                let key = schema::encode_key(id);
                context
                    .effects
                    .records
                    .push(CoordinatorRecord { key, value: None });
            }
        }
    }

    fn remove_entry(&mut self, id: &str) {
        let removed = self.entries.remove(id);
        if removed.is_some() && is_gateway_id(id) {
            self.gateway_id_count -= 1;
        }
    }

    /// Closes the shard because an append of its records failed. Rejects all later requests with
    /// `CoordinatorNotAvailable`. Clients then look for the coordinator again, and find the new
    /// shard that the driver loads from the log.
    pub fn close_after_failure(&mut self) {
        self.close(TransactionError::CoordinatorNotAvailable);
    }

    /// Closes the shard. Rejects all later requests with `error`, which is `NotCoordinator` if the
    /// partition has moved.
    pub fn close(&mut self, error: TransactionError) {
        self.entries.clear();
        self.gateway_id_count = 0;
        self.timers.clear();
        self.availability = Availability::Closed(error);
    }

    /// Whether the shard's limit allows the transactional `id`: it exists, belongs to one of the
    /// broker's own gateways, or the ids that its ACL allows (its
    /// [scope](access::Acls::longest_allowed_prefix)) are within their part of the limit.
    #[must_use]
    pub fn has_capacity_for(&self, id: &str, scope: Option<&str>) -> bool {
        let count_in_scope = || {
            let in_scope = access::share::values_with_prefix(&self.entries, scope);
            // Reserved producer ids belong to the broker, not to a client.
            in_scope
                .filter(|entry| !entry.state.producer.id.is_reserved())
                .count()
        };
        is_gateway_id(id)
            || self.entries.contains_key(id)
            || access::share::fits_user_limit(
                (self.client_id_count(), self.config.ids_max),
                1,
                count_in_scope,
            )
    }

    fn client_id_count(&self) -> usize {
        self.entries.len() - self.gateway_id_count
    }

    /// Whether an id has a transaction that lacks its outcome or a marker.
    #[must_use]
    pub fn is_open(&self, id: &str) -> bool {
        self.entries
            .get(id)
            .is_some_and(|entry| entry.state.phase.is_open())
    }

    /// The number of transactional ids.
    #[must_use]
    pub fn id_count(&self) -> usize {
        self.entries.len()
    }
}

/// Converts the outcome of InitProducerId or EndTxn to its reply. `NeedsProducerId` asks the caller
/// to repeat the request with an unused producer id.
fn to_reply(
    outcome: Result<Producer, Rejection>,
    wrap: impl FnOnce(Result<Producer, TransactionError>) -> TransactionReply,
) -> TransactionReply {
    match outcome {
        Ok(producer) => wrap(Ok(producer)),
        Err(Rejection::Error(error)) => wrap(Err(error)),
        Err(Rejection::NeedsProducerId) => TransactionReply::NeedsProducerId,
    }
}

fn state_record(id: &str, state: &TransactionMetadata) -> CoordinatorRecord {
    CoordinatorRecord {
        key: schema::encode_key(id),
        value: Some(schema::encode(state)),
    }
}

/// The timeout of the transactions. A record may have a negative one.
fn transaction_timeout(state: &TransactionMetadata) -> Duration {
    Duration::from_millis(u64::try_from(state.timeout_ms).unwrap_or(0))
}
