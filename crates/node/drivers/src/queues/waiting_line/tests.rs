//! Tests which consumer gets a turn, and when.

use std::future::{pending, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use super::{TURN_MS_MAX, WaitingLine, WaitingLines};

const TURN_TIME_MAX: Duration = Duration::from_millis(TURN_MS_MAX);

/// Consumers that join the line in this order, while a record is available.
fn join(line: &WaitingLine, count: usize) -> Vec<Option<BoxFuture<'_, ()>>> {
    Vec::from_iter((0..count).map(|_| Some(line.wait_for_turn(ready(())).boxed())))
}

/// The consumers whose waits end now.
fn woken(consumers: &mut [Option<BoxFuture<'_, ()>>]) -> Vec<usize> {
    let mut woken = Vec::new();
    for (index, consumer) in consumers.iter_mut().enumerate() {
        let ended = consumer.take_if(|wait| wait.now_or_never().is_some());
        woken.extend(ended.map(|_| index));
    }
    woken
}

#[tokio::test(start_paused = true)]
async fn each_request_wakes_only_the_next_consumer() {
    let line = WaitingLine::default();
    let mut consumers = join(&line, 3);
    for next in 0..3 {
        assert_eq!(woken(&mut consumers), [next]);
        assert_eq!(woken(&mut consumers), [0; 0]);
        line.end_turn();
    }
}

#[tokio::test(start_paused = true)]
async fn an_unused_turn_expires() {
    let line = WaitingLine::default();
    let mut consumers = join(&line, 3);
    assert_eq!(woken(&mut consumers), [0]);

    env::clock::sleep(2 * TURN_TIME_MAX).await;
    assert_eq!(woken(&mut consumers), [1]);
}

#[tokio::test(start_paused = true)]
async fn many_unused_turns_take_no_longer_than_a_few() {
    let line = WaitingLine::default();
    let all_woken = futures_util::future::join_all(join(&line, 1_000).into_iter().flatten());
    let outcome = env::clock::timeout(3 * TURN_TIME_MAX, all_woken).await;
    assert!(outcome.is_some(), "the last consumer still waits");
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_leaves_passes_its_place_on() {
    let line = WaitingLine::default();
    let mut consumers = vec![Some(line.wait_for_turn(pending()).boxed())];
    consumers.extend(join(&line, 2));
    assert_eq!(woken(&mut consumers), [0; 0]);

    consumers[0] = None;
    assert_eq!(woken(&mut consumers), [1]);
}

#[tokio::test(start_paused = true)]
async fn only_consumers_of_the_same_partitions_share_a_line() {
    let lines = WaitingLines::default();
    let [first, reordered, other] = [[0, 1], [1, 0], [0, 2]].map(|set| lines.line_for(&set));
    let mut consumers = Vec::from_iter(
        [&first, &reordered, &other]
            .into_iter()
            .flat_map(|line| join(line, 1)),
    );
    assert_eq!(woken(&mut consumers), [0, 2]);

    lines.remove_empty();
    lines.end_turn(&[1, 0]);
    assert_eq!(woken(&mut consumers), [1]);
}
