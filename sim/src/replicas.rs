//! Looks into the nodes, to check what no client can see.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use broker::TopicRef;
use broker::read::Isolation;
use env::clock::sleep;
use records::Offset;
use walser::serve::Running;

use crate::history;
use crate::host::TICK;
use crate::workloads::log::{LogHistory, TOPIC};
use crate::world::World;

/// Whether each node is ready, and sees all nodes alive and all partitions with three replicas in sync.
pub(crate) fn are_in_sync(world: &World) -> bool {
    world.hosts.values().all(|host| {
        let Some(running) = host.running() else { return false };
        let image = running.gateway().image();
        let mut partitions = image.topics().flat_map(|topic| topic.partitions.iter());

        image.brokers().filter(|node| !node.fenced).count() == world.hosts.len()
            && running.gateway().remote().node().quorum_status().voters.len() >= 3
            && partitions.all(|partition| {
                partition.leader.is_some()
                    && partition.replicas.len() == 3
                    && partition.isr.len() == 3
            })
    })
}

/// Checks that each replica has exactly the records that the consumer has read.
pub(crate) fn compare(world: &mut World, log: &LogHistory) -> Result<()> {
    let mut checks = Vec::new();
    for host in world.hosts.values() {
        history::digest(host.disk.changes());
        let running = host.running().context("a node is not ready")?;
        let process = host.process.as_ref().context("a node does not run")?;

        for (number, expected) in (0..).zip(log.read()) {
            let comparing = compare_one(running.clone(), number, expected);
            checks.push(process.runtime.spawn(async {
                if let Err(error) = comparing.await {
                    history::end(Err(error));
                }
            }));
        }
    }
    world.run_until("all replicas are equal", |_| checks.iter().all(|check| check.is_finished()))
}

async fn compare_one(running: Arc<Running>, number: i32, expected: Vec<Vec<u8>>) -> Result<()> {
    let replicas = &running.gateway().remote().replicas;
    let Ok(topic) = replicas.topic(TopicRef::Name(TOPIC)) else { return Ok(()) };
    let Some(partition) = topic.partitions().into_iter().find(|it| it.id().index == number) else {
        return Ok(());
    };

    let mut next = 0;
    // The balancer may move the replica away meanwhile.
    while next < expected.len() && !partition.is_retired() {
        if let Ok(window) = replicas
            .read_entries(&partition, Offset(next.try_into()?), Isolation::Uncommitted)
            .await
        {
            for (entry, value) in window.entries.iter().zip(&expected[next..]) {
                ensure!(
                    entry.record().value == Some(value),
                    "node {} has another record at offset {next} of partition {number}",
                    replicas.node.id
                );
                next += 1;
            }
        }
        sleep(TICK).await;
    }
    history::count("replicas");
    Ok(())
}
