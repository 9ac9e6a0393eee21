//! Plays rounds against a broker that checks sequence numbers and refuses some rows.

use client::Partition;

use super::*;

fn topics(partitions: i32) -> HashMap<&'static str, TopicLookup> {
    let partition = |id| Partition {
        id,
        leader: None,
        leader_epoch: None,
        replicas: vec![],
        isr: vec![],
        offline: vec![],
    };
    let partitions = (0..partitions).map(partition).collect();
    let topic = Topic {
        name: "t".into(),
        id: None,
        is_internal: false,
        partitions,
    };
    HashMap::from([
        ("t", Ok(Arc::new(topic))),
        (
            "gone",
            Err(HoldReason::TopicMissing("no such topic".to_owned())),
        ),
    ])
}

fn row(number: i64, key: &str, bytes: i64) -> QueuedRow {
    QueuedRow {
        row_number: number,
        topic: "t".to_owned(),
        key: Some(key.into()),
        bytes,
        ..QueuedRow::default()
    }
}

const PRODUCER: (ProducerId, ProducerEpoch) = (ProducerId(7), ProducerEpoch(0));

#[test]
fn a_refused_row_holds_up_only_its_key_and_every_key_keeps_its_order() {
    for (partitions, blames) in [(1, false), (3, false), (3, true)] {
        let mut queue: Vec<QueuedRow> = (0..2_000)
            .map(|it| row(it, &(it % 50).to_string(), 100))
            .collect();
        let is_bad = |number: &i64| [333, 1_201].contains(number);

        let mut planner = BatchPlanner::default();
        let mut rounds = 0;
        let mut logs = HashMap::<i32, Vec<i64>>::new();
        let mut held = Vec::new();
        while !queue.is_empty() {
            let (batches, mut verdicts) = planner.plan(PRODUCER, &queue, &topics(partitions));
            for batch in &batches {
                let log = logs.entry(batch.partition).or_default();
                assert_eq!(usize::try_from(batch.sequence), Ok(log.len()));
                let outcome = match batch.rows.iter().position(is_bad) {
                    Some(index) => {
                        let blamed = Vec::from_iter(blames.then(|| (index, "bad".to_owned())));
                        SendOutcome::RecordsRejected {
                            reason: "bad".to_owned(),
                            record_errors: blamed,
                        }
                    }
                    None => {
                        log.extend(&batch.rows);
                        SendOutcome::Stored
                    }
                };
                planner.record_outcome(batch, outcome, Attempt::First, &mut verdicts);
            }

            held.extend(verdicts.rows_on_hold);
            queue.retain(|it| {
                !verdicts.published_rows.contains(&it.row_number)
                    && held.iter().all(|held| held.0 != it.row_number)
            });
            for it in &mut queue {
                it.is_blocked = held
                    .iter()
                    .any(|held| held.0 < it.row_number && held.0 % 50 == it.row_number % 50);
            }
            rounds += 1;
        }

        let mut refused: Vec<i64> = held
            .iter()
            .filter(|it| it.1.is_some())
            .map(|it| it.0)
            .collect();
        refused.sort_unstable();
        assert_eq!(refused, [333, 1_201]);
        assert!(
            logs.values().all(|it| it.is_sorted()) && rounds < 70,
            "{rounds} rounds"
        );

        let mut stored: Vec<i64> = logs.into_values().flatten().collect();
        stored.sort_unstable();
        let is_free = |it: &i64| refused.iter().all(|bad| it < bad || it % 50 != bad % 50);
        assert_eq!(stored, Vec::from_iter((0..2_000).filter(is_free)));
    }
}

#[test]
fn a_small_row_does_not_overtake_one_that_does_not_fit() {
    let rows = [
        row(1, "a", 100),
        row(2, "a", ROUND_BYTES_MAX),
        row(3, "a", 100),
    ];
    let plan = |rows| {
        BatchPlanner::default()
            .plan(PRODUCER, rows, &topics(1))
            .0
            .remove(0)
            .rows
    };
    assert_eq!((plan(&rows), plan(&rows[1..])), (vec![1], vec![2]));
}

#[test]
fn rows_that_cannot_be_sent_are_held_with_their_followers() {
    let gone = QueuedRow {
        topic: "gone".to_owned(),
        ..row(3, "b", 1)
    };
    let rows = [
        row(1, "a", ROW_BYTES_MAX + 1),
        row(2, "a", 1),
        gone,
        row(4, "b", 1),
    ];
    let (batches, verdicts) = BatchPlanner::default().plan(PRODUCER, &rows, &topics(1));
    let reasons: Vec<_> = verdicts
        .rows_on_hold
        .iter()
        .map(|it| (it.0, it.1.as_ref().map(ToString::to_string)))
        .collect();
    assert_eq!(
        reasons,
        [
            (1, Some("the row has more than 30 MiB".to_owned())),
            (2, None),
            (3, Some(format!("no such topic; {AUTO_RETRY_SUFFIX}")))
        ]
    );
    assert_eq!(batches[0].rows, [4]);
}

#[test]
fn a_sequence_number_that_may_be_used_is_never_given_to_other_rows() {
    let refused = || SendOutcome::AllRejected(HoldReason::TopicRejects("denied".to_owned()));
    for (outcome, attempt, is_kept) in [
        (refused(), Attempt::First, true),
        (refused(), Attempt::Resend, false),
        (SendOutcome::StaleProducer, Attempt::First, false),
    ] {
        let mut planner = BatchPlanner::default();
        let (batches, mut verdicts) = planner.plan(PRODUCER, &[row(1, "a", 1)], &topics(1));
        planner.record_outcome(&batches[0], outcome, attempt, &mut verdicts);
        assert_eq!(planner.producer().is_some(), is_kept);
    }
}

#[test]
fn the_stored_form_of_a_round_stays_readable() {
    let text = r#"{"topic":"t","topic_id":null,"partition":0,"producer":7,"epoch":0,"sequence":0,"rows":[1],"newest":{"secs":0,"nanos":0}}"#;
    let (batches, _) = BatchPlanner::default().plan(PRODUCER, &[row(1, "a", 1)], &topics(1));
    assert_eq!(
        serde_json::from_str::<PlannedBatch>(text).unwrap(),
        batches[0]
    );
}

#[test]
fn a_log_that_has_lost_its_end_does_not_have_a_later_batch() {
    let batch = BatchPlanner::default()
        .plan(PRODUCER, &[row(1, "a", 1)], &topics(1))
        .0
        .remove(0);
    let cases = [
        (100, 79, false),
        (100, 99, false),
        (100, 100, true),
        (0, i32::MAX, false),
        (i32::MAX, 3, true),
    ];
    for (sequence, last, expected) in cases {
        assert_eq!(
            PlannedBatch {
                sequence,
                ..batch.clone()
            }
            .is_covered_by_sequence(last),
            expected,
            "{sequence} {last}"
        );
    }
}
