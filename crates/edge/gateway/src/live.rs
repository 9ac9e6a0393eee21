//! Messages on subjects, which pass beside the log, and the services on top of them.
//!
//! A front end gives each connection a [`Client`] with a [`Sink`]. The switchboard of a node knows the interests of all nodes,
//! so a message takes at most one hop. A declaration turns the messages of a pattern into calls of actors, requests of a
//! timed service, or records of a topic.
//!
//! `docs/design/services.md` has the reasons.

mod admin;
mod answering;
mod asking;
pub(crate) mod board;
mod calls;
mod client;
mod discovery;
mod feeds;
mod inboxes;
mod instances;
mod mesh;
mod orders;
mod party;
mod record;
mod routing;
pub(crate) mod signal;
mod silence;
pub(crate) mod sink;
mod storing;
mod subscribing;
mod table;
mod timers;

pub use admin::{LiveActor, Service};
pub use asking::{Reply, Watch};
pub use client::{Client, Pause};
pub use instances::{Endpoint, Instance};
pub use orders::Order;
pub use party::Refusal;
pub use sink::{Delivery, Fill, Notice, Round, Sink};
