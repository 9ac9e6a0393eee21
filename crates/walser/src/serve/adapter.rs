//! What a protocol or an application implements to take part in the start and the stop of a node.
//!
//! Every build has the [`Entry`] of every protocol, so that it can name the Cargo feature that it
//! lacks. Only a build with that feature has the [`Adapter`].

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use broker::{Broker, NodeInStartup};
use env::Env;
use gateway::Gateway;

use super::failure::StartError;
use super::sockets::{Binder, ListenerSetting};

/// Describes a protocol, whether or not this build has it.
pub(super) struct Entry {
    /// The settings that switch its listeners on.
    pub(super) listeners: &'static [ListenerSetting],
    /// `None` if a cluster can do without the protocol on some of its nodes.
    pub(super) driver: Option<RequiredDriver>,
    /// `None` if this build lacks the protocol.
    pub(super) adapter: Option<fn() -> Box<dyn Adapter>>,
}

/// A driver that every node needs once the cluster uses it, because any node may lead its
/// partitions.
pub(super) struct RequiredDriver {
    /// The Cargo feature that adds the driver.
    pub(super) feature: &'static str,
    /// Whether the cluster has state that needs the driver.
    pub(super) is_used: fn(&Broker) -> bool,
}

/// Creates an adapter that has bound nothing yet.
pub(super) fn new_adapter<A: Adapter + Default + 'static>() -> Box<dyn Adapter> {
    Box::<A>::default()
}

/// Connects one protocol to a node. The node calls the methods in the order in which they stand
/// here.
pub(super) trait Adapter: Send + Sync {
    /// Binds the listeners and checks the settings. The data directory is not open yet.
    #[env::boxed]
    async fn bind(&mut self, _binder: &mut Binder<'_>) -> Result<(), StartError> {
        Ok(())
    }

    /// Serves clients while the node still waits for its cluster. `None` leaves their connections
    /// waiting.
    fn serve_during_startup<'a>(
        &'a mut self,
        _waiting_node: &'a NodeInStartup,
    ) -> Option<EndlessFuture<'a>> {
        None
    }

    /// Starts the protocol's background tasks, which every node runs even without a listener.
    /// `plain_env` connects without the TLS that nodes use among themselves.
    fn attach(&mut self, _gateway: &Gateway, _plain_env: &Env) {}

    /// Adds the protocol's routes to the HTTP API.
    #[cfg(feature = "http")]
    fn add_routes(&self, _additions: &mut http::routes::Additions) {}

    /// Starts to accept connections on the listeners that [`Adapter::bind`] has bound.
    fn serve(&mut self, _context: &ServeContext<'_>) {}

    /// Does the protocol's part of one phase of a clean stop. The node calls it once for each
    /// phase.
    #[env::boxed]
    async fn stop(&mut self, _phase: StopPhase, _gateway: &Gateway) {}
}

/// What a front end needs of the node that it serves.
pub(super) struct ServeContext<'a> {
    pub(super) gateway: &'a Arc<Gateway>,
    /// How many files and sockets the process may have open. Front ends derive their limits on
    /// connections from it.
    pub(super) open_files_max: usize,
    /// What all protocols add to the HTTP API.
    #[cfg(feature = "http")]
    pub(super) http_additions: http::routes::Additions,
}

/// The phases of a clean stop, in their order. The node leads its partitions until `FinishWork` is
/// over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopPhase {
    /// Readiness probes begin to fail, so that load balancers choose other nodes.
    FailReadiness,
    /// Front ends that can send their clients to other nodes do so, and stop.
    RedirectClients,
    /// Front ends with sessions store them, and stop.
    StoreSessions,
    /// Front ends that drain their connections accept no new ones.
    StopAccepting,
    /// Those connections end. Their last messages and acknowledgements need this node's partitions.
    DrainConnections,
    /// Drivers finish the work that they have begun.
    FinishWork,
    /// The HTTP servers stop. Other nodes lead the partitions by now.
    CloseHttp,
    /// All remaining front ends stop.
    CloseRemaining,
}

/// Work that goes on until its future is dropped.
pub(super) type EndlessFuture<'a> = Pin<Box<dyn Future<Output = Infallible> + Send + 'a>>;

/// Polls all `futures` in their order. They never complete, so this runs until the returned future
/// is dropped.
pub(super) async fn run_all(mut futures: Vec<EndlessFuture<'_>>) -> Infallible {
    std::future::poll_fn(|context| {
        for future in &mut futures {
            let Poll::Pending = future.as_mut().poll(context);
        }
        Poll::Pending
    })
    .await
}
