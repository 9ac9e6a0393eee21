//! Local transactions. Their messages and settlements wait in memory until the commit.

use std::ops::RangeInclusive;
use std::sync::Arc;

use listeners::TransactionMemory;

use super::receiving::{parse_transaction_id, to_broker_message};
use super::transfers::{IncomingTransfer, Transaction};
use super::{LinkRole, Session};
use crate::driver::rpc::Outcome;
use crate::limits::TRANSACTIONS_MAX;
use crate::session::commit::TransactionCommit;
use crate::session::connection::GENERATED_NAME_PREFIX;
use crate::session::receiver::Settlement;
use crate::v1::address::Address;
use crate::v1::failure::{AmqpError, LIMIT_EXCEEDED, amqp_error, require};
use crate::v1::field_index::{declare, discharge};
use crate::v1::frames::{ACCEPTED, DECLARE, DECLARED, DISCHARGE};
use crate::v1::message::IncomingMessage;
use crate::v1::types::Value;

const ROLLBACK: &str = "amqp:transaction:rollback";

fn unknown_transaction() -> AmqpError {
    amqp_error(
        "amqp:transaction:unknown-id",
        "the session has no such transaction",
    )
}

impl Session {
    /// Reserves `bytes` more for the transaction with this id, and returns the transaction.
    fn reserve_transaction_memory(
        &mut self,
        id: u64,
        bytes: usize,
    ) -> Result<&mut Transaction, AmqpError> {
        let transaction = self
            .transactions
            .get_mut(&id)
            .ok_or_else(unknown_transaction)?;
        require(
            transaction.memory.grow(bytes),
            LIMIT_EXCEEDED,
            "the transaction needs more memory than the node has for it",
        )?;
        Ok(transaction)
    }

    /// Adds a message to a transaction.
    pub(super) fn add_message_to_transaction(
        &mut self,
        id: u64,
        address: Arc<Address>,
        payload: &[u8],
    ) -> Result<(), AmqpError> {
        self.reserve_transaction_memory(id, payload.len())
            .map(|transaction| transaction.messages.push((address, payload.to_vec())))
    }

    /// Adds a settlement to a transaction.
    pub(super) fn add_settlement_to_transaction(
        &mut self,
        id: u64,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
    ) -> Result<(), AmqpError> {
        self.reserve_transaction_memory(id, 0).map(|transaction| {
            transaction.settlements.push(Settlement {
                tags,
                outcome,
                only_subscription: None,
            });
        })
    }

    /// Marks a transaction as one that can only be rolled back, because one of its messages is
    /// lost. Clients need not wait for the outcome of each message, so the commit has to tell them.
    pub(super) fn mark_rollback_only(&mut self, id: Option<u64>, reason: &str) {
        if let Some(transaction) = id.and_then(|id| self.transactions.get_mut(&id)) {
            transaction
                .rollback_reason
                .get_or_insert_with(|| reason.to_owned());
        }
    }

    /// Carries out a message to AMQP 1.0's transaction coordinator: `declare` begins a transaction,
    /// and `discharge` commits it or, with its `fail` flag, rolls it back.
    pub(super) async fn handle_coordinator_message(
        &mut self,
        transfer: &IncomingTransfer,
        message: &IncomingMessage<'_>,
    ) -> Result<(), AmqpError> {
        let request = message.body_value()?;
        // `Some` has the id of a new transaction.
        let outcome = match request.descriptor_code() {
            Some(DECLARE) if *request.field(declare::GLOBAL_ID) == Value::Null => {
                self.declare_transaction().map(Some)
            }
            Some(DISCHARGE) if request.field(discharge::FAIL).is_true() => self
                .transactions
                .remove(&parse_transaction_id(
                    request.field(discharge::TRANSACTION_ID),
                ))
                .map(|transaction| self.roll_back(transaction))
                .map(|()| None)
                .ok_or_else(unknown_transaction),
            Some(DISCHARGE) => self
                .commit(parse_transaction_id(
                    request.field(discharge::TRANSACTION_ID),
                ))
                .await
                .map(|()| None),
            _ => Err(amqp_error(
                "amqp:not-implemented",
                "the coordinator has only local transactions",
            )),
        };

        match outcome {
            Ok(Some(id)) => {
                self.send_outcome(
                    transfer,
                    Value::composite(DECLARED, [Value::Binary(&id.to_be_bytes())]),
                );
            }
            Ok(None) => self.send_outcome(transfer, Value::composite(ACCEPTED, [])),
            Err(error) => self.reject(transfer, &error.propagate_if_fatal()?),
        }
        Ok(())
    }

    /// Opens a transaction, and returns its id.
    fn declare_transaction(&mut self) -> Result<u64, AmqpError> {
        require(
            self.transactions.len() < TRANSACTIONS_MAX,
            LIMIT_EXCEEDED,
            format_args!("at most {TRANSACTIONS_MAX} transactions are open"),
        )?;

        let agent = self.setup.connection.agent();
        let memory = TransactionMemory::new(
            agent.gateway().budget(),
            agent.caller(),
            "amqp",
            &self.setup.writer,
        );
        self.last_transaction_id += 1;
        self.transactions.insert(
            self.last_transaction_id,
            Transaction {
                messages: Vec::new(),
                settlements: Vec::new(),
                memory,
                rollback_reason: None,
            },
        );
        Ok(self.last_transaction_id)
    }

    pub(super) fn roll_back(&mut self, transaction: Transaction) {
        self.requeue(transaction.settlements);
    }

    fn requeue(&mut self, settlements: Vec<Settlement>) {
        for settlement in settlements {
            self.receiver
                .settle(settlement.tags, Outcome::Requeue, None);
        }
    }

    /// Commits a transaction, or requeues its settled messages and fails with a rollback. An
    /// unknown outcome ends the connection, because a coordinator can only respond with a commit or
    /// a rollback.
    async fn commit(&mut self, id: u64) -> Result<(), AmqpError> {
        let Transaction {
            messages,
            settlements,
            memory,
            rollback_reason,
        } = self
            .transactions
            .remove(&id)
            .ok_or_else(unknown_transaction)?;
        let has_incomplete_message = self.links.values().any(|link| {
            matches!(&link.role, LinkRole::Incoming { partial_message: Some(partial), .. } if partial.transfer.transaction_id == Some(id))
        });
        let committing = async {
            require(
                !has_incomplete_message,
                ROLLBACK,
                "a message of the transaction is incomplete",
            )?;
            rollback_reason.map_or(Ok(()), |reason| Err(amqp_error(ROLLBACK, reason)))?;
            let mut commit = TransactionCommit::new(&self.publisher, memory);
            for (address, payload) in messages {
                let message = IncomingMessage::parse(&payload)?;
                let is_routed = commit
                    .add(&to_broker_message(
                        &self.setup.connection,
                        &address,
                        &message,
                    )?)
                    .await?;

                // Outside a transaction its sender would get `released`. A topic may have no
                // subscriber, and a requester may be gone.
                let may_be_unroutable = matches!(&*address, Address::Topic(_))
                    || matches!(&*address, Address::Queue(name) if name.starts_with(GENERATED_NAME_PREFIX));
                require(
                    is_routed || may_be_unroutable,
                    ROLLBACK,
                    "no queue takes a message of the transaction",
                )?;
            }
            Ok::<(), AmqpError>(
                commit
                    .finish(&mut self.receiver, &settlements)
                    .await
                    .map(drop)?,
            )
        };

        let Err(error) = committing.await else {
            return Ok(());
        };
        let error = error.propagate_if_fatal()?;
        self.requeue(settlements);
        Err(amqp_error(ROLLBACK, error.description))
    }
}
