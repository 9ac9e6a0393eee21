//! Reading the records of a topic repeatedly.

use std::collections::VecDeque;

use super::connection::InFlight;
use super::fetched::{batches, for_each_partition};
use super::schedule::Schedule;
use super::{Context, Load};
use crate::BenchError;
use crate::frames::{FetchFrame, FetchLimits};
use crate::leaders::Leaders;
use crate::workload::{Arrivals, Workload};

pub(super) struct Fetch {
    has_started: bool,
    /// The times at which requests may be sent, if there is a maximum rate.
    schedule: Option<Schedule>,
    /// Readers that are waiting for their turn in the schedule.
    waiting: VecDeque<usize>,
    /// `window` readers for each connection, starting with those of connection 0.
    readers: Vec<PartitionReader>,
    window: usize,
}

/// Reads one partition, one request at a time.
#[derive(Debug)]
struct PartitionReader {
    frame: FetchFrame,
    partition: u32,
    offset: i64,
}

impl Fetch {
    /// Builds `window` readers for each connection, each for one partition that the connection's
    /// node leads. They start at `log_starts`.
    pub(super) fn new(
        workload: &Workload,
        window: u32,
        response_bytes: u32,
        rate_max: Option<f64>,
        log_starts: &[i64],
        leaders: &Leaders,
    ) -> Result<Self, BenchError> {
        let max_bytes = i32::try_from(response_bytes).unwrap_or(i32::MAX);
        let limits = FetchLimits {
            max_wait_ms: 500,
            max_bytes,
            partition_max_bytes: max_bytes,
        };
        let mut readers = Vec::new();
        let connections = workload.connections as usize;
        let window = window as usize;

        for reader_index in 0..connections * window {
            let leader_partitions = leaders
                .assignment_of(reader_index / window, connections)
                .partitions;
            let partition = leader_partitions
                .get(reader_index % leader_partitions.len().max(1))
                .copied()
                .unwrap_or(0);
            readers.push(PartitionReader {
                frame: FetchFrame::new(&workload.topic, &[partition], limits)?,
                partition,
                offset: log_starts.get(partition as usize).copied().unwrap_or(0),
            });
        }

        let schedule = rate_max.and_then(|rate| Schedule::new(Arrivals::Constant { rate }));
        let waiting = VecDeque::new();
        Ok(Fetch {
            has_started: false,
            schedule,
            waiting,
            readers,
            window,
        })
    }

    /// Sends the next request of a reader, immediately or when the schedule allows it.
    fn send_or_queue(&mut self, reader_index: usize, now: u64, context: &mut Context) {
        match self.schedule {
            None => self.send(reader_index, now, context),
            Some(_) => self.waiting.push_back(reader_index),
        }
    }

    fn send(&mut self, reader_index: usize, now: u64, context: &mut Context) {
        if let Some(reader) = self.readers.get_mut(reader_index) {
            reader.frame.set_offset(0, reader.offset);
            let request = InFlight {
                connection: reader_index / self.window,
                intended_at: now,
                tag: u32::try_from(reader_index).unwrap_or(0),
            };
            context.send(request, reader.frame.frame());
        }
    }
}

impl Load for Fetch {
    fn next_send_time(&self) -> Option<u64> {
        let schedule = self.schedule.as_ref().filter(|_| !self.waiting.is_empty());
        schedule.map(Schedule::next)
    }

    /// Starts all readers on the first call. With a rate limit, sends the fetches of waiting
    /// readers as the schedule allows.
    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if !self.has_started {
            self.has_started = true;
            for reader_index in 0..self.readers.len() {
                self.send_or_queue(reader_index, now, context);
            }
        }
        while let (Some(schedule), Some(reader_index)) = (&mut self.schedule, self.waiting.front())
        {
            if context.stopping || schedule.pop_due(now).is_none() {
                break;
            }
            if schedule.next() < now {
                // The responses were slower than the rate. Do not catch up.
                schedule.restart(now);
            }
            let reader_index = *reader_index;
            self.waiting.pop_front();
            self.send(reader_index, now, context);
        }
        Ok(())
    }

    /// Counts the batches of a Fetch response, and lets its reader fetch on. At the high watermark,
    /// the reader starts again from the log's start. Fails if the partition is empty or the reader
    /// makes no progress.
    fn on_response(
        &mut self,
        request: InFlight,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        context.stats.record_request(request.intended_at, now);
        let reader_index = request.tag as usize;
        let Some(reader) = self.readers.get_mut(reader_index) else {
            return Ok(());
        };
        let mut stuck_offset = None;
        for_each_partition(body, |fetched| {
            if fetched.error_code != 0 {
                context.stats.record_error(fetched.error_code);
                return;
            }

            let previous_offset = reader.offset;
            for batch in batches(fetched.records) {
                let records = u64::try_from(batch.next_offset - batch.base_offset).unwrap_or(0);
                context.stats.record_batch(records, batch.bytes);
                reader.offset = batch.next_offset;
            }

            if reader.offset >= fetched.high_watermark {
                reader.offset = fetched.log_start;
            } else if reader.offset == previous_offset {
                stuck_offset = Some(previous_offset);
            }

            if fetched.high_watermark <= fetched.log_start {
                stuck_offset = Some(fetched.log_start);
            }
        })
        .ok_or_else(|| BenchError::Protocol("a fetch response was truncated".to_owned()))?;

        if let Some(offset) = stuck_offset {
            return Err(BenchError::Protocol(format!(
                "there is nothing to read in partition {} at offset {offset}",
                reader.partition
            )));
        }

        if !context.stopping {
            self.send_or_queue(reader_index, now, context);
        }
        Ok(())
    }
}
