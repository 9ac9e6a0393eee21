//! Results, panics and cancellation pass through the boxes.

use tokio::sync::oneshot;

use super::*;

#[tokio::test]
async fn blocking_work_gives_its_result_or_its_panic() {
    assert_eq!(blocking(|| "done").await.unwrap(), "done");
    assert!(
        blocking(|| -> u8 { panic!("planted") })
            .await
            .unwrap_err()
            .is_panic()
    );
}

#[tokio::test]
async fn blocking_work_runs_without_being_awaited() {
    let (tell, told) = oneshot::channel();
    drop(blocking(|| tell.send(7)));
    assert_eq!(told.await, Ok(7));
}

#[tokio::test]
async fn a_set_gives_each_result_once() {
    let mut set: JoinSet<u8> = [1, 2, 4].into_iter().map(std::future::ready).collect();
    let first = set.join_next().await.unwrap().unwrap();

    assert_eq!(set.len(), 2);
    assert_eq!(first + set.join_all().await.iter().sum::<u8>(), 7);
}

#[tokio::test]
async fn dropping_a_set_aborts_its_tasks() {
    let (held, released) = oneshot::channel::<()>();
    let mut set = JoinSet::new();
    set.spawn(async {
        let _held = held;
        std::future::pending::<()>().await;
    });

    drop(set);
    assert!(released.await.is_err());
}
