//! Several nodes of one program as a cluster on this machine.
//!
//! Everything that makes a node a member is in its settings. A node keeps its directory and its
//! ports, so it can be killed and started again.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{
    FLOOR_FOLLOWER, FLOOR_LEADER, Kind, PATIENCE, Peer, Prepared, Programs, QUORUM_VOTERS, ports,
};
use crate::client::Client;
use crate::machine::{now, pause};

/// The address of every node and controller.
const HOST: &str = "127.0.0.1";

/// Starts `count` nodes with their data below `dir`. One node alone is started like
/// [`Peer::start`].
pub(crate) fn start(
    programs: &Programs,
    kind: Kind,
    dir: &Path,
    count: usize,
) -> Result<Vec<Peer>> {
    if count == 1 {
        return Ok(vec![Peer::start(programs, kind, dir, &[])?]);
    }

    let mut nodes = Vec::new();
    if kind == Kind::Floor {
        // The leader connects to its followers as it starts.
        for number in (0..count).rev() {
            let mut node = spawn(programs, kind, dir, number, count)?;
            node.ready()?;
            nodes.insert(0, node);
        }
        return Ok(nodes);
    }

    for number in 0..count {
        let mut node = spawn(programs, kind, dir, number, count)?;
        // Walser's first node starts a cluster, which the others join. Kafka's nodes need each
        // other to start.
        if kind == Kind::Walser {
            node.ready()?;
        }
        nodes.push(node);
    }

    nodes.iter_mut().try_for_each(Peer::ready)?;
    // A node listens before it gets replicas. A topic of that moment would have no leader on it.
    let began = now();
    for node in &nodes {
        while !Client::connect(node.address)
            .and_then(|mut it| it.brokers())
            .is_ok_and(|n| n == count)
        {
            ensure!(began.elapsed() < PATIENCE, "the nodes of {kind} did not become a cluster");
            pause(Duration::from_millis(20));
        }
    }
    Ok(nodes)
}

/// Starts one of `count` nodes, for the first time or again.
pub(crate) fn spawn(
    programs: &Programs,
    kind: Kind,
    dir: &Path,
    number: usize,
    count: usize,
) -> Result<Peer> {
    let setting = |key: &str, node| -> Result<(String, String)> {
        Ok((key.to_owned(), format!("{HOST}:{}", ports(&node_dir(dir, node)?)?.0)))
    };
    let settings = match kind {
        Kind::Walser if number == 0 => Vec::new(),
        Kind::Walser => vec![setting("cluster.join", 0)?],
        Kind::Floor if number == 0 => {
            (1..count).map(|node| setting(FLOOR_FOLLOWER, node)).collect::<Result<_>>()?
        }
        Kind::Floor => vec![setting(FLOOR_LEADER, 0)?],
        Kind::Kafka => kafka_settings(dir, number, count)?,
    };
    Prepared::new(programs, kind, &node_dir(dir, number)?, &settings)?.spawn()
}

/// Stops all nodes. Those of a cluster are killed, because the last ones of Kafka would wait for a
/// quorum.
pub(crate) fn stop(mut nodes: Vec<Peer>) -> Result<()> {
    nodes.iter_mut().try_for_each(Peer::alive)?;
    match nodes.pop() {
        Some(only) if nodes.is_empty() => only.stop(),
        _ => Ok(()),
    }
}

/// Pins a single node to the broker's core. The nodes of a cluster share all cores.
pub(crate) fn pin(nodes: &[Peer]) -> Result<()> {
    match nodes {
        [only] => only.pin(),
        _ => Ok(()),
    }
}

/// What a Kafka node needs to know of the others. Internal topics have as many replicas as there
/// are nodes, which is Kafka's default for three. Everything else keeps its default.
fn kafka_settings(dir: &Path, number: usize, count: usize) -> Result<Vec<(String, String)>> {
    let mut voters = Vec::new();
    for node in 0..count {
        let (_, controller) = ports(&node_dir(dir, node)?)?;
        voters.push(format!("{}@{HOST}:{controller}", node + 1));
    }

    let mut settings = vec![
        ("node.id".to_owned(), (number + 1).to_string()),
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
fn node_dir(dir: &Path, number: usize) -> Result<PathBuf> {
    let dir = dir.join(format!("node-{}", number + 1));
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    Ok(dir)
}
