//! Frees the records that no reader needs from the middle of logs, on all replicas.
//!
//! The leader decides, and tells its followers. Nothing of that is stored: a replica that misses a request only keeps more, and the leader
//! asks it again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use log::{CompactionError, OffsetSet};
use records::{LeaderEpoch, Offset};
use replication::Partition;

use crate::free_requests::FreeRecords;
use crate::pace::Throttle;
use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);

impl Replicas {
    /// Asks all replicas of a partition to free the records below `limit` that are not `needed`. Returns whether all of them will.
    pub async fn free_everywhere(
        &self,
        partition: &Partition,
        epoch: LeaderEpoch,
        needed: &OffsetSet,
        limit: Offset,
    ) -> bool {
        let id = partition.id();
        let request = FreeRecords {
            topic: id.topic_id,
            partition: id.index,
            leader_epoch: epoch.0,
            needed: needed.iter().map(|range| (range.start.0, range.end.0)).collect(),
            limit: limit.0,
        };
        let image = self.node.image();
        let known = image.topic_by_id(id.topic_id).and_then(|topic| topic.partition(id.index));
        let Some(known) = known else { return false };

        let asking =
            known.isr.iter().map(|node| self.node.link().call(*node, &request, ANSWER_WITHIN));
        let answers = join_all(Vec::from_iter(asking)).await;
        known.is_whole() && answers.into_iter().all(|answer| answer.unwrap_or(false))
    }

    /// Answers [`FreeRecords`].
    pub(crate) fn queue_freeing(&self, request: FreeRecords) -> bool {
        let is_accepted = self.replica_for(&request).is_some();
        if is_accepted {
            self.freeing.requests.lock().insert((request.topic, request.partition), request);
            self.freeing.has_requests.notify_one();
        }
        is_accepted
    }

    /// The replica that a request names, if its records below the limit are those that the leader has judged.
    fn replica_for(&self, request: &FreeRecords) -> Option<Arc<Partition>> {
        let replica = self.topics.topic(TopicRef::Id(request.topic))?.replica(request.partition)?;
        let is_current = replica.leader_epoch().0 == request.leader_epoch;
        (is_current && replica.high_watermark().0 >= request.limit).then_some(replica)
    }

    /// Carries out the requests one by one, at the cleaner's pace. Runs until the task is aborted.
    pub async fn run_freeing(self: Arc<Replicas>) {
        loop {
            self.freeing.has_requests.notified().await;
            let requests = std::mem::take(&mut *self.freeing.requests.lock());
            for request in requests.into_values() {
                let replicas = self.clone();
                drop(env::blocking(move || replicas.free(&request)).await);
            }
        }
    }

    fn free(&self, request: &FreeRecords) {
        let Some(replica) = self.replica_for(request) else { return };
        let ranges = request.needed.iter().filter(|(start, end)| start < end);
        let needed = ranges.map(|(start, end)| Offset(*start)..Offset(*end)).collect();
        let rate = self.node.config().log_cleaner_io_max_bytes_per_second;
        let stop = &self.cleaners.shared.stop;
        let pace = Throttle::new(stop, &self.node.env, &replica.storage().dir, rate);

        let log = replica.log().map_err(CompactionError::from);
        let id = replica.id();
        match log.and_then(|log| {
            log.free(&needed, Offset(request.limit), replica.high_watermark(), &pace)
        }) {
            Ok(freed) if freed.segments_before == 0 => {}
            Ok(freed) => tracing::info!(
                topic = %id.topic, partition = id.index,
                bytes_before = freed.bytes_before, bytes_after = freed.bytes_after,
                "freed records that no reader needs"
            ),
            Err(error) => {
                tracing::info!(topic = %id.topic, partition = id.index, %error, "cannot free records");
            }
        }
    }
}
