//! Submitted operations, their effects, and who sees them.

use super::*;
use crate::quorum::types::Batch;
use crate::{ControllerError, Delta};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_arrive_complete_and_in_order() {
    let test_dir = TestDir::new("watch");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let mut watch = quorum.watch();
    let submissions: Vec<_> = (0..50)
        .map(|number| {
            let quorum = quorum.clone();
            tokio::spawn(async move { quorum.submit(create(&format!("t{number}"), 1)).await })
        })
        .collect();
    for submission in submissions {
        submission.await.unwrap().unwrap();
    }
    let end = quorum.image();
    quorum.shutdown().await;

    let mut image = watch.image().clone();
    let mut created = 0;
    while let Some(change) = watch.next().await {
        assert_eq!(
            change.image.version(),
            image.version() + 1,
            "a change is missing"
        );
        assert_eq!(*change.delta, Delta::between(&image, &change.image));
        created += change.delta.topics_created.len();
        image = change.image;
    }
    assert_eq!(created, 50);
    assert_eq!(image, end);
    assert!(
        end.version() < 50,
        "no operations shared an entry: {}",
        end.version()
    );
}

#[tokio::test]
async fn observers_run_before_submit_returns() {
    struct Seen(Mutex<Vec<String>>);
    impl Observer for Seen {
        fn changed(&self, change: &Change) {
            let names = change
                .delta
                .topics_created
                .iter()
                .map(|topic| topic.name.to_string());
            self.0.lock().extend(names);
        }
    }

    let test_dir = TestDir::new("observer");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let seen = Arc::new(Seen(Mutex::default()));
    assert_eq!(
        quorum.observe(seen.clone()).version(),
        quorum.image().version()
    );

    for name in ["a", "b", "c"] {
        create_topic(&quorum, name).await;
        assert_eq!(seen.0.lock().last().map(String::as_str), Some(name));
    }
    quorum.shutdown().await;
}

#[tokio::test]
async fn refused_items_are_part_of_the_outcome() {
    let test_dir = TestDir::new("refused");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    create_topic(&quorum, "t").await;
    let version = quorum.image().version();
    let again = quorum.submit(create("t", 3)).await.unwrap();
    let refused = ControllerError::TopicExists {
        name: "t".to_owned(),
    };
    assert_eq!(again, Outcome::TopicsCreated(vec![Err(refused)]));
    assert_eq!(quorum.image().version(), version, "a refusal was written");
    quorum.shutdown().await;
}

#[tokio::test]
async fn outdated_records_are_skipped() {
    let test_dir = TestDir::new("outdated");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let mut watch = quorum.watch();
    let image = quorum.image();
    let records = vec![crate::MetadataRecord::Feature {
        name: "f".to_owned(),
        level: 1,
    }];
    let batch = |base| Batch::new(base, Arc::new(records.clone()));
    let late = quorum
        .inner
        .raft
        .client_write(batch(image.version() - 1))
        .await
        .unwrap();
    assert_eq!(late.data, types::Applied::Outdated);
    assert!(quorum.image().features().is_empty());

    let right = quorum
        .inner
        .raft
        .client_write(batch(image.version() + 1))
        .await
        .unwrap();
    assert_eq!(right.data, types::Applied::Replayed);
    assert_eq!(quorum.image().features().len(), 1);
    assert!(watch.next().await.unwrap().delta.is_empty());
    assert!(watch.next().await.unwrap().delta.features_changed);

    let before = content(&quorum);
    quorum.shutdown().await;
    let quorum = test_dir.start().await;
    assert_eq!(
        content(&quorum),
        before,
        "replay after a restart gave a different image"
    );
    quorum.shutdown().await;
}

#[tokio::test]
async fn oversized_operation_is_refused_without_affecting_others() {
    let test_dir = TestDir::new("large");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let value = "x".repeat(crate::limits::CONFIG_VALUE_BYTES_MAX);
    let topics = (0..1_100)
        .map(|number| NewTopic {
            name: format!("t{number}"),
            placement: Placement::Spread {
                partitions: 1,
                replication_factor: 1,
            },
            configs: BTreeMap::from([("k".to_owned(), value.clone())]),
            internal: false,
            has_fixed_replication_factor: false,
        })
        .collect();

    let large = Operation::CreateTopics {
        topics,
        directories: None,
    };
    let (large, small) = tokio::join!(quorum.submit(large), quorum.submit(create("s", 1)));
    assert!(
        matches!(large, Err(QuorumError::TooLarge { .. })),
        "{large:?}"
    );
    assert!(small.is_ok(), "{small:?}");
    assert_eq!(quorum.image().topic_count(), 1);

    quorum.shutdown().await;
    test_dir.start().await.shutdown().await;
}

/// The quorum has no timer that runs while nothing happens.
#[tokio::test]
async fn nothing_is_written_or_published_while_idle() {
    let test_dir = TestDir::new("idle");
    let quorum = test_dir.start().await;
    let mut watch = quorum.watch();
    let before = test_dir.segment(1);
    let change = env::clock::timeout(Duration::from_millis(300), watch.next()).await;
    assert!(change.is_none(), "{change:?}");
    assert_eq!(test_dir.segment(1), before);
    quorum.shutdown().await;
}

#[test]
fn an_entry_is_encoded_once_however_often_it_is_sent() {
    let frame_of = |batch: Batch| {
        crate::files::segment::encode_frame(&[types::Entry {
            log_id: types::log_id(1, crate::NodeId(1), 1),
            payload: openraft::EntryPayload::Normal(batch),
        }])
    };
    let record = crate::MetadataRecord::Feature {
        name: "f".to_owned(),
        level: 1,
    };
    let batch = Batch::new(0, Arc::new(vec![record]));

    // A second encoding would show, because this clone has lost its records.
    let mut retry = batch.clone();
    retry.records = Arc::default();
    assert_eq!(frame_of(batch), frame_of(retry));
}
