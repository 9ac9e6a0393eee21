//! Producers as applications use them: they begin, write, end, try again, and go on after errors.

use super::partitions::Ghost;
use super::world::{Batch, Message, Origin, World};
use super::{Producer, partition};
use crate::transactions::{
    AddPartitionsRequest, EndRequest, InitRequest, TransactionError, TransactionReply,
    TransactionRequest,
};
use std::collections::BTreeSet;

pub(super) const IDS: [&str; 2] = ["a", "b"];
pub(super) const PARTITIONS: usize = 3;

/// A producer. An older one with the same transactional id goes on until it learns that it was
/// fenced.
#[derive(Debug)]
pub(super) struct Client {
    id: &'static str,
    version: i8,
    producer: Producer,
    doing: Doing,
    /// The number of its last request. It ignores the answers to earlier ones.
    attempt: u64,
    /// Batches without an answer.
    unacked: BTreeSet<u64>,
    /// The partitions that it has added itself, in version 1.
    added: BTreeSet<usize>,
    /// A batch was refused, so the transaction has to be aborted.
    broken: bool,
    /// It has sent a batch in this transaction.
    started: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Doing {
    Init { known: Option<Producer> },
    Idle,
    Open { ghost: Ghost },
    Adding { ghost: Ghost, place: usize },
    Ending { ghost: Ghost, commit: bool },
    Dead,
}

impl Client {
    pub(super) fn new(id: &'static str, version: i8) -> Self {
        Self {
            id,
            version,
            producer: super::producer(-1, -1),
            doing: Doing::Init { known: None },
            attempt: 0,
            unacked: BTreeSet::new(),
            added: BTreeSet::new(),
            broken: false,
            started: false,
        }
    }

    pub(super) fn version(&self) -> i8 {
        self.version
    }
}

impl World {
    /// The client does its next step, or repeats the last request. `choice` decides where it may
    /// choose.
    pub(super) fn step(&mut self, who: usize, choice: usize) {
        if self.clients[who].version < 2 {
            // Older clients rely on a connection that loses what it has not delivered. A late or
            // repeated request of theirs can hit the next transaction, which the protocol cannot
            // prevent.
            self.network.retain(|message| !message.concerns(who));
        }
        match self.clients[who].doing {
            Doing::Init { known } => self.send(who, &Doing::Init { known }),
            Doing::Idle => {
                let ghost = self.ledger.begin();
                let client = &mut self.clients[who];
                client.doing = Doing::Open { ghost };
                client.unacked.clear();
                client.added.clear();
                client.broken = false;
                client.started = false;
                self.step(who, choice);
            }
            Doing::Open { ghost } => self.step_in_transaction(who, ghost, choice),
            doing @ (Doing::Adding { .. } | Doing::Ending { .. }) => self.send(who, &doing),
            Doing::Dead => {}
        }
    }

    fn step_in_transaction(&mut self, who: usize, ghost: Ghost, choice: usize) {
        let client = &self.clients[who];
        let place = choice % PARTITIONS;
        let doing = match choice {
            0..=5 if client.broken => Doing::Ending {
                ghost,
                commit: false,
            },
            0..=5 if client.version < 2 && !client.added.contains(&place) => {
                Doing::Adding { ghost, place }
            }
            0..=5 => {
                // One batch, or two of which the second does not wait for the first.
                for _ in 0..=choice / PARTITIONS {
                    self.produce(who, ghost, place);
                }
                return;
            }
            // A commit waits for all batches.
            6..=8 if !client.broken && !client.unacked.is_empty() => return,
            6..=8 => Doing::Ending {
                ghost,
                commit: !client.broken,
            },
            9 => Doing::Ending {
                ghost,
                commit: false,
            },
            // After an error that it cannot place, a client may ask for a new epoch.
            _ => Doing::Init {
                known: Some(client.producer),
            },
        };

        match doing {
            // Clients do not end what they have not begun. In version 2, an abort fences batches.
            Doing::Ending { commit, .. }
                if !client.started && (commit || client.version < 2 && client.added.is_empty()) =>
            {
                self.clients[who].doing = Doing::Idle;
                return;
            }
            Doing::Ending { commit: true, .. } => self.ledger.commit_asked(ghost),
            _ => {}
        }
        self.send(who, &doing);
    }

    fn produce(&mut self, who: usize, ghost: Ghost, place: usize) {
        self.batches += 1;
        let client = &mut self.clients[who];
        client.unacked.insert(self.batches);
        client.started = true;

        let batch = Batch {
            number: self.batches,
            who,
            id: client.id,
            ghost,
            place,
            producer: client.producer,
            version: client.version,
        };
        self.network.push(Message::Produce(batch));
    }

    /// Sends the request for what the client does now.
    fn send(&mut self, who: usize, doing: &Doing) {
        let client = &mut self.clients[who];
        client.doing = *doing;
        client.attempt += 1;
        let transactional_id = client.id.to_owned();
        let producer = client.producer;
        let version = client.version;
        let request = match *doing {
            Doing::Init { known } => TransactionRequest::Init(InitRequest {
                transactional_id,
                timeout_ms: 10_000,
                current_producer: known,
                unused_producer_id: None,
            }),
            Doing::Adding { place, .. } => {
                TransactionRequest::AddPartitions(AddPartitionsRequest {
                    transactional_id,
                    producer,
                    partitions: vec![partition(i32::try_from(place).unwrap())],
                    version,
                    verify_only: false,
                    unclean_elections: Vec::new(),
                })
            }
            Doing::Ending { commit, .. } => TransactionRequest::End(EndRequest {
                transactional_id,
                producer,
                commit,
                version,
                starts: Default::default(),
                checked_transaction: None,
                unused_producer_id: None,
            }),
            Doing::Idle | Doing::Open { .. } | Doing::Dead => return,
        };
        let from = Origin::Client {
            who,
            attempt: client.attempt,
        };
        self.network.push(Message::Request { from, request });
    }

    /// The coordinator has answered.
    pub(super) fn answered(&mut self, who: usize, attempt: u64, reply: &TransactionReply) {
        let client = &mut self.clients[who];
        if attempt != client.attempt {
            return;
        }

        client.attempt += 1;
        let error = match (client.doing, reply) {
            (Doing::Init { .. }, TransactionReply::Init(Ok(producer))) => {
                assert!(!producer.is_exhausted(), "{producer:?} cannot be fenced");
                client.producer = *producer;
                client.doing = Doing::Idle;
                return;
            }
            (Doing::Adding { ghost, place }, TransactionReply::AddPartitions(Ok(missing))) => {
                assert!(missing.is_empty(), "added, and yet missing");
                client.added.insert(place);
                client.doing = Doing::Open { ghost };
                return;
            }
            (Doing::Ending { ghost, commit }, TransactionReply::End(Ok(producer))) => {
                assert!(!producer.is_exhausted(), "{producer:?} cannot be fenced");
                let raised = client.version >= 2;
                assert_eq!(
                    *producer != client.producer,
                    raised,
                    "the epoch after a transaction"
                );
                client.producer = *producer;
                client.doing = Doing::Idle;
                return self.ledger.told(ghost, commit);
            }
            (
                Doing::Init { .. } | Doing::Adding { .. } | Doing::Ending { .. },
                TransactionReply::Init(Err(error))
                | TransactionReply::AddPartitions(Err(error))
                | TransactionReply::End(Err(error)),
            ) => *error,
            (doing, reply) => panic!("{reply:?} to a client that is {doing:?}"),
        };

        if !error.is_retriable() {
            client.doing = match client.doing {
                // Its transaction may have timed out.
                Doing::Adding { .. } | Doing::Ending { .. }
                    if error == TransactionError::ProducerFenced =>
                {
                    Doing::Init {
                        known: Some(client.producer),
                    }
                }
                Doing::Init { .. } if error == TransactionError::ProducerFenced => Doing::Dead,
                // Another client has taken over, and got another producer id.
                Doing::Adding { .. } | Doing::Ending { .. }
                    if error == TransactionError::InvalidProducerIdMapping =>
                {
                    Doing::Dead
                }
                doing => panic!("{error:?} to a client that is {doing:?}"),
            };
        }
    }

    /// A partition has answered.
    pub(super) fn produced(&mut self, batch: &Batch, taken: bool) {
        let client = &mut self.clients[batch.who];
        if client.doing != (Doing::Open { ghost: batch.ghost }) {
            return;
        }
        client.broken |= !taken;
        client.unacked.remove(&batch.number);
    }
}
