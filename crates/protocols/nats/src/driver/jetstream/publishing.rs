//! Appends messages to a stream exactly once, also through a failover.
//!
//! A publisher's node sends a batch with a producer id and an epoch that no other batch has. The
//! leader answers for its first messages: it stores a run of them, or it refuses a run. So the
//! length of a stored batch tells a later leader the whole answer, before any condition is checked.

use std::ops::Range;
use std::sync::Arc;

use broker::append::wait_for_acks;
use broker::{AppendError, AppendedBatches, OffsetSet, PartitionAppendError, StreamOwner, TopicId};
use bytes::Bytes;
use gateway::limits::{CALL_TIME_MAX, HEADERS_MAX};
use gateway::link::NodeEpoch;
use gateway::{Kind, RequestDeadlines, Result, link, unavailable};
use records::{
    Batch, BatchBuilder, Codec, Offset, ProducerEpoch, ProducerId, Record, Timestamp, batches,
};
use serde::{Deserialize, Serialize};
use streams::errors::{HEADERS_TOO_LARGE, NOT_STORED, ROLLUP_FAILED};
use streams::{ApiError, Now, Publication, Refusal, Sequence, Stream};
use subjects::Message;

use super::hosted::{HostedStream, State};
use super::offsets::{offset_of, sequence_of};
use super::routes::StreamRoute;
use crate::driver::router::SubjectRouter;
use crate::driver::routing::Audience;
use crate::driver::signal::Address;
use crate::driver::sink::DeliveryBatch;
use crate::metrics::DropReason;
use crate::record::{self, Spelling, StreamRecord};

/// Requests that a stream stores the records of an uncompressed batch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Publish {
    topic: TopicId,
    batch: Bytes,
}

link::request!(Publish, "jetstream.publish", IdempotentWrite, Data => Result<Published>);

/// What has become of the first messages of a request, at least of one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Published {
    /// They have these sequences.
    Stored(Range<Sequence>),
    /// The reason for each.
    Refused(Vec<Refusal>),
}

/// Leaves the commit of a request's records to the stream's task if the request is dropped.
struct CommitGuard<'a>(&'a HostedStream, Offset);

impl Drop for CommitGuard<'_> {
    fn drop(&mut self) {
        let CommitGuard(hosted, end) = *self;
        let _ = hosted.update(|state, _| {
            if state.committed_end < end {
                hosted.watch_commit(state, end);
            }
        });
    }
}

impl SubjectRouter {
    /// Sends messages to their stream, and retries through a failover. `epoch` is this node's epoch
    /// when they arrived.
    pub(crate) async fn publish_to_stream(
        &self,
        route: &StreamRoute,
        messages: &[Message<'_>],
        deadlines: RequestDeadlines,
        epoch: NodeEpoch,
    ) -> Result<Published> {
        let (producer, producer_epoch) = self.take_producer();
        let now = Timestamp(self.internal_client.message_timestamp_ms());
        let builder = BatchBuilder::new(Codec::None).producer(producer, producer_epoch, 0);
        let request = Publish {
            topic: route.topic,
            batch: build_batch(builder, now, messages)?,
        };

        let exists = || self.node().image().topic_by_id(route.topic).is_some();
        let require_stream = || Kind::NoTopic.ensure(exists(), "stream not found");
        let partition = (route.name.clone(), 0);
        let link = &self.internal_client.router;
        let outcome = link
            .call_leader_with_precondition(&partition, &request, deadlines, epoch, require_stream)
            .await;
        self.jetstream
            .idle_producers
            .lock()
            .push((producer, producer_epoch));
        outcome
    }

    /// A producer id that no other request uses, in an epoch that it has not had.
    fn take_producer(&self) -> (ProducerId, ProducerEpoch) {
        match self.jetstream.idle_producers.lock().pop() {
            Some((id, ProducerEpoch(epoch))) if epoch < i16::MAX - 1 => {
                (id, ProducerEpoch(epoch + 1))
            }
            _ => (
                ProducerId::for_gateway(self.node().env.random.next_u64()),
                ProducerEpoch(0),
            ),
        }
    }

    /// Publishes a message of the broker. A stream may store it, to keep a list of dead letters.
    pub(super) fn publish_advisory(
        self: &Arc<Self>,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) {
        let table = self.table.read();
        let route = table.streams.find(message.subject).cloned();
        let address = Address {
            target: message.subject,
            topic: route.as_ref().map_or("", |route| &route.name),
        };
        self.route_to(&table, address, message, Audience::All(None), batch);
        drop(table);

        let Some(route) = route else { return };
        let router = self.clone();
        let message = message.to_owned_message();
        self.internal_client.spawn(async move {
            let link = &router.internal_client.router;
            let deadlines = link.deadlines_after(CALL_TIME_MAX);
            let epoch = link.link().epoch();
            let outcome = router
                .publish_to_stream(&route, &[message.view()], deadlines, epoch)
                .await;
            if !matches!(outcome, Ok(Published::Stored(_))) {
                DropReason::NotStored.record();
            }
        });
    }

    pub(super) async fn serve_publish(self: Arc<Self>, request: Publish) -> Result<Published> {
        let hosted = self.loaded_stream(request.topic).await?;
        Kind::Unavailable.ensure(
            !self.node().is_cut_off_from_quorum(),
            "the leader has lost contact to its cluster",
        )?;
        let (outcome, end, revision) = loop {
            let (decision, revision) = hosted.update(|state, _| {
                let decision = hosted.admit(&mut state.stream, &request.batch);
                (decision, state.stream.required_revision())
            })?;
            match decision? {
                Some((outcome, end)) => break (outcome, end, revision),
                None => hosted.wait_until_stored(revision).await?,
            }
        };

        // The answer rests on all earlier records and decisions.
        let guard = CommitGuard(&hosted, end);
        wait_for_acks(&hosted.partition, end, hosted.epoch)
            .await
            .map_err(unavailable)?;
        drop(guard);
        hosted.wait_until_stored(revision).await?;
        if matches!(outcome, Published::Refused(_)) {
            hosted.confirm_leadership()?;
        }
        Ok(outcome)
    }
}

fn build_batch(
    mut builder: BatchBuilder,
    now: Timestamp,
    messages: &[Message<'_>],
) -> Result<Bytes> {
    for message in messages {
        record::append_message(&mut builder, now, message, Spelling::Kept);
    }
    builder.build().map_err(|error| Kind::TooLarge.error(error))
}

/// Builds a batch with the producer of `batch` and some of its records.
fn shorten(batch: &Batch<'_>, records: &[Record<'_>]) -> Result<Bytes> {
    let mut builder = BatchBuilder::new(Codec::None);
    if let Some(producer) = batch.header.producer_id {
        builder = builder.producer(producer, batch.header.producer_epoch, 0);
    }
    for record in records {
        builder.push_record(record.timestamp(&batch.header), record);
    }
    builder.build().map_err(|error| Kind::Invalid.error(error))
}

impl HostedStream {
    /// Decides about the first messages of a batch, and appends those that it takes. Returns the
    /// offset whose commit the answer waits for, or `None` if a checkpoint has to come first.
    fn admit(&self, stream: &mut Stream, bytes: &Bytes) -> Result<Option<(Published, Offset)>> {
        if !stream.is_config_stored() {
            return Ok(None);
        }

        let batch = Batch::parse(bytes).map_err(|error| Kind::Invalid.error(error))?;
        let log = self.partition.log().map_err(unavailable)?;
        let producer = batch.header.producer_id;
        if let Some(stored) =
            producer.and_then(|id| log.first_batch_of(id, batch.header.producer_epoch))
        {
            let end = stored.last_offset.next();
            let sequences = sequence_of(stored.first_offset())..sequence_of(end);
            return Ok(Some((Published::Stored(sequences), end)));
        }

        let records = batch
            .records(batch.record_section())
            .collect::<std::result::Result<Vec<_>, _>>();
        let records = records.map_err(|error| Kind::Invalid.error(error))?;
        let log_end = log.log_end();
        let first = sequence_of(log_end);
        let time_ms = self.partition.new_record_timestamp().0;
        let lacks_memory = self.lacks_memory();
        let mut staged_count = 0;
        let mut refusals = Vec::new();
        for record in &records {
            let message = StreamRecord::new(self.name(), record);
            let decision = stream.check(&message.publication());
            match decision.and_then(|()| {
                Ok(check_resources(
                    stream,
                    record,
                    &message.publication(),
                    lacks_memory,
                )?)
            }) {
                Ok(())
                    if refusals.is_empty()
                        && !stream.must_await_checkpoint(&message.publication()) =>
                {
                    stream.stage(first + staged_count as u64, time_ms, &message.publication());
                    staged_count += 1;
                }
                Err(refusal) if staged_count == 0 => refusals.push(refusal),
                _ => break,
            }
        }
        if staged_count == 0 {
            return Ok((!refusals.is_empty()).then_some((Published::Refused(refusals), log_end)));
        }

        let append = || -> Result<AppendedBatches> {
            let bytes = match records.split_at(staged_count) {
                (_, []) => bytes.clone(),
                (staged, _) => shorten(&batch, staged)?,
            };
            Ok(self
                .partition
                .append_for_stream_owner(&bytes, self.epoch, log_end)?)
        };
        let end = append().inspect_err(|_| stream.unstage(first))?;
        self.partition.count_produced(&end.info);
        let sequences = first..sequence_of(end.end_offset);
        Ok(Some((Published::Stored(sequences), end.end_offset)))
    }

    /// Appends the markers of the subjects whose last message has expired.
    pub(super) fn append_delete_markers(&self, state: &mut State, now: Now) {
        let mut end = None;
        state
            .stream
            .append_delete_markers(now, |stream, subjects, headers| {
                let markers = subjects.iter().map(|subject| Message {
                    subject,
                    headers,
                    ..Message::default()
                });
                end = self.append_unchecked(stream, &Vec::from_iter(markers)).ok();
                end.is_some()
            });
        if let Some(end) = end {
            self.watch_commit(state, end);
        }
    }

    /// Appends messages that no limit may refuse. Returns the offset after them.
    fn append_unchecked(&self, stream: &mut Stream, messages: &[Message<'_>]) -> Result<Offset> {
        let batch = build_batch(
            BatchBuilder::new(Codec::None),
            self.partition.now(),
            messages,
        )?;
        let log_end = self.partition.log().map_err(unavailable)?.log_end();
        let first = sequence_of(log_end);

        let staged = self.stage_batches(stream, &batch, first, |_, _, _| Ok(()));
        let appended = staged.map_err(unavailable).and_then(|()| {
            Ok(self
                .partition
                .append_for_stream_owner(&batch, self.epoch, log_end)?)
        });
        Ok(appended.inspect_err(|_| stream.unstage(first))?.end_offset)
    }

    /// Stages the records of another protocol's batches from the sequence `first` on. `check`
    /// decides about each.
    fn stage_batches(
        &self,
        stream: &mut Stream,
        bytes: &[u8],
        first: Sequence,
        mut check: impl FnMut(
            &mut Stream,
            &Record<'_>,
            &StreamRecord<'_>,
        ) -> std::result::Result<(), ApiError>,
    ) -> std::result::Result<(), Box<dyn std::error::Error>> {
        let time_ms = self.partition.new_record_timestamp().0;
        let mut sequence = first;
        for batch in batches(bytes) {
            let batch = batch?;
            if batch.header.attributes.is_transactional() {
                return Err(
                    "a stream takes no transactions, because its sequences have no gaps".into(),
                );
            }
            let section =
                batch.uncompressed_records(self.partition.config().decompressed_bytes_max)?;
            for record in batch.records(&section) {
                let record = record?;
                let message = StreamRecord::new(self.name(), &record);
                check(stream, &record, &message).map_err(|error| error.description)?;
                stream.stage(sequence, time_ms, &message.publication());
                sequence += 1;
            }
        }
        Ok(())
    }

    fn append_foreign(
        &self,
        state: &mut State,
        bytes: &[u8],
        write: &dyn Fn() -> std::result::Result<AppendedBatches, PartitionAppendError>,
    ) -> std::result::Result<AppendedBatches, PartitionAppendError> {
        if !state.stream.is_config_stored() {
            return Err(PartitionAppendError::NotLeader);
        }
        let stream = &mut state.stream;
        let log = self.partition.log().map_err(AppendError::Storage)?;
        let log_end = log.log_end();
        let first = sequence_of(log_end);
        let lacks_memory = self.lacks_memory();
        // The stream may be full because it has the batch.
        let is_repeated = Batch::parse(bytes).is_ok_and(|batch| log.is_duplicate(&batch.header));
        let mut must_wait = false;
        let staged = self.stage_batches(stream, bytes, first, |stream, record, message| {
            if is_repeated {
                return Ok(());
            }
            ROLLUP_FAILED.ensure_because(
                !message.publication().purges_stream(),
                "only a NATS client may roll a whole stream up",
            )?;
            stream.check_rules(&message.publication())?;
            must_wait |= stream.must_await_checkpoint(&message.publication());
            check_resources(stream, record, &message.publication(), lacks_memory)
        });
        let refusal = |error| AppendError::InvalidRecord {
            message: format!("The stream {} refuses the record: {error}", self.name()),
            records: Vec::new(),
        };
        let appended = staged
            .map_err(|error| refusal(error).into())
            .and_then(|()| {
                if must_wait {
                    Err(PartitionAppendError::NotLeader)
                } else {
                    write()
                }
            });

        match &appended {
            Err(_) => stream.unstage(first),
            Ok(appended) if appended.info.is_duplicate => stream.unstage(first),
            // The marker of a refused transaction has taken an offset meanwhile.
            Ok(appended) if appended.info.first_offset != log_end => {
                stream.unstage(first);
                let _ = self.stage_batches(
                    stream,
                    bytes,
                    sequence_of(appended.info.first_offset),
                    |_, _, _| Ok(()),
                );
            }
            Ok(_) => {}
        }
        appended.inspect(|appended| self.watch_commit(state, appended.end_offset))
    }
}

/// Without memory, a message that replaces another still passes, so that keys can be purged.
fn check_resources(
    stream: &Stream,
    record: &Record<'_>,
    publication: &Publication<'_>,
    lacks_memory: bool,
) -> std::result::Result<(), ApiError> {
    HEADERS_TOO_LARGE.ensure_because(
        record.headers.len() <= HEADERS_MAX,
        format_args!("a message has at most {HEADERS_MAX} headers"),
    )?;
    if lacks_memory && !stream.replaces_message(publication) {
        let error = NOT_STORED.because("the node's streams have used up nats.stream.index.bytes");
        broker::refusals::record_limit_hit("nats", &error);
        return Err(error);
    }
    Ok(())
}

impl StreamOwner for HostedStream {
    fn append(
        &self,
        batches: &[u8],
        write: &dyn Fn() -> std::result::Result<AppendedBatches, PartitionAppendError>,
    ) -> std::result::Result<AppendedBatches, PartitionAppendError> {
        let outcome = self.update(|state, _| self.append_foreign(state, batches, write));
        outcome.unwrap_or(Err(PartitionAppendError::NotLeader))
    }

    fn removed_among(&self, offsets: Range<Offset>) -> Option<OffsetSet> {
        let sequences = sequence_of(offsets.start)..sequence_of(offsets.end);
        let gaps = self
            .update(|state, _| state.stream.gaps_in(sequences))
            .ok()?;
        Some(
            gaps.into_iter()
                .map(|gap| offset_of(gap.start)..offset_of(gap.end))
                .collect(),
        )
    }
}
