//! Publishes the messages of a channel: returns, confirms and transactions.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use fields::Properties;
use listeners::TransactionMemory;

use super::mode::{ChannelMode, Transaction};
use super::{BASIC_ACK, BASIC_NACK, Channel};
use crate::driver::traffic::MessageEvent;
use crate::message::Message;
use crate::naming::DIRECT_REPLY_QUEUE;
use crate::session::commit::TransactionCommit;
use crate::session::publisher::PublishProgress;
use crate::v091::codec::{self, BASIC_PUBLISH, Field, Method, put_content, put_method};
use crate::v091::exception::{Exception, ReplyCode};

const BASIC_RETURN: codec::MethodId = (60, 50);
const NO_ROUTE: u16 = 312;

/// The flags of `reply-to` and `user-id`, which the channel has to look at.
const REPLY_TO_OR_USER_ID_FLAGS: u16 = 0x0210;

impl Channel {
    /// Handles `basic.publish`: publishes a message, or adds it to the open transaction. A
    /// mandatory message that no queue gets is returned to the client.
    pub(super) fn handle_publish(
        &mut self,
        method: Bytes,
        properties: Bytes,
        body: Bytes,
    ) -> Result<(), Exception> {
        let ChannelMode::Transactions(transaction) = &mut self.mode else {
            let frames = [method, properties, body];
            let (message, is_mandatory) = self.parse_publish(&frames)?;
            if !is_mandatory {
                self.publisher.publish(&message)?;
            } else if !self.publisher.publish_mandatory(&message)? {
                self.send_return(&message);
            }
            return Ok(());
        };

        transaction.reserve_memory(method.len() + properties.len() + body.len())?;
        // A copy does not keep the frames of other channels in memory.
        transaction
            .messages
            .push([method, properties, body].map(|frame| Bytes::copy_from_slice(&frame)));
        Ok(())
    }

    /// Parses and checks the frames of `basic.publish`. Returns the message, and whether it is
    /// mandatory. A `reply-to` that asks for RabbitMQ's direct replies is replaced with the address
    /// of this channel's reply consumer.
    fn parse_publish<'a>(
        &self,
        [method, properties, body]: &'a [Bytes; 3],
    ) -> Result<(Message<'a>, bool), Exception> {
        let (
            Method::Publish {
                exchange,
                key,
                is_mandatory,
                is_immediate,
            },
            _,
        ) = codec::decode_method(BASIC_PUBLISH, method)?
        else {
            return Err(ReplyCode::COMMAND_INVALID.exception("expected 'basic.publish'"));
        };

        ReplyCode::NOT_IMPLEMENTED.ensure(!is_immediate, "immediate=true")?;
        let mut message = Message {
            exchange,
            key,
            properties: (&**properties).into(),
            body,
            ..Message::default()
        };

        if fields::Reader(properties).u16()? & REPLY_TO_OR_USER_ID_FLAGS != 0 {
            let parsed = Properties::parse(properties)?;
            if let Some((claimed, user)) = parsed
                .user_id
                .map(String::from_utf8_lossy)
                .zip(self.setup.claimed_user.as_deref())
            {
                ReplyCode::PRECONDITION_FAILED.ensure(
                    claimed == user,
                    format_args!(
                        "user_id property set to '{claimed}' but authenticated user was '{user}'"
                    ),
                )?;
            }
            if parsed.reply_to == Some(DIRECT_REPLY_QUEUE.as_bytes()) {
                let (_, address) = self.reply_consumer.as_ref().ok_or_else(|| {
                    ReplyCode::PRECONDITION_FAILED.exception("fast reply consumer does not exist")
                })?;
                message.properties = Properties {
                    reply_to: Some(address.as_bytes()),
                    ..parsed
                }
                .encode()
                .into();
            }
        }
        Ok((message, is_mandatory))
    }

    /// Sends `basic.return` for a mandatory message that no queue gets.
    fn send_return(&self, message: &Message<'_>) {
        self.setup
            .connection
            .traffic()
            .count(MessageEvent::Returned, 1);
        self.setup.writer.write(|output| {
            put_method(
                output,
                self.channel_number,
                BASIC_RETURN,
                &[
                    Field::Short(NO_ROUTE),
                    Field::ShortString("NO_ROUTE"),
                    Field::ShortString(message.exchange),
                    Field::ShortString(message.key),
                ],
            );
            put_content(
                output,
                self.channel_number,
                self.setup.frame_bytes_max,
                &message.properties,
                // A copy counts as an unsent response, so a client that reads none is not read
                // either.
                message.body,
                None,
            );
        });
    }

    /// Stores the published messages, and confirms them. Ready once all are stored.
    pub(super) fn poll_stored(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Exception>> {
        while let Poll::Ready(progress) = self.publisher.poll(context) {
            self.send_confirms(progress)?;
        }
        self.publisher_memory.set(self.publisher.pending_bytes());
        if self.publisher.is_idle() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    }

    /// Waits until all published messages are stored, or until they have to wait for free disk
    /// space.
    pub(super) async fn flush_unless_disk_full(&mut self) -> Result<(), Exception> {
        poll_fn(|context| match self.poll_stored(context) {
            Poll::Pending if self.publisher.is_waiting_for_disk() => Poll::Ready(Ok(())),
            other => other,
        })
        .await
    }

    pub(super) async fn flush_messages(&mut self) -> Result<(), Exception> {
        poll_fn(|context| self.poll_stored(context)).await
    }

    /// Confirms stored messages with `basic.ack`, and rejected ones with `basic.nack`. The client's
    /// tags count from when it has turned confirms on. Without confirms, an error ends the channel
    /// or the connection.
    fn send_confirms(&mut self, progress: PublishProgress) -> Result<(), Exception> {
        let PublishProgress {
            last_sequence,
            rejected,
            error,
        } = progress;
        let (base_sequence, confirmed_sequence) = match &mut self.mode {
            ChannelMode::Confirms {
                base_sequence,
                confirmed_sequence,
            } => (
                *base_sequence,
                std::mem::replace(confirmed_sequence, last_sequence),
            ),
            // The client must not believe that all is well.
            _ => {
                return error.map_or(Ok(()), |error| {
                    Err(Exception::from(error).caused_by(BASIC_PUBLISH))
                });
            }
        };

        if let Some(error) = error {
            tracing::debug!(error = error.message, "AMQP messages are not confirmed");
        }
        self.setup.connection.traffic().count(
            MessageEvent::Confirmed,
            last_sequence.saturating_sub(confirmed_sequence + rejected.len() as u64),
        );

        // One `basic.ack` covers each run of stored messages between two rejected ones.
        let mut run_start = confirmed_sequence + 1;
        for sequence in rejected.into_iter().chain([last_sequence + 1]) {
            if sequence > run_start {
                self.send_method(
                    BASIC_ACK,
                    &[
                        Field::LongLong(sequence - 1 - base_sequence),
                        Field::Byte((sequence > run_start + 1).into()),
                    ],
                );
            }
            if sequence <= last_sequence {
                self.send_method(
                    BASIC_NACK,
                    &[Field::LongLong(sequence - base_sequence), Field::Byte(0)],
                );
            }
            run_start = sequence + 1;
        }
        Ok(())
    }

    /// Opens a new transaction, and returns the mode before it, which has the previous transaction.
    fn begin_transaction(&mut self) -> ChannelMode {
        let agent = self.setup.connection.agent();
        let memory = TransactionMemory::new(
            agent.gateway().budget(),
            agent.caller(),
            "amqp",
            &self.setup.writer,
        );
        std::mem::replace(
            &mut self.mode,
            ChannelMode::Transactions(Box::new(Transaction::new(memory))),
        )
    }

    /// Performs `confirm.select`, `tx.select`, `tx.commit` or `tx.rollback`, once all earlier
    /// messages are stored.
    pub(super) async fn change_mode(&mut self, method: &Method<'_>) -> Result<(), Exception> {
        self.flush_messages().await?;
        let reject = |text| Err(ReplyCode::PRECONDITION_FAILED.exception(text));
        match (method, &self.mode) {
            (Method::SelectConfirms, ChannelMode::Plain) => {
                self.mode = ChannelMode::Confirms {
                    base_sequence: self.publisher.last_sequence(),
                    confirmed_sequence: self.publisher.last_sequence(),
                }
            }
            (Method::SelectConfirms, ChannelMode::Transactions(_)) => {
                return reject("cannot switch from tx to confirm mode");
            }
            (Method::SelectTransactions, ChannelMode::Confirms { .. }) => {
                return reject("cannot switch from confirm to tx mode");
            }
            (Method::SelectTransactions, ChannelMode::Plain)
            | (Method::Rollback, ChannelMode::Transactions(_)) => drop(self.begin_transaction()),
            (Method::Commit, ChannelMode::Transactions(_)) => self.commit().await?,
            (Method::Commit | Method::Rollback, _) => {
                return reject("channel is not transactional");
            }
            _ => {}
        }
        Ok(())
    }

    /// Commits the open transaction and opens the next. Then returns the mandatory messages that no
    /// queue has got.
    async fn commit(&mut self) -> Result<(), Exception> {
        let ChannelMode::Transactions(transaction) = self.begin_transaction() else {
            return Ok(());
        };
        let Transaction {
            messages,
            settlements,
            memory,
            ..
        } = *transaction;
        let mut commit = TransactionCommit::new(&self.publisher, memory);
        let mut returns = Vec::new();
        for frames in messages {
            let (message, is_mandatory) = self.parse_publish(&frames)?;
            if !is_mandatory {
                commit.add(&message).await?;
            } else if !commit.add_mandatory(&message).await? {
                returns.push(frames.clone());
            }
        }

        let _memory = commit.finish(&mut self.receiver, &settlements).await?;
        for frames in &returns {
            // A client that gets `commit-ok` without its returns would take those messages for
            // stored.
            ReplyCode::CONNECTION_FORCED.ensure(
                self.setup.writer.wait_for_capacity().await,
                "the connection ends before the returns of a commit",
            )?;
            let (message, _) = self.parse_publish(frames)?;
            self.send_return(&message);
        }
        Ok(())
    }
}
