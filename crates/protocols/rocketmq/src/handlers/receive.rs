//! ReceiveMessage. It ignores the queue that the client names, and takes from any partition of the topic.
//!
//! The handler waits at all leaders at once, but leases at one after the other. So it never holds messages that
//! it does not deliver.

use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use broker::access::{Action, QuotaKind};
use broker::budget::DeliveryReservation;
use broker::config::ConsumeOrder;
use env::clock::{sleep, timeout};
use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use gateway::{Expression, Kind, LeaseOptions, LiteTopics, Response, Source, Stored};
use tokio::sync::watch;

use super::lite;
use crate::call::Call;
use crate::driver::trace::Event;
use crate::handles::Receipt;
use crate::limits::{BATCH_MAX, ID_BYTES_MAX, INVISIBLE_MAX, INVISIBLE_MIN, LONG_POLL_MAX};
use crate::message::to_message;
use crate::proto::{ReceiveRequest, ReceiveResponse, Time};
use crate::sessions::table::{Attempt, RenewedLease};
use crate::status::{Code, Result, Status};

/// How long a leader may take for a lease, and how long a wait goes without looking for new leaders.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// The pause after a wait that ended for nothing.
const PAUSE: Duration = Duration::from_millis(2);

/// A checked request for messages.
struct CheckedReceive<'a> {
    call: &'a Call,
    request: &'a ReceiveRequest,
    group: Arc<str>,
    topic: Arc<str>,
    lite_topics: Option<watch::Receiver<LiteTopics>>,
    order: ConsumeOrder,
    filter: Expression,
    count: usize,
    invisible_for: Duration,
}

type LeasedMessages = Option<(Attempt, Vec<Stored>)>;

/// Answers a receive: with the earlier messages if it repeats an attempt, and otherwise with newly leased ones.
pub(crate) async fn handle(call: &Call, request: ReceiveRequest) -> Result<Vec<ReceiveResponse>> {
    let receiving = CheckedReceive::new(call, &request).await?;
    call.agent.throttle(QuotaKind::Fetch, call.time_left()).await?;
    let mut found = receiving.repeat().await?;
    if found.is_none() {
        found = receiving.poll().await?;
    }
    let (attempt, messages) = found.ok_or_else(|| Code::NoMessage.because("no new message"))?;
    receiving.answer(attempt, &messages)
}

/// Validates the batch size that a client asks for, and caps it at `BATCH_MAX`.
pub(super) fn batch_size(asked: i32) -> Result<usize> {
    Code::BadRequest.unless(asked > 0, "the batch size must be positive")?;
    Ok(usize::try_from(asked).unwrap_or(1).min(BATCH_MAX))
}

impl<'a> CheckedReceive<'a> {
    /// Checks the permissions and limits of a receive request, and combines it with the settings of its group.
    async fn new(call: &'a Call, request: &'a ReceiveRequest) -> Result<CheckedReceive<'a>> {
        let group = call.group(&request.group)?;
        let topic = call.topic(&request.queue.topic, Action::Read)?;
        let settings = call.shared.gateway.group_settings(&group);
        let invisible_for = if request.auto_renew {
            settings.leases.record_lock_duration
        } else {
            request.invisible_for.duration()
        };
        Code::BadInvisibleTime.unless(
            (INVISIBLE_MIN..=INVISIBLE_MAX).contains(&invisible_for),
            "the invisible duration must be 1 second to 12 hours",
        )?;
        Code::BadRequest
            .unless(request.attempt_id.len() <= ID_BYTES_MAX, "the attempt id is too long")?;

        let filter = request.filter.checked()?;
        let count = batch_size(request.batch_size)?;
        Ok(CheckedReceive {
            call,
            request,
            lite_topics: lite::subscribed(call, &group, &topic).await?,
            group,
            topic: topic.name.clone(),
            order: settings.consume_order,
            filter,
            count,
            invisible_for,
        })
    }

    /// Reads the messages of an earlier answer again, if the client repeats that request because it got no answer.
    async fn repeat(&self) -> Result<LeasedMessages> {
        let repeating = self.earlier_attempts()?.into_iter().map(async |attempt| {
            let asking =
                self.call.agent.repeat(attempt.node, attempt.source.clone(), attempt.token);
            let done = timeout(LEADER_WAIT, asking).await;
            (attempt, done.and_then(gateway::Result::ok).unwrap_or_default().messages)
        });
        let answers = futures_util::future::join_all(Vec::from_iter(repeating)).await;
        Ok(answers.into_iter().find(|(_, messages)| !messages.is_empty()))
    }

    /// The token of this request's leases. It follows from the attempt id, so that any node finds them again.
    fn token(&self) -> i64 {
        let agent = &self.call.agent;
        let bits = match self.request.attempt_id.as_str() {
            "" => self.call.shared.gateway.env().random.next_u64(),
            id => {
                let key = agent.idempotency_key(format!("{}\0{id}", agent.client()).as_bytes(), 0);
                u64::from_be_bytes(key.seed().first_chunk().copied().unwrap_or_default())
            }
        };
        // It is positive, and leaves room for the increment at each extension of the lease.
        1 + (bits >> 2).cast_signed()
    }

    /// Notes the consumer's filter in its session. Returns the attempts that this request may repeat.
    fn earlier_attempts(&self) -> Result<Vec<Attempt>> {
        let session = self.call.session()?;
        let session = &mut *session.lock();
        let subscription = self.call.subscription(session, &self.group, &self.topic)?;

        let text = match self.filter.expression.trim() {
            "*" => "",
            text => text,
        };
        let text = &text[..text.floor_char_boundary(ID_BYTES_MAX)];
        let is_first = subscription.filter.is_none();
        if subscription.filter.as_deref() != Some(text) {
            subscription.filter = Some(text.into());
        }
        if is_first && !self.request.attempt_id.is_empty() {
            // The client may come from a node that has failed, so any leader may have its leases.
            let lite_topics = self.lite_topics.as_ref().map(|topics| topics.borrow().clone());
            let (id, token) = (&self.request.attempt_id, self.token());
            let sources = self.sources(lite_topics.as_ref())?.into_iter();
            return Ok(sources
                .map(|(node, source)| Attempt { id: id.clone(), node, source, token })
                .collect());
        }

        let attempt =
            subscription.attempt.as_ref().filter(|it| it.id == self.request.attempt_id).cloned();
        if let Some(attempt) = &attempt {
            // If the repetition fails, nobody has these messages, and their leases must end.
            session.renewed.retain(|receipt, _| receipt.token != attempt.token);
        }
        Ok(attempt.into_iter().collect())
    }

    /// Leases messages. While there are none, waits at all leaders until the long poll ends.
    async fn poll(&self) -> Result<LeasedMessages> {
        let shared = &self.call.shared;
        let wait = self.request.long_poll.as_ref().map_or(LONG_POLL_MAX, Time::duration);
        let until = shared.now() + wait.min(LONG_POLL_MAX).min(self.call.time_left());
        let mut has_waited = false;
        let mut lite_topics = self.lite_topics.clone();
        let mut room = self.call.agent.room(&self.topic);
        loop {
            let sources = {
                let subscribed = lite_topics.as_mut().map(|it| it.borrow_and_update().clone());
                self.sources(subscribed.as_ref())?
            };
            if let Some(found) = self.lease(&sources, &mut room).await? {
                return Ok(Some(found));
            }

            room.count(0);
            if room.is_refused() {
                match timeout(until.saturating_sub(shared.now()), room.turn()).await {
                    Some(()) => continue,
                    None => return Ok(None),
                }
            }

            if has_waited {
                sleep(PAUSE).await;
            }
            has_waited = true;

            let waits =
                sources.into_iter().map(|(node, source)| self.call.agent.wait(node, source));
            let mut waits: FuturesUnordered<_> = waits.collect();

            // A leader that fails is asked again after a while.
            let any_leader_ready = async {
                while let Some(outcome) = waits.next().await {
                    if outcome.is_ok() {
                        return;
                    }
                }
                sleep(LEADER_WAIT / 10).await;
            };

            let resubscribed =
                OptionFuture::from(lite_topics.as_mut().map(watch::Receiver::changed));
            tokio::select! {
                _ = timeout(until.saturating_sub(shared.now()).min(LEADER_WAIT), any_leader_ready) => {}
                Some(Ok(())) = resubscribed => {}
            }
            if shared.now() >= until {
                return Ok(None);
            }
        }
    }

    /// Groups the topic's partitions by their leaders, in the order in which they are read.
    fn sources(&self, lite_topics: Option<&LiteTopics>) -> Result<Vec<(NodeId, Source)>> {
        let topic = self.call.shared.topic(&self.topic)?;
        let by_priority = self.order == ConsumeOrder::Priority;
        let mut numbers: Vec<i32> = (0..).take(topic.partitions.len()).collect();
        if by_priority {
            numbers.reverse();
        } else {
            numbers.rotate_left(self.call.shared.random.below(topic.partitions.len()));
        }

        let mut sources: Vec<(NodeId, Source)> = Vec::new();
        for number in numbers {
            let Some(leader) = topic.partition(number).and_then(|it| it.leader) else { continue };
            // To keep the order of priorities, a partition may join only the last source.
            let joinable = if by_priority { 1 } else { usize::MAX };
            match sources.iter_mut().rev().take(joinable).find(|(node, _)| *node == leader) {
                Some((_, source)) => source.partitions.push(number),
                None => sources.push((
                    leader,
                    Source {
                        group: self.group.clone(),
                        topic: self.topic.clone(),
                        partitions: vec![number],
                        lite_topics: lite_topics.cloned(),
                    },
                )),
            }
        }
        Ok(sources)
    }

    /// Tries one source after the other, and returns the first messages. Returns a failure only if no source had any.
    async fn lease(
        &self,
        sources: &[(NodeId, Source)],
        room: &mut DeliveryReservation,
    ) -> Result<LeasedMessages> {
        let mut outcome = Ok(None);
        for (node, source) in sources {
            let token = self.token();
            // Go's lite push consumer asks for no renewal either.
            let is_simple = !self.request.auto_renew && self.lite_topics.is_none();
            let terms = LeaseOptions {
                token,
                time: self.invisible_for,
                is_sequential: self.order == ConsumeOrder::Fifo
                    && (is_simple || self.call.keeps_order()),
                count: self.count,
                filter: self.filter.clone(),
            };

            match timeout(LEADER_WAIT, self.call.agent.lease(*node, source.clone(), terms, room))
                .await
            {
                Some(Ok(Response { is_early: true, .. })) => break,
                Some(Ok(Response { messages, .. })) if !messages.is_empty() => {
                    let mut source = source.clone();
                    source.partitions = messages.iter().map(|it| it.partition).collect();
                    source.partitions.dedup();
                    return Ok(Some((
                        Attempt { id: self.request.attempt_id.clone(), node: *node, source, token },
                        messages,
                    )));
                }
                Some(Err(error)) if !error.is(Kind::Unavailable) => outcome = Err(error.into()),
                _ if self.call.time_left().is_zero() => break,
                _ => {}
            }
        }
        outcome
    }

    /// Builds the stream of responses for leased messages. Notes the attempt, and the leases to renew, in the session.
    fn answer(&self, attempt: Attempt, messages: &[Stored]) -> Result<Vec<ReceiveResponse>> {
        let CheckedReceive { call, request, group, topic, .. } = self;
        let session = call.session()?;
        let now = call.shared.now();
        let mut frames =
            vec![ReceiveResponse { status: Some(Status::ok()), ..ReceiveResponse::default() }];

        for stored in messages {
            let Stored { partition, offset, count, .. } = *stored;
            let lite_topic = match self.lite_topics {
                Some(_) => stored.entry().record().key.map(|it| String::from_utf8_lossy(it).into()),
                None => None,
            };
            let receipt = Receipt {
                lite_topic,
                partition,
                offset,
                token: attempt.token,
                pushes: if request.auto_renew { count } else { 0 },
            };

            // If the session has no room to track the renewal, the consumer has only the time of the first lease.
            if request.auto_renew
                && let Ok(_item) = call.items(1)
            {
                let renewed = RenewedLease {
                    agent: call.agent.clone(),
                    group: group.clone(),
                    topic: topic.clone(),
                    since: now,
                    next: now + self.invisible_for / 3,
                    _item,
                };
                session.lock().renewed.insert(receipt.clone(), renewed);
            }

            let mut message =
                to_message(stored, topic, &request.queue.topic, self.order == ConsumeOrder::Fifo);
            message.system.receipt_handle = Some(receipt.to_string());
            message.system.lite_topic = receipt.lite_topic.or(message.system.lite_topic);
            message.system.invisible_for = Some(self.invisible_for.into());

            let event =
                Event::new("delivered", &message.system.message_id, topic, partition, offset);
            call.agent.record(&Event { group: Some(group), attempt: Some(count), ..event });
            frames.push(ReceiveResponse { message: Some(message), ..ReceiveResponse::default() });
        }

        frames.push(ReceiveResponse {
            delivered_at: Some(Time::from_ms(call.shared.wall_ms())),
            ..ReceiveResponse::default()
        });
        if let Some(subscription) =
            session.lock().subscriptions.get_mut(&(group.clone(), topic.clone()))
        {
            subscription.attempt = if attempt.id.is_empty() { None } else { Some(attempt) };
        }
        Ok(frames)
    }
}
