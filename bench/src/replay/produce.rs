//! Producing, in a closed window or according to a schedule.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::connection::InFlight;
use super::schedule::Schedule;
use super::{Context, Load};
use crate::BenchError;
use crate::cursor::Cursor;
use crate::frames::{self, Frame};
use crate::leaders::{ConnectionAssignment, Leaders};
use crate::workload::{Arrivals, Mode, Workload};

pub(super) struct Produce {
    schedule: Option<Schedule>,
    /// Requests in flight per connection, in a closed window.
    window: u32,
    has_started: bool,
    /// The frames of each connection, and which one is next.
    rotations: Vec<FrameRotation>,
    next_connection: usize,
    records_per_batch: u64,
    batch_bytes: u64,
    /// The intended starts of all batches per partition, if requested.
    intended_times: Option<Vec<Vec<u64>>>,
    outstanding: u64,
    lists_acks: bool,
}

#[derive(Debug)]
struct FrameRotation {
    frames: Vec<Frame>,
    /// The first partition of each frame.
    partitions: Vec<u32>,
    next: usize,
}

impl Produce {
    /// Encodes all Produce requests of a workload in advance. Each connection rotates through the
    /// frames for its partitions, and equal frames are shared.
    pub(super) fn new(workload: &Workload, leaders: &Leaders) -> Result<Self, BenchError> {
        let (arrivals, per_request) = match workload.mode {
            Mode::Produce {
                arrivals,
                partitions_per_request,
            } => (arrivals, partitions_per_request),
            Mode::EndToEnd { arrivals, .. } => (arrivals, 1),
            Mode::Fetch { .. } | Mode::Idle | Mode::Groups { .. } => {
                return Err(BenchError::Workload(
                    "this mode does not produce".to_owned(),
                ));
            }
        };

        let batch = frames::build_batch(workload.batch, workload.seed)?;
        let shared_batch = Rc::from(&batch[..]);
        let mut frame_cache: BTreeMap<Vec<u32>, Frame> = BTreeMap::new();
        let mut rotations = Vec::new();
        let connections = workload.connections as usize;

        for connection in 0..connections {
            let mut rotation = FrameRotation {
                frames: Vec::new(),
                partitions: Vec::new(),
                next: 0,
            };
            for partition_set in
                partition_sets(leaders.assignment_of(connection, connections), per_request)
            {
                rotation.partitions.extend(partition_set.first());
                let frame = match frame_cache.get(&partition_set) {
                    Some(frame) => frame.clone(),
                    None => {
                        let frame = frames::build_produce_frame(
                            &workload.topic,
                            workload.acks,
                            &partition_set,
                            &batch,
                            &shared_batch,
                        )?;
                        frame_cache.entry(partition_set).or_insert(frame).clone()
                    }
                };
                rotation.frames.push(frame);
            }
            rotations.push(rotation);
        }

        Ok(Produce {
            schedule: Schedule::new(arrivals),
            window: match arrivals {
                Arrivals::Closed { window } => window,
                Arrivals::Constant { .. } => 0,
            },
            has_started: false,
            rotations,
            next_connection: 0,
            records_per_batch: u64::from(workload.batch.records),
            batch_bytes: batch.len() as u64,
            intended_times: None,
            outstanding: 0,
            lists_acks: workload.lists_answers,
        })
    }

    /// Records the intended start of every batch. Only for requests with a single partition.
    pub(super) fn with_send_times(mut self, partitions: u32) -> Self {
        self.intended_times = Some(vec![Vec::new(); partitions as usize]);
        self
    }

    /// When the batch with this index in a partition was due to be sent.
    pub(super) fn intended_time_of(&self, partition: usize, batch_index: usize) -> Option<u64> {
        self.intended_times
            .as_ref()?
            .get(partition)?
            .get(batch_index)
            .copied()
    }

    /// Requests without a response.
    pub(super) fn outstanding(&self) -> u64 {
        self.outstanding
    }

    /// Sends a connection's next Produce request. Remembers when it was due, if end-to-end latency
    /// is measured.
    fn send(&mut self, connection: usize, intended_at: u64, context: &mut Context) {
        let Some(rotation) = self.rotations.get_mut(connection) else {
            return;
        };
        if let Some(frame) = rotation.frames.get(rotation.next) {
            context.send(
                InFlight {
                    connection,
                    intended_at,
                    tag: 0,
                },
                frame.clone(),
            );
            self.outstanding += 1;
        }

        if let Some(intended_times) = &mut self.intended_times
            && let Some(partition) = rotation.partitions.get(rotation.next)
            && let Some(intended_times) = intended_times.get_mut(*partition as usize)
        {
            intended_times.push(intended_at);
        }
        rotation.next = (rotation.next + 1) % rotation.frames.len().max(1);
    }

    /// Handles a Produce response, and calls `on_ack` for every acknowledged batch. Without a fixed
    /// rate, each response triggers the connection's next request.
    pub(super) fn on_produce_response(
        &mut self,
        request: InFlight,
        body: &[u8],
        now: u64,
        context: &mut Context,
        on_ack: impl FnMut(&PartitionResult),
    ) -> Result<(), BenchError> {
        self.outstanding -= 1;
        context.stats.record_request(request.intended_at, now);
        self.count_acks(body, (request.intended_at, now), context, on_ack)
            .ok_or_else(|| BenchError::Protocol("a produce response was truncated".to_owned()))?;
        if self.schedule.is_none() && !context.stopping {
            self.send(request.connection, now, context);
        }
        Ok(())
    }

    /// Counts the acknowledged batches of a Produce response, and its errors. `times` has when the
    /// request was due and when the response arrived. `None` if the response is truncated.
    fn count_acks(
        &self,
        body: &[u8],
        times: (u64, u64),
        context: &mut Context,
        mut on_ack: impl FnMut(&PartitionResult),
    ) -> Option<()> {
        let mut body = Cursor::new(body);
        for _ in 0..body.length()? {
            body.string()?;
            for _ in 0..body.length()? {
                let acked = read_partition_result(&mut body)?;
                if acked.error_code == 0 {
                    context.stats.record_ack(
                        acked.partition,
                        self.records_per_batch,
                        self.batch_bytes,
                    );
                    if self.lists_acks {
                        context
                            .stats
                            .list_ack(acked.partition, acked.base_offset, times);
                    }
                    on_ack(&acked);
                } else {
                    context.stats.record_error(acked.error_code);
                }
            }
        }
        Some(())
    }
}

/// The result for one batch in a produce response.
pub(super) struct PartitionResult {
    pub(super) partition: u32,
    pub(super) error_code: i16,
    pub(super) base_offset: i64,
}

/// Reads one partition's result from a Produce response of version 8. `None` if it is truncated.
fn read_partition_result(body: &mut Cursor<'_>) -> Option<PartitionResult> {
    let partition = body.int32()?;
    let error_code = body.int16()?;
    let base_offset = body.int64()?;
    let _append_time = body.int64()?;
    let _log_start = body.int64()?;
    for _ in 0..body.length()? {
        let _index = body.int32()?;
        let _message = body.string()?;
    }

    let _message = body.string()?;
    // A broker that returns no offset has not appended the batch.
    let error_code = if error_code == 0 && base_offset < 0 {
        -1
    } else {
        error_code
    };
    Some(PartitionResult {
        partition: u32::try_from(partition).ok()?,
        error_code,
        base_offset,
    })
}

impl Load for Produce {
    fn next_send_time(&self) -> Option<u64> {
        self.schedule.as_ref().map(Schedule::next)
    }

    /// At a fixed rate, sends the requests that are due, round-robin over the connections.
    /// Otherwise only fills each connection's window of in-flight requests, on the first call.
    fn tick(&mut self, now: u64, context: &mut Context) -> Result<(), BenchError> {
        if context.stopping {
            return Ok(());
        }

        let is_first_tick = !std::mem::replace(&mut self.has_started, true);
        if let Some(mut schedule) = self.schedule.take() {
            if is_first_tick {
                schedule.restart(now);
            }
            while let Some(due) = schedule.pop_due(now) {
                context.stats.record_send_lag(now - due);
                let connection = self.next_connection;
                self.next_connection = (connection + 1) % self.rotations.len();
                self.send(connection, due, context);
            }
            self.schedule = Some(schedule);
        } else if is_first_tick {
            for connection in 0..self.rotations.len() {
                for _ in 0..self.window {
                    self.send(connection, now, context);
                }
            }
        }
        Ok(())
    }

    fn on_response(
        &mut self,
        request: InFlight,
        body: &[u8],
        now: u64,
        context: &mut Context,
    ) -> Result<(), BenchError> {
        self.on_produce_response(request, body, now, context, |_| {})
    }
}

/// Divides a leader's partitions into the sets that one connection's requests write to, with
/// `per_request` partitions in each. With one partition per request, connections get disjoint
/// partitions if there are enough.
fn partition_sets(assignment: ConnectionAssignment<'_>, per_request: u32) -> Vec<Vec<u32>> {
    let ConnectionAssignment {
        partitions,
        connection_index,
        connection_count,
    } = assignment;
    let partition_count = partitions.len().max(1);
    if per_request == 1 && connection_index < partition_count {
        return partitions
            .iter()
            .skip(connection_index)
            .step_by(connection_count)
            .map(|partition| vec![*partition])
            .collect();
    }

    // A node may lead fewer partitions than a request has.
    let per_request = partition_count.min(per_request as usize);
    let set_count = if per_request == 1 {
        1
    } else {
        partition_count.div_ceil(per_request)
    };
    (0..set_count)
        .map(|set| {
            let first = (connection_index + set) * per_request % partition_count;
            partitions
                .iter()
                .copied()
                .cycle()
                .skip(first)
                .take(per_request)
                .collect()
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
            partition_sets(
                ConnectionAssignment {
                    partitions,
                    connection_index: rank,
                    connection_count: ranks,
                },
                per_request,
            )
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
