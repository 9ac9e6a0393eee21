//! RocketMQ: gRPC calls, translated to operations of the gateway. `remoting` does the same for classic clients.
//!
//! Every node answers every call. A handler checks the request, and asks the caller's agent.
//!
//! Invariant: nothing here is durable. Handles and transaction ids name offsets in the log, so a client can go on
//! at any other node. docs/design/rocketmq.md has the reasons.

mod agent;
mod authority;
mod call;
mod checks;
mod dispatch;
mod driver;
mod executor;
mod grpc;
mod guests;
mod handlers;
mod handles;
mod inflow;
mod limits;
mod listener;
mod login;
mod message;
mod names;
mod peer;
mod proto;
mod pulling;
mod remoting;
mod sessions;
mod shared;
mod status;
mod unsent;

use std::sync::Arc;

use gateway::Gateway;

use self::driver::halves::{self, TransactionChecks};
use self::driver::serving::Driver;
use self::driver::trace::{self, Trace};
pub use self::listener::Server;
pub use self::remoting::RemotingServer;

/// Starts what every node runs for RocketMQ. Any node may lead its partitions, so that does not depend on a listener.
pub fn attach(gateway: &Gateway) {
    let remote = gateway.remote();
    let node = remote.replicas.node.clone();
    let delays = remote.drivers.delays.clone();
    let (trace, events) = Trace::new(node.clone());
    let driver = Arc::new(Driver {
        remote: remote.clone(),
        trace,
        checkers: Default::default(),
        notification_sink: Default::default(),
    });

    remote.router.link().serve(&driver, Driver::answer);
    remote.router.serve(&driver, Driver::ask_producer);
    remote.spawn(trace::write(remote.clone(), events));
    gateway.attach(&driver);
    remote.spawn(halves::run(Arc::new(TransactionChecks { node, delays, driver })));
}
