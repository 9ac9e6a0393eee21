//! When `walser cluster check --stop-hook` stops waiting although no broker has agreed: when the whole cluster stops.
//!
//! The hook asks a name that stands for the ready nodes. That name has no address while all nodes stop, and also while all others are
//! catching up. Only the stopping node itself can tell these two apart.

use std::time::Duration;

use env::Env;
use env::clock::{Deadline, timeout};
use insight::request::InsightRequest;

use super::recover::Node;
use crate::cli::remote::Remote;

/// After so long without a broker to ask, the hook assumes that the whole cluster stops.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The time for a TCP connection, and for the answer of the stopping node.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Measures for how long there has been no broker to ask, and no node to wait for.
pub(super) struct Silence(Deadline);

impl Silence {
    pub(super) fn begin() -> Silence {
        Silence(Deadline::after(SILENCE_MAX))
    }

    /// Looks once more, and returns whether the silence has lasted long enough.
    pub(super) async fn has_lasted(&mut self, remote: &Remote) -> bool {
        if may_have_open_port(&remote.bootstrap_server).await || others_catch_up(remote).await {
            *self = Silence::begin();
        }
        self.0.has_passed()
    }
}

/// A broker that is slow or refuses the login is still there, so only TCP counts. A name server that fails says nothing about brokers.
async fn may_have_open_port(addresses: &str) -> bool {
    let env = Env::system();
    for item in addresses.split(',').map(str::trim) {
        let address = item.split_once("://").map_or(item, |(_, address)| address);
        match timeout(ANSWER_WITHIN, env.net.resolve(address)).await {
            Some(Ok(_)) => {}
            Some(Err(error)) if !is_temporary(&error) => continue,
            _ => return true,
        }
        if let Some(Ok(_)) = timeout(ANSWER_WITHIN, broker::security::connect(&env, address)).await
        {
            return true;
        }
    }
    false
}

/// Whether a look-up has failed with `EAI_AGAIN`. The standard library keeps only its text, which differs between glibc and musl.
fn is_temporary(error: &std::io::Error) -> bool {
    let text = error.to_string();
    text.contains("Temporary failure") || text.contains("Try again")
}

/// Asks the node in `WALSER_BOOTSTRAP_SERVER`, which is the stopping one. `false` if that does not answer.
async fn others_catch_up(remote: &Remote) -> bool {
    let Ok(own_address) = std::env::var("WALSER_BOOTSTRAP_SERVER") else { return false };
    let question = async {
        let node = Node::reach_among(remote, &own_address).await?;
        node.administer::<bool>(InsightRequest::OthersCatchUp).await
    };
    matches!(timeout(ANSWER_WITHIN, question).await, Some(Ok(true)))
}
