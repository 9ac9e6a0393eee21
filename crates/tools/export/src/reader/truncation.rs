//! Detects a log that was truncated ("cut") and has grown again, as after a restore from a backup.
//!
//! There are two signs: the last exported record has changed, or a record below the cursor is later than all that were
//! read. Compaction can take the first. The second needs producers that give their records the current time.

use std::time::Duration;

use client::{Admin, ClientError, Isolation, ListedOffset, OffsetSpec};
use records::Timestamp;
use wire::messages::fetch::FetchPartition;

use super::requests::{self, Answer};
use super::{Reader, batches_in};
use crate::cursor::Cursor;
use crate::error::ExportError;
use crate::limits::HIDDEN_MAX;

impl Reader {
    /// For each partition, an upper bound of its records' timestamps: the largest one, or the current time if that is later.
    pub(super) async fn newest_ms(&self) -> Result<Vec<i64>, ClientError> {
        let places = (0..self.states.len()).map(|it| (self.place(it), OffsetSpec::MaxTimestamp));
        let admin = Admin::new(&self.cluster);
        let places = Vec::from_iter(places);
        let listed = match admin.list_offsets(Isolation::ReadUncommitted, &places).await {
            Err(error) if error.is_retriable() => return Err(error),
            // Kafka supports this query only since 3.0.
            listed => listed.unwrap_or_default(),
        };
        let now = self.cluster.env().clock.wall_ms();
        let newest = |index| listed.get(index).and_then(|it: &ListedOffset| it.timestamp);
        Ok((0..places.len()).map(|index| newest(index).map_or(now, |it| it.0.max(now))).collect())
    }

    /// Fails if the log is not the one that was read. `bytes` are its batches from the last exported record on.
    pub(super) async fn compare(
        &mut self,
        partition: usize,
        bytes: &[u8],
    ) -> Result<(), ExportError> {
        let cursor = self.sink.parts[partition].cursor;
        let (last, sum) = cursor.last.unwrap_or((-1, 0));
        let cut = match self.sink.checksum_at(partition, bytes, last)? {
            Some(found) if found != sum => Some(last),
            Some(_) if last + 1 == cursor.next => None,
            _ => self.first_unseen(partition).await?,
        };
        if let Some(offset) = cut {
            return Err(self.cut(partition, offset).await);
        }

        self.states[partition].is_compared = true;
        Ok(())
    }

    /// Finds the first record below the cursor whose timestamp is later than all that were read. Such a record was written after a
    /// truncation.
    async fn first_unseen(&self, partition: usize) -> Result<Option<i64>, ExportError> {
        let Cursor { next, mut newest_ms, .. } = self.sink.parts[partition].cursor;
        if next <= 0 {
            return Ok(None);
        }

        for _ in 0..HIDDEN_MAX {
            let Some(later) = newest_ms.checked_add(1) else { break };
            let wanted = [(self.place(partition), OffsetSpec::At(Timestamp(later)))];
            let admin = Admin::new(&self.cluster);
            let listed = admin.list_offsets(Isolation::ReadUncommitted, &wanted).await?;
            let found = listed.first().and_then(|it| Some((it.offset?.0, it.timestamp?.0)));
            let Some((offset, time)) = found.filter(|it| it.0 < next) else { break };
            if !self.is_hidden(partition, offset).await? {
                return Ok(Some(offset));
            }
            newest_ms = time.max(later);
        }
        Ok(None)
    }

    /// Whether consumers never get the record at `offset`. A look-up by time also finds the originals of delayed records, which are
    /// hidden.
    async fn is_hidden(&self, partition: usize, offset: i64) -> Result<bool, ExportError> {
        let place = self.place(partition);
        let Some(leader) = self.topic.partitions.get(partition).and_then(|it| it.leader) else {
            let topic = place.topic.to_string();
            let partition = place.partition;
            return Err(ClientError::NoLeader { topic, partition }.into());
        };

        let connection = self.cluster.node(leader).await?;
        let wanted = vec![FetchPartition {
            partition: place.partition,
            fetch_offset: offset,
            partition_max_bytes: 1,
            ..FetchPartition::default()
        }];

        let answer = requests::fetch(
            &self.cluster,
            &connection,
            &self.topic,
            wanted,
            requests::FetchMode::default(),
            Duration::ZERO,
        )
        .await?;

        let Answer::Records(all, _) = answer else { return Ok(false) };
        let Some(data) = all.first() else { return Ok(false) };
        requests::check("Fetch", &place, data.error_code)?;
        let is_open = (0..=offset).contains(&data.last_stable_offset);
        Ok(!is_open && self.sink.checksum_at(partition, &batches_in(data), offset)?.is_none())
    }

    /// Builds the error for a log that was truncated at `offset` or before, and marks the truncation in the output directory.
    pub(super) async fn cut(&mut self, partition: usize, offset: i64) -> ExportError {
        // A new topic with the same name looks like a log that was cut.
        if let Err(error @ ExportError::OtherTopic(_)) = self.read_metadata().await {
            return error;
        }

        let offset = match self.first_unseen(partition).await {
            Ok(unseen) => unseen.map_or(offset, |it| it.min(offset)),
            Err(error) => return error,
        };
        let place = self.place(partition);
        let next = self.sink.parts[partition].cursor.next;

        match self.sink.mark_cut(partition, offset) {
            Ok(names) => {
                ExportError::Cut { place, next, offset, dir: self.sink.folder.of(partition), names }
            }
            Err(error) => error,
        }
    }
}
