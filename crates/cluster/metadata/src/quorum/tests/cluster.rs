//! Clusters of several nodes: joining, forwarding, the loss of nodes, restarts.

use openraft::async_runtime::WatchReceiver;

use super::nodes::*;
use super::*;

fn voters(node: &TestNode) -> Vec<i32> {
    node.quorum
        .status()
        .voters
        .iter()
        .map(|voter| voter.node.0)
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_survive_the_loss_of_their_leader() {
    let cluster = TestCluster::new("three", 3);
    let first = cluster.start(1, &[]).await;
    assert!(first.quorum.is_alone());
    let second = cluster.start(2, std::slice::from_ref(&first.address)).await;
    assert!(!first.quorum.is_alone() && !second.quorum.is_alone());
    until("one voter of two nodes", || voters(&second) == [1]).await;
    let third = cluster
        .start(3, std::slice::from_ref(&second.address))
        .await;
    until("three voters", || voters(&third) == [1, 2, 3]).await;
    let id = create_topic(&third.quorum, "t").await;
    assert_eq!(third.quorum.image().topic("t").unwrap().id, id);
    until("three replicas", || {
        let image = third.quorum.image();
        let partitions = &image.topic("t").unwrap().partitions;
        partitions
            .iter()
            .all(|partition| partition.replicas.len() == 3)
    })
    .await;

    let clock = Env::system().clock;
    first.kill();
    let others = [second, third];
    let leader = agreed_leader(&others).await;
    println!("node {leader} leads after {:?}", clock.monotonic());
    until("node 1 fenced", || !others[0].quorum.image().is_alive(NODE)).await;
    println!("node 1 is fenced after {:?}", clock.monotonic());
    assert!(
        clock.monotonic() < Duration::from_secs(3),
        "{:?}",
        clock.monotonic()
    );
    for node in &others {
        create_topic(&node.quorum, &format!("by-{}", node.id)).await;
    }
    assert!(others[0].quorum.image().topic("t").is_some());
    stop_all(others).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_founder_knows_of_a_crash_from_the_moment_it_has_company() {
    let cluster = TestCluster::new("founder", 2);
    let first = cluster.start(1, &[]).await;
    let second = cluster.start(2, std::slice::from_ref(&first.address)).await;
    first.kill_and_wait().await;

    let first = cluster.open(1, &[]).await;
    assert_eq!(
        first.quorum.data_loss_report(false),
        Some(crate::DataLossReport::Crash { is_relaxed: false })
    );
    first.quorum.ready().await.unwrap();
    first.register().await;
    first.stop().await;
    let first = cluster.open(1, &[]).await;
    assert_eq!(first.quorum.data_loss_report(false), None);
    stop_all([first, second]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_cluster_protects_the_bucket_before_its_leader_has_registered() {
    let mut cluster = TestCluster::new("copied", 3);
    let nodes = three(&cluster).await;
    let claim = Operation::Tier(crate::TierOperation::ClaimPrefix(Uuid::from_u128(1)));
    assert!(matches!(
        nodes[0].quorum.submit(claim).await,
        Ok(Outcome::Noted(Ok(())))
    ));

    until("the claim", || {
        nodes
            .iter()
            .all(|it| it.quorum.image().bucket_prefix().is_some())
    })
    .await;
    for node in nodes {
        node.kill_and_wait().await;
    }

    cluster.dirs = cluster.dirs.iter().map(|it| it.copy("copy")).collect();
    // A copy votes only after it has heard from all others, whose ports are new.
    let mut nodes: Vec<TestNode> = Vec::new();
    for id in 1..=3 {
        let join = Vec::from_iter(nodes.iter().map(|it| it.address.clone()));
        nodes.push(cluster.open(id, &join).await);
    }

    let leader = agreed_leader(&nodes).await;
    let follower = nodes.iter().find(|it| it.id != leader).unwrap();
    follower.quorum.ready().await.unwrap();
    follower.register().await;
    let settings = follower
        .quorum
        .image()
        .config(&ConfigResource::ClusterDefault)
        .cloned();
    assert_eq!(
        settings
            .unwrap_or_default()
            .get("remote.storage.read.only")
            .unwrap(),
        "true"
    );
    stop_all(nodes).await;
}

/// openraft's leader refuses entries when its last answer from a majority is older than its lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_takes_entries() {
    let cluster = TestCluster::new("idle-leader", 3);
    let nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let leader = nodes.iter().find(|it| it.id == leader).unwrap();

    env::clock::sleep(4 * contact::LEADER_LEASE).await;
    let batch = types::Batch::new(u64::MAX, Arc::default());
    leader.quorum.inner.raft.client_write(batch).await.unwrap();
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_meets_a_later_vote_for_itself_steps_down() {
    let cluster = TestCluster::new("later-vote", 3);
    let nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let follower = &nodes
        .iter()
        .find(|it| it.id != leader)
        .unwrap()
        .quorum
        .inner;
    let later = follower.node.leadership().term + 1;

    // The leader's lease would refuse a plain request for a vote.
    let request = openraft::raft::VoteRequest {
        vote: types::Vote::new(later, leader),
        last_log_id: Some(types::log_id(later, leader, 1_000_000)),
        leadership_transfer_from: Some(types::Vote::new_committed(later - 1, leader)),
    };
    assert!(follower.raft.vote(request).await.unwrap().vote_granted);

    let old_leader = &nodes
        .iter()
        .find(|it| it.id == leader)
        .unwrap()
        .quorum
        .inner;
    until("an elected leader", || {
        let vote = old_leader.raft.metrics().borrow_watched().vote;
        assert_ne!(
            vote,
            openraft::Vote::new(later, leader),
            "it has not won this term"
        );

        let mut standings = nodes.iter().map(|it| it.quorum.inner.node.leadership());
        standings.all(|it| it.term > later && it.leader.is_some())
    })
    .await;
    create_topic(&nodes[0].quorum, "t").await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_elect_a_leader_if_one_has_the_longer_log_and_one_the_later_term() {
    let cluster = TestCluster::new("later-term", 3);
    let mut nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let leader = nodes.remove(nodes.iter().position(|node| node.id == leader).unwrap());

    let behind = &nodes[0];
    cluster.cut.lock().extend([behind.id]);
    create_topic(&leader.quorum, "t").await;
    leader.kill_and_wait().await;

    let later = behind.quorum.inner.node.leadership().term + 3;
    for _ in 0..3 {
        behind
            .quorum
            .inner
            .raft
            .trigger()
            .elect(/* pre-vote */ false)
            .await
            .unwrap();
    }
    until("a later term", || {
        behind.quorum.inner.node.leadership().term >= later
    })
    .await;
    cluster.cut.lock().clear();

    until("a leader", || {
        nodes[1].quorum.inner.node.leadership().is_leader
    })
    .await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_an_announcement_no_node_acts_on_older_metadata() {
    let cluster = TestCluster::new("announce", 3);
    let mut nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    nodes.sort_by_key(|node| node.id != leader);
    let [_, new, old] = &nodes[..] else {
        unreachable!()
    };
    until("the level", || {
        new.quorum.image().level() == crate::Level::NEWEST
    })
    .await;

    cluster.late.lock().insert(old.id);
    create_topic(&new.quorum, "late").await;
    new.quorum.announce_version().await;
    assert!(!old.is_acting(), "it acts without the change");
    cluster.late.lock().clear();
    until("the change", || old.quorum.image().topic("late").is_some()).await;
    assert!(old.quorum.announced_image().await.topic("late").is_some());

    // Pings would hide an announcement that is always refused.
    let message = Message::Announce { version: 0 };
    let reply = new
        .quorum
        .inner
        .node
        .peers
        .call(old.id, message, START_TIMEOUT)
        .await;
    assert!(matches!(reply, Ok(messages::Reply::Ack)), "{reply:?}");

    cluster.cut.lock().insert(old.id);
    create_topic(&new.quorum, "missed").await;
    new.quorum.announce_version().await;
    assert!(
        !old.is_acting(),
        "it has missed the announcement, and still acts"
    );
    cluster.cut.lock().clear();
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_removed_while_it_runs_stops_acting_before_its_successor_begins() {
    let cluster = TestCluster::new("removed", 3);
    let mut nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    nodes.sort_by_key(|node| node.id != leader);
    let [_, new, old] = &nodes[..] else {
        unreachable!()
    };
    until("the level", || {
        new.quorum.image().level() == crate::Level::NEWEST
    })
    .await;

    cluster.cut.lock().insert(old.id);
    // The operation itself returns only when the node has lost its vote.
    let quorum = new.quorum.clone();
    let removal = Operation::UnregisterBroker { node: old.id };
    let removing = env::spawn(async move { quorum.submit(removal).await });
    until("the removal", || {
        new.quorum.image().broker(old.id).is_none()
    })
    .await;
    new.quorum.announce_version().await;
    assert!(
        !old.is_acting(),
        "it has not heard of its removal, and still acts"
    );
    removing.abort();
    cluster.cut.lock().clear();
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_itself_fenced_does_not_act_until_it_knows_the_outcome() {
    let cluster = TestCluster::new("own-fence", 3);
    let nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let leaving = nodes.iter().find(|node| node.id != leader).unwrap();
    let epoch = leaving.quorum.image().broker(leaving.id).unwrap().epoch;

    {
        let fence = Operation::ControlledShutdown {
            node: leaving.id,
            epoch,
        };
        let mut fencing = std::pin::pin!(leaving.quorum.submit(fence));
        cluster.late.lock().insert(leaving.id);
        assert!(
            env::clock::timeout(Duration::ZERO, &mut fencing)
                .await
                .is_none()
        );
        assert!(!leaving.is_acting(), "other nodes may have taken over");
        cluster.late.lock().clear();
        fencing.await.unwrap();
    }
    until("a current image", || {
        leaving.quorum.current_image().is_some()
    })
    .await;
    stop_all(nodes).await;
}

async fn stop_all(nodes: impl IntoIterator<Item = TestNode>) {
    for node in nodes {
        node.stop().await;
    }
}

async fn three(cluster: &TestCluster) -> Vec<TestNode> {
    let nodes = cluster.start_all().await;
    until("three voters", || {
        nodes.iter().all(|node| voters(node) == [1, 2, 3])
    })
    .await;
    nodes
}

fn topics(node: &TestNode) -> Vec<String> {
    node.quorum
        .image()
        .topics()
        .map(|topic| topic.name.to_string())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_refuses_and_recovers() {
    let cluster = TestCluster::new("minority", 3);
    let mut nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let place = nodes.iter().position(|node| node.id == leader).unwrap();
    let left = nodes.remove(place);
    cluster.cut.lock().extend(nodes.iter().map(|node| node.id));
    // The first operation is in the log already when the leader finds out, so its outcome is
    // unknown. The next ones are refused.
    let clock = Env::system().clock;
    let first = left.quorum.submit(create("first", 1)).await;
    assert!(
        matches!(first, Err(QuorumError::Unconfirmed { .. })),
        "{first:?}"
    );
    let first_took = clock.monotonic();
    assert!(left.quorum.has_lost_contact());
    let (second, third) = tokio::join!(
        left.quorum.submit(create("second", 1)),
        left.quorum.submit(create("third", 1))
    );
    assert!(
        matches!(second, Err(QuorumError::NoLeader { .. })),
        "{second:?}"
    );
    assert!(
        matches!(third, Err(QuorumError::NoLeader { .. })),
        "{third:?}"
    );
    println!("answers after {first_took:?} and {:?}", clock.monotonic());
    assert!(clock.monotonic() < Duration::from_secs(20));
    assert_eq!(topics(&left), Vec::<String>::new());

    cluster.cut.lock().clear();
    nodes.push(left);
    agreed_leader(&nodes).await;
    // The old leader may have fenced it, and only a broker asks to be admitted again.
    nodes[0].register().await;
    create_topic(&nodes[0].quorum, "later").await;
    assert!(!topics(&nodes[0]).contains(&"second".to_owned()));
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_node_and_all_of_them_restart() {
    let cluster = TestCluster::new("restarts", 3);
    let mut nodes = three(&cluster).await;
    create_topic(&nodes[0].quorum, "before").await;
    for _ in 0..3 {
        let node = nodes.remove(0);
        let id = node.id.0;
        node.kill_and_wait().await;
        agreed_leader(&nodes).await;
        create_topic(&nodes[0].quorum, &format!("without-{id}")).await;

        // It listens at another port now.
        let clock = Env::system().clock;
        let node = cluster.start(id, &[]).await;
        println!("node {id} is back after {:?}", clock.monotonic());
        assert!(topics(&node).contains(&format!("without-{id}")));
        nodes.push(node);
    }

    let before = agreed_leader(&nodes).await;
    let known = topics(&nodes[0]);
    for node in nodes {
        node.kill_and_wait().await;
    }

    // No node knows where the others are now, so they are told where the first one is.
    let clock = Env::system().clock;
    let first = cluster.open(1, &[]).await;
    assert_eq!(topics(&first), known, "a committed entry was forgotten");

    let join = [first.address.clone()];
    let nodes = [
        first,
        cluster.open(2, &join).await,
        cluster.open(3, &join).await,
    ];
    let leader = agreed_leader(&nodes).await;
    println!(
        "after a restart of all, node {leader} leads after {:?}; before, {before}",
        clock.monotonic()
    );

    for node in &nodes {
        node.quorum.ready().await.unwrap();
        assert_eq!(topics(node), known);
        node.register().await;
    }

    create_topic(&nodes[2].quorum, "after").await;
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_far_behind_gets_a_snapshot() {
    let mut cluster = TestCluster::new("behind", 3);
    cluster.config = QuorumConfig {
        snapshot_entries: 10,
        entries_behind_snapshot: 2,
        segment_bytes: 2_000,
        ..QuorumConfig::default()
    };

    let mut nodes = three(&cluster).await;
    let last = nodes.pop().unwrap();
    last.kill_and_wait().await;
    let value = "v".repeat(30_000);
    for round in 0..60 {
        // The snapshot needs several messages.
        let resource = ConfigResource::Topic(format!("t{round}"));
        let edits = BTreeMap::from([("k".to_owned(), value.clone())]);
        create_topic(&nodes[0].quorum, &format!("t{round}")).await;
        let alteration = ConfigAlteration {
            resource,
            change: ConfigChange::Replace(edits),
        };
        let alterations = vec![alteration];
        nodes[0]
            .quorum
            .submit(Operation::AlterConfigs { alterations })
            .await
            .unwrap();
    }

    let last = cluster.start(3, &[]).await;
    assert_eq!(topics(&last), topics(&nodes[0]));
    let snapshot = last.quorum.inner.raft.metrics().borrow_watched().snapshot;
    assert!(snapshot.is_some());

    let ours = content(&last.quorum);
    let theirs = content(&nodes[0].quorum);
    assert_eq!(ours.configs().count(), theirs.configs().count());

    nodes.push(last);
    stop_all(nodes).await;
}

/// Callers on all nodes create topics while the leader dies. If an operation were carried out
/// twice, the second time would report that the topic exists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operations_are_never_carried_out_twice() {
    let cluster = TestCluster::new("twice", 3);
    let mut nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let place = nodes.iter().position(|node| node.id == leader).unwrap();
    let dying = nodes.remove(place);
    let callers: Vec<_> = (0..6)
        .map(|caller| {
            let quorum = nodes[caller % 2].quorum.clone();
            tokio::spawn(async move {
                let mut outcomes = Vec::new();
                for number in 0..60 {
                    let name = format!("t-{caller}-{number}");
                    outcomes.push((name.clone(), quorum.submit(create(&name, 1)).await));
                }
                outcomes
            })
        })
        .collect();

    let term = dying.quorum.status().term;
    env::clock::sleep(Duration::from_millis(300)).await;
    assert_eq!(dying.quorum.status().term, term, "an election without need");

    dying.kill();
    let mut created = 0;
    let mut unknown = 0;
    for (caller, asked) in callers.into_iter().zip(nodes.iter().cycle()) {
        for (name, outcome) in caller.await.unwrap() {
            let has_it = |node: &TestNode| node.quorum.image().topic(&name).is_some();
            match outcome {
                Ok(Outcome::TopicsCreated(results)) if results[0].is_ok() => {
                    assert!(has_it(asked), "{name} was lost");
                    until(&format!("{name} on both nodes"), || {
                        nodes.iter().all(has_it)
                    })
                    .await;
                    created += 1;
                }
                Err(QuorumError::Unconfirmed { .. }) => unknown += 1,
                other => panic!("{name}: {other:?}"),
            }
        }
    }

    println!("{created} created, {unknown} unknown");
    assert!(created >= 300, "{created} created, {unknown} unknown");
    stop_all(nodes).await;
}

/// A node that cannot be reached is fenced, and knows before that it is cut off. Its leader, if it
/// is the leader, is replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_node_is_fenced_and_comes_back() {
    let cluster = TestCluster::new("cut", 3);
    let nodes = three(&cluster).await;
    for round in 0..2 {
        let leader = agreed_leader(&nodes).await;
        // First a follower, then the leader.
        let cut = nodes
            .iter()
            .find(|node| (node.id == leader) == (round == 1))
            .unwrap();
        let term = cut.quorum.status().term;
        let others: Vec<&TestNode> = nodes.iter().filter(|node| node.id != cut.id).collect();
        let clock = Env::system().clock;
        cluster.cut.lock().insert(cut.id);

        let mut knew = None;
        until("the node is fenced", || {
            if cut.quorum.has_lost_contact() {
                knew.get_or_insert_with(|| clock.monotonic());
            }
            others
                .iter()
                .any(|node| !node.quorum.image().is_alive(cut.id))
        })
        .await;

        let fenced = clock.monotonic();
        println!("round {round}: it knew after {knew:?}, and was fenced after {fenced:?}");
        assert!(
            knew.is_some_and(|knew| knew <= fenced),
            "{knew:?}, {fenced:?}"
        );
        assert!(fenced < Duration::from_secs(5), "{fenced:?}");

        create_topic(&others[0].quorum, &format!("meanwhile-{round}")).await;
        cluster.cut.lock().clear();
        until("the node is back", || {
            !cut.quorum.has_lost_contact() && topics(cut).contains(&format!("meanwhile-{round}"))
        })
        .await;
        println!("it is back after {:?}", clock.monotonic() - fenced);

        if round == 0 {
            assert_eq!(
                cut.quorum.status().term,
                term,
                "a follower that came back caused an election"
            );
        }
        cut.register().await;
    }
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_leader_is_replaced_at_once() {
    let cluster = TestCluster::new("stopped", 3);
    let mut nodes = three(&cluster).await;
    let leader = agreed_leader(&nodes).await;
    let place = nodes.iter().position(|node| node.id == leader).unwrap();
    let leader = nodes.remove(place);
    let clock = Env::system().clock;
    leader.quorum.shutdown().await;
    println!("stopped after {:?}", clock.monotonic());

    let next = agreed_leader(&nodes).await;
    println!("node {next} leads after {:?}", clock.monotonic());
    assert!(
        clock.monotonic() < Duration::from_millis(900),
        "{:?}",
        clock.monotonic()
    );

    leader.kill();
    stop_all(nodes).await;
}

/// Prints how often a runtime wakes up while nothing happens.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_alone_sleeps() {
    let cluster = TestCluster::new("sleeps", 3);
    let alone = cluster.start(1, &[]).await;
    let wakes = async |node: &TestNode| {
        let before = node.wakes();
        env::clock::sleep(Duration::from_secs(2)).await;
        node.wakes() - before
    };
    let woken = wakes(&alone).await;
    println!("alone: woken {woken} times in 2 s");
    assert!(woken <= 2, "woken {woken} times");

    let join = [alone.address.clone()];
    let nodes = [
        alone,
        cluster.start(2, &join).await,
        cluster.start(3, &join).await,
    ];
    until("three voters", || voters(&nodes[2]) == [1, 2, 3]).await;
    let (leader, follower) = tokio::join!(wakes(&nodes[0]), wakes(&nodes[2]));
    println!("of three: the leader {leader} times, a follower {follower} times");
    stop_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_ask_before_they_join() {
    let cluster = TestCluster::new("ask", 2);
    let first = cluster.start(1, &[]).await;
    let env = Env::system();
    let seek = async |member: &TestNode, wanted: Option<i32>| {
        let members = vec![member.address.clone()];
        match ClusterDiscovery::new(
            &env,
            "127.0.0.1:1".to_owned(),
            members,
            false,
            wanted.map(NodeId),
        )
        .discover()
        .await?
        {
            DiscoveryOutcome::Cluster(admission) => {
                assert_eq!(admission.cluster_id, first.quorum.image().cluster_id());
                assert_eq!(admission.identity.as_ref(), first.quorum.image().identity());
                Ok(admission.node.0)
            }
            DiscoveryOutcome::NoCluster => {
                panic!("a node that is not on its list founds a cluster")
            }
        }
    };

    assert_eq!(seek(&first, None).await, Ok(2));
    assert_eq!(seek(&first, None).await, Ok(3), "an id was given twice");
    assert_eq!(seek(&first, Some(7)).await, Ok(7));

    let second = cluster.start(2, std::slice::from_ref(&first.address)).await;
    // A follower knows the leader.
    assert_eq!(seek(&second, None).await, Ok(4));

    for refused in <[_; 2]>::from(tokio::join!(seek(&second, Some(1)), seek(&second, Some(2)))) {
        let Err(QuorumError::Join { reason }) = refused else {
            panic!("{refused:?}")
        };
        assert!(reason.contains("is running already"), "{reason}");
    }
    stop_all([first, second]).await;
}

/// Messages for another cluster or node are refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misdirected_messages_are_refused() {
    use crate::quorum::messages::{Envelope, Message, Reply};
    let cluster = TestCluster::new("misdirected", 1);
    let node = cluster.start(1, &[]).await;
    let send = async |cluster_id: &str, from: i32, to: i32| {
        let envelope = Envelope {
            cluster_id: cluster_id.to_owned(),
            from: Some(NodeId(from)),
            address: "127.0.0.1:1".to_owned(),
            to: Some(NodeId(to)),
            ..Envelope::anonymous(Message::PreVote { last: None })
        };
        node.quorum
            .link()
            .call_address(&node.address, &envelope, START_TIMEOUT)
            .await
            .unwrap()
            .reply
    };

    let own = node.quorum.image().cluster_id().to_owned();
    assert!(matches!(
        send(&own, 2, 1).await,
        Reply::PreVoteGranted(false)
    ));
    assert!(matches!(send("other", 2, 1).await, Reply::Rejected { .. }));
    assert!(matches!(send(&own, 2, 3).await, Reply::Rejected { .. }));
    assert!(matches!(send(&own, 1, 1).await, Reply::Rejected { .. }));

    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_admits_no_node_before_it_knows_its_cluster() {
    use crate::quorum::messages::Reply;

    let cluster = TestCluster::new("early-admission", 1);
    let founder = cluster.open(1, &[]).await;
    let node = founder.quorum.inner.node.clone();
    let voters =
        std::collections::BTreeMap::from([(founder.id, crate::quorum::types::Voter::default())]);
    node.raft.initialize(voters).await.unwrap();
    until("it leads", || node.leads_with_majority()).await;

    let reply = crate::quorum::join::handle_join_request(
        &node,
        None,
        "new:9092",
        crate::level::LevelRange::SUPPORTED,
    );
    founder.stop().await;
    assert!(matches!(reply, Reply::Leader(_)), "{reply:?}");
}
