//! Tests of queues: single rules, the stored state, and random schedules with crashes.

mod direct;
mod keyed;
mod leases;
mod properties;
mod rules;
mod state;

use std::time::Duration;

use records::Timestamp;
use records::delivery::{QueueId, QueueState, StateOperation, StateOutcome};

use super::{QueueConfig, ShareStateShard, StateRequest};
use crate::CoordinatorRecord;

const ID: QueueId = QueueId {
    topic: [7; 16],
    partition: 0,
};

const RULES: QueueConfig = QueueConfig {
    lock_duration: Duration::from_secs(30),
    deliveries_max: 3,
    acquired_max: 2_000,
    backoff: Duration::ZERO,
    backoff_max: Duration::from_secs(60),
    has_dead_letter_topic: true,
    clock_origin: Timestamp(1_000_000),
};

const CHECKPOINT_BYTES: usize = 1_000;

/// A shard with its log.
struct Store {
    shard: ShareStateShard,
    log: Vec<CoordinatorRecord>,
    partitions: i32,
}

impl Store {
    fn new() -> Store {
        Store {
            shard: ShareStateShard::new(CHECKPOINT_BYTES),
            log: Vec::new(),
            partitions: 1,
        }
    }

    fn ask(&mut self, operation: StateOperation, state: QueueState) -> StateOutcome {
        self.ask_as("g", operation, state)
    }

    fn ask_as(&mut self, name: &str, operation: StateOperation, state: QueueState) -> StateOutcome {
        let request = StateRequest {
            group: name.into(),
            operation,
            queues: vec![(state, self.partitions)],
        };
        let effects = self.shard.handle(Timestamp(5), request);
        self.append(effects).remove(0)
    }

    fn append(&mut self, effects: super::StateEffects) -> Vec<StateOutcome> {
        self.log.extend(effects.records);
        if let Some(count) = effects.checkpoint {
            self.log.drain(..self.log.len() - count);
        }
        effects.outcomes
    }

    fn open(&mut self, epoch: i32) -> StateOutcome {
        self.ask(
            StateOperation::Open,
            QueueState {
                leader_epoch: epoch.into(),
                ..QueueState::empty(ID)
            },
        )
    }

    fn crash(&mut self) {
        self.shard = ShareStateShard::new(CHECKPOINT_BYTES);
        self.log
            .iter()
            .for_each(|record| self.shard.replay(&record.key, record.value.as_deref()));
    }
}

#[derive(Debug)]
struct Prefixes;

impl crate::accounts::Accounts for Prefixes {
    fn policy(&self) -> std::sync::Arc<access::Policy> {
        let mut policy = access::Policy::default();
        for prefix in ["a", "b"] {
            policy.apply(&access::PolicyChange::AddAcl(access::Acl {
                kind: access::ResourceKind::Group,
                name: prefix.to_owned(),
                is_prefix: true,
                principal: format!("User:{prefix}"),
                host: "*".to_owned(),
                action: access::Action::Read,
                allows: true,
            }));
        }
        policy.into()
    }

    fn has_permissions(&self, _: &str) -> bool {
        true
    }
}

#[test]
fn the_groups_of_one_rule_leave_room_for_other_queues() {
    let shard = ShareStateShard::new(usize::MAX).with_acl_limits(std::sync::Arc::new(Prefixes));
    let mut store = Store {
        shard,
        log: Vec::new(),
        partitions: 300,
    };
    let taken = ["a", "b"].map(|prefix| {
        let is_created = |number: &i32| {
            store.log.clear();
            let name = format!("{prefix}{number:02000}");
            store
                .ask_as(&name, StateOperation::Open, QueueState::empty(ID))
                .is_ok()
        };
        (0..200).take_while(is_created).count()
    });
    assert!(taken[0] > 85 && taken[1] > 7, "{taken:?}");
}
