//! Publishing and subscribing by hierarchical names, with sessions, wills and retained messages.
//!
//! Rules map names to ordinary topics. A [`Packer`] turns messages into batches. Each node follows a mapped partition
//! once, and passes its records to the [`Session`]s whose filters select them. A session that cannot keep up reads the
//! log by itself. The steward serves the shards of `__mqtt_state` that this node leads.
//!
//! `docs/design/mqtt.md` has the reasons.

mod admin;
mod catching_up;
mod delivering;
pub(crate) mod following;
mod hidden;
pub(crate) mod hub;
pub(crate) mod inbox;
mod lease;
pub(crate) mod mapping;
mod orders;
mod publishing;
pub(crate) mod record;
pub(crate) mod remote;
mod rewinding;
mod scan;
mod session;
mod sharing;
pub(crate) mod steward;
mod subscribing;

pub use broker::sessions::{
    Branch, Census, Kept, Message, Page, Parcel, Progress, Properties, Release, Sent, Source,
    Subscription, Summary, Will,
};
pub use delivering::{Delivery, Origin};
pub use lease::Lease;
pub use orders::Order;
pub use publishing::Packer;
pub use session::{Arrival, Session};
pub use subscribing::{Retaining, Wish};

pub use crate::task::Eviction;
