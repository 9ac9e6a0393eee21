//! The counters of a run. Some count only between the marks, others from the first request on.

use std::collections::BTreeMap;

use crate::histogram::Histogram;
use crate::{AckedBatch, clock};

/// The counters of a run. Totals cover the measured time; errors and acknowledged records cover the
/// whole run.
#[derive(Debug)]
pub(super) struct RunStats {
    counting: bool,
    /// Latency is counted for intended starts in this range; `to` is exclusive.
    from: u64,
    to: u64,
    pub(super) requests: u64,
    pub(super) other_requests: u64,
    pub(super) batches: u64,
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) fetched_bytes: u64,
    /// One histogram per second of the measured time, by the intended start of the requests.
    pub(super) latency: Vec<Histogram>,
    /// One histogram of end-to-end latency per second. Empty without consumers.
    pub(super) end_to_end: Vec<Histogram>,
    pub(super) lag_max: u64,
    pub(super) errors: BTreeMap<i16, u64>,
    /// The acknowledged records per partition.
    pub(super) acked_records: Vec<u64>,
    pub(super) acked_batches: Vec<AckedBatch>,
}

impl RunStats {
    pub(super) fn new(partitions: u32) -> Self {
        RunStats {
            counting: false,
            from: u64::MAX,
            to: 0,
            requests: 0,
            other_requests: 0,
            batches: 0,
            records: 0,
            bytes: 0,
            fetched_bytes: 0,
            latency: Vec::new(),
            end_to_end: Vec::new(),
            lag_max: 0,
            errors: BTreeMap::new(),
            acked_records: vec![0; partitions as usize],
            acked_batches: Vec::new(),
        }
    }

    pub(super) fn start_measuring(&mut self, from: u64, to: u64) {
        self.counting = true;
        self.from = from;
        self.to = to;
    }

    pub(super) fn stop_measuring(&mut self) {
        self.counting = false;
    }

    /// Counts an answered request.
    pub(super) fn record_request(&mut self, intended_at: u64, now: u64) {
        self.requests += u64::from(self.counting);
        if let Some(second) = self.second_of(intended_at) {
            record_in_second(&mut self.latency, second, now.saturating_sub(intended_at));
        }
    }

    /// Counts an answered request that is not part of the measured load.
    pub(super) fn record_other_request(&mut self) {
        self.other_requests += u64::from(self.counting);
    }

    /// Counts an acknowledged batch.
    pub(super) fn record_ack(&mut self, partition: u32, records: u64, bytes: u64) {
        if let Some(acked) = self.acked_records.get_mut(partition as usize) {
            *acked += records;
        }
        self.record_batch(records, bytes);
    }

    /// Lists the first offset of an acknowledged batch, with the start and the end of its request.
    pub(super) fn list_ack(&mut self, partition: u32, offset: i64, (intended_at, now): (u64, u64)) {
        if self.second_of(intended_at).is_some() {
            let sent_us = clock::to_wall_us(intended_at);
            let answered_us = clock::to_wall_us(now);
            self.acked_batches.push(AckedBatch {
                partition,
                offset,
                sent_us,
                answered_us,
            });
        }
    }

    /// Counts a batch that was read.
    pub(super) fn record_batch(&mut self, records: u64, bytes: u64) {
        if self.counting {
            self.batches += 1;
            self.records += records;
            self.bytes += bytes;
        }
    }

    /// Counts a batch that arrived at a consumer in an end-to-end run, with its intended send time.
    pub(super) fn record_delivery(&mut self, intended_at: u64, now: u64, bytes: u64) {
        if self.counting {
            self.fetched_bytes += bytes;
        }
        if let Some(second) = self.second_of(intended_at) {
            record_in_second(
                &mut self.end_to_end,
                second,
                now.saturating_sub(intended_at),
            );
        }
    }

    /// The second of the measured time in which a request was due.
    fn second_of(&self, intended_at: u64) -> Option<usize> {
        let is_counted = (self.from..self.to).contains(&intended_at);
        is_counted.then(|| ((intended_at - self.from) / 1_000_000_000) as usize)
    }

    /// Records that a request was sent late.
    pub(super) fn record_send_lag(&mut self, nanos: u64) {
        if self.counting {
            self.lag_max = self.lag_max.max(nanos);
        }
    }

    /// Counts a response with an error code.
    pub(super) fn record_error(&mut self, code: i16) {
        *self.errors.entry(code).or_insert(0) += 1;
    }
}

fn record_in_second(seconds: &mut Vec<Histogram>, second: usize, nanos: u64) {
    if seconds.len() <= second {
        seconds.resize_with(second + 1, Histogram::default);
    }
    if let Some(histogram) = seconds.get_mut(second) {
        histogram.record(nanos);
    }
}
