//! Local transactions. Their messages and settlements wait in memory until the commit.

use std::ops::RangeInclusive;
use std::sync::Arc;

use listeners::Reservation;

use super::taking::{routed, transaction_of};
use super::transfers::{IncomingTransfer, Transaction};
use super::{Role, Session};
use crate::driver::rpc::Outcome;
use crate::limits::TRANSACTIONS_MAX;
use crate::session::commit::Commit;
use crate::session::connection::GENERATED;
use crate::session::receiver::Settlement;
use crate::v1::address::Address;
use crate::v1::failure::{Failure, LIMIT_EXCEEDED, failure, require};
use crate::v1::frames::{ACCEPTED, DECLARE, DECLARED, DISCHARGE};
use crate::v1::message::Received;
use crate::v1::types::Value;

const ROLLBACK: &str = "amqp:transaction:rollback";

fn unknown() -> Failure {
    failure("amqp:transaction:unknown-id", "the session has no such transaction")
}

impl Session {
    /// Reserves `bytes` more for the transaction with this id, and returns the transaction.
    fn reserve_in(&mut self, id: u64, bytes: usize) -> Result<&mut Transaction, Failure> {
        let transaction = self.transactions.get_mut(&id).ok_or_else(unknown)?;
        require(
            transaction.memory.grow(bytes),
            LIMIT_EXCEEDED,
            "the transaction needs more memory than the node has for it",
        )?;
        Ok(transaction)
    }

    /// Adds a message to a transaction.
    pub(super) fn enlist(
        &mut self,
        id: u64,
        address: Arc<Address>,
        payload: &[u8],
    ) -> Result<(), Failure> {
        self.reserve_in(id, payload.len()).map(|it| it.messages.push((address, payload.to_vec())))
    }

    /// Adds a settlement to a transaction.
    pub(super) fn retire(
        &mut self,
        id: u64,
        tags: RangeInclusive<u64>,
        outcome: Outcome,
    ) -> Result<(), Failure> {
        self.reserve_in(id, 0)
            .map(|it| it.settlements.push(Settlement { tags, outcome, only: None }))
    }

    /// Marks a transaction as one that can only be rolled back, because one of its messages is lost. Clients need not wait for the outcome
    /// of each message, so the commit has to tell them.
    pub(super) fn doom(&mut self, id: Option<u64>, why: &str) {
        if let Some(transaction) = id.and_then(|it| self.transactions.get_mut(&it)) {
            transaction.doom.get_or_insert_with(|| why.to_owned());
        }
    }

    /// Carries out a message to the coordinator.
    pub(super) async fn control(
        &mut self,
        arrival: &IncomingTransfer,
        message: &Received<'_>,
    ) -> Result<(), Failure> {
        let request = message.value()?;
        let outcome = match request.code() {
            Some(DECLARE) if *request.at(0) == Value::Null => self.declare().map(Some),
            Some(DISCHARGE) if request.at(1).is_true() => self
                .transactions
                .remove(&transaction_of(request.at(0)))
                .map(|it| self.roll_back(it))
                .map(|()| None)
                .ok_or_else(unknown),
            Some(DISCHARGE) => self.commit(transaction_of(request.at(0))).await.map(|()| None),
            _ => {
                Err(failure("amqp:not-implemented", "the coordinator has only local transactions"))
            }
        };

        match outcome {
            Ok(Some(id)) => {
                self.answer(
                    arrival,
                    Value::composite(DECLARED, [Value::Binary(&id.to_be_bytes())]),
                );
            }
            Ok(None) => self.answer(arrival, Value::composite(ACCEPTED, [])),
            Err(why) => self.reject(arrival, &why.unless_forced()?),
        }
        Ok(())
    }

    /// Opens a transaction, and returns its id.
    fn declare(&mut self) -> Result<u64, Failure> {
        require(
            self.transactions.len() < TRANSACTIONS_MAX,
            LIMIT_EXCEEDED,
            format_args!("at most {TRANSACTIONS_MAX} transactions are open"),
        )?;

        let agent = self.setup.connection.agent();
        let memory =
            Reservation::new(agent.gateway().budget(), agent.caller(), "amqp", &self.setup.outlet);
        self.last_transaction += 1;
        self.transactions.insert(
            self.last_transaction,
            Transaction { messages: Vec::new(), settlements: Vec::new(), memory, doom: None },
        );
        Ok(self.last_transaction)
    }

    pub(super) fn roll_back(&mut self, transaction: Transaction) {
        self.requeue(transaction.settlements);
    }

    fn requeue(&mut self, settlements: Vec<Settlement>) {
        for settlement in settlements {
            self.receiver.settle(settlement.tags, Outcome::Requeue, None);
        }
    }

    /// Commits a transaction, or requeues its settled messages and fails with a rollback. An unknown outcome ends the connection, because
    /// a coordinator can only answer with a commit or a rollback.
    async fn commit(&mut self, id: u64) -> Result<(), Failure> {
        let Transaction { messages, settlements, memory, doom } =
            self.transactions.remove(&id).ok_or_else(unknown)?;
        let is_unfinished = self.links.values().any(|link| {
            matches!(&link.role, Role::Incoming { arrival: Some(it), .. } if it.arrival.transaction == Some(id))
        });
        let committing = async {
            require(!is_unfinished, ROLLBACK, "a message of the transaction is incomplete")?;
            doom.map_or(Ok(()), |it| Err(failure(ROLLBACK, it)))?;
            let mut commit = Commit::new(&self.publisher, memory);
            for (address, payload) in messages {
                let message = Received::parse(&payload)?;
                let is_routed =
                    commit.add(&routed(&self.setup.connection, &address, &message)?).await?;

                // Outside a transaction its sender would get `released`. A topic may have no subscriber, and a requester may be gone.
                let may_miss = matches!(&*address, Address::Topic(_))
                    || matches!(&*address, Address::Queue(name) if name.starts_with(GENERATED));
                require(
                    is_routed || may_miss,
                    ROLLBACK,
                    "no queue takes a message of the transaction",
                )?;
            }
            Ok::<(), Failure>(commit.finish(&mut self.receiver, &settlements).await.map(drop)?)
        };

        let Err(why) = committing.await else { return Ok(()) };
        let why = why.unless_forced()?;
        self.requeue(settlements);
        Err(failure(ROLLBACK, why.text))
    }
}
