//! Fetches batches from a leader, and visits their records one batch at a time.

use std::fmt::Display;
use std::ops::ControlFlow;
use std::sync::Arc;

use broker::{NodeId, TopicImage};
use bytes::Bytes;
use client::{AbortFilter, Isolation};
use env::clock::Deadline;
use wire::ErrorCode;
use wire::messages::fetch::{
    AbortedTransaction, FetchPartition, FetchRequest, FetchTopic, PartitionData,
};

use super::cursor::Origin;
use super::record::Seen;
use crate::call::Call;
use crate::error::{Code, Result, check, invalid};
use crate::limits::BATCH_BYTES_MAX;
use crate::nodes::{END, Nodes, Offsets, START, incomplete, insist};

/// A header takes two bytes in a batch and a hundred here, so a compressed batch could fill the memory.
const HEADERS_MAX: usize = 100_000;

/// A topic that is being read.
#[derive(Clone)]
pub(crate) struct Source {
    pub nodes: Arc<Nodes>,
    pub topic: Arc<TopicImage>,
    isolation: Isolation,
}

/// Batches of one partition.
pub(crate) struct Chunk {
    pub partition: i32,
    /// The next offset to visit.
    pub next: i64,
    /// The end of what readers could see at the time of the fetch.
    pub end: i64,
    pub bytes: Bytes,
    aborted: Vec<AbortedTransaction>,
}

impl Source {
    pub fn of(call: &Call, uncommitted: bool) -> Result<Source> {
        let isolation =
            if uncommitted { Isolation::ReadUncommitted } else { Isolation::ReadCommitted };
        Ok(Source { nodes: call.app.nodes.clone(), topic: call.topic()?, isolation })
    }

    /// The offset of each partition. One beyond the end stands for the end.
    pub async fn locate(&self, partitions: &[i32], origin: Origin) -> Result<Offsets> {
        let (at, most) = match origin {
            Origin::Lookup(at) => (at, i64::MAX),
            Origin::Offset(offset) => (END, offset),
        };
        let found = self.nodes.offsets(&self.topic, partitions, at, self.isolation).await?;
        Ok(found.into_iter().map(|(partition, offset)| (partition, offset.min(most))).collect())
    }

    /// One fetch. Each partition succeeds or fails by itself.
    pub async fn fetch(
        &self,
        leader: NodeId,
        from: &[(i32, i64)],
        max_bytes: i32,
        max_wait_ms: i32,
    ) -> Result<Vec<Result<Chunk>>> {
        let wanted = |&(partition, fetch_offset): &(i32, i64)| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: max_bytes,
            ..Default::default()
        };
        let partitions = from.iter().map(wanted).collect();
        let request = FetchRequest {
            max_wait_ms,
            min_bytes: 1,
            max_bytes,
            isolation_level: (self.isolation == Isolation::ReadCommitted).into(),
            topics: vec![FetchTopic {
                topic: (&*self.topic.name).into(),
                topic_id: self.topic.id.0,
                partitions,
            }],
            ..Default::default()
        };
        let response = self.nodes.ask(leader, &request).await?;
        check(response.error_code, None)?;
        let from: Offsets = from.iter().copied().collect();
        Ok(response
            .responses
            .into_iter()
            .flat_map(|it| it.partitions)
            .map(|data| self.chunk(data, &from))
            .collect())
    }

    fn chunk(&self, data: PartitionData, from: &Offsets) -> Result<Chunk> {
        let partition = data.partition_index;
        let mut next = *from.get(&partition).ok_or_else(incomplete)?;
        match ErrorCode::from_wire(data.error_code) {
            // Retention has deleted the records.
            ErrorCode::OffsetOutOfRange if next < data.log_start_offset => {
                next = data.log_start_offset;
            }
            ErrorCode::OffsetOutOfRange => {
                return Err(invalid(format!("Partition {partition} ends before offset {next}.")));
            }
            _ => check(data.error_code, None)?,
        }
        let end = match self.isolation {
            Isolation::ReadCommitted => data.last_stable_offset,
            Isolation::ReadUncommitted => data.high_watermark,
        };
        let bytes = data.records.as_ref().and_then(wire::Records::to_bytes).unwrap_or_default();
        Ok(Chunk {
            partition,
            next,
            end,
            bytes,
            aborted: data.aborted_transactions.unwrap_or_default(),
        })
    }

    /// Fetches from an offset below the end. The chunk has batches, or has moved on past a gap.
    pub async fn read(&self, partition: i32, offset: i64, max_bytes: i32) -> Result<Chunk> {
        let attempt = || async move {
            let leader = self.nodes.leader(self.topic.id, partition)?;
            let mut chunk = self
                .fetch(leader, &[(partition, offset)], max_bytes, 0)
                .await?
                .pop()
                .ok_or_else(incomplete)??;
            if chunk.bytes.is_empty() && chunk.next == offset {
                if chunk.end <= offset {
                    return Err(Code::Unavailable
                        .says(format!("The new leader of partition {partition} is not ready.")));
                }
                chunk.next = chunk.end;
            }
            Ok(chunk)
        };
        insist(attempt).await
    }

    /// The start and the end of each partition.
    pub async fn bounds(&self, partitions: &[i32]) -> Result<(Offsets, Offsets)> {
        Ok((
            self.locate(partitions, Origin::Lookup(START)).await?,
            self.locate(partitions, Origin::Lookup(END)).await?,
        ))
    }
}

impl Chunk {
    /// Visits the records below `end` in order, and moves `next` past them. The visitor may stop after a record.
    /// So does the deadline. Returns whether it stopped early.
    pub fn visit(
        &mut self,
        end: i64,
        until: Deadline,
        visitor: &mut dyn FnMut(&Seen<'_>) -> ControlFlow<()>,
    ) -> Result<bool> {
        let (partition, from) = (self.partition, self.next);
        let damaged = |cause: &dyn Display| {
            Code::Internal
                .says(format!("Partition {partition} cannot be read after offset {from}: {cause}"))
        };
        let mut committed = AbortFilter::new(Isolation::ReadCommitted, &self.aborted);
        for batch in records::batches(&self.bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|it| damaged(&it))?;
            if committed.passes(&batch) && batch.header.next_offset().0 > self.next {
                batch.check_crc().map_err(|it| damaged(&it))?;
                let section =
                    batch.uncompressed_records(BATCH_BYTES_MAX).map_err(|it| damaged(&it))?;
                let mut headers = Vec::new();
                for record in batch.records(&section) {
                    let record = record.map_err(|it| damaged(&it))?;
                    let offset = batch.header.base_offset.plus(record.offset_delta.into()).0;
                    if offset >= end {
                        break;
                    }
                    if offset < self.next {
                        continue;
                    }
                    headers.clear();
                    headers.extend(record.headers.take(HEADERS_MAX));
                    let (timestamp, key, value) =
                        (record.timestamp(&batch.header).0, record.key, record.value);
                    self.next = offset + 1;
                    if visitor(&Seen {
                        partition,
                        offset,
                        timestamp,
                        key,
                        value,
                        headers: &headers,
                    })
                    .is_break()
                        || until.has_passed()
                    {
                        return Ok(true);
                    }
                }
            }
            self.next = self.next.max(batch.header.next_offset().0.min(end));
            if self.next >= end {
                break;
            }
        }
        Ok(false)
    }
}
