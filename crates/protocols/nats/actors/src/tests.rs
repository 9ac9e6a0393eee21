//! A shard with scripted workers, and under random schedules.

mod departures;
mod shares;

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::{Keyed, Per};
use subjects::{Message, OwnedMessage, Peer};

use crate::limits::REPLY_KEPT_MS;
use crate::*;

const fn peer(id: u64) -> Peer {
    Peer { node: 1, id }
}

struct Around {
    options: Keyed,
    workers: Vec<Peer>,
}

impl ServiceRegistry for Around {
    fn service_options(&self, _: &str) -> Option<Keyed> {
        Some(self.options)
    }

    fn choose_worker(&self, _: &str, current: Option<Peer>, suspect: Option<Peer>) -> Option<Peer> {
        self.workers
            .iter()
            .copied()
            .min_by_key(|it| (Some(*it) != current, Some(*it) == suspect))
    }
}

type Given = (Peer, Ticket, OwnedMessage);

struct Stage {
    shard: ActorShard,
    around: Around,
    limits: Limits,
    now_ms: i64,
    log: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    given: Vec<Given>,
    /// The inbox with the error code or the payload, and the notices.
    heard: Vec<String>,
    /// The principal and the service of the next calls.
    caller: (&'static str, &'static str),
    limits_met: usize,
}

impl Stage {
    fn new(options: Keyed) -> Stage {
        let around = Around {
            options,
            workers: vec![peer(1), peer(2)],
        };
        let limits = Limits {
            actors: 3,
            stored_bytes: 100_000,
            has_authentication: false,
        };
        Stage {
            shard: ActorShard::default(),
            around,
            limits,
            now_ms: 0,
            log: vec![],
            given: vec![],
            heard: vec![],
            caller: ("User:ANONYMOUS", "a.*"),
            limits_met: 0,
        }
    }

    fn durable() -> Stage {
        Stage::new(Keyed {
            is_durable: true,
            mailbox: 2,
            ..Keyed::default()
        })
    }

    fn turn(&mut self, change: impl FnOnce(&mut ActorShard, &mut Turn<'_>)) {
        let now_ms = self.now_ms;
        let limits = self.limits;
        let effects = Effects::default();
        let mut turn = Turn {
            now_ms,
            wall_ms: now_ms + 7_000_000,
            leader_epoch: 1,
            limits,
            registry: &self.around,
            effects,
        };

        change(&mut self.shard, &mut turn);
        let Effects {
            records,
            immediate: now,
            after_commit: committed,
            limit_violations: limits_met,
        } = turn.effects;
        self.limits_met += limits_met.len();
        for effect in now.iter().filter(|_| self.around.options.is_durable) {
            let is_failure = matches!(effect, Effect::Reply(it) if headers::get(&it.headers, headers::ERROR_CODE).is_some());
            assert!(is_failure, "{effect:?} does not wait for the commit");
        }

        self.log.extend(records);
        for effect in now.into_iter().chain(committed) {
            match effect {
                Effect::Call(worker, ticket, message) => self.given.push((worker, ticket, message)),
                Effect::Notice(worker, it) => {
                    self.heard
                        .push(format!("{} {}", &it.subject[7..], worker.id));
                }
                Effect::Reply(it) => {
                    let text = headers::get(&it.headers, headers::ERROR_CODE)
                        .unwrap_or(str::from_utf8(&it.payload).unwrap());
                    assert!(
                        !headers::entries(&it.headers).any(|it| headers::is_reserved(it.0)),
                        "{it:?}"
                    );
                    self.heard.push(format!("{} {text}", it.subject));
                }
            }
        }
    }

    /// The inbox is the call's id too.
    fn call(&mut self, subject: &str, inbox: &str) {
        let block = HeaderBlockBuilder::default()
            .with(headers::ERRORS, "typed")
            .with(headers::MESSAGE_ID, inbox)
            .with(headers::SET_STATE, "-");
        let message = OwnedMessage {
            subject: subject.into(),
            reply: inbox.into(),
            headers: block.finish().into(),
            ..OwnedMessage::default()
        };

        let (principal, service) = self.caller;
        let actor = ActorId::for_call(service, self.around.options.per, subject, peer(9)).unwrap();
        self.turn(|it, turn| {
            it.enqueue_call(
                Call {
                    actor,
                    caller: peer(9),
                    principal: principal.into(),
                    message,
                },
                turn,
            );
        });
    }

    /// Adds one to the state, and copies the call's headers as nats-py does.
    fn count(&mut self, (worker, ticket, call): &Given, more: &[(&str, &str)]) {
        let state = headers::get(&call.headers, headers::STATE)
            .map(|it| String::from_utf8(STANDARD.decode(it).unwrap()).unwrap());
        let next = (state.map_or(0, |it| it.parse::<u32>().unwrap()) + 1).to_string();
        let state = self
            .around
            .options
            .is_durable
            .then(|| STANDARD.encode(&next));
        let block = HeaderBlockBuilder::default()
            .with_optional(headers::SET_STATE, state)
            .with_matching(&call.headers, |_| true);
        let block = more
            .iter()
            .fold(block, |block, it| block.with(it.0, it.1))
            .finish();
        let answer = Message {
            headers: &block,
            payload: next.as_bytes(),
            ..Message::default()
        };
        self.turn(|it, turn| it.handle_response(*worker, *ticket, &answer, turn));
    }

    fn work(&mut self, more: &[(&str, &str)]) {
        assert_eq!(self.given.len(), 1, "one call runs");
        let given = self.given.remove(0);
        self.count(&given, more);
    }

    fn pass(&mut self, ms: i64) {
        self.now_ms += ms;
        while self
            .shard
            .next_tick_delay_ms(self.now_ms, self.now_ms + 7_000_000)
            .is_some_and(|it| it <= 0)
        {
            self.turn(ActorShard::tick);
        }
    }

    fn restart(&mut self) {
        self.shard = ActorShard::default();
        self.log
            .iter()
            .for_each(|(key, value)| self.shard.replay(key, value.as_deref()));
        self.now_ms += 1;
    }

    #[track_caller]
    fn expect(&mut self, heard: &str) {
        assert_eq!(std::mem::take(&mut self.heard).join(", "), heard);
    }
}

#[test]
fn calls_run_one_at_a_time_and_the_mailbox_is_bounded() {
    let mut stage = Stage::durable();
    ["p", "q", "r", "s"]
        .into_iter()
        .for_each(|it| stage.call("a.k", it));
    (0..3).for_each(|_| stage.work(&[]));
    stage.pass(900_000);
    stage.expect("activated 1, s 503, p 1, q 2, r 3, deactivated 1");
    assert_eq!(
        Vec::from_iter(stage.shard.stats()),
        [(
            "a.*",
            ServiceStats {
                live: 0,
                waiting: 0,
                calls: 4,
                errors: 1
            }
        )]
    );
}

#[test]
fn a_hung_worker_loses_its_actor_and_its_late_answer() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    let hung = stage.given.remove(0);
    stage.count(&(peer(2), hung.1, hung.2.clone()), &[]);
    stage.pass(30_000);
    stage.call("a.k", "p");
    assert!(
        headers::get(&stage.given[0].2.headers, headers::EPOCH)
            > headers::get(&hung.2.headers, headers::EPOCH)
    );

    stage.count(&hung, &[]);
    stage.work(&[]);
    stage.expect("activated 1, p 504, deactivated 1, activated 2, p 1");
}

#[test]
fn a_repetition_gets_the_stored_reply_until_that_expires() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    stage.call("a.k", "p");
    stage.work(&[]);
    stage.restart();
    stage.pass(REPLY_KEPT_MS - 10);
    stage.call("a.k", "p");
    stage.pass(2_000);
    stage.call("a.k", "p");
    stage.work(&[]);
    stage.expect("activated 1, p 1, p 1, p 1, activated 1, p 2");
}

#[test]
fn a_reminder_outlives_a_restart_and_comes_until_it_is_answered() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    stage.work(&[(headers::REMIND, "wake 5000, other 10, other -")]);
    stage.restart();
    stage.pass(4_000);

    let workers = std::mem::take(&mut stage.around.workers);
    stage.pass(2_000);
    assert!(stage.given.is_empty());

    stage.around.workers = workers;
    stage.pass(1_000);
    assert_eq!(
        headers::get(&stage.given[0].2.headers, headers::REMINDER),
        Some("wake")
    );

    stage.work(&[]);
    stage.restart();
    stage.pass(60_000);
    stage.call("a.k", "q");
    stage.work(&[]);
    assert_eq!(stage.heard.last().unwrap(), "q 3");
}

#[test]
fn a_backlog_of_reminders_drains_at_the_speed_of_its_worker() {
    let mut stage = Stage::new(Keyed {
        is_durable: true,
        timeout_ms: 2_000,
        ..Keyed::default()
    });
    stage.around.workers = vec![peer(1)];
    stage.limits.stored_bytes = usize::MAX / 2;
    stage.limits.actors = 400;
    for key in 0..400 {
        stage.call(&format!("a.{key}"), "p");
        stage.work(&[(headers::REMIND, "wake 10")]);
    }

    let mut runs = 0;
    let mut most = 0;
    stage.pass(10);
    while !stage.given.is_empty() && runs < 1_000 {
        let given = stage.given.remove(0);
        stage.pass(20);
        stage.count(&given, &[]);
        runs += 1;
        most = most.max(stage.given.len());
    }

    assert_eq!(runs, 400);
    assert!(most > 10, "the window has not grown: {most}");
}

#[test]
fn reminders_that_time_out_leave_the_others_their_turn() {
    let mut stage = Stage::new(Keyed {
        is_durable: true,
        timeout_ms: 2_000,
        ..Keyed::default()
    });
    stage.around.workers = vec![peer(1)];
    for (key, request) in [
        ("a.hangs", "wake 10"),
        ("a.hangs-too", "wake 11"),
        ("a.works", "wake 12"),
    ] {
        stage.call(key, "p");
        stage.work(&[(headers::REMIND, request)]);
    }
    (0..100).for_each(|_| stage.pass(100));
    assert!(
        stage.given.iter().any(|it| it.2.subject == "a.works"),
        "{:?}",
        stage.given
    );
}

#[test]
fn a_reminder_that_is_answered_with_an_error_comes_again_unless_it_is_cancelled() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    stage.work(&[(headers::REMIND, "wake 10")]);
    let mut runs = Vec::new();
    for second in 0..20 {
        stage.pass(if second == 0 { 10 } else { 1_000 });
        if !stage.given.is_empty() {
            runs.push(second);
            let cancel = (
                headers::REMIND,
                if second < 8 { "other -" } else { "wake -" },
            );
            stage.work(&[(headers::ERROR_CODE, "500"), cancel]);
        }
    }

    assert_eq!(runs, [0, 1, 2, 4, 8]);
    assert_eq!(stage.shard.stats().next().unwrap().1.errors, 5);
}

#[test]
fn a_reminder_that_fails_does_not_hold_up_another() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    stage.work(&[(headers::REMIND, "first 10, second 20")]);
    stage.pass(30);
    stage.work(&[(headers::SET_STATE, "!")]);
    assert_eq!(
        stage
            .given
            .first()
            .and_then(|it| headers::get(&it.2.headers, headers::REMINDER)),
        Some("second")
    );
}

#[test]
fn stored_replies_refuse_a_call_before_it_runs_and_leave_room_for_states() {
    let mut stage = Stage::durable();
    stage.limits.stored_bytes = 400;
    for id in ["p", "q"] {
        stage.call("a.k", id);
        stage.work(&[]);
    }
    stage.call("a.k", "r");
    stage.call("a.k", "p");
    stage.expect("activated 1, p 1, q 2, r 503, p 1");
}

#[test]
fn a_worker_cannot_say_that_its_call_did_not_run() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    stage.work(&[(headers::ERROR_CODE, "503")]);
    stage.expect("activated 1, p 500");
}

#[test]
fn a_refused_answer_changes_nothing() {
    let large = STANDARD.encode([b'1'; 65_537]);
    for (header, code) in [
        ((headers::SET_STATE, "!"), 500),
        ((headers::REMIND, "soon"), 500),
        ((headers::SET_STATE, &*large), 507),
    ] {
        let mut stage = Stage::durable();
        stage.call("a.k", "p");
        stage.work(&[header]);
        stage.expect(&format!("activated 1, p {code}, deactivated 1"));
        assert!(stage.log.is_empty());
    }
}

#[test]
fn a_session_ends_after_its_last_call() {
    let mut stage = Stage::new(Keyed {
        per: Per::Session,
        ..Keyed::default()
    });
    stage.call("a.k", "p");
    stage.call("a.other", "q");
    stage.turn(|it, turn| it.handle_disconnects(|it| it == peer(9), turn));
    (0..2).for_each(|_| stage.work(&[]));
    stage.expect("activated 1, p 1, q 1, deactivated 1");
}

#[test]
fn a_purge_leaves_nothing_and_an_unknown_record_stops_the_shard() {
    let mut stage = Stage::durable();
    stage.call("a.k", "p");
    stage.work(&[(headers::REMIND, "wake 1")]);
    stage.turn(|it, turn| it.purge_service("a.*", turn));
    stage.restart();
    assert_eq!(stage.shard.stored_bytes(), 0);

    stage.shard.replay(&stage.log[0].0, Some(&[1]));
    stage.call("a.k", "q");
    stage.expect("activated 1, p 1, deactivated 1, q 503");
    stage
        .shard
        .replay(&stage.log[0].0, stage.log[0].1.as_deref());
    stage.pass(10);
    assert!(stage.given.is_empty(), "a reminder has run");
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(36), failure_persistence: None, ..Config::default() })]

    #[test]
    fn each_id_counts_once_whatever_happens(steps in prop::collection::vec((0..9_u8, 0..8_usize), 0..60)) {
        let mut stage = Stage::durable();
        for (kind, number) in steps {
            let given = stage.given.iter().rev().nth(number % 3).cloned();
            match (kind, given) {
                (0..3, _) => stage.call("a.k", &format!("c{number}")),
                (3..5, Some(given)) => stage.count(&given, &[]),
                (5, Some(given)) => stage.turn(|it, turn| it.handle_undelivered(given.0, given.1, turn)),
                (6, _) => stage.turn(|it, turn| it.handle_disconnects(|it| it == peer(1), turn)),
                (7, _) => stage.restart(),
                _ => stage.pass(i64::try_from(number).unwrap() * 5_000),
            }
        }
        stage.restart();
        for number in 0..8 {
            stage.given.clear();
            stage.call("a.k", &format!("c{number}"));
            stage.given.pop().iter().for_each(|it| stage.count(it, &[]));
        }
        let results = BTreeSet::from_iter(stage.heard.iter().filter(|it| it.starts_with('c') && it.len() == 4));
        let counts = BTreeSet::from_iter(results.iter().map(|it| &it[3..]));
        prop_assert_eq!((results.len(), Vec::from_iter(counts).concat()), (8, "12345678".to_owned()), "{:?}", results);
    }
}
