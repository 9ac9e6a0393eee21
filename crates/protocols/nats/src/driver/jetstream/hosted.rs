//! One stream at its leader, for one leader epoch.
//!
//! Every append to its partition holds the stream's lock, so the machine stages each record. Every
//! use of the machine first commits what the replicas have by then.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use broker::streams::StreamDeclaration;
use broker::{Node, Partition, TopicId};
use gateway::{Error, Result, unavailable};
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset};
use streams::{Now, Stream, StreamConfig, Urgency};
use subjects::OwnedMessage;
use tokio::sync::{Notify, watch};

use super::get_cache::GetCache;
use super::offsets::sequence_of;
use crate::driver::signal::Identity;
use crate::limits::DEFERRED_REQUESTS_MAX;
use crate::metrics::DropReason;

/// Consumers may take a quarter of `nats.stream.index.bytes` in addition.
const CONSUMER_MEMORY_DIVISOR: usize = 4;

pub(super) struct HostedStream {
    pub node: Arc<Node>,
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    phase: Mutex<Phase>,
    pub progress: watch::Sender<Progress>,
    /// Wakes the task that delivers.
    pub has_work: Notify,
    /// Wakes the task that stores checkpoints.
    pub has_changes: Notify,
    /// The push consumers whose subjects have other subscribers now. It is taken under the table's
    /// lock, and so is not part of the state.
    pub rebound_consumers: Mutex<Vec<Arc<str>>>,
    pub get_cache: Mutex<GetCache>,
    memory: Arc<StreamMemory>,
}

/// The memory of all streams of a node.
#[derive(Default)]
pub(super) struct StreamMemory {
    index_bytes: AtomicUsize,
    /// It has a limit of its own, so that readers cannot stop publishers.
    consumer_bytes: AtomicUsize,
    get_cache_bytes: Arc<AtomicUsize>,
}

/// Replaces one stream's part of a `total`.
fn recount(total: &AtomicUsize, counted: &mut usize, bytes: usize) {
    if bytes != *counted {
        // The addition wraps if the part has shrunk.
        total.fetch_add(bytes.wrapping_sub(*counted), Relaxed);
        *counted = bytes;
    }
}

/// A reader's message to its consumer.
pub(super) type ConsumerMessage = (Arc<Identity>, OwnedMessage);

enum Phase {
    /// With the messages of readers that wait for it.
    Loading(Vec<ConsumerMessage>),
    Serving(Box<State>),
    Closed,
}

/// What requests can wait for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Progress {
    pub is_loaded: bool,
    pub stored_revision: u64,
    pub has_ended: bool,
}

pub(super) struct State {
    pub stream: Stream,
    /// The declaration whose configuration the machine has.
    declaration: Arc<StreamDeclaration>,
    /// The high watermark that the machine has followed.
    pub committed_end: Offset,
    /// No request waits for the commit of the records below this, so the task that delivers has to.
    pub watched_end: Offset,
    /// When the task that delivers wakes by itself.
    pub wake_ms: i64,
    urgency: Urgency,
    /// Its parts of the node's [`StreamMemory`].
    index_bytes: usize,
    consumer_bytes: usize,
}

/// The error of a request to a stream that this node does not serve now.
pub(super) fn not_hosted() -> Error {
    unavailable("the stream has no leader that is ready")
}

impl HostedStream {
    pub fn new(
        node: Arc<Node>,
        partition: Arc<Partition>,
        memory: Arc<StreamMemory>,
    ) -> HostedStream {
        HostedStream {
            node,
            epoch: partition.leader_epoch(),
            partition,
            phase: Mutex::new(Phase::Loading(Vec::new())),
            progress: watch::Sender::default(),
            has_work: Notify::new(),
            has_changes: Notify::new(),
            rebound_consumers: Mutex::default(),
            get_cache: Mutex::new(GetCache::new(memory.get_cache_bytes.clone())),
            memory,
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.partition.id().topic
    }

    pub fn topic(&self) -> TopicId {
        self.partition.id().topic_id
    }

    /// Whether this node still leads the partition in the stream's epoch.
    pub fn is_current(&self) -> bool {
        let partition = &self.partition;
        partition.is_leader() && partition.leader_epoch() == self.epoch && !partition.is_stopped()
    }

    /// Its declaration in the newest metadata. `None` if it is deleted.
    pub fn declaration(&self) -> Option<Arc<StreamDeclaration>> {
        let image = self.node.image();
        image
            .streams()
            .get(self.name())
            .filter(|stream| stream.topic == self.topic())
            .cloned()
    }

    pub fn now(&self) -> Now {
        let clock = &self.node.env.clock;
        Now {
            ms: clock.monotonic().as_millis().try_into().unwrap_or(i64::MAX),
            wall_ms: clock.wall_ms(),
        }
    }

    /// Whether the indexes of the node's streams have used up their memory.
    pub fn lacks_memory(&self) -> bool {
        self.memory.index_bytes.load(Relaxed) > self.node.config().nats.stream_index_bytes_max
    }

    /// Whether the consumers of the node's streams have used up their memory.
    pub fn consumers_lack_memory(&self) -> bool {
        let index_bytes_max = self.node.config().nats.stream_index_bytes_max;
        self.memory.consumer_bytes.load(Relaxed) > index_bytes_max / CONSUMER_MEMORY_DIVISOR
    }

    /// Begins to serve. Returns the messages that have waited for that.
    pub fn open(
        &self,
        stream: Stream,
        declaration: Arc<StreamDeclaration>,
    ) -> Vec<ConsumerMessage> {
        let state = State {
            stream,
            declaration,
            committed_end: Offset::ZERO,
            watched_end: Offset::ZERO,
            wake_ms: i64::MIN,
            urgency: Urgency::None,
            index_bytes: 0,
            consumer_bytes: 0,
        };
        let previous = std::mem::replace(&mut *self.phase.lock(), Phase::Serving(Box::new(state)));
        self.follow_declaration();
        self.progress
            .send_modify(|progress| progress.is_loaded = true);
        match previous {
            Phase::Loading(deferred) => deferred,
            Phase::Serving(_) | Phase::Closed => Vec::new(),
        }
    }

    /// Makes its task close it.
    pub fn retire(&self) {
        self.progress
            .send_modify(|progress| progress.has_ended = true);
    }

    /// Stops serving. Returns the machine, or else the messages that have waited for it.
    pub fn close(&self) -> (Option<Stream>, Vec<ConsumerMessage>) {
        self.retire();
        match std::mem::replace(&mut *self.phase.lock(), Phase::Closed) {
            Phase::Serving(mut state) => {
                recount(&self.memory.index_bytes, &mut state.index_bytes, 0);
                recount(&self.memory.consumer_bytes, &mut state.consumer_bytes, 0);
                (Some(state.stream), Vec::new())
            }
            Phase::Loading(deferred) => (None, deferred),
            Phase::Closed => (None, Vec::new()),
        }
    }

    /// Keeps a reader's message until the stream is loaded. Returns false if it is not loading, or
    /// has too many.
    pub fn defer(&self, message: impl FnOnce() -> ConsumerMessage) -> bool {
        match &mut *self.phase.lock() {
            Phase::Loading(deferred) if deferred.len() < DEFERRED_REQUESTS_MAX => {
                deferred.push(message());
                true
            }
            _ => false,
        }
    }

    /// Runs `change` on the current state, and wakes the stream's task if that has new work. Fails
    /// if the stream is not served here now.
    pub fn update<T>(&self, change: impl FnOnce(&mut State, Now) -> T) -> Result<T> {
        let mut phase = self.phase.lock();
        let Phase::Serving(state) = &mut *phase else {
            return Err(not_hosted());
        };
        // Read before the check of the epoch, so that it is about this leader's records.
        let kept = self.partition.log_start()..self.partition.high_watermark();
        if !self.is_current() {
            self.retire();
            return Err(not_hosted());
        }

        let now = self.now();
        state.committed_end = kept.end;
        state
            .stream
            .advance(sequence_of(kept.start)..sequence_of(kept.end), now);
        let result = change(state, now);
        self.notice_changes(state, now);
        Ok(result)
    }

    fn notice_changes(&self, state: &mut State, now: Now) {
        if state
            .stream
            .next_work_ms(now)
            .is_some_and(|due_ms| due_ms < state.wake_ms)
        {
            state.wake_ms = i64::MIN;
            self.has_work.notify_one();
        }

        let urgency = state.stream.urgency();
        if urgency > std::mem::replace(&mut state.urgency, urgency) {
            self.has_changes.notify_one();
        }

        let index_bytes = state.stream.memory_bytes();
        recount(
            &self.memory.index_bytes,
            &mut state.index_bytes,
            index_bytes,
        );
        let consumer_bytes = state.stream.consumer_memory_bytes();
        recount(
            &self.memory.consumer_bytes,
            &mut state.consumer_bytes,
            consumer_bytes,
        );

        if let count @ 1.. = state.stream.take_dropped_count() {
            DropReason::StreamLimit.record_in(Some(self.name()), count);
        }
    }

    /// Makes the stream's task commit the records below `end`.
    pub fn watch_commit(&self, state: &mut State, end: Offset) {
        let is_watching = state.watched_end > state.committed_end;
        state.watched_end = state.watched_end.max(end);
        if !is_watching {
            self.has_work.notify_one();
        }
    }

    /// Applies the configuration of the newest metadata.
    pub fn follow_declaration(&self) {
        let _ = self.update(|state, _| {
            let changed = self
                .declaration()
                .filter(|newest| !Arc::ptr_eq(newest, &state.declaration));
            if let Some(declaration) = changed
                && let Ok(config) = StreamConfig::from_json(&declaration.config)
            {
                state.stream.reconfigure(config);
                state.declaration = declaration;
            }
        });
    }

    /// Waits until it is loaded, and has stored the checkpoint with this revision.
    pub async fn wait_until_stored(&self, revision: u64) -> Result<()> {
        let is_reached =
            |progress: &Progress| progress.is_loaded && progress.stored_revision >= revision;
        if is_reached(&self.progress.borrow()) {
            return Ok(());
        }

        let mut updates = self.progress.subscribe();
        let progress = updates
            .wait_for(|progress| is_reached(progress) || progress.has_ended)
            .await;
        progress
            .is_ok_and(|progress| is_reached(&progress))
            .then_some(())
            .ok_or_else(not_hosted)
    }

    /// Fails if another node may serve the stream by now. An answer that rests on no commit needs
    /// this.
    pub fn confirm_leadership(&self) -> Result<()> {
        if self.node.may_have_lost_leadership() {
            return Err(not_hosted());
        }
        Ok(())
    }
}
