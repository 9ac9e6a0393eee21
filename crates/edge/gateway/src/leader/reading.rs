//! Serves the requests of consumers at the leader of a partition.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use broker::TopicRef;
use broker::config::ConsumeOrder;
use broker::entries::Entry;
use broker::error::ReadRefusal;
use broker::offsets::OffsetAt;
use broker::queues::{Lease, Line, Selector, Subscription};
use broker::read::{Isolation, wait_for_more};
use env::clock::timeout;
use messages::message_group;
use records::delivery::QueueId;
use records::{Offset, Timestamp};

use super::Leader;
use crate::error::{Kind, Result, unavailable};
use crate::filter::{Expression, Filter, Properties};
use crate::request::{AwaitRecords, Disposition, Position, Pull, PullResult, Source};
use crate::stored::{Response, Stored, TopicAndPartition};

/// Applies a consumer's filter to the records of a topic, and finds their ordering keys.
struct Selection {
    topic: Arc<str>,
    filter: Filter,
    /// Whether every record's key orders it, and not only an explicit message group.
    all_keys: bool,
}

impl Selector for Selection {
    fn matches(&self, partition: i32, entry: &Entry) -> bool {
        self.filter.matches(&Properties { place: (&self.topic, partition), entry })
    }

    fn line(&self, entry: &Entry) -> Option<Line> {
        let group = message_group(&entry.record(), self.all_keys)?;
        Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(group))
    }
}

impl Leader {
    /// The subscription of the source's group to its topic, with the source's partitions added.
    pub(super) fn subscription(&self, source: &Source) -> Result<Arc<Subscription>> {
        let topic = self.replicas.topic(TopicRef::Name(&source.topic))?.id;
        self.drivers
            .leases
            .subscription(&source.group, topic, &source.partitions)
            .map_err(|error| Kind::Busy.because(error))
    }

    /// Leases up to `count` messages under `lease`. Does not wait for messages.
    pub(super) async fn lease(
        &self,
        source: Source,
        lease: Lease,
        count: usize,
        filter: Expression,
    ) -> Result<Response> {
        let order = self.node.group_settings(&source.group).consume_order;
        let all_keys = order == ConsumeOrder::Fifo || source.lite_topics.is_some();
        let selection =
            Selection { topic: source.topic.clone(), filter: Filter::parse(&filter)?, all_keys };
        if source.lite_topics.is_some() {
            return Box::pin(self.lease_lite(&source, &lease, count, &selection)).await;
        }

        let is_strict = order == ConsumeOrder::Priority;
        let leased = self
            .subscription(&source)?
            .lease(&source.partitions, is_strict, &lease, count, &selection)
            .await?;
        Ok(Response { is_early: leased.is_none(), ..Response::from(leased.unwrap_or_default()) })
    }

    /// Reads the messages that are still leased under `token` again.
    pub(super) async fn repeat(&self, source: Source, token: i64) -> Result<Response> {
        let holder = Lease::holder_of(token);
        let sources = if source.lite_topics.is_some() {
            self.unfinished(&source).await?
        } else {
            vec![source]
        };

        let mut leased = Vec::new();
        for source in sources {
            leased.extend(self.subscription(&source)?.repeat(&source.partitions, &holder).await?);
        }
        Ok(Response::from(leased))
    }

    /// Waits until one of some partitions has records at its offset. Returns false after a timeout.
    pub(super) async fn await_records(self: Arc<Leader>, request: AwaitRecords) -> Result<bool> {
        let AwaitRecords { topic, from, is_committed, wait } = request;
        let topic = self.replicas.topic(TopicRef::Id(topic))?;
        let waiting = async {
            loop {
                let mut seen = Vec::new();
                for &(number, offset) in &from {
                    // A bad partition or offset also ends the wait. The caller's next fetch reports the error.
                    let Ok(partition) = topic.partition(number) else { return };
                    let end = partition.high_watermark();
                    let visible = if is_committed { partition.last_stable() } else { end };
                    if !(visible.0..=end.0).contains(&offset) {
                        return;
                    }
                    seen.push((partition, end));
                }
                wait_for_more(&seen).await;
            }
        };

        Ok(timeout(wait, waiting).await.is_some())
    }

    /// Waits until a lease may find messages in the source.
    pub(super) async fn wait(&self, source: Source) -> Result<Response> {
        self.subscription(&source)?.wait(&source.partitions).await;
        Ok(Response::default())
    }

    /// Ends or extends the lease of one message, and waits until that is stored.
    pub(super) async fn settle(
        &self,
        place: TopicAndPartition,
        group: Arc<str>,
        offset: i64,
        token: i64,
        disposition: Disposition,
    ) -> Result<Response> {
        let (_, partition) = place;
        let topic = self.led(&place)?.id().topic_id.0.into_bytes();
        let id = QueueId { topic, partition };
        self.drivers.leases.dispose(&group, id, Offset(offset), token, disposition.into()).await?;
        Ok(Response::default())
    }

    /// Reads committed messages that match the pull's filter, and waits for the first. Also returns the offset to go on from.
    pub(crate) async fn read_from(&self, pull: Pull) -> Result<PullResult> {
        let Pull { place, offset, count, bytes, wait, .. } = &pull;
        let (topic, number) = place;
        let filter = Filter::parse(&pull.filter)?;
        let until = self.now().saturating_add(*wait);
        let mut next = Offset(*offset);
        let matches =
            |entry: &Entry| filter.matches(&Properties { place: (topic, *number), entry });

        loop {
            let partition = self.led(place)?;
            let seen = [(partition.clone(), partition.high_watermark())];
            let pulled = |messages, next: Offset| PullResult {
                messages,
                next: next.0,
                start: partition.log_start().0,
                end: partition.last_stable().0,
            };

            let window =
                match self.replicas.read_entries(&partition, next, Isolation::Committed).await {
                    Err(ReadRefusal::OutOfRange { .. }) if next > partition.high_watermark() => {
                        Kind::Unavailable.unless(
                            partition.knows_high_watermark(),
                            "the new leader is not ready",
                        )?;
                        return Ok(pulled(Vec::new(), partition.last_stable()));
                    }
                    window => window?,
                };

            let mut messages = Vec::new();
            let mut total_bytes = 0;
            next = window.offsets.end;
            for entry in window.entries.into_iter().filter(matches) {
                total_bytes += entry.bytes.len();
                let is_too_large = total_bytes > *bytes && !messages.is_empty();
                if messages.len() >= *count || is_too_large {
                    next = entry.offset;
                    break;
                }
                messages.push(Stored::new(*number, 1, entry));
            }

            let left = until.saturating_sub(self.now());
            if !messages.is_empty() || left.is_zero() {
                return Ok(pulled(messages, next));
            }

            if window.offsets.is_empty() {
                timeout(left, wait_for_more(&seen)).await;
            } else {
                // Nothing in this window matched. Let other tasks run before reading the next.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Serves a [`Pull`], and fails if its offset is beyond the end of the log.
    pub(super) async fn pull(&self, pull: Pull) -> Result<Response> {
        let asked = pull.offset;
        let PullResult { messages, next, .. } = self.read_from(pull).await?;
        Kind::OutOfRange
            .unless(next >= asked, format_args!("the queue ends before the offset {asked}"))?;
        Ok(Response { messages, offset: next, ..Response::default() })
    }

    /// Finds the offset of a position. A time after the last record gives the end.
    pub(super) async fn locate(&self, place: TopicAndPartition, at: Position) -> Result<Response> {
        let partition = self.led(&place)?;
        let (at, isolation) = match at {
            Position::Start => (OffsetAt::Earliest, Isolation::Committed),
            Position::End => (OffsetAt::Latest, Isolation::Committed),
            Position::Time(ms) => (OffsetAt::Time(Timestamp(ms)), Isolation::Committed),
            Position::AfterWritten => (OffsetAt::Latest, Isolation::Uncommitted),
            Position::WrittenSince(ms) => (OffsetAt::Time(Timestamp(ms)), Isolation::Uncommitted),
        };
        // Only a search by time falls back to `end`.
        let end = match (at, isolation) {
            (OffsetAt::Time(_), Isolation::Committed) => {
                self.replicas.stable_end(&partition).await.map_err(unavailable)?
            }
            _ => isolation.end(&partition),
        };
        let found = self.replicas.find_offset(&partition, at, isolation).await;
        Ok(found.map_err(unavailable)?.offset.unwrap_or(end).into())
    }
}
