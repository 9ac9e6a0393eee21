//! One attempt to read the partitions of a fetch: finds their batches, and then loads them as bytes
//! or as regions of files.
//!
//! A worker must not wait for the disk. Its attempt stops at the first partition that needs a read
//! from disk, and another thread repeats the attempt. The same happens if batches leave the page
//! cache before they are loaded.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use broker::error::{Download, PartitionError, PartitionReadError};
use broker::limits::{COLD_READ_BYTES, FETCH_LOADED_BYTES_MAX};
use broker::read::{FetchResult, Isolation, check_leader_epoch, read_for_consumer};
use broker::sources::{FILTERED_READ_BYTES_MAX, remove_denied_dead_letters};
use broker::{Broker, DiskWait, FirstBatch, NodeId, Partition, Region, TopicId, TopicRef};
use records::{LeaderEpoch, Offset};
use smallvec::SmallVec;

use super::follower_reads;
use crate::fetch_sessions::{FetchPlan, RequestedPartition, TopicKey};
use crate::output::{Chunk, FileChunk};

/// What a read attempt found for one partition.
pub(super) struct PartitionFetch {
    pub(super) log: Option<Arc<Partition>>,
    pub(super) fetched: Result<FetchResult, PartitionReadError>,
    /// The batches, once they are loaded.
    pub(super) chunks: SmallVec<Chunk, 1>,
    /// The follower from which the consumer should read instead.
    pub(super) preferred_replica: Option<NodeId>,
    /// Set while the partition's records are being downloaded from the bucket.
    download: Option<Download>,
}

impl PartitionFetch {
    /// The result for a partition that fails before its replica is found.
    fn failed(error: PartitionReadError) -> PartitionFetch {
        PartitionFetch {
            log: None,
            fetched: Err(error),
            chunks: SmallVec::new(),
            preferred_replica: None,
            download: None,
        }
    }
}

/// The result of one attempt to read all partitions of a fetch.
pub(super) struct ReadAttempt {
    pub(super) partitions: Vec<PartitionFetch>,
    bytes: usize,
    /// Includes what did not fit. See [`FetchResult::bytes_available`].
    bytes_available: usize,
    /// Some partition could add to the response once it has more records.
    can_grow: bool,
    /// How many partitions do not exist.
    pub(super) unknown_partitions: usize,
    /// The response must not wait, however few bytes it has.
    must_respond_now: bool,
    /// The attempt stopped because it would have had to wait for the disk.
    pub(super) needs_disk: bool,
    /// How long the consumer has to pause to stay within the I/O budgets of the disks.
    pub(super) throttle_time: Duration,
}

impl ReadAttempt {
    /// Locates the batches of every partition of a fetch, and sums up what decides whether to
    /// respond now. Recently written batches stay in their files for a zero-copy send. With
    /// `DiskWait::Never`, it stops at the first partition that needs the disk.
    pub(super) fn run(
        broker: &Broker,
        plan: &FetchPlan,
        params: FetchParams,
        disk_wait: DiskWait,
    ) -> ReadAttempt {
        let mut attempt = ReadAttempt {
            partitions: Vec::with_capacity(plan.partitions.len()),
            bytes: 0,
            bytes_available: 0,
            can_grow: false,
            unknown_partitions: 0,
            must_respond_now: false,
            needs_disk: false,
            throttle_time: Duration::ZERO,
        };

        let clock = &broker.env().clock;
        let mut loaded_bytes = 0;
        for requested in &plan.partitions {
            // Once enough is copied into memory, treat the response as full, so that later
            // partitions read nothing.
            let is_full = loaded_bytes >= FETCH_LOADED_BYTES_MAX;
            let bytes_used = if is_full { usize::MAX } else { attempt.bytes };
            attempt.must_respond_now |= is_full;

            let started_at = (disk_wait == DiskWait::Allowed).then(|| clock.monotonic());
            let result = read_partition(
                broker,
                requested,
                plan.rack.as_deref(),
                params,
                bytes_used,
                disk_wait,
            );
            match &result.fetched {
                Ok(fetched) => {
                    attempt.bytes += fetched.slice.len();
                    attempt.bytes_available += fetched.bytes_available;
                    attempt.can_grow |= !fetched.is_size_limited;
                    attempt.must_respond_now |=
                        fetched.in_older_segment || result.preferred_replica.is_some();

                    let buffers = fetched
                        .slice
                        .regions
                        .iter()
                        .filter(|region| region.is_buffer());
                    loaded_bytes += buffers.map(|region| region.len).sum::<usize>();
                    // Reads from disk use up that disk's I/O budget, which the consumer pays for
                    // with a pause.
                    if let (Some(started_at), Some(log)) = (started_at, &result.log)
                        && fetched.slice.disk_bytes > 0
                    {
                        let bytes = fetched.slice.disk_bytes as u64;
                        let now = clock.monotonic();
                        let read_time = now.saturating_sub(started_at);
                        attempt.throttle_time += log
                            .storage()
                            .dir
                            .disk_budget()
                            .pause_after(bytes, read_time, now);
                    }
                }
                Err(PartitionReadError::NotInMemory) => {
                    attempt.needs_disk = true;
                    return attempt;
                }
                Err(PartitionReadError::Partition(error)) if error.is_unknown() => {
                    attempt.unknown_partitions += 1;
                }
                Err(_) => attempt.must_respond_now = true,
            }
            attempt.partitions.push(result);
        }
        attempt
    }

    /// Whether the fetch can respond without waiting for more records. As in Kafka, a partition
    /// that does not exist does not end the wait for the others; every other error does, and so
    /// does an offset in an older segment.
    pub(super) fn is_satisfied(&self, params: FetchParams) -> bool {
        self.must_respond_now
            || self.bytes_available >= params.bytes_min.min(params.bytes_max)
            || !self.can_grow
    }

    /// The partitions that were read, each with its high watermark at the time.
    pub(super) fn watermarks(&self) -> Vec<(Arc<Partition>, Offset)> {
        self.partitions
            .iter()
            .filter_map(|partition| match (&partition.log, &partition.fetched) {
                (Some(log), Ok(fetched)) => Some((log.clone(), fetched.high_watermark)),
                _ => None,
            })
            .collect()
    }

    /// The downloads that partitions wait for.
    pub(super) fn downloads(&self) -> Vec<Download> {
        self.partitions
            .iter()
            .filter_map(|partition| partition.download.clone())
            .collect()
    }

    /// How long to throttle `walser export` on this machine, which writes the fetched records to a
    /// file that may share a disk with the logs. The time to write them is estimated from their
    /// size.
    ///
    /// At least a millisecond if producers are writing to one of those disks, and zero otherwise.
    pub(super) fn export_throttle_time(&self, now: Duration) -> Duration {
        let pauses = self.partitions.iter().filter_map(|partition| {
            let bytes = partition.fetched.as_ref().ok()?.slice.len() as u64;
            let storage = partition.log.as_ref()?.storage();
            let budget = storage.dir.disk_budget();
            budget
                .is_busy(now)
                .then(|| budget.pause_after_write(bytes, now))
        });
        let sum = pauses.reduce(|sum, pause| sum + pause);
        sum.map_or(Duration::ZERO, |total| total.max(Duration::from_millis(1)))
    }

    /// Turns the located batches into chunks to send. File regions of up to `copy_max` bytes are
    /// copied, and larger ones are sent from the page cache.
    ///
    /// With [`DiskWait::Never`], returns false if a region would need the disk. The read then has
    /// to be repeated, so that corruption is an error of its partition and does not close the
    /// connection.
    pub(super) fn load_batches(&mut self, copy_max: usize, wait: DiskWait) -> bool {
        for result in &mut self.partitions {
            let Ok(fetched) = &result.fetched else {
                continue;
            };
            let chunks = fetched
                .slice
                .regions
                .iter()
                .map(|region| load_region(region, copy_max, wait));
            match chunks.collect::<io::Result<Option<_>>>() {
                Ok(Some(chunks)) => result.chunks = chunks,
                Ok(None) => return false,
                Err(error) => {
                    let id = result.log.as_deref().map(Partition::id);
                    let topic = id.map_or("", |id| &id.topic);
                    let partition = id.map_or(-1, |id| id.index);
                    tracing::error!(topic, partition, %error, "cannot read a segment");
                    result.fetched = Err(PartitionReadError::Storage(error.to_string()));
                }
            }
        }
        true
    }
}

/// Turns a byte range of a log segment into a chunk to send. One that has at most `copy_max` bytes,
/// or is already in a buffer, becomes bytes. A larger one refers to its file, for a zero-copy send.
///
/// `None` if that would need the disk and the thread must not wait.
fn load_region(region: &Region, copy_max: usize, wait: DiskWait) -> io::Result<Option<Chunk>> {
    // A buffer has to become bytes, because the memory budget does not count chunks that refer to
    // files.
    if region.len <= copy_max || region.is_buffer() {
        let bytes = match wait {
            DiskWait::Allowed => Some(region.load()?),
            DiskWait::Never => region.load_in_memory()?,
        };
        return Ok(bytes.map(Chunk::Bytes));
    }

    // Without waiting, the first bytes must be in the page cache. A read that may wait is the last
    // attempt: the send queue then loads what is missing.
    let is_usable = wait == DiskWait::Allowed || region.is_sendable(COLD_READ_BYTES);
    Ok(is_usable.then(|| Chunk::File(FileChunk::new(region.clone()))))
}

/// The replica on this node that serves a consumer.
struct ServingReplica {
    log: Arc<Partition>,
    is_follower: bool,
    /// The follower in the consumer's rack, if this node leads and is not in that rack.
    preferred_replica: Option<NodeId>,
}

/// Finds the replica on this node that serves a consumer: the leader, or a follower if the consumer
/// names its rack (KIP-392).
fn find_serving_replica(
    broker: &Broker,
    topic: TopicRef<'_>,
    partition_index: i32,
    rack: Option<&str>,
) -> Result<ServingReplica, PartitionError> {
    let topic = broker.topic(topic)?;
    match topic.leader_partition(partition_index) {
        Ok(log) => {
            let preferred_replica = rack.and_then(|rack| {
                follower_reads::preferred_read_replica(broker, &topic, partition_index, rack)
            });
            Ok(ServingReplica {
                log,
                is_follower: false,
                preferred_replica,
            })
        }
        Err(PartitionError::NotLeader) if rack.is_some() => {
            let log = follower_reads::readable_follower(broker, &topic, partition_index)?;
            Ok(ServingReplica {
                log,
                is_follower: true,
                preferred_replica: None,
            })
        }
        Err(error) => Err(error),
    }
}

/// Locates the batches of one partition for a consumer, after checking its authorization and leader
/// epoch. Earlier partitions have used `bytes_used` of the response's limit.
fn read_partition(
    broker: &Broker,
    requested: &RequestedPartition,
    rack: Option<&str>,
    params: FetchParams,
    bytes_used: usize,
    wait: DiskWait,
) -> PartitionFetch {
    match requested.authorization_error {
        None => {}
        Some(wire::ErrorCode::UnknownTopicId) => {
            return PartitionFetch::failed(PartitionError::UnknownTopicId.into());
        }
        Some(_) => return PartitionFetch::failed(PartitionReadError::Denied),
    }

    let topic = params.topic_ref(&requested.topic);
    let ServingReplica {
        log,
        is_follower,
        mut preferred_replica,
    } = match find_serving_replica(broker, topic, requested.partition, rack) {
        Ok(source) => source,
        Err(error) => return PartitionFetch::failed(error.into()),
    };

    let client_epoch = (requested.current_leader_epoch >= 0)
        .then_some(LeaderEpoch(requested.current_leader_epoch));
    let bytes_left = params.bytes_max.saturating_sub(bytes_used);
    let bytes_max = usize::try_from(requested.bytes_max)
        .unwrap_or_default()
        .min(bytes_left);
    let bytes_max = if requested.dead_letter_filter.is_some() {
        bytes_max.min(FILTERED_READ_BYTES_MAX)
    } else {
        bytes_max
    };
    // The first partition with records returns a whole batch, whatever the limits are (KIP-74).
    let first_batch = if bytes_used == 0 {
        FirstBatch::AnySize
    } else {
        FirstBatch::WithinLimit
    };

    let mut download = None;
    let mut fetched = check_leader_epoch(&log, client_epoch)
        .map_err(PartitionReadError::from)
        .and_then(|()| {
            let offset = Offset(requested.fetch_offset);
            // Redirect to the follower only for offsets in the local log. The leader serves all
            // others itself.
            if preferred_replica.is_some() {
                if (log.local_start()..=log.high_watermark()).contains(&offset) {
                    log.enable_follower_reads();
                    return Ok(FetchResult::empty_for(&log, offset));
                }
                preferred_replica = None;
            }

            let downloads = &broker.replicas().downloads;
            match read_for_consumer(
                downloads,
                &log,
                offset,
                bytes_max,
                first_batch,
                wait,
                params.isolation,
            ) {
                // A consumer that does not wait would mistake an empty response below the log end
                // for a gap. So it gets an error that it retries.
                Err(read_error)
                    if !params.can_wait
                        && (read_error.is_waiting_for_bucket()
                            || matches!(read_error, PartitionReadError::Repairing)) =>
                {
                    Err(read_error)
                }
                // The consumer waits as for new records, and asks again.
                Err(PartitionReadError::Repairing | PartitionReadError::BucketUnavailable(_)) => {
                    Ok(FetchResult::empty_for(&log, offset))
                }
                Err(PartitionReadError::Downloading(pending)) => {
                    download = Some(pending);
                    Ok(FetchResult::empty_for(&log, offset))
                }
                // Only the leader may say that an offset is out of range or corrupt, so send the
                // consumer there.
                Err(PartitionReadError::OutOfRange { .. } | PartitionReadError::Damaged(_))
                    if is_follower =>
                {
                    Err(PartitionError::NotLeader.into())
                }
                outcome => outcome,
            }
        });

    // On a dead-letter topic, the principal may be allowed to read only the records from some
    // source topics.
    if let Some(filter) = &requested.dead_letter_filter {
        fetched = fetched.and_then(|unfiltered| match wait {
            _ if unfiltered.slice.is_empty() => Ok(unfiltered),
            // Filtering takes too long for a thread that serves connections.
            DiskWait::Never => Err(PartitionReadError::NotInMemory),
            DiskWait::Allowed => {
                remove_denied_dead_letters(unfiltered, Offset(requested.fetch_offset), filter)
            }
        });
    }

    // The client may have reached this offset under a newer leader. "Out of range" would make it
    // reset its position.
    if matches!(fetched, Err(PartitionReadError::OutOfRange { requested: requested_offset, end, .. }) if requested_offset > end)
        && broker.local_node().may_have_lost_leadership()
    {
        fetched = Err(PartitionError::NotLeader.into());
    }

    if let Ok(fetched) = &mut fetched
        && !params.skips_markers
    {
        // Old clients mistake transaction markers for records.
        fetched.adapt_for_old_client();
    }

    PartitionFetch {
        log: Some(log),
        fetched,
        chunks: SmallVec::new(),
        preferred_replica,
        download,
    }
}

/// The size limits and options of a Fetch request.
#[derive(Clone, Copy)]
pub(super) struct FetchParams {
    pub(super) bytes_min: usize,
    pub(super) bytes_max: usize,
    pub(super) isolation: Isolation,
    /// The request names topics by id.
    pub(super) uses_topic_ids: bool,
    /// Whether the request gives the broker any time to wait.
    pub(super) can_wait: bool,
    /// The client does not mistake transaction markers for records.
    pub(super) skips_markers: bool,
}

impl FetchParams {
    /// Refers to a topic by id or by name, as the request does.
    pub(super) fn topic_ref(self, topic: &TopicKey) -> TopicRef<'_> {
        if self.uses_topic_ids {
            TopicRef::Id(TopicId(topic.id))
        } else {
            TopicRef::Name(&topic.name)
        }
    }
}
