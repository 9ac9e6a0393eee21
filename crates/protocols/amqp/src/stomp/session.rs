//! Carries out the frames of a connection. It sends, delivers and settles without waiting in
//! between.
//!
//! A RECEIPT follows once its frame and all before it are stored.

mod sending;
mod subscriber;
mod subscribing;

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use listeners::{ConnectionWriter, Mailbox, RequestMemory, TransactionMemory};

use self::subscriber::{Subscriber, parse_destination};
use super::codec::{Frame, Version, Writer};
use super::error::{Error, error, require, require_within_limit};
use super::limits::TRANSACTIONS_MAX;
use crate::session::commit::TransactionCommit;
use crate::session::connection::VhostConnection;
use crate::session::publisher::Publisher;
use crate::session::receiver::{Receiver, Settlement, SubscriptionId};

pub(crate) struct Session {
    connection: VhostConnection,
    writer: ConnectionWriter,
    version: Version,
    publisher: Publisher,
    /// The memory of the publisher.
    publisher_memory: RequestMemory,
    receipts: VecDeque<PendingReceipt>,
    /// The queues whose arguments were checked.
    declared_queues: HashSet<String>,
    /// The queue of each temporary destination.
    reply_queues: HashMap<String, Arc<str>>,
    receiver: Receiver,
    /// The id of a message is this prefix and its delivery tag.
    id_prefix: String,
    subscribers: BTreeMap<SubscriptionId, Subscriber>,
    /// Ended subscriptions with cumulative acknowledgements, whose messages the client may still
    /// settle.
    ended_subscriptions: Vec<SubscriptionId>,
    transactions: HashMap<String, Transaction>,
}

/// A receipt that is sent once the messages before it are stored.
struct PendingReceipt {
    /// The publish sequence number of the last of those messages.
    after_sequence: u64,
    id: String,
    /// Counts the receipt in the connection's memory.
    _memory: RequestMemory,
}

/// An open transaction.
struct Transaction {
    frames: Vec<DeferredFrame>,
    memory: TransactionMemory,
}

/// A frame of an open transaction.
enum DeferredFrame {
    Send(Bytes),
    /// An ACK or NACK is read when it arrives, because its subscription may end before the commit.
    Settle(Result<Settlement, Box<Error>>),
}

impl Session {
    pub(crate) fn new(
        connection: VhostConnection,
        writer: ConnectionWriter,
        version: Version,
    ) -> Session {
        let publisher = Publisher::new(connection.clone());
        let receiver = Receiver::new(connection.clone(), writer.clone());
        let publisher_memory = writer.track_request_memory(0);
        let id_prefix = format!(
            "{:016x}-",
            connection.agent().gateway().env().random.next_u64()
        );
        Session {
            id_prefix,
            connection,
            writer,
            version,
            publisher,
            publisher_memory,
            receipts: VecDeque::new(),
            declared_queues: HashSet::new(),
            reply_queues: HashMap::new(),
            receiver,
            subscribers: BTreeMap::new(),
            ended_subscriptions: Vec::new(),
            transactions: HashMap::new(),
        }
    }

    /// Carries out the STOMP frames in the mailbox until DISCONNECT, an error or the end of the
    /// connection. Then closes the session. A receipt is sent only once the messages before it are
    /// stored.
    pub(crate) async fn run(mut self, mailbox: Mailbox<Option<Bytes>>) -> Result<(), Error> {
        let end = loop {
            let bytes = match poll_fn(|context| self.poll(context, &mailbox)).await {
                Ok(Some(bytes)) => bytes,
                end => break end.map(|_| None),
            };
            let frame = match Frame::parse(&bytes, self.version) {
                Ok(frame) => frame,
                Err(error) => break Err(error),
            };
            let receipt = || frame.header("receipt").map(str::to_owned);
            if frame.command == "DISCONNECT" {
                break Ok(receipt());
            }

            let outcome = match self.try_handle_immediately(&frame, &bytes) {
                Ok(false) => Box::pin(self.handle_frame(&frame)).await,
                outcome => outcome.map(drop),
            };
            match (outcome, receipt()) {
                (Err(error), receipt) => break Err(Error { receipt, ..error }),
                (Ok(()), Some(id)) if self.publisher.is_idle() => self.send_receipt(&id),
                (Ok(()), Some(id)) => {
                    let after_sequence = self.publisher.last_sequence();
                    let memory = self
                        .writer
                        .track_request_memory(bytes.len() - frame.body.len());
                    self.receipts.push_back(PendingReceipt {
                        after_sequence,
                        id,
                        _memory: memory,
                    });
                }
                (Ok(()), None) => {}
            }
        };
        Box::pin(self.close(end)).await
    }

    /// Stores the sent messages, requeues the unsettled ones, and deletes the exclusive queues.
    /// `end` is the error that ends the session, or the receipt id of a DISCONNECT, which is sent
    /// last.
    async fn close(mut self, end: Result<Option<String>, Error>) -> Result<(), Error> {
        self.writer.close();
        // Messages that wait for disk space must not keep the unsettled ones from other consumers.
        let store_result = self.flush_unless_disk_full().await;
        let settle_result = self.receiver.close().await;
        let store_result = if store_result.is_ok() {
            self.flush_messages().await
        } else {
            store_result
        };
        self.connection.close().await;

        let receipt = end?;
        store_result?;
        settle_result?;
        if let Some(id) = receipt {
            self.send_receipt(&id);
        }
        Ok(())
    }

    /// Returns the next frame, unless the publisher is full. Meanwhile stores messages, sends
    /// receipts, and delivers. `None` means that the connection has ended.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        mailbox: &Mailbox<Option<Bytes>>,
    ) -> Poll<Result<Option<Bytes>, Error>> {
        if !self.publisher.is_full()
            && let Poll::Ready(next) = mailbox.poll(context)
        {
            return Poll::Ready(Ok(next));
        }

        let was_full = self.publisher.is_full();
        let _ = self.poll_stored(context)?;
        // The mailbox was not polled above, so nothing else would wake this task for its frames.
        if was_full && !self.publisher.is_full() {
            context.waker().wake_by_ref();
        }

        self.write_deliveries(context)?;
        Poll::Pending
    }

    fn send_receipt(&self, id: &str) {
        self.writer.write(|output| {
            Writer::new(output, self.version, "RECEIPT")
                .header("receipt-id", id)
                .end();
        });
    }

    /// Carries out a frame that needs no waiting, or adds it to its transaction. Returns false for
    /// any other frame.
    fn try_handle_immediately(&mut self, frame: &Frame<'_>, bytes: &[u8]) -> Result<bool, Error> {
        match (frame.command, frame.header("transaction")) {
            ("SEND" | "ACK" | "NACK", Some(id)) => {
                let deferred = match frame.command {
                    // A copy does not keep other frames in memory.
                    "SEND" => DeferredFrame::Send(Bytes::copy_from_slice(bytes)),
                    _ => DeferredFrame::Settle(self.parse_settlement(frame).map_err(Box::new)),
                };
                let Transaction { frames, memory } = self
                    .transactions
                    .get_mut(id)
                    .ok_or_else(|| unknown_transaction(id))?;
                require_within_limit(
                    memory.grow(bytes.len()),
                    "resource_error",
                    "The transaction needs more memory than the node has for it.",
                )?;
                frames.push(deferred);
                Ok(true)
            }
            ("SEND", None) if self.has_queues_for_send(frame)? => {
                self.publish(frame).map(|()| true)
            }
            ("ACK" | "NACK", None) if frame.header("receipt").is_none() => {
                let Settlement {
                    tags,
                    outcome,
                    only_subscription,
                } = self.parse_settlement(frame)?;
                self.receiver.settle(tags, outcome, only_subscription);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    /// Carries out a frame that may have to wait, after the messages before it are stored.
    async fn handle_frame(&mut self, frame: &Frame<'_>) -> Result<(), Error> {
        self.flush_unless_disk_full().await?;
        let transaction_id = || {
            frame.header("transaction").ok_or_else(|| {
                error(
                    "Missing transaction",
                    format_args!("{} must include a 'transaction' header.", frame.command),
                )
            })
        };
        match frame.command {
            "SEND" => self
                .declare_queues_for_send(frame)
                .await
                .and_then(|()| self.publish(frame)),
            "SUBSCRIBE" => self.subscribe(frame).await,
            "UNSUBSCRIBE" => self.unsubscribe(frame).await,
            "ACK" | "NACK" => {
                let settlement = self.parse_settlement(frame)?;
                Ok(self.receiver.settle_durably(&[settlement]).await?)
            }
            "BEGIN" => {
                require_within_limit(
                    self.transactions.len() < TRANSACTIONS_MAX,
                    "resource_error",
                    format_args!("At most {TRANSACTIONS_MAX} transactions are open."),
                )?;
                let agent = self.connection.agent();
                let memory = TransactionMemory::new(
                    agent.gateway().budget(),
                    agent.caller(),
                    "stomp",
                    &self.writer,
                );
                let earlier = self.transactions.insert(
                    transaction_id()?.to_owned(),
                    Transaction {
                        frames: Vec::new(),
                        memory,
                    },
                );
                require(
                    earlier.is_none(),
                    "Bad transaction",
                    "The transaction has begun already.",
                )
            }
            "COMMIT" | "ABORT" => {
                let id = transaction_id()?;
                let Transaction { frames, memory } = self
                    .transactions
                    .remove(id)
                    .ok_or_else(|| unknown_transaction(id))?;
                if frame.command == "COMMIT" {
                    self.commit(frames, memory).await
                } else {
                    Ok(())
                }
            }
            "CONNECT" | "STOMP" => Err(error(
                "Illegal command",
                "The connection has authenticated already.",
            )),
            other => Err(error(
                "Bad command",
                format_args!("Could not interpret command \"{other:.40}\"."),
            )),
        }
    }

    /// Commits the frames of a STOMP transaction. An invalid frame fails the commit before any
    /// other takes effect.
    async fn commit(
        &mut self,
        frames: Vec<DeferredFrame>,
        memory: TransactionMemory,
    ) -> Result<(), Error> {
        self.flush_messages().await?;
        let mut commit = TransactionCommit::new(&self.publisher, memory);
        let mut settlements = Vec::new();
        for deferred in frames {
            match deferred {
                DeferredFrame::Send(bytes) => {
                    let frame = Frame::parse(&bytes, self.version)?;
                    self.declare_queues_for_send(&frame).await?;
                    let destination = parse_destination(&frame)?;
                    commit
                        .add(&self.build_message(&frame, &destination)?)
                        .await?;
                }
                DeferredFrame::Settle(settlement) => {
                    settlements.push(settlement.map_err(|error| *error)?);
                }
            }
        }
        Ok(commit
            .finish(&mut self.receiver, &settlements)
            .await
            .map(drop)?)
    }
}

fn unknown_transaction(id: &str) -> Error {
    error(
        "Bad transaction",
        format_args!("Invalid transaction identifier: \"{id:.100}\"."),
    )
}
