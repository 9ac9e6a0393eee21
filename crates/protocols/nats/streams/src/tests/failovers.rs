//! What a new leader builds from the stored checkpoints and the log.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Value, json};

use super::harness::{
    Leader, NO_OUTPUTS, NO_SEQUENCES, SECOND, START_WALL_MS, parse_config, seeded,
};
use crate::limits::{EXPIRIES_PER_STEP, SUMMARY_DELAY_MS};
use crate::{Checkpoint, Now, Publication, Replay, Sequence, Urgency};

/// Two removed messages of this size are worth freeing the middle of the log.
const LARGE_PAYLOAD: usize = 40 << 20;

#[test]
fn an_acknowledgement_is_confirmed_only_by_a_checkpoint_that_has_it() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a a a");
    leader.fetch("C", 2);
    let earlier = leader.stream.checkpoint(0, leader.now);
    leader.send("$JS.ACK.S.C.1.1.1.0.2", "first", b"+ACK");
    assert!(leader.store(earlier).is_empty());
    assert_eq!(leader.take_sent(), NO_OUTPUTS);
    assert_eq!(leader.stream.urgency(), Urgency::Awaited);
    assert_eq!(leader.checkpoint(), ["first"]);
    assert_eq!(leader.stream.urgency(), Urgency::None);

    // The new leader does not know this delivery, so it must not confirm its acknowledgement.
    assert_eq!(leader.fetch("C", 1), [3]);
    leader.fail_over();
    leader.send("$JS.ACK.S.C.1.3.3.0.0", "third", b"+ACK");
    assert!(leader.checkpoint().is_empty());

    leader.wait(29_999);
    assert_eq!(leader.fetch("C", 3), [3]);
    leader.wait(1);
    assert_eq!(leader.fetch("C", 3), [2]);
}

#[test]
fn ordered_and_deleted_consumers_do_not_outlast_a_failover() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.put_consumer("CC", json!({})).unwrap();
    leader.checkpoint();
    let ordered = json!({"durable_name": "", "ack_policy": "none", "mem_storage": true});
    leader.put_consumer("ORDERED", ordered).unwrap();
    assert_eq!(leader.stream.urgency(), Urgency::None);

    leader.request("CONSUMER.DELETE.S.C", "").unwrap();
    leader.checkpoint();
    leader.fail_over();
    assert_eq!(
        leader.request("CONSUMER.NAMES.S", "").unwrap()["consumers"],
        json!(["CC"])
    );
}

#[test]
fn messages_that_reuse_the_sequences_of_a_truncated_log_are_new() {
    let mut leader = Leader::with_consumer(json!({}));
    leader.publish("a a a a");
    leader.fetch("C", 4);
    leader.acknowledge("C", 1, "+ACK");
    leader.acknowledge("C", 2, "+ACK");
    leader.delete(3).unwrap();
    leader.checkpoint();

    leader.truncate_log(1);
    leader.write_log("b", b"");
    leader.write_log("b", b"");
    leader.fail_over();
    assert!(
        !leader.stream.is_config_stored(),
        "it must first replace the old checkpoint"
    );
    leader.checkpoint();
    leader.fail_over();
    assert_eq!(leader.messages(), [1, 2, 3]);
    assert_eq!(leader.consumer_info("C")["num_ack_pending"], 0);
    assert_eq!(leader.fetch("C", 9), [2, 3]);
}

#[test]
fn a_checkpoint_frees_the_start_and_the_middle_of_the_log() {
    let mut leader = Leader::new(json!({}));
    leader.publish("b a");
    leader.payload_len = LARGE_PAYLOAD;
    leader.publish("b b a");
    leader
        .request("STREAM.PURGE.S", json!({"filter": "b"}))
        .unwrap();
    leader.checkpoint();
    assert_eq!(Vec::from_iter(leader.log.keys().copied()), [2, 5]);
    leader.fail_over();
    assert_eq!(leader.messages(), [2, 5]);

    // An operator trims the topic.
    leader.stream.advance(6..6, leader.now);
    assert_eq!(leader.messages(), NO_SEQUENCES);
}

#[test]
fn a_checkpoint_of_a_newer_release_is_refused() {
    let entries = vec![(vec![0], vec![2, 0, 0, 0])];
    let replay = Replay::new(parse_config(json!({})).unwrap(), entries, Now::default());
    assert!(replay.unwrap_err().contains("newer release"));
}

const SUBJECTS: &[&str] = &["a", "b", "c"];
const HEADERS: &[&str] = &[
    "",
    "",
    "",
    "",
    "Nats-TTL: 1",
    "Nats-TTL: never",
    "Nats-Rollup: sub",
    "Nats-Msg-Id: x",
];
const CONSUMERS: &[&str] = &["C", "D"];
const RETENTIONS: &[&str] = &["limits", "interest", "workqueue"];
const LIMITS: &[&str] = &[
    "{}",
    r#"{"max_msgs":3}"#,
    r#"{"max_msgs":4,"discard":"new"}"#,
    r#"{"max_bytes":100000000}"#,
    r#"{"max_msgs_per_subject":1}"#,
    r#"{"max_msgs_per_subject":2,"max_msgs":4,"max_age":2000000000}"#,
    r#"{"max_age":1000000000}"#,
];
const PURGES: &[&str] = &["{}", r#"{"filter":"b"}"#, r#"{"keep":2}"#];

#[derive(Clone, Debug)]
enum Step {
    /// A subject, headers, and the size of the payload.
    Stage(&'static str, &'static str, usize),
    Commit,
    Wait(i64),
    Update(&'static str),
    Delete(Index),
    Purge(&'static str),
    Fetch(&'static str, usize),
    Acknowledge(Index),
    /// Stores the checkpoint that is on its way, or else takes one.
    Checkpoint,
    FailOver,
}

fn step() -> impl Strategy<Value = Step> {
    let message = (
        select(SUBJECTS),
        select(HEADERS),
        select(vec![1, LARGE_PAYLOAD]),
    );
    prop_oneof![
        10 => message.prop_map(|(subject, headers, len)| Step::Stage(subject, headers, len)),
        5 => Just(Step::Commit),
        2 => (1..900_i64).prop_map(Step::Wait),
        2 => Just(Step::Wait(SUMMARY_DELAY_MS)),
        1 => select(LIMITS).prop_map(Step::Update),
        2 => any::<Index>().prop_map(Step::Delete),
        1 => select(PURGES).prop_map(Step::Purge),
        4 => (select(CONSUMERS), 1..4_usize).prop_map(|(name, batch)| Step::Fetch(name, batch)),
        4 => any::<Index>().prop_map(Step::Acknowledge),
        6 => Just(Step::Checkpoint),
        2 => Just(Step::FailOver),
    ]
}

fn settings_with(retention: &str, limits: &str) -> Value {
    let mut settings: Value = serde_json::from_str(limits).unwrap();
    settings["retention"] = retention.into();
    settings["allow_msg_ttl"] = true.into();
    settings["allow_rollup_hdrs"] = true.into();
    settings["duplicate_window"] = (SECOND / 2).into();
    settings
}

/// The strongest decision of a client that no stored checkpoint has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Unstored {
    #[default]
    Nothing,
    Removal,
    Update,
}

/// A checkpoint on its way to the store.
struct InFlight {
    checkpoint: Checkpoint,
    decisions: Unstored,
    removed: Vec<Sequence>,
}

/// What the leaders have promised so far.
#[derive(Default)]
struct Promises {
    /// The decisions since the last checkpoint was taken.
    decisions: Unstored,
    in_flight: Option<InFlight>,
    /// The messages that must never return.
    removed: BTreeSet<Sequence>,
    deliveries: Vec<(&'static str, Sequence)>,
    /// The confirmed acknowledgements, as `CONSUMER.SEQUENCE`.
    confirmed: BTreeSet<String>,
}

fn removed_messages(leader: &Leader) -> Vec<Sequence> {
    leader
        .stream
        .gaps_in(1..leader.committed_end)
        .into_iter()
        .flatten()
        .collect()
}

impl Promises {
    fn unstored(&self) -> Unstored {
        let in_flight = self.in_flight.as_ref().map(|in_flight| in_flight.decisions);
        self.decisions.max(in_flight.unwrap_or_default())
    }

    fn decide(&mut self, decision: Unstored) {
        self.decisions = self.decisions.max(decision);
    }

    fn apply(&mut self, leader: &mut Leader, retention: &str, step: &Step) {
        match *step {
            Step::Stage(subject, headers, payload_len) => {
                while !leader.stream.is_config_stored() {
                    self.advance_checkpoint(leader);
                }
                leader.payload_len = payload_len;
                leader.stage(subject, headers);
            }
            Step::Commit => leader.commit(),
            Step::Wait(ms) => leader.wait(ms),
            Step::Update(limits) => {
                leader.update(settings_with(retention, limits)).unwrap();
                self.decide(Unstored::Update);
            }
            Step::Delete(index) => {
                let messages = leader.messages();
                if !messages.is_empty() {
                    leader.delete(*index.get(&messages)).unwrap();
                    self.decide(Unstored::Removal);
                }
            }
            Step::Purge(request) => {
                leader.request("STREAM.PURGE.S", request).unwrap();
                self.decide(Unstored::Removal);
            }
            Step::Fetch(name, batch) => self.fetch(leader, name, batch),
            Step::Acknowledge(_) if self.deliveries.is_empty() => {}
            Step::Acknowledge(index) => {
                let (name, sequence) = self
                    .deliveries
                    .swap_remove(index.index(self.deliveries.len()));
                let subject = format!("$JS.ACK.S.{name}.1.{sequence}.1.0.0");
                leader.send(&subject, &format!("{name}.{sequence}"), b"+ACK");
                if retention != "limits" {
                    self.decide(Unstored::Removal);
                }
            }
            Step::Checkpoint => self.advance_checkpoint(leader),
            Step::FailOver => self.fail_over(leader),
        }
        self.record_derived_removals(leader);
    }

    /// While all decisions are stored, each removal follows from the log and the limits.
    fn record_derived_removals(&mut self, leader: &Leader) {
        if self.unstored() == Unstored::Nothing {
            self.removed.extend(removed_messages(leader));
        }
    }

    fn fetch(&mut self, leader: &mut Leader, name: &'static str, batch: usize) {
        for sequence in leader.fetch(name, batch) {
            let delivery = format!("{name}.{sequence}");
            assert!(
                !self.confirmed.contains(&delivery),
                "{delivery} was confirmed"
            );
            self.deliveries.push((name, sequence));
        }
    }

    fn advance_checkpoint(&mut self, leader: &mut Leader) {
        if let Some(in_flight) = self.in_flight.take() {
            self.confirmed.extend(leader.store(in_flight.checkpoint));
            self.removed.extend(in_flight.removed);
        } else {
            self.in_flight = Some(InFlight {
                checkpoint: leader.stream.checkpoint(0, leader.now),
                decisions: std::mem::take(&mut self.decisions),
                removed: removed_messages(leader),
            });
        }
    }

    fn fail_over(&mut self, leader: &mut Leader) {
        // A new leader commits its whole log.
        leader.commit();
        self.record_derived_removals(leader);
        let live = leader.messages();
        leader.fail_over();
        let replayed = leader.messages();

        for sequence in &replayed {
            assert!(!self.removed.contains(sequence), "{sequence} has returned");
        }
        // A message whose removal is lost counts against the limits, and may displace another.
        let config = leader.stream.config();
        let has_limit = config
            .max_msgs
            .max(config.max_bytes)
            .max(config.max_msgs_per_subject)
            > 0;
        match self.unstored() {
            Unstored::Nothing => assert_eq!(replayed, live),
            Unstored::Removal if !has_limit => {
                let is_complete = live.iter().all(|sequence| replayed.contains(sequence));
                assert!(is_complete, "{live:?} became {replayed:?}");
            }
            Unstored::Removal | Unstored::Update => {}
        }

        self.in_flight = None;
        self.decisions = if leader.stream.is_config_stored() {
            Unstored::Nothing
        } else {
            Unstored::Update
        };
        // This makes a message due at once if its acknowledgement is lost.
        for delivery in &self.confirmed {
            let (name, sequence) = delivery.split_once('.').unwrap();
            leader.acknowledge(name, sequence.parse().unwrap(), "-NAK");
        }
    }
}

fn check_failovers(retention: &str, limits: &str, steps: &[Step]) {
    let mut leader = Leader::new(settings_with(retention, limits));
    let shared = if retention == "workqueue" { "c" } else { "b" };
    for (name, filters) in [("C", json!(["a", "b"])), ("D", json!([shared]))] {
        leader
            .put_consumer(
                name,
                json!({"filter_subjects": filters, "ack_wait": SECOND}),
            )
            .unwrap();
    }
    leader.checkpoint();

    let mut promises = Promises::default();
    for step in steps {
        promises.apply(&mut leader, retention, step);
    }
    promises.fail_over(&mut leader);
    for &name in CONSUMERS {
        promises.fetch(&mut leader, name, steps.len());
    }
}

proptest! {
    #![proptest_config(seeded(400))]

    #[test]
    fn a_replay_keeps_the_promises_of_the_last_leader(
        retention in select(RETENTIONS),
        limits in select(LIMITS),
        steps in prop::collection::vec(step(), 1..80),
    ) {
        check_failovers(retention, limits, &steps);
    }
}

#[test]
fn a_lost_page_of_a_checkpoint_removes_no_message() {
    let mut leader = Leader::new(json!({}));
    leader.publish("a b c");
    leader.checkpoint();
    let crate::Change::Delete(page) = crate::checkpoint::Key::Page(0).delete() else {
        unreachable!()
    };
    leader.checkpoints.remove(&page).unwrap();

    for _ in 0..2 {
        leader.fail_over();
        assert_eq!(leader.messages(), [1, 2, 3]);
        leader.checkpoint();
    }
    assert!(leader.checkpoints.contains_key(&page));
}

#[test]
fn a_publish_waits_for_the_acknowledgements_that_made_room_for_it() {
    let mut leader = Leader::new(json!({"retention": "workqueue", "max_msgs": 3}));
    leader.put_consumer("C", json!({})).unwrap();
    leader.publish("a a");
    leader.fetch("C", 2);
    leader.checkpoint();
    leader.acknowledge("C", 2, "+ACK");

    let publication = Publication {
        subject: "a",
        ..Publication::default()
    };
    assert!(
        !leader.stream.must_await_checkpoint(&publication),
        "it fits anyway"
    );
    leader.stage("a", "");
    assert!(leader.stream.must_await_checkpoint(&publication));
    assert_eq!(leader.stream.urgency(), Urgency::Awaited);

    leader.checkpoint();
    assert!(!leader.stream.must_await_checkpoint(&publication));
    leader.publish("a");
    leader.fail_over();
    assert_eq!(leader.messages(), [1, 3, 4]);
}

#[test]
fn no_expired_message_returns() {
    let mut leader = Leader::new(json!({"max_age": SECOND}));
    leader.publish(&"a ".repeat(4 * EXPIRIES_PER_STEP));
    leader.checkpoint();
    leader.wait(1_000);

    let entries = Vec::from_iter(leader.checkpoints.clone());
    let mut replay = Replay::new(leader.stream.config().clone(), entries, leader.now).unwrap();
    for sequence in leader.log.keys() {
        let publication = Publication {
            subject: "a",
            ..Publication::default()
        };
        replay.add(*sequence, START_WALL_MS, &publication);
    }
    assert_eq!(replay.finish(1).message_count(), 0);
}

#[test]
fn a_page_with_many_runs_stays_small() {
    let mut leader = Leader::new(json!({}));
    leader.publish(&"a b b ".repeat(400));
    leader
        .request("STREAM.PURGE.S", json!({"filter": "a"}))
        .unwrap();
    let checkpoint = leader.stream.checkpoint(0, leader.now);
    assert!(checkpoint.changes.iter().all(|change| change.size() < 140));

    leader.store(checkpoint);
    let messages = leader.messages();
    leader.fail_over();
    assert_eq!(leader.messages(), messages);
}

fn with_one_expiring_key() -> Leader {
    let settings = json!({"max_age": SECOND, "subject_delete_marker_ttl": 9 * SECOND, "max_msgs": 1, "discard": "new"});
    let mut leader = Leader::new(settings);
    leader.publish("a");
    leader
}

#[test]
fn a_new_leader_writes_a_missing_delete_marker() {
    let mut leader = with_one_expiring_key();
    leader.now.wall_ms += 1_000;
    leader.stream.advance(1..2, leader.now);
    assert_eq!(leader.messages(), NO_SEQUENCES);

    leader.checkpoint();
    leader.fail_over();
    assert_eq!(leader.messages(), [2]);
}

#[test]
fn a_full_disk_delays_a_delete_marker_but_no_expiry() {
    let mut leader = with_one_expiring_key();
    leader.node.is_disk_full = true;
    leader.wait(1_000);
    leader.checkpoint();
    assert!(leader.log.is_empty());

    leader.node.is_disk_full = false;
    leader.wait(100);
    assert_eq!(leader.messages(), [2]);
}

#[test]
fn a_new_message_replaces_an_expired_one_that_waits_for_its_marker() {
    let mut leader = Leader::new(json!({"max_age": SECOND, "subject_delete_marker_ttl": SECOND}));
    leader.publish("a");
    leader.node.is_disk_full = true;
    leader.wait(1_000);
    leader.publish("a");
    leader.node.is_disk_full = false;
    leader.wait(100);
    assert_eq!(leader.messages(), [2]);
}
