//! Starts on the files of an earlier process, of another node, and of an interrupted first start.

use super::*;

#[tokio::test]
async fn committed_operations_survive_a_restart() {
    let test_dir = TestDir::new("restart");
    let quorum = test_dir.start().await;
    assert_eq!(quorum.image().cluster_id().len(), 22);
    assert_eq!(quorum.image().controller(), Some(NODE));
    let registered = quorum.submit(register()).await.unwrap();
    let version = quorum.image().version();
    assert_eq!(
        registered,
        Outcome::BrokerRegistered(Ok(i64::try_from(version).unwrap()))
    );
    let id = create_topic(&quorum, "t").await;
    let topic = quorum.image().topic("t").unwrap().clone();
    assert_eq!((topic.id, topic.partitions.len()), (id, 3));
    assert_eq!(topic.partition(2).unwrap().leader, Some(NODE));
    let before = content(&quorum);
    quorum.shutdown().await;
    assert_eq!(quorum.submit(register()).await, Err(QuorumError::Stopped));

    for _ in 0..3 {
        let quorum = test_dir.start().await;
        assert_eq!(content(&quorum), before);
        assert!(quorum.image().version() > version);
        quorum.shutdown().await;
    }
}

#[tokio::test]
async fn dropped_quorum_releases_its_files() {
    let test_dir = TestDir::new("dropped");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    create_topic(&quorum, "t").await;
    let before = content(&quorum);
    drop(quorum);
    let quorum = test_dir.start().await;
    assert_eq!(content(&quorum), before);
    quorum.shutdown().await;
}

/// Every start waits for the disk, so it must make few disk changes, however many starts came
/// before.
#[tokio::test]
async fn start_makes_few_disk_changes() {
    let sim = env::sim::Sim::new(1);
    let env = sim.env();
    env.disk.create_dir_all(Path::new("/data")).unwrap();
    let mut changes = Vec::new();
    for round in 0..6 {
        let before = sim.disk.change_count();
        let quorum = Quorum::start(
            env.clone(),
            "/data/metadata".into(),
            NODE,
            QuorumConfig::default(),
        );
        let quorum = quorum.await.unwrap();
        changes.push(sim.disk.change_count() - before);
        if round == 0 {
            quorum.submit(register()).await.unwrap();
        }
        quorum.shutdown().await;
    }

    println!("{changes:?}");
    let again = changes.split_off(1);
    assert!(changes[0] <= 40, "first start: {changes:?}");
    assert!(
        again.iter().all(|changes| *changes <= 12),
        "later ones: {again:?}"
    );
}

/// Prints the start time and the cost of creating a topic with 10,000 topics.
#[tokio::test]
async fn many_topics_start_quickly() {
    let test_dir = TestDir::new("many");
    let quorum = test_dir.start().await;
    quorum.submit(register()).await.unwrap();
    let clock = test_dir.env.clock.clone();
    for hundred in 0..20 {
        let topics = (0..500)
            .map(|number| NewTopic {
                name: format!("topic-{hundred}-{number}"),
                placement: Placement::Spread {
                    partitions: 2,
                    replication_factor: 1,
                },
                configs: BTreeMap::new(),
                internal: false,
                has_fixed_replication_factor: false,
            })
            .collect();
        let done = quorum
            .submit(Operation::CreateTopics {
                topics,
                directories: None,
            })
            .await;
        assert!(
            matches!(done, Ok(Outcome::TopicsCreated(results)) if results.iter().all(Result::is_ok))
        );
    }

    let begun = clock.monotonic();
    for number in 0..50 {
        create_topic(&quorum, &format!("one.more_{number}")).await;
    }

    let each = (clock.monotonic() - begun) / 50;
    let before = content(&quorum);
    quorum.shutdown().await;
    let begun = clock.monotonic();
    let quorum = test_dir.start().await;
    println!(
        "10,000 topics: start {:?}, create one {each:?}",
        clock.monotonic() - begun
    );
    assert_eq!(content(&quorum), before);
    quorum.shutdown().await;
}

#[tokio::test]
async fn another_nodes_directory_is_refused() {
    let test_dir = TestDir::new("other");
    test_dir.start().await.shutdown().await;
    let result = Quorum::start(
        test_dir.env.clone(),
        test_dir.dir.clone(),
        NodeId(2),
        QuorumConfig::default(),
    )
    .await;

    assert!(
        matches!(&result, Err(QuorumError::OtherNode { found, .. }) if found == &[NODE]),
        "{result:?}"
    );
    test_dir.start().await.shutdown().await;
}

/// The next start completes a first start that was interrupted at any step.
#[tokio::test]
async fn interrupted_first_start_is_completed() {
    let test_dir = TestDir::new("cut-off");
    test_dir.start().await.shutdown().await;
    let whole = test_dir.segment(1);
    let mut ends = vec![0, segment::HEADER_LEN];
    while let Some((_, len)) = segment::read_frame(&whole[*ends.last().unwrap()..]) {
        ends.push(ends.last().unwrap() + len);
    }

    assert!(ends.len() >= 5, "voters, first entry, cluster id: {ends:?}");
    let vote = test_dir
        .env
        .disk
        .read(&test_dir.dir.join("vote"), 100)
        .unwrap();
    for end in ends {
        for with_vote in [false, true] {
            // The voter set is logged before the vote is written, and the other entries come after
            // the vote.
            let entries = segment::read_frame(&whole[segment::HEADER_LEN..])
                .unwrap()
                .1;
            let possible = if with_vote {
                end >= entries
            } else {
                end <= segment::HEADER_LEN + entries
            };
            if !possible || (with_vote && end < segment::HEADER_LEN + entries) {
                continue;
            }

            let copy = TestDir::new("cut-off-copy");
            copy.env.disk.create_dir_all(&copy.dir).unwrap();
            copy.write("00000000000000000001.log", 0, &whole[..end]);
            if with_vote {
                copy.write("vote", 0, &vote);
            }

            let quorum = copy.start().await;
            assert_eq!(
                quorum.image().cluster_id().len(),
                22,
                "end {end}, vote {with_vote}"
            );
            quorum.submit(register()).await.unwrap();
            let before = content(&quorum);
            quorum.shutdown().await;
            let quorum = copy.start().await;
            assert_eq!(content(&quorum), before);
            quorum.shutdown().await;
        }
    }
}
