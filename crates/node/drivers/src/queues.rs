//! Queues: the state machines of `coordinators::queue`, driven at the leaders of partitions and over the
//! partitions of `__share_group_state`.
//!
//! A front end keeps a [`Consumer`] for each of its clients. A queue is opened when the first consumer asks for
//! it, and closed when nobody needs it. One task for each group stores progress, runs timers and writes dead
//! letters, so a request that is cancelled leaves nothing half done.
//!
//! Lock order: an index of keys, the subscriptions, a consumer, the table of groups, a group's queues, one queue.

mod census;
mod consumer;
mod dead_letters;
mod deleted;
mod direct;
mod fetch;
mod forget;
mod group;
mod index;
mod keys;
mod leases;
mod led;
mod machine;
mod missed;
mod offsets;
mod resume;
mod routed;
mod run;
mod scan;
mod store;
mod table;
mod terms;

// Front ends use the types of the state machine.
pub use self::census::Census;
pub(crate) use self::census::CountQueues;
pub use self::consumer::{Consumer, SettleError, TooManyQueues};
pub use self::direct::DirectQueue;
pub use self::fetch::{Acquired, Demand, Fetched};
pub use self::leases::{ANSWER_BYTES, Disposal, Leased, Leases, Selector, Subscription};
pub use self::routed::progress_names;
pub use self::table::Queues;
pub use crate::drops::{Drops, Reader};
pub use coordinators::queue::limits::{NAME_BYTES_MAX, OPEN_RECORDS_MAX};
pub use coordinators::queue::{
    Allowance, Delivery, Extension, Holder, Lease, Line, NotHeld, OpenRecordState, Queue,
    QueueExcerpt, Settlement, Verdict, anchored, keyed,
};
pub use replicas::topics::SHARE_STATE_TOPIC;
