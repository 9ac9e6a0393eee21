//! The findings about mirrors. They name no topic or group, because `walser mirror status` checks who may see those.

use broker::mirrors::{Phase, Stage};
use gateway::Agent;

use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeReply, NodeRequest, ask_all_within};

/// What is wrong with one mirror.
pub(super) enum Fault {
    Stalled,
    Incomplete,
    /// This many partitions have stopped.
    Stopped(usize),
    Paused,
    UnfinishedRestore,
}

/// Finds the faults of all mirrors, each with the name of its mirror.
pub(super) async fn faults(agent: &Agent) -> Vec<(String, Fault)> {
    let image = agent.gateway().image();
    if image.mirrors().next().is_none() {
        return Vec::new();
    }

    let asking_incomplete = named(agent, NodeRequest::IncompleteMirrors);
    let (stalled, incomplete) =
        futures_util::future::join(named(agent, NodeRequest::Stalled), asking_incomplete).await;

    let mut faults = Vec::new();
    for (name, mirror) in image.mirrors() {
        let fault = match mirror.stage {
            Stage::Paused if mirror.is_restore() => Some(Fault::UnfinishedRestore),
            Stage::Paused => Some(Fault::Paused),
            _ if stalled.iter().any(|it| it == name) => Some(Fault::Stalled),
            Stage::Copying | Stage::Promoting if incomplete.iter().any(|it| it == name) => {
                Some(Fault::Incomplete)
            }
            _ => None,
        };
        faults.extend(fault.map(|fault| (name.to_owned(), fault)));

        let stopped = image.mirrored(name).filter(|(_, it)| matches!(it.phase, Phase::Stopped(_)));
        if let count @ 1.. = stopped.count() {
            faults.push((name.to_owned(), Fault::Stopped(count)));
        }
    }
    faults
}

/// Sends `ask` to all nodes, and collects the names of the mirrors in their replies.
async fn named(agent: &Agent, ask: NodeRequest) -> Vec<String> {
    let mut names = Vec::new();
    for (_, reply) in ask_all_within(agent, &ask, SCRAPE_WAIT).await.replies {
        if let NodeReply::Stalled(more) = reply {
            names.extend(more);
        }
    }
    names
}
