//! Fetches batches from a leader, and visits their records one batch at a time.

use std::fmt::Display;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use broker::{NodeId, TopicImage};
use bytes::Bytes;
use client::{AbortFilter, Isolation};
use env::clock::Deadline;
use wire::messages::fetch::AbortedTransaction;

use super::cursor::StartPosition;
use super::record::RecordView;
use crate::call::Call;
use crate::error::{Code, Result};
use crate::limits::BATCH_BYTES_MAX;
use gateway::finding::{Page, SearchQuery, SearchRange, Term};
use gateway::{Agent, END, FetchedBatches, Offsets, START};

/// The most headers that are read of a record. A header takes two bytes in a batch and a hundred here, so a compressed batch could fill
/// the memory.
pub(super) const HEADERS_MAX: usize = 100_000;

/// A topic that is being read.
#[derive(Clone)]
pub(crate) struct TopicReader {
    pub agent: Agent,
    pub topic: Arc<TopicImage>,
    isolation: Isolation,
}

/// The order in which a search goes through offsets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

/// Batches of one partition.
pub(crate) struct FetchedChunk {
    pub partition: i32,
    /// The next offset to visit.
    #[deprecated = "RN:pub:3513325:next:next_offset"]
    pub next: i64,
    pub bytes: Bytes,
    aborted: Vec<AbortedTransaction>,
}

impl TopicReader {
    #[deprecated = "RN:pub:20260:of:for_path_topic"]
    pub fn of(call: &Call, isolation: Isolation) -> Result<TopicReader> {
        Ok(TopicReader { agent: call.agent.clone(), topic: call.topic()?, isolation })
    }

    /// Resolves `start` to an offset in each partition, with ListOffsets. An offset beyond the end becomes the end.
    #[deprecated = "RN:pub:1372582:locate:resolve_offsets"]
    pub async fn locate(&self, partitions: &[i32], start: StartPosition) -> Result<Offsets> {
        let (timestamp, offset_max) = match start {
            StartPosition::Timestamp(timestamp) => (timestamp, i64::MAX),
            StartPosition::Offset(offset) => (END, offset),
        };
        let offsets =
            self.agent.offsets(&self.topic, partitions, timestamp, self.isolation).await?;
        Ok(offsets
            .into_iter()
            .map(|(partition, offset)| (partition, offset.min(offset_max)))
            .collect())
    }

    /// The high watermark of each partition.
    #[deprecated = "RN:pub:1296450:ends:high_watermarks"]
    pub async fn ends(&self, partitions: &[i32]) -> Result<Offsets> {
        Ok(self.agent.offsets(&self.topic, partitions, END, Isolation::ReadUncommitted).await?)
    }

    /// Sends one fetch to `leader`, from the given offset in each partition. Each partition succeeds or fails by itself.
    pub async fn fetch(
        &self,
        leader: NodeId,
        positions: &[(i32, i64)],
        max_bytes: i32,
        max_wait_ms: i32,
    ) -> Result<Vec<Result<FetchedChunk>>> {
        let source = (&*self.topic, self.isolation);
        let results = self.agent.fetch(source, leader, positions, max_bytes, max_wait_ms).await?;
        Ok(results.into_iter().map(|result| Ok(result?.into())).collect())
    }

    /// Fetches from an offset below the end. The chunk has batches, or has moved on past a gap.
    pub async fn read(&self, partition: i32, offset: i64, max_bytes: i32) -> Result<FetchedChunk> {
        Ok(self
            .agent
            .read((&self.topic, self.isolation), partition, offset, max_bytes)
            .await?
            .into())
    }

    /// Whether [`TopicReader::look_up`] is faster than reading.
    pub fn has_key_index(&self) -> bool {
        self.agent.has_key_index(&self.topic)
    }

    /// Finds up to `count` records with a key or an id through the partition's key index, from the beginning of `offsets` or from their end. The gateway charges the fetch quota for them.
    #[deprecated = "RN:pub:8649108:look_up:search_key_index"]
    pub async fn look_up(
        &self,
        term: &Term,
        count: usize,
        partition: i32,
        offsets: Range<i64>,
        direction: Direction,
    ) -> Result<Page> {
        let is_uncommitted = self.isolation == Isolation::ReadUncommitted;
        let is_backward = direction == Direction::Backward;
        let ranges = vec![SearchRange { partition, offsets, is_backward, is_uncommitted }];
        Ok(self
            .agent
            .find_page(&self.topic, &SearchQuery::ever(term.clone(), count), ranges)
            .await?)
    }

    /// The start and the end of each partition.
    pub async fn bounds(&self, partitions: &[i32]) -> Result<(Offsets, Offsets)> {
        Ok((
            self.locate(partitions, StartPosition::Timestamp(START)).await?,
            self.locate(partitions, StartPosition::Timestamp(END)).await?,
        ))
    }
}

impl From<FetchedBatches> for FetchedChunk {
    fn from(
        FetchedBatches { partition, next, bytes, aborted, .. }: FetchedBatches,
    ) -> FetchedChunk {
        FetchedChunk { partition, next, bytes, aborted }
    }
}

impl FetchedChunk {
    /// Calls `visitor` for the records below `end_offset` in order, without those of aborted transactions, and moves `next_offset` past them. The visitor or the deadline may stop it after a record. Returns whether it stopped early.
    #[deprecated = "RN:pub:5563613:visit:visit_records"]
    pub fn visit(
        &mut self,
        end_offset: i64,
        deadline: Deadline,
        visitor: &mut dyn FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<bool> {
        let partition = self.partition;
        let start_offset = self.next;
        let damage_error = |cause: &dyn Display| {
            Code::Internal.says(format!(
                "Partition {partition} cannot be read after offset {start_offset}: {cause}"
            ))
        };

        let mut abort_filter = AbortFilter::new(Isolation::ReadCommitted, &self.aborted);
        for batch in records::batches(&self.bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|error| damage_error(&error))?;
            if abort_filter.passes(&batch) && batch.header.next_offset().0 > self.next {
                batch.check_crc().map_err(|error| damage_error(&error))?;
                let records_bytes = batch
                    .uncompressed_records(BATCH_BYTES_MAX)
                    .map_err(|error| damage_error(&error))?;
                let mut headers = Vec::new();
                for record in batch.records(&records_bytes) {
                    let record = record.map_err(|error| damage_error(&error))?;
                    let offset = batch.header.base_offset.plus(record.offset_delta.into()).0;
                    if offset >= end_offset {
                        break;
                    }
                    if offset < self.next {
                        continue;
                    }

                    headers.clear();
                    headers.extend(record.headers.take(HEADERS_MAX));
                    let timestamp = record.timestamp(&batch.header).0;
                    let key = record.key;
                    let value = record.value;
                    self.next = offset + 1;

                    let view =
                        RecordView { partition, offset, timestamp, key, value, headers: &headers };
                    let flow = visitor(&view);
                    if flow.is_break() || deadline.has_passed() {
                        return Ok(true);
                    }
                }
            }

            // Also moves past a skipped batch, and past offsets that compaction has removed.
            self.next = self.next.max(batch.header.next_offset().0.min(end_offset));
            if self.next >= end_offset {
                break;
            }
        }
        Ok(false)
    }
}
