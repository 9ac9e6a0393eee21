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
use gateway::finding::{SearchPage, SearchQuery, SearchRange, SearchTerm};
use gateway::{Agent, EARLIEST_TIMESTAMP, FetchedBatches, LATEST_TIMESTAMP, Offsets};

/// The most headers that are read of a record. A header takes two bytes in a batch and a hundred
/// here, so a compressed batch could fill the memory.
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
    pub next_offset: i64,
    pub bytes: Bytes,
    aborted: Vec<AbortedTransaction>,
}

impl TopicReader {
    pub fn for_path_topic(call: &Call, isolation: Isolation) -> Result<TopicReader> {
        Ok(TopicReader {
            agent: call.agent.clone(),
            topic: call.path_topic()?,
            isolation,
        })
    }

    /// Resolves `start` to an offset in each partition, with ListOffsets. An offset beyond the end
    /// becomes the end.
    pub async fn resolve_offsets(
        &self,
        partitions: &[i32],
        start: StartPosition,
    ) -> Result<Offsets> {
        let (timestamp, offset_max) = match start {
            StartPosition::Timestamp(timestamp) => (timestamp, i64::MAX),
            StartPosition::Offset(offset) => (LATEST_TIMESTAMP, offset),
        };
        let offsets = self
            .agent
            .list_offsets(&self.topic, partitions, timestamp, self.isolation)
            .await?;
        Ok(offsets
            .into_iter()
            .map(|(partition, offset)| (partition, offset.min(offset_max)))
            .collect())
    }

    /// The high watermark of each partition.
    pub async fn high_watermarks(&self, partitions: &[i32]) -> Result<Offsets> {
        Ok(self
            .agent
            .list_offsets(
                &self.topic,
                partitions,
                LATEST_TIMESTAMP,
                Isolation::ReadUncommitted,
            )
            .await?)
    }

    /// Sends one fetch to `leader`, from the given offset in each partition. Each partition
    /// succeeds or fails by itself.
    pub async fn fetch(
        &self,
        leader: NodeId,
        positions: &[(i32, i64)],
        max_bytes: i32,
        max_wait_ms: i32,
    ) -> Result<Vec<Result<FetchedChunk>>> {
        let source = (&*self.topic, self.isolation);
        let results = self
            .agent
            .fetch(source, leader, positions, max_bytes, max_wait_ms)
            .await?;
        Ok(results
            .into_iter()
            .map(|result| Ok(result?.into()))
            .collect())
    }

    /// Fetches from an offset below the end. The chunk has batches, or has moved on past a gap.
    pub async fn read(&self, partition: i32, offset: i64, max_bytes: i32) -> Result<FetchedChunk> {
        Ok(self
            .agent
            .fetch_partition((&self.topic, self.isolation), partition, offset, max_bytes)
            .await?
            .into())
    }

    /// Whether [`TopicReader::search_key_index`] is faster than reading.
    pub fn has_key_index(&self) -> bool {
        self.agent.has_key_index(&self.topic)
    }

    /// Finds up to `count` records with a key or an id through the partition's key index, from the
    /// beginning of `offsets` or from their end. The gateway charges the fetch quota for them.
    pub async fn search_key_index(
        &self,
        term: &SearchTerm,
        count: usize,
        partition: i32,
        offsets: Range<i64>,
        direction: Direction,
    ) -> Result<SearchPage> {
        let is_uncommitted = self.isolation == Isolation::ReadUncommitted;
        let is_backward = direction == Direction::Backward;
        let ranges = vec![SearchRange {
            partition,
            offsets,
            is_backward,
            is_uncommitted,
        }];
        Ok(self
            .agent
            .search_page(
                &self.topic,
                &SearchQuery::for_all_time(term.clone(), count),
                ranges,
            )
            .await?)
    }

    /// The start and the end of each partition.
    pub async fn bounds(&self, partitions: &[i32]) -> Result<(Offsets, Offsets)> {
        Ok((
            self.resolve_offsets(partitions, StartPosition::Timestamp(EARLIEST_TIMESTAMP))
                .await?,
            self.resolve_offsets(partitions, StartPosition::Timestamp(LATEST_TIMESTAMP))
                .await?,
        ))
    }
}

impl From<FetchedBatches> for FetchedChunk {
    fn from(
        FetchedBatches {
            partition,
            next_offset: next,
            bytes,
            aborted,
            ..
        }: FetchedBatches,
    ) -> FetchedChunk {
        FetchedChunk {
            partition,
            next_offset: next,
            bytes,
            aborted,
        }
    }
}

impl FetchedChunk {
    /// Calls `visitor` for the records below `end_offset` in order, without those of aborted
    /// transactions, and moves `next_offset` past them. The visitor or the deadline may stop it
    /// after a record. Returns whether it stopped early.
    pub fn visit_records(
        &mut self,
        end_offset: i64,
        deadline: Deadline,
        visitor: &mut dyn FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<bool> {
        let partition = self.partition;
        let start_offset = self.next_offset;
        let damage_error = |cause: &dyn Display| {
            Code::Internal.with_message(format!(
                "Partition {partition} cannot be read after offset {start_offset}: {cause}"
            ))
        };

        let mut abort_filter = AbortFilter::new(Isolation::ReadCommitted, &self.aborted);
        for batch in records::batches(&self.bytes).tolerating_partial_tail() {
            let batch = batch.map_err(|error| damage_error(&error))?;
            if abort_filter.is_visible(&batch) && batch.header.next_offset().0 > self.next_offset {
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
                    if offset < self.next_offset {
                        continue;
                    }

                    headers.clear();
                    headers.extend(record.headers.take(HEADERS_MAX));
                    let timestamp = record.timestamp(&batch.header).0;
                    let key = record.key;
                    let value = record.value;
                    self.next_offset = offset + 1;

                    let view = RecordView {
                        partition,
                        offset,
                        timestamp,
                        key,
                        value,
                        headers: &headers,
                    };
                    let flow = visitor(&view);
                    if flow.is_break() || deadline.has_passed() {
                        return Ok(true);
                    }
                }
            }

            // Also moves past a skipped batch, and past offsets that compaction has removed.
            self.next_offset = self
                .next_offset
                .max(batch.header.next_offset().0.min(end_offset));
            if self.next_offset >= end_offset {
                break;
            }
        }
        Ok(false)
    }
}
