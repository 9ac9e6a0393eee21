//! Copies partitions from one leader.
//!
//! One task for each node that leads partitions with a replica here. It names the position of each
//! partition, waits for news, appends what it gets, and names the new positions once everything is held. All
//! partitions of a round share one sync.
//!
//! A fetch normally waits at the leader for news. If a position has to be named meanwhile, because a
//! partition has a new leader or epoch, that goes over a second connection at once. The news still arrive
//! with the fetch that waits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use client::{ReplicaFetch, ReplicaFetchError, ReplicaFetched};
use env::clock::Deadline;
use metadata::{BoxFuture, NodeId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::Replicator;
use super::copies::Copies;
use super::network::Link;
use crate::partition::Partition;

/// How long a fetch waits for news, as in Kafka (`replica.fetch.wait.max.ms`).
pub(super) const WAIT_MAX: Duration = Duration::from_millis(500);

/// Soft limit for an answer, as in Kafka (`replica.fetch.response.max.bytes`).
const BYTES_MAX: i32 = 10 * 1024 * 1024;

/// How long a round waits for its sync before the next fetch leaves without some positions. One partition
/// whose disk does not answer must not stop the others.
const SYNC_WAIT: Duration = Duration::from_millis(100);

/// How long the first positions of a round wait for the rest. A round that leaves in two halves costs twice
/// the syncs and wake-ups. The limit keeps a slow disk from setting the pace of a fast one.
const GATHER_WAIT: Duration = Duration::from_millis(3);

/// How long to wait before a position is named again after something failed.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Waits between attempts to connect. The first attempt after a loss follows at once.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The fetchers of a node.
#[derive(Debug, Default)]
pub(super) struct Fetchers(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    by_leader: HashMap<NodeId, (Arc<Fetcher>, Option<JoinHandle<()>>)>,
    is_stopped: bool,
}

/// Copies partitions from one leader.
#[derive(Debug)]
pub(crate) struct Fetcher {
    leader: NodeId,
    /// Partitions that began or ceased to follow the leader, or whose position has to be named again.
    /// `None` after [`Fetchers::stop`].
    inbox: Mutex<Option<Vec<Arc<Partition>>>>,
    wake: Notify,
}

impl Fetchers {
    pub fn wake_all(&self) {
        self.0.lock().by_leader.values().for_each(|(fetcher, _)| fetcher.wake());
    }

    pub async fn stop(&self) {
        let fetchers = {
            let mut state = self.0.lock();
            state.is_stopped = true;
            std::mem::take(&mut state.by_leader)
        };
        for (fetcher, task) in fetchers.into_values() {
            if let Some(task) = task {
                task.abort();
                // An error says that it was aborted.
                let _ = task.await;
            }
            let left = fetcher.inbox.lock().take();
            drop(left);
        }
    }
}

impl Replicator {
    /// The fetcher for a leader. Starts it if there is none.
    pub(crate) fn fetcher(self: &Arc<Self>, leader: NodeId) -> Arc<Fetcher> {
        let mut state = self.fetchers.0.lock();
        if let Some((fetcher, _)) = state.by_leader.get(&leader) {
            return fetcher.clone();
        }
        let inbox = Mutex::new((!state.is_stopped).then(Vec::new));
        let fetcher = Arc::new(Fetcher { leader, inbox, wake: Notify::new() });
        let task = (!state.is_stopped)
            .then(|| self.env.supervisor.spawn(fetcher.clone().run(self.clone())));
        state.by_leader.insert(leader, (fetcher.clone(), task));
        fetcher
    }
}

/// A session with the leader.
struct Dialog {
    address: String,
    node_epoch: i64,
    link: Arc<dyn Link>,
    /// The second connection, once it was needed.
    second: Option<Arc<dyn Link>>,
    session_id: i32,
    session_epoch: i32,
}

type Waiting = BoxFuture<'static, Result<ReplicaFetched, ReplicaFetchError>>;

impl Fetcher {
    /// The partition's leader, epoch or in-sync set has changed.
    pub fn notice(&self, partition: &Arc<Partition>) {
        if let Some(inbox) = &mut *self.inbox.lock() {
            inbox.push(partition.clone());
        }
        self.wake();
    }

    fn take_inbox(&self) -> Vec<Arc<Partition>> {
        self.inbox.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub fn wake(&self) {
        self.wake.notify_one();
    }

    async fn run(self: Arc<Fetcher>, replicator: Arc<Replicator>) {
        let mut copies = Copies::new(self.leader, replicator.clone());
        let mut backoff = Duration::ZERO;
        loop {
            copies.notice(self.take_inbox());
            let address = replicator.address_of(self.leader);
            let node_epoch = replicator.own_epoch();
            let Some(address) = address.filter(|_| !copies.is_empty() && node_epoch >= 0) else {
                self.wake.notified().await;
                continue;
            };
            match replicator.network.connect(address.clone()).await {
                Ok(link) => {
                    let mut dialog = Dialog {
                        address,
                        node_epoch,
                        link,
                        second: None,
                        session_id: 0,
                        session_epoch: 0,
                    };
                    let ended = self.talk(&replicator, &mut dialog, &mut copies).await;
                    if dialog.session_id != 0 {
                        backoff = Duration::ZERO;
                    }
                    if let Err(error) = ended {
                        tracing::debug!(leader = %self.leader, %error, "copying was interrupted");
                    }
                }
                Err(error) => {
                    tracing::debug!(leader = %self.leader, %error, "cannot reach the leader");
                }
            }
            // The metadata may say that the leader is back, or elsewhere.
            if env::clock::timeout(backoff, self.wake.notified()).await.is_some() {
                backoff = Duration::ZERO;
            } else {
                backoff = env::doubled(backoff, BACKOFF_MAX, 1).max(BACKOFF_MIN);
            }
        }
    }

    /// Copies over one connection until it breaks, or until there is nothing to copy.
    async fn talk(
        &self,
        replicator: &Replicator,
        dialog: &mut Dialog,
        copies: &mut Copies,
    ) -> Result<(), ReplicaFetchError> {
        copies.name_all();
        let mut waiting: Option<Waiting> = None;
        let (mut sync_until, mut retry_at): (Option<Deadline>, Option<Deadline>) = (None, None);
        let mut gather_until: Option<Deadline> = None;
        // Replicas that were deleted while a fetch waited. Its answer does not fit a replica that begins again.
        let mut deleted = std::collections::HashSet::new();
        loop {
            let changed = self.take_inbox();
            deleted.extend(changed.iter().filter(|it| it.is_retired()).map(|it| it.id().clone()));
            if waiting.is_none() {
                deleted.clear();
            }
            let is_back = changed.iter().any(|it| !it.is_retired() && deleted.contains(it.id()));
            copies.notice(changed);
            if !copies.has_postponed() {
                retry_at = None;
            } else if retry_at.get_or_insert_with(|| Deadline::after(RETRY_AFTER)).has_passed() {
                copies.name_postponed();
                retry_at = None;
            }
            let is_current = replicator.own_epoch() == dialog.node_epoch
                && replicator.address_of(self.leader).as_ref() == Some(&dialog.address);
            if copies.is_empty() || !is_current || is_back {
                return Ok(());
            }
            let throttled_for = copies.release_throttled();
            let (mut places, forgotten) = copies.take_places().await;
            let is_gathering = waiting.is_none()
                && dialog.session_id != 0
                && forgotten.is_empty()
                && !places.is_empty()
                && copies.is_syncing()
                && !gather_until.get_or_insert_with(|| Deadline::after(GATHER_WAIT)).has_passed();
            if is_gathering {
                copies.put_back(std::mem::take(&mut places));
            }
            let has_names = !places.is_empty() || !forgotten.is_empty();
            let fetch = ReplicaFetch {
                node: replicator.node.0,
                node_epoch: dialog.node_epoch,
                session_id: dialog.session_id,
                session_epoch: dialog.session_epoch,
                wait: WAIT_MAX,
                bytes_max: BYTES_MAX,
                places,
                forgotten,
            };
            if dialog.session_id == 0 || (waiting.is_some() && has_names) {
                if waiting.is_some() {
                    copies.name_meanwhile(&fetch.places);
                }
                let answer = dialog.say(replicator, fetch).await?;
                copies.apply(answer).await;
                continue;
            }
            // The next fetch leaves with the positions of the whole round.
            let is_syncing = is_gathering
                || (copies.is_syncing()
                    && !sync_until.get_or_insert_with(|| Deadline::after(SYNC_WAIT)).has_passed());
            if waiting.is_none() && (has_names || !is_syncing) {
                dialog.session_epoch += 1;
                let fetch = ReplicaFetch { session_epoch: dialog.session_epoch, ..fetch };
                waiting = Some(dialog.link.fetch(fetch));
                (sync_until, gather_until) = (None, None);
            }
            let answer = async {
                match &mut waiting {
                    Some(waiting) => waiting.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                answer = answer => {
                    waiting = None;
                    copies.apply_awaited(answer?).await;
                }
                () = self.wake.notified() => {}
                () = async { env::clock::sleep(throttled_for.unwrap_or_default()).await }, if throttled_for.is_some() => {}
                // Looks at the deadlines again.
                () = env::clock::sleep(if is_gathering { GATHER_WAIT } else { SYNC_WAIT.min(RETRY_AFTER) }),
                    if is_syncing || copies.has_postponed() => {}
            }
        }
    }
}

impl Dialog {
    /// Sends a fetch that does not wait: the first one, which begins the session, or one beside another
    /// that waits.
    async fn say(
        &mut self,
        replicator: &Replicator,
        fetch: ReplicaFetch,
    ) -> Result<ReplicaFetched, ReplicaFetchError> {
        let fetch = ReplicaFetch { wait: Duration::ZERO, ..fetch };
        if self.session_id == 0 {
            let answer = self.link.fetch(fetch).await?;
            self.session_id = answer.session_id;
            return Ok(answer);
        }
        let link = match &self.second {
            Some(link) => link.clone(),
            None => {
                let link = replicator.network.connect(self.address.clone()).await?;
                self.second.insert(link).clone()
            }
        };
        link.fetch(fetch).await
    }
}
