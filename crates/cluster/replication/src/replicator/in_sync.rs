//! Wanted changes of in-sync sets, and replicas that fall behind.
//!
//! A partition is watched while one of its replicas is behind or out of sync. One timer checks all watched
//! partitions, and exists only while there are any.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use metadata::{IsrChange, NodeId, Refusal, TopicId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Replicator;
use crate::partition::Partition;

/// How often watched partitions are checked.
const CHECK_EACH: Duration = Duration::from_secs(1);

/// How long to wait before a change is asked for again.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Partitions that want another in-sync set.
#[derive(Debug, Default)]
pub(super) struct Changes {
    lists: Mutex<Lists>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Lists {
    due: Vec<Arc<Partition>>,
    /// The partitions of the last changes. An update does not remove one, because it need not decide the change.
    asked: HashMap<(TopicId, i32), Weak<Partition>>,
    /// Partitions to ask about again. A task moves them to `due` after a moment.
    later: Vec<Arc<Partition>>,
}

/// Partitions with replicas that are behind.
#[derive(Debug, Default)]
pub(super) struct Watched(Mutex<WatchedState>);

#[derive(Debug, Default)]
struct WatchedState {
    partitions: Vec<Arc<Partition>>,
    /// A task checks them.
    is_running: bool,
    is_stopped: bool,
}

impl Changes {
    pub fn stop(&self) {
        let before = std::mem::take(&mut *self.lists.lock());
        drop(before);
    }
}

impl Watched {
    pub fn stop(&self) {
        let mut state = self.0.lock();
        state.is_stopped = true;
        let partitions = std::mem::take(&mut state.partitions);
        drop(state);
        drop(partitions);
    }
}

impl Replicator {
    /// Waits until leaders on this node want other in-sync sets, and takes the changes, for
    /// `Operation::AlterPartitions`. Each change has to be followed by an update of its partition or by
    /// [`Replicator::change_failed`], which has to come before the next call.
    pub async fn wanted_changes(&self) -> Vec<IsrChange> {
        self.changes.lists.lock().asked = HashMap::new();
        loop {
            let due = std::mem::take(&mut self.changes.lists.lock().due);
            let mut changes = Vec::new();
            for partition in due {
                if let Some(change) = partition.take_change() {
                    let key = (change.topic, change.partition);
                    let asked = Arc::downgrade(&partition);
                    self.changes.lists.lock().asked.insert(key, asked);
                    changes.push(change);
                }
            }
            if !changes.is_empty() {
                return changes;
            }
            self.changes.added.notified().await;
        }
    }

    /// A change was refused, or not answered (`None`). If it is still wanted, it comes again after a
    /// moment. A change that was not answered may have been made: its replicas count until it is decided.
    pub fn change_failed(self: &Arc<Self>, change: &IsrChange, refusal: Option<&Refusal>) {
        let key = (change.topic, change.partition);
        let partition = self.changes.lists.lock().asked.remove(&key).and_then(|it| it.upgrade());
        if let Some(partition) = partition
            && partition.note_failed_change(change, refusal)
        {
            self.want_change_later(partition);
        }
    }

    pub(crate) fn want_change(&self, partition: &Arc<Partition>) {
        self.changes.lists.lock().due.push(partition.clone());
        self.changes.added.notify_one();
    }

    fn want_change_later(self: &Arc<Self>, partition: Arc<Partition>) {
        let is_first = {
            let mut lists = self.changes.lists.lock();
            lists.later.push(partition);
            lists.later.len() == 1
        };
        if is_first {
            let replicator = self.clone();
            self.env.supervisor.spawn(async move {
                env::clock::sleep(RETRY_AFTER).await;
                let later = std::mem::take(&mut replicator.changes.lists.lock().later);
                later.iter().for_each(|partition| partition.review_in_sync());
            });
        }
    }

    /// The node's broker epoch, for the leader's own entry in an in-sync set.
    pub(crate) fn own_member(&self) -> (NodeId, i64) {
        (self.node, self.own_epoch())
    }

    /// Checks a partition for replicas that fall behind, until there are none.
    pub(crate) fn watch(self: &Arc<Self>, partition: &Arc<Partition>) {
        let starts = {
            let mut watched = self.watched.0.lock();
            if watched.is_stopped {
                return;
            }
            watched.partitions.push(partition.clone());
            !std::mem::replace(&mut watched.is_running, true)
        };
        if starts {
            let replicator = Arc::downgrade(self);
            self.env.supervisor.spawn(async move {
                loop {
                    env::clock::sleep(CHECK_EACH).await;
                    let Some(replicator) = replicator.upgrade() else { return };
                    replicator.check_watched();
                    let mut watched = replicator.watched.0.lock();
                    if watched.partitions.is_empty() {
                        watched.is_running = false;
                        return;
                    }
                }
            });
        }
    }

    /// Checks all watched partitions, and forgets those whose replicas are all in sync.
    pub(super) fn check_watched(&self) {
        let now = self.env.clock.monotonic();
        let lag_max = self.lag_max();
        let partitions = std::mem::take(&mut self.watched.0.lock().partitions);
        let left = partitions.into_iter().filter(|partition| partition.check(now, lag_max));
        let left: Vec<_> = left.collect();
        let mut watched = self.watched.0.lock();
        if !watched.is_stopped {
            watched.partitions.extend(left);
        }
    }
}
