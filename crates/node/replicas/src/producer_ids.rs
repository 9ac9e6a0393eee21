//! Allocates producer ids, in blocks from the metadata.
//!
//! Once the metadata has committed a block, it belongs to this broker. No id is used twice: after a
//! crash, the rest of the block is lost.

use std::ops::Range;

use metadata::{NodeId, Operation, Outcome, Quorum};
use records::ProducerId;
use tokio::sync::Mutex;

use crate::error::QuorumUnavailable;
use crate::limits::PRODUCER_ID_BLOCK;

/// The rest of the current block.
#[derive(Debug, Default)]
pub struct ProducerIds(Mutex<Range<i64>>);

impl ProducerIds {
    /// Allocates a producer id, and fetches a new block from the controller if the current one is
    /// used up.
    pub async fn allocate(
        &self,
        quorum: &Quorum,
        node: NodeId,
    ) -> Result<ProducerId, QuorumUnavailable> {
        let mut block = self.0.lock().await;
        if block.is_empty() {
            let operation = Operation::AllocateProducerIds {
                node,
                count: PRODUCER_ID_BLOCK,
            };
            match quorum.submit(operation).await {
                Ok(Outcome::ProducerIds(Ok(ids))) => {
                    *block = ids.first..ids.first + i64::from(ids.count);
                }
                Ok(other) => return Err(QuorumUnavailable(format!("answered {other:?}"))),
                Err(error) => return Err(QuorumUnavailable(error.to_string())),
            }
        }
        block
            .next()
            .map(ProducerId)
            .ok_or_else(|| QuorumUnavailable("allocated no producer ids".into()))
    }
}
