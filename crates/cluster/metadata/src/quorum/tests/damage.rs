//! Damaged files. Damage to acknowledged data makes the start fail and leaves the files unchanged.
//! Unacknowledged data is truncated.

use super::*;

#[tokio::test]
async fn unacknowledged_tail_is_truncated() {
    let test_dir = TestDir::new("torn");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let before = content(&quorum);
    let kept = test_dir.segment(1).len();
    // After a power loss, the recorded durable end may be this old.
    let claimed = test_dir.read("durable-end");
    create_topic(&quorum, "t").await;
    let after = content(&quorum);
    quorum.shutdown().await;
    let whole = test_dir.segment(1);

    let steps = (kept..whole.len())
        .step_by(7)
        .chain([kept, whole.len() - 1, whole.len()]);
    for cut in steps {
        let torn = test_dir.copy("torn-copy");
        torn.replace("durable-end", &claimed);
        torn.replace("00000000000000000001.log", &whole[..cut]);
        let quorum = torn.start().await;
        let expected = if cut == whole.len() { &after } else { &before };
        assert_eq!(
            content(&quorum),
            *expected,
            "cut at {cut} of {}",
            whole.len()
        );

        // The log accepts new entries.
        quorum.submit(alter("later")).await.unwrap();
        let later = content(&quorum);
        quorum.shutdown().await;
        let quorum = torn.start().await;
        assert_eq!(content(&quorum), later);
        quorum.shutdown().await;
    }
}

/// Checks that the start fails, names the damaged file, and leaves the files in place.
async fn check_refused(test_dir: &TestDir, file: &str, story: &str) {
    let before = test_dir.names();
    match test_dir.try_start(QuorumConfig::default()).await {
        Err(QuorumError::Open { reason }) => {
            assert!(reason.contains("damaged at position"), "{story}: {reason}");
            assert!(reason.contains(file), "{story}: {reason}");
        }
        other => panic!("{story}: {other:?}"),
    }
    assert_eq!(test_dir.names(), before, "{story}");
}

/// Damage to the last acknowledged frame is detected, although no frame follows it.
#[tokio::test]
async fn damage_to_the_last_frame_is_refused() {
    const NAME: &str = "00000000000000000001.log";
    let test_dir = TestDir::new("last");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let kept = test_dir.segment(1).len();
    create_topic(&quorum, "t").await;
    let after = content(&quorum);
    quorum.shutdown().await;
    let whole = test_dir.segment(1);

    for cut in [
        0,
        1,
        segment::HEADER_LEN,
        whole.len() / 2,
        kept,
        kept + 9,
        whole.len() - 1,
    ] {
        test_dir.replace(NAME, &whole[..cut]);
        check_refused(&test_dir, NAME, &format!("cut to {cut} of {}", whole.len())).await;
        assert_eq!(test_dir.segment(1), whole[..cut], "the segment was changed");
    }
    for place in (kept..whole.len()).step_by(11) {
        let mut damaged = whole.clone();
        damaged[place] ^= 0x10;
        test_dir.replace(NAME, &damaged);
        check_refused(&test_dir, NAME, &format!("a flipped bit at {place}")).await;
        assert_eq!(test_dir.segment(1), damaged, "the segment was changed");
    }
    test_dir
        .env
        .disk
        .remove_file(&test_dir.dir.join(NAME))
        .unwrap();
    check_refused(&test_dir, NAME, "the segment is gone").await;

    // Extra bytes after the durable end look like the next frame after a crash, and are truncated.
    test_dir.replace(NAME, &[&whole[..], &whole[kept..whole.len() - 1]].concat());
    let quorum = test_dir.start().await;
    assert_eq!(content(&quorum), after);
    quorum.shutdown().await;
}

/// The file `durable-end` may be missing (written by an older version), torn by a power loss, or
/// damaged.
#[tokio::test]
async fn missing_or_damaged_durable_end_loses_nothing() {
    let test_dir = TestDir::new("claim");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let before = content(&quorum);
    quorum.shutdown().await;

    let claimed = test_dir.read("durable-end");
    let mut flipped = claimed.clone();
    flipped[20] ^= 1;
    for spoilt in [None, Some(&flipped[..]), Some(&claimed[..7]), Some(&[])] {
        match spoilt {
            Some(bytes) => test_dir.replace("durable-end", bytes),
            None => test_dir
                .env
                .disk
                .remove_file(&test_dir.dir.join("durable-end"))
                .unwrap(),
        }

        let quorum = test_dir.start().await;
        assert_eq!(content(&quorum), before, "{spoilt:?}");
        let found = durable_end::read(&*test_dir.env.disk, &test_dir.dir).unwrap();
        let len = u64::try_from(test_dir.segment(1).len()).unwrap();
        assert_eq!(
            found.map(|end| (end.sequence, end.len)),
            Some((1, len)),
            "the start did not write it again"
        );
        quorum.shutdown().await;
    }
}

#[tokio::test]
async fn damage_before_the_last_frame_is_refused() {
    let test_dir = TestDir::new("damage");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let kept = test_dir.segment(1).len();
    create_topic(&quorum, "t").await;
    quorum.shutdown().await;
    let whole = test_dir.segment(1);
    for place in [
        0,
        20,
        segment::HEADER_LEN,
        segment::HEADER_LEN + 5,
        segment::HEADER_LEN + 30,
        kept - 1,
    ] {
        let mut damaged = whole.clone();
        damaged[place] ^= 0x10;
        test_dir.write("00000000000000000001.log", 0, &damaged);
        match test_dir.try_start(QuorumConfig::default()).await {
            Err(QuorumError::Open { reason }) => {
                assert!(reason.contains("damaged at position"), "{reason}");
                assert!(reason.contains("00000000000000000001.log"), "{reason}");
            }
            other => panic!("a flipped bit at {place} gave {other:?}"),
        }
        assert_eq!(test_dir.segment(1), damaged, "the segment was changed");
    }
    test_dir.write("00000000000000000001.log", 0, &whole);
    test_dir.start().await.shutdown().await;

    let vote = test_dir
        .env
        .disk
        .read(&test_dir.dir.join("vote"), 100)
        .unwrap();
    test_dir.write("vote", 12, b"x");
    assert!(matches!(
        test_dir.try_start(QuorumConfig::default()).await,
        Err(QuorumError::Open { .. })
    ));
    test_dir
        .env
        .disk
        .remove_file(&test_dir.dir.join("vote"))
        .unwrap();
    assert!(matches!(
        test_dir.try_start(QuorumConfig::default()).await,
        Err(QuorumError::Open { .. })
    ));
    test_dir.write("vote", 0, &vote);
    test_dir.start().await.shutdown().await;
}
