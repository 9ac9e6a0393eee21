//! Loads a shard when this broker begins to lead its partition, and drops it when the leadership
//! ends.
//!
//! A new leader first makes sure that the old coordinator no longer responds, and then replays the
//! shard. Meanwhile requests are rejected with [`ShardError::Loading`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use records::Offset;
use replication::Partition;

use super::machine::{Machine, ShardError};
use super::{Coordinator, Shard, load};

/// How long the timers of a loaded shard wait if too few replicas are in sync.
const UNDER_MIN_ISR_PAUSE: Duration = Duration::from_secs(1);

impl<M: Machine> Coordinator<M> {
    /// Returns once this broker coordinates a shard. Only one task may wait here.
    pub async fn wait_until_leader(&self) {
        while self.shards.read().is_empty() {
            self.leadership_changed.notified().await;
        }
    }

    /// Follows a change of leadership in the internal topic. Loads a shard (a state machine) for
    /// each of `partitions` that this broker now leads, and drops the shards of the others.
    ///
    /// A partition that it leads in a new epoch is loaded again, because another broker may have
    /// written to it.
    pub(crate) fn follow_leadership(
        self: &Arc<Self>,
        partitions: &[Arc<Partition>],
        partition_count: u32,
    ) {
        let mut new_shards = Vec::new();
        let mut old_shards = Vec::new();
        {
            let mut shards = self.shards.write();
            for partition in partitions {
                let index = partition.id().index;
                let epoch = partition.leader_epoch();
                let is_leader = partition.is_leader();
                if shards
                    .get(&index)
                    .is_some_and(|shard| is_leader && shard.epoch == epoch)
                {
                    continue;
                }

                old_shards.extend(shards.remove(&index));
                if is_leader {
                    let partition = partition.clone();
                    let shard = Arc::new(Shard {
                        partition,
                        epoch,
                        state: Mutex::default(),
                    });
                    shards.insert(index, shard.clone());
                    new_shards.push(shard);
                }
            }
        }

        // Set last: clients now find their coordinator and send requests.
        *self.partition_count.write() = Some(partition_count);
        old_shards.iter().for_each(|shard| shard.resign());
        self.load_after_handover(new_shards);
        self.leadership_changed.notify_one();
    }

    /// Loads the coordinator state (shards) of newly led partitions in the background. It first
    /// waits until the other nodes have heard of the new metadata version. Otherwise the old
    /// coordinators could still respond with outdated state.
    fn load_after_handover(self: &Arc<Self>, shards: Vec<Arc<Shard<M>>>) {
        if shards.is_empty() {
            return;
        }

        let coordinator = self.clone();
        self.env.supervisor.spawn(async move {
            coordinator.quorum.announce_version().await;
            for shard in shards
                .into_iter()
                .filter(|shard| !shard.state.lock().has_resigned)
            {
                coordinator.load_shard(shard);
            }
        });
    }

    /// Stops leading all partitions, because the topic was deleted.
    pub(crate) fn resign(&self) {
        *self.partition_count.write() = None;
        let shards = std::mem::take(&mut *self.shards.write());
        shards.values().for_each(|shard| shard.resign());
    }

    /// Builds a shard's state machine by replaying its partition on a blocking thread, and then
    /// lets it serve requests. If the disk is full, marks the shard for a later attempt.
    fn load_shard(self: &Arc<Self>, shard: Arc<Shard<M>>) {
        let coordinator = self.clone();
        self.env.supervisor.spawn_blocking(move || {
            if shard.partition.log().is_err_and(|error| error.is_full()) {
                // Tried again by `retry_loads`.
                shard.state.lock().needs_reload = true;
                return;
            }
            match load::replay::<M>(&shard.partition, coordinator.config.clone()) {
                Ok((mut machine, log_end)) => {
                    machine.finish_replay(coordinator.env.clock.monotonic());
                    let mut state = shard.state.lock();
                    if state.has_resigned {
                        // The leadership has ended during the replay.
                        return;
                    }

                    state.end_offset = log_end;
                    state.deadline = machine.deadline();
                    if shard.partition.is_under_min_isr() {
                        // A timer that is due would fail to write, and so cause the next load at
                        // once.
                        let earliest = coordinator.env.clock.monotonic() + UNDER_MIN_ISR_PAUSE;
                        state.deadline = state.deadline.map(|deadline| deadline.max(earliest));
                    }

                    state.machine = Some(machine);
                    coordinator.timer_wakeup.notify_one();
                }
                // The node stops, or the partition has another leader.
                Err(_) if !shard.is_still_leader() => {}
                Err(error) => tracing::error!(
                    topic = M::TOPIC,
                    partition = shard.partition.id().index,
                    %error,
                    "this partition is unreadable, so nothing that it coordinates works"
                ),
            }
        });
    }

    /// Retries the loads that failed because the disk was full. To be called every second or so
    /// while a disk is full.
    pub(crate) fn retry_loads(&self) {
        self.timer_wakeup.notify_one();
    }

    /// Loads each shard again whose append or load has failed, unless a disk failure has fenced its
    /// log.
    pub(super) fn reload_failed_shards(self: &Arc<Self>) {
        for shard in self.shards() {
            let needs_reload = std::mem::take(&mut shard.state.lock().needs_reload);
            if needs_reload && shard.partition.log_dir_failure().is_none() {
                self.load_shard(shard);
            }
        }
    }
}

impl<M: Machine> Shard<M> {
    /// Whether this broker still leads the partition in the shard's epoch, and its log is not
    /// closed. May open the log.
    fn is_still_leader(&self) -> bool {
        self.partition.is_leader()
            && self.partition.leader_epoch() == self.epoch
            && !matches!(self.partition.log(), Err(log::LogError::Closed))
    }

    /// Drops the state machine, and replies to its waiting requests with `NotCoordinator`, so that
    /// clients look for the new coordinator.
    fn resign(&self) {
        let mut state = self.state.lock();
        state.has_resigned = true;
        if let Some(mut machine) = state.machine.take() {
            let replies = machine.shut_down(ShardError::NotCoordinator);
            state.send_parked_replies(replies, Offset::ZERO);
        }
    }
}
