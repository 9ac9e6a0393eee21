//! Writes the same batch to every partition in turn, and counts what was acknowledged.
//!
//! This is for filling logs, not for measuring. It sends one request at a time, each with as many
//! partitions as make up a megabyte.

use std::time::Duration;

use anyhow::{Context, Result};
use records::Timestamp;

use crate::brokers::BrokerProcess;
use crate::client::{Client, Frame};
use crate::machine::now;
use crate::scenarios::TOPIC;

/// The size of a record. The data in a partition is therefore a number of records.
pub(super) const RECORD_BYTES: u64 = 1_000;

const REQUEST_BYTES: u64 = 1_000_000;
const PARTITIONS_PER_REQUEST_MAX: u64 = 100;

/// A connection and the records acknowledged on it.
pub(super) struct LogFiller {
    client: Client,
    /// The timestamp of all records: the time at which the sweep started. The load generator uses
    /// current timestamps. After much older records, its first record would start a new segment in
    /// each partition, and that would be measured.
    time: Timestamp,
    /// The number of acknowledged records per partition.
    pub(super) end_offsets: Vec<i64>,
}

impl LogFiller {
    pub(super) fn new(broker: &BrokerProcess, partitions: u32) -> Result<LogFiller> {
        let client = Client::connect(broker.address)?;
        let time = Timestamp(jiff::Timestamp::now().as_millisecond());
        Ok(LogFiller {
            client,
            time,
            end_offsets: vec![0; usize::try_from(partitions)?],
        })
    }

    /// Writes a batch of `records` records to each partition, or to as many as `timeout` allows.
    /// Each request has about a megabyte.
    pub(super) fn write(&mut self, records: u64, timeout: Duration) -> Result<()> {
        let started_at = now();
        let per_request = usize::try_from(
            (REQUEST_BYTES / (records * RECORD_BYTES)).clamp(1, PARTITIONS_PER_REQUEST_MAX),
        )?;
        let mut first_partition = 0;
        for ends in self.end_offsets.chunks_mut(per_request) {
            if started_at.elapsed() > timeout {
                break;
            }

            let end_partition = first_partition + i32::try_from(ends.len())?;
            let size = usize::try_from(RECORD_BYTES)?;
            let records = usize::try_from(records)?;
            let frame = Frame::produce_to(
                TOPIC,
                first_partition..end_partition,
                records,
                size,
                self.time,
            )?;
            self.client.send(&frame).with_context(|| {
                format!("while writing to partitions {first_partition} to {end_partition}")
            })?;
            for end in ends {
                *end += i64::try_from(records)?;
            }
            first_partition = end_partition;
        }
        Ok(())
    }

    pub(super) fn records(&self) -> u64 {
        self.end_offsets.iter().map(|end| end.unsigned_abs()).sum()
    }
}
