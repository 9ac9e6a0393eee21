//! The messages of a client that can wait, on their way to their partitions.
//!
//! While a disk of its partition has no room, an append is *held*: it is repeated without a time limit, as the same batch of
//! the same producer. Its connection stops reading when its buffer is full, so the client is held back and loses nothing.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::{NodeId, TopicImage, TopicRef};
use bytes::Bytes;
use env::clock::timeout;

use crate::error::{Kind, Result};
use crate::limits::{CALL_TIME_MAX, HELD_AFTER};
use crate::producer::Producer;
use crate::router::{Patience, Router};
use crate::stored::Response;
use crate::tenure::Tenure;

/// Clones share it.
#[derive(Clone)]
pub struct Flow(Arc<Inner>);

struct Inner {
    router: Arc<Router>,
    tenure: Tenure,
    /// The number of its appends that are held.
    held: AtomicUsize,
    /// The flow of which it is a part.
    whole: Option<Flow>,
}

/// Counts an append as held while it lives.
struct Held<'a>(&'a Flow);

impl<'a> Held<'a> {
    fn new(flow: &'a Flow) -> Held<'a> {
        flow.counters().for_each(|it| _ = it.fetch_add(1, Relaxed));
        Held(flow)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        self.0.counters().for_each(|it| _ = it.fetch_sub(1, Relaxed));
    }
}

impl Flow {
    /// It ends with the node's current tenure.
    pub(crate) fn new(router: Arc<Router>) -> Flow {
        let tenure = router.here.tenures.current();
        Flow(Arc::new(Inner { router, tenure, held: 0.into(), whole: None }))
    }

    /// A flow whose appends also count for this one.
    #[must_use]
    pub fn part(&self) -> Flow {
        let router = self.0.router.clone();
        let tenure = self.0.tenure;
        Flow(Arc::new(Inner { router, tenure, held: 0.into(), whole: Some(self.clone()) }))
    }

    /// Whether an append waits for room. That changes only while the append is polled or dropped.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.held.load(Relaxed) > 0
    }

    /// Runs the last work of a connection. Gives up after `time`, which begins anew while an append is held.
    pub async fn finish<T>(&self, time: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut left = time;
        while !left.is_zero() {
            if let Some(outcome) = timeout(HELD_AFTER.min(left), &mut work).await {
                return Some(outcome);
            }
            left = if self.is_held() { time } else { left.saturating_sub(HELD_AFTER) };
        }
        None
    }

    /// Fails once its client may have moved on to another node.
    pub fn require_tenure(&self) -> Result<()> {
        self.0.router.here.tenures.require(self.0.tenure)
    }

    /// Appends a batch once.
    #[env::boxed]
    pub async fn append(
        &self,
        producer: &Producer,
        place: (&TopicImage, i32),
        batch: Bytes,
        is_delayed: bool,
    ) -> Result<Response> {
        let write = |patience| producer.append(place, batch, is_delayed, patience);
        self.write((&place.0.name, place.1), write).await
    }

    /// Runs a write to a partition. It has the time of a call, unless it is held.
    pub async fn write<T, F: Future<Output = Result<T>>>(
        &self,
        place: (&str, i32),
        write: impl FnOnce(Patience) -> F,
    ) -> Result<T> {
        self.require_tenure()?;
        let mut write = pin!(write(Patience::ENDLESS));
        for _ in 0..CALL_TIME_MAX.as_millis() / HELD_AFTER.as_millis() {
            if let Some(outcome) = timeout(HELD_AFTER, &mut write).await {
                return outcome;
            }
            if self.lacks_room(place) {
                // It stays held while replicas catch up after there is room again.
                let _held = Held::new(self);
                return write.await;
            }
        }
        Err(Kind::TimedOut.because("the partition has no leader, or its replicas did not answer"))
    }

    fn counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        std::iter::successors(Some(self), |it| it.0.whole.as_ref()).map(|it| &it.0.held)
    }

    /// Whether a replica is on a disk that is full or has failed. A node that is alone does not tell the metadata.
    #[must_use]
    pub fn lacks_room(&self, (name, number): (&str, i32)) -> bool {
        let here = &self.0.router.here;
        let own = here.replicas.topic(TopicRef::Name(name)).ok().and_then(|it| it.replica(number));
        let image = here.node.image();
        let is_ailing = |topic: &TopicImage, node: NodeId| {
            image
                .directory_of(topic, number, node)
                .is_some_and(|it| image.ailing(node).contains(&it))
        };
        own.is_some_and(|it| it.storage().dir.is_full())
            || image.topic(name).is_some_and(|topic| {
                let partition = topic.partition(number);
                partition.is_some_and(|it| it.replicas.iter().any(|node| is_ailing(topic, *node)))
            })
    }
}
