//! Loads a shard when this broker begins to lead its partition, and drops it when the leadership ends.
//!
//! When this broker begins to lead a partition, it makes sure that the old coordinator no longer answers, and
//! replays the shard. Meanwhile requests are refused with [`Unavailable::Loading`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use records::Offset;
use replication::Partition;

use super::machine::{Machine, Unavailable};
use super::{Coordinator, Shard, load};

/// How long the timers of a loaded shard wait if too few replicas are in sync.
const REPLICAS_PAUSE: Duration = Duration::from_secs(1);

impl<M: Machine> Coordinator<M> {
    /// Returns once this broker coordinates a shard. Only one task may wait here.
    pub async fn until_leading(&self) {
        while self.shards.read().is_empty() {
            self.led.notified().await;
        }
    }

    /// Loads a shard for each of `partitions` that this broker now leads, and drops the shards of the others. A partition that is led
    /// in a new epoch is replayed again: another broker may have written to it.
    pub(crate) fn follow_leadership(
        self: &Arc<Self>,
        partitions: &[Arc<Partition>],
        partition_count: u32,
    ) {
        let mut begun = Vec::new();
        let mut ended = Vec::new();
        {
            let mut shards = self.shards.write();
            for partition in partitions {
                let number = partition.id().index;
                let epoch = partition.leader_epoch();
                let is_leader = partition.is_leader();
                if shards.get(&number).is_some_and(|shard| is_leader && shard.epoch == epoch) {
                    continue;
                }

                ended.extend(shards.remove(&number));
                if is_leader {
                    let partition = partition.clone();
                    let shard = Arc::new(Shard { partition, epoch, state: Mutex::default() });
                    shards.insert(number, shard.clone());
                    begun.push(shard);
                }
            }
        }

        // Set last: clients now find their coordinator and send requests.
        *self.partition_count.write() = Some(partition_count);
        ended.iter().for_each(|shard| shard.resign());
        self.take_over(begun);
        self.led.notify_one();
    }

    /// Loads shards once their old coordinators have heard of the change. Those could answer with outdated state otherwise.
    fn take_over(self: &Arc<Self>, shards: Vec<Arc<Shard<M>>>) {
        if shards.is_empty() {
            return;
        }

        let coordinator = self.clone();
        self.env.supervisor.spawn(async move {
            coordinator.quorum.announce_version().await;
            for shard in shards.into_iter().filter(|it| !it.state.lock().resigned) {
                coordinator.load(shard);
            }
        });
    }

    /// Stops leading all partitions, because the topic was deleted.
    pub(crate) fn resign(&self) {
        *self.partition_count.write() = None;
        let shards = std::mem::take(&mut *self.shards.write());
        shards.values().for_each(|shard| shard.resign());
    }

    /// Replays the shard's partition into a new machine on a blocking thread. If the disk is full, marks the shard for a later attempt.
    fn load(self: &Arc<Self>, shard: Arc<Shard<M>>) {
        let coordinator = self.clone();
        self.env.supervisor.spawn_blocking(move || {
            if shard.partition.log().is_err_and(|error| error.is_full()) {
                // Tried again by `retry_loads`.
                shard.state.lock().stale = true;
                return;
            }
            match load::replay::<M>(&shard.partition, coordinator.config.clone()) {
                Ok((mut machine, end)) => {
                    machine.begin(coordinator.env.clock.monotonic());
                    let mut state = shard.state.lock();
                    if state.resigned {
                        return;
                    }

                    state.appended = end;
                    state.deadline = machine.deadline();
                    if shard.partition.lacks_replicas() {
                        // A timer that is due would fail to write, and so cause the next load at once.
                        let later = coordinator.env.clock.monotonic() + REPLICAS_PAUSE;
                        state.deadline = state.deadline.map(|due| due.max(later));
                    }

                    state.machine = Some(machine);
                    coordinator.sooner.notify_one();
                }
                // The node stops, or the partition has another leader.
                Err(_) if !shard.is_still_led() => {}
                Err(error) => tracing::error!(
                    topic = M::TOPIC,
                    partition = shard.partition.id().index,
                    %error,
                    "this partition is unreadable, so nothing that it coordinates works"
                ),
            }
        });
    }

    /// Retries the loads that failed because the disk was full. To be called every second or so while a disk is full.
    pub(crate) fn retry_loads(&self) {
        self.sooner.notify_one();
    }

    pub(super) fn replay_stale(self: &Arc<Self>) {
        for shard in self.shards() {
            let is_stale = std::mem::take(&mut shard.state.lock().stale);
            if is_stale && shard.partition.fenced().is_none() {
                self.load(shard);
            }
        }
    }
}

impl<M: Machine> Shard<M> {
    /// Whether this broker still leads the partition in the shard's epoch, and its log is not closed. May open the log.
    fn is_still_led(&self) -> bool {
        self.partition.is_leader()
            && self.partition.leader_epoch() == self.epoch
            && !matches!(self.partition.log(), Err(log::LogError::Closed))
    }

    /// Drops the machine, and answers its parked requests with `NotCoordinator`, so that clients look for the new coordinator.
    fn resign(&self) {
        let mut state = self.state.lock();
        state.resigned = true;
        if let Some(mut machine) = state.machine.take() {
            let replies = machine.end(Unavailable::NotCoordinator);
            state.release(replies, Offset::ZERO);
        }
    }
}
