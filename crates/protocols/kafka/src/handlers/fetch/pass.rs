//! One pass over the partitions of a fetch: finds their batches, and then loads them as bytes or as
//! regions of files.
//!
//! A worker must not wait for the disk. Its pass stops at the first partition that needs a read from
//! disk, and another thread repeats the pass. Loading works the same way.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use broker::error::{Download, PartitionError, ReadRefusal};
use broker::limits::{COLD_PARTS_OF_ANSWER, COLD_READ_BYTES};
use broker::read::{Fetched, Isolation, check_epoch, read};
use broker::{Broker, ColdReads, Partition, Region, TopicId, TopicRef, Wait};
use bytes::Bytes;
use env::Clock;
use records::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use super::nearby;
use crate::fetch_sessions::{Plan, Wanted};
use crate::output::{FilePiece, Piece};

/// The broker cannot see how long a reader writes, so it assumes a disk of 250 MB/s.
const COPY_NS_PER_BYTE: u64 = 4;

/// What a pass found for one partition.
pub(super) struct Found {
    pub(super) log: Option<Arc<Partition>>,
    pub(super) fetched: Result<Fetched, ReadRefusal>,
    /// The batches, once they are loaded.
    pub(super) parts: SmallVec<[Piece; 1]>,
    /// The follower from which the consumer should read instead.
    pub(super) elsewhere: Option<broker::NodeId>,
    /// Set while its records come from the bucket.
    download: Option<Download>,
}

/// The result of a pass over all partitions.
pub(super) struct Pass {
    pub(super) found: Vec<Found>,
    bytes: usize,
    /// With what did not fit, see [`Fetched::bytes_available`].
    bytes_available: usize,
    /// Some partition could add to the answer once it has more records.
    can_grow: bool,
    /// How many partitions do not exist.
    pub(super) unknown: usize,
    /// The answer must not wait, however few bytes it has.
    urgent: bool,
    /// The pass stopped because it would have had to wait for the disk.
    pub(super) needs_disk: bool,
    /// How long the reader has to pause, by the budgets of the disks.
    pub(super) pause: Duration,
}

impl Pass {
    pub(super) fn run(broker: &Broker, plan: &Plan, limits: Limits, wait: Wait) -> Pass {
        let found = Vec::with_capacity(plan.wanted.len());
        let mut buffers = 0;
        let mut pass = Pass {
            found,
            bytes: 0,
            bytes_available: 0,
            can_grow: false,
            unknown: 0,
            urgent: false,
            needs_disk: false,
            pause: Duration::ZERO,
        };

        for wanted in &plan.wanted {
            // Checked reads from the disk hold their bytes in memory.
            let before = if buffers < COLD_PARTS_OF_ANSWER { pass.bytes } else { usize::MAX };
            let found = read_partition(broker, wanted, plan.rack.as_deref(), limits, before, wait);
            match &found.fetched {
                Ok(fetched) => {
                    pass.bytes += fetched.slice.len();
                    pass.bytes_available += fetched.bytes_available;
                    pass.can_grow |= !fetched.is_cut;
                    pass.urgent |= fetched.in_older_segment || found.elsewhere.is_some();
                    if wait == Wait::ForDisk {
                        buffers += usize::from(
                            fetched
                                .slice
                                .regions
                                .iter()
                                .any(|it| it.len > COLD_READ_BYTES / 4 && it.file.is_buffer()),
                        );
                    }
                }
                Err(ReadRefusal::NotInMemory) => {
                    pass.needs_disk = true;
                    return pass;
                }
                Err(ReadRefusal::Partition(error)) if error.is_unknown() => pass.unknown += 1,
                Err(_) => pass.urgent = true,
            }
            pass.found.push(found);
        }
        pass
    }

    /// Whether the answer need not wait for more records. As in Kafka, a partition that does not exist
    /// does not end the wait for the others; every other error does, and so does an offset in an older
    /// segment.
    pub(super) fn suffices(&self, limits: Limits) -> bool {
        self.urgent
            || self.bytes_available >= limits.bytes_min.min(limits.bytes_max)
            || !self.can_grow
    }

    /// The partitions that were read, each with its high watermark at the time.
    pub(super) fn watermarks(&self) -> Vec<(Arc<Partition>, Offset)> {
        self.found
            .iter()
            .filter_map(|found| match (&found.log, &found.fetched) {
                (Some(log), Ok(fetched)) => Some((log.clone(), fetched.high_watermark)),
                _ => None,
            })
            .collect()
    }

    /// The downloads that partitions wait for.
    pub(super) fn downloads(&self) -> Vec<Download> {
        self.found.iter().filter_map(|it| it.download.clone()).collect()
    }

    /// The pause of a reader that writes all this to the same disks again. It is at least a millisecond while producers write.
    pub(super) fn pause_of_copy(&self, now: Duration) -> Duration {
        let pauses = self.found.iter().filter_map(|found| {
            let bytes = found.fetched.as_ref().ok()?.slice.len() as u64;
            let storage = found.log.as_ref()?.storage();
            let budget = storage.dir.budget();
            let worked = Duration::from_nanos(bytes * COPY_NS_PER_BYTE);
            budget.is_busy(now).then(|| budget.pause_after(bytes, worked, now))
        });
        let sum = pauses.reduce(|sum, it| sum + it);
        sum.map_or(Duration::ZERO, |it| it.max(Duration::from_millis(1)))
    }

    /// Loads regions of up to `copy_max` bytes, and the beginning of larger ones that are not in memory.
    /// An unreadable sector is then an error of its partition and does not end the connection. Without
    /// `waiting`, returns false instead of waiting for the disk. With it, adds to the pause for what it has read.
    pub(super) fn load(&mut self, copy_max: usize, waiting: Option<&Broker>) -> bool {
        let mut cold = 0;
        let cold_reads = waiting.map(Broker::cold_reads);
        let clock = waiting.map(|it| &*it.env().clock);
        for found in &mut self.found {
            let Ok(fetched) = &found.fetched else { continue };
            let regions = &fetched.slice.regions;
            let before = cold;
            let began = clock.map(Clock::monotonic);
            let parts = regions.iter().map(|region| load(region, copy_max, cold_reads, &mut cold));
            let parts = parts.collect::<io::Result<Option<_>>>();

            if let (Some(began), Some(clock), Some(log)) = (began, clock, &found.log)
                && cold > before
            {
                let bytes = fetched.slice.len() as u64;
                let now = clock.monotonic();
                let worked = now.saturating_sub(began);
                self.pause += log.storage().dir.budget().pause_after(bytes, worked, now);
            }

            match parts {
                // Left for the next fetch, as a partition's batches must have no gap.
                Ok(Some(_)) if cold > before.max(COLD_PARTS_OF_ANSWER) => {}
                Ok(Some(parts)) => found.parts = parts,
                Ok(None) => return false,
                Err(error) => {
                    let id = found.log.as_deref().map(Partition::id);
                    let topic = id.map_or("", |id| &id.topic);
                    let partition = id.map_or(-1, |id| id.index);
                    tracing::error!(topic, partition, %error, "cannot read a segment");
                    found.fetched = Err(ReadRefusal::Storage(error.to_string()));
                }
            }
        }
        true
    }
}

/// Loads one region. `None` if that would wait for the disk. `cold` counts the parts read from disk.
fn load(
    region: &Region,
    copy_max: usize,
    cold_reads: Option<&ColdReads>,
    cold: &mut usize,
) -> io::Result<Option<Piece>> {
    // Only bytes count towards the memory budget.
    if region.len <= copy_max || region.file.is_buffer() {
        let bytes = match cold_reads {
            Some(_) => Some(region.load()?),
            None => region.load_in_memory()?,
        };
        return Ok(bytes.map(Piece::Bytes));
    }

    let mut piece = FilePiece { region: region.clone(), in_memory: 0, read: Bytes::new() };
    if region.is_in_memory(COLD_READ_BYTES) {
        piece.in_memory = COLD_READ_BYTES;
    } else {
        let Some(cold_reads) = cold_reads else { return Ok(None) };
        *cold += 1;
        if *cold > COLD_PARTS_OF_ANSWER {
            return Ok(Some(Piece::Bytes(Bytes::new())));
        }
        piece.read = cold_reads.load(region)?;
    }
    Ok(Some(Piece::File(piece)))
}

fn read_partition(
    broker: &Broker,
    wanted: &Wanted,
    rack: Option<&str>,
    limits: Limits,
    bytes_before: usize,
    wait: Wait,
) -> Found {
    let named = if limits.by_id {
        TopicRef::Id(TopicId(wanted.topic.id))
    } else {
        TopicRef::Name(&wanted.topic.name)
    };
    let parts = SmallVec::new();

    if let Some(error) = wanted.denied {
        let is_unknown = error == wire::ErrorCode::UnknownTopicId;
        let refusal =
            if is_unknown { PartitionError::UnknownTopicId.into() } else { ReadRefusal::Denied };
        return Found { log: None, fetched: Err(refusal), parts, elsewhere: None, download: None };
    }

    let mut elsewhere = None;
    let mut is_follower = false;
    let mut download = None;
    let partition =
        broker.topic(named).and_then(|topic| match (topic.partition(wanted.partition), rack) {
            (Ok(leader), Some(rack)) => {
                elsewhere = nearby::preferred(broker, &topic, wanted.partition, rack);
                Ok(leader)
            }
            (Err(PartitionError::NotLeader), Some(_)) => {
                is_follower = true;
                nearby::follower(broker, &topic, wanted.partition)
            }
            (partition, _) => partition,
        });

    let log = match partition {
        Ok(log) => log,
        Err(error) => {
            return Found {
                log: None,
                fetched: Err(error.into()),
                parts,
                elsewhere: None,
                download: None,
            };
        }
    };

    let known =
        (wanted.current_leader_epoch >= 0).then_some(LeaderEpoch(wanted.current_leader_epoch));
    let left = limits.bytes_max.saturating_sub(bytes_before);
    let bytes_max = usize::try_from(wanted.bytes_max).unwrap_or_default().min(left);
    let mut fetched = check_epoch(&log, known).map_err(ReadRefusal::from).and_then(|()| {
        let offset = Offset(wanted.fetch_offset);
        elsewhere =
            elsewhere.filter(|_| (log.local_start()..=log.high_watermark()).contains(&offset));
        if elsewhere.is_some() {
            log.note_read_elsewhere();
            return Ok(Fetched::none_of(&log, offset));
        }

        match read(
            &broker.replicas().downloads,
            &log,
            offset,
            bytes_max,
            bytes_before == 0,
            wait,
            limits.isolation,
        ) {
            // Such a reader takes an empty answer below the end for a gap, so it gets an error that it retries.
            Err(refusal)
                if !limits.may_wait
                    && (refusal.awaits_bucket() || matches!(refusal, ReadRefusal::Repairing)) =>
            {
                Err(refusal)
            }
            // The consumer waits as for new records, and asks again.
            Err(ReadRefusal::Repairing | ReadRefusal::BucketAway(_)) => {
                Ok(Fetched::none_of(&log, offset))
            }
            Err(ReadRefusal::Downloading(it)) => {
                download = Some(it);
                Ok(Fetched::none_of(&log, offset))
            }
            Err(ReadRefusal::OutOfRange { .. } | ReadRefusal::Damaged(_)) if is_follower => {
                Err(PartitionError::NotLeader.into())
            }
            read => read,
        }
    });

    // The client may have got so far with a newer leader. "Out of range" would make it reset its position.
    if matches!(fetched, Err(ReadRefusal::OutOfRange { asked, end, .. }) if asked > end)
        && broker.member().may_be_deposed()
    {
        fetched = Err(PartitionError::NotLeader.into());
    }

    if let Ok(fetched) = &mut fetched
        && fetched.is_stand_in
        && !(limits.skips_markers || fetched.is_cut)
    {
        // The client stays before the delayed records until a visible one follows them.
        fetched.slice.regions.clear();
        fetched.bytes_available = 0;
        fetched.in_older_segment = false;
    }
    Found { log: Some(log), fetched, parts, elsewhere, download }
}

/// The request's limits.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) isolation: Isolation,
    pub(super) by_id: bool,
    /// Whether the request gives the broker any time to wait.
    pub(super) may_wait: bool,
    /// The client does not mistake transaction markers for records.
    pub(super) skips_markers: bool,
}
