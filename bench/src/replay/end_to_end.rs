//! Producers with consumers that follow the tail. Measures the time from the intended send to the
//! arrival of the batch.
//!
//! The payload contains no send time. Every partition has only one writer, whose requests are
//! appended in order, so the n-th request to a partition is the batch at offset `first + n *
//! records`. A list of intended starts per partition is therefore enough. The responses are checked
//! against it.

use super::connection::InFlight;
use super::fetched::{batches, for_each_partition};
use super::produce::{PartitionResult, Produce};
use super::{Context, Load};
use crate::BenchError;
use crate::frames::{FetchFrame, FetchLimits};
use crate::leaders::Leaders;
use crate::workload::Workload;

pub(super) struct EndToEnd {
    producers: Produce,
    producer_count: usize,
    has_started: bool,
    records_per_batch: i64,
    /// The high watermarks before the first request.
    first_offsets: Vec<i64>,
    consumers: Vec<Consumer>,
    /// The number of acknowledged batches per partition.
    acked_batches: Vec<i64>,
}

/// A consumer's connection to one of the leaders.
#[derive(Debug)]
struct Consumer {
    frame: FetchFrame,
    /// The partitions of that leader, in ascending order.
    partitions: Vec<u32>,
    /// Where to read next in each of them.
    offsets: Vec<i64>,
}

impl EndToEnd {
    /// Builds the producers, and `consumers` consumers with a connection to each leader. They start
    /// at `first_offsets`, the high watermarks before the run.
    pub(super) fn new(
        workload: &Workload,
        consumers: u32,
        first_offsets: &[i64],
        leaders: &Leaders,
    ) -> Result<Self, BenchError> {
        // The defaults of a consumer: 1 MiB per partition and 50 MiB in total.
        let limits = FetchLimits {
            max_wait_ms: 500,
            max_bytes: 50 << 20,
            partition_max_bytes: 1 << 20,
        };
        let connections = leaders.count() * consumers as usize;
        let consumer = |connection| {
            let partitions = leaders
                .assignment_of(connection, connections)
                .partitions
                .to_vec();
            let mut frame = FetchFrame::new(&workload.topic, &partitions, limits)?;
            let first_offset_of =
                |partition: &u32| first_offsets.get(*partition as usize).copied().unwrap_or(0);
            let offsets: Vec<i64> = partitions.iter().map(first_offset_of).collect();
            for (index, offset) in offsets.iter().enumerate() {
                frame.set_offset(index, *offset);
            }
            Ok(Consumer {
                frame,
                partitions,
                offsets,
            })
        };

        Ok(EndToEnd {
            producers: Produce::new(workload, leaders)?.with_send_times(workload.partitions),
            producer_count: workload.connections as usize,
            has_started: false,
            records_per_batch: i64::from(workload.batch.records),
            first_offsets: first_offsets.to_vec(),
            consumers: (0..connections)
                .map(consumer)
                .collect::<Result<_, BenchError>>()?,
            acked_batches: vec![0; workload.partitions as usize],
        })
    }

    fn send_fetch(&self, consumer_index: usize, now: u64, context: &mut Context) {
        if let Some(consumer) = self.consumers.get(consumer_index) {
            let request = InFlight {
                connection: self.producer_count + consumer_index,
                intended_at: now,
                tag: 0,
            };
            context.send(request, consumer.frame.frame());
        }
    }

    /// Whether a consumer has received everything that was acknowledged.
    fn is_caught_up(&self, consumer: &Consumer) -> bool {
        consumer
            .partitions
            .iter()
            .zip(&consumer.offsets)
            .all(|(partition, offset)| {
                let index = *partition as usize;
                let first_offset = self.first_offsets.get(index);
                let acked = self.acked_batches.get(index);
                offset - first_offset.unwrap_or(&0) >= acked.unwrap_or(&0) * self.records_per_batch
            })
    }

    /// Records the end-to-end latency of each batch in a consumer's Fetch response, and advances
    /// its offsets. A batch's offset tells which request produced it, and so when that was due.
    /// Fails if a batch is not the next one.
    fn on_fetch_response(
        &mut self,
        consumer_index: usize,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let Some(consumer) = self.consumers.get_mut(consumer_index) else {
            return Ok(());
        };
        let mut unexpected_batch = None;
        for_each_partition(body, |fetched| {
            if fetched.error_code != 0 {
                context.stats.record_error(fetched.error_code);
                return;
            }

            let partition_index = fetched.index as usize;
            let Ok(slot) = consumer.partitions.binary_search(&fetched.index) else {
                return;
            };
            let Some(offset) = consumer.offsets.get_mut(slot) else {
                return;
            };
            let first_offset = self
                .first_offsets
                .get(partition_index)
                .copied()
                .unwrap_or(0);
            for batch in batches(fetched.records) {
                // A fetch from the middle of a batch returns the whole batch.
                if batch.base_offset < *offset {
                    continue;
                }

                let batch_index =
                    usize::try_from((batch.base_offset - first_offset) / self.records_per_batch)
                        .ok();
                match batch_index.and_then(|batch_index| {
                    self.producers
                        .intended_time_of(partition_index, batch_index)
                }) {
                    Some(intended_at) if batch.base_offset == *offset => {
                        context.stats.record_delivery(intended_at, now, batch.bytes);
                    }
                    _ => unexpected_batch = Some((partition_index, batch.base_offset)),
                }
                *offset = batch.next_offset;
            }
            consumer.frame.set_offset(slot, *offset);
        })
        .ok_or_else(|| BenchError::Protocol("a fetch response was truncated".to_owned()))?;

        match unexpected_batch {
            None => Ok(()),
            Some((partition, offset)) => Err(BenchError::Protocol(format!(
                "partition {partition}: the batch at offset {offset} is not the one expected next"
            ))),
        }
    }
}

impl Load for EndToEnd {
    fn next_send_time(&self) -> Option<u64> {
        self.producers.next_send_time()
    }

    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if !self.has_started {
            self.has_started = true;
            for consumer in 0..self.consumers.len() {
                self.send_fetch(consumer, now, context);
            }
        }
        self.producers.tick(now, context)
    }

    /// Handles a Produce or a Fetch response. The producers' connections come first, and those of
    /// the consumers follow. A consumer fetches again, unless the run is stopping and it has
    /// everything.
    fn on_response(
        &mut self,
        request: InFlight,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let Some(consumer_index) = request.connection.checked_sub(self.producer_count) else {
            let mut misplaced_batch = None;
            let first_offsets = &self.first_offsets;
            let acked = &mut self.acked_batches;
            let records = self.records_per_batch;
            let check_offset = |batch: &PartitionResult| {
                let index = batch.partition as usize;
                if let (Some(first), Some(acked)) = (first_offsets.get(index), acked.get_mut(index))
                {
                    if batch.base_offset != first + *acked * records {
                        misplaced_batch = Some((index, batch.base_offset));
                    }
                    *acked += 1;
                }
            };

            self.producers
                .on_produce_response(request, body, now, context, check_offset)?;
            return match misplaced_batch {
                None => Ok(()),
                Some((partition, offset)) => Err(BenchError::Protocol(format!(
                    "partition {partition}: offset {offset} is out of order; is there another writer?"
                ))),
            };
        };

        context.stats.record_other_request();
        self.on_fetch_response(consumer_index, body, now, context)?;
        let caught_up = self
            .consumers
            .get(consumer_index)
            .is_some_and(|consumer| self.is_caught_up(consumer));
        if !(context.stopping && caught_up && self.producers.outstanding() == 0) {
            self.send_fetch(consumer_index, now, context);
        }
        Ok(())
    }

    fn is_done(&self, context: &Context) -> bool {
        context.in_flight == 0
            && self
                .consumers
                .iter()
                .all(|consumer| self.is_caught_up(consumer))
    }
}
