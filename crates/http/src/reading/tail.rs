//! Follows the partitions of a topic, through changes of leaders and as partitions are added.
//!
//! Nothing is fetched until the client has taken what came before. So a slow client holds one fetch for each node,
//! and no queue grows. Each leader has its own waiting fetch, so a quiet one delays no records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, QuotaKind, Resource};
use broker::{LogPosition, NodeId};
use env::JoinSet;
use env::clock::{Deadline, sleep, timeout};
use gateway::{END, Offsets};
use records::{LeaderEpoch, Offset};

use super::cursor::{self, Epochs, Origin};
use super::fetch::{Chunk, Source};
use super::filter::Selector;
use crate::call::Call;
use crate::error::{Code, Error, Result, internal};
use crate::login;
use crate::response::json_text;

const FETCH_BYTES: i32 = 256 << 10;
const FETCH_WAIT_MS: i32 = 2000;

/// The most bytes of records in one step.
const STEP_BYTES: usize = 256 << 10;

/// How long one step may occupy a worker before other requests get it.
const TURN: Duration = Duration::from_millis(100);

/// The pause after a failed fetch, and before each fetch of a stream with a rate.
const PAUSE: Duration = Duration::from_millis(100);

const SECOND: Duration = Duration::from_secs(1);

/// Proxies close connections that are silent for long.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// With more partitions, only the last record of a step has a cursor, because the cursors would outweigh the records.
const CURSOR_EACH_MAX: usize = 64;

pub(crate) enum Event {
    Ready,
    /// In JSON.
    Record(String),
    Skipped(i64),
    Idle,
    Failure(Error),
}

/// Events, each with the cursor that continues after it.
pub(crate) type Events = Vec<(Event, Option<String>)>;

/// What to follow.
pub(crate) struct Plan {
    pub call: Call,
    pub source: Source,
    pub filter: Arc<Selector>,
    pub only: Option<i32>,
    /// Records per second, beyond which the stream skips to the end.
    pub rate: Option<usize>,
}

type FetchOutcome = (NodeId, Offsets, Vec<Result<Chunk>>);

pub(crate) struct Tail {
    plan: Plan,
    positions: Offsets,
    epochs: Epochs,
    fetches: JoinSet<FetchOutcome>,
    asked: BTreeSet<NodeId>,
    chunks: Vec<Chunk>,
    /// The monotonic time at which the current second of the rate limit ends.
    second_ends_at: Duration,
    /// The records that were sent in that second.
    sent_in_second: usize,
    /// What the quota demands before the next fetch.
    pause: Option<broker::security::Pause>,
}

impl Tail {
    pub fn new(plan: Plan, positions: Offsets, epochs: Epochs) -> Tail {
        Tail {
            plan,
            positions,
            epochs,
            fetches: JoinSet::new(),
            asked: BTreeSet::new(),
            chunks: Vec::new(),
            second_ends_at: Duration::ZERO,
            sent_in_second: 0,
            pause: None,
        }
    }

    /// The event id from which a client can resume at the current positions. `None` if there is no partition.
    pub fn cursor(&self) -> Option<String> {
        // Only recovered partitions get an epoch, so other ids keep the form that clients know.
        let Plan { call, source, .. } = &self.plan;
        let is_dated = |number| call.agent.last_recovery(source.topic.id, number) > 0;
        let dated = self.epochs.iter().filter(|it| is_dated(*it.0)).map(|it| (*it.0, *it.1));
        let text = cursor::format_dated(&self.positions, &dated.collect())?;
        Some(cursor::with_topic_id(source.topic.id, &text))
    }

    /// Waits for the next events.
    pub async fn next(&mut self) -> Result<Events> {
        let silence = Deadline::after(SILENCE_MAX);
        while !silence.has_passed() {
            self.check_access().await?;
            let events = match self.chunks.pop() {
                Some(chunk) => self.take(chunk).await?,
                None => {
                    let logout = self.plan.call.agent.logout().ended();
                    tokio::select! {
                        fetched = self.fetch() => fetched.map(|()| Events::new())?,
                        () = logout => return Err(self.check_access().await.err().unwrap_or_else(login::ended)),
                    }
                }
            };
            if !events.is_empty() {
                return Ok(events);
            }
        }
        Ok(vec![(Event::Idle, self.cursor())])
    }

    /// Fails if the stream's login has ended, or its caller may no longer read the topic.
    async fn check_access(&self) -> Result<()> {
        let call = &self.plan.call;
        if !call.gateway().guard().is_open() {
            call.app
                .logins
                .identify(call.app.gateway.guard(), &call.head.headers, call.peer)
                .await?;
        }
        call.require(Action::Read, Resource::topic(&self.plan.source.topic.name))
    }

    /// Starts a fetch at every leader that has none in flight, and waits up to a second for the first answer, whose batches it queues.
    /// Rewinds the positions that a recovery or a recreated topic has made invalid.
    async fn fetch(&mut self) -> Result<()> {
        let Plan { source, call, only, rate, .. } = &self.plan;
        if let Some(pause) = self.pause.take() {
            // Cancel the fetches in flight, because their answers would hold memory during the pause.
            (self.fetches, self.asked) = Default::default();
            pause.await;
        }

        let topic = call.gateway().current(source.topic.id)?;
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for number in cursor::partitions(&topic, *only)? {
            let position = self.positions.entry(number).or_insert(0);
            let Some(partition) = topic.partition(number) else { continue };
            let known = self.epochs.get(&number).copied().map(LeaderEpoch);
            let epoch =
                known.or(partition.safety.undated_epoch()).unwrap_or(partition.leader_epoch);
            let stored = LogPosition {
                topic: topic.id,
                partition: number,
                epoch,
                offset: Offset(*position),
            };
            // The next round asks again.
            let Ok(valid) = call.agent.validate(&topic, stored).await else { continue };
            *position = valid.offset.0;
            self.epochs.insert(number, valid.epoch.0);
            if let Some(leader) = topic
                .partition(number)
                .and_then(|it| it.leader)
                .filter(|it| !self.asked.contains(it))
            {
                by_leader.entry(leader).or_default().push((number, *position));
            }
        }

        cursor::check_count(self.positions.len())?;
        for (leader, mut from) in by_leader {
            // The first partitions may use up the fetch, so start at a random one.
            let first = call.gateway().env().random.next_u64() as usize % from.len();
            from.rotate_left(first);
            self.asked.insert(leader);
            self.fetches.spawn(ask(source.clone(), leader, from, rate.is_some()));
        }

        let Some(joined) = timeout(SECOND, self.fetches.join_next()).await else { return Ok(()) };
        let Some((leader, from, chunks)) = joined.transpose().map_err(internal)? else {
            sleep(PAUSE).await;
            return Ok(());
        };

        self.asked.remove(&leader);
        let mut refusal = None;
        for chunk in chunks {
            match chunk {
                // The position has moved meanwhile, by a skip or through a newer leader.
                Ok(chunk) if from.get(&chunk.partition) != self.positions.get(&chunk.partition) => {
                }
                // The fetch may have read later records at an offset from before a recovery.
                Ok(Chunk { partition, .. })
                    if call.agent.last_recovery(topic.id, partition)
                        > self.epochs.get(&partition).copied().unwrap_or(0) => {}
                Ok(chunk) if chunk.bytes.is_empty() => {
                    self.positions.extend([(chunk.partition, chunk.next)]);
                }
                Ok(chunk) => self.chunks.push(chunk),
                Err(error) if error.code == Code::Unavailable => {}
                Err(error) if error.code == Code::Invalid => refusal = Some(error),
                Err(error) => return Err(error),
            }
        }

        if let Some(error) = refusal {
            let mut is_explained = false;
            for (number, end) in source.ends(&Vec::from_iter(from.keys().copied())).await? {
                let Some(position) = self.positions.get_mut(&number).filter(|it| **it > end) else {
                    continue;
                };
                // Without a recovery, the position is that of an earlier topic with this name.
                if call.agent.last_recovery(topic.id, number)
                    <= self.epochs.get(&number).copied().unwrap_or(0)
                {
                    *position = 0;
                }
                is_explained = true;
            }
            if !is_explained {
                return Err(error);
            }
        }

        self.pause = call
            .agent
            .pause_for(QuotaKind::Fetch, self.chunks.iter().map(|it| it.bytes.len()).sum());
        Ok(())
    }

    /// Turns the matching records of a fetched chunk into events, and advances the position. Requeues the chunk if records remain. If the
    /// stream's rate is used up, waits for the next second and skips to the end instead.
    async fn take(&mut self, mut chunk: Chunk) -> Result<Events> {
        let now = self.plan.call.gateway().env().clock.monotonic();
        if now >= self.second_ends_at {
            self.second_ends_at = now + SECOND;
            self.sent_in_second = 0;
        }

        let allowed =
            self.plan.rate.map_or(usize::MAX, |rate| rate.saturating_sub(self.sent_in_second));
        if allowed == 0 {
            sleep(self.second_ends_at - now).await;
            return self.skip().await;
        }

        let filter = self.plan.filter.clone();
        let visiting = self.plan.call.app.work(move || {
            let mut records = Vec::new();
            let mut cost = 0;
            let has_more = chunk.visit(i64::MAX, Deadline::after(TURN), &mut |view| {
                if let Some(record) = filter.select(view) {
                    cost += record.cost();
                    records.push((record.partition, record.offset, json_text(&record)));
                }
                if records.len() < allowed && cost < STEP_BYTES {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
            Ok((chunk, records, has_more))
        });

        let (chunk, records, has_more) = visiting.await?;
        let count = records.len();
        let mut events = Events::new();
        self.sent_in_second += count;
        for (partition, offset, record) in records {
            self.positions.insert(partition, offset + 1);
            let has_cursor = self.positions.len() <= CURSOR_EACH_MAX || events.len() + 1 == count;
            events.push((Event::Record(record), if has_cursor { self.cursor() } else { None }));
        }

        self.positions.insert(chunk.partition, chunk.next);
        if has_more {
            self.chunks.push(chunk);
        }
        Ok(events)
    }

    /// Moves all positions to the ends of their partitions. Returns a `Skipped` event if that passes over any offsets.
    async fn skip(&mut self) -> Result<Events> {
        let partitions: Vec<_> = self.positions.keys().copied().collect();
        let ends = self.plan.source.locate(&partitions, Origin::Lookup(END)).await?;
        let skipped: i64 =
            ends.values().zip(self.positions.values()).map(|(end, at)| (end - at).max(0)).sum();
        self.positions = ends;
        self.chunks = Vec::new();
        Ok((skipped > 0).then(|| (Event::Skipped(skipped), self.cursor())).into_iter().collect())
    }
}

/// Fetches from one leader for a stream, and reserves memory for the batches. Fetches again if there was no memory for them. With
/// `is_paced`, pauses first.
async fn ask(
    source: Source,
    leader: NodeId,
    from: Vec<(i32, i64)>,
    is_paced: bool,
) -> FetchOutcome {
    if is_paced {
        sleep(PAUSE).await;
    }

    let mut room = source.agent.room(&source.topic.name);
    let chunks = loop {
        let fetched = source.fetch(leader, &from, FETCH_BYTES, FETCH_WAIT_MS).await;
        let mut chunks = fetched.unwrap_or_else(|error| vec![Err(error)]);
        let filled = chunks.iter_mut().flatten().filter(|it| !it.bytes.is_empty());
        if room.keep(&mut Vec::from_iter(filled.rev()), |it| &mut it.bytes) {
            break chunks;
        }
        drop(chunks);
        room.turn().await;
    };

    // A failure is answered at once, and asking again at once would spin.
    if chunks.iter().flatten().all(|it| it.bytes.is_empty()) && chunks.iter().any(Result::is_err) {
        sleep(PAUSE).await;
    }
    (leader, from.into_iter().collect(), chunks)
}
