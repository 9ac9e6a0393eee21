//! Random clients, failures and delays. Whatever happens, a transaction has one outcome in all its
//! partitions, the one that its client was told; it is ended once, and in the end; and in version 2
//! its producer id and epoch are its own. `read_partitions::ProgressRanges` and
//! `read_partitions::Partition` check that at every step.

use super::clients::{Client, IDS, PARTITIONS};
use super::world::{Message, Origin, World};
use proptest::prelude::*;
use std::time::Duration;

#[derive(Clone, Debug)]
enum Op {
    /// A client does something.
    Step {
        who: usize,
        choice: usize,
    },
    /// A client writes to some partitions without trouble, and asks to end its transaction.
    Transact {
        who: usize,
        partitions: usize,
        choice: usize,
        slow: Option<usize>,
    },
    /// A new client takes over a transactional id.
    Join {
        id: usize,
        version: i8,
    },
    /// A message arrives.
    Deliver(usize),
    /// A message that has arrived comes again, perhaps much later.
    Repeat(usize),
    /// A message is lost.
    Lose(usize),
    /// The oldest records are committed.
    Commit(usize),
    /// Everything arrives and is committed, except for the markers of one partition.
    Settle {
        slow: Option<usize>,
    },
    /// An append fails, and the shard is loaded again.
    Fail {
        keep: usize,
    },
    Wait {
        ms: u64,
    },
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        32 => (0..3_usize, 0..11_usize).prop_map(|(who, choice)| Op::Step { who, choice }),
        10 => (0..3_usize, 1..4_usize, 6..10_usize, prop::option::of(0..PARTITIONS))
            .prop_map(|(who, partitions, choice, slow)| {
                Op::Transact { who, partitions, choice, slow }
            }),
        1 => (0..IDS.len(), prop::sample::select(vec![0, 2, 2, 2]))
            .prop_map(|(id, version)| Op::Join { id, version }),
        20 => (0..50_usize).prop_map(Op::Deliver),
        8 => (0..50_usize).prop_map(Op::Repeat),
        2 => (0..50_usize).prop_map(Op::Lose),
        12 => (1..4_usize).prop_map(Op::Commit),
        16 => prop::option::of(0..PARTITIONS).prop_map(|slow| Op::Settle { slow }),
        4 => (0..6_usize).prop_map(|keep| Op::Fail { keep }),
        2 => (1..9_000_u64).prop_map(|ms| Op::Wait { ms }),
    ]
}

impl World {
    fn apply(&mut self, op: &Op) {
        let messages = self.network.len().max(1);
        match *op {
            Op::Step { who, choice } => self.step(self.recent(who), choice),
            Op::Transact {
                who,
                partitions,
                choice,
                slow,
            } => {
                let who = self.recent(who);
                for place in 0..=partitions {
                    self.step(who, place);
                    self.settle(slow);
                }
                self.step(who, choice);
            }
            Op::Join { id, version } => self.clients.push(Client::new(IDS[id], version)),
            Op::Deliver(place) if !self.network.is_empty() => {
                let message = self.network.remove(place % messages);
                self.deliver(message);
            }
            Op::Repeat(place) => {
                let message = self
                    .delivered
                    .get(place % self.delivered.len().max(1))
                    .cloned();
                message
                    .into_iter()
                    .for_each(|message| self.deliver(message));
            }
            Op::Lose(place) if !self.network.is_empty() => {
                if self.may_lose(&self.network[place % messages]) {
                    self.network.remove(place % messages);
                }
            }
            Op::Deliver(_) | Op::Lose(_) => {}
            Op::Commit(count) => self.commit(count),
            Op::Settle { slow } => self.settle(slow),
            Op::Fail { keep } => self.fail(keep),
            Op::Wait { ms } => self.wait(Duration::from_millis(ms)),
        }
    }

    /// One of the latest clients. Older ones have found out that they were fenced.
    fn recent(&self, who: usize) -> usize {
        (self.clients.len().saturating_sub(3) + who).min(self.clients.len() - 1)
    }

    /// The driver repeats markers, and its reports do not leave the process.
    fn may_lose(&self, message: &Message) -> bool {
        !matches!(
            message,
            Message::Marker { .. }
                | Message::Request {
                    from: Origin::Driver { .. },
                    ..
                }
        )
    }

    /// All clients are gone. What they have begun has to end.
    fn finish(&mut self) {
        self.settle(None);
        self.wait(Duration::from_secs(60));
        self.settle(None);
        for partition in &self.partitions {
            assert_eq!(partition.open(), [], "open forever");
        }

        self.ledger.check_all_ended();
        for (id, entry) in &self.shard.entries {
            assert!(!entry.state.phase.is_open(), "{id}: {:?}", entry.state);
        }
        self.check_replay();
    }
}

proptest! {
    #![proptest_config({
        let config = ProptestConfig::default();
        ProptestConfig { cases: config.cases.max(400), ..config }
    })]

    #[test]
    fn random_clients(
        epoch in 32_755..=32_767_i16,
        ops in prop::collection::vec(op(), 1..200),
    ) {
        let mut world = World::new(epoch);
        world.clients.extend(IDS.map(|id| Client::new(id, 2)));
        for op in &ops {
            world.apply(op);
        }
        world.finish();
        // Without further requests, all transactional ids expire.
        world.wait(Duration::from_secs(30 * 24 * 3_600));
        prop_assert_eq!(world.shard.id_count(), 0);
        prop_assert_eq!(world.shard.next_deadline(), None);
    }
}

/// Checks that the random operations get transactions committed and aborted, beyond the last epoch.
#[test]
fn the_world_reaches_the_next_producer_id() {
    let mut world = World::new(32_760);
    world.clients.push(Client::new(IDS[0], 2));
    for _ in 0..10 {
        // Init or end, begin and write, write, commit; each step is answered.
        for choice in [0, 1, 6, 0, 9] {
            world.step(0, choice);
            world.settle(None);
        }
    }

    world.finish();
    let (committed, aborted) = world.ledger.counts();
    assert!(
        committed >= 9 && aborted >= 9,
        "{committed} committed, {aborted} aborted"
    );

    let producer = world.shard.entries[IDS[0]].state.producer;
    assert!(producer.id.0 > 1_000, "{producer:?}");
}
