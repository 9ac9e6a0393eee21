//! SEND, and the queues that it needs.

use std::future::poll_fn;
use std::task::{Context, Poll};

use super::subscriber::{Subscriber, parse_destination};
use super::{PendingReceipt, Session};
use crate::driver::rpc::SubscriptionOptions;
use crate::message::Message;
use crate::session::connection::NewQueue;
use crate::session::publisher::PublishProgress;
use crate::session::receiver::FlowControl;
use crate::stomp::codec::Frame;
use crate::stomp::destination::{Destination, TEMP_QUEUE_PREFIX};
use crate::stomp::error::{Error, error};
use crate::stomp::headers::{arguments_of, properties_of};
use crate::stomp::limits::DECLARED_MAX;

impl Session {
    /// Whether a frame can use the queue `name` without declaring it: the queue exists, and the
    /// frame has no arguments or they were checked before.
    fn is_declared(&self, name: &str, frame: &Frame<'_>) -> Result<bool, Error> {
        Ok(self.connection.has_queue(name)
            && (self.declared_queues.contains(name)
                || arguments_of(frame)?.table().encoded().is_empty()))
    }

    /// Declares a queue with the flags and arguments in the headers of a STOMP frame. Does nothing
    /// if the queue exists and those arguments need no check.
    pub(super) async fn declare_queue_if_needed(
        &mut self,
        name: &str,
        frame: &Frame<'_>,
    ) -> Result<(), Error> {
        if self.is_declared(name, frame)? {
            return Ok(());
        }

        let arguments = arguments_of(frame)?;
        let flag = |name| frame.bool_header(name);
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
        // The set only saves repeated declarations, so it can be forgotten at any time.
        if self.declared_queues.len() >= DECLARED_MAX {
            self.declared_queues.clear();
        }

        self.declared_queues.insert(name.to_owned());
        Ok(())
    }

    /// The temporary destination in the frame's `reply-to`, if it has no queue yet.
    fn missing_reply_queue<'a>(&self, frame: &'a Frame<'_>) -> Option<&'a str> {
        frame.header("reply-to").filter(|reply_to| {
            reply_to.starts_with(TEMP_QUEUE_PREFIX) && !self.reply_queues.contains_key(*reply_to)
        })
    }

    /// Whether all queues that a SEND needs exist already: its destination, and a reply queue for a
    /// temporary `reply-to`.
    pub(super) fn has_queues_for_send(&self, frame: &Frame<'_>) -> Result<bool, Error> {
        let has_queue = if let Destination::Queue(name) = parse_destination(frame)? {
            self.is_declared(&name, frame)?
        } else {
            true
        };
        Ok(has_queue && self.missing_reply_queue(frame).is_none())
    }

    /// Declares the queues that a SEND needs: its destination, and a subscribed reply queue for a
    /// temporary `reply-to`.
    pub(super) async fn declare_queues_for_send(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        if let Destination::Queue(name) = parse_destination(frame)? {
            self.declare_queue_if_needed(&name, frame).await?;
        }

        let Some(destination) = self.missing_reply_queue(frame) else {
            return Ok(());
        };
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
            no_ack: true,
            ..SubscriptionOptions::default()
        };
        let subscription = self
            .receiver
            .subscribe(
                &queue.declaration.name.local,
                options,
                FlowControl::Prefetch(0),
            )
            .await?;
        self.subscribers
            .insert(subscription, Subscriber::for_replies(destination));
        self.reply_queues
            .insert(destination.to_owned(), queue.declaration.name.local.clone());
        Ok(())
    }

    /// Builds the AMQP message for a STOMP SEND to `destination`.
    pub(super) fn build_message<'a>(
        &self,
        frame: &'a Frame<'_>,
        destination: &'a Destination,
    ) -> Result<Message<'a>, Error> {
        let reply_queue = frame
            .header("reply-to")
            .and_then(|reply_to| self.reply_queues.get(reply_to));
        let (exchange, key) = destination.route();
        let properties = properties_of(frame, reply_queue.map(|queue| &**queue))?.into();
        Ok(Message {
            exchange,
            key,
            properties,
            body: frame.body,
            ..Message::default()
        })
    }

    pub(super) fn publish(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        let destination = parse_destination(frame)?;
        self.publisher
            .publish(&self.build_message(frame, &destination)?)?;
        Ok(())
    }

    /// Stores the sent messages, and sends each receipt once the messages before it are stored.
    /// Ready once all are stored. A rejected message fails the session, with the receipt id of its
    /// frame.
    pub(super) fn poll_stored(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while let Poll::Ready(PublishProgress {
            last_sequence,
            rejected,
            error: cause,
        }) = self.publisher.poll(context)
        {
            let first_rejected = rejected.first().copied();
            let is_due = |receipt: &mut PendingReceipt| {
                receipt.after_sequence <= last_sequence
                    && first_rejected.is_none_or(|first| receipt.after_sequence < first)
            };
            while let Some(receipt) = self.receipts.pop_front_if(is_due) {
                self.send_receipt(&receipt.id);
            }
            if let Some(sequence) = first_rejected {
                let failure = cause.map_or_else(
                    || error("precondition_failed", "The queue is full."),
                    Error::from,
                );
                let receipt = std::mem::take(&mut self.receipts)
                    .pop_front()
                    .filter(|receipt| receipt.after_sequence == sequence)
                    .map(|receipt| receipt.id);
                return Poll::Ready(Err(Error { receipt, ..failure }));
            }
        }
        self.publisher_memory.set(self.publisher.pending_bytes());
        if self.publisher.is_idle() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Waits until all sent messages are stored, or until they have to wait for free disk space.
    pub(super) async fn flush_unless_disk_full(&mut self) -> Result<(), Error> {
        poll_fn(|context| match self.poll_stored(context) {
            Poll::Pending if self.publisher.is_waiting_for_disk() => Poll::Ready(Ok(())),
            other => other,
        })
        .await
    }

    pub(super) async fn flush_messages(&mut self) -> Result<(), Error> {
        poll_fn(|context| self.poll_stored(context)).await
    }
}
