//! Publishes the messages of a channel: returns, confirms and transactions.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use fields::Properties;
use listeners::Reservation;

use super::mode::{Mode, Transaction};
use super::{BASIC_ACK, BASIC_NACK, Channel};
use crate::driver::traffic::Event;
use crate::message::Message;
use crate::naming::REPLY_QUEUE;
use crate::session::commit::Commit;
use crate::session::publisher::Progress;
use crate::v091::codec::{self, Field, Method, PUBLISH, put_content, put_method};
use crate::v091::exception::{Code, Exception};

const BASIC_RETURN: codec::Id = (60, 50);
const NO_ROUTE: u16 = 312;

/// The flags of `reply-to` and `user-id`, which the channel has to look at.
const CHECKED_PROPERTIES: u16 = 0x0210;

impl Channel {
    /// Publishes a message, or adds it to the open transaction. A mandatory message that no queue gets is returned.
    pub(super) fn take_message(
        &mut self,
        method: Bytes,
        properties: Bytes,
        body: Bytes,
    ) -> Result<(), Exception> {
        let Mode::Transactions(transaction) = &mut self.mode else {
            let frames = [method, properties, body];
            let (message, is_mandatory) = self.message_of(&frames)?;
            if !is_mandatory {
                self.publisher.publish(&message)?;
            } else if !self.publisher.publish_mandatory(&message)? {
                self.send_back(&message);
            }
            return Ok(());
        };

        transaction.grow(method.len() + properties.len() + body.len())?;
        // A copy does not keep the frames of other channels in memory.
        transaction.messages.push([method, properties, body].map(|it| Bytes::copy_from_slice(&it)));
        Ok(())
    }

    /// Parses and checks the frames of `basic.publish`. Returns the message, and whether it is mandatory.
    fn message_of<'a>(
        &self,
        [method, properties, body]: &'a [Bytes; 3],
    ) -> Result<(Message<'a>, bool), Exception> {
        let (Method::Publish { exchange, key, is_mandatory, is_immediate }, _) =
            codec::method(PUBLISH, method)?
        else {
            return Err(Code::COMMAND_INVALID.because("expected 'basic.publish'"));
        };

        Code::NOT_IMPLEMENTED.unless(!is_immediate, "immediate=true")?;
        let mut message = Message {
            exchange,
            key,
            properties: (&**properties).into(),
            body,
            ..Message::default()
        };

        if fields::Reader(properties).u16()? & CHECKED_PROPERTIES != 0 {
            let parsed = Properties::parse(properties)?;
            if let Some((claimed, user)) =
                parsed.user_id.map(String::from_utf8_lossy).zip(self.setup.user.as_deref())
            {
                Code::PRECONDITION_FAILED.unless(
                    claimed == user,
                    format_args!(
                        "user_id property set to '{claimed}' but authenticated user was '{user}'"
                    ),
                )?;
            }
            if parsed.reply_to == Some(REPLY_QUEUE.as_bytes()) {
                let (_, address) = self.replies.as_ref().ok_or_else(|| {
                    Code::PRECONDITION_FAILED.because("fast reply consumer does not exist")
                })?;
                message.properties =
                    Properties { reply_to: Some(address.as_bytes()), ..parsed }.encode().into();
            }
        }
        Ok((message, is_mandatory))
    }

    /// Returns a message that no queue gets.
    fn send_back(&self, message: &Message<'_>) {
        self.setup.connection.traffic().count(Event::Returned, 1);
        self.setup.outlet.write(|output| {
            put_method(
                output,
                self.number,
                BASIC_RETURN,
                &[
                    Field::Short(NO_ROUTE),
                    Field::Text("NO_ROUTE"),
                    Field::Text(message.exchange),
                    Field::Text(message.key),
                ],
            );
            put_content(
                output,
                self.number,
                self.setup.frame_bytes_max,
                &message.properties,
                // A copy counts as an unsent answer, so a client that reads none is not read either.
                message.body,
                None,
            );
        });
    }

    /// Ready once all messages are stored.
    pub(super) fn poll_stored(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Exception>> {
        while let Poll::Ready(progress) = self.publisher.poll(context) {
            self.report(progress)?;
        }
        self.load.set(self.publisher.bytes());
        if self.publisher.is_idle() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Waits until all messages are stored, or wait for room on a disk.
    pub(super) async fn store_unless_held(&mut self) -> Result<(), Exception> {
        poll_fn(|context| match self.poll_stored(context) {
            Poll::Pending if self.publisher.is_held() => Poll::Ready(Ok(())),
            other => other,
        })
        .await
    }

    pub(super) async fn store_all(&mut self) -> Result<(), Exception> {
        poll_fn(|context| self.poll_stored(context)).await
    }

    /// Confirms stored messages with `basic.ack`, and refused ones with `basic.nack`.
    /// Without confirms, an error ends the channel or the connection.
    fn report(&mut self, progress: Progress) -> Result<(), Exception> {
        let Progress { through, refused, error } = progress;
        let (base, confirmed) = match &mut self.mode {
            Mode::Confirms { base, confirmed } => (*base, std::mem::replace(confirmed, through)),
            // The client must not believe that all is well.
            _ => return error.map_or(Ok(()), |it| Err(Exception::from(it).caused_by(PUBLISH))),
        };

        if let Some(error) = error {
            tracing::debug!(error = error.message, "AMQP messages are not confirmed");
        }
        self.setup
            .connection
            .traffic()
            .count(Event::Confirmed, through.saturating_sub(confirmed + refused.len() as u64));

        // One `basic.ack` covers each run of stored messages between two refused ones.
        let mut next = confirmed + 1;
        for number in refused.into_iter().chain([through + 1]) {
            if number > next {
                self.send(
                    BASIC_ACK,
                    &[Field::Tag(number - 1 - base), Field::Byte((number > next + 1).into())],
                );
            }
            if number <= through {
                self.send(BASIC_NACK, &[Field::Tag(number - base), Field::Byte(0)]);
            }
            next = number + 1;
        }
        Ok(())
    }

    /// Opens a new transaction, and returns the mode before it.
    fn begin(&mut self) -> Mode {
        let agent = self.setup.connection.agent();
        let memory =
            Reservation::new(agent.gateway().budget(), agent.caller(), "amqp", &self.setup.outlet);
        std::mem::replace(&mut self.mode, Mode::Transactions(Box::new(Transaction::new(memory))))
    }

    /// Performs `confirm.select`, `tx.select`, `tx.commit` or `tx.rollback`, once all earlier messages are stored.
    pub(super) async fn change_mode(&mut self, method: &Method<'_>) -> Result<(), Exception> {
        self.store_all().await?;
        let refuse = |text| Err(Code::PRECONDITION_FAILED.because(text));
        match (method, &self.mode) {
            (Method::SelectConfirms, Mode::Plain) => {
                self.mode =
                    Mode::Confirms { base: self.publisher.last(), confirmed: self.publisher.last() }
            }
            (Method::SelectConfirms, Mode::Transactions(_)) => {
                return refuse("cannot switch from tx to confirm mode");
            }
            (Method::SelectTransactions, Mode::Confirms { .. }) => {
                return refuse("cannot switch from confirm to tx mode");
            }
            (Method::SelectTransactions, Mode::Plain)
            | (Method::Rollback, Mode::Transactions(_)) => drop(self.begin()),
            (Method::Commit, Mode::Transactions(_)) => self.commit().await?,
            (Method::Commit | Method::Rollback, _) => {
                return refuse("channel is not transactional");
            }
            _ => {}
        }
        Ok(())
    }

    /// Commits the open transaction and opens the next. Then returns the mandatory messages that no queue has got.
    async fn commit(&mut self) -> Result<(), Exception> {
        let Mode::Transactions(done) = self.begin() else { return Ok(()) };
        let Transaction { messages, settlements, memory, .. } = *done;
        let mut commit = Commit::new(&self.publisher, memory);
        let mut returns = Vec::new();
        for frames in messages {
            let (message, is_mandatory) = self.message_of(&frames)?;
            if !is_mandatory {
                commit.add(&message).await?;
            } else if !commit.add_mandatory(&message).await? {
                returns.push(frames.clone());
            }
        }

        let _memory = commit.finish(&mut self.receiver, &settlements).await?;
        for frames in &returns {
            // A client that gets the answer without its returns would take those messages for stored.
            Code::CONNECTION_FORCED.unless(
                self.setup.outlet.room().await,
                "the connection ends before the returns of a commit",
            )?;
            let (message, _) = self.message_of(frames)?;
            self.send_back(&message);
        }
        Ok(())
    }
}
