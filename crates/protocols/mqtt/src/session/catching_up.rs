//! What a session reads by itself: the partitions in which it is behind, retained messages, and messages to send again.
//!
//! A failed read is repeated as long as the connection lasts.

use crate::agent::MqttAgent;
use gateway::rpc::Reply;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use broker::access::Action;
use env::clock::sleep;
use futures_util::FutureExt;
use gateway::limits::RETRY_PAUSE;
use gateway::stored::within;
use gateway::{PartitionId, Response, Result, Spawned};
use names::Trie;

use super::{Current, Session};
use crate::driver::inbox::Chunk;
use crate::driver::mapping::{self, Mapped};
use crate::machine::{Backlog, Kept, Marks, Message, Page, Source, mark_of};
use crate::metrics::Dropped;
use crate::record;

/// A read at the end of the log waits so long. The feed has found its position by then.
const READ_WAIT: Duration = Duration::from_millis(100);

async fn pause_after_failure<T>(outcome: Result<T>) -> Result<T> {
    if let Err(error) = &outcome {
        tracing::debug!(error = error.message, "an MQTT session cannot read; trying again");
        sleep(RETRY_PAUSE).await;
    }
    outcome
}

/// Retained messages, once the node has room for them.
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

/// The first offset from `cursor` on that has to be read.
fn skip(backlog: &Backlog, cursor: i64) -> i64 {
    let span = backlog.spans.iter().find(|it| it.end > cursor);
    span.map_or(backlog.scanned, |it| it.start.min(backlog.scanned)).max(cursor)
}

/// The offsets of a read that have no record, where messages may have waited.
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
        let doubts = self.late.as_ref().map(|it| &*it.doubts).unwrap_or_default();
        self.inbox.behind(self.turn, |partition| doubts.iter().all(|it| it.partition != partition))
    }

    /// Makes a step in a partition that is behind. That may bring a current chunk. Pending also if none is behind.
    pub(crate) fn poll_behind(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some((partition, from, read)) = self.late.as_mut().and_then(|it| it.read.as_mut())
        else {
            return self.begin_read();
        };

        let outcome = ready!(read.poll_unpin(context));
        let partition = *partition;
        let from = *from;
        self.late.get_or_insert_default().read = None;
        if let (Ok(read), Some(mapped)) = (outcome, mapping::find(self.remote().node(), partition))
            && !self.agent.fanout.is_in_doubt(partition)
        {
            let all = self.late.iter().flat_map(|it| &it.backlog);
            let backlog = all.map(|it| &it.0).find(|it| it.partition == partition);
            let config = self.agent.gateway().topic_config(partition.topic_id());
            if !read.is_early && config.is_some_and(|it| it.log.cleanup.compact) {
                Dropped::Compacted.add(missing(backlog, from, &read));
            }

            if read.is_early {
                Dropped::Overtaken.add(missing(backlog, from, &read));
                let client = &**self.agent.client();
                let topic = &*mapped.rule.topic;
                tracing::warn!(
                    client,
                    topic,
                    from,
                    to = read.offset,
                    "records were deleted before an MQTT session read them"
                );
            }

            if read.offset < from {
                // The log has lost its end, so what the shard knew of it is wrong.
                self.late.get_or_insert_default().backlog.retain(|it| it.0.partition != partition);
            }
            self.take_read(&mapped, &read);
        }
        Poll::Ready(())
    }

    fn begin_read(&mut self) -> Poll<()> {
        let Some((partition, cursor)) = self.next_behind() else { return Poll::Pending };
        let fanout = self.agent.fanout.clone();
        let mapped = mapping::find(fanout.remote.node(), partition);
        if mapped.is_none() {
            // Nobody can tell any more how many waited.
            mapping::loss_of(fanout.remote.node(), partition).count();
        }

        let mapped = mapped.filter(|it| self.reaches(&it.rule.prefix));
        let late = self.late.get_or_insert_default();
        let backlog = late.backlog.iter().find(|it| it.0.partition == partition);
        let (from, online_from) = backlog.map_or((cursor, 0), |it| (skip(&it.0, cursor), it.1));
        match mapped {
            Some(_) if from >= online_from && fanout.rejoin(&self.inbox, partition, from) => {}
            Some(mapped) => {
                self.inbox.move_to(partition, from, true);
                let room = self.agent.room(&mapped.rule.topic);
                let read = Spawned::new(async move {
                    // The result would be dropped, and the next read would begin at once.
                    if fanout.is_in_doubt(partition) {
                        sleep(RETRY_PAUSE).await;
                    }
                    let read = || async {
                        let _turn = fanout.remote.turn(mapped.id, from).await;
                        fanout.remote.read(mapped.id, from, READ_WAIT).await
                    };
                    let outcome = within(room, Reply::messages, read).await;
                    pause_after_failure(outcome).await
                });
                late.read = Some((partition, from, read));
                return Poll::Ready(());
            }
            None => self.inbox.forget(partition),
        }

        late.backlog.retain(|it| it.0.partition != partition);
        Poll::Ready(())
    }

    fn take_read(&mut self, mapped: &Mapped, read: &Response) {
        let mut filters = Trie::default();
        self.filters().for_each(|(slot, filter)| filters.update(filter, |it| *it = Some(slot)));
        let (chunk, found) = Chunk::select(&filters, mapped, read);
        let hits =
            found.iter().flat_map(|(slot, places)| places.iter().map(|place| (*place, **slot)));
        let mut hits: Vec<_> = hits.collect();
        hits.sort_unstable_by(|one, other| other.cmp(one));

        let backlog = &self.late.get_or_insert_default().backlog;
        let online_from =
            backlog.iter().find(|it| it.0.partition == mapped.id).map_or(0, |it| it.1);
        self.inbox.move_to(mapped.id, read.offset, true);
        self.current = Some(Current { chunk: Arc::new(chunk), hits, online_from });
    }

    /// The next retained message that a subscription is owed, with its slot. `None` if nothing is owed.
    pub(crate) fn poll_owed(&mut self, context: &mut Context<'_>) -> Poll<Option<(u64, Kept)>> {
        let Some(late) = self.late.as_deref_mut() else { return Poll::Ready(None) };
        while let Some((slot, owed, barrier)) = late.owed.front_mut() {
            let at = self.subscriptions.binary_search_by_key(&*slot, |it| it.0);
            let qos = at.ok().map(|at| self.subscriptions[at].1.qos);
            let is_wanted = qos.is_some();
            let Some((page, resume)) = late.page.as_mut().filter(|_| is_wanted) else {
                if !is_wanted {
                    (late.page, late.next_page, _) = (None, None, late.owed.pop_front());
                    continue;
                }

                let next = late.next_page.get_or_insert_with(|| {
                    let agent = self.agent.clone();
                    let owed = owed.clone();
                    let barrier = barrier.clone();
                    Spawned::new(async move {
                        pause_after_failure(
                            page_for_client(&agent, &owed.filter, &owed.after, barrier).await,
                        )
                        .await
                    })
                });

                late.page =
                    ready!(next.poll_unpin(context)).ok().map(|it| (it.found.into(), it.resume));
                late.next_page = None;
                continue;
            };

            match (page.pop_front(), resume) {
                (Some(kept), _) => {
                    owed.after.clone_from(&kept.message.name);
                    // A newer one reaches the subscription from its partition, unless it is dropped there.
                    let is_newer =
                        mark_of(barrier, kept.partition).is_some_and(|it| kept.offset >= it);
                    let was_away = late
                        .backlog
                        .iter()
                        .any(|it| it.0.partition == kept.partition && kept.offset < it.1);
                    if !is_newer || (was_away && qos.min(Some(kept.message.qos)) == Some(0)) {
                        return Poll::Ready(Some((*slot, kept)));
                    }
                }
                (None, Some(resume)) => {
                    owed.after = std::mem::take(resume);
                    late.page = None;
                }
                (None, None) => (late.page, _) = (None, late.owed.pop_front()),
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
        let doubts = Vec::from_iter(
            self.late.iter().flat_map(|it| &it.doubts).map(|it| (it.partition, it.epoch)),
        );
        // A task of its own, because a future that is not polled must not stand in line for room.
        Spawned::new(async move {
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
            let Some(mapped) = mapping::find(remote.node(), partition).filter(|_| offset >= 0)
            else {
                return Ok(None);
            };

            // Another record may have taken its offset.
            if let Some(epoch) = mark_of(&doubts, partition)
                && offset >= remote.cut(mapped.id, epoch).await?.end
            {
                return Ok(None);
            }

            let read = within(agent.room(&mapped.rule.topic), Reply::messages, || {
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
            let message = record::message_of(
                &record::name_of(&mapped.rule, &record),
                &record,
                &stored.record,
            );
            Ok(Some(message)
                .filter(|it| agent.may_name(Action::Read, &it.name, &mapped.rule.topic)))
        })
    }
}

impl MqttAgent {
    /// The rights on the topic that the message came from count. Release 4a70d7a has stored only the id of that topic.
    pub(crate) fn may_read_kept(&self, Kept { partition, message, topic, .. }: &Kept) -> bool {
        // An earlier release let clients write there.
        if crate::special::is_system(&message.name) {
            return false;
        }
        self.gateway().guard().is_open() || {
            let image = self.gateway().image();
            let config = self.gateway().config();
            let by_id = || image.topic_by_id(partition.topic_id()).map(|it| &it.name);
            let topic = topic.as_ref().or_else(by_id);
            self.may_name(
                Action::Read,
                &message.name,
                topic.unwrap_or(&config.mqtt.rule_for(&message.name).topic),
            )
        }
    }
}
