//! The reads of subscribers, at the leader of a partition.

use std::sync::Arc;

use broker::entries::RecordWindow;
use broker::error::PartitionReadError;
use broker::filtered::FilteredRead;
use broker::read::{DOWNLOAD_TIMEOUT, Isolation, wait_for_records};
use broker::{Partition, TopicRef};
use env::clock::{sleep, timeout};
use records::Offset;

use super::RequestHandler;
use crate::error::Result;
use crate::limits::METADATA_PROPAGATION_TIME;
use crate::request::{Read, ReadSelection};
use crate::stored::{FIRST_DELIVERY, PartitionId, Response, StoredRecord};

impl RequestHandler {
    fn leader_partition_by_id(&self, id: PartitionId) -> Result<Arc<Partition>> {
        Ok(self
            .replicas
            .topic(TopicRef::Id(id.topic_id()))?
            .leader_partition(id.number)?)
    }

    /// Reads the next committed records, or only those of `selection`.
    async fn read_window(
        &self,
        partition: &Arc<Partition>,
        from: Offset,
        selection: Option<&ReadSelection>,
    ) -> std::result::Result<RecordWindow, PartitionReadError> {
        let isolation = Isolation::Committed;
        let Some(selection) = selection else {
            return self.replicas.read_entries(partition, from, isolation).await;
        };

        let request = FilteredRead {
            filters: selection.filters.clone(),
            offsets: from..Offset(selection.end),
            isolation,
            download_timeout: DOWNLOAD_TIMEOUT,
        };
        self.replicas.read_filtered(partition, request).await
    }

    /// Reads committed records from offset `from`, and waits up to `max_wait` for the first. The
    /// response's `offset` is the next to read.
    ///
    /// If `from` is outside the log, the response has no records, and its `offset` is the log's
    /// start (with `is_early` set) or its end.
    pub(super) async fn read_committed(
        self: Arc<RequestHandler>,
        Read {
            partition: id,
            from,
            wait: max_wait,
            selection,
        }: Read,
    ) -> Result<Response> {
        let from = Offset(from);
        let deadline = self.now().saturating_add(max_wait);
        let mut has_waited_for_metadata = false;
        loop {
            let partition = self.leader_partition_by_id(id)?;
            if from < partition.log_start() {
                return Ok(Response {
                    is_early: true,
                    ..partition.log_start().into()
                });
            }

            let high_watermarks = [(partition.clone(), partition.high_watermark())];
            let fetched = match self.read_window(&partition, from, selection.as_ref()).await {
                Ok(fetched) => fetched,
                // This node is still the leader after the wait, so the log was truncated.
                Err(PartitionReadError::OutOfRange { end, .. })
                    if has_waited_for_metadata && !self.node.may_have_lost_leadership() =>
                {
                    return Ok(end.into());
                }
                // The offset may come from a newer leader that this node does not know yet, so wait
                // for the metadata and retry.
                Err(PartitionReadError::OutOfRange { .. }) => {
                    sleep(METADATA_PROPAGATION_TIME).await;
                    has_waited_for_metadata = true;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };

            let remaining = deadline.saturating_sub(self.now());
            if !fetched.offsets.is_empty() || remaining.is_zero() {
                let messages = fetched
                    .entries
                    .into_iter()
                    .map(|entry| StoredRecord::new(id.number, FIRST_DELIVERY, entry))
                    .collect();
                return Ok(Response {
                    messages,
                    ..fetched.offsets.end.into()
                });
            }
            timeout(remaining, wait_for_records(&high_watermarks)).await;
        }
    }
}
