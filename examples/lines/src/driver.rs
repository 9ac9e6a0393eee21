//! What every node keeps for the protocol, and what nodes ask of each other.

use std::sync::Arc;

use futures_util::future::join_all;
use gateway::limits::NODE_WAIT;
use gateway::link::{self};
use gateway::{Remote, Result};
use serde::{Deserialize, Serialize};

/// Each client that has logged in holds a clone of the value inside.
#[derive(Default)]
pub(crate) struct Clients(pub Arc<()>);

/// Asks a node for the number of its clients.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Count;

#[derive(Serialize, Deserialize)]
pub(crate) struct Counted(usize);

link::request!(Count, "lines.count", Read, Background => Result<Counted>);

impl Clients {
    pub(crate) async fn count_here(self: Arc<Clients>, _: Count) -> Result<Counted> {
        Ok(Counted(Arc::strong_count(&self.0) - 1))
    }
}

/// The clients of all live nodes.
pub(crate) async fn count_all(remote: &Remote) -> Result<usize> {
    let image = remote.node().image();
    let ask = |node| remote.router.at_node(node, &Count, NODE_WAIT);
    let answers =
        join_all(Vec::from_iter(image.brokers().filter(|it| !it.fenced).map(|it| ask(it.id))));
    answers.await.into_iter().map(|it| Ok(it?.0)).sum()
}
