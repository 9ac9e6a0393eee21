//! Searches by key or id, at the leader of a partition.

use broker::TopicRef;
use broker::read::{BUCKET_WAIT, Isolation, downloaded};
use broker::search::{Direction, STEP_BYTES, Search};
use messages::derived_id;
use records::{Offset, Record, Timestamp};
use std::sync::Arc;

use super::RequestHandler;
use crate::error::Result;
use crate::finding::SearchStep;
use crate::stored::{FIRST_DELIVERY, Response, Stored};

impl RequestHandler {
    /// Runs one step of a search by key or id in a partition that this node leads.
    ///
    /// The response's `offset` is the new bound of the range to search. `is_early` says that the step has reached its byte limit.
    pub(super) async fn search_partition(
        self: Arc<RequestHandler>,
        request: SearchStep,
    ) -> Result<Response> {
        let SearchStep { topic: (topic_name, topic_id), stretch: range, sought: query } = request;
        let partition_index = range.partition;
        let offsets = range.offsets;
        let partition = self.replicas.topic(TopicRef::Id(topic_id))?.partition(partition_index)?;
        let direction = if range.is_backward { Direction::Backward } else { Direction::Forward };
        let isolation =
            if range.is_uncommitted { Isolation::ClientUncommitted } else { Isolation::Committed };

        let downloads = self.replicas.downloads.clone();
        let search_step = downloaded(&self.replicas.cold_reads, BUCKET_WAIT, move || {
            let encoded_offset =
                query.term.encoded_offset(&topic_name, partition_index).map(Offset);
            let matches = |record: &Record<'_>, offset: Offset, timestamp: Timestamp| {
                let derive_id = || derived_id(&topic_name, partition_index, offset.0, timestamp.0);
                query
                    .term
                    .matches_record(record, || (encoded_offset == Some(offset)).then(derive_id))
            };
            // A delayed record's id encodes the offset of the original. The key index lacks the delivered copy, so scan instead.
            let may_be_delayed = encoded_offset.is_some() && partition.delays_delivery();
            let index_key = query.term.index_key().filter(|_| !may_be_delayed);
            let times = query.times.clone();
            let count = query.count;
            let search = Search {
                term: index_key,
                also: encoded_offset,
                matches: &matches,
                times,
                count,
                direction,
                isolation,
            };
            search.step(&downloads, &partition, Offset(offsets.start)..Offset(offsets.end))
        });

        let step = search_step.await?;
        let offset = match (direction, step.rest.is_empty()) {
            (Direction::Forward, false) => step.rest.start.0,
            (Direction::Forward, true) => offsets.end,
            (Direction::Backward, false) => step.rest.end.0,
            (Direction::Backward, true) => offsets.start,
        };

        let messages = step
            .entries
            .into_iter()
            .map(|entry| Stored::new(partition_index, FIRST_DELIVERY, entry))
            .collect();
        Ok(Response {
            offset,
            messages,
            is_early: step.read_bytes >= STEP_BYTES,
            ..Response::default()
        })
    }
}
