//! Copies with Fetch, while the cluster has nodes of a release without streams.
//!
//! The follower reports the position of each partition, waits for news, appends what it gets, and reports the new positions once
//! everything is held. If a position has to be reported while a fetch waits, that goes over a second connection at once. The
//! news still arrive with the fetch that waits.

use std::sync::Arc;
use std::time::Duration;

use client::{ReplicaFetch, ReplicaFetchError, ReplicaFetched};
use env::clock::Deadline;
use metadata::BoxFuture;

use super::copies::{FollowedPartitions, RETRY_AFTER};
use super::fetcher::{Fetcher, Route};
use super::network::{Link, Network};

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

/// The follower's end of a fetch session with the leader.
struct FetchSession {
    address: String,
    link: Arc<dyn Link>,
    /// The second connection, once it was needed.
    second: Option<Arc<dyn Link>>,
    id: i32,
    epoch: i32,
}

type PendingFetch = BoxFuture<'static, Result<ReplicaFetched, ReplicaFetchError>>;

impl Fetcher {
    /// Copies over one connection until it breaks, or until there is nothing to copy.
    pub(super) async fn poll_leader(
        &mut self,
        route: &Route,
        copies: &mut FollowedPartitions,
    ) -> Result<(), ReplicaFetchError> {
        let link = self.network.connect(route.address.clone()).await?;
        let mut session =
            FetchSession { address: route.address.clone(), link, second: None, id: 0, epoch: 0 };

        copies.report_all();
        let mut waiting: Option<PendingFetch> = None;
        let mut sync_until: Option<Deadline> = None;
        let mut gather_until: Option<Deadline> = None;

        // Replicas that were deleted while a fetch waited. Its answer does not fit a replica that begins again.
        let mut deleted = std::collections::HashSet::new();
        loop {
            let changed = self.inbox.take();
            deleted.extend(changed.iter().filter(|it| it.is_retired()).map(|it| it.id().clone()));
            if waiting.is_none() {
                deleted.clear();
            }

            let is_recreated =
                changed.iter().any(|it| !it.is_retired() && deleted.contains(it.id()));
            copies.notice(changed);
            copies.release_postponed();
            if copies.is_empty() || !self.is_current(route) || is_recreated {
                return Ok(());
            }

            let throttled_for = copies.release_throttled();
            let (mut positions, forgotten) = copies.take_positions().await;
            let is_gathering = waiting.is_none()
                && session.id != 0
                && forgotten.is_empty()
                && !positions.is_empty()
                && copies.is_syncing()
                && !gather_until.get_or_insert_with(|| Deadline::after(GATHER_WAIT)).has_passed();
            if is_gathering {
                copies.put_back(std::mem::take(&mut positions));
            }

            let has_changes = !positions.is_empty() || !forgotten.is_empty();
            let fetch = ReplicaFetch {
                node: self.context.node.0,
                node_epoch: route.node_epoch,
                session_id: session.id,
                session_epoch: session.epoch,
                wait: WAIT_MAX,
                bytes_max: BYTES_MAX,
                positions,
                forgotten,
            };

            if session.id == 0 || (waiting.is_some() && has_changes) {
                if waiting.is_some() {
                    copies.note_reported_meanwhile(&fetch.positions);
                }
                let answer = session.fetch_without_wait(&*self.network, fetch).await?;
                self.backoff = Duration::ZERO;
                copies.apply(answer).await;
                continue;
            }

            // The next fetch leaves with the positions of the whole round.
            let is_syncing = is_gathering
                || (copies.is_syncing()
                    && !sync_until.get_or_insert_with(|| Deadline::after(SYNC_WAIT)).has_passed());
            if waiting.is_none() && (has_changes || !is_syncing) {
                session.epoch += 1;
                let fetch = ReplicaFetch { session_epoch: session.epoch, ..fetch };
                waiting = Some(session.link.fetch(fetch));
                sync_until = None;
                gather_until = None;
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
                () = self.inbox.woken() => {}
                () = async { env::clock::sleep(throttled_for.unwrap_or_default()).await }, if throttled_for.is_some() => {}
                // Looks at the deadlines again.
                () = env::clock::sleep(if is_gathering { GATHER_WAIT } else { SYNC_WAIT.min(RETRY_AFTER) }),
                    if is_syncing || copies.has_postponed() => {}
            }
        }
    }
}

impl FetchSession {
    /// Sends a fetch that does not wait: the first one, which begins the session, or one beside another
    /// that waits.
    async fn fetch_without_wait(
        &mut self,
        network: &dyn Network,
        fetch: ReplicaFetch,
    ) -> Result<ReplicaFetched, ReplicaFetchError> {
        let fetch = ReplicaFetch { wait: Duration::ZERO, ..fetch };
        if self.id == 0 {
            let answer = self.link.fetch(fetch).await?;
            self.id = answer.session_id;
            return Ok(answer);
        }

        let link = match &self.second {
            Some(link) => link.clone(),
            None => {
                let link = network.connect(self.address.clone()).await?;
                self.second.insert(link).clone()
            }
        };
        link.fetch(fetch).await
    }
}
