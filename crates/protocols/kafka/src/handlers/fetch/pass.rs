//! One pass over the partitions of a fetch: finds their batches, and then loads them as bytes or as
//! regions of files.
//!
//! A worker must not wait for the disk. Its pass stops at the first partition that needs a read from
//! disk, and another thread repeats the pass. So does a pass whose fresh batches
//! have left the page cache before they are loaded.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use broker::error::{Download, PartitionError, ReadRefusal};
use broker::limits::{COLD_READ_BYTES, FETCH_LOADED_BYTES_MAX};
use broker::read::{Fetched, Isolation, check_epoch, read};
use broker::sources::{FILTERED_BYTES_MAX, filter_sources};
use broker::{Broker, NodeId, Partition, Region, TopicId, TopicRef, Wait};
use records::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use super::nearby;
use crate::fetch_sessions::{Plan, RequestedPartition, TopicKey};
use crate::output::{FilePiece, Piece};

/// The broker cannot see how long a reader writes, so it assumes a disk of 250 MB/s.
const COPY_NS_PER_BYTE: u64 = 4;

/// What a pass found for one partition.
pub(super) struct PartitionFetch {
    pub(super) log: Option<Arc<Partition>>,
    pub(super) fetched: Result<Fetched, ReadRefusal>,
    /// The batches, once they are loaded.
    pub(super) parts: SmallVec<[Piece; 1]>,
    /// The follower from which the consumer should read instead.
    pub(super) preferred_replica: Option<NodeId>,
    /// Set while the partition's records are being downloaded from the bucket.
    download: Option<Download>,
}

impl PartitionFetch {
    /// The result for a partition that is refused before its replica is found.
    fn refused(refusal: ReadRefusal) -> PartitionFetch {
        PartitionFetch {
            log: None,
            fetched: Err(refusal),
            parts: SmallVec::new(),
            preferred_replica: None,
            download: None,
        }
    }
}

/// The result of a pass over all partitions.
pub(super) struct Pass {
    pub(super) found: Vec<PartitionFetch>,
    bytes: usize,
    /// Includes what did not fit. See [`Fetched::bytes_available`].
    bytes_available: usize,
    /// Some partition could add to the answer once it has more records.
    can_grow: bool,
    /// How many partitions do not exist.
    pub(super) unknown: usize,
    /// The answer must not wait, however few bytes it has.
    urgent: bool,
    /// The pass stopped because it would have had to wait for the disk.
    pub(super) needs_disk: bool,
    /// How long the consumer has to pause to stay within the I/O budgets of the disks.
    pub(super) pause: Duration,
}

impl Pass {
    /// Finds the batches of every partition of the plan. Fresh ones stay in their files.
    pub(super) fn run(broker: &Broker, plan: &Plan, limits: Limits, wait: Wait) -> Pass {
        let mut pass = Pass {
            found: Vec::with_capacity(plan.requested.len()),
            bytes: 0,
            bytes_available: 0,
            can_grow: false,
            unknown: 0,
            urgent: false,
            needs_disk: false,
            pause: Duration::ZERO,
        };

        let clock = &broker.env().clock;
        let mut loaded_bytes = 0;
        for requested in &plan.requested {
            let is_full = loaded_bytes >= FETCH_LOADED_BYTES_MAX;
            let bytes_used = if is_full { usize::MAX } else { pass.bytes };
            pass.urgent |= is_full;

            let began = (wait == Wait::ForDisk).then(|| clock.monotonic());
            let found =
                read_partition(broker, requested, plan.rack.as_deref(), limits, bytes_used, wait);
            match &found.fetched {
                Ok(fetched) => {
                    pass.bytes += fetched.slice.len();
                    pass.bytes_available += fetched.bytes_available;
                    pass.can_grow |= !fetched.is_cut;
                    pass.urgent |= fetched.in_older_segment || found.preferred_replica.is_some();

                    let buffers = fetched.slice.regions.iter().filter(|region| region.is_buffer());
                    loaded_bytes += buffers.map(|region| region.len).sum::<usize>();
                    if let (Some(began), Some(log)) = (began, &found.log)
                        && fetched.slice.disk_bytes > 0
                    {
                        let bytes = fetched.slice.disk_bytes as u64;
                        let now = clock.monotonic();
                        let worked = now.saturating_sub(began);
                        pass.pause += log.storage().dir.budget().pause_after(bytes, worked, now);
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

    /// How long a consumer must pause if it writes all these records to the same disks again, as a local export does. At least a
    /// millisecond while producers write there, and zero otherwise.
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

    /// Copies the regions of up to `copy_max` bytes, and checks that larger ones can be sent from
    /// their files. With [`Wait::Never`], returns false if a region is no longer fresh. The pass
    /// then has to be repeated, so that damage is an error of its partition and does not end the
    /// connection.
    pub(super) fn load(&mut self, copy_max: usize, wait: Wait) -> bool {
        for found in &mut self.found {
            let Ok(fetched) = &found.fetched else { continue };
            let parts = fetched.slice.regions.iter().map(|region| load(region, copy_max, wait));
            match parts.collect::<io::Result<Option<_>>>() {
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

/// Loads one region. `None` if it is no longer fresh and the thread must not wait.
fn load(region: &Region, copy_max: usize, wait: Wait) -> io::Result<Option<Piece>> {
    // Only bytes count towards the memory budget.
    if region.len <= copy_max || region.is_buffer() {
        let bytes = match wait {
            Wait::ForDisk => Some(region.load()?),
            Wait::Never => region.load_in_memory()?,
        };
        return Ok(bytes.map(Piece::Bytes));
    }

    // After a repeated pass, the send queue deals with a region that has just expired.
    let is_usable = wait == Wait::ForDisk || region.is_sendable(COLD_READ_BYTES);
    Ok(is_usable.then(|| Piece::File(FilePiece::new(region.clone()))))
}

/// The replica on this node that serves a consumer.
struct Source {
    log: Arc<Partition>,
    is_follower: bool,
    /// The follower in the consumer's rack, if this node leads and is not in that rack.
    preferred_replica: Option<NodeId>,
}

/// Finds the leader of a partition on this node. A consumer that names its rack may also get a follower.
fn find_source(
    broker: &Broker,
    topic: TopicRef<'_>,
    number: i32,
    rack: Option<&str>,
) -> Result<Source, PartitionError> {
    let topic = broker.topic(topic)?;
    match topic.partition(number) {
        Ok(log) => {
            let preferred_replica =
                rack.and_then(|rack| nearby::preferred(broker, &topic, number, rack));
            Ok(Source { log, is_follower: false, preferred_replica })
        }
        Err(PartitionError::NotLeader) if rack.is_some() => {
            let log = nearby::follower(broker, &topic, number)?;
            Ok(Source { log, is_follower: true, preferred_replica: None })
        }
        Err(error) => Err(error),
    }
}

/// Finds the batches of one partition. Earlier partitions have used `bytes_used` of the response's limit.
fn read_partition(
    broker: &Broker,
    requested: &RequestedPartition,
    rack: Option<&str>,
    limits: Limits,
    bytes_used: usize,
    wait: Wait,
) -> PartitionFetch {
    match requested.denied {
        None => {}
        Some(wire::ErrorCode::UnknownTopicId) => {
            return PartitionFetch::refused(PartitionError::UnknownTopicId.into());
        }
        Some(_) => return PartitionFetch::refused(ReadRefusal::Denied),
    }

    let topic = limits.topic_ref(&requested.topic);
    let Source { log, is_follower, mut preferred_replica } =
        match find_source(broker, topic, requested.partition, rack) {
            Ok(source) => source,
            Err(error) => return PartitionFetch::refused(error.into()),
        };

    let known_epoch = (requested.current_leader_epoch >= 0)
        .then_some(LeaderEpoch(requested.current_leader_epoch));
    let bytes_left = limits.bytes_max.saturating_sub(bytes_used);
    let bytes_max = usize::try_from(requested.bytes_max).unwrap_or_default().min(bytes_left);
    let bytes_max =
        if requested.filter.is_some() { bytes_max.min(FILTERED_BYTES_MAX) } else { bytes_max };
    let at_least_one = bytes_used == 0;

    let mut download = None;
    let mut fetched = check_epoch(&log, known_epoch).map_err(ReadRefusal::from).and_then(|()| {
        let offset = Offset(requested.fetch_offset);
        if preferred_replica.is_some() {
            if (log.local_start()..=log.high_watermark()).contains(&offset) {
                log.note_read_elsewhere();
                return Ok(Fetched::none_of(&log, offset));
            }
            preferred_replica = None;
        }

        let downloads = &broker.replicas().downloads;
        match read(downloads, &log, offset, bytes_max, at_least_one, wait, limits.isolation) {
            // A consumer that does not wait would mistake an empty response below the log end for a gap. So it gets an error that
            // it retries.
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
            Err(ReadRefusal::Downloading(running)) => {
                download = Some(running);
                Ok(Fetched::none_of(&log, offset))
            }
            Err(ReadRefusal::OutOfRange { .. } | ReadRefusal::Damaged(_)) if is_follower => {
                Err(PartitionError::NotLeader.into())
            }
            outcome => outcome,
        }
    });

    if let Some(filter) = &requested.filter {
        fetched = fetched.and_then(|unfiltered| match wait {
            _ if unfiltered.slice.is_empty() => Ok(unfiltered),
            // Filtering takes too long for a thread that serves connections.
            Wait::Never => Err(ReadRefusal::NotInMemory),
            Wait::ForDisk => filter_sources(unfiltered, Offset(requested.fetch_offset), filter),
        });
    }

    // The client may have reached this offset under a newer leader. "Out of range" would make it reset its position.
    if matches!(fetched, Err(ReadRefusal::OutOfRange { asked, end, .. }) if asked > end)
        && broker.member().may_be_deposed()
    {
        fetched = Err(PartitionError::NotLeader.into());
    }

    if let Ok(fetched) = &mut fetched
        && !limits.skips_markers
    {
        fetched.suit_old_client();
    }

    PartitionFetch { log: Some(log), fetched, parts: SmallVec::new(), preferred_replica, download }
}

/// The request's limits.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) isolation: Isolation,
    /// The request names topics by id.
    pub(super) by_id: bool,
    /// Whether the request gives the broker any time to wait.
    pub(super) may_wait: bool,
    /// The client does not mistake transaction markers for records.
    pub(super) skips_markers: bool,
}

impl Limits {
    /// Refers to a topic by id or by name, as the request does.
    pub(super) fn topic_ref(self, topic: &TopicKey) -> TopicRef<'_> {
        if self.by_id { TopicRef::Id(TopicId(topic.id)) } else { TopicRef::Name(&topic.name) }
    }
}
