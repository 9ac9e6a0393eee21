//! Fetches batches from a leader, and visits their records one batch at a time.

use std::fmt::Display;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use broker::{NodeId, TopicImage};
use bytes::Bytes;
use client::{AbortFilter, Isolation};
use env::clock::Deadline;
use wire::messages::fetch::AbortedTransaction;

use super::cursor::Origin;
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
pub(crate) struct Source {
    pub agent: Agent,
    pub topic: Arc<TopicImage>,
    isolation: Isolation,
}

/// Batches of one partition.
pub(crate) struct Chunk {
    pub partition: i32,
    /// The next offset to visit.
    pub next: i64,
    pub bytes: Bytes,
    aborted: Vec<AbortedTransaction>,
}

impl Source {
    pub fn of(call: &Call, uncommitted: bool) -> Result<Source> {
        let isolation =
            if uncommitted { Isolation::ReadUncommitted } else { Isolation::ReadCommitted };
        Ok(Source { agent: call.agent.clone(), topic: call.topic()?, isolation })
    }

    /// Resolves `origin` to an offset in each partition. An offset beyond the end becomes the end.
    pub async fn locate(&self, partitions: &[i32], origin: Origin) -> Result<Offsets> {
        let (at, most) = match origin {
            Origin::Lookup(at) => (at, i64::MAX),
            Origin::Offset(offset) => (END, offset),
        };
        let found = self.agent.offsets(&self.topic, partitions, at, self.isolation).await?;
        Ok(found.into_iter().map(|(partition, offset)| (partition, offset.min(most))).collect())
    }

    /// The high watermark of each partition.
    pub async fn ends(&self, partitions: &[i32]) -> Result<Offsets> {
        Ok(self.agent.offsets(&self.topic, partitions, END, Isolation::ReadUncommitted).await?)
    }

    /// One fetch. Each partition succeeds or fails by itself.
    pub async fn fetch(
        &self,
        leader: NodeId,
        from: &[(i32, i64)],
        max_bytes: i32,
        max_wait_ms: i32,
    ) -> Result<Vec<Result<Chunk>>> {
        let source = (&*self.topic, self.isolation);
        let all = self.agent.fetch(source, leader, from, max_bytes, max_wait_ms).await?;
        Ok(all.into_iter().map(|it| Ok(it?.into())).collect())
    }

    /// Fetches from an offset below the end. The chunk has batches, or has moved on past a gap.
    pub async fn read(&self, partition: i32, offset: i64, max_bytes: i32) -> Result<Chunk> {
        Ok(self
            .agent
            .read((&self.topic, self.isolation), partition, offset, max_bytes)
            .await?
            .into())
    }

    /// Whether [`Source::look_up`] is faster than reading.
    pub fn has_key_index(&self) -> bool {
        self.agent.has_key_index(&self.topic)
    }

    /// Finds up to `count` records with a key or an id, from the beginning of `offsets` or from their end. The gateway charges the fetch
    /// quota for them.
    pub async fn look_up(
        &self,
        term: &Term,
        count: usize,
        partition: i32,
        offsets: Range<i64>,
        is_backward: bool,
    ) -> Result<Page> {
        let is_uncommitted = self.isolation == Isolation::ReadUncommitted;
        let stretches = vec![SearchRange { partition, offsets, is_backward, is_uncommitted }];
        Ok(self
            .agent
            .find_page(&self.topic, &SearchQuery::ever(term.clone(), count), stretches)
            .await?)
    }

    /// The start and the end of each partition.
    pub async fn bounds(&self, partitions: &[i32]) -> Result<(Offsets, Offsets)> {
        Ok((
            self.locate(partitions, Origin::Lookup(START)).await?,
            self.locate(partitions, Origin::Lookup(END)).await?,
        ))
    }
}

impl From<FetchedBatches> for Chunk {
    fn from(FetchedBatches { partition, next, bytes, aborted, .. }: FetchedBatches) -> Chunk {
        Chunk { partition, next, bytes, aborted }
    }
}

impl Chunk {
    /// Visits the records below `end` in order, and moves `next` past them. The visitor may stop after a record.
    /// So does the deadline. Returns whether it stopped early.
    pub fn visit(
        &mut self,
        end: i64,
        until: Deadline,
        visitor: &mut dyn FnMut(&RecordView<'_>) -> ControlFlow<()>,
    ) -> Result<bool> {
        let partition = self.partition;
        let from = self.next;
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
                    let timestamp = record.timestamp(&batch.header).0;
                    let key = record.key;
                    let value = record.value;
                    self.next = offset + 1;

                    if visitor(&RecordView {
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
