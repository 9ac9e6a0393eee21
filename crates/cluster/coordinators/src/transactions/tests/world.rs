//! The coordinator with its driver, the partitions, and a network between them and the clients.
//!
//! A message stays in the network until it is delivered or lost, and messages overtake each other.
//! The driver commits the records of the shard some time after the shard has answered.

use super::clients::{Client, IDS, PARTITIONS};
use super::partitions::{Check, Ghost, Ledger, Partition, place};
use super::{Producer, idle, load, partition, producer};
use crate::transactions::schema::{self, Key};
use crate::transactions::{
    AddPartitionsRequest, MarkerWrite, MarkersWritten, TransactionConfig, TransactionEffects,
    TransactionError, TransactionReply, TransactionRequest, TransactionShard,
};
use crate::{CoordinatorRecord, RequestToken};
use records::{ProducerId, Timestamp};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A batch of a transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batch {
    pub(super) number: u64,
    pub(super) who: usize,
    pub(super) id: &'static str,
    pub(super) ghost: Ghost,
    pub(super) place: usize,
    pub(super) producer: Producer,
    pub(super) version: i8,
}

/// The sender of a request to the coordinator.
#[derive(Clone, Debug)]
pub(super) enum Origin {
    Client {
        who: usize,
        attempt: u64,
    },
    /// A partition that got a batch, with its verification.
    Partition(Batch, u64),
    /// The driver of this shard, which forgets its reports when it replaces the shard.
    Driver {
        generation: u64,
    },
}

#[derive(Clone, Debug)]
pub(super) enum Message {
    Request {
        from: Origin,
        request: TransactionRequest,
    },
    Reply {
        to: Origin,
        reply: TransactionReply,
    },
    Produce(Batch),
    Produced {
        batch: Batch,
        taken: bool,
    },
    Marker {
        generation: u64,
        ending: MarkerWrite,
        place: usize,
    },
}

impl Message {
    /// Whether it is between this client and another.
    pub(super) fn concerns(&self, client: usize) -> bool {
        match self {
            Self::Request {
                from: Origin::Client { who, .. },
                ..
            }
            | Self::Reply {
                to: Origin::Client { who, .. },
                ..
            } => *who == client,
            Self::Produce(batch) | Self::Produced { batch, .. } => batch.who == client,
            Self::Request { .. } | Self::Reply { .. } | Self::Marker { .. } => false,
        }
    }
}

pub(super) struct World {
    config: TransactionConfig,
    pub(super) shard: TransactionShard,
    /// Counts the shards.
    generation: u64,
    log: Vec<CoordinatorRecord>,
    /// Effects whose records are not committed yet.
    pending: VecDeque<TransactionEffects>,
    waiting: BTreeMap<RequestToken, (Origin, TransactionRequest)>,
    tokens: u64,
    ids: i64,
    pub(super) now: Duration,
    pub(super) network: Vec<Message>,
    /// The last messages that may come again, latest first.
    pub(super) delivered: VecDeque<Message>,
    pub(super) partitions: Vec<Partition>,
    pub(super) clients: Vec<Client>,
    pub(super) ledger: Ledger,
    pub(super) batches: u64,
}

impl World {
    /// The transactional ids have been used until this epoch.
    pub(super) fn new(epoch: i16) -> Self {
        let config = TransactionConfig::default();
        let log: Vec<_> = (0..)
            .zip(IDS)
            .map(|(number, id)| idle(id, producer(number, epoch), Timestamp(0)))
            .collect();
        Self {
            shard: load(&config, &log, Duration::ZERO),
            config,
            generation: 0,
            log,
            pending: VecDeque::new(),
            waiting: BTreeMap::new(),
            tokens: 0,
            ids: 1_000,
            now: Duration::ZERO,
            network: Vec::new(),
            delivered: VecDeque::new(),
            partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(),
            clients: Vec::new(),
            ledger: Ledger::default(),
            batches: 0,
        }
    }

    fn wall(&self) -> Timestamp {
        Timestamp(i64::try_from(self.now.as_millis()).unwrap())
    }

    /// Version 2 copes with requests and markers that arrive twice. Answers never do.
    fn may_repeat(&self, message: &Message) -> bool {
        match message {
            Message::Request {
                from: Origin::Client { who, .. },
                ..
            } => self.clients[*who].version() >= 2,
            Message::Produce(batch) => batch.version >= 2,
            Message::Marker { ending, .. } => ending.version >= 2,
            Message::Request {
                from: Origin::Driver { .. },
                ..
            } => true,
            Message::Request {
                from: Origin::Partition(..),
                ..
            }
            | Message::Reply { .. }
            | Message::Produced { .. } => false,
        }
    }

    pub(super) fn deliver(&mut self, message: Message) {
        if self.may_repeat(&message) {
            self.delivered.push_front(message.clone());
            self.delivered.truncate(50);
        }
        match message {
            Message::Request {
                from: Origin::Driver { generation },
                ..
            } if generation != self.generation => {}
            Message::Request { from, request } => {
                self.tokens += 1;
                let token = RequestToken(self.tokens);
                self.waiting.insert(token, (from, request.clone()));
                let effects = self.shard.handle(self.now, self.wall(), token, request);
                assert_eq!(
                    effects.replies.len(),
                    1,
                    "every request is answered at once"
                );
                self.take(effects);
            }
            Message::Reply {
                to: Origin::Client { who, attempt },
                reply,
            } => {
                self.answered(who, attempt, &reply);
            }
            Message::Reply {
                to: Origin::Partition(batch, verification),
                reply,
            } => {
                let TransactionReply::AddPartitions(answer) = reply else {
                    panic!("{reply:?}")
                };
                let verified = answer.is_ok_and(|missing| missing.is_empty());
                self.append(batch, verified.then_some(Some(verification)));
            }
            Message::Reply {
                to: Origin::Driver { .. },
                ..
            } => {}
            Message::Produce(batch) => self.receive(batch),
            Message::Produced { batch, taken } => self.produced(&batch, taken),
            Message::Marker {
                generation,
                ending,
                place,
            } => {
                if let Some(ghost) = self.partitions[place].mark(&ending) {
                    self.ledger.ended(ghost, place, ending.committed);
                }
                let request = TransactionRequest::MarkersWritten(MarkersWritten {
                    transactional_id: ending.transactional_id,
                    write_sequence: ending.sequence,
                    partitions: vec![partition(i32::try_from(place).unwrap())],
                });
                self.network.push(Message::Request {
                    from: Origin::Driver { generation },
                    request,
                });
            }
        }
    }

    /// A partition gets a batch.
    fn receive(&mut self, batch: Batch) {
        match self.partitions[batch.place].check(batch.producer, batch.number) {
            Check::Append => self.append(batch, Some(None)),
            Check::Duplicate => self.network.push(Message::Produced { batch, taken: true }),
            Check::Refuse => self.network.push(Message::Produced {
                batch,
                taken: false,
            }),
            Check::Ask(verification) => {
                let request = TransactionRequest::AddPartitions(AddPartitionsRequest {
                    transactional_id: batch.id.to_owned(),
                    producer: batch.producer,
                    partitions: vec![partition(i32::try_from(batch.place).unwrap())],
                    version: batch.version,
                    verify_only: batch.version < 2,
                    unclean_elections: Vec::new(),
                });
                let from = Origin::Partition(batch, verification);
                self.network.push(Message::Request { from, request });
            }
        }
    }

    /// Appends a batch, unless the coordinator has refused it (`None`).
    fn append(&mut self, batch: Batch, verification: Option<Option<u64>>) {
        let Batch {
            number,
            ghost,
            place,
            producer,
            version,
            ..
        } = batch;
        let taken = verification.is_some_and(|verification| {
            self.partitions[place].append(producer, ghost, number, verification)
        });
        if taken {
            self.ledger.written(ghost, place);
            if version >= 2 {
                self.ledger.named(producer, ghost);
            }
        }
        self.network.push(Message::Produced { batch, taken });
    }

    fn take(&mut self, effects: TransactionEffects) {
        self.check_records(&effects);
        if effects.records.is_empty() && !effects.awaits_earlier_appends {
            self.release(effects);
        } else {
            self.pending.push_back(effects);
        }
    }

    /// Commits the records of the oldest effects.
    pub(super) fn commit(&mut self, count: usize) {
        for effects in self
            .pending
            .drain(..count.min(self.pending.len()))
            .collect::<Vec<_>>()
        {
            self.log.extend(effects.records.iter().cloned());
            self.release(effects);
        }
    }

    fn release(&mut self, effects: TransactionEffects) {
        for (token, reply) in effects.replies {
            let (to, request) = self.waiting.remove(&token).expect("answered twice");
            if reply == TransactionReply::NeedsProducerId {
                self.ids += 1;
                let request = with_fresh(request, ProducerId(self.ids));
                self.network.push(Message::Request { from: to, request });
            } else {
                self.network.push(Message::Reply { to, reply });
            }
        }
        let generation = self.generation;
        for ending in effects.marker_writes {
            let markers = ending.partitions.iter().map(|partition| Message::Marker {
                generation,
                ending: ending.clone(),
                place: place(partition),
            });
            self.network.extend(markers);
        }
    }

    /// An append fails, or another node takes over. `keep` records reach the log all the same.
    pub(super) fn fail(&mut self, keep: usize) {
        let pending: Vec<_> = self.pending.drain(..).collect();
        let records = pending.iter().flat_map(|effects| effects.records.iter());
        self.log.extend(records.take(keep).cloned());
        for (token, reply) in pending.into_iter().flat_map(|effects| effects.replies) {
            let (to, request) = self.waiting.remove(&token).expect("answered twice");
            let error = TransactionError::CoordinatorNotAvailable;
            let reply = match reply.into_error(error) {
                TransactionReply::NeedsProducerId => request.error_reply(error),
                reply => reply,
            };
            self.network.push(Message::Reply { to, reply });
        }

        self.shard.close_after_failure();
        self.shard = load(&self.config, &self.log, self.now);
        self.generation += 1;
        // In version 1, a late marker can hit the next transaction, which the protocol cannot
        // prevent.
        self.network
            .retain(|m| !matches!(m, Message::Marker { ending, .. } if ending.version < 2));
    }

    /// Moves the clock forward.
    pub(super) fn wait(&mut self, time: Duration) {
        let until = self.now + time;
        let mut rounds = 0;
        while let Some(deadline) = self.shard.next_deadline().filter(|d| *d <= until) {
            self.now = self.now.max(deadline);
            let effects = self.shard.tick(self.now, self.wall());
            if !effects.is_empty() {
                self.take(effects);
            }
            rounds += 1;
            assert!(
                rounds < 10_000,
                "time does not pass: {deadline:?} is due again and again"
            );
        }
        self.now = until;
    }

    /// Delivers everything in order until nobody has anything to say, except for the markers of a
    /// slow partition.
    pub(super) fn settle(&mut self, slow: Option<usize>) {
        let is_slow = |message: &Message| matches!(message, Message::Marker { place, .. } if Some(*place) == slow);
        let mut rounds = 0;
        while !self.network.iter().all(is_slow) || !self.pending.is_empty() {
            self.commit(usize::MAX);
            for message in std::mem::take(&mut self.network) {
                if is_slow(&message) {
                    self.network.push(message);
                } else {
                    self.deliver(message);
                }
            }
            rounds += 1;
            assert!(rounds < 1_000, "the network does not settle");
        }
    }

    /// The records of these effects, the latest, have the state of the shard.
    fn check_records(&self, effects: &TransactionEffects) {
        let records: BTreeMap<_, _> = effects.records.iter().map(|r| (&r.key, &r.value)).collect();
        for (key, value) in records {
            let Ok(Key::TransactionalId(id)) = schema::decode_key(key) else {
                panic!("{key:?}")
            };
            let state = self
                .shard
                .entries
                .get(id.as_str())
                .map(|entry| &entry.state);
            let recorded = value.as_ref().map(|value| schema::decode(value).unwrap());
            assert_eq!(recorded.as_ref(), state, "{id}");
        }
    }

    /// Compares the shard with one that was replayed from its log, whole and compacted.
    pub(super) fn check_replay(&self) {
        if !self.pending.is_empty() {
            return;
        }

        let mut last: BTreeMap<&[u8], &CoordinatorRecord> = BTreeMap::new();
        for record in &self.log {
            last.insert(&record.key, record);
        }

        let compacted: Vec<_> = last.into_values().cloned().collect();
        for log in [&self.log, &compacted] {
            let replayed = load(&self.config, log, self.now);
            let states = |shard: &TransactionShard| {
                let entries = shard.entries.iter();
                entries
                    .map(|(id, entry)| (id.clone(), entry.state.clone()))
                    .collect::<Vec<_>>()
            };
            assert_eq!(states(&replayed), states(&self.shard));
        }
    }
}

fn with_fresh(mut request: TransactionRequest, id: ProducerId) -> TransactionRequest {
    match &mut request {
        TransactionRequest::Init(request) => request.unused_producer_id = Some(id),
        TransactionRequest::End(request) => request.unused_producer_id = Some(id),
        TransactionRequest::AddPartitions(_)
        | TransactionRequest::MarkersWritten(_)
        | TransactionRequest::Describe { .. }
        | TransactionRequest::List(_) => panic!("{request:?} needs no producer id"),
    }
    request
}
