//! Searches by key or id, at the leader of a partition.

use broker::TopicRef;
use broker::read::{DOWNLOAD_TIMEOUT, Isolation, read_with_download};
use broker::search::{Direction, RecordSearch, SEARCH_STEP_BYTES_MAX};
use messages::derived_id;
use records::{Offset, Record, Timestamp};
use std::sync::Arc;

use super::RequestHandler;
use crate::error::Result;
use crate::finding::SearchStep;
use crate::stored::{FIRST_DELIVERY, Response, StoredRecord};

impl RequestHandler {
    /// Runs one step of a search by key or id in a partition that this node leads.
    ///
    /// The response's `offset` is the new bound of the range to search. `is_early` says that the
    /// step has reached its byte limit.
    pub(super) async fn search_partition(
        self: Arc<RequestHandler>,
        request: SearchStep,
    ) -> Result<Response> {
        let SearchStep {
            topic: (topic_name, topic_id),
            range,
            query,
        } = request;
        let partition_index = range.partition;
        let offsets = range.offsets;
        let partition = self
            .replicas
            .topic(TopicRef::Id(topic_id))?
            .leader_partition(partition_index)?;
        let direction = if range.is_backward {
            Direction::Backward
        } else {
            Direction::Forward
        };
        let isolation = if range.is_uncommitted {
            Isolation::ClientUncommitted
        } else {
            Isolation::Committed
        };

        let downloads = self.replicas.downloads.clone();
        let search_step =
            read_with_download(&self.replicas.cold_reads, DOWNLOAD_TIMEOUT, move || {
                let encoded_offset = query
                    .term
                    .encoded_offset(&topic_name, partition_index)
                    .map(Offset);
                let matches = |record: &Record<'_>, offset: Offset, timestamp: Timestamp| {
                    let derive_id =
                        || derived_id(&topic_name, partition_index, offset.0, timestamp.0);
                    query
                        .term
                        .matches_record(record, || (encoded_offset == Some(offset)).then(derive_id))
                };
                // A delayed record's id encodes the offset of the original. The key index lacks the
                // delivered copy, so scan instead.
                let may_be_delayed = encoded_offset.is_some() && partition.delays_delivery();
                let index_key = query.term.index_key().filter(|_| !may_be_delayed);
                let times = query.times.clone();
                let count = query.count;
                let search = RecordSearch {
                    index_term: index_key,
                    extra_offset: encoded_offset,
                    matches: &matches,
                    timestamps: times,
                    limit: count,
                    direction,
                    isolation,
                };
                search.search_step(
                    &downloads,
                    &partition,
                    Offset(offsets.start)..Offset(offsets.end),
                )
            });

        let step = search_step.await?;
        let offset = match (direction, step.remaining.is_empty()) {
            (Direction::Forward, false) => step.remaining.start.0,
            (Direction::Forward, true) => offsets.end,
            (Direction::Backward, false) => step.remaining.end.0,
            (Direction::Backward, true) => offsets.start,
        };

        let messages = step
            .entries
            .into_iter()
            .map(|entry| StoredRecord::new(partition_index, FIRST_DELIVERY, entry))
            .collect();
        Ok(Response {
            offset,
            messages,
            is_early: step.read_bytes >= SEARCH_STEP_BYTES_MAX,
            ..Response::default()
        })
    }
}
