//! The load generator, and the floor server as a lower bound for the cost of that load.
//!
//! - [`Workload`] describes a load, [`run`] applies it to an address, and [`Outcome`] holds the
//!   results. The generator has one thread and one epoll, and builds all frames before it sends the
//!   first.
//! - [`floor`]: a server that does only what no broker can avoid.
//! - [`topics`]: creates and deletes topics and reads their high watermarks.
//!
//! The generator speaks only the Kafka protocol, so Apache Kafka, Walser and the floor server get
//! the same bytes. It starts no broker and measures no other process. No other crate depends on
//! this one.

mod clock;
mod cursor;
pub mod floor;
mod frames;
pub mod histogram;
mod input;
mod leaders;
mod outcome;
mod poller;
mod replay;
pub mod topics;
mod workload;

use std::net::SocketAddr;

use thiserror::Error;

pub use leaders::Placement;
pub use outcome::{
    ACHIEVED_SHARE_MIN, AckedBatch, BUSY_SHARE_MAX, Boundary, GeneratorUsage, Latency, Outcome,
    Verified,
};
pub use workload::{Arrivals, BatchShape, Mode, Workload};

/// Why a run has no result.
#[derive(Debug, Error)]
pub enum BenchError {
    /// The workload is invalid.
    #[error("invalid workload: {0}")]
    Workload(String),
    /// An I/O error of the system or the connection.
    #[error("{doing}: {source}")]
    Io {
        /// What the generator was doing.
        doing: String,
        /// The error.
        source: std::io::Error,
    },
    /// The peer sent an invalid response, or answered a set-up request with an error.
    #[error("{0}")]
    Protocol(String),
    /// The run is complete, but its figures must not be used.
    #[error("refused: {}", reasons.join("; "))]
    Refused {
        /// The reasons.
        reasons: Vec<String>,
        /// The figures, for inspection only.
        outcome: Box<Outcome>,
    },
}

/// Runs a workload against the cluster that the node at `address` belongs to.
///
/// # Errors
/// If anything makes the figures unusable; see [`BenchError`].
pub fn run(workload: &Workload, address: SocketAddr) -> Result<Outcome, BenchError> {
    run_with_callback(workload, address, &mut |_| {})
}

/// Like [`run`], and calls `on_boundary` on the generator's thread at the start and the end of the
/// measured time. It must be quick, because nothing is sent in the meantime.
///
/// # Errors
/// Like [`run`].
pub fn run_with_callback(
    workload: &Workload,
    address: SocketAddr,
    on_boundary: &mut dyn FnMut(Boundary),
) -> Result<Outcome, BenchError> {
    replay::run(workload, address, on_boundary)
}
