//! Keeps the ranked rows of a listing while a caller reads its pages, so that not every page ranks
//! all rows of the cluster again.
//!
//! Invariants: the first page is always new. A ranking serves only the query and the permissions
//! that it was made with. The lock is held for a look-up.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use broker::access::Policy;
use env::clock::sleep;
use gateway::{Agent, Result};
use parking_lot::Mutex;

use crate::limits::{RANKINGS_MAX, ROWS_MAX, cache_expiry};
use crate::nodes::Listing;

/// Everything that decides which rows a caller may see.
struct Viewer {
    principal: String,
    address: IpAddr,
    is_node: bool,
    is_revoked: bool,
    policy: Arc<Policy>,
}

impl Viewer {
    fn of(agent: &Agent) -> Viewer {
        let guard = agent.gateway().guard();
        let caller = agent.caller();
        Viewer {
            principal: caller.principal().to_owned(),
            address: caller.address(),
            is_node: caller.is_node(),
            is_revoked: guard.is_revoked(caller),
            policy: guard.policy(),
        }
    }
}

impl PartialEq for Viewer {
    fn eq(&self, other: &Viewer) -> bool {
        self.principal == other.principal
            && self.address == other.address
            && self.is_node == other.is_node
            && self.is_revoked == other.is_revoked
            && Arc::ptr_eq(&self.policy, &other.policy)
    }
}

/// The requester of a ranking, and its filters.
#[derive(PartialEq)]
struct RankingKey<Q> {
    viewer: Viewer,
    query: Q,
}

/// All rows of a listing, in their order.
struct Ranking<Q, T> {
    key: RankingKey<Q>,
    listing: Arc<Listing<T>>,
    expires_at: Duration,
}

/// The rankings of one kind of listing on this node, the oldest first.
struct Rankings<Q, T>(Mutex<Vec<Ranking<Q, T>>>);

impl<Q: PartialEq, T> Rankings<Q, T> {
    fn new() -> Rankings<Q, T> {
        Rankings(Mutex::new(Vec::new()))
    }

    fn find(&self, key: &RankingKey<Q>, now: Duration) -> Option<Arc<Listing<T>>> {
        self.0
            .lock()
            .iter()
            .find(|ranking| ranking.key == *key && now < ranking.expires_at)
            .map(|ranking| ranking.listing.clone())
    }

    /// Replaces the ranking with the same key, or the oldest one if there are too many.
    fn insert(&self, new: Ranking<Q, T>) {
        let mut rankings = self.0.lock();
        rankings.retain(|ranking| ranking.key != new.key);
        if rankings.len() >= RANKINGS_MAX {
            rankings.remove(0);
        }
        rankings.push(new);
    }

    fn remove(&self, key: &RankingKey<Q>) {
        self.0.lock().retain(|ranking| ranking.key != *key);
    }

    fn remove_expired(&self, now: Duration) {
        self.0.lock().retain(|ranking| now < ranking.expires_at);
    }
}

/// Returns the page with these `rows` of a listing. `query` has the listing's filters, without an
/// offset or a limit. `rank` asks the cluster for a range of rows.
///
/// Most callers want only the first page, so that ranks no further rows. A later page ranks all
/// rows, and keeps them until the last page is read or they expire.
pub(crate) async fn read_page<Q, T, F>(
    agent: &Agent,
    query: Q,
    rows: Range<usize>,
    rank: impl FnOnce(Range<usize>) -> F,
) -> Result<Listing<T>>
where
    Q: PartialEq + Send + 'static,
    T: Clone + Send + Sync + 'static,
    F: Future<Output = Result<Listing<T>>>,
{
    let rankings = agent.gateway().extension_or_init(Rankings::<Q, T>::new);
    // The permissions are noted before the ranking, so that a change during it invalidates it.
    let viewer = Viewer::of(agent);
    let key = RankingKey { viewer, query };
    if rows.start == 0 {
        // The next pages must not be older than this one.
        rankings.remove(&key);
        return rank(rows).await;
    }

    let internal_client = agent.gateway().internal_client();
    let started_at = internal_client.router.now();
    if let Some(listing) = rankings.find(&key, started_at) {
        if rows.end >= listing.items.len() {
            rankings.remove(&key);
        }
        return Ok(copy_page(&listing, &rows));
    }

    let listing = rank(0..ROWS_MAX).await?;
    let page = copy_page(&listing, &rows);
    if rows.end < listing.items.len() {
        let finished_at = internal_client.router.now();
        let expires_at = cache_expiry(started_at, finished_at);
        rankings.insert(Ranking {
            key,
            listing: Arc::new(listing),
            expires_at,
        });
        // Frees the rows if the caller does not read on.
        internal_client.spawn(async move {
            sleep(expires_at - finished_at).await;
            rankings.remove_expired(expires_at);
        });
    }
    Ok(page)
}

fn copy_page<T: Clone>(listing: &Listing<T>, rows: &Range<usize>) -> Listing<T> {
    let items = listing.items.iter().skip(rows.start).take(rows.len());
    Listing {
        items: items.cloned().collect(),
        total: listing.total,
        as_of: listing.as_of,
        missing_nodes: listing.missing_nodes.clone(),
    }
}

#[cfg(test)]
mod tests;
