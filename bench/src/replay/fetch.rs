//! Reading the records of a topic repeatedly.

use std::collections::VecDeque;

use super::fetched::{batches, partitions};
use super::link::Sent;
use super::schedule::Schedule;
use super::{Context, Load};
use crate::BenchError;
use crate::frames::{FetchFrame, FetchLimits};
use crate::leaders::Leaders;
use crate::workload::{Arrivals, Workload};

pub(super) struct Fetch {
    begun: bool,
    /// The times at which requests may be sent, if there is a maximum rate.
    schedule: Option<Schedule>,
    /// Readers that are waiting for their turn in the schedule.
    waiting: VecDeque<usize>,
    /// `window` readers for each connection, starting with those of connection 0.
    readers: Vec<Reader>,
    window: usize,
}

/// Reads one partition, one request at a time.
#[derive(Debug)]
struct Reader {
    frame: FetchFrame,
    partition: u32,
    offset: i64,
}

impl Fetch {
    pub(super) fn new(
        workload: &Workload,
        (window, response_bytes, rate_max): (u32, u32, Option<f64>),
        starts: &[i64],
        leaders: &Leaders,
    ) -> Result<Self, BenchError> {
        let bytes = i32::try_from(response_bytes).unwrap_or(i32::MAX);
        let limits = FetchLimits { max_wait_ms: 500, max_bytes: bytes, partition_max_bytes: bytes };
        let mut readers = Vec::new();
        let connections = workload.connections as usize;
        let window = window as usize;

        for number in 0..connections * window {
            let led = leaders.share(number / window, connections).partitions;
            let partition = led.get(number % led.len().max(1)).copied().unwrap_or(0);
            readers.push(Reader {
                frame: FetchFrame::new(&workload.topic, &[partition], limits)?,
                partition,
                offset: starts.get(partition as usize).copied().unwrap_or(0),
            });
        }

        let schedule = rate_max.and_then(|rate| Schedule::new(Arrivals::Constant { rate }));
        let waiting = VecDeque::new();
        Ok(Fetch { begun: false, schedule, waiting, readers, window })
    }

    /// Sends the next request of a reader, immediately or when the schedule allows it.
    fn go_on(&mut self, number: usize, now: u64, context: &mut Context) {
        match self.schedule {
            None => self.send(number, now, context),
            Some(_) => self.waiting.push_back(number),
        }
    }

    fn send(&mut self, number: usize, now: u64, context: &mut Context) {
        if let Some(reader) = self.readers.get_mut(number) {
            reader.frame.set_offset(0, reader.offset);
            let sent = Sent {
                link: number / self.window,
                intended: now,
                tag: u32::try_from(number).unwrap_or(0),
            };
            context.send(sent, reader.frame.frame());
        }
    }
}

impl Load for Fetch {
    fn due(&self) -> Option<u64> {
        let schedule = self.schedule.as_ref().filter(|_| !self.waiting.is_empty());
        schedule.map(Schedule::next)
    }

    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if !self.begun {
            self.begun = true;
            for number in 0..self.readers.len() {
                self.go_on(number, now, context);
            }
        }
        while let (Some(schedule), Some(number)) = (&mut self.schedule, self.waiting.front()) {
            if context.stopping || schedule.take(now).is_none() {
                break;
            }
            if schedule.next() < now {
                // The responses were slower than the rate. Do not catch up.
                schedule.restart(now);
            }
            let number = *number;
            self.waiting.pop_front();
            self.send(number, now, context);
        }
        Ok(())
    }

    fn reply(
        &mut self,
        sent: Sent,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        context.tally.request(sent.intended, now);
        let number = sent.tag as usize;
        let Some(reader) = self.readers.get_mut(number) else { return Ok(()) };
        let mut stuck = None;
        partitions(body, |found| {
            if found.error_code != 0 {
                context.tally.error(found.error_code);
                return;
            }

            let before = reader.offset;
            for batch in batches(found.records) {
                let records = u64::try_from(batch.next_offset - batch.base_offset).unwrap_or(0);
                context.tally.read(records, batch.bytes);
                reader.offset = batch.next_offset;
            }

            if reader.offset >= found.high_watermark {
                reader.offset = found.log_start;
            } else if reader.offset == before {
                stuck = Some(before);
            }

            if found.high_watermark <= found.log_start {
                stuck = Some(found.log_start);
            }
        })
        .ok_or_else(|| BenchError::Protocol("a fetch response was truncated".to_owned()))?;

        if let Some(offset) = stuck {
            return Err(BenchError::Protocol(format!(
                "there is nothing to read in partition {} at offset {offset}",
                reader.partition
            )));
        }

        if !context.stopping {
            self.go_on(number, now, context);
        }
        Ok(())
    }
}
