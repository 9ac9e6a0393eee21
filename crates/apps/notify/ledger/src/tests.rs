//! A ledger over a log in memory: scenarios here, and random schedules with crashes in `schedules`.

mod schedules;

use std::collections::BTreeMap;

use templates::{CatalogRequest, ConsentKind, Definition, Secret, TemplateCatalog};

use super::*;
use crate::limits::{CHANGES_PER_MINUTE_MAX, DAY_MS, HISTORY_MAX, MESSAGES_MAX, STEP_MAX};

const APP: u32 = 1;
const ONCE: u32 = 2;
const LONG: u32 = 3;
const RETENTION_MS: i64 = 30 * DAY_MS;

type Record = (Vec<u8>, Option<Vec<u8>>);

struct Bench {
    ledger: Ledger,
    catalog: TemplateCatalog,
    log: Vec<Record>,
    now: i64,
    bytes_max: usize,
    number: u64,
}

fn draft(template: u32, item: Option<&str>, key: &str, due: i64) -> NewMessage {
    let message = Message {
        template,
        version: 1,
        item: item.map(str::to_owned),
        fingerprint: [0; 8],
        created: 0,
        due,
        expires: due + DAY_MS,
        uses_item_consent: false,
        page: None,
        values: vec!["v".into()],
        state: State::Waiting,
        deliveries: vec![Delivery::pending("c".into())],
    };
    NewMessage {
        idempotency_key: key.into(),
        message,
    }
}

fn answer(template: u32, item: Option<&str>, (accepts, are_kept): (bool, bool)) -> UserOperation {
    UserOperation::RecordAnswers(Answers {
        templates: vec![(template, accepts)],
        item: item.map(str::to_owned),
        are_saved: are_kept,
        origin: Origin::User,
    })
}

impl Bench {
    fn new() -> Bench {
        let ledger = Ledger::new(RETENTION_MS, 0);
        let mut bench = Bench {
            ledger,
            catalog: TemplateCatalog::default(),
            log: Vec::new(),
            now: 1,
            bytes_max: usize::MAX,
            number: 0,
        };
        bench.put("once", Definition::default());
        bench.put(
            "long",
            Definition {
                kind: ConsentKind::LongTerm,
                ..Definition::default()
            },
        );
        bench
    }

    fn put(&mut self, name: &str, definition: Definition) {
        self.requested(&CatalogRequest::Put(
            "a".into(),
            name.into(),
            definition,
            Secret([0; 32]),
        ));
    }

    fn requested(&mut self, requested: &CatalogRequest) {
        self.catalog
            .changes_for(requested)
            .unwrap()
            .iter()
            .for_each(|it| self.catalog.apply(it));
    }

    fn take(&mut self, request: Request) -> Result<Reply, LedgerError> {
        let may_write = request.may_write();
        let mut turn = StepContext::new(self.now, &self.catalog, self.bytes_max);
        let outcome = self.ledger.handle(&mut turn, request);
        assert!(may_write || turn.records.is_empty());
        self.log.extend(turn.records);
        outcome
    }

    fn ask(&mut self, user: &str, ask: UserOperation) -> Result<Reply, LedgerError> {
        self.number += 1;
        self.take(Request::User {
            app: APP,
            key: user_key("a", user),
            request_id: self.number,
            operation: ask,
        })
    }

    fn accept(&mut self, user: &str, template: u32, item: Option<&str>) {
        self.ask(user, answer(template, item, (true, false)))
            .unwrap();
    }

    fn send(&mut self, draft: NewMessage) -> Result<MessageId, LedgerError> {
        self.ask("u", UserOperation::Send(draft))
            .map(|reply| match reply {
                Reply::Message(id, ..) => id,
                other => panic!("{other:?}"),
            })
    }

    fn pass(&mut self, ms: i64) {
        self.now += ms;
        let mut turn = StepContext::new(self.now, &self.catalog, self.bytes_max);
        self.ledger.tick(&mut turn);
        self.log.extend(turn.records);
    }

    fn export(
        &mut self,
        user: &str,
    ) -> (UserProfile, Vec<HistoryEntry>, BTreeMap<MessageId, Message>) {
        match self
            .ask(user, UserOperation::Read(ReadSelection::All))
            .unwrap()
        {
            Reply::User {
                profile: head,
                history,
                messages,
                ..
            } => (
                *head.unwrap_or_default(),
                history,
                messages.into_iter().collect(),
            ),
            other => panic!("{other:?}"),
        }
    }

    fn message(&mut self, id: MessageId) -> Message {
        self.export("u").2.remove(&id).unwrap()
    }

    fn credits(&mut self, user: &str) -> u32 {
        self.export(user)
            .0
            .consents
            .iter()
            .filter_map(|it| it.credits)
            .sum()
    }

    fn attempts(&mut self, is_once: bool) -> Vec<DeliveryAttempt> {
        match self
            .take(Request::BeginAttempts(AttemptOptions {
                channel: "c".into(),
                count: 8,
                lease_ms: 100,
                retries: 1,
                is_at_most_once: is_once,
                ticket: self.now.cast_unsigned(),
            }))
            .unwrap()
        {
            Reply::Attempts(parcels) => parcels,
            other => panic!("{other:?}"),
        }
    }

    fn report(&mut self, id: MessageId, ticket: u64, verdict: Verdict) -> DeliveryProgress {
        self.ask(
            "u",
            UserOperation::Report(AttemptReport {
                id,
                channel: "c".into(),
                ticket,
                verdict,
                result: "r".into(),
            }),
        )
        .unwrap();
        self.message(id).deliveries[0].progress
    }

    fn scan(&mut self, scan: &Scan) -> (MessageCounts, usize) {
        let mut all = MessageCounts::default();
        let mut next = Some(String::new());
        let mut steps = 0;
        while let Some(from) = next {
            let Ok(Reply::Counts(counts, rest)) = self.take(Request::Scan {
                app: (APP, "a".into()),
                from,
                scan: scan.clone(),
            }) else {
                panic!()
            };
            all += counts;
            next = rest;
            steps += 1;
        }
        (all, steps)
    }

    /// What compaction leaves of the log.
    fn compacted(&self) -> Vec<Record> {
        let last: BTreeMap<_, _> = self
            .log
            .iter()
            .enumerate()
            .map(|(at, it)| (&it.0, at))
            .collect();
        self.log
            .iter()
            .enumerate()
            .filter(|(at, it)| last[&it.0] == *at && it.1.is_some())
            .map(|it| it.1.clone())
            .collect()
    }

    fn restart(&mut self) {
        self.ledger = Ledger::new(RETENTION_MS, self.number);
        assert!(
            self.log
                .iter()
                .all(|(key, value)| self.ledger.replay(key, value.as_deref()))
        );
        self.ledger.finish_replay();
    }
}

#[test]
fn two_consents_pay_for_two_messages_and_a_cancelled_one_returns_its_credit() {
    let mut bench = Bench::new();
    assert_eq!(
        bench.send(draft(ONCE, None, "0", 9)),
        Err(LedgerError::NoConsent)
    );
    assert!(bench.log.is_empty(), "a refusal must not create its user");

    (0..2).for_each(|_| bench.accept("u", ONCE, None));
    let [first, second] = ["1", "2"].map(|key| bench.send(draft(ONCE, Some(key), key, 9)).unwrap());
    assert_eq!(
        bench.send(draft(ONCE, None, "3", 9)),
        Err(LedgerError::NoConsent)
    );
    assert_eq!(bench.send(draft(ONCE, Some("1"), "1", 9)), Ok(first));

    let mut other = draft(ONCE, None, "1", 9);
    other.message.fingerprint = [1; 8];
    assert_eq!(bench.send(other), Err(LedgerError::IdempotencyKeyReused));

    let cancel = |item: &str| {
        UserOperation::Cancel(Cancellation {
            template: ONCE,
            item: Some(item.into()),
        })
    };
    bench.ask("u", cancel("1")).unwrap();
    bench.pass(10);
    assert!(matches!(
        [first, second].map(|it| bench.message(it).state),
        [State::Unsent(..), State::Sent { .. }]
    ));
    assert_eq!(
        bench.ask("u", cancel("2")).unwrap_err(),
        LedgerError::TooLate
    );
    assert_eq!(bench.credits("u"), 1);
}

#[test]
fn a_consent_to_an_item_pays_only_for_that_item_and_a_withdrawal_refunds_no_credit_of_its_own() {
    let mut bench = Bench::new();
    bench.accept("u", ONCE, Some("x"));
    assert_eq!(
        bench.send(draft(ONCE, Some("y"), "0", 9)),
        Err(LedgerError::NoConsent)
    );

    bench.accept("u", ONCE, None);
    let ids = ["1", "2"].map(|key| bench.send(draft(ONCE, Some("x"), key, 9)).unwrap());
    bench
        .ask(
            "u",
            UserOperation::Withdraw(ONCE, Some("x".into()), Origin::User),
        )
        .unwrap();
    bench.pass(10);
    assert!(ids.iter().all(|it| matches!(
        bench.message(*it).state,
        State::Unsent(_, UnsentReason::Withdrawn(_))
    )));
    assert_eq!(
        Vec::from_iter(
            bench
                .export("u")
                .0
                .consents
                .into_iter()
                .map(|it| (it.item, it.credits))
        ),
        [(None, Some(1))]
    );
}

#[test]
fn a_kept_rejection_binds_until_the_user_keeps_another_answer() {
    let mut bench = Bench::new();
    bench.accept("u", ONCE, Some("x"));
    for (given, is_accepted, credits) in [
        ((false, false), false, 1),
        ((false, true), false, 0),
        ((true, false), false, 0),
        ((true, true), true, 1),
    ] {
        let Ok(Reply::Accepted(results)) = bench.ask("u", answer(ONCE, None, given)) else {
            panic!()
        };
        assert_eq!(
            (results[0], bench.credits("u")),
            (is_accepted, credits),
            "{given:?}"
        );
    }
}

#[test]
fn consent_is_checked_again_when_a_message_falls_due() {
    type Obstacle = fn(&mut Bench);
    let cases: [(Obstacle, UnsentReason); 3] = [
        (
            |it| drop(it.ask("u", UserOperation::SetEnabled(false))),
            UnsentReason::SwitchedOff,
        ),
        (
            |it| {
                it.put(
                    "once",
                    Definition {
                        banned: Some(true),
                        ..Definition::default()
                    },
                );
            },
            UnsentReason::Banned,
        ),
        (|it| it.now += 2 * DAY_MS, UnsentReason::Expired),
    ];
    for (obstacle, ending) in cases {
        let mut bench = Bench::new();
        bench.accept("u", ONCE, None);
        let id = bench.send(draft(ONCE, None, "1", 9)).unwrap();
        obstacle(&mut bench);
        bench.pass(10);
        assert_eq!(
            (bench.message(id).state, bench.credits("u")),
            (State::Unsent(bench.now, ending), 1)
        );
        assert!(bench.attempts(false).is_empty());
    }
}

#[test]
fn a_lost_attempt_is_repeated_unless_that_could_do_harm() {
    for is_once in [false, true] {
        let mut bench = Bench::new();
        bench.accept("u", LONG, None);
        let id = bench.send(draft(LONG, None, "1", 0)).unwrap();
        assert_eq!(bench.attempts(is_once).len(), 1);

        bench.restart();
        assert!(
            bench.attempts(is_once).is_empty(),
            "the attempt may still run"
        );
        bench.pass(100);
        assert_eq!(bench.attempts(is_once).len(), usize::from(!is_once));

        let late = bench.report(id, 1, Verdict::Delivered);
        assert_eq!(
            late,
            if is_once {
                DeliveryProgress::Delivered
            } else {
                DeliveryProgress::Trying {
                    until: 201,
                    is_at_most_once: is_once,
                }
            }
        );
    }
}

#[test]
fn an_attempt_that_was_not_made_begins_again_and_only_its_own_report_says_so() {
    for is_late in [false, true] {
        let mut bench = Bench::new();
        bench.accept("u", LONG, None);
        let id = bench.send(draft(LONG, None, "1", 0)).unwrap();
        bench.attempts(true);
        if is_late {
            bench.pass(100);
            assert!(bench.attempts(true).is_empty());
        }

        assert!(
            !matches!(
                bench.report(id, 7, Verdict::Untried),
                DeliveryProgress::Waiting(_)
            ),
            "another leader's attempt"
        );
        assert_eq!(
            bench.report(id, 1, Verdict::Untried),
            DeliveryProgress::Waiting(bench.now)
        );

        bench.pass(1);
        let delivery = bench.attempts(true).remove(0).message.deliveries.remove(0);
        assert_eq!((delivery.attempts, delivery.failures), (1, 0));
        assert_eq!(
            bench.report(id, 1, Verdict::Untried),
            delivery.progress,
            "a repeated report"
        );
    }
}

#[test]
fn a_user_gets_one_attempt_at_a_time_where_the_channel_asks_for_that() {
    let mut bench = Bench::new();
    ["u", "v"]
        .iter()
        .for_each(|it| bench.accept(it, LONG, None));
    ["1", "2"]
        .iter()
        .for_each(|key| _ = bench.scan(&Scan::Broadcast(draft(LONG, None, key, 0))));
    let parcels = bench.attempts(true);
    assert_eq!(
        Vec::from_iter(parcels.iter().map(|it| &*it.key)),
        ["a/u", "a/v"]
    );
    assert_eq!(
        bench.report(parcels[0].id, 1, Verdict::NoConsent),
        DeliveryProgress::Failed
    );
    assert!(bench.export("u").0.consents.is_empty());
    assert_eq!(
        bench.attempts(true).len(),
        1,
        "the other message is paid for"
    );

    bench
        .ask("u", UserOperation::Withdraw(LONG, None, Origin::Mail))
        .unwrap();
    assert_eq!(
        bench
            .ask("u", UserOperation::Resend(parcels[0].id, "c".into()))
            .unwrap_err(),
        LedgerError::NoConsent
    );
}

#[test]
fn retries_end_with_the_message_and_a_person_can_resend_it() {
    let mut bench = Bench::new();
    bench.accept("u", LONG, None);
    let id = bench.send(draft(LONG, None, "1", 0)).unwrap();
    bench.attempts(false);
    assert_eq!(
        [0, 1].map(|_| bench.report(id, 1, Verdict::Retry(2 * DAY_MS))),
        [DeliveryProgress::Waiting(2 * DAY_MS + 1); 2]
    );
    assert_eq!(
        bench
            .ask("u", UserOperation::Resend(id, "c".into()))
            .unwrap_err(),
        LedgerError::NoFailedDelivery
    );

    bench.pass(DAY_MS);
    assert_eq!(
        (
            bench.message(id).deliveries[0].progress,
            bench.ledger.total_stats().failed_deliveries
        ),
        (DeliveryProgress::Expired, 1)
    );

    bench
        .ask("u", UserOperation::Resend(id, "c".into()))
        .unwrap();
    assert_eq!(bench.attempts(false)[0].message.deliveries[0].attempts, 2);
}

#[test]
fn a_broadcast_takes_several_steps_and_its_repetition_reaches_only_newcomers() {
    let mut bench = Bench::new();
    let count = 2 * STEP_MAX as u64 + 1;
    (0..count).for_each(|it| bench.accept(&it.to_string(), LONG, Some("x")));
    bench.accept("other", LONG, None);

    let broadcast = Scan::Broadcast(draft(LONG, Some("x"), "1", 9));
    assert_eq!(
        bench.scan(&broadcast),
        (
            MessageCounts {
                applied: count,
                ..MessageCounts::default()
            },
            3
        )
    );
    bench.accept("new", LONG, Some("x"));
    assert_eq!(
        bench.scan(&broadcast).0,
        MessageCounts {
            applied: 1,
            already_sent: count,
            rejected: 0
        }
    );
    assert_eq!(
        bench
            .scan(&Scan::Cancel(
                Cancellation {
                    template: LONG,
                    item: None
                },
                7
            ))
            .0
            .applied,
        count + 1
    );
    assert_eq!(bench.ledger.total_stats().waiting, 0);
}

#[test]
fn limits_refuse_what_grows_and_nothing_that_protects_a_user() {
    let mut bench = Bench::new();
    bench.accept("u", LONG, None);
    let send = |bench: &mut Bench, key: usize| {
        bench.send(NewMessage {
            message: Message {
                deliveries: Vec::new(),
                ..draft(LONG, None, "", bench.now).message
            },
            idempotency_key: key.to_string().into(),
        })
    };

    (0..MESSAGES_MAX).for_each(|key| _ = send(&mut bench, key).unwrap());
    assert_eq!(
        send(&mut bench, MESSAGES_MAX),
        Err(LedgerError::TooManyMessages)
    );
    bench.pass(DAY_MS);
    assert!(send(&mut bench, MESSAGES_MAX).is_ok());

    bench.bytes_max = 1;
    assert_eq!(
        send(&mut bench, MESSAGES_MAX + 1),
        Err(LedgerError::MemoryFull)
    );
    assert_eq!(
        bench
            .ask("v", answer(LONG, None, (false, false)))
            .unwrap_err(),
        LedgerError::MemoryFull
    );

    for ask in [
        answer(LONG, None, (false, true)),
        UserOperation::SetEnabled(false),
        UserOperation::Erase,
    ] {
        bench.ask("u", ask).unwrap();
    }
    assert_eq!(
        (bench.compacted(), bench.ledger.total_stats()),
        (Vec::new(), NotifyStats::default())
    );
}

#[test]
fn one_application_leaves_memory_for_others() {
    let mut bench = Bench::new();
    bench.requested(&CatalogRequest::Put(
        "b".into(),
        "once".into(),
        Definition::default(),
        Secret([0; 32]),
    ));
    let taken = ["a", "b"].map(|name| {
        let app = bench.catalog.app(name).unwrap().id;
        let is_taken = |user: &u64| {
            let mut turn = StepContext::new(1, &bench.catalog, 1_000_000);
            turn.has_authentication = true;
            let key = user_key(name, &user.to_string());
            let ask = UserOperation::SetContact(Some("u@a.test".into()), None);
            bench
                .ledger
                .handle(
                    &mut turn,
                    Request::User {
                        app,
                        key,
                        request_id: *user,
                        operation: ask,
                    },
                )
                .is_ok()
        };
        (1..100_000).take_while(is_taken).count()
    });
    assert!(taken[1] > taken[0] / 12, "{taken:?}");
}

#[test]
fn a_deleted_application_leaves_nothing_to_its_successor_or_in_the_log() {
    let mut bench = Bench::new();
    for user in ["u", "v"] {
        bench.accept(user, LONG, None);
        bench
            .ask(
                user,
                UserOperation::SetContact(Some("u@a.test".into()), None),
            )
            .unwrap();
    }

    bench.send(draft(LONG, None, "1", 0)).unwrap();
    bench.requested(&CatalogRequest::DeleteApp("a".into()));
    bench.put("once", Definition::default());
    assert_eq!(
        bench.ask("u", UserOperation::Erase).unwrap_err(),
        LedgerError::Deleted
    );

    let mut read = |app| {
        bench.take(Request::User {
            app,
            key: user_key("a", "u"),
            request_id: 0,
            operation: UserOperation::Read(ReadSelection::All),
        })
    };

    assert!(
        matches!(read(4), Ok(Reply::User { profile: None, messages, .. }) if messages.is_empty())
    );
    assert_eq!(read(6).unwrap_err(), LedgerError::StaleMetadata);
    assert!(bench.attempts(false).is_empty());

    bench.pass(1);
    assert_eq!(
        (bench.compacted(), bench.ledger.total_stats()),
        (Vec::new(), NotifyStats::default())
    );
}

#[test]
fn a_hasty_user_writes_nothing_more_but_can_still_say_no() {
    let mut bench = Bench::new();
    bench.accept("u", LONG, None);
    (1..CHANGES_PER_MINUTE_MAX).for_each(|_| bench.accept("u", ONCE, None));
    let written = bench.log.len();
    assert_eq!(
        bench
            .ask("u", answer(ONCE, None, (true, false)))
            .unwrap_err(),
        LedgerError::RateLimited
    );

    bench.ask("u", answer(ONCE, None, (false, false))).unwrap();
    assert_eq!(bench.log.len(), written);
    let mixed = Answers {
        templates: vec![(LONG, true), (ONCE, false)],
        item: None,
        are_saved: true,
        origin: Origin::User,
    };

    assert_eq!(
        bench
            .ask("u", UserOperation::RecordAnswers(mixed))
            .unwrap_err(),
        LedgerError::RateLimited
    );
    assert_eq!(bench.credits("u"), 0);
    bench.ask("u", UserOperation::SetEnabled(false)).unwrap();
    assert_eq!(
        bench.ask("u", UserOperation::SetEnabled(true)).unwrap_err(),
        LedgerError::RateLimited
    );
}

#[test]
fn the_history_keeps_the_proof_of_a_consent_that_stands() {
    let mut bench = Bench::new();
    bench.accept("u", LONG, None);
    for _ in 0..2 * HISTORY_MAX {
        bench.pass(1_000);
        bench.accept("u", ONCE, None);
    }
    let history = bench.export("u").1;
    assert_eq!(
        (history.len(), history[0].template.as_deref()),
        (HISTORY_MAX, Some("long"))
    );
}

#[test]
fn the_consent_without_an_item_can_end_alone() {
    for ask in [
        UserOperation::Withdraw(LONG, Some(String::new()), Origin::User),
        answer(LONG, None, (false, false)),
    ] {
        let mut bench = Bench::new();
        bench.ask("u", answer(LONG, None, (true, true))).unwrap();
        bench.accept("u", LONG, Some("x"));
        let ids = ["x", "y"].map(|it| bench.send(draft(LONG, Some(it), it, 9)).unwrap());
        bench.ask("u", ask).unwrap();
        assert!(matches!(
            ids.map(|it| bench.message(it).state),
            [State::Waiting, State::Unsent(..)]
        ));

        let head = bench.export("u").0;
        assert_eq!((head.consents.len(), head.saved_answers), (1, Vec::new()));
    }
}

#[test]
fn a_used_key_with_other_content_is_refused_in_answers_and_broadcasts() {
    let mut bench = Bench::new();
    let mut ask = |given| {
        bench
            .take(Request::User {
                app: APP,
                key: user_key("a", "u"),
                request_id: 99,
                operation: answer(LONG, None, given),
            })
            .err()
    };

    assert_eq!(
        [(true, false), (true, false), (true, true), (false, false)].map(&mut ask),
        [
            None,
            None,
            Some(LedgerError::IdempotencyKeyReused),
            Some(LedgerError::IdempotencyKeyReused)
        ]
    );

    let mut other = draft(LONG, None, "1", 9);
    bench.scan(&Scan::Broadcast(other.clone()));
    other.message.fingerprint = [1; 8];
    let request = Request::Scan {
        app: (APP, "a".into()),
        from: String::new(),
        scan: Scan::Broadcast(other),
    };
    assert_eq!(
        bench.take(request).unwrap_err(),
        LedgerError::IdempotencyKeyReused
    );
}

#[test]
fn messages_outlast_the_end_of_a_dispute_about_the_time() {
    let mut bench = Bench::new();
    let doubt_ms = RETENTION_MS + DAY_MS;
    bench.accept("u", LONG, None);
    for (number, due) in [(100, 0), (101, 1_000)] {
        let mut turn = StepContext {
            clock_skew_ms: doubt_ms,
            ..StepContext::new(bench.now, &bench.catalog, usize::MAX)
        };
        let ask = UserOperation::Send(draft(LONG, None, &due.to_string(), due));
        let request = Request::User {
            app: APP,
            key: user_key("a", "u"),
            request_id: number,
            operation: ask,
        };
        bench.ledger.handle(&mut turn, request).unwrap();
    }

    bench.pass(doubt_ms);
    let states = Vec::from_iter(bench.export("u").2.into_values().map(|it| it.state));
    assert!(
        matches!(states[..], [State::Sent { .. }, State::Sent { .. }]),
        "{states:?}"
    );
}

#[test]
fn the_encoding_is_pinned() {
    let mut bench = Bench::new();
    bench.accept("u", ONCE, Some("x"));
    bench.send(draft(ONCE, Some("x"), "1", 0)).unwrap();
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect::<String>()
    };
    let records = Vec::from_iter(
        bench
            .log
            .iter()
            .map(|(key, value)| format!("{} {}", hex(key), hex(value.as_ref().unwrap()))),
    );

    assert_eq!(
        records,
        [
            "02612f75 010102010001046f6e63650101780000",
            "01612f75 0101000000010201017801010200",
            "0350b8cd1562a6adee700ae43d612f75 0102010101780000000000000000000080f0b252010001017601020000010163010200000000",
            "01612f75 01010000000000"
        ]
    );
}
