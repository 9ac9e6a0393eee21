//! Detects a log that was truncated and has grown again, as after a restore from a backup.
//!
//! There are two signs: the last exported record has changed, or a record below the cursor is later
//! than all that were read. Compaction can take the first. The second needs producers that give
//! their records the current time.

use std::time::Duration;

use client::{Admin, ClientError, Isolation, ListedOffset, OffsetSpec};
use records::Timestamp;
use wire::messages::fetch::FetchPartition;

use super::requests::{self, LeaderResponse};
use super::{TopicReader, record_bytes};
use crate::cursor::Cursor;
use crate::error::ExportError;
use crate::limits::HIDDEN_MAX;

impl TopicReader {
    /// For each partition, an upper bound of its records' timestamps: the largest one, or the
    /// current time if that is later.
    pub(super) async fn max_timestamps(&self) -> Result<Vec<i64>, ClientError> {
        let queries = (0..self.states.len())
            .map(|index| (self.topic_partition(index), OffsetSpec::MaxTimestamp));
        let admin = Admin::new(&self.cluster);
        let queries = Vec::from_iter(queries);
        let listed = match admin
            .list_offsets(Isolation::ReadUncommitted, &queries)
            .await
        {
            Err(error) if error.is_retriable() => return Err(error),
            // Kafka supports this query only since 3.0.
            listed => listed.unwrap_or_default(),
        };
        let now = self.cluster.env().clock.wall_ms();
        let listed_timestamp = |index| {
            listed
                .get(index)
                .and_then(|listed: &ListedOffset| listed.timestamp)
        };
        Ok((0..queries.len())
            .map(|index| listed_timestamp(index).map_or(now, |timestamp| timestamp.0.max(now)))
            .collect())
    }

    /// Fails if the log was truncated and rewritten since it was exported. `bytes` are the log's
    /// batches from the last exported record on.
    ///
    /// Compares that record with its stored checksum. If the record is gone, or if offsets without
    /// exported records follow it, searches for rewritten records by timestamp.
    pub(super) async fn verify_log(
        &mut self,
        partition: usize,
        bytes: &[u8],
    ) -> Result<(), ExportError> {
        let cursor = self.sink.partitions[partition].cursor;
        let (last_offset, last_checksum) = cursor.last_record.unwrap_or((-1, 0));
        let truncation_offset = match self.sink.checksum_at(partition, bytes, last_offset)? {
            Some(checksum) if checksum != last_checksum => Some(last_offset),
            Some(_) if last_offset + 1 == cursor.next_offset => None,
            _ => self.find_rewritten_offset(partition).await?,
        };
        if let Some(offset) = truncation_offset {
            return Err(self.truncation_error(partition, offset).await);
        }

        self.states[partition].is_log_verified = true;
        Ok(())
    }

    /// Looks for a record that was written after a log truncation, and returns its offset. Such a
    /// record lies below the export's position, but has a later timestamp than all exported
    /// records.
    ///
    /// A record that consumers never get proves nothing, because no export has seen it. The search
    /// skips up to `HIDDEN_MAX` of those.
    async fn find_rewritten_offset(&self, partition: usize) -> Result<Option<i64>, ExportError> {
        let Cursor {
            next_offset,
            mut max_timestamp_ms,
            ..
        } = self.sink.partitions[partition].cursor;
        if next_offset <= 0 {
            return Ok(None);
        }

        for _ in 0..HIDDEN_MAX {
            let Some(search_from_ms) = max_timestamp_ms.checked_add(1) else {
                break;
            };
            let query = [(
                self.topic_partition(partition),
                OffsetSpec::At(Timestamp(search_from_ms)),
            )];
            let admin = Admin::new(&self.cluster);
            let listed = admin
                .list_offsets(Isolation::ReadUncommitted, &query)
                .await?;
            let first_match = listed
                .first()
                .and_then(|listed| Some((listed.offset?.0, listed.timestamp?.0)));
            let Some((offset, timestamp_ms)) =
                first_match.filter(|&(offset, _)| offset < next_offset)
            else {
                break;
            };
            if !self.is_hidden(partition, offset).await? {
                return Ok(Some(offset));
            }
            max_timestamp_ms = timestamp_ms.max(search_from_ms);
        }
        Ok(None)
    }

    /// Whether a `read_committed` consumer never gets the record at `offset`. This fetches that
    /// offset to find out.
    ///
    /// ListOffsets by timestamp can return such a record. An example is a record with delayed
    /// delivery, which the broker hides at its original offset.
    async fn is_hidden(&self, partition: usize, offset: i64) -> Result<bool, ExportError> {
        let topic_partition = self.topic_partition(partition);
        let Some(leader) = self
            .topic
            .partitions
            .get(partition)
            .and_then(|partition| partition.leader)
        else {
            let topic = topic_partition.topic.to_string();
            let partition = topic_partition.partition;
            return Err(ClientError::NoLeader { topic, partition }.into());
        };

        let connection = self.cluster.connect_to_node(leader).await?;
        let fetch_partitions = vec![FetchPartition {
            partition: topic_partition.partition,
            fetch_offset: offset,
            partition_max_bytes: 1,
            ..FetchPartition::default()
        }];

        let response = requests::fetch(
            &self.cluster,
            &connection,
            &self.topic,
            fetch_partitions,
            requests::FetchMode::default(),
            Duration::ZERO,
        )
        .await?;

        let LeaderResponse::Records(partitions, _) = response else {
            return Ok(false);
        };
        let Some(data) = partitions.first() else {
            return Ok(false);
        };
        requests::check_error_code("Fetch", &topic_partition, data.error_code)?;
        // A record at or above the last stable offset is only withheld until the open transactions
        // end.
        let is_unstable = (0..=offset).contains(&data.last_stable_offset);
        Ok(!is_unstable
            && self
                .sink
                .checksum_at(partition, &record_bytes(data), offset)?
                .is_none())
    }

    /// Builds the error for a log that was truncated at `offset` or before. Also stores the
    /// truncation point in the output directory, so that the next run continues there. The error
    /// names the exported files that reach beyond that point.
    pub(super) async fn truncation_error(&mut self, partition: usize, offset: i64) -> ExportError {
        // A recreated topic with the same name looks like a truncated log.
        if let Err(error @ ExportError::TopicIdMismatch(_)) = self.refresh_metadata().await {
            return error;
        }

        // Rewritten records below `offset` show that the truncation went further back.
        let offset = match self.find_rewritten_offset(partition).await {
            Ok(rewritten) => rewritten.map_or(offset, |unseen_offset| unseen_offset.min(offset)),
            Err(error) => return error,
        };
        let topic_partition = self.topic_partition(partition);
        let next_offset = self.sink.partitions[partition].cursor.next_offset;

        match self.sink.record_truncation(partition, offset) {
            Ok(names) => ExportError::LogTruncated {
                place: topic_partition,
                next: next_offset,
                offset,
                dir: self.sink.output_dir.partition_dir(partition),
                names,
            },
            Err(error) => error,
        }
    }
}
