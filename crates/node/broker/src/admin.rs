//! Administrative operations, each carried out in one way: authorize, plan, charge, apply, audit.
//!
//! The protocols and the HTTP API only translate their requests into these operations. The layers
//! above define further ones, which hold their own handles. Each operation supports a dry run, and
//! writes an entry to the audit log with the old and new values that it knows.

mod cluster;
mod execute;
mod groups;
mod operation;
mod policy;
mod records;
mod settings;
mod topics;

pub use self::cluster::{
    ClusterOperationError, ElectLeaders, ElectionType, Reassign, RecoverPartitions,
    UnregisterBroker, UpdateFeatures,
};
pub use self::groups::{
    DeleteGroup, DeleteShareOffsets, GroupOffsets, OLD_OFFSETS_TIMEOUT, ResetOffsets,
};
pub use self::operation::{
    AdminError, AdminOperation, AdminResult, Administration, ChangePlan, DONE, ExecutionMode,
    QuotaEnforcement, Requester, SingleOperation, value_change,
};
pub(crate) use self::policy::Authorized;
pub use self::policy::PolicyChangeError;
pub use self::records::DeleteRecords;
pub use self::topics::DeleteTopic;
