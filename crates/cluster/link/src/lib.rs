//! The one way in which a node sends requests to the nodes of its cluster, itself included.
//!
//! A [`Request`] declares its [`Effect`], and travels with an id and a [`Validity`]: the epoch of
//! its sender, and a deadline. The receiver checks both before each step of the handler. So a
//! request that a frozen node or the network has held back changes nothing, and no feature needs a
//! guard of its own.
//!
//! The link sends nothing twice, and stores nothing. `docs/design/link.md` has the reasons.
//!
//! | file | what it has |
//! |---|---|
//! | `request`, `validity`, `error` | what callers and handlers see |
//! | `link`, `handlers` | calls, and the table of what this node serves |
//! | `outgoing`, `incoming` | the two ends of a connection |
//! | `frames`, `socket`, `clock_offset` | bytes, and deadlines on another node's clock |

mod clock_offset;
mod error;
mod frames;
mod handlers;
mod incoming;
mod link;
mod outgoing;
mod request;
mod socket;
mod validity;

pub use error::{CallError, FailureCause, Rejection};
pub use frames::{Hello, OPEN_LINK};
pub use handlers::SignalReader;
pub use link::{ClusterMembership, Link};
pub use request::{Effect, Request, Signal, TrafficClass};
pub use socket::FrameReader;
pub use validity::{NodeEpoch, NodeId, Validity};

/// Implements [`Request`] for a type whose values all have the same effect. The arguments are the
/// type, its name, its [`Effect`], its [`TrafficClass`], and its response.
#[macro_export]
macro_rules! request {
    ($request:ty, $name:literal, $effect:ident, $class:ident => $response:ty) => {
        impl $crate::Request for $request {
            const NAME: &'static str = $name;
            type Response = $response;

            fn effect(&self) -> $crate::Effect {
                $crate::Effect::$effect
            }

            fn class(&self) -> $crate::TrafficClass {
                $crate::TrafficClass::$class
            }
        }
    };
}

#[cfg(test)]
mod tests;
