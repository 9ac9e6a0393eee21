//! Follows the partitions of a topic, through changes of leaders and as partitions are added.
//!
//! Nothing is fetched until the client has taken what came before. So a slow client holds one fetch
//! for each node, and no queue grows. Each leader has its own waiting fetch, so a quiet one delays
//! no records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::{LogPosition, NodeId};
use env::JoinSet;
use env::clock::{Deadline, sleep, timeout};
use gateway::{LATEST_TIMESTAMP, Offsets};
use records::{LeaderEpoch, Offset};

use super::cursor::{self, LeaderEpochs, StartPosition};
use super::fetch::{FetchedChunk, TopicReader};
use super::filter::DecodingFilter;
use crate::auth;
use crate::call::Call;
use crate::error::{Code, Error, Result, internal};
use crate::response::json_text;

const FETCH_BYTES: i32 = 256 << 10;
/// An idle stream renews its fetches this seldom. A change of leaders cancels them.
const FETCH_WAIT_MS: i32 = 10_000;

/// The most bytes of records in one step.
const STEP_BYTES: usize = 256 << 10;

/// How long one step may occupy a worker before other requests get it.
const TIME_SLICE: Duration = Duration::from_millis(100);

/// The pause after a failed fetch, and before each fetch of a stream with a rate.
const FETCH_DELAY: Duration = Duration::from_millis(100);

const SECOND: Duration = Duration::from_secs(1);

/// Proxies close connections that are silent for long.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// With more partitions, only the last record of a step has a cursor, because the cursors would
/// outweigh the records.
const CURSOR_PER_RECORD_PARTITIONS_MAX: usize = 64;

pub(crate) enum StreamEvent {
    Ready,
    /// In JSON.
    Record(String),
    Skipped(i64),
    Idle,
    Failure(Error),
}

/// Events, each with the cursor that continues after it.
pub(crate) type Events = Vec<(StreamEvent, Option<String>)>;

/// What to follow.
pub(crate) struct TailRequest {
    pub call: Call,
    pub reader: TopicReader,
    pub filter: Arc<DecodingFilter>,
    pub only_partition: Option<i32>,
    /// Records per second, beyond which the stream skips to the end.
    pub max_rate: Option<usize>,
}

/// The leader, the offsets that were requested from it, and the result for each partition.
type FetchOutcome = (NodeId, Offsets, Vec<Result<FetchedChunk>>);

/// Follows the end of a topic for one client, like `tail -f`.
pub(crate) struct TopicTail {
    request: TailRequest,
    positions: Offsets,
    epochs: LeaderEpochs,
    fetches: JoinSet<FetchOutcome>,
    leaders_in_flight: BTreeSet<NodeId>,
    /// The leader of each partition when those fetches began.
    leaders: Vec<Option<NodeId>>,
    chunks: Vec<FetchedChunk>,
    /// The monotonic time at which the current second of the rate limit ends.
    second_ends_at: Duration,
    /// The records that were sent in that second.
    sent_in_second: usize,
    /// What the quota demands before the next fetch.
    quota_pause: Option<broker::security::ClientThrottle>,
}

impl TopicTail {
    /// A tail that continues at `positions`, which were taken in the leader epochs `epochs`. It
    /// fetches nothing until it is polled.
    pub fn new(request: TailRequest, positions: Offsets, epochs: LeaderEpochs) -> TopicTail {
        TopicTail {
            request,
            positions,
            epochs,
            fetches: JoinSet::new(),
            leaders_in_flight: BTreeSet::new(),
            leaders: Vec::new(),
            chunks: Vec::new(),
            second_ends_at: Duration::ZERO,
            sent_in_second: 0,
            quota_pause: None,
        }
    }

    /// The event id from which a client can resume at the current positions. `None` if there is no
    /// partition.
    pub fn cursor(&self) -> Option<String> {
        // Only partitions that may have been truncated get an epoch, so other ids keep the form
        // that clients know.
        let TailRequest { call, reader, .. } = &self.request;
        let may_be_truncated =
            |partition| call.agent.last_truncation_epoch(reader.topic.id, partition) > 0;
        let epochs = self
            .epochs
            .iter()
            .map(|(partition, epoch)| (*partition, *epoch));
        let epochs = epochs.filter(|(partition, _)| may_be_truncated(*partition));
        let text = cursor::format_positions_with_epochs(&self.positions, &epochs.collect())?;
        Some(cursor::with_topic_id(reader.topic.id, &text))
    }

    /// Waits for the next events of the stream. Returns an `Idle` event if there are none for a
    /// while, because proxies close silent connections. Fails once the caller's authentication or
    /// permission has ended.
    pub async fn next_events(&mut self) -> Result<Events> {
        let keepalive = Deadline::after(KEEPALIVE_INTERVAL);
        while !keepalive.has_passed() {
            self.check_access().await?;
            let events = match self.chunks.pop() {
                Some(chunk) => self.chunk_to_events(chunk).await?,
                None => {
                    let logout = self.request.call.agent.watch_logout().ended();
                    tokio::select! {
                        fetched = self.fetch() => fetched.map(|()| Events::new())?,
                        () = logout => return Err(self.check_access().await.err().unwrap_or_else(auth::authentication_ended)),
                    }
                }
            };
            if !events.is_empty() {
                return Ok(events);
            }
        }
        Ok(vec![(StreamEvent::Idle, self.cursor())])
    }

    /// Fails if the stream's credentials are no longer valid, or its caller may no longer read the
    /// topic.
    async fn check_access(&self) -> Result<()> {
        let call = &self.request.call;
        let requires_authentication = !call.gateway().guard().is_auth_disabled();
        if requires_authentication {
            call.app
                .auth_cache
                .authenticate(call.app.gateway.guard(), &call.head.headers, call.peer)
                .await?;
        }
        call.require(
            Action::Read,
            Resource::topic(&self.request.reader.topic.name),
        )
    }

    /// Starts a fetch at every leader that has none in flight, and waits up to a second for the
    /// first response, whose batches it queues. Rewinds the positions that a log truncation or a
    /// recreated topic has made invalid.
    async fn fetch(&mut self) -> Result<()> {
        let TailRequest {
            reader,
            call,
            only_partition,
            max_rate,
            ..
        } = &self.request;
        if let Some(pause) = self.quota_pause.take() {
            // Cancel the fetches in flight, because their responses would hold memory during the
            // quota's pause.
            (self.fetches, self.leaders_in_flight) = Default::default();
            pause.await;
        }

        let topic = call.gateway().topic_by_id(reader.topic.id)?;
        let leaders = || topic.partitions.iter().map(|partition| partition.leader);
        if !leaders().eq(self.leaders.iter().copied()) {
            // A fetch in flight lacks the partitions that its leader has got since.
            (self.fetches, self.leaders_in_flight) = Default::default();
            self.leaders = leaders().collect();
        }

        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for partition_index in cursor::partition_indexes(&topic, *only_partition)? {
            // A partition that was added after the stream began is read from its start.
            let position = self.positions.entry(partition_index).or_insert(0);
            let Some(partition) = topic.partition(partition_index) else {
                continue;
            };
            let position_epoch = self.epochs.get(&partition_index).copied().map(LeaderEpoch);
            let epoch = position_epoch
                .or(partition.election_state.assumed_offset_epoch())
                .unwrap_or(partition.leader_epoch);
            let unchecked = LogPosition {
                topic: topic.id,
                partition: partition_index,
                epoch,
                offset: Offset(*position),
            };
            // The position is checked against truncation. If the leader cannot tell now, the next
            // call tries again.
            let Ok(valid) = call.agent.validate_position(&topic, unchecked).await else {
                // That call has to replace the fetch that lacks this partition.
                self.leaders.clear();
                continue;
            };
            *position = valid.offset.0;
            self.epochs.insert(partition_index, valid.epoch.0);
            if let Some(leader) = topic
                .partition(partition_index)
                .and_then(|partition| partition.leader)
                .filter(|leader| !self.leaders_in_flight.contains(leader))
            {
                by_leader
                    .entry(leader)
                    .or_default()
                    .push((partition_index, *position));
            }
        }

        cursor::check_partition_count(self.positions.len())?;
        for (leader, mut fetch_offsets) in by_leader {
            // The first partitions may use up the fetch, so start at a random one.
            let first = call.gateway().env().random.next_u64() as usize % fetch_offsets.len();
            fetch_offsets.rotate_left(first);
            self.leaders_in_flight.insert(leader);
            let initial_delay = max_rate.map(|_| FETCH_DELAY);
            self.fetches.spawn(fetch_from_leader(
                reader.clone(),
                leader,
                fetch_offsets,
                initial_delay,
            ));
        }

        let Some(joined) = timeout(SECOND, self.fetches.join_next()).await else {
            return Ok(());
        };
        // No fetch is in flight if no partition has a leader and a valid position.
        let Some((leader, fetch_offsets, chunks)) = joined.transpose().map_err(internal)? else {
            sleep(FETCH_DELAY).await;
            return Ok(());
        };

        self.leaders_in_flight.remove(&leader);
        let mut offset_error = None;
        for chunk in chunks {
            match chunk {
                // The position has moved meanwhile, by a skip or through a newer leader.
                Ok(chunk)
                    if fetch_offsets.get(&chunk.partition)
                        != self.positions.get(&chunk.partition) => {}
                // The fetch may have read later records at an offset from before a truncation.
                Ok(FetchedChunk { partition, .. })
                    if call.agent.last_truncation_epoch(topic.id, partition)
                        > self.epochs.get(&partition).copied().unwrap_or(0) => {}
                Ok(chunk) if chunk.bytes.is_empty() => {
                    self.positions
                        .extend([(chunk.partition, chunk.next_offset)]);
                }
                Ok(chunk) => self.chunks.push(chunk),
                // The next call fetches again.
                Err(error) if error.code == Code::Unavailable => {}
                Err(error) if error.code == Code::Invalid => offset_error = Some(error),
                Err(error) => return Err(error),
            }
        }

        // An offset was out of range. That is no failure if a position is past its partition's end.
        if let Some(error) = offset_error {
            let mut is_explained = false;
            for (partition_index, end) in reader
                .high_watermarks(&Vec::from_iter(fetch_offsets.keys().copied()))
                .await?
            {
                let Some(position) = self
                    .positions
                    .get_mut(&partition_index)
                    .filter(|position| **position > end)
                else {
                    continue;
                };
                // Without a truncation, the position is that of an earlier topic with this name.
                // After one, the next call corrects it.
                if call.agent.last_truncation_epoch(topic.id, partition_index)
                    <= self.epochs.get(&partition_index).copied().unwrap_or(0)
                {
                    *position = 0;
                }
                is_explained = true;
            }
            if !is_explained {
                return Err(error);
            }
        }

        self.quota_pause = call.agent.charge_quota_and_get_pause(
            QuotaKind::Fetch,
            self.chunks.iter().map(|chunk| chunk.bytes.len()).sum(),
        );
        Ok(())
    }

    /// Turns the matching records of a fetched chunk into events, and advances the position.
    /// Requeues the chunk if records remain. If the stream's rate is used up, waits for the next
    /// second and skips to the end instead.
    async fn chunk_to_events(&mut self, mut chunk: FetchedChunk) -> Result<Events> {
        let now = self.request.call.gateway().env().clock.monotonic();
        if now >= self.second_ends_at {
            self.second_ends_at = now + SECOND;
            self.sent_in_second = 0;
        }

        let records_max = self
            .request
            .max_rate
            .map_or(usize::MAX, |rate| rate.saturating_sub(self.sent_in_second));
        if records_max == 0 {
            sleep(self.second_ends_at - now).await;
            return self.skip_to_end().await;
        }

        let filter = self.request.filter.clone();
        let filtering = self.request.call.app.run_blocking(move || {
            let mut records = Vec::new();
            let mut memory_size = 0;
            let has_more =
                chunk.visit_records(i64::MAX, Deadline::after(TIME_SLICE), &mut |view| {
                    if let Some(record) = filter.select(view) {
                        memory_size += record.memory_size();
                        records.push((record.partition, record.offset, json_text(&record)));
                    }
                    if records.len() < records_max && memory_size < STEP_BYTES {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(())
                    }
                })?;
            Ok((chunk, records, has_more))
        });

        let (chunk, records, has_more) = filtering.await?;
        let count = records.len();
        let mut events = Events::new();
        self.sent_in_second += count;
        for (partition, offset, record) in records {
            self.positions.insert(partition, offset + 1);
            // With many partitions, a cursor for each record would outweigh the records.
            let has_cursor = self.positions.len() <= CURSOR_PER_RECORD_PARTITIONS_MAX
                || events.len() + 1 == count;
            events.push((
                StreamEvent::Record(record),
                if has_cursor { self.cursor() } else { None },
            ));
        }

        self.positions.insert(chunk.partition, chunk.next_offset);
        if has_more {
            self.chunks.push(chunk);
        }
        Ok(events)
    }

    /// Moves all positions to the ends of their partitions. Returns a `Skipped` event if that
    /// passes over any offsets.
    async fn skip_to_end(&mut self) -> Result<Events> {
        let partitions: Vec<_> = self.positions.keys().copied().collect();
        let ends = self
            .request
            .reader
            .resolve_offsets(&partitions, StartPosition::Timestamp(LATEST_TIMESTAMP))
            .await?;
        let skipped: i64 = ends
            .values()
            .zip(self.positions.values())
            .map(|(end, position)| (end - position).max(0))
            .sum();
        self.positions = ends;
        self.chunks = Vec::new();
        Ok((skipped > 0)
            .then(|| (StreamEvent::Skipped(skipped), self.cursor()))
            .into_iter()
            .collect())
    }
}

/// Fetches from one leader for a stream, after `initial_delay`, and reserves memory for the
/// batches. If the node has no memory for them, drops them, waits for memory and fetches again.
/// Returns the leader and the requested offsets with the results.
async fn fetch_from_leader(
    reader: TopicReader,
    leader: NodeId,
    fetch_offsets: Vec<(i32, i64)>,
    initial_delay: Option<Duration>,
) -> FetchOutcome {
    if let Some(delay) = initial_delay {
        sleep(delay).await;
    }

    let mut reservation = reader.agent.new_delivery_reservation(&reader.topic.name);
    let chunks = loop {
        let fetched = reader
            .fetch(leader, &fetch_offsets, FETCH_BYTES, FETCH_WAIT_MS)
            .await;
        let mut chunks = fetched.unwrap_or_else(|error| vec![Err(error)]);
        let non_empty = chunks
            .iter_mut()
            .flatten()
            .filter(|chunk| !chunk.bytes.is_empty());
        let is_reserved = reservation
            .try_attach_to(&mut Vec::from_iter(non_empty.rev()), |chunk| {
                &mut chunk.bytes
            });
        if is_reserved {
            break chunks;
        }
        drop(chunks);
        reservation.wait_for_memory().await;
    };

    // A failure returns at once, and fetching again at once would spin.
    if chunks.iter().flatten().all(|chunk| chunk.bytes.is_empty())
        && chunks.iter().any(Result::is_err)
    {
        sleep(FETCH_DELAY).await;
    }
    (leader, fetch_offsets.into_iter().collect(), chunks)
}
