//! Producing, in a closed window or according to a schedule.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::link::Sent;
use super::schedule::Schedule;
use super::{Context, Load};
use crate::BenchError;
use crate::cursor::Cursor;
use crate::frames::{self, Frame};
use crate::leaders::{Leaders, Share};
use crate::workload::{Arrivals, Mode, Workload};

pub(super) struct Produce {
    schedule: Option<Schedule>,
    /// Requests in flight per connection, in a closed window.
    window: u32,
    begun: bool,
    /// The frames of each connection, and which one is next.
    lanes: Vec<Lane>,
    next_lane: usize,
    records: u64,
    bytes: u64,
    /// The intended starts of all batches per partition, if requested.
    starts: Option<Vec<Vec<u64>>>,
    outstanding: u64,
    lists_answers: bool,
}

#[derive(Debug)]
struct Lane {
    frames: Vec<Frame>,
    /// The first partition of each frame.
    partitions: Vec<u32>,
    next: usize,
}

impl Produce {
    pub(super) fn new(workload: &Workload, leaders: &Leaders) -> Result<Self, BenchError> {
        let (arrivals, per_request) = match workload.mode {
            Mode::Produce { arrivals, partitions_per_request } => {
                (arrivals, partitions_per_request)
            }
            Mode::EndToEnd { arrivals, .. } => (arrivals, 1),
            Mode::Fetch { .. } | Mode::Idle | Mode::Groups { .. } => {
                return Err(BenchError::Workload("this mode does not produce".to_owned()));
            }
        };

        let batch = frames::batch(workload.batch, workload.seed)?;
        let shared = Rc::from(&batch[..]);
        let mut built: BTreeMap<Vec<u32>, Frame> = BTreeMap::new();
        let mut lanes = Vec::new();
        let connections = workload.connections as usize;

        for connection in 0..connections {
            let mut lane = Lane { frames: Vec::new(), partitions: Vec::new(), next: 0 };
            for set in partition_sets(leaders.share(connection, connections), per_request) {
                lane.partitions.extend(set.first());
                let frame = match built.get(&set) {
                    Some(frame) => frame.clone(),
                    None => {
                        let frame =
                            frames::produce(&workload.topic, workload.acks, &set, &batch, &shared)?;
                        built.entry(set).or_insert(frame).clone()
                    }
                };
                lane.frames.push(frame);
            }
            lanes.push(lane);
        }

        Ok(Produce {
            schedule: Schedule::new(arrivals),
            window: match arrivals {
                Arrivals::Closed { window } => window,
                Arrivals::Constant { .. } => 0,
            },
            begun: false,
            lanes,
            next_lane: 0,
            records: u64::from(workload.batch.records),
            bytes: batch.len() as u64,
            starts: None,
            outstanding: 0,
            lists_answers: workload.lists_answers,
        })
    }

    /// Records the intended start of every batch. Only for requests with a single partition.
    pub(super) fn noting_starts(mut self, partitions: u32) -> Self {
        self.starts = Some(vec![Vec::new(); partitions as usize]);
        self
    }

    /// The intended start of the batch with this number in a partition, counting from 0.
    pub(super) fn start_of(&self, partition: usize, number: usize) -> Option<u64> {
        self.starts.as_ref()?.get(partition)?.get(number).copied()
    }

    /// Requests without a response.
    pub(super) fn outstanding(&self) -> u64 {
        self.outstanding
    }

    fn send(&mut self, link: usize, intended: u64, context: &mut Context) {
        let Some(lane) = self.lanes.get_mut(link) else { return };
        if let Some(frame) = lane.frames.get(lane.next) {
            context.send(Sent { link, intended, tag: 0 }, frame.clone());
            self.outstanding += 1;
        }

        if let Some(starts) = &mut self.starts
            && let Some(partition) = lane.partitions.get(lane.next)
            && let Some(starts) = starts.get_mut(*partition as usize)
        {
            starts.push(intended);
        }
        lane.next = (lane.next + 1) % lane.frames.len().max(1);
    }

    /// Handles a response, calls `each` for every acknowledged batch, and sends the next request of
    /// a closed window.
    pub(super) fn answered(
        &mut self,
        sent: Sent,
        body: &[u8],
        now: u64,
        context: &mut Context,
        each: impl FnMut(&Acked),
    ) -> Result<(), BenchError> {
        self.outstanding -= 1;
        context.tally.request(sent.intended, now);
        self.count(body, (sent.intended, now), context, each)
            .ok_or_else(|| BenchError::Protocol("a produce response was truncated".to_owned()))?;
        if self.schedule.is_none() && !context.stopping {
            self.send(sent.link, now, context);
        }
        Ok(())
    }

    /// Counts the batches in a response, or their errors.
    fn count(
        &self,
        body: &[u8],
        times: (u64, u64),
        context: &mut Context,
        mut each: impl FnMut(&Acked),
    ) -> Option<()> {
        let mut body = Cursor::new(body);
        for _ in 0..body.count()? {
            body.text()?;
            for _ in 0..body.count()? {
                let acked = acked_batch(&mut body)?;
                if acked.error_code == 0 {
                    context.tally.acked(acked.partition, self.records, self.bytes);
                    if self.lists_answers {
                        context.tally.list(acked.partition, acked.base_offset, times);
                    }
                    each(&acked);
                } else {
                    context.tally.error(acked.error_code);
                }
            }
        }
        Some(())
    }
}

/// The result for one batch in a produce response.
pub(super) struct Acked {
    pub(super) partition: u32,
    pub(super) error_code: i16,
    pub(super) base_offset: i64,
}

fn acked_batch(body: &mut Cursor<'_>) -> Option<Acked> {
    let partition = body.int32()?;
    let error_code = body.int16()?;
    let base_offset = body.int64()?;
    let _append_time = body.int64()?;
    let _log_start = body.int64()?;
    for _ in 0..body.count()? {
        let _index = body.int32()?;
        let _message = body.text()?;
    }

    let _message = body.text()?;
    // A broker that returns no offset has not appended the batch.
    let error_code = if error_code == 0 && base_offset < 0 { -1 } else { error_code };
    Some(Acked { partition: u32::try_from(partition).ok()?, error_code, base_offset })
}

impl Load for Produce {
    fn due(&self) -> Option<u64> {
        self.schedule.as_ref().map(Schedule::next)
    }

    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if context.stopping {
            return Ok(());
        }

        let first = !std::mem::replace(&mut self.begun, true);
        if let Some(mut schedule) = self.schedule.take() {
            if first {
                schedule.restart(now);
            }
            while let Some(due) = schedule.take(now) {
                context.tally.lag(now - due);
                let link = self.next_lane;
                self.next_lane = (link + 1) % self.lanes.len();
                self.send(link, due, context);
            }
            self.schedule = Some(schedule);
        } else if first {
            for link in 0..self.lanes.len() {
                for _ in 0..self.window {
                    self.send(link, now, context);
                }
            }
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
        self.answered(sent, body, now, context, |_| {})
    }
}

/// Returns the partitions of each request of a connection, in order.
fn partition_sets(share: Share<'_>, per_request: u32) -> Vec<Vec<u32>> {
    let Share { partitions, rank, ranks } = share;
    let count = partitions.len().max(1);
    if per_request == 1 && rank < count {
        return partitions.iter().skip(rank).step_by(ranks).map(|one| vec![*one]).collect();
    }

    // A node may lead fewer partitions than a request has.
    let per_request = count.min(per_request as usize);
    let sets = if per_request == 1 { 1 } else { count.div_ceil(per_request) };
    (0..sets)
        .map(|set| {
            let first = (rank + set) * per_request % count;
            partitions.iter().copied().cycle().skip(first).take(per_request).collect()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_are_divided_among_connections() {
        let all: Vec<u32> = (0..16).collect();
        let of = |partitions, rank, ranks, per_request| {
            partition_sets(Share { partitions, rank, ranks }, per_request)
        };
        assert_eq!(of(&all, 1, 4, 1), [[1], [5], [9], [13]]);
        assert_eq!(of(&all, 17, 100, 1), [[1]]);
        assert_eq!(of(&all[..8], 1, 2, 4), [[4, 5, 6, 7], [0, 1, 2, 3]]);

        let whole = of(&all, 3, 4, 16);
        assert_eq!(whole.len(), 1);
        assert_eq!(whole[0].len(), 16);

        // A node that leads some of the partitions.
        assert_eq!(of(&[2, 5, 8], 1, 2, 1), [[5]]);
        assert_eq!(of(&[2, 5, 8], 0, 1, 16), [[2, 5, 8]]);
    }
}
