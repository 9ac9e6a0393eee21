//! Fetches from all leaders, with one request in flight for each, and feeds the sink.
//!
//! It never skips records silently: an offset that the log no longer has is an error. Before it fetches from a leader in a new epoch,
//! it asks whether that leader still has what was read. On each new connection, [`cuts`] also compares the records, because a restored
//! node can stay in its epoch.

mod cuts;
mod requests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, Connection, Isolation, ListedOffset, OffsetSpec, Topic,
    TopicPartition,
};
use env::JoinSet;
use env::clock::{Deadline, sleep, timeout};
use wire::ErrorCode;
use wire::messages::fetch::{FetchPartition, PartitionData};
use wire::messages::offset_for_leader_epoch::OffsetForLeaderPartition;

use self::requests::{Answer, check};
use crate::cursor::Cursor;
use crate::error::ExportError;
use crate::limits::{
    FETCH_PARTITION_BYTES, METADATA_EVERY, PAUSE_COUNTS_FOR, STUCK_AFTER, UNKNOWN_TOPIC_FOR, WAIT,
};
use crate::options::{Options, Progress, Schemas};
use crate::sink::Sink;

/// The fetch state of one partition.
#[derive(Clone, Default)]
struct State {
    /// The leader epoch in which the cursor was found valid.
    checked: Option<i32>,
    /// Whether a request for this partition is in flight.
    is_asked: bool,
    /// Whether the log is known to reach the cursor.
    is_reached: bool,
    /// Whether the log was verified to be the one that was read before.
    is_compared: bool,
    /// Whether the request in flight serves that verification.
    is_comparing: bool,
    /// The node that it was last asked at, unless that connection has failed since.
    node: Option<i32>,
    /// The value of `turn` when it last returned records. Requests list the lowest first, because a response fills up in that order.
    served: u64,
}

/// A node, the partitions that it was asked for with their leader epochs, and its answer.
type Reply = (i32, BTreeMap<usize, i32>, Result<(Connection, Answer), ClientError>);

pub(crate) struct Reader {
    pub(crate) sink: Sink,
    cluster: Cluster,
    options: Options,
    topic: Arc<Topic>,
    states: Vec<State>,
    asking: JoinSet<Reply>,
    busy_nodes: HashSet<i32>,
    /// One connection for each node. Each is used until it fails, so that no restart of a node goes unnoticed.
    connections: HashMap<i32, Connection>,
    /// `--rate` allows the next request at this time.
    paused_until: Duration,
    /// The nodes whose last answer asked for a pause, and when that ends.
    pausing_nodes: HashMap<i32, Duration>,
    turn: u64,
    refresh: Deadline,
    unknown_until: Option<Deadline>,
}

fn batches_in(data: &PartitionData) -> bytes::Bytes {
    data.records.as_ref().and_then(wire::Records::to_bytes).unwrap_or_default()
}

/// The listed offset, or `i64::MAX` if there is none, as for a time after the last record.
fn offset_of(listed: &ListedOffset) -> i64 {
    listed.offset.map_or(i64::MAX, |it| it.0)
}

impl Reader {
    /// Locks the output directory, and finds where each partition starts and, without `follows`, ends. A first run records its start
    /// offsets.
    pub(crate) async fn open(cluster: &Cluster, options: &Options) -> Result<Reader, ExportError> {
        let topic = cluster.topic(&options.topic).await?;
        let id = topic.id.unwrap_or_default();
        let count = topic.partitions.len();
        let mut reader = Reader {
            sink: Sink::open(cluster.env(), options)?,
            cluster: cluster.with_own_connections(),
            options: options.clone(),
            topic,
            states: vec![State::default(); count],
            asking: JoinSet::new(),
            busy_nodes: HashSet::new(),
            connections: HashMap::new(),
            paused_until: Duration::ZERO,
            pausing_nodes: HashMap::new(),
            turn: 0,
            refresh: Deadline::after(METADATA_EVERY),
            unknown_until: None,
        };

        let ends = reader.list(0..count, OffsetSpec::Latest, Isolation::ReadCommitted).await?;
        reader.sink.progress.was_continued = !reader.sink.folder.is_new()?;
        if !reader.sink.progress.was_continued {
            let find = |spec| reader.offsets(0..count, spec, Isolation::ReadCommitted);
            let firsts = find(OffsetSpec::Earliest).await?;
            let wanted = find(options.from).await?;
            let starts = wanted.iter().zip(firsts).zip(&ends).zip(reader.newest_ms().await?);
            let starts = starts.map(|(((wanted, first), end), newest_ms)| {
                let next = first.max(offset_of(end).min(*wanted));
                // This epoch ends at `next` or later, unless the log is cut.
                let epoch = if next > 0 { end.leader_epoch.map(|it| it.0) } else { None };
                Cursor { epoch, ..Cursor::at(next, newest_ms, id) }
            });
            reader.sink.folder.begin(&starts.collect::<Vec<_>>())?;
        }

        reader.sink.grow(count, id)?;
        if !options.follows {
            let mut total = 0;
            for ((part, state), end) in
                reader.sink.parts.iter_mut().zip(&mut reader.states).zip(ends.iter().map(offset_of))
            {
                part.end = end;
                state.is_reached = part.cursor.next <= end;
                total += end.saturating_sub(part.cursor.next).max(0).unsigned_abs();
            }
            reader.sink.progress.offsets_total = Some(total);
        }
        Ok(reader)
    }

    fn place(&self, partition: usize) -> TopicPartition {
        TopicPartition::new(self.topic.name.clone(), i32::try_from(partition).unwrap_or(i32::MAX))
    }

    async fn list(
        &self,
        partitions: std::ops::Range<usize>,
        spec: OffsetSpec,
        isolation: Isolation,
    ) -> Result<Vec<ListedOffset>, ClientError> {
        let wanted: Vec<_> = partitions.map(|it| (self.place(it), spec)).collect();
        Admin::new(&self.cluster).list_offsets(isolation, &wanted).await
    }

    async fn offsets(
        &self,
        partitions: std::ops::Range<usize>,
        spec: OffsetSpec,
        isolation: Isolation,
    ) -> Result<Vec<i64>, ClientError> {
        Ok(self.list(partitions, spec, isolation).await?.iter().map(offset_of).collect())
    }

    fn pause(&self) -> Duration {
        self.paused_until.saturating_sub(self.cluster.env().clock.monotonic())
    }

    /// Records the pauses that `--rate` and the node demand after a fetch of `bytes`. Throttles the disk writes while any node asks for
    /// pauses.
    fn note_fetched(&mut self, node: i32, bytes: usize, pause: Duration) {
        let now = self.cluster.env().clock.monotonic();
        if let Some(rate) = self.options.rate {
            self.paused_until = now + Duration::from_secs_f64(bytes as f64 / rate.max(1) as f64);
        }
        // A node's request for a pause expires, because that node may have no more records and so never answer again.
        self.pausing_nodes.retain(|it, end| *it != node && now < *end + PAUSE_COUNTS_FOR);
        if !pause.is_zero() {
            self.pausing_nodes.insert(node, now + pause);
        }
        self.sink.set_yielding(!self.pausing_nodes.is_empty());
    }

    /// Whether a partition is exported up to its end, and its log is verified to be the one that was read.
    fn is_done(&self, partition: usize) -> bool {
        let part = &self.sink.parts[partition];
        let state = &self.states[partition];
        let is_valid = part.cursor.epoch.is_none() || state.checked.is_some();
        let is_compared = state.is_compared || part.cursor.next == 0;
        part.cursor.next >= part.end && state.is_reached && is_valid && is_compared
    }

    /// Fetches until all partitions are done, and retries transient failures. Without `follows`, fails after [`STUCK_AFTER`] without
    /// progress.
    pub(crate) async fn run(
        &mut self,
        schemas: &impl Schemas,
        report: &mut dyn FnMut(&Progress),
    ) -> Result<(), ExportError> {
        let mut stuck_deadline = Deadline::after(STUCK_AFTER);
        let mut next_warning = Deadline::after(WAIT);
        let mut failure = None::<ExportError>;
        while let Some(partition) = (0..self.states.len()).find(|it| !self.is_done(*it)) {
            if !self.options.follows && stuck_deadline.has_passed() {
                let next = self.sink.parts[partition].cursor.next;
                return Err(
                    failure.unwrap_or(ExportError::Stuck { place: self.place(partition), next })
                );
            }

            let before = self.sink.progress.offsets;
            let stepped = self.step(schemas).await;
            let has_moved = self.sink.progress.offsets > before || !self.pause().is_zero();
            if has_moved {
                failure = None;
            }
            match stepped {
                Err(error) if error.is_retriable() => {
                    if next_warning.has_passed() {
                        tracing::warn!(%error, "reading failed, trying again");
                        next_warning = Deadline::after(METADATA_EVERY);
                    }
                    self.refresh = Deadline::after(Duration::ZERO);
                    failure = Some(error);
                    sleep(WAIT).await;
                }
                other => other?,
            }

            self.sink.save(self.options.file_age).await?;
            // The deadline is renewed after the save, because that may wait for a slow bucket.
            if has_moved {
                stuck_deadline = Deadline::after(STUCK_AFTER);
            }
            report(&self.sink.progress);
        }
        Ok(())
    }

    /// Refreshes the metadata if that is due, sends requests to the idle leaders, and handles at most one answer. During a pause, it
    /// only sleeps.
    async fn step(&mut self, schemas: &impl Schemas) -> Result<(), ExportError> {
        if self.refresh.has_passed() {
            self.read_metadata().await?;
        }

        // Unlike a pause for `--rate`, a pause that a node demands does not count as progress of the run.
        let throttled_until = self.pausing_nodes.values().max().copied().unwrap_or_default();
        let throttle = throttled_until.saturating_sub(self.cluster.env().clock.monotonic());
        let pause = self.pause().max(throttle);
        if !pause.is_zero() {
            sleep(pause.min(WAIT)).await;
            return Ok(());
        }

        self.ask();
        let (node, asked, answer) = match timeout(2 * WAIT, self.asking.join_next()).await {
            None => return Ok(()),
            Some(Some(Ok(reply))) => reply,
            Some(Some(Err(error))) => std::panic::resume_unwind(error.into_panic()),
            Some(None) => {
                let first = (0..self.states.len()).find(|it| !self.is_done(*it));
                let TopicPartition { topic, partition } = self.place(first.unwrap_or(0));
                return Err(ClientError::NoLeader { topic: topic.to_string(), partition }.into());
            }
        };

        self.busy_nodes.remove(&node);
        asked.keys().for_each(|it| self.states[*it].is_asked = false);
        let asked_partition = |number: i32| asked.get_key_value(&usize::try_from(number).ok()?);

        // One partition that fails must not hold up the others.
        let mut result = Ok(());
        let mut note = |outcome: Result<(), ExportError>| match outcome {
            Err(error) if error.is_retriable() => {
                result = Err(error);
                Ok(())
            }
            other => other,
        };
        if answer.is_err() {
            self.states.iter_mut().for_each(|state| _ = state.node.take_if(|it| *it == node));
        }

        let (connection, answer) = answer?;
        self.connections.insert(node, connection);
        match answer {
            Answer::NoEpochs => {
                asked.iter().for_each(|(it, epoch)| self.states[*it].checked = Some(*epoch));
            }
            Answer::Epochs(ends) => {
                for end in ends {
                    let Some((&partition, &epoch)) = asked_partition(end.partition) else {
                        continue;
                    };
                    let answered =
                        check("OffsetForLeaderEpoch", &self.place(partition), end.error_code);
                    if answered.is_ok() {
                        let cursor = self.sink.parts[partition].cursor;
                        // A leader knows no end for an epoch that it has not reached.
                        if end.end_offset < 0 && epoch >= 0 && cursor.epoch > Some(epoch) {
                            return Err(self.cut(partition, cursor.next - 1).await);
                        }
                        if (0..cursor.next).contains(&end.end_offset) {
                            return Err(self.cut(partition, end.end_offset).await);
                        }
                        self.states[partition].checked = Some(epoch);
                    }
                    note(answered.map_err(Into::into))?;
                }
            }
            Answer::Records(all, pause) => {
                let bytes: usize = all.iter().map(|it| batches_in(it).len()).sum();
                self.note_fetched(node, bytes, pause);
                for data in all {
                    let Some((&partition, &epoch)) = asked_partition(data.partition_index) else {
                        continue;
                    };
                    self.states[partition].checked = Some(epoch);
                    let taken = self.take(partition, &data, bytes == 0, schemas).await;
                    let is_registry = matches!(taken, Err(ExportError::Registry(_)));
                    note(taken)?;
                    if is_registry {
                        break;
                    }
                }
            }
        }
        result
    }

    /// Refreshes the topic's leaders, and adds new partitions if the export follows. Fails if the topic was recreated, or stays
    /// unknown.
    async fn read_metadata(&mut self) -> Result<(), ExportError> {
        self.cluster.uncache_topic(&self.topic.name);
        let topic = match self.cluster.topic(&self.topic.name).await {
            Err(error @ ClientError::UnknownTopic { .. }) => {
                let until = self.unknown_until.get_or_insert(Deadline::after(UNKNOWN_TOPIC_FOR));
                return if until.has_passed() { Err(error.into()) } else { Ok(()) };
            }
            found => found?,
        };
        if topic.id != self.topic.id {
            return Err(ExportError::OtherTopic(self.sink.folder.dir.clone()));
        }
        if self.options.follows {
            self.sink.grow(topic.partitions.len(), topic.id.unwrap_or_default())?;
            self.states.resize(self.sink.parts.len(), State::default());
        }

        let all_have_leaders = topic.partitions.iter().all(|it| it.leader.is_some());
        self.refresh = Deadline::after(if all_have_leaders { METADATA_EVERY } else { WAIT });
        self.topic = topic;
        self.unknown_until = None;
        Ok(())
    }

    /// Sends a request to each leader that has none in flight: an epoch check if one of its partitions needs that, and a fetch
    /// otherwise.
    fn ask(&mut self) {
        let mut by_node: BTreeMap<i32, Vec<(usize, i32, i32)>> = BTreeMap::new();
        for (index, partition) in self.topic.partitions.iter().take(self.states.len()).enumerate() {
            if let Some(node) = partition.leader.filter(|it| !self.busy_nodes.contains(it))
                && !self.states[index].is_asked
                && !self.is_done(index)
            {
                let epoch = partition.leader_epoch.map_or(-1, |it| it.0);
                by_node.entry(node).or_default().push((index, partition.id, epoch));
            }
        }
        for (node, mut partitions) in by_node {
            partitions.sort_by_key(|it| self.states[it.0].served);
            let mut checks = Vec::new();
            let mut fetches = Vec::new();
            for &(index, partition, current_leader_epoch) in &partitions {
                let cursor = self.sink.parts[index].cursor;
                let state = &mut self.states[index];
                state.is_compared &= state.node.replace(node) == Some(node);
                let last_exported =
                    if state.is_compared { None } else { cursor.last.map(|(offset, _)| offset) };
                state.is_comparing = !state.is_compared;

                match cursor.epoch {
                    Some(leader_epoch)
                        if self.states[index].checked != Some(current_leader_epoch) =>
                    {
                        checks.push(OffsetForLeaderPartition {
                            partition,
                            current_leader_epoch,
                            leader_epoch,
                        });
                    }
                    _ => fetches.push(FetchPartition {
                        partition,
                        current_leader_epoch,
                        fetch_offset: last_exported.unwrap_or(cursor.next),
                        partition_max_bytes: FETCH_PARTITION_BYTES,
                        ..FetchPartition::default()
                    }),
                }
                self.states[index].is_asked = true;
            }

            self.busy_nodes.insert(node);
            let cluster = self.cluster.clone();
            let topic = self.topic.clone();
            let mode = requests::FetchMode {
                follows: self.options.follows,
                yields: self.pausing_nodes.contains_key(&node),
            };
            let compares = partitions.iter().any(|it| self.states[it.0].is_comparing);
            let wait = if compares { Duration::ZERO } else { WAIT };
            let open_connection = self.connections.remove(&node);
            self.asking.spawn(async move {
                let answer = async {
                    let connection = match open_connection {
                        Some(connection) => connection,
                        None => cluster.node(node).await?,
                    };
                    let answer = if checks.is_empty() {
                        requests::fetch(&cluster, &connection, &topic, fetches, mode, wait).await
                    } else {
                        requests::epochs(&connection, &topic, checks).await
                    };
                    Ok((connection, answer?))
                };
                let answer = answer.await;
                (node, partitions.iter().map(|it| (it.0, it.2)).collect(), answer)
            });
        }
    }

    /// Handles one partition of a fetch response: verifies the log if that is due, and passes the batches to the sink.
    async fn take(
        &mut self,
        partition: usize,
        data: &PartitionData,
        is_response_empty: bool,
        schemas: &impl Schemas,
    ) -> Result<(), ExportError> {
        match check("Fetch", &self.place(partition), data.error_code) {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                return self.out_of_range(partition).await;
            }
            other => other?,
        }

        let bytes = batches_in(data);
        let cursor = self.sink.parts[partition].cursor;
        if self.states[partition].is_comparing {
            if cursor.last.is_some() && data.high_watermark < cursor.next {
                return self.out_of_range(partition).await;
            }
            // Other partitions may have filled the response. If none has, compaction has taken the last record.
            if bytes.is_empty() && !is_response_empty && cursor.last.is_some() {
                return Ok(());
            }
            self.compare(partition, &bytes).await?;
        }

        self.states[partition].is_reached = true;
        if !bytes.is_empty() {
            self.turn += 1;
            self.states[partition].served = self.turn;
            let aborted = data.aborted_transactions.as_deref().unwrap_or_default();
            self.sink.take(partition, &bytes, aborted, schemas).await?;
        }
        Ok(())
    }

    /// Handles an offset that is out of range. A cursor beyond the log's end is a truncation. A cursor below its start is an error,
    /// unless `skips_missing` allows the gap.
    async fn out_of_range(&mut self, partition: usize) -> Result<(), ExportError> {
        let find = async |spec| {
            let found = self.offsets(partition..partition + 1, spec, Isolation::ReadUncommitted);
            found.await.map(|it| it.first().copied().unwrap_or(0))
        };
        let start = find(OffsetSpec::Earliest).await?;
        let end = find(OffsetSpec::Latest).await?;
        let place = self.place(partition);
        let next = self.sink.parts[partition].cursor.next;

        if next > end {
            return Err(self.cut(partition, end).await);
        } else if next >= start {
            // The leader has changed between the two answers, or retention has taken the last exported record.
            if self.sink.parts[partition].cursor.last.take_if(|it| it.0 < start).is_none() {
                sleep(WAIT).await;
            }
        } else if self.options.skips_missing {
            tracing::warn!(partition = %place, from = next, to = start, "skipping deleted records");
            self.sink.progress.skipped += start.abs_diff(next);
            self.sink.witness(partition, self.cluster.env().clock.wall_ms());
            self.sink.advance(partition, start, None);
        } else {
            return Err(ExportError::Expired { place, next, start });
        }
        Ok(())
    }
}
