//! When `walser cluster check --stop-hook` stops waiting although no broker has agreed: when the
//! whole cluster stops.
//!
//! The hook asks a name that stands for the ready nodes. That name has no address while all nodes
//! stop, and also while all others are catching up. Only the stopping node itself can tell these
//! two apart.

use std::time::Duration;

use env::Env;
use env::clock::{Deadline, timeout};
use insight::request::InsightRequest;

use super::recover::NodeClient;
use crate::cli::connection::ConnectionArgs;

/// After so long without a broker to ask, the hook assumes that the whole cluster stops.
const NO_BROKER_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for a TCP connection, and for the response of the stopping node.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Detects that the whole cluster is stopping: for some time, there has been no broker to ask, and
/// no node to wait for.
pub(super) struct ShutdownDetector(Deadline);

impl ShutdownDetector {
    pub(super) fn new() -> ShutdownDetector {
        ShutdownDetector(Deadline::after(NO_BROKER_TIMEOUT))
    }

    /// Probes the cluster once more. Returns whether no broker has listened, and no node has been
    /// catching up, for [`NO_BROKER_TIMEOUT`].
    pub(super) async fn is_cluster_stopping(&mut self, connection: &ConnectionArgs) -> bool {
        if may_have_open_port(&connection.bootstrap_server).await
            || are_other_nodes_catching_up(connection).await
        {
            *self = ShutdownDetector::new();
        }
        self.0.has_passed()
    }
}

/// Whether any of the comma-separated `addresses` may have a broker. A broker that is slow or
/// rejects the login is still there, so only TCP counts. A name server that fails says nothing
/// about brokers, so that counts as a yes.
async fn may_have_open_port(addresses: &str) -> bool {
    let env = Env::system();
    for item in addresses.split(',').map(str::trim) {
        let address = item.split_once("://").map_or(item, |(_, address)| address);
        match timeout(PROBE_TIMEOUT, env.net.resolve(address)).await {
            Some(Ok(_)) => {}
            Some(Err(error)) if !is_temporary(&error) => continue,
            _ => return true,
        }
        if let Some(Ok(_)) = timeout(PROBE_TIMEOUT, broker::security::connect(&env, address)).await
        {
            return true;
        }
    }
    false
}

/// Whether a look-up has failed with `EAI_AGAIN`. The standard library keeps only its text, which
/// differs between glibc and musl.
fn is_temporary(error: &std::io::Error) -> bool {
    let text = error.to_string();
    text.contains("Temporary failure") || text.contains("Try again")
}

/// Asks the stopping node, the one in `WALSER_BOOTSTRAP_SERVER`, whether other nodes are catching
/// up. `false` if it does not respond.
async fn are_other_nodes_catching_up(connection: &ConnectionArgs) -> bool {
    let Ok(local_address) = std::env::var("WALSER_BOOTSTRAP_SERVER") else {
        return false;
    };
    let request = async {
        let node = NodeClient::connect_to_any(connection, &local_address).await?;
        node.call_admin::<bool>(InsightRequest::OthersCatchUp).await
    };
    matches!(timeout(PROBE_TIMEOUT, request).await, Some(Ok(true)))
}
