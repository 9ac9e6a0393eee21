//! Requests and subscriptions for callers without a NATS connection: HTTP and the command line.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use broker::budget::DeliveryReservation;
use broker::security::{LogoutWatcher, random_text};
use bytes::Bytes;
use env::clock::timeout;
use futures_util::future::{BoxFuture, OptionFuture};
use gateway::limits::CALL_TIME_MAX;
use gateway::{Error, Kind, Result};
use insight::subscriptions::{RECEIVED_BYTES_MAX, ReceivedMessage, Subscriber};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::Mode;
use subjects::{INBOX_PREFIX, Message, OwnedMessage};

use super::{Client, Echo};
use crate::agent::NatsAgent;
use crate::driver::clients::OperationError;
use crate::driver::sink::{BufferLevel, Delivery, DeliveryBatch, MessageSink, NodeEvent};
use crate::limits::WATCH_BYTES_MAX;
use crate::metrics::{DELIVERED, SLOW_CONSUMERS};

/// About what a message takes beside its bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 128;

/// The reply to a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// A block of [`headers`].
    pub headers: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// One subscription, which ends when this is dropped.
pub struct BufferedSubscription {
    pub(crate) client: Client,
    buffer: Arc<SubscriptionBuffer>,
    revocation: LogoutWatcher,
    /// Runs while the caller is above its quota.
    throttle: Option<broker::security::ClientThrottle>,
}

/// Collects the messages of a [`BufferedSubscription`] until its reader takes them.
struct SubscriptionBuffer {
    buffered: Mutex<Buffered>,
    /// Counts their bytes in the node's memory budget. Locked after `buffered`.
    reservation: Mutex<DeliveryReservation>,
}

#[derive(Default)]
struct Buffered {
    /// The messages, each with its part of `bytes`.
    messages: VecDeque<(OwnedMessage, usize)>,
    bytes: usize,
    error: Option<Error>,
    waker: Option<Waker>,
}

impl MessageSink for SubscriptionBuffer {
    /// Buffers a message for a subscriber over HTTP or the command line, and returns how full the
    /// buffer is. A buffer over its limit is dropped, and the subscription fails as a slow
    /// consumer.
    fn deliver(&self, _: &[u8], delivery: &Delivery<'_>, batch: &mut DeliveryBatch) -> BufferLevel {
        let mut buffered = self.buffered.lock();
        batch.wake_later(buffered.waker.take());
        if buffered.error.is_none() && buffered.bytes > WATCH_BYTES_MAX {
            SLOW_CONSUMERS.fetch_add(1, Relaxed);
            *buffered = Buffered {
                error: Some(Kind::Busy.error("The subscriber has read too slowly.")),
                ..Buffered::default()
            };
        }

        if buffered.error.is_none() {
            let size = MESSAGE_OVERHEAD_BYTES + delivery.message.size();
            buffered.bytes += size;
            buffered
                .messages
                .push_back((delivery.message.to_owned_message(), size));
        }

        self.reservation.lock().force_resize(buffered.bytes);
        // An HTTP client that has stopped reading is disconnected late, so it must not slow
        // publishers down.
        BufferLevel::from_bytes(buffered.bytes, WATCH_BYTES_MAX).min(BufferLevel::Lagging)
    }

    fn buffer_level(&self) -> BufferLevel {
        BufferLevel::from_bytes(self.buffered.lock().bytes, WATCH_BYTES_MAX)
    }

    fn notify(&self, notice: NodeEvent) {
        if notice == NodeEvent::Close {
            let mut buffered = self.buffered.lock();
            buffered.error =
                Some(Kind::Unavailable.error("The node stops, or has lost its cluster."));
            if let Some(waker) = buffered.waker.take() {
                waker.wake();
            }
        }
    }
}

impl BufferedSubscription {
    /// The next messages, at least one. An error ends the subscription. Cancelling the wait loses
    /// nothing.
    pub async fn next(&mut self) -> Result<Vec<OwnedMessage>> {
        self.take(usize::MAX).await
    }

    /// The next messages, at least one. Takes no further message once it has `bytes_max` bytes.
    async fn take(&mut self, bytes_max: usize) -> Result<Vec<OwnedMessage>> {
        let (messages, bytes) = poll_fn(|context| self.poll_take(context, bytes_max)).await?;
        DELIVERED.fetch_add(messages.len() as u64, Relaxed);
        self.throttle = self.client.charge_sent(bytes);
        Ok(messages)
    }

    /// Takes messages out of the buffer until they reach `bytes_max`, and returns them with their
    /// size. Waits while the caller is throttled. Fails once its credentials are revoked, or the
    /// buffer is empty and the subscription has ended.
    fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<Result<(Vec<OwnedMessage>, usize)>> {
        if self.revocation.poll(context).is_ready() {
            return Poll::Ready(Err(Kind::Denied.error("The authentication has ended.")));
        }
        if let Some(throttle) = &mut self.throttle {
            ready!(throttle.poll(context));
        }

        let mut buffered = self.buffer.buffered.lock();
        if buffered.messages.is_empty() {
            if let Some(error) = &buffered.error {
                return Poll::Ready(Err(error.clone()));
            }
            buffered.waker = Some(context.waker().clone());
            return Poll::Pending;
        }

        let mut messages = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some((message, size)) = buffered.messages.pop_front()
        {
            messages.push(message);
            bytes += size;
        }
        if buffered.messages.is_empty() {
            // Frees the capacity.
            buffered.messages = VecDeque::new();
        }

        buffered.bytes -= bytes;
        self.buffer.reservation.lock().force_resize(buffered.bytes);
        Poll::Ready(Ok((messages, bytes)))
    }
}

impl Subscriber for BufferedSubscription {
    /// Waits for the next messages, and converts them for the command line's subscriptions.
    fn next_messages(&mut self, _: u32) -> BoxFuture<'_, Result<Vec<ReceivedMessage>>> {
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let convert = move |message: OwnedMessage| ReceivedMessage {
            name: message.subject.to_string(),
            headers: headers::entries(&message.headers)
                .map(|(name, value)| (lossy(name), lossy(value)))
                .collect(),
            payload: message.payload.into(),
        };
        Box::pin(async move {
            Ok(self
                .take(RECEIVED_BYTES_MAX)
                .await?
                .into_iter()
                .map(convert)
                .collect())
        })
    }
}

impl NatsAgent {
    /// Subscribes to a filter. Returns once all nodes know that.
    pub async fn subscribe(&self, filter: &str) -> Result<BufferedSubscription> {
        let mut subscription = self.subscribe_locally(filter).await?;
        OptionFuture::from(subscription.client.flush()).await;
        Ok(subscription)
    }

    /// Sends a NATS request for a caller without a connection, and waits for its reply.
    /// [`Kind::Unavailable`] means that it did not run, and [`Kind::TimedOut`] that nobody knows.
    /// Other failures come as replies with [`headers::ERROR_CODE`].
    pub async fn request(
        &self,
        subject: &str,
        headers: HeaderBlockBuilder,
        payload: &[u8],
        time_limit: Duration,
    ) -> Result<Reply> {
        let time_limit = self
            .wait_for_quota(broker::access::QuotaKind::Produce, time_limit)
            .await?;
        let image = self.gateway().image();
        let mode = image
            .services()
            .find_covering(subject)
            .map(|(_, mode)| mode);
        // Ask for an actor's failures as error headers.
        let headers = headers
            .with_optional(
                headers::ERRORS,
                matches!(mode, Some(Mode::Keyed(_))).then_some("typed"),
            )
            .finish();
        self.check_message_size(headers.len() + payload.len())?;

        let (mut inbox, reply) = self.new_inbox().await?;
        let published = inbox.client.publish(Message {
            subject,
            reply: &reply,
            headers: &headers,
            payload,
        });
        OptionFuture::from(
            published.map_err(|error| self.to_gateway_error(error, "write", subject))?,
        )
        .await;
        // This wakes the subscribers. No further publish follows, so its pause is not needed.
        drop(inbox.client.end_batch());

        let response = timeout(time_limit, inbox.next())
            .await
            .and_then(|messages| messages.ok()?.into_iter().next());
        let OwnedMessage {
            headers, payload, ..
        } = response
            .ok_or_else(|| Kind::TimedOut.error("No reply came in time. The call may have run."))?;
        Kind::Unavailable.ensure(
            !headers::is_no_responders(&headers),
            format_args!("No service answers on {subject}."),
        )?;

        // Only the replies of actors and of stored events pass through the broker, which reserves
        // these two codes.
        let is_from_broker = matches!(mode, Some(Mode::Keyed(_) | Mode::Bound(_)));
        let reason = headers::get(&headers, headers::ERROR).unwrap_or_default();
        match headers::get(&headers, headers::ERROR_CODE) {
            Some("503") if is_from_broker => Err(Kind::Unavailable.error(reason)),
            Some("504") if is_from_broker => Err(Kind::TimedOut.error(reason)),
            _ => Ok(Reply { headers, payload }),
        }
    }

    /// Publishes a message that expects no reply. If a service or a stream stores its subject, it is
    /// on disk when this returns.
    pub async fn publish(
        &self,
        subject: &str,
        headers: HeaderBlockBuilder,
        payload: &[u8],
    ) -> Result<()> {
        if matches!(
            self.gateway().image().services().find_covering(subject),
            Some((_, Mode::Bound(_)))
        ) {
            let Reply { headers, .. } = self
                .request(subject, headers, payload, CALL_TIME_MAX)
                .await?;
            let reason = headers::get(&headers, headers::ERROR).unwrap_or_default();
            return Kind::Failed.ensure(
                headers::get(&headers, headers::ERROR_CODE).is_none(),
                reason,
            );
        }

        self.router.apply_metadata();
        let stream = self.router.table.read().streams.find(subject).cloned();
        if stream.is_some_and(|stream| stream.acknowledges) {
            let reply = self
                .request(subject, headers, payload, CALL_TIME_MAX)
                .await?;
            let answer =
                serde_json::from_slice::<serde_json::Value>(&reply.payload).unwrap_or_default();
            let reason = answer["error"]["description"].as_str();
            return reason.map_or(Ok(()), |reason| Err(Kind::Failed.error(reason)));
        }

        self.wait_for_quota(broker::access::QuotaKind::Produce, CALL_TIME_MAX)
            .await?;
        let headers = headers.finish();
        self.check_message_size(headers.len() + payload.len())?;
        let (mut inbox, _) = self.new_inbox().await?;
        let published = inbox.client.publish(Message {
            subject,
            reply: "",
            headers: &headers,
            payload,
        });
        OptionFuture::from(
            published.map_err(|error| self.to_gateway_error(error, "write", subject))?,
        )
        .await;
        // This wakes the subscribers. No further publish follows, so its pause is not needed.
        drop(inbox.client.end_batch());
        Ok(())
    }

    fn check_message_size(&self, bytes: usize) -> Result<()> {
        let bytes_max = self.gateway().config().nats.payload_bytes_max;
        Kind::TooLarge.ensure(
            bytes <= bytes_max,
            format_args!("A message has at most {bytes_max} bytes; see nats.max.payload.bytes."),
        )
    }

    /// A subscription to a new inbox, and its subject.
    pub(crate) async fn new_inbox(&self) -> Result<(BufferedSubscription, String)> {
        let subject = [INBOX_PREFIX, &random_text(self.gateway().env())].concat();
        Ok((self.subscribe_locally(&subject).await?, subject))
    }

    /// Subscribes to a filter through a temporary connection, without waiting until other nodes
    /// know that.
    async fn subscribe_locally(&self, filter: &str) -> Result<BufferedSubscription> {
        let buffer = Arc::new(SubscriptionBuffer {
            buffered: Mutex::default(),
            reservation: Mutex::new(self.new_delivery_reservation(filter)),
        });
        // The connection has only this subscription, so its id (`sid`) can be empty.
        let mut client = self.connect(buffer.clone(), Echo::On).await?;
        let pause = client
            .subscribe(b"", filter, None)
            .map_err(|error| self.to_gateway_error(error, "read", filter))?;
        drop(client.end_batch());
        OptionFuture::from(pause).await;
        Ok(BufferedSubscription {
            client,
            buffer,
            revocation: self.watch_logout(),
            throttle: None,
        })
    }

    /// Converts the rejection of a publish or a subscription into an error for HTTP and the command
    /// line. `action` names the permission that it needed.
    fn to_gateway_error(&self, error: OperationError, action: &str, subject: &str) -> Error {
        match error {
            OperationError::Invalid => Kind::Invalid.error(
                "A subject has at most 200 tokens between dots and 4,095 bytes, without spaces. Only a subscription can have the wildcards * and a final >.",
            ),
            OperationError::Denied | OperationError::DeniedReply => {
                Kind::Denied.error(format_args!("{} lacks the permission '{action}' on the subject {subject}.", self.caller().principal()))
            }
            OperationError::TooMany => Kind::Busy.error("There are too many subscriptions or timers."),
        }
    }
}
