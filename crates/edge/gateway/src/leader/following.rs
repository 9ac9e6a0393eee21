//! The reads of subscribers, at the leader of a partition.

use std::sync::Arc;

use broker::error::ReadRefusal;
use broker::read::{Isolation, wait_for_more};
use broker::{Partition, TopicRef};
use env::clock::{sleep, timeout};
use records::Offset;

use super::Leader;
use crate::error::Result;
use crate::limits::SETTLED_AFTER;
use crate::request::Read;
use crate::stored::{PartitionId, Response, Stored};

impl Leader {
    fn led_by_id(&self, id: PartitionId) -> Result<Arc<Partition>> {
        Ok(self.replicas.topic(TopicRef::Id(id.topic_id()))?.partition(id.number)?)
    }

    /// Reads committed records from offset `from`, and waits up to `wait` for the first. The reply's `offset` is the next to read.
    ///
    /// If `from` is outside the log, the reply has no records and names the log's start (with `is_early`) or its end.
    pub(super) async fn read(
        self: Arc<Leader>,
        Read { partition: id, from, wait }: Read,
    ) -> Result<Response> {
        let from = Offset(from);
        let until = self.now().saturating_add(wait);
        let mut is_doubted = false;
        loop {
            let partition = self.led_by_id(id)?;
            if from < partition.log_start() {
                return Ok(Response { is_early: true, ..partition.log_start().into() });
            }

            let seen = [(partition.clone(), partition.high_watermark())];
            let window =
                match self.replicas.read_entries(&partition, from, Isolation::Committed).await {
                    Ok(window) => window,
                    Err(ReadRefusal::OutOfRange { end, .. })
                        if is_doubted && !self.node.may_be_deposed() =>
                    {
                        return Ok(end.into());
                    }
                    // The offset may come from a newer leader, of which this node has not heard yet.
                    Err(ReadRefusal::OutOfRange { .. }) => {
                        sleep(SETTLED_AFTER).await;
                        is_doubted = true;
                        continue;
                    }
                    Err(refusal) => return Err(refusal.into()),
                };

            let left = until.saturating_sub(self.now());
            if !window.offsets.is_empty() || left.is_zero() {
                let messages =
                    window.entries.into_iter().map(|it| Stored::new(id.number, 1, it)).collect();
                return Ok(Response { messages, ..window.offsets.end.into() });
            }
            timeout(left, wait_for_more(&seen)).await;
        }
    }
}
