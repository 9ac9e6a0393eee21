//! Several nodes of one program as a cluster on this machine.
//!
//! Everything that makes a node a member is in its settings. A node keeps its directory and its
//! ports, so it can be killed and started again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{
    BrokerProcess, FLOOR_FOLLOWER, FLOOR_LEADER, PreparedBroker, Program, ProgramPaths,
    QUORUM_VOTERS, TIMEOUT, assigned_ports,
};
use crate::client::Client;
use crate::machine::{now, sleep};

/// The address of every node and controller.
const HOST: &str = "127.0.0.1";

/// Starts `count` nodes of a program with their data below `dir`, and waits until each lists all of
/// them as brokers. A single node is also pinned to its core.
pub(crate) fn start(
    programs: &ProgramPaths,
    program: Program,
    dir: &Path,
    count: usize,
) -> Result<Vec<BrokerProcess>> {
    if count == 1 {
        return Ok(vec![BrokerProcess::start(programs, program, dir, &[])?]);
    }

    let mut nodes = Vec::new();
    if program == Program::Floor {
        // The leader connects to its followers as it starts.
        for node_index in (0..count).rev() {
            let mut node = spawn(programs, program, dir, node_index, count)?;
            node.wait_until_listening()?;
            nodes.insert(0, node);
        }
        return Ok(nodes);
    }

    for node_index in 0..count {
        let mut node = spawn(programs, program, dir, node_index, count)?;
        // Walser's first node starts a cluster, which the others join. Kafka's nodes need each
        // other to start.
        if program == Program::Walser {
            node.wait_until_listening()?;
        }
        nodes.push(node);
    }

    nodes
        .iter_mut()
        .try_for_each(BrokerProcess::wait_until_listening)?;
    // A node listens before it gets replicas. A topic of that moment would have no leader on it.
    let started_at = now();
    for node in &nodes {
        while !Client::connect(node.address)
            .and_then(|mut client| client.broker_count())
            .is_ok_and(|brokers| brokers == count)
        {
            ensure!(
                started_at.elapsed() < TIMEOUT,
                "the nodes of {program} did not become a cluster"
            );
            sleep(Duration::from_millis(20));
        }
    }
    Ok(nodes)
}

/// Starts one of `count` nodes, for the first time or again, with the settings that make it a
/// member of the cluster.
pub(crate) fn spawn(
    programs: &ProgramPaths,
    program: Program,
    dir: &Path,
    node_index: usize,
    count: usize,
) -> Result<BrokerProcess> {
    let address_setting = |key: &str, node| -> Result<(String, String)> {
        Ok((
            key.to_owned(),
            format!("{HOST}:{}", assigned_ports(&node_dir(dir, node)?)?.0),
        ))
    };
    let settings = match program {
        Program::Walser if node_index == 0 => Vec::new(),
        Program::Walser => vec![address_setting("cluster.join", 0)?],
        Program::Floor if node_index == 0 => (1..count)
            .map(|node| address_setting(FLOOR_FOLLOWER, node))
            .collect::<Result<_>>()?,
        Program::Floor => vec![address_setting(FLOOR_LEADER, 0)?],
        Program::Kafka => kafka_settings(dir, node_index, count)?,
    };
    PreparedBroker::new(programs, program, &node_dir(dir, node_index)?, &settings)?.spawn()
}

/// Stops all nodes. Those of a cluster are killed, because the last ones of Kafka would wait for a
/// quorum.
pub(crate) fn stop(mut nodes: Vec<BrokerProcess>) -> Result<()> {
    nodes
        .iter_mut()
        .try_for_each(BrokerProcess::ensure_running)?;
    match nodes.pop() {
        Some(only) if nodes.is_empty() => only.stop(),
        _ => Ok(()),
    }
}

/// Pins a single node to the broker's core. The nodes of a cluster share all cores.
pub(crate) fn pin(nodes: &[BrokerProcess]) -> Result<()> {
    match nodes {
        [only] => only.pin(),
        _ => Ok(()),
    }
}

/// What a Kafka node needs to know of the others. Internal topics have as many replicas as there
/// are nodes, which is Kafka's default for three. Everything else keeps its default.
fn kafka_settings(dir: &Path, node_index: usize, count: usize) -> Result<Vec<(String, String)>> {
    let mut voters = Vec::new();
    for node in 0..count {
        let (_, controller) = assigned_ports(&node_dir(dir, node)?)?;
        voters.push(format!("{}@{HOST}:{controller}", node + 1));
    }

    let mut settings = vec![
        ("node.id".to_owned(), (node_index + 1).to_string()),
        (QUORUM_VOTERS.to_owned(), voters.join(",")),
    ];
    for key in [
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
        "share.coordinator.state.topic.replication.factor",
    ] {
        settings.push((key.to_owned(), count.to_string()));
    }
    Ok(settings)
}

/// The directory of a node, which exists afterwards.
#[expect(clippy::disallowed_methods, reason = "the benchmark's own directory")]
fn node_dir(dir: &Path, node_index: usize) -> Result<PathBuf> {
    let dir = dir.join(format!("node-{}", node_index + 1));
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}
