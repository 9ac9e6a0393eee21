//! Reads partitions one after the other, each up to the end that it had at the start.
//!
//! The fixed end matters: a redriven record that fails again must not keep the command running.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use client::{
    Admin, Cluster, ConsumedRecord, Consumer, ConsumerOptions, Isolation, OffsetSpec,
    TopicPartition,
};
use env::clock::Deadline;
use records::Offset;

use crate::error::Error;

/// How long one fetch may wait.
const WAIT: Duration = Duration::from_millis(200);

/// How long fetches from a partition may return nothing although it has records.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// A partition and the offsets that it holds.
pub type Extent = (TopicPartition, Range<Offset>);

/// Asks for the start and end offset of each partition.
pub(crate) async fn extents(
    cluster: &Cluster,
    places: &[TopicPartition],
) -> Result<Vec<Extent>, Error> {
    let admin = Admin::new(cluster);
    let list = async |spec| {
        let wanted: Vec<_> = places.iter().map(|place| (place.clone(), spec)).collect();
        admin.list_offsets(Isolation::ReadUncommitted, &wanted).await
    };
    let pairs = list(OffsetSpec::Earliest).await?.into_iter().zip(list(OffsetSpec::Latest).await?);
    let extents = pairs.filter_map(|(start, end)| Some((start.place, start.offset?..end.offset?)));
    Ok(extents.collect())
}

pub(crate) struct Reader {
    consumer: Consumer,
    unread: VecDeque<Extent>,
    fetched: VecDeque<ConsumedRecord>,
}

impl Reader {
    pub fn new(cluster: &Cluster, extents: Vec<Extent>) -> Reader {
        let options = ConsumerOptions {
            isolation: Isolation::ReadUncommitted,
            // Originals are looked up one by one.
            partition_max_bytes: 128 << 10,
            ..ConsumerOptions::default()
        };
        let consumer = Consumer::new(cluster, options);
        Reader { consumer, unread: extents.into(), fetched: VecDeque::new() }
    }

    /// Discards what is unread, and reads only `extent` from now on.
    pub fn seek(&mut self, extent: Extent) {
        self.unread = [extent].into();
        self.fetched = VecDeque::new();
    }

    /// The record at this partition and offset, if it was fetched but not returned yet.
    pub fn fetched(&self, place: &TopicPartition, offset: Offset) -> Option<&ConsumedRecord> {
        let at = self.fetched.binary_search_by_key(&offset, |record| record.offset).ok()?;
        self.fetched.get(at).filter(|it| it.topic == place.topic && it.partition == place.partition)
    }

    /// What has not been returned yet.
    pub fn rest(&self) -> Vec<Extent> {
        let mut rest = Vec::from(self.unread.clone());
        if let (Some((_, range)), Some(next)) = (rest.first_mut(), self.fetched.front()) {
            range.start = next.offset;
        }
        rest.retain(|(_, range)| !range.is_empty());
        rest
    }

    /// About how many records are left.
    pub fn left(&self) -> u64 {
        let unread = self.unread.iter().map(|(_, range)| (range.end - range.start).max(0));
        unread.sum::<i64>().unsigned_abs() + self.fetched.len() as u64
    }

    /// Returns the next record, or `None` after the last extent. Fails if a partition makes no progress for [`STUCK_AFTER`].
    #[env::boxed]
    pub async fn next(&mut self) -> Result<Option<ConsumedRecord>, Error> {
        let mut deadline = Deadline::after(STUCK_AFTER);
        while self.fetched.is_empty() {
            let Some((place, range)) = self.unread.front_mut() else { break };
            if range.is_empty() {
                self.unread.pop_front();
                continue;
            }
            if !self.consumer.seek(place, range.start) {
                self.consumer.assign([(place.clone(), OffsetSpec::Exact(range.start))]).await?;
            }

            let records = self.consumer.poll(WAIT).await?.into_iter();
            self.fetched.extend(records.filter(|record| range.contains(&record.offset)));
            match self.consumer.state(place).filter(|state| state.position > range.start) {
                Some(state) => {
                    range.start = state.position;
                    deadline = Deadline::after(STUCK_AFTER);
                }
                None if deadline.has_passed() => {
                    return Err(Error::Stuck { place: place.clone(), offset: range.start });
                }
                None => {}
            }
        }
        Ok(self.fetched.pop_front())
    }
}
