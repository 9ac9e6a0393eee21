//! Requests and subscriptions for callers without a NATS connection: HTTP and the command line.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use broker::budget::DeliveryReservation;
use broker::security::{Logout, random_text};
use bytes::Bytes;
use env::clock::timeout;
use futures_util::future::{BoxFuture, OptionFuture};
use gateway::limits::CALL_TIME_MAX;
use gateway::{Error, Kind, Result};
use insight::subscriptions::{RECEIVED_BYTES_MAX, ReceivedMessage, Subscriber};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use subjects::headers::{self, Block};
use subjects::service::Mode;
use subjects::{INBOX, Message, Owned};

use super::Client;
use crate::agent::NatsAgent;
use crate::driver::clients::Refusal;
use crate::driver::sink::{Delivery, Fill, Notice, Round, Sink};
use crate::limits::WATCH_BYTES_MAX;
use crate::metrics::{DELIVERED, SLOW_CONSUMERS};

/// About what a message takes beside its bytes.
const MESSAGE_BYTES: usize = 128;

/// The reply to a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Reply {
    /// A block of [`headers`].
    pub headers: Bytes,
    /// The payload.
    pub payload: Bytes,
}

/// One subscription, which ends when this is dropped.
pub struct Watch {
    pub(crate) client: Client,
    buffer: Arc<WatchBuffer>,
    logout: Logout,
    /// Runs while the caller is above its quota.
    throttle: Option<broker::security::Pause>,
}

/// Collects the messages of a [`Watch`] until its reader takes them.
struct WatchBuffer {
    buffered: Mutex<Buffered>,
    /// Counts their bytes in the node's memory budget. Locked after `buffered`.
    room: Mutex<DeliveryReservation>,
}

#[derive(Default)]
struct Buffered {
    /// The messages, each with its part of `bytes`.
    messages: VecDeque<(Owned, usize)>,
    bytes: usize,
    end: Option<Error>,
    reader: Option<Waker>,
}

impl Sink for WatchBuffer {
    fn deliver(&self, _: &[u8], delivery: &Delivery<'_>, round: &mut Round) -> Fill {
        let mut buffered = self.buffered.lock();
        round.wake_later(buffered.reader.take());
        if buffered.end.is_none() && buffered.bytes > WATCH_BYTES_MAX {
            SLOW_CONSUMERS.fetch_add(1, Relaxed);
            *buffered = Buffered {
                end: Some(Kind::Busy.because("The subscriber has read too slowly.")),
                ..Buffered::default()
            };
        }

        if buffered.end.is_none() {
            let size = MESSAGE_BYTES + delivery.message.size();
            buffered.bytes += size;
            buffered.messages.push_back((delivery.message.owned(), size));
        }

        self.room.lock().count(buffered.bytes);
        // An HTTP client that has stopped reading is cut off late, so it must not slow publishers down.
        Fill::of(buffered.bytes, WATCH_BYTES_MAX).min(Fill::Behind)
    }

    fn fill(&self) -> Fill {
        Fill::of(self.buffered.lock().bytes, WATCH_BYTES_MAX)
    }

    fn notify(&self, notice: Notice) {
        if notice == Notice::End {
            let mut buffered = self.buffered.lock();
            buffered.end =
                Some(Kind::Unavailable.because("The node stops, or has lost its cluster."));
            if let Some(reader) = buffered.reader.take() {
                reader.wake();
            }
        }
    }
}

impl Watch {
    /// The next messages, at least one. An error ends the subscription. Cancelling the wait loses nothing.
    pub async fn next(&mut self) -> Result<Vec<Owned>> {
        self.take(usize::MAX).await
    }

    /// The next messages, at least one. Takes no further message once it has `bytes_max` bytes.
    async fn take(&mut self, bytes_max: usize) -> Result<Vec<Owned>> {
        let (messages, bytes) = poll_fn(|context| self.poll_take(context, bytes_max)).await?;
        DELIVERED.fetch_add(messages.len() as u64, Relaxed);
        self.throttle = self.client.charge_sent(bytes);
        Ok(messages)
    }

    /// Takes messages out of the buffer, and returns them with their bytes.
    fn poll_take(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<Result<(Vec<Owned>, usize)>> {
        if self.logout.poll(context).is_ready() {
            return Poll::Ready(Err(Kind::Denied.because("The authentication has ended.")));
        }
        if let Some(throttle) = &mut self.throttle {
            ready!(throttle.poll(context));
        }

        let mut buffered = self.buffer.buffered.lock();
        if buffered.messages.is_empty() {
            if let Some(error) = &buffered.end {
                return Poll::Ready(Err(error.clone()));
            }
            buffered.reader = Some(context.waker().clone());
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
        self.buffer.room.lock().count(buffered.bytes);
        Poll::Ready(Ok((messages, bytes)))
    }
}

impl Subscriber for Watch {
    fn next(&mut self, _: u32) -> BoxFuture<'_, Result<Vec<ReceivedMessage>>> {
        let lossy = |it: &[u8]| String::from_utf8_lossy(it).into_owned();
        let received = move |message: Owned| ReceivedMessage {
            name: message.subject.to_string(),
            headers: headers::all(&message.headers)
                .map(|(name, value)| (lossy(name), lossy(value)))
                .collect(),
            payload: message.payload.into(),
        };
        Box::pin(async move {
            Ok(self.take(RECEIVED_BYTES_MAX).await?.into_iter().map(received).collect())
        })
    }
}

impl NatsAgent {
    /// Subscribes to a filter. Returns once all nodes know that.
    pub async fn watch(&self, filter: &str) -> Result<Watch> {
        let mut watch = self.watch_here(filter).await?;
        OptionFuture::from(watch.client.flush()).await;
        Ok(watch)
    }

    /// Sends a request, and waits for its reply. [`Kind::Unavailable`] means that it did not run, and [`Kind::TimedOut`] that
    /// nobody knows. Other failures come as replies with [`headers::ERROR_CODE`].
    pub async fn request(
        &self,
        subject: &str,
        headers: Block,
        payload: &[u8],
        within: Duration,
    ) -> Result<Reply> {
        let within = self.throttle(broker::access::QuotaKind::Produce, within).await?;
        let image = self.gateway().image();
        let mode = image.services().of(subject).map(|(_, mode)| mode);
        let headers = headers
            .with_some(headers::ERRORS, matches!(mode, Some(Mode::Keyed(_))).then_some("typed"))
            .finish();
        self.require_size(headers.len() + payload.len())?;

        let (mut watch, reply) = self.new_inbox().await?;
        let published =
            watch.client.publish(Message { subject, reply: &reply, headers: &headers, payload });
        OptionFuture::from(published.map_err(|it| self.refusal(it, "write", subject))?).await;
        drop(watch.client.end_round());

        let answer = timeout(within, watch.next()).await.and_then(|it| it.ok()?.into_iter().next());
        let Owned { headers, payload, .. } = answer.ok_or_else(|| {
            Kind::TimedOut.because("No reply came in time. The call may have run.")
        })?;
        Kind::Unavailable.unless(
            !headers::is_no_responders(&headers),
            format_args!("No service answers on {subject}."),
        )?;

        // Only the replies of actors and of stored events pass through the broker, which reserves these two codes.
        let is_from_broker = matches!(mode, Some(Mode::Keyed(_) | Mode::Bound(_)));
        let reason = headers::get(&headers, headers::ERROR).unwrap_or_default();
        match headers::get(&headers, headers::ERROR_CODE) {
            Some("503") if is_from_broker => Err(Kind::Unavailable.because(reason)),
            Some("504") if is_from_broker => Err(Kind::TimedOut.because(reason)),
            _ => Ok(Reply { headers, payload }),
        }
    }

    /// Publishes a message that expects no reply. A stored event is on disk when this returns.
    pub async fn publish(&self, subject: &str, headers: Block, payload: &[u8]) -> Result<()> {
        if matches!(self.gateway().image().services().of(subject), Some((_, Mode::Bound(_)))) {
            let Reply { headers, .. } =
                self.request(subject, headers, payload, CALL_TIME_MAX).await?;
            let reason = headers::get(&headers, headers::ERROR).unwrap_or_default();
            return Kind::Failed
                .unless(headers::get(&headers, headers::ERROR_CODE).is_none(), reason);
        }

        self.throttle(broker::access::QuotaKind::Produce, CALL_TIME_MAX).await?;
        let headers = headers.finish();
        self.require_size(headers.len() + payload.len())?;
        let (mut watch, _) = self.new_inbox().await?;
        let published =
            watch.client.publish(Message { subject, reply: "", headers: &headers, payload });
        OptionFuture::from(published.map_err(|it| self.refusal(it, "write", subject))?).await;
        drop(watch.client.end_round());
        Ok(())
    }

    fn require_size(&self, bytes: usize) -> Result<()> {
        let bytes_max = self.gateway().config().nats.payload_bytes_max;
        Kind::TooLarge.unless(
            bytes <= bytes_max,
            format_args!("A message has at most {bytes_max} bytes; see nats.max.payload.bytes."),
        )
    }

    /// A subscription to a new inbox, and its subject.
    pub(crate) async fn new_inbox(&self) -> Result<(Watch, String)> {
        let subject = [INBOX, &random_text(self.gateway().env())].concat();
        Ok((self.watch_here(&subject).await?, subject))
    }

    /// Subscribes to a filter without waiting until other nodes know that.
    async fn watch_here(&self, filter: &str) -> Result<Watch> {
        let buffer = Arc::new(WatchBuffer {
            buffered: Mutex::default(),
            room: Mutex::new(self.room(filter)),
        });
        let mut client = self.join(buffer.clone(), true).await?;
        let pause =
            client.subscribe(b"", filter, None).map_err(|it| self.refusal(it, "read", filter))?;
        drop(client.end_round());
        OptionFuture::from(pause).await;
        Ok(Watch { client, buffer, logout: self.logout(), throttle: None })
    }

    fn refusal(&self, refusal: Refusal, action: &str, subject: &str) -> Error {
        match refusal {
            Refusal::Invalid => Kind::Invalid.because(
                "A subject has at most 200 tokens between dots and 4,095 bytes, without spaces. Only a subscription can have the wildcards * and a final >.",
            ),
            Refusal::Denied | Refusal::DeniedReply => {
                Kind::Denied.because(format_args!("{} lacks the permission '{action}' on the subject {subject}.", self.caller().principal()))
            }
            Refusal::TooMany => Kind::Busy.because("There are too many subscriptions or timers."),
        }
    }
}
