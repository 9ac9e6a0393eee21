//! Administrative operations, each carried out in one way: authorize, plan, charge, apply, audit.
//!
//! The protocols and the HTTP API only translate their requests into these operations. So every
//! operation has a dry run, and an entry in the audit log with its old and new values.

mod cluster;
mod execute;
mod operation;
mod settings;
mod topics;

pub use self::cluster::{
    ClusterOperation, ClusterRefusal, ElectLeaders, Election, Reassign, RecoverPartitions,
    UnregisterBroker, UpdateFeatures,
};
pub use self::operation::{
    AdminError, AdminOperation, Administration, Author, Mode, Outcome, Plan, Throttling,
};
pub use self::topics::DeleteTopic;
