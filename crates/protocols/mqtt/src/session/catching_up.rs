//! What a session reads by itself: the partitions in which it is behind, retained messages, and
//! messages to send again.
//!
//! A failed read is repeated as long as the connection lasts.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::access::Action;
use broker::key_filters::KeyFilters;
use env::clock::sleep;
use futures_util::FutureExt;
use gateway::limits::RETRY_BACKOFF;
use gateway::stored::read_within_budget;
use gateway::{AbortOnDrop, PartitionId, ReadSelection, Response, Result};
use names::FilterTrie;

use super::{
    CurrentChunk, Hit, PartitionRead, RetainedCursor, RetainedPage, Session, find_subscription,
};
use crate::agent::MqttAgent;
use crate::driver::inbox::Chunk;
use crate::driver::mapping::{self, MappedPartition};
use crate::machine::{
    Backlog, Message, Page, PartitionOffsets, PendingRetained, RetainedMessage, Source,
    partition_value,
};
use crate::metrics::Dropped;
use crate::record;

/// The longest wait of a read at the end of the log. The fetcher has found its position by then.
const FETCH_WAIT: Duration = Duration::from_millis(100);

async fn pause_after_failure<T>(outcome: Result<T>) -> Result<T> {
    if let Err(error) = &outcome {
        tracing::debug!(
            error = error.message,
            "an MQTT session cannot read; trying again"
        );
        sleep(RETRY_BACKOFF).await;
    }
    outcome
}

/// Reads the page of retained messages that match `filter` and follow the MQTT topic `after`. The
/// shards first catch up to the log offsets in `barrier`.
///
/// If the node's memory for deliveries cannot hold the page, this drops it, waits, and reads it
/// again.
async fn fetch_retained_page(
    agent: &MqttAgent,
    filter: &str,
    after: &str,
    barrier: PartitionOffsets,
) -> Result<Page> {
    let shard_client = &agent.fanout.shard_client;
    let mut memory_reservation = agent.new_delivery_reservation(filter);
    loop {
        let mut page = shard_client
            .fetch_retained(filter, after, barrier.clone())
            .await?;
        if memory_reservation
            .try_attach_to(&mut page.found, |retained| &mut retained.message.payload)
        {
            return Ok(page);
        }
        drop(page);
        memory_reservation.wait_for_memory().await;
    }
}

/// Spawns the read of the next page of retained messages for a subscription. The shards first catch
/// up to the log offsets in `barrier`. A failure is returned after a pause, because the caller
/// retries at once.
fn spawn_page_read(
    agent: MqttAgent,
    pending: PendingRetained,
    barrier: PartitionOffsets,
) -> AbortOnDrop<Result<Page>> {
    AbortOnDrop::new(async move {
        let page = fetch_retained_page(&agent, &pending.filter, &pending.after, barrier).await;
        pause_after_failure(page).await
    })
}

/// The first offset from `cursor` on that has to be read: the next one at which the backlog can
/// have a match.
fn next_candidate_offset(backlog: &Backlog, cursor: i64) -> i64 {
    let span = backlog.spans.iter().find(|span| span.end > cursor);
    span.map_or(backlog.indexed_end, |span| {
        span.start.min(backlog.indexed_end)
    })
    .max(cursor)
}

/// Where a filtered read from `from` may end: after the backlog's last match, if that is still to
/// come.
fn search_end(backlog: &Backlog, from: i64) -> i64 {
    let last_end = backlog.spans.iter().map(|span| span.end).max();
    last_end.filter(|end| *end > from).unwrap_or(i64::MAX)
}

/// Counts the offsets from `from` to the end of a read that have no record, as after compaction or
/// retention.
///
/// `backlog` has the offset ranges (spans) in which the session's filters had matched. If it is
/// given, only gaps in those ranges count.
fn count_missing_offsets(backlog: Option<&Backlog>, from: i64, response: &Response) -> u64 {
    let mut next = from;
    let mut count = 0;
    // Each gap runs from `next` to the offset of the next record.
    for end in response
        .messages
        .iter()
        .map(|stored| stored.offset)
        .chain([response.offset])
    {
        while let start = backlog.map_or(next, |backlog| next_candidate_offset(backlog, next))
            && start < end
        {
            let span =
                backlog.and_then(|backlog| backlog.spans.iter().find(|span| span.contains(&start)));
            next = span.map_or(end, |span| span.end.min(end));
            count += next.abs_diff(start);
        }
        next = end + 1;
    }
    count
}

impl Session {
    /// A partition to read next, with its cursor.
    pub(crate) fn next_lagging_partition(&self) -> Option<(PartitionId, i64)> {
        let epoch_checks = self
            .catch_up
            .as_ref()
            .map(|catch_up| &*catch_up.epoch_checks)
            .unwrap_or_default();
        self.inbox
            .next_lagging_partition(self.rotation, |partition| {
                epoch_checks
                    .iter()
                    .all(|check| check.partition != partition)
            })
    }

    /// Begins or finishes a catch-up read in a partition where the session lags behind the node's
    /// fetcher. A finished read becomes the chunk to deliver. It is pending also if no partition
    /// lags.
    pub(crate) fn poll_catch_up(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(running) = self
            .catch_up
            .as_mut()
            .and_then(|catch_up| catch_up.read.as_mut())
        else {
            return self.begin_catch_up_read();
        };
        let outcome = ready!(running.response.poll_unpin(context));
        let PartitionRead {
            partition, from, ..
        } = *running;
        let filters = running.filters.take();
        self.catch_up.get_or_insert_default().read = None;

        if let (Ok(response), Some(mapped)) = (
            outcome,
            mapping::find(self.shard_client().node(), partition),
        ) && !self.agent.fanout.may_be_truncated(partition)
            // A subscription that began during the read may match records that it has left out.
            && (filters.is_none() || filters == self.key_filters(&mapped))
        {
            self.count_lost_records(&mapped, from, &response);
            if response.offset < from {
                // The log was truncated, so the stored ranges in which the session's filters had
                // matched are wrong.
                self.catch_up
                    .get_or_insert_default()
                    .forget_backlog(partition);
            }
            self.set_current_chunk(&mapped, &response);
        }
        Poll::Ready(())
    }

    /// The keys of the records that the session reads in a partition. `None` if it reads all.
    fn key_filters(&self, mapped: &MappedPartition) -> Option<KeyFilters> {
        // Only an unfiltered read shows which records compaction has removed.
        if self.is_compacted(mapped) {
            return None;
        }
        record::key_filters_of(&mapped.mapping, self.filters().map(|(_, filter)| filter))
    }

    fn is_compacted(&self, mapped: &MappedPartition) -> bool {
        let config = self.agent.gateway().topic_config(mapped.id.topic_id());
        config.is_some_and(|config| config.log.cleanup.compact)
    }

    /// Counts the records from `from` on that compaction or retention has removed before this read.
    fn count_lost_records(&self, mapped: &MappedPartition, from: i64, response: &Response) {
        let backlog = self
            .catch_up
            .as_ref()
            .and_then(|catch_up| catch_up.backlog_of(mapped.id));
        let backlog = backlog.map(|backlog| &backlog.indexed);

        // `is_early` says that retention has deleted the records at `from`.
        if response.is_early {
            Dropped::Overtaken.add(count_missing_offsets(backlog, from, response));
            let client = &**self.agent.client_id();
            let topic = &*mapped.mapping.topic;
            tracing::warn!(
                client,
                topic,
                from,
                to = response.offset,
                "records were deleted before an MQTT session read them"
            );
        } else if self.is_compacted(mapped) {
            Dropped::Compacted.add(count_missing_offsets(backlog, from, response));
        }
    }

    /// Starts a catch-up read of the next lagging partition, unless the session has caught up with
    /// the node's fetcher or no longer subscribes to the partition.
    fn begin_catch_up_read(&mut self) -> Poll<()> {
        let Some((partition, cursor)) = self.next_lagging_partition() else {
            return Poll::Pending;
        };
        let fanout = self.agent.fanout.clone();
        let mapped = mapping::find(fanout.shard_client.node(), partition);
        if mapped.is_none() {
            // Count one, because nobody can tell any more how many messages waited.
            mapping::drop_reason(fanout.shard_client.node(), partition).count();
        }

        let mapped = mapped.filter(|mapped| self.can_match_prefix(&mapped.mapping.prefix));
        let catch_up = self.catch_up.get_or_insert_default();
        let backlog = catch_up.backlog_of(partition);
        // Skip the offsets at which the session's filters are known not to have matched.
        let from = backlog.map_or(cursor, |backlog| {
            next_candidate_offset(&backlog.indexed, cursor)
        });
        let end = backlog.map_or(i64::MAX, |backlog| search_end(&backlog.indexed, from));
        let reconnect_offset = backlog.map_or(0, |backlog| backlog.reconnect_offset);

        match mapped {
            // The session has read all that came while it was offline, and the node's fetcher takes
            // over.
            Some(_) if from >= reconnect_offset && fanout.rejoin(&self.inbox, partition, from) => {}
            Some(mapped) => {
                self.inbox.set_behind_cursor(partition, from);
                let memory_reservation = self.agent.new_delivery_reservation(&mapped.mapping.topic);
                let filters = self.key_filters(&mapped);
                let selection = filters
                    .clone()
                    .map(|filters| ReadSelection { filters, end });
                let response = AbortOnDrop::new(async move {
                    // While the log may be truncated, the result would be dropped and the next read
                    // would begin at once. So pause first.
                    if fanout.may_be_truncated(partition) {
                        sleep(RETRY_BACKOFF).await;
                    }
                    let read = || async {
                        let _read_permit = fanout
                            .shard_client
                            .acquire_catch_up_permit(mapped.id, from)
                            .await;
                        let client = &fanout.shard_client;
                        match selection.clone() {
                            Some(selection) => {
                                client
                                    .read_filtered(mapped.id, from, selection, FETCH_WAIT)
                                    .await
                            }
                            None => client.read(mapped.id, from, FETCH_WAIT).await,
                        }
                    };
                    let outcome =
                        read_within_budget(memory_reservation, gateway::Response::messages, read)
                            .await;
                    pause_after_failure(outcome).await
                });
                self.catch_up.get_or_insert_default().read = Some(PartitionRead {
                    partition,
                    from,
                    filters,
                    response,
                });
                return Poll::Ready(());
            }
            None => self.inbox.remove_cursor(partition),
        }

        self.catch_up
            .get_or_insert_default()
            .forget_backlog(partition);
        Poll::Ready(())
    }

    /// Matches the records of a catch-up read against the session's filters, and makes them the
    /// chunk to deliver next. A hit pairs a message with a subscription that matches it.
    fn set_current_chunk(&mut self, mapped: &MappedPartition, response: &Response) {
        let mut filters = FilterTrie::default();
        for (subscription_key, filter) in self.filters() {
            filters.update(filter, |value| *value = Some(subscription_key));
        }

        let (chunk, matches) = Chunk::match_records(&filters, mapped, response);
        let mut hits: Vec<_> = matches
            .iter()
            .flat_map(|(subscription_key, indexes)| {
                indexes.iter().map(|&message_index| Hit {
                    message_index,
                    subscription_key: **subscription_key,
                })
            })
            .collect();
        // Descending order, so that the next hit can be popped from the end.
        hits.sort_unstable_by(|one, other| other.cmp(one));

        // Records below this offset were published while the client was offline.
        let backlog = self.catch_up.get_or_insert_default().backlog_of(mapped.id);
        let reconnect_offset = backlog.map_or(0, |backlog| backlog.reconnect_offset);
        self.inbox.set_behind_cursor(mapped.id, response.offset);
        self.current_chunk = Some(CurrentChunk {
            chunk: Arc::new(chunk),
            hits,
            reconnect_offset,
        });
    }

    /// The next retained message that a new subscription has yet to receive, with the subscription
    /// key. `None` if there is none left.
    pub(crate) fn poll_retained(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<(u64, RetainedMessage)>> {
        let Some(catch_up) = self.catch_up.as_deref_mut() else {
            return Poll::Ready(None);
        };
        while let Some(RetainedCursor {
            subscription_key,
            pending,
            live_start_offsets: barrier,
        }) = catch_up.pending_retained.front_mut()
        {
            let Some(subscription) = find_subscription(&self.subscriptions, *subscription_key)
            else {
                // The client has unsubscribed.
                catch_up.pending_retained.pop_front();
                catch_up.page = None;
                catch_up.next_page = None;
                continue;
            };

            let Some(page) = &mut catch_up.page else {
                let next_page = catch_up.next_page.get_or_insert_with(|| {
                    spawn_page_read(self.agent.clone(), pending.clone(), barrier.clone())
                });
                if let Ok(Page { found, resume, .. }) = ready!(next_page.poll_unpin(context)) {
                    catch_up.page = Some(RetainedPage {
                        messages: found.into(),
                        resume,
                    });
                }
                catch_up.next_page = None;
                continue;
            };

            let Some(retained) = page.messages.pop_front() else {
                match page.resume.take() {
                    Some(resume) => pending.after = resume,
                    None => drop(catch_up.pending_retained.pop_front()),
                }
                catch_up.page = None;
                continue;
            };
            pending.after.clone_from(&retained.message.name);

            // A message beyond the barrier reaches the subscription from its partition. But that
            // path drops messages with QoS 0 from the time when the client was offline.
            let is_beyond_barrier = partition_value(barrier, retained.partition)
                .is_some_and(|barrier_offset| retained.offset >= barrier_offset);
            let was_offline = catch_up.backlog.iter().any(|backlog| {
                backlog.indexed.partition == retained.partition
                    && retained.offset < backlog.reconnect_offset
            });
            if !is_beyond_barrier
                || (was_offline && subscription.qos.min(retained.message.qos) == 0)
            {
                return Poll::Ready(Some((*subscription_key, retained)));
            }
        }
        Poll::Ready(None)
    }

    /// Reads a message again that an earlier connection has sent, for its retransmission. `None` if
    /// it is gone, or the client may no longer read it.
    pub fn reread(
        &self,
        source: Source,
    ) -> impl Future<Output = Result<Option<Message>>> + Send + use<> {
        let agent = self.agent.clone();
        let epoch_checks = Vec::from_iter(
            self.catch_up
                .iter()
                .flat_map(|catch_up| &catch_up.epoch_checks)
                .map(|check| (check.partition, check.epoch)),
        );
        // A task of its own, because a future that is not polled must not wait in the queue for
        // delivery memory.
        AbortOnDrop::new(async move {
            let shard_client = &agent.fanout.shard_client;
            let (partition, offset) = match source {
                Source::Record(partition, offset) => (partition, offset),
                Source::Retained(name, partition, offset) => {
                    let retained = fetch_retained_page(&agent, &name, "", Vec::new())
                        .await?
                        .found
                        .pop();
                    // If another message has replaced it, its record may still exist.
                    if let Some(retained) = retained.filter(|retained| {
                        (retained.partition, retained.offset) == (partition, offset)
                    }) {
                        return Ok(agent
                            .may_read_retained(&retained)
                            .then_some(retained.message));
                    }
                    (partition, offset)
                }
                Source::Arrived => return Ok(None),
            };

            let Some(mapped) = mapping::find(shard_client.node(), partition) else {
                return Ok(None);
            };
            // `Session::invalidate_truncated` has marked the message.
            if offset < 0 {
                return Ok(None);
            }

            // Another record may have taken its offset.
            if let Some(epoch) = partition_value(&epoch_checks, partition)
                && offset
                    >= shard_client
                        .end_offset_for_epoch(mapped.id, epoch)
                        .await?
                        .end_offset
            {
                return Ok(None);
            }

            let response = read_within_budget(
                agent.new_delivery_reservation(&mapped.mapping.topic),
                gateway::Response::messages,
                || shard_client.read(mapped.id, offset, FETCH_WAIT),
            )
            .await?;

            // A new leader may not serve the record yet.
            gateway::Kind::Unavailable
                .ensure(response.offset != offset, "the partition has a new leader")?;
            let Some(stored) = response
                .messages
                .first()
                .filter(|stored| stored.offset == offset)
            else {
                Dropped::Overtaken.count();
                return Ok(None);
            };

            let record = gateway::stored::parse_record(&stored.record);
            let name = record::mqtt_topic_of(&mapped.mapping, &record);
            let message = record::message_of(&name, &record, &stored.record);
            let may_read = agent.is_authorized(Action::Read, &message.name, &mapped.mapping.topic);
            Ok(may_read.then_some(message))
        })
    }
}

impl MqttAgent {
    /// Whether the client may read a retained message. The permissions on the topic that the
    /// message came from count.
    pub(crate) fn may_read_retained(&self, retained: &RetainedMessage) -> bool {
        let RetainedMessage {
            partition,
            message,
            topic,
            ..
        } = retained;
        // An earlier release let clients write below `$SYS`.
        if crate::special::is_system_topic(&message.name) {
            return false;
        }
        if self.gateway().guard().is_auth_disabled() {
            return true;
        }

        let image = self.gateway().image();
        let config = self.gateway().config();
        let topic = topic
            .as_ref()
            .or_else(|| crate::legacy::retained_topic(&image, *partition));
        let topic = topic.unwrap_or(&config.mqtt.rule_for(&message.name).topic);
        self.is_authorized(Action::Read, &message.name, topic)
    }
}
