//! SEND, and the queues that it needs.

use std::future::poll_fn;
use std::task::{Context, Poll};

use super::subscriber::{Subscriber, destination_of};
use super::{PendingReceipt, Session};
use crate::driver::rpc::SubscriptionOptions;
use crate::message::Message;
use crate::session::connection::NewQueue;
use crate::session::publisher::Progress;
use crate::session::receiver::Allowance;
use crate::stomp::codec::Frame;
use crate::stomp::destination::{Destination, TEMPORARY};
use crate::stomp::error::{Error, error};
use crate::stomp::headers::{arguments_of, properties_of};
use crate::stomp::limits::DECLARED_MAX;

impl Session {
    /// Whether a frame can use the queue `name` without declaring it: the queue exists, and the frame has no arguments or they were
    /// checked before.
    fn is_declared(&self, name: &str, frame: &Frame<'_>) -> Result<bool, Error> {
        Ok(self.connection.has_queue(name)
            && (self.declared.contains(name) || arguments_of(frame)?.table().encoded().is_empty()))
    }

    /// Declares a queue with the flags and arguments of a frame, unless that is not needed.
    pub(super) async fn declare(&mut self, name: &str, frame: &Frame<'_>) -> Result<(), Error> {
        if self.is_declared(name, frame)? {
            return Ok(());
        }

        let arguments = arguments_of(frame)?;
        let flag = |name| frame.flag(name);
        let is_durable = flag("durable") != Some(false);
        let is_exclusive = flag("exclusive") == Some(true);
        let is_auto_delete = flag("auto-delete") == Some(true);
        self.connection
            .declare_queue(NewQueue {
                name,
                is_durable,
                is_exclusive,
                is_auto_delete,
                arguments: arguments.table(),
            })
            .await?;
        if self.declared.len() >= DECLARED_MAX {
            self.declared.clear();
        }

        self.declared.insert(name.to_owned());
        Ok(())
    }

    /// The temporary destination in the frame's `reply-to`, if it has no queue yet.
    fn missing_reply_queue<'a>(&self, frame: &'a Frame<'_>) -> Option<&'a str> {
        frame
            .get("reply-to")
            .filter(|it| it.starts_with(TEMPORARY) && !self.reply_queues.contains_key(*it))
    }

    /// Whether [`Session::prepare`] has nothing to do.
    pub(super) fn is_prepared(&self, frame: &Frame<'_>) -> Result<bool, Error> {
        let has_queue = if let Destination::Queue(name) = destination_of(frame)? {
            self.is_declared(&name, frame)?
        } else {
            true
        };
        Ok(has_queue && self.missing_reply_queue(frame).is_none())
    }

    /// Declares the queues that a SEND needs: its destination, and a subscribed reply queue for a temporary `reply-to`.
    pub(super) async fn prepare(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        if let Destination::Queue(name) = destination_of(frame)? {
            self.declare(&name, frame).await?;
        }

        let Some(destination) = self.missing_reply_queue(frame) else { return Ok(()) };
        let queue = self
            .connection
            .declare_queue(NewQueue {
                is_exclusive: true,
                is_auto_delete: true,
                ..NewQueue::default()
            })
            .await?
            .0;

        let options = SubscriptionOptions {
            tag: destination.to_owned(),
            is_settled: true,
            ..SubscriptionOptions::default()
        };
        let subscription = self
            .receiver
            .subscribe(&queue.declared.name.local, options, Allowance::Prefetch(0))
            .await?;
        self.subscribers.insert(subscription, Subscriber::of_replies(destination));
        self.reply_queues.insert(destination.to_owned(), queue.declared.name.local.clone());
        Ok(())
    }

    pub(super) fn message_of<'a>(
        &self,
        frame: &'a Frame<'_>,
        destination: &'a Destination,
    ) -> Result<Message<'a>, Error> {
        let reply_queue = frame.get("reply-to").and_then(|it| self.reply_queues.get(it));
        let (exchange, key) = destination.route();
        let properties = properties_of(frame, reply_queue.map(|it| &**it))?.into();
        Ok(Message { exchange, key, properties, body: frame.body, ..Message::default() })
    }

    pub(super) fn send(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        let destination = destination_of(frame)?;
        self.publisher.publish(&self.message_of(frame, &destination)?)?;
        Ok(())
    }

    /// Ready once all messages are stored.
    pub(super) fn poll_stored(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while let Poll::Ready(Progress { through, refused, error: cause }) =
            self.publisher.poll(context)
        {
            let first_refused = refused.first().copied();
            let is_due = |receipt: &mut PendingReceipt| {
                receipt.after <= through && first_refused.is_none_or(|first| receipt.after < first)
            };
            while let Some(receipt) = self.receipts.pop_front_if(is_due) {
                self.send_receipt(&receipt.id);
            }
            if let Some(number) = first_refused {
                let failure = cause.map_or_else(
                    || error("precondition_failed", "The queue is full."),
                    Error::from,
                );
                let receipt = std::mem::take(&mut self.receipts)
                    .pop_front()
                    .filter(|receipt| receipt.after == number)
                    .map(|receipt| receipt.id);
                return Poll::Ready(Err(Error { receipt, ..failure }));
            }
        }
        self.load.set(self.publisher.bytes());
        if self.publisher.is_idle() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Waits until all messages are stored, or wait for room on a disk.
    pub(super) async fn store_unless_held(&mut self) -> Result<(), Error> {
        poll_fn(|context| match self.poll_stored(context) {
            Poll::Pending if self.publisher.is_held() => Poll::Ready(Ok(())),
            other => other,
        })
        .await
    }

    pub(super) async fn store_all(&mut self) -> Result<(), Error> {
        poll_fn(|context| self.poll_stored(context)).await
    }
}
