//! Sessions, the index and retained messages, also across a replay.

mod fleet;
mod retaining;

use broker::coordinator::Accounts;
use gateway::PartitionId;
use std::collections::BTreeSet;
use std::sync::Arc;

use broker::coordinator::CoordinatorRecord;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;

const PARTITION: PartitionId = PartitionId {
    topic: [1; 16],
    number: 0,
};

struct Lab {
    shard: SessionShard,
    log: Vec<CoordinatorRecord>,
    work: Vec<Work>,
    now_ms: i64,
    limits: Limits,
}

fn holder(token: u64) -> SessionHolder {
    SessionHolder {
        node: 1,
        epoch: 1,
        token,
    }
}

fn claim(token: u64, expiry_seconds: u32) -> Claim {
    let peer = Peer {
        principal: "User:a".into(),
        address: [127, 0, 0, 1].into(),
        level: 5,
    };
    Claim {
        holder: holder(token),
        peer,
        has_authentication: true,
        is_clean: false,
        expiry_seconds,
        will: None,
        replaces: None,
    }
}

fn with_will(claim: Claim, delay_seconds: u32) -> Claim {
    Claim {
        will: Some(Box::new(Will {
            message: Message::default(),
            delay_seconds,
            lifetime_seconds: None,
        })),
        ..claim
    }
}

fn save(
    token: u64,
    number: u64,
    subscriptions: Option<Vec<Subscription>>,
    progress: Progress,
) -> Box<Save> {
    Box::new(Save {
        token,
        number,
        subscriptions,
        progress: Some(progress),
    })
}

impl Lab {
    fn new() -> Lab {
        let limits = Limits {
            sessions: 10,
            retained_bytes: 1 << 20,
            has_authentication: false,
        };
        let mut lab = Lab {
            shard: SessionShard::default(),
            log: Vec::new(),
            work: Vec::new(),
            now_ms: 0,
            limits,
        };
        lab.step(|shard, changes| shard.start_scan(PARTITION, 0, changes));
        lab.map("");
        lab
    }

    fn step<T>(&mut self, step: impl FnOnce(&mut SessionShard, &mut Changes) -> T) -> T {
        let mut changes = Changes::default();
        let result = step(&mut self.shard, &mut changes);
        self.log.extend(changes.records);
        self.work.extend(changes.work);
        result
    }

    fn map(&mut self, prefix: &str) {
        let mapped = [(PARTITION, prefix.into())].into();
        let rules = [("topic".into(), prefix.into())].into();
        self.step(|shard, changes| shard.update_mappings(&mapped, &rules, 0, changes));
    }

    fn ask(&mut self, request: Request) -> Reply {
        let now_ms = self.now_ms;
        let limits = self.limits;
        self.step(|shard, changes| shard.handle(request, now_ms, limits, changes))
    }

    fn claim(&mut self, claim: Claim) -> Reply {
        self.ask(Request::Claim("c".into(), Box::new(claim)))
    }

    fn release(&mut self, token: u64, expiry_seconds: u32) {
        let save = Box::new(Save {
            token,
            number: 1_000,
            subscriptions: None,
            progress: None,
        });
        self.ask(Request::Release(
            "c".into(),
            save,
            Release {
                keeps_will: true,
                expiry_seconds,
            },
        ));
    }

    fn pass(&mut self, ms: i64, loses_node: bool) {
        self.now_ms += ms;
        let now_ms = self.now_ms;
        self.step(|shard, changes| shard.tick(now_ms, |_, _| loses_node, changes));
    }

    fn fail_over(&mut self) {
        (self.shard, self.work) = Default::default();
        self.log
            .iter()
            .for_each(|it| self.shard.replay(&it.key, it.value.as_deref()));
        self.shard.finish_replay();
    }

    /// Does all work, and names it.
    fn tasks(&mut self, is_refused: bool) -> Vec<&'static str> {
        let mut done = Vec::new();
        while let Some(work) = self.work.pop() {
            done.push(match &work {
                Work::SessionTask(_, SessionTask::Append(_)) => "append",
                Work::SessionTask(
                    _,
                    SessionTask::Publish(..) | SessionTask::PublishOrphaned(..),
                ) => "will",
                Work::SessionTask(_, SessionTask::Leave(membership)) => {
                    self.ask(Request::Leave(membership.clone()));
                    "leave"
                }
                Work::DeleteShareQueues(..) => "retire",
                Work::CountUnmapped(..) => "count",
            });
            self.step(|shard, changes| shard.finish(&work, is_refused, changes));
        }
        done
    }

    /// Shows the shard what it has not seen of a log. A payload is retained.
    fn scan(&mut self, log: &[(&str, Option<&'static str>)]) -> usize {
        let records = (0..).zip(log).map(|(offset, &(name, payload))| {
            let message = |it: &'static str| Message {
                name: name.to_owned(),
                payload: it.into(),
                ..Message::default()
            };
            let kept = payload.map(|it| {
                let kept = RetainedMessage {
                    partition: PARTITION,
                    offset,
                    timestamp: 0,
                    message: message(it),
                    topic: Some("t".into()),
                };
                Box::new(super::Retainable {
                    shard: 0,
                    retained: kept,
                    now_ms: 1,
                })
            });
            ScannedRecord {
                offset,
                name: name.into(),
                retainable: kept,
            }
        });

        let records = Vec::from_iter(records);
        let limits = self.limits;
        let offsets = 0..i64::try_from(log.len()).unwrap();
        self.step(|shard, changes| {
            shard.apply_records(PARTITION, &offsets, &records, 0, limits, changes)
        })
    }

    fn retained(&mut self, filter: &str) -> Vec<String> {
        let request = Request::Retained {
            filter: filter.into(),
            after: String::new(),
            barrier: Vec::new(),
        };
        let Reply::Page(page) = self.ask(request) else {
            panic!("no page")
        };
        page.found
            .iter()
            .map(|it| format!("{}={}", it.message.name, it.message.payload.escape_ascii()))
            .collect()
    }
}

#[test]
fn only_the_holder_changes_a_session_and_only_its_owner_takes_it_over() {
    let mut lab = Lab::new();
    for _ in 0..2 {
        assert!(matches!(lab.claim(claim(1, 60)), Reply::Claimed(None)));
    }

    let mut stranger = Claim {
        is_clean: true,
        replaces: Some(holder(1)),
        ..claim(2, 60)
    };
    stranger.peer.principal = "User:b".into();
    assert!(matches!(lab.claim(stranger), Reply::OwnedByOtherUser));
    assert!(matches!(lab.claim(claim(2, 60)), Reply::InUseBy(by) if by == holder(1)));

    let Reply::Claimed(Some(resumed)) = lab.claim(Claim {
        replaces: Some(holder(1)),
        ..claim(2, 60)
    }) else {
        panic!("not resumed")
    };

    assert!(resumed.is_stale);
    assert!(matches!(
        lab.ask(Request::Save(
            "c".into(),
            save(1, 1, None, Progress::default())
        )),
        Reply::Gone
    ));
}

#[test]
fn a_lost_node_leaves_an_outbox_and_a_will_that_come_before_the_next_connection() {
    let mut lab = Lab::new();
    lab.claim(with_will(claim(1, 60), 0));
    let outbox = vec![PackedBatch {
        partition: PARTITION,
        batch: "batch".into(),
        ids: vec![7],
    }];
    lab.ask(Request::Save(
        "c".into(),
        save(
            1,
            1,
            None,
            Progress {
                outbox,
                received: vec![(6, 0), (7, 0)],
                ..Progress::default()
            },
        ),
    ));
    lab.pass(1, true);
    lab.fail_over();
    lab.pass(1, false);
    assert!(matches!(lab.claim(claim(2, 60)), Reply::Later));
    assert_eq!(lab.tasks(true), ["append", "will"]);

    let Reply::Claimed(Some(resumed)) = lab.claim(claim(2, 60)) else {
        panic!("not resumed")
    };
    assert_eq!(
        resumed.progress.received,
        [(6, 0)],
        "a refused message has to be sent again"
    );
}

#[test]
fn a_will_waits_for_its_delay_or_for_the_end_of_its_session() {
    for (delay, expiry, away_ms, expected) in [
        (5, 60, 4_999, 0),
        (5, 60, 5_000, 1),
        (60, 5, 4_999, 0),
        (60, 5, 5_000, 1),
    ] {
        let mut lab = Lab::new();
        lab.claim(with_will(claim(1, expiry), delay));
        lab.release(1, expiry);
        lab.fail_over();
        // No tick comes before the claim.
        lab.now_ms += away_ms;
        lab.claim(claim(2, 60));
        assert_eq!(
            lab.tasks(false).len(),
            expected,
            "{delay} {expiry} {away_ms}"
        );
    }
}

#[test]
fn a_share_ends_with_its_last_session_and_leaves_nothing() {
    let mut lab = Lab::new();
    let membership = Membership {
        share: Arc::from("g/a"),
        member: 5,
    };
    let subscription = Subscription {
        membership: Some(Box::new(membership.clone())),
        ..Subscription::default()
    };
    lab.claim(claim(1, 0));
    lab.ask(Request::Save(
        "c".into(),
        save(1, 1, Some(vec![subscription]), Progress::default()),
    ));
    lab.ask(Request::Join(membership, None, vec![(PARTITION, 9)]));

    let Reply::Joined(later) = lab.ask(Request::Starts("g/a".into())) else {
        panic!("no share")
    };
    assert_eq!(
        later,
        Generation {
            id: 5,
            starts: vec![(PARTITION, 9)]
        }
    );
    lab.pass(1, true);
    assert_eq!(lab.tasks(false), ["leave", "retire"]);

    lab.fail_over();
    lab.pass(1, false);
    assert_eq!(
        (lab.shard.stats(), lab.work.len()),
        (ShardStats::default(), 0)
    );
}

proptest! {
    #![proptest_config(Config { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_backlog_has_every_match_whenever_the_leader_changes(steps in prop::collection::vec((0..5_u8, 0..150_usize), 1..150), lag in 0..99_usize) {
        let (mut lab, mut log) = (Lab::new(), vec![("own", None); 100]);
        lab.scan(&log);
        lab.claim(claim(1, 60));
        let mut cursor = log.len() - lag;
        let marks = |offset: usize| vec![(PARTITION, i64::try_from(offset).unwrap())];
        let subscription = Subscription { filter: "own/#".into(), qos: 1, since: marks(cursor), ..Subscription::default() };
        let at = |cursor| Progress { cursors: marks(cursor), ..Progress::default() };
        lab.ask(Request::Save("c".into(), save(1, 1, Some(vec![subscription]), at(cursor))));
        for (number, (kind, count)) in (2..).zip(steps) {
            log.extend(std::iter::repeat_n(("other", None), count).chain([("own", None)]));
            match kind {
                0 => lab.fail_over(),
                1 => lab.pass(10_000, false),
                2 => {
                    cursor += count / 4;
                    lab.ask(Request::Save("c".into(), save(1, number, None, at(cursor))));
                }
                _ => drop(lab.scan(&log)),
            }
        }
        lab.release(1, 60);
        let Reply::Claimed(Some(resumed)) = lab.claim(claim(2, 60)) else { panic!("not resumed") };
        let Backlog { spans, indexed_end: scanned, .. } = &resumed.backlog[0];
        let matches: BTreeSet<i64> = (0..).zip(&log).skip(cursor).filter(|it| it.1.0 == "own").map(|it| it.0).collect();
        let missed = matches.iter().find(|it| *it < scanned && !spans.iter().any(|span| span.contains(it)));
        prop_assert_eq!(missed, None);
        prop_assert!(spans.len() <= 65);
    }
}

#[test]
fn a_client_that_was_away_reads_only_around_its_matches() {
    let mut lab = Lab::new();
    let mut log = vec![("other", None); 10_000];
    lab.claim(claim(1, 60));
    let subscription = Subscription {
        filter: "own".into(),
        qos: 1,
        ..Subscription::default()
    };
    lab.ask(Request::Save(
        "c".into(),
        save(1, 1, Some(vec![subscription]), Progress::default()),
    ));
    lab.release(1, 60);
    log[70] = ("own", None);
    log[71] = ("own", None);
    log[9_000] = ("own", None);
    lab.scan(&log);
    lab.pass(10_000, false);
    lab.fail_over();

    let Reply::Claimed(Some(resumed)) = lab.claim(claim(2, 60)) else {
        panic!("not resumed")
    };
    assert_eq!(
        (&*resumed.backlog[0].spans, resumed.backlog[0].indexed_end),
        (&[70..72, 9_000..9_001][..], 10_000)
    );
}

#[test]
fn a_save_of_the_progress_is_small_and_survives_a_replay() {
    let mut lab = Lab::new();
    lab.claim(claim(1, 60));
    let subscription = Subscription {
        filter: "x".repeat(9_000).into(),
        ..Subscription::default()
    };
    lab.ask(Request::Save(
        "c".into(),
        save(1, 1, Some(vec![subscription]), Progress::default()),
    ));
    lab.ask(Request::Save(
        "c".into(),
        save(
            1,
            2,
            None,
            Progress {
                last_id: 7,
                ..Progress::default()
            },
        ),
    ));
    assert!(lab.log.last().unwrap().value.as_ref().unwrap().len() < 100);

    lab.fail_over();
    lab.release(1, 60);
    let Reply::Claimed(Some(resumed)) = lab.claim(claim(2, 0)) else {
        panic!("not resumed")
    };
    assert_eq!(
        (resumed.progress.last_id, resumed.subscriptions.len()),
        (7, 1)
    );

    lab.release(2, 0);
    let newest: std::collections::BTreeMap<_, _> =
        lab.log.iter().map(|it| (&it.key, &it.value)).collect();
    assert_eq!(
        newest.values().filter(|it| it.is_some()).count(),
        1,
        "only the scan is left"
    );
}

#[test]
fn a_new_prefix_hides_the_records_before_it_and_a_new_partition_hides_none() {
    let mut lab = Lab::new();
    lab.claim(claim(1, 60));
    lab.release(1, 60);
    lab.scan(&[("a", None); 5]);
    lab.map("other/");
    lab.fail_over();

    let Reply::Claimed(Some(resumed)) = lab.claim(claim(2, 60)) else {
        panic!("not resumed")
    };
    assert_eq!(resumed.backlog[0].first, 5);
    assert_eq!(
        [lab.shard.scan_start("topic"), lab.shard.scan_start("new")],
        [ScanStart::Start, ScanStart::Since(0)]
    );
}

#[test]
fn the_next_coordinator_knows_the_last_connection_of_an_offline_member() {
    let mut lab = Lab::new();
    let membership = Membership {
        share: "g/a".into(),
        member: 1,
    };
    for host in [1, 2] {
        let connection = LastConnection {
            address: [10, 0, 0, host].into(),
            client: "pump".into(),
        };
        let login = MemberLogin {
            principal: "User:plant".into(),
            connection: Some(connection),
        };
        lab.ask(Request::Join(
            membership.clone(),
            Some(login.clone()),
            Vec::new(),
        ));
        lab.fail_over();

        let Reply::Members(members) = lab.ask(Request::Members("g/a".into())) else {
            panic!("no share")
        };
        assert_eq!(members, [(1, Some(login))]);
    }
}

#[test]
fn one_user_cannot_take_all_shares() {
    let mut lab = Lab::new();
    let mut join = |member: u64, user: &str| {
        let membership = Membership {
            share: format!("{member}/a").into(),
            member,
        };
        matches!(
            lab.ask(Request::Join(
                membership,
                Some(MemberLogin {
                    principal: user.into(),
                    connection: None
                }),
                Vec::new()
            )),
            Reply::Joined(_)
        )
    };
    assert_eq!((0..2_000).filter(|it| join(*it, "greedy")).count(), 128);
    assert!(join(2_000, "other"));
}

#[test]
fn a_log_that_loses_its_end_moves_the_shard_back_and_a_session_keeps_its_epoch() {
    let mut lab = Lab::new();
    lab.shard.set_epoch(PARTITION, 3);
    lab.scan(&[("a", Some("kept")), ("b", None), ("c", Some("given up"))]);
    let cursors = vec![(PARTITION, 3)];
    let epochs = vec![(PARTITION, 4)];
    lab.claim(claim(1, 60));
    let saving = Request::Save(
        "c".into(),
        save(
            1,
            1,
            None,
            Progress {
                cursors,
                epochs,
                ..Progress::default()
            },
        ),
    );
    // As on the way between nodes.
    lab.ask(postcard::from_bytes(&postcard::to_vec(&saving.with_epochs()).unwrap()).unwrap());
    lab.fail_over();
    lab.release(1, 60);
    lab.ask(Request::Join(
        Membership {
            share: "g/#".into(),
            member: 1,
        },
        None,
        vec![(PARTITION, 3)],
    ));
    lab.step(|shard, changes| shard.rewind(PARTITION, 1, 6, changes));
    lab.pass(1, false);
    lab.fail_over();

    assert_eq!(lab.shard.epoch(PARTITION), Some(6));
    let Reply::Joined(share) = lab.ask(Request::Starts("g/#".into())) else {
        panic!("no share")
    };
    assert_eq!(share.starts, [(PARTITION, 1)]);
    lab.scan(&[("a", Some("kept")), ("c", Some("new"))]);
    assert_eq!(lab.retained("#"), ["a=kept", "c=new"]);
    let reply = lab.ask(Request::Claim("c".into(), Box::new(claim(2, 60))).with_epochs());
    let reply: Reply = postcard::from_bytes(&postcard::to_vec(&reply).unwrap()).unwrap();
    let Reply::Claimed(Some(resumed)) = reply.unwrap_envelope() else {
        panic!("not resumed")
    };
    assert_eq!(resumed.progress.epochs, [(PARTITION, 4)]);
}

#[test]
fn a_cursor_without_an_epoch_gets_the_first_that_the_shard_has_noted() {
    let mut lab = Lab::new();
    lab.claim(claim(1, 60));
    let progress = Progress {
        cursors: vec![(PARTITION, 3)],
        ..Progress::default()
    };
    lab.ask(Request::Save("c".into(), save(1, 1, None, progress)));
    lab.release(1, 60);

    // Release 4a70d7a writes no trailer. An empty one is one byte.
    lab.log
        .iter_mut()
        .filter_map(|it| it.value.as_mut())
        .for_each(|it| _ = it.pop());
    lab.fail_over();
    for epoch in [3, 8] {
        lab.shard.set_epoch(PARTITION, epoch);
    }

    let Reply::Claimed(Some(resumed)) = lab.claim(claim(2, 60)) else {
        panic!("not resumed")
    };
    assert_eq!(resumed.progress.epochs, [(PARTITION, 3)]);
}

#[test]
fn a_partition_that_loses_its_rule_tells_what_waited_in_it() {
    let mut lab = Lab::new();
    let mut log = vec![("other", None); 1_000];
    lab.claim(claim(1, 60));
    let subscription = Subscription {
        filter: "own".into(),
        qos: 1,
        ..Subscription::default()
    };
    let progress = Progress {
        cursors: vec![(PARTITION, 100)],
        ..Progress::default()
    };
    lab.ask(Request::Save(
        "c".into(),
        save(1, 1, Some(vec![subscription]), progress),
    ));
    lab.release(1, 60);
    [5, 300, 310, 900]
        .into_iter()
        .for_each(|it| log[it] = ("own", None));
    lab.scan(&log);
    lab.pass(10_000, false);
    lab.fail_over();
    let mut unmap =
        || lab.step(|shard, changes| shard.update_mappings(&[].into(), &[].into(), 0, changes));
    assert_eq!([unmap(), unmap()], [vec![(PARTITION, 3)], vec![]]);
}

#[test]
fn a_session_outlasts_the_end_of_a_dispute_about_the_time() {
    let mut lab = Lab::new();
    lab.claim(claim(1, 60));
    lab.shard.set_clock_uncertainty(7_200_000);
    lab.release(1, 60);
    lab.fail_over();
    lab.pass(7_259_000, false);
    assert_eq!(lab.shard.stats().sessions, 1);
    lab.pass(1_000, false);
    assert_eq!(lab.shard.stats().sessions, 0);
}

#[test]
fn a_restored_session_gets_its_whole_lifetime() {
    let mut lab = Lab::new();
    lab.claim(claim(1, 60));
    lab.release(1, 60);
    lab.shard = SessionShard::default();
    lab.shard.restore_at(lab.now_ms + 7_200_000);
    lab.log
        .iter()
        .for_each(|it| lab.shard.replay(&it.key, it.value.as_deref()));
    lab.shard.finish_replay();
    lab.pass(7_200_000, false);
    lab.fail_over();
    lab.pass(59_000, false);
    assert_eq!(lab.shard.stats().sessions, 1);

    lab.pass(1_000, false);
    assert_eq!(lab.shard.stats().sessions, 0);
}

#[derive(Debug)]
struct Users(Arc<broker::access::Policy>);

impl Accounts for Users {
    fn policy(&self) -> Arc<broker::access::Policy> {
        self.0.clone()
    }

    fn has_permissions(&self, _: &str) -> bool {
        true
    }
}

#[test]
fn each_rule_and_each_of_its_users_has_a_share_of_the_retained_bytes() {
    let mut policy = broker::access::Policy::default();
    for filter in ["home/%u/#", "plant/%c/#"] {
        policy.apply(&broker::access::PolicyChange::AddAcl(broker::access::Acl {
            kind: broker::access::ResourceKind::Topic,
            name: format!("mqtt:{filter}"),
            is_prefix: false,
            principal: "User:*".to_owned(),
            host: "*".to_owned(),
            action: broker::access::Action::Write,
            allows: true,
        }));
    }

    let users = Users(Arc::new(policy));
    let keep =
        |all: &mut retained::RetainedStore, name: String, (offset, len), has_logins: bool| {
            let message = Message {
                name,
                payload: vec![0; len].into(),
                ..Message::default()
            };
            let kept = RetainedMessage {
                partition: PARTITION,
                offset,
                timestamp: 0,
                message,
                topic: Some("t".into()),
            };
            let accounts = has_logins.then_some(&users as &dyn Accounts);
            all.store(&kept, 9, 1_000_000, accounts, &mut Changes::default())
        };

    let fill = |all: &mut retained::RetainedStore, prefix: &str, has_logins| {
        let is_kept = |it: &i32| keep(all, format!("{prefix}/{it:04}/t"), (0, 880), has_logins);
        (0..2_000).take_while(is_kept).count()
    };
    for (first, second) in [("home/a", "home/b"), ("plant", "free"), ("free", "home/b")] {
        let mut all = retained::RetainedStore::default();
        let taken = [fill(&mut all, first, true), fill(&mut all, second, true)];
        assert!(
            (880..920).contains(&taken[0]) && (80..100).contains(&taken[1]),
            "{taken:?}"
        );
        let name = |number: usize| format!("{first}/{number:04}/t");
        assert!(
            keep(&mut all, name(0), (1, 880), true),
            "a replacement needs no room"
        );
        assert!((0..taken[0]).all(|it| keep(&mut all, name(it), (2, 0), true)));
        assert!(
            fill(&mut all, first, true) > 800,
            "deleted messages still count"
        );
    }
    assert!(fill(&mut retained::RetainedStore::default(), "home/a", false) > 980);
}

#[test]
fn a_new_leader_ends_the_sessions_of_a_user_that_was_deleted_meanwhile() {
    let lead = |lab: &mut Lab, birth: Option<u64>| {
        let mut policy = broker::access::Policy::default();
        birth.inspect(|it| {
            policy.apply(&broker::access::PolicyChange::SetBirth("a".to_owned(), *it));
        });
        lab.shard = SessionShard::new(Arc::new(Users(Arc::new(policy))));
        lab.log
            .iter()
            .for_each(|it| lab.shard.replay(&it.key, it.value.as_deref()));
        lab.shard.finish_replay();
        lab.map("");
    };
    // Without a birth, the user has a certificate.
    for (before, after, left) in [
        (Some(1), Some(1), 1),
        (None, None, 1),
        (Some(1), None, 0),
        (Some(1), Some(2), 0),
    ] {
        let mut lab = Lab::new();
        lead(&mut lab, before);
        lab.claim(with_will(claim(1, 60), 30));
        lab.release(1, 60);
        lead(&mut lab, after);
        lab.pass(1, false);
        assert_eq!(
            (lab.tasks(false).len(), lab.shard.stats().sessions),
            (0, left),
            "{before:?} {after:?}"
        );
    }
}
