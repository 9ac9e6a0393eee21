//! Frees the records that no reader needs from the middle of logs, on all replicas.
//!
//! The leader decides, and tells its followers. Nothing of that is stored: a replica that misses a
//! request only keeps more, and the leader asks it again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use log::{CompactionError, OffsetSet};
use records::{LeaderEpoch, Offset};
use replication::Partition;

use crate::free_requests::FreeRecords;
use crate::replicas::Replicas;
use crate::throttle::Throttle;
use crate::topic_table::TopicRef;

const FREE_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

impl Replicas {
    /// Requests that the in-sync replicas of a partition remove the records below `limit` that are
    /// not `needed`, also from the middle of their logs. Returns whether all assigned replicas are
    /// in sync and have accepted.
    pub async fn free_records_on_replicas(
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
            needed: needed
                .iter()
                .map(|range| (range.start.0, range.end.0))
                .collect(),
            limit: limit.0,
        };
        let image = self.node.image();
        let partition_image = image
            .topic_by_id(id.topic_id)
            .and_then(|topic| topic.partition(id.index));
        let Some(partition_image) = partition_image else {
            return false;
        };

        let calls = partition_image
            .isr
            .iter()
            .map(|node| self.node.link().call(*node, &request, FREE_REQUEST_TIMEOUT));
        let responses = join_all(Vec::from_iter(calls)).await;
        partition_image.is_fully_in_sync()
            && responses
                .into_iter()
                .all(|response| response.unwrap_or(false))
    }

    /// Handles a leader's [`FreeRecords`] request by queueing it for the background task, in place
    /// of an older one for that partition. Returns false if the request does not match this node's
    /// replica.
    pub(crate) fn handle_free_records(&self, request: FreeRecords) -> bool {
        let is_accepted = self.replica_to_free(&request).is_some();
        if is_accepted {
            self.free_requests
                .requests
                .lock()
                .insert((request.topic, request.partition), request);
            self.free_requests.has_requests.notify_one();
        }
        is_accepted
    }

    /// The replica that a request names, if it has the request's leader epoch and has committed the
    /// records below the limit. Its records are then those that the leader has judged.
    fn replica_to_free(&self, request: &FreeRecords) -> Option<Arc<Partition>> {
        let replica = self
            .topics
            .topic(TopicRef::Id(request.topic))?
            .replica(request.partition)?;
        let is_current = replica.leader_epoch().0 == request.leader_epoch;
        (is_current && replica.high_watermark().0 >= request.limit).then_some(replica)
    }

    /// Carries out the queued requests to remove records that no consumer needs, one by one. Runs
    /// until the task is aborted.
    pub async fn run_free_requests(self: Arc<Replicas>) {
        loop {
            self.free_requests.has_requests.notified().await;
            let requests = std::mem::take(&mut *self.free_requests.requests.lock());
            for request in requests.into_values() {
                let replicas = self.clone();
                drop(env::blocking(move || replicas.free_records(&request)).await);
            }
        }
    }

    /// Removes the records below the request's limit that are outside its needed ranges from the
    /// local replica, at the log cleaner's rate. Only logs a failure, because the replica then
    /// merely keeps more. It blocks.
    fn free_records(&self, request: &FreeRecords) {
        let Some(replica) = self.replica_to_free(request) else {
            return;
        };
        let ranges = request.needed.iter().filter(|(start, end)| start < end);
        let needed = ranges
            .map(|(start, end)| Offset(*start)..Offset(*end))
            .collect();
        let bytes_per_second = self.node.config().log_cleaner_io_max_bytes_per_second;
        let stop = &self.cleaners.state.stop;
        let throttle = Throttle::new(
            stop,
            &self.node.env,
            &replica.storage().dir,
            bytes_per_second,
        );

        let log = replica.log().map_err(CompactionError::from);
        let id = replica.id();
        match log.and_then(|log| {
            log.remove_unneeded_records(
                &needed,
                Offset(request.limit),
                replica.high_watermark(),
                &throttle,
            )
        }) {
            Ok(stats) if stats.segments_before == 0 => {}
            Ok(stats) => tracing::info!(
                topic = %id.topic, partition = id.index,
                bytes_before = stats.bytes_before, bytes_after = stats.bytes_after,
                "freed records that no reader needs"
            ),
            Err(error) => {
                tracing::info!(topic = %id.topic, partition = id.index, %error, "cannot free records");
            }
        }
    }
}
