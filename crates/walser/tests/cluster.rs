//! Three nodes of the built binary as one cluster.

mod handover;

use std::io::IoSlice;
use std::process::{Command, Stdio};
use std::time::Duration;

use client::{
    Admin, ClientError, ClientOptions, Cluster, CommittedOffset, ConfigChange, ConfigResource,
    TopicPartition,
};
use env::clock::{sleep, timeout};
use env::disk::OpenMode;
use records::Offset;
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use wire::ErrorCode;

use crate::support::{Broker, Sandbox, disk};

const GROUP: &str = "g";

/// The partition of `__consumer_offsets` that holds [`GROUP`].
const GROUP_PARTITION: usize = 'g' as usize % 50;

/// After this time, a node knows that it lost the others.
const CUT_OFF_AFTER: Duration = Duration::from_millis(1_500);

const START_WAIT: Duration = Duration::from_secs(30);

/// Another setting than the default, so that a test need not wait for 5 s.
const COMMIT_TIMEOUT: &str = "offsets.commit.timeout.ms=300";

/// Three nodes, whose folders are removed with them.
struct Three {
    nodes: [Broker; 3],
    cluster: Cluster,
    admin: Admin,
    homes: [Sandbox; 3],
}

impl Three {
    /// Returns when [`GROUP`] has committed offset 5 and all nodes know it.
    async fn start(options: ClientOptions) -> Three {
        let homes = [(); 3].map(|()| Sandbox::new("node"));
        let first = homes[0].start(&["--set", COMMIT_TIMEOUT]);
        let join = ["--set", COMMIT_TIMEOUT, "--join", first.address.as_str()];
        let nodes = [homes[1].start(&join), homes[2].start(&join), first];
        nodes[0].out(&["topic", "create", "t", "--partitions", "1"]);

        let bootstrap = nodes.each_ref().map(|node| node.address.as_str()).join(",");
        let cluster = Cluster::connect(&env::Env::system(), &bootstrap, options)
            .await
            .expect("a connection");
        let admin = Admin::new(&cluster);
        let three = Three {
            nodes,
            cluster,
            admin,
            homes,
        };
        three.commit(5).await.expect("the commit is stored");
        three
    }

    async fn commit(&self, offset: i64) -> Result<(), ClientError> {
        let place = TopicPartition::new("t", 0);
        self.admin
            .set_group_offsets(GROUP, &[(place, Offset(offset))])
            .await
    }

    /// The group's coordinator and the other nodes. Waits until all of them have the group's
    /// offsets.
    async fn coordinator_and_others(&self) -> (&Broker, Vec<&Broker>) {
        let address = in_sync_coordinator(&self.admin, &self.cluster).await;
        let (own, others): (Vec<&Broker>, Vec<&Broker>) =
            self.nodes.iter().partition(|node| node.address == address);
        assert_eq!(
            (own.len(), others.len()),
            (1, 2),
            "{address} is not one of the three"
        );
        (own[0], others)
    }
}

#[tokio::test]
async fn a_node_that_lost_the_others_does_not_answer_for_groups() {
    let three = Three::start(ClientOptions::named("test")).await;
    let admin = &three.admin;
    let (_, others) = three.coordinator_and_others().await;
    assert_eq!(committed(admin).await, Some(5));

    // Nodes that do not answer are the same to the coordinator as nodes that go on without it.
    others.iter().for_each(|node| node.send(Signal::STOP));
    sleep(CUT_OFF_AFTER).await;
    let answer = timeout(Duration::from_secs(2), committed(admin)).await;
    others.iter().for_each(|node| node.send(Signal::CONT));
    assert_eq!(
        answer.flatten(),
        None,
        "others could have committed newer offsets by then"
    );

    let back = timeout(START_WAIT, committed(admin)).await;
    assert_eq!(back, Some(Some(5)), "the group is served again");
}

#[tokio::test]
async fn a_commit_that_too_few_nodes_store_is_refused_in_time() {
    let options = ClientOptions {
        request_timeout: Duration::from_secs(3),
        ..ClientOptions::named("test")
    };
    let three = Three::start(options).await;
    let (_, others) = three.coordinator_and_others().await;
    let demand = ("min.insync.replicas", ConfigChange::Set("3".to_owned()));
    let offsets = ConfigResource::topic("__consumer_offsets");
    three
        .admin
        .alter_configs(&offsets, &[demand])
        .await
        .unwrap();

    // The node still counts as in sync when the commit arrives, and never stores it.
    others[0].send(Signal::STOP);
    let refused = three.commit(6).await;
    others[0].send(Signal::CONT);
    assert!(
        matches!(refused, Err(ClientError::Broker { code, .. }) if code == ErrorCode::CoordinatorNotAvailable),
        "{refused:?}"
    );
    timeout(START_WAIT, async {
        while three.commit(7).await.is_err() {}
    })
    .await
    .expect("commits work again");
}

#[tokio::test]
async fn a_node_whose_disk_fails_leaves_its_partitions_to_the_others() {
    let homes = [(); 3].map(|()| Sandbox::new("node"));
    // With this signal ignored, a limit on the size of files makes every write fail.
    let start = homes[0].start_command(&[]);
    let mut shell = Command::new("sh");
    shell
        .args(["-c", "trap '' XFSZ; exec \"$@\"", "sh"])
        .stderr(Stdio::null());
    shell.arg(start.get_program()).args(start.get_args());
    let failing = Broker::spawn_as_is(shell);
    let others = [1, 2].map(|home| homes[home].start(&["--join", &failing.address]));
    failing.out(&["topic", "create", "t", "--partitions", "3"]);
    let all_vote =
        || failing.json(&["cluster", "status"])["voters"] == serde_json::json!([1, 2, 3]);
    while !all_vote() {
        sleep(Duration::from_millis(50)).await;
    }
    let write = |line| {
        for partition in ["0", "1", "2"] {
            others[0].out_with(&["topic", "produce", "t", "--partition", partition], line);
        }
    };
    write("before\n");

    let pid = Pid::from_raw(failing.pid().try_into().unwrap());
    prlimit(
        pid,
        Resource::Fsize,
        Rlimit {
            current: Some(0),
            maximum: None,
        },
    )
    .unwrap();
    write("after\n");
    assert_eq!(failing.ended(), Some(7));
    let read = others[1].out(&["topic", "consume", "t", "--from", "start", "--max", "6"]);
    assert_eq!(
        (
            read.matches("before").count(),
            read.matches("after").count()
        ),
        (3, 3),
        "{read}"
    );
    let status = others[1].json(&["cluster", "status"]);
    assert_eq!(status["nodes"][0]["state"], "down");
    assert_eq!(status["nodes"][1]["version"], env!("CARGO_PKG_VERSION"));
}

#[tokio::test]
async fn a_delayed_record_that_is_damaged_in_its_first_second_is_repaired_and_delivered() {
    let three = Three::start(ClientOptions::named("test")).await;
    let node = &three.nodes[0];
    node.out(&[
        "topic",
        "create",
        "d",
        "--partitions",
        "1",
        "--config",
        "delivery.delay=true",
    ]);
    let leader = three.cluster.topic_or_create("d").await.unwrap().partitions[0]
        .leader
        .unwrap();
    let segment =
        three.homes[usize::try_from(leader).unwrap() - 1].path("data/d-0/00000000000000000000.log");

    // A leader checks all reads until a second after its first record.
    node.out_with(&["topic", "produce", "d"], "first\n");
    sleep(Duration::from_millis(2_100)).await;
    let file = disk().open(&segment, OpenMode::Write).unwrap();
    let in_next_record = file.len().unwrap() + 67;

    let delayed = r#"{"value": "later", "headers": {"walser-deliver-after": "500"}}"#;
    node.out_with(&["topic", "produce", "d", "--json"], delayed);
    file.write_all_at(&[IoSlice::new(b"!")], in_next_record)
        .unwrap();

    sleep(Duration::from_secs(2)).await;
    let read = node.out(&[
        "topic", "consume", "d", "--from", "start", "--follow", "--max", "2",
    ]);
    assert_eq!(read, "first\nlater\n");
}

async fn committed(admin: &Admin) -> Option<i64> {
    let offsets: Vec<CommittedOffset> = admin.group_offsets(GROUP, None).await.ok()?;
    offsets.first().map(|committed| committed.offset.0)
}

/// Waits until all nodes have the group's offsets. Returns the address of its coordinator.
async fn in_sync_coordinator(admin: &Admin, cluster: &Cluster) -> String {
    let found = timeout(START_WAIT, async {
        loop {
            let topics = admin.list_topics().await.expect("topics can be listed");
            let mut offsets = topics
                .iter()
                .filter(|topic| &*topic.name == "__consumer_offsets");
            let partition = offsets
                .next()
                .map(|topic| &topic.partitions[GROUP_PARTITION]);
            if let Some(partition) = partition.filter(|partition| partition.isr.len() == 3) {
                let nodes = cluster.info().brokers;
                let mut nodes = nodes
                    .iter()
                    .filter(|node| Some(node.id) == partition.leader);
                return nodes.next().expect("the leader is alive").address();
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
    found
        .await
        .expect("the group's offsets are replicated in time")
}
