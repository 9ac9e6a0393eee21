//! Queues: the state machines of `coordinators::queue`, driven at the leaders of partitions and
//! over the partitions of `__share_group_state`. A queue is one group's view of one partition,
//! which Kafka calls a share partition.
//!
//! A front end keeps a [`QueueConsumer`] for each of its clients. A queue is opened when the first
//! consumer asks for it, and closed when nobody needs it. One task for each group stores progress,
//! runs timers and writes dead letters, so a request that is cancelled leaves nothing half done.
//!
//! Lock order: an index of keys, the subscriptions, a subscription's filters, a consumer, the table
//! of groups, a group's queues, one queue.

mod amqp_queues;
mod common;
mod consumer;
mod dead_letters;
mod deleted;
mod direct;
mod dropped;
mod fetch;
mod group;
mod invalidate;
mod key_index;
mod keyed_queues;
mod leader_queue;
mod leases;
mod load;
mod machine;
mod match_pass;
mod offsets;
mod run;
mod scan;
mod stats;
mod store;
mod table;
mod waiting_line;

// Front ends use the types of the state machine.
pub use self::amqp_queues::progress_names;
pub use self::consumer::{QueueConsumer, SettleError, TooManyQueues};
pub use self::direct::DirectQueue;
pub use self::fetch::{AcquiredBatches, FetchLimits, FetchResults};
pub use self::leases::{
    LEASE_RESPONSE_BYTES, Leasable, LeaseSubscription, LeaseUpdate, LeasedRecord, Leases,
    PartitionOrder, RecordSelector,
};
pub(crate) use self::stats::CountQueues;
pub use self::stats::QueueStats;
pub use self::table::Queues;
pub use crate::drops::{ConsumerKind, DropCounters};
pub use coordinators::queue::limits::{NAME_BYTES_MAX, OPEN_RECORDS_MAX};
pub use coordinators::queue::{
    AcknowledgeType, AcknowledgedRange, ConsumerId, Delivery, FetchBudget, InFlightSnapshot,
    InFlightState, Lease, LeaseExtension, NotAcquired, OrderingKeyHash, SharePartition, anchored,
    keyed,
};
pub use replicas::topics::SHARE_STATE_TOPIC;
