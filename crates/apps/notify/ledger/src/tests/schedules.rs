//! Random requests, with leaders that die at any batch. The client repeats the request that got no
//! answer.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use super::*;

const USERS: [&str; 3] = ["u", "v", "w"];

/// What to do, for which user, a number for details, and whether the leader dies meanwhile.
type Event = (u8, usize, u8, bool);

fn ask_of((kind, _, detail, _): Event, key: &str, now: i64) -> UserOperation {
    let item = [None, Some("x")][usize::from(detail % 2)];
    match kind {
        0..=2 => answer(ONCE, item, (true, false)),
        3..=5 => UserOperation::Send(draft(ONCE, item, key, now + i64::from(detail % 5))),
        6 => UserOperation::Cancel(Cancellation {
            template: ONCE,
            item: item.map(str::to_owned),
        }),
        7 => UserOperation::SetEnabled(detail % 4 > 0),
        _ => UserOperation::MarkRead(Vec::new(), now),
    }
}

/// `parts_users` is the planted fault: a crash can fall between two records of one user.
fn run(events: &[Event], parts_users: bool) -> Result<(), TestCaseError> {
    let mut bench = Bench::new();
    let mut given = [0; 3];
    let mut seen = BTreeMap::new();
    for (number, &event @ (kind, user, detail, dies)) in events.iter().enumerate() {
        let key = number.to_string();
        let request = match kind {
            9 => Request::Scan {
                app: (APP, "a".into()),
                from: String::new(),
                scan: Scan::Broadcast(draft(ONCE, Some("x"), &key, bench.now + 2)),
            },
            10 => Request::BeginAttempts(AttemptOptions {
                channel: "c".into(),
                count: 2,
                lease_ms: 3,
                retries: 1,
                is_at_most_once: detail % 2 == 0,
                ticket: 1,
            }),
            _ => Request::User {
                app: APP,
                key: user_key("a", USERS[user]),
                request_id: (1 << 32) + number as u64,
                operation: ask_of(event, &key, bench.now),
            },
        };

        if dies {
            let start = bench.log.len();
            let _ = bench.take(request.clone());
            bench.pass(1);
            let is_border = |at: &usize| {
                parts_users
                    || *at == start
                    || bench.log.get(*at).is_none_or(|it| {
                        user_of_record(&it.0) != user_of_record(&bench.log[at - 1].0)
                    })
            };

            let borders = Vec::from_iter((start..=bench.log.len()).filter(is_border));
            bench
                .log
                .truncate(borders[usize::from(detail) % borders.len()]);
            if detail % 3 == 0 {
                bench.log = bench.compacted();
            }
            bench.restart();
        }

        given[user] += usize::from(matches!(bench.take(request), Ok(Reply::Accepted(_))));
        bench.pass(i64::from(detail % 3));
        for (user, given) in USERS.into_iter().zip(given) {
            let messages = bench.export(user).2;
            let paid = messages
                .values()
                .filter(|it| !matches!(it.state, State::Unsent(..)))
                .count();
            prop_assert_eq!(
                bench.credits(user) as usize + paid,
                given,
                "credits of {}",
                user
            );

            let mut positions = BTreeSet::new();
            for (id, message) in messages {
                let outcome = match message.state {
                    State::Waiting => None,
                    State::Sent { position, .. } => Some(Some(position)),
                    State::Unsent(..) => Some(None),
                };
                prop_assert!(
                    outcome.flatten().is_none_or(|it| positions.insert(it)),
                    "two notices have one position"
                );
                prop_assert!(
                    seen.insert(id, outcome)
                        .flatten()
                        .is_none_or(|it| Some(it) == outcome),
                    "a message has ended twice"
                );
            }
        }
    }

    let indexes = |it: &Ledger| {
        let queues = Vec::from_iter(it.delivery_queues.values().flatten().cloned());
        (
            it.timers.clone(),
            it.users_by_consent.clone(),
            queues,
            it.stats_by_app.clone(),
            it.total_stats,
        )
    };
    let kept = indexes(&bench.ledger);
    bench.restart();
    prop_assert_eq!(
        kept,
        indexes(&bench.ledger),
        "a replay builds other indexes"
    );
    Ok(())
}

fn holds(parts_users: bool) -> Result<(), String> {
    let config = Config {
        cases: 200,
        rng_seed: RngSeed::Fixed(37),
        failure_persistence: None,
        max_shrink_iters: 200,
        ..Config::default()
    };
    let events = prop::collection::vec(
        (
            0..11_u8,
            0..USERS.len(),
            any::<u8>(),
            prop::bool::weighted(0.3),
        ),
        1..60,
    );
    TestRunner::new(config)
        .run(&events, |it| run(&it, parts_users))
        .map_err(|it| it.to_string())
}

#[test]
fn no_credit_is_lost_or_spent_twice_and_no_message_ends_twice() {
    assert_eq!(holds(false), Ok(()));
}

#[test]
fn the_rules_notice_a_batch_that_ends_within_a_user() {
    assert!(holds(true).is_err_and(|it| it.contains("credits of")));
}
