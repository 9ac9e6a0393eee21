//! RocketMQ: gRPC calls, translated to operations of the gateway. `remoting` does the same for
//! classic clients.
//!
//! Every node answers every call. A handler checks the request, and asks the caller's agent.
//!
//! Invariant: nothing here is durable. Handles and transaction ids name offsets in the log, so a
//! client can go on at any other node. docs/design/rocketmq.md has the reasons.

mod agent;
mod authority;
mod call;
mod checks;
mod connection_memory;
mod dispatch;
mod driver;
mod executor;
mod grpc;
mod guests;
mod handlers;
mod handles;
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

use self::driver::serving::Driver;
use self::driver::trace::{self, Trace};
use self::driver::transaction_checks::{self, TransactionChecks};
pub use self::listener::Server;
pub use self::remoting::RemotingServer;

/// Starts what every node runs for RocketMQ: the handlers of requests between nodes, message
/// tracing and transaction checks. Any node may lead a partition with RocketMQ messages, so this
/// does not depend on a listener.
pub fn attach(gateway: &Gateway) {
    let internal_client = gateway.internal_client();
    let node = internal_client.replicas.node.clone();
    let delays = internal_client.drivers.delays.clone();
    let (trace, events) = Trace::new(node.clone());
    let driver = Arc::new(Driver {
        internal_client: internal_client.clone(),
        trace,
        transaction_checkers: Default::default(),
        notification_sink: Default::default(),
    });

    internal_client
        .router
        .link()
        .serve(&driver, Driver::handle_node_request);
    internal_client
        .router
        .serve(&driver, Driver::handle_check_request);
    internal_client.spawn(trace::write_trace_events(internal_client.clone(), events));
    gateway.attach_extension(&driver);
    internal_client.spawn(transaction_checks::run_transaction_checks(Arc::new(
        TransactionChecks {
            node,
            delays,
            driver,
        },
    )));
}
