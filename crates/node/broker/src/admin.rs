//! Administrative operations, each carried out in one way: authorize, plan, charge, apply, audit.
//!
//! The protocols and the HTTP API only translate their requests into these operations. Each
//! operation supports a dry run, and writes an entry to the audit log with the old and new values
//! that it knows.

mod cluster;
mod execute;
mod operation;
mod settings;
mod topics;

pub use self::cluster::{
    ClusterOperation, ClusterOperationError, ElectLeaders, ElectionType, Reassign,
    RecoverPartitions, UnregisterBroker, UpdateFeatures,
};
pub use self::operation::{
    AdminError, AdminOperation, AdminResult, Administration, ChangePlan, ExecutionMode,
    QuotaEnforcement, Requester,
};
pub use self::topics::DeleteTopic;
