//! Typed services and actors over messages. `docs/guide/services-rust.md` is the manual.
//!
//! A program opens a [`Bus`]: in its own process, to another process, or to a broker. All else is
//! the same on each of these links, because a bus always speaks NATS. Without a broker, a hub
//! inside one of the programs is the server.
//!
//! ```text
//! let bus = Bus::in_process().await?;
//! let _greeter = bus.serve("greet", async |name: String, _| Ok(format!("hello, {name}"))).await?;
//! let greeting: String = bus.request("greet", "ada").await?;
//! ```
//!
//! Payloads are JSON, so that clients in other languages can take either side. The library needs a
//! tokio runtime.
//!
//! Deliberately absent: storage and failover without a broker, and payloads that are not JSON.

mod actor;
mod bus;
mod chain;
mod client;
mod error;
mod hub;
mod json;
mod limits;
mod options;
mod request;
mod service;
mod subscription;
mod wire;

pub use actor::Actor;
pub use actor::reference::ActorRef;
pub use actor::turn::{Activation, Turn};
pub use bus::Bus;
pub use error::{Error, Failure};
pub use options::Options;
pub use service::{Caller, Service};
pub use subjects::service::{Keyed, Mode, Per};
pub use subscription::{Message, Place, Subscription};
