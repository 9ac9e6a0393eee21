//! What a session reads by itself: the partitions in which it is behind, retained messages, and messages to send again.
//!
//! A failed read is repeated as long as the connection lasts.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::access::Action;
use env::clock::sleep;
use futures_util::FutureExt;
use gateway::limits::RETRY_PAUSE;
use gateway::stored::within;
use gateway::{AbortOnDrop, PartitionId, Response, Result};
use names::Trie;

use super::{CurrentChunk, Hit, OwedRetained, PartitionRead, RetainedPage, Session, in_slot};
use crate::agent::MqttAgent;
use crate::driver::inbox::Chunk;
use crate::driver::mapping::{self, MappedPartition};
use crate::machine::{
    Backlog, Marks, Message, Page, PendingRetained, RetainedMessage, Source, mark_of,
};
use crate::metrics::Dropped;
use crate::record;

/// The longest wait of a read at the end of the log. The feed has found its position by then.
const READ_WAIT: Duration = Duration::from_millis(100);

async fn pause_after_failure<T>(outcome: Result<T>) -> Result<T> {
    if let Err(error) = &outcome {
        tracing::debug!(error = error.message, "an MQTT session cannot read; trying again");
        sleep(RETRY_PAUSE).await;
    }
    outcome
}

/// Reads the next page of retained messages for a filter. While the node lacks delivery memory for it, it waits and reads again.
async fn page_for_client(
    agent: &MqttAgent,
    filter: &str,
    after: &str,
    barrier: Marks,
) -> Result<Page> {
    let remote = &agent.fanout.remote;
    let mut room = agent.room(filter);
    loop {
        let mut page = remote.retained(filter, after, barrier.clone()).await?;
        if room.keep(&mut page.found, |it| &mut it.message.payload) {
            return Ok(page);
        }
        drop(page);
        room.turn().await;
    }
}

/// Starts to read the next page of retained messages for a subscription.
fn spawn_page_read(
    agent: MqttAgent,
    owed: PendingRetained,
    barrier: Marks,
) -> AbortOnDrop<Result<Page>> {
    AbortOnDrop::new(async move {
        let page = page_for_client(&agent, &owed.filter, &owed.after, barrier).await;
        pause_after_failure(page).await
    })
}

/// The first offset from `cursor` on that has to be read: the next one at which the backlog can have a match.
fn skip(backlog: &Backlog, cursor: i64) -> i64 {
    let span = backlog.spans.iter().find(|it| it.end > cursor);
    span.map_or(backlog.scanned, |it| it.start.min(backlog.scanned)).max(cursor)
}

/// Counts the offsets of a read that have no record, where messages may have waited for the session.
fn missing(backlog: Option<&Backlog>, from: i64, read: &Response) -> u64 {
    let mut next = from;
    let mut count = 0;
    for end in read.messages.iter().map(|it| it.offset).chain([read.offset]) {
        while let start = backlog.map_or(next, |it| skip(it, next))
            && start < end
        {
            let span = backlog.and_then(|it| it.spans.iter().find(|it| it.contains(&start)));
            next = span.map_or(end, |it| it.end.min(end));
            count += next.abs_diff(start);
        }
        next = end + 1;
    }
    count
}

impl Session {
    /// A partition to read next, with its cursor.
    pub(crate) fn next_behind(&self) -> Option<(PartitionId, i64)> {
        let epoch_checks = self.catch_up.as_ref().map(|it| &*it.epoch_checks).unwrap_or_default();
        self.inbox
            .behind(self.turn, |partition| epoch_checks.iter().all(|it| it.partition != partition))
    }

    /// Begins or finishes a read in a partition that is behind. A finished read becomes the current chunk. It is pending also if no
    /// partition is behind.
    pub(crate) fn poll_behind(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(running) = self.catch_up.as_mut().and_then(|it| it.read.as_mut()) else {
            return self.begin_read();
        };
        let outcome = ready!(running.response.poll_unpin(context));
        let PartitionRead { partition, from, .. } = *running;
        self.catch_up.get_or_insert_default().read = None;

        if let (Ok(read), Some(mapped)) = (outcome, mapping::find(self.remote().node(), partition))
            && !self.agent.fanout.is_in_doubt(partition)
        {
            self.count_lost_records(&mapped, from, &read);
            if read.offset < from {
                // The log has lost its end, so what the shard knew of it is wrong.
                self.catch_up.get_or_insert_default().forget_backlog(partition);
            }
            self.take_read(&mapped, &read);
        }
        Poll::Ready(())
    }

    /// Counts the records from `from` on that compaction or retention has removed before this read.
    fn count_lost_records(&self, mapped: &MappedPartition, from: i64, read: &Response) {
        let backlog = self.catch_up.as_ref().and_then(|it| it.backlog_of(mapped.id));
        let backlog = backlog.map(|it| &it.indexed);
        let config = self.agent.gateway().topic_config(mapped.id.topic_id());

        if read.is_early {
            Dropped::Overtaken.add(missing(backlog, from, read));
            let client = &**self.agent.client();
            let topic = &*mapped.rule.topic;
            tracing::warn!(
                client,
                topic,
                from,
                to = read.offset,
                "records were deleted before an MQTT session read them"
            );
        } else if config.is_some_and(|it| it.log.cleanup.compact) {
            Dropped::Compacted.add(missing(backlog, from, read));
        }
    }

    /// Starts a read of the next partition that is behind, unless the session can rejoin its feed or no longer needs it.
    fn begin_read(&mut self) -> Poll<()> {
        let Some((partition, cursor)) = self.next_behind() else { return Poll::Pending };
        let fanout = self.agent.fanout.clone();
        let mapped = mapping::find(fanout.remote.node(), partition);
        if mapped.is_none() {
            // Count one, because nobody can tell any more how many messages waited.
            mapping::loss_of(fanout.remote.node(), partition).count();
        }

        let mapped = mapped.filter(|it| self.reaches(&it.rule.prefix));
        let catch_up = self.catch_up.get_or_insert_default();
        let backlog = catch_up.backlog_of(partition);
        let from = backlog.map_or(cursor, |it| skip(&it.indexed, cursor));
        let online_from = backlog.map_or(0, |it| it.online_from);

        match mapped {
            Some(_) if from >= online_from && fanout.rejoin(&self.inbox, partition, from) => {}
            Some(mapped) => {
                let is_behind = true;
                self.inbox.move_to(partition, from, is_behind);
                let room = self.agent.room(&mapped.rule.topic);
                let response = AbortOnDrop::new(async move {
                    // While the log is in doubt, the result would be dropped and the next read would begin at once. So pause first.
                    if fanout.is_in_doubt(partition) {
                        sleep(RETRY_PAUSE).await;
                    }
                    let read = || async {
                        let _turn = fanout.remote.turn(mapped.id, from).await;
                        fanout.remote.read(mapped.id, from, READ_WAIT).await
                    };
                    let outcome = within(room, gateway::Response::messages, read).await;
                    pause_after_failure(outcome).await
                });
                catch_up.read = Some(PartitionRead { partition, from, response });
                return Poll::Ready(());
            }
            None => self.inbox.forget(partition),
        }

        catch_up.forget_backlog(partition);
        Poll::Ready(())
    }

    /// Makes the matching messages of a read the current chunk.
    fn take_read(&mut self, mapped: &MappedPartition, read: &Response) {
        let mut filters = Trie::default();
        for (slot, filter) in self.filters() {
            filters.update(filter, |it| *it = Some(slot));
        }

        let (chunk, found) = Chunk::select(&filters, mapped, read);
        let mut hits: Vec<_> = found
            .iter()
            .flat_map(|(slot, indexes)| indexes.iter().map(|&place| Hit { place, slot: **slot }))
            .collect();
        hits.sort_unstable_by(|one, other| other.cmp(one));

        let backlog = self.catch_up.get_or_insert_default().backlog_of(mapped.id);
        let online_from = backlog.map_or(0, |it| it.online_from);
        let is_behind = true;
        self.inbox.move_to(mapped.id, read.offset, is_behind);
        self.current = Some(CurrentChunk { chunk: Arc::new(chunk), hits, online_from });
    }

    /// The next retained message that a subscription is owed, with its slot. `None` if nothing is owed.
    pub(crate) fn poll_owed(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<(u64, RetainedMessage)>> {
        let Some(catch_up) = self.catch_up.as_deref_mut() else { return Poll::Ready(None) };
        while let Some(OwedRetained { slot, owed, barrier }) = catch_up.owed.front_mut() {
            let Some(subscription) = in_slot(&self.subscriptions, *slot) else {
                // The client has unsubscribed.
                catch_up.owed.pop_front();
                catch_up.page = None;
                catch_up.next_page = None;
                continue;
            };

            let Some(page) = &mut catch_up.page else {
                let next_page = catch_up.next_page.get_or_insert_with(|| {
                    spawn_page_read(self.agent.clone(), owed.clone(), barrier.clone())
                });
                if let Ok(Page { found, resume, .. }) = ready!(next_page.poll_unpin(context)) {
                    catch_up.page = Some(RetainedPage { messages: found.into(), resume });
                }
                catch_up.next_page = None;
                continue;
            };

            let Some(kept) = page.messages.pop_front() else {
                match page.resume.take() {
                    Some(resume) => owed.after = resume,
                    None => drop(catch_up.owed.pop_front()),
                }
                catch_up.page = None;
                continue;
            };
            owed.after.clone_from(&kept.message.name);

            // A message beyond the barrier reaches the subscription from its partition. But that path drops messages with
            // QoS 0 from the time when the client was away.
            let is_beyond_barrier =
                mark_of(barrier, kept.partition).is_some_and(|it| kept.offset >= it);
            let was_away = catch_up.backlog.iter().any(|backlog| {
                backlog.indexed.partition == kept.partition && kept.offset < backlog.online_from
            });
            if !is_beyond_barrier || (was_away && subscription.qos.min(kept.message.qos) == 0) {
                return Poll::Ready(Some((*slot, kept)));
            }
        }
        Poll::Ready(None)
    }

    /// Finds a message that an earlier connection was sent. `None` if it is gone, or the client may no longer read it.
    pub fn reread(
        &self,
        source: Source,
    ) -> impl Future<Output = Result<Option<Message>>> + Send + use<> {
        let agent = self.agent.clone();
        let epoch_checks = Vec::from_iter(
            self.catch_up.iter().flat_map(|it| &it.epoch_checks).map(|it| (it.partition, it.epoch)),
        );
        // A task of its own, because a future that is not polled must not wait in the queue for delivery memory.
        AbortOnDrop::new(async move {
            let remote = &agent.fanout.remote;
            let (partition, offset) = match source {
                Source::Record(partition, offset) => (partition, offset),
                Source::Retained(name, partition, offset) => {
                    let kept = page_for_client(&agent, &name, "", Vec::new()).await?.found.pop();
                    // If another message has replaced it, its record may still exist.
                    if let Some(kept) =
                        kept.filter(|it| (it.partition, it.offset) == (partition, offset))
                    {
                        return Ok(agent.may_read_kept(&kept).then_some(kept.message));
                    }
                    (partition, offset)
                }
                Source::Arrived => return Ok(None),
            };

            let Some(mapped) = mapping::find(remote.node(), partition) else { return Ok(None) };
            // `Session::mark_lost` has marked the message.
            if offset < 0 {
                return Ok(None);
            }

            // Another record may have taken its offset.
            if let Some(epoch) = mark_of(&epoch_checks, partition)
                && offset >= remote.cut(mapped.id, epoch).await?.end
            {
                return Ok(None);
            }

            let read = within(agent.room(&mapped.rule.topic), gateway::Response::messages, || {
                remote.read(mapped.id, offset, READ_WAIT)
            })
            .await?;

            // A new leader may not serve the record yet.
            gateway::Kind::Unavailable
                .unless(read.offset != offset, "the partition has a new leader")?;
            let Some(stored) = read.messages.first().filter(|it| it.offset == offset) else {
                Dropped::Overtaken.count();
                return Ok(None);
            };

            let record = gateway::stored::parse(&stored.record);
            let name = record::name_of(&mapped.rule, &record);
            let message = record::message_of(&name, &record, &stored.record);
            let may_read = agent.may_name(Action::Read, &message.name, &mapped.rule.topic);
            Ok(may_read.then_some(message))
        })
    }
}

impl MqttAgent {
    /// Whether the client may read a retained message. The permissions on the topic that the message came from count.
    pub(crate) fn may_read_kept(&self, kept: &RetainedMessage) -> bool {
        let RetainedMessage { partition, message, topic, .. } = kept;
        // An earlier release let clients write below `$SYS`.
        if crate::special::is_system(&message.name) {
            return false;
        }
        if self.gateway().guard().is_open() {
            return true;
        }

        let image = self.gateway().image();
        let config = self.gateway().config();
        // Release 4a70d7a has stored only the id of the topic.
        let by_id = || image.topic_by_id(partition.topic_id()).map(|it| &it.name);
        let topic = topic.as_ref().or_else(by_id);
        let topic = topic.unwrap_or(&config.mqtt.rule_for(&message.name).topic);
        self.may_name(Action::Read, &message.name, topic)
    }
}
