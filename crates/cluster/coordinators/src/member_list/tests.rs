//! Member lists through time and failovers.

use std::time::Duration;

use records::Timestamp;

use super::{
    Commit, Filter, Member, MemberListRequest, MemberListResponse, MemberRegistration,
    RocketMqQueue,
};
use crate::schema::{GroupMetadata, group_key};
use crate::{
    CoordinatorRecord, GroupConfig, GroupError, GroupReply, GroupRequest, GroupShard, ListFilter,
    RequestToken, SubscriptionMismatch,
};

/// A shard with its log.
struct Coordinator {
    shard: GroupShard,
    log: Vec<CoordinatorRecord>,
    now: Duration,
    wall: Timestamp,
}

impl Coordinator {
    fn new() -> Coordinator {
        let mut new = Coordinator {
            shard: GroupShard::new(GroupConfig::default()),
            log: vec![],
            now: Duration::ZERO,
            wall: Timestamp(1),
        };
        new.fail_over();
        new
    }

    fn fail_over(&mut self) {
        self.shard = GroupShard::new(GroupConfig::default());
        for record in &self.log {
            self.shard
                .replay(&record.key, record.value.as_deref(), None);
        }
        assert_eq!(self.shard.replay_counts().applied, self.log.len() as u64);
        self.shard.finish_loading(self.now);
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.log
                .extend(self.shard.tick(self.now, self.wall).records);
        }
    }

    fn ask(&mut self, request: GroupRequest) -> GroupReply {
        let mut effects = self
            .shard
            .handle(self.now, self.wall, RequestToken(1), request);
        self.log.append(&mut effects.records);
        effects.replies.pop().unwrap().1
    }

    fn try_call(&mut self, call: MemberListRequest) -> Result<MemberListResponse, GroupError> {
        match self.ask(GroupRequest::MemberList {
            group_id: "g".into(),
            call: Box::new(call),
        }) {
            GroupReply::MemberList(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn call(&mut self, call: MemberListRequest) -> MemberListResponse {
        self.try_call(call).unwrap()
    }

    fn members(&mut self) -> Vec<String> {
        self.call(MemberListRequest::Members)
            .members
            .iter()
            .map(|it| it.id.to_string())
            .collect()
    }

    fn locks(&mut self, client: &str) -> bool {
        self.call(MemberListRequest::Lock(client.into(), vec![queue()]))
            .locked
            == [queue()]
    }
}

fn queue() -> RocketMqQueue {
    ("t".into(), 3)
}

fn attendance(id: &str, connection: u64) -> MemberRegistration {
    let member = Member {
        id: id.into(),
        host: "h".into(),
        profile: "p".into(),
    };
    let filter = Filter {
        is_sql: false,
        text: id.into(),
    };
    let filters = vec![("t".into(), filter)];
    MemberRegistration {
        member,
        queues: vec![],
        filters,
        connection,
        is_renewal: false,
        is_observer: false,
    }
}

#[test]
fn members_and_their_filters_outlive_a_failover_until_nobody_vouches_for_them() {
    let mut coordinator = Coordinator::new();
    assert!(
        coordinator
            .call(MemberListRequest::Register(attendance("b", 2)))
            .is_changed
    );
    coordinator.call(MemberListRequest::Register(attendance("a", 1)));
    coordinator.wait(39);
    coordinator.fail_over();
    coordinator.wait(30);
    assert_eq!(coordinator.members(), ["a", "b"]);
    assert_eq!(
        coordinator.call(MemberListRequest::Filters).filters,
        [attendance("a", 1).filters, attendance("b", 2).filters].concat()
    );

    let written = coordinator.log.len();
    assert!(
        !coordinator
            .call(MemberListRequest::Register(MemberRegistration {
                is_renewal: true,
                ..attendance("a", 1)
            }))
            .is_changed
    );
    assert_eq!(coordinator.log.len(), written, "a renewal writes nothing");

    coordinator.wait(12);
    assert_eq!(coordinator.members(), ["a"]);
    coordinator.wait(30);
    coordinator.fail_over();
    assert_eq!(
        coordinator.shard.group_count(),
        0,
        "every record has its tombstone"
    );
}

#[test]
fn an_old_connection_neither_removes_a_member_nor_takes_it_back() {
    let mut coordinator = Coordinator::new();
    coordinator.call(MemberListRequest::Register(attendance("a", 1)));
    coordinator.call(MemberListRequest::Register(attendance("a", 2)));
    coordinator.call(MemberListRequest::Register(MemberRegistration {
        is_renewal: true,
        ..attendance("a", 1)
    }));
    assert!(
        !coordinator
            .call(MemberListRequest::Leave("a".into(), 1))
            .is_changed
    );
    assert!(
        coordinator
            .call(MemberListRequest::Leave("a".into(), 2))
            .is_changed
    );
}

#[test]
fn a_lock_has_one_holder_through_a_failover() {
    let mut coordinator = Coordinator::new();
    assert!(coordinator.locks("a"));
    coordinator.call(MemberListRequest::Unlock("b".into(), vec![queue()]));
    coordinator.wait(59);
    coordinator.fail_over();
    coordinator.wait(59);
    assert!(!coordinator.locks("b"));

    coordinator.wait(1);
    assert!(coordinator.locks("b"));
    coordinator.fail_over();
    assert!(!coordinator.locks("a"));

    coordinator.call(MemberListRequest::Unlock("b".into(), vec![queue()]));
    assert!(coordinator.locks("a"));
}

#[test]
fn a_group_with_members_is_not_deleted_and_a_deleted_one_leaves_no_lock() {
    let mut coordinator = Coordinator::new();
    let delete = || GroupRequest::Delete {
        group_id: "g".into(),
    };
    coordinator.call(MemberListRequest::Register(attendance("a", 1)));
    coordinator.call(MemberListRequest::Commit(vec![Commit {
        queue: queue(),
        topic_id: [1; 16],
        offset: 5,
    }]));
    assert!(coordinator.locks("a"));
    assert_eq!(coordinator.shard.offset_count(), 1);
    assert_eq!(
        coordinator.ask(delete()),
        GroupReply::Delete(Err(GroupError::NonEmptyGroup))
    );

    coordinator.call(MemberListRequest::Leave("a".into(), 1));
    assert_eq!(coordinator.ask(delete()), GroupReply::Delete(Ok(())));
    coordinator.fail_over();
    assert_eq!(coordinator.shard.group_count(), 0);
}

#[test]
fn a_guest_creates_no_group_and_gets_no_partition_of_the_members() {
    let mut coordinator = Coordinator::new();
    let guest = MemberRegistration {
        is_observer: true,
        ..attendance("a", 1)
    };
    assert_eq!(
        coordinator.try_call(MemberListRequest::Register(guest.clone())),
        Err(GroupError::GroupIdNotFound)
    );

    let joined = coordinator.call(MemberListRequest::Register(attendance("b", 2)));
    let filters = coordinator.call(MemberListRequest::Filters);
    let stored = coordinator.log.len();
    assert_eq!(
        coordinator.call(MemberListRequest::Register(guest)),
        MemberListResponse {
            is_changed: false,
            ..joined
        }
    );
    assert_eq!(coordinator.members(), ["b"]);
    assert_eq!(
        (
            coordinator.call(MemberListRequest::Filters),
            coordinator.log.len()
        ),
        (filters, stored)
    );
    assert_eq!(
        &*coordinator.call(MemberListRequest::Observers).members[0].id,
        "a"
    );

    let same_id = MemberListRequest::Register(MemberRegistration {
        is_observer: true,
        ..attendance("b", 3)
    });
    assert_eq!(
        coordinator.try_call(same_id),
        Err(GroupError::InconsistentGroupProtocol)
    );
}

#[test]
fn a_list_says_how_the_members_differ() {
    let first = attendance("a", 1);
    let second = MemberRegistration {
        filters: first.filters.clone(),
        ..attendance("b", 2)
    };
    let elsewhere = vec![("u".into(), first.filters[0].1.clone())];
    for (second, expected) in [
        (second.clone(), None),
        (attendance("b", 2), Some(SubscriptionMismatch::Filters)),
        (
            MemberRegistration {
                filters: elsewhere,
                ..second.clone()
            },
            Some(SubscriptionMismatch::UnassignedTopics),
        ),
        (
            MemberRegistration {
                is_observer: true,
                ..second
            },
            Some(SubscriptionMismatch::Protocols),
        ),
    ] {
        let mut coordinator = Coordinator::new();
        coordinator.call(MemberListRequest::Register(first.clone()));
        coordinator.call(MemberListRequest::Register(second));
        let list = GroupRequest::List(ListFilter {
            includes_subscriptions: true,
            ..ListFilter::default()
        });
        let GroupReply::List(Ok(groups)) = coordinator.ask(list) else {
            panic!("no list")
        };
        assert_eq!(groups[0].subscriptions.mismatch, expected);
    }
}

#[test]
fn fresh_offsets_stay_in_a_group_that_kafka_consumers_have_left_long_ago() {
    let mut coordinator = Coordinator::new();
    let retention = GroupConfig::default().offsets_retention;
    let left = GroupMetadata {
        protocol_type: "consumer".into(),
        generation: 2,
        protocol: None,
        leader: None,
        state_since: Timestamp(1),
        members: vec![],
    };

    coordinator.log.push(CoordinatorRecord {
        key: group_key("g"),
        value: Some(left.encode()),
    });
    coordinator.fail_over();
    coordinator.wall = Timestamp(i64::try_from(retention.as_millis()).unwrap() + 2);
    coordinator.call(MemberListRequest::Register(attendance("a", 1)));
    coordinator.call(MemberListRequest::Commit(vec![Commit {
        queue: queue(),
        topic_id: [1; 16],
        offset: 5,
    }]));
    coordinator.call(MemberListRequest::Leave("a".into(), 1));
    coordinator.fail_over();
    coordinator.wait(2 * GroupConfig::default().offsets_check_interval.as_secs());
    assert_eq!(coordinator.shard.offset_count(), 1);
}

#[test]
fn the_stored_bytes_stay_as_they_are() {
    let mut coordinator = Coordinator::new();
    coordinator.call(MemberListRequest::Register(attendance("a", 1)));
    coordinator.locks("a");
    let stored: Vec<_> = coordinator
        .log
        .iter()
        .map(|it| (&*it.key, it.value.as_deref().unwrap()))
        .collect();
    let expected: [(&[u8], &[u8]); 2] = [
        (
            b"\x4e\x20\x01g\x00\x01a",
            b"\x01a\x01h\x01p\x01\x01t\x00\x01a",
        ),
        (b"\x4e\x20\x01g\x01\x01t\x06", b"\x01a"),
    ];
    assert_eq!(stored, expected);
}
