//! Producers with consumers that follow the tail. Measures the time from the intended send to the
//! arrival of the batch.
//!
//! The payload contains no send time. Every partition has only one writer, whose requests are
//! appended in order, so the n-th request to a partition is the batch at offset `first + n *
//! records`. A list of intended starts per partition is therefore enough. The responses are checked
//! against it.

use super::fetched::{batches, partitions};
use super::link::Sent;
use super::produce::{Acked, Produce};
use super::{Context, Load};
use crate::BenchError;
use crate::frames::{FetchFrame, FetchLimits};
use crate::leaders::Leaders;
use crate::workload::Workload;

pub(super) struct EndToEnd {
    producers: Produce,
    producer_count: usize,
    begun: bool,
    records: i64,
    /// The high watermarks before the first request.
    firsts: Vec<i64>,
    consumers: Vec<Consumer>,
    /// The number of acknowledged batches per partition.
    acked: Vec<i64>,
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
    pub(super) fn new(
        workload: &Workload,
        consumers: u32,
        firsts: &[i64],
        leaders: &Leaders,
    ) -> Result<Self, BenchError> {
        // The defaults of a consumer: 1 MiB per partition and 50 MiB in total.
        let limits =
            FetchLimits { max_wait_ms: 500, max_bytes: 50 << 20, partition_max_bytes: 1 << 20 };
        let connections = leaders.count() * consumers as usize;
        let consumer = |connection| {
            let partitions = leaders.share(connection, connections).partitions.to_vec();
            let mut frame = FetchFrame::new(&workload.topic, &partitions, limits)?;
            let first = |partition: &u32| firsts.get(*partition as usize).copied().unwrap_or(0);
            let offsets: Vec<i64> = partitions.iter().map(first).collect();
            for (index, offset) in offsets.iter().enumerate() {
                frame.set_offset(index, *offset);
            }
            Ok(Consumer { frame, partitions, offsets })
        };

        Ok(EndToEnd {
            producers: Produce::new(workload, leaders)?.noting_starts(workload.partitions),
            producer_count: workload.connections as usize,
            begun: false,
            records: i64::from(workload.batch.records),
            firsts: firsts.to_vec(),
            consumers: (0..connections).map(consumer).collect::<Result<_, BenchError>>()?,
            acked: vec![0; workload.partitions as usize],
        })
    }

    fn ask(&self, consumer: usize, now: u64, context: &mut Context) {
        if let Some(found) = self.consumers.get(consumer) {
            let sent = Sent { link: self.producer_count + consumer, intended: now, tag: 0 };
            context.send(sent, found.frame.frame());
        }
    }

    /// Whether a consumer has received everything that was acknowledged.
    fn is_there(&self, consumer: &Consumer) -> bool {
        consumer.partitions.iter().zip(&consumer.offsets).all(|(partition, offset)| {
            let at = *partition as usize;
            let first = self.firsts.get(at);
            let acked = self.acked.get(at);
            offset - first.unwrap_or(&0) >= acked.unwrap_or(&0) * self.records
        })
    }

    fn consumed(
        &mut self,
        number: usize,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let Some(consumer) = self.consumers.get_mut(number) else { return Ok(()) };
        let mut unknown = None;
        partitions(body, |found| {
            if found.error_code != 0 {
                context.tally.error(found.error_code);
                return;
            }

            let at = found.index as usize;
            let Ok(place) = consumer.partitions.binary_search(&found.index) else { return };
            let Some(offset) = consumer.offsets.get_mut(place) else { return };
            let first = self.firsts.get(at).copied().unwrap_or(0);
            for batch in batches(found.records) {
                // A fetch from the middle of a batch returns the whole batch.
                if batch.base_offset < *offset {
                    continue;
                }

                let number = usize::try_from((batch.base_offset - first) / self.records).ok();
                match number.and_then(|number| self.producers.start_of(at, number)) {
                    Some(start) if batch.base_offset == *offset => {
                        context.tally.consumed(start, now, batch.bytes);
                    }
                    _ => unknown = Some((at, batch.base_offset)),
                }
                *offset = batch.next_offset;
            }
            consumer.frame.set_offset(place, *offset);
        })
        .ok_or_else(|| BenchError::Protocol("a fetch response was truncated".to_owned()))?;

        match unknown {
            None => Ok(()),
            Some((partition, offset)) => Err(BenchError::Protocol(format!(
                "partition {partition}: the batch at offset {offset} is not the one expected next"
            ))),
        }
    }
}

impl Load for EndToEnd {
    fn due(&self) -> Option<u64> {
        self.producers.due()
    }

    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if !self.begun {
            self.begun = true;
            for consumer in 0..self.consumers.len() {
                self.ask(consumer, now, context);
            }
        }
        self.producers.tick(now, context)
    }

    fn reply(
        &mut self,
        sent: Sent,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        let Some(number) = sent.link.checked_sub(self.producer_count) else {
            let mut wrong = None;
            let firsts = &self.firsts;
            let acked = &mut self.acked;
            let records = self.records;
            let each = |batch: &Acked| {
                let at = batch.partition as usize;
                if let (Some(first), Some(acked)) = (firsts.get(at), acked.get_mut(at)) {
                    if batch.base_offset != first + *acked * records {
                        wrong = Some((at, batch.base_offset));
                    }
                    *acked += 1;
                }
            };

            self.producers.answered(sent, body, now, context, each)?;
            return match wrong {
                None => Ok(()),
                Some((partition, offset)) => Err(BenchError::Protocol(format!(
                    "partition {partition}: offset {offset} is out of order; is there another writer?"
                ))),
            };
        };

        context.tally.other_request();
        self.consumed(number, body, now, context)?;
        let caught_up = self.consumers.get(number).is_some_and(|consumer| self.is_there(consumer));
        if !(context.stopping && caught_up && self.producers.outstanding() == 0) {
            self.ask(number, now, context);
        }
        Ok(())
    }

    fn is_done(&self, context: &Context) -> bool {
        context.in_flight == 0 && self.consumers.iter().all(|consumer| self.is_there(consumer))
    }
}
