//! Defines an administrative operation, with its requester, its plan and its result.

use std::fmt::Display;
use std::sync::Arc;

use access::{Action, Resource, ResourceKind};
use replicas::{Replicas, SubmitMode};
use security::{Caller, SecurityGuard, ValueChange};

use crate::cluster::Cluster;
use crate::configs::Settings;

/// Carries out administrative operations on one node.
#[derive(Debug)]
pub struct Administration {
    pub(crate) guard: Arc<SecurityGuard>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) cluster: Arc<Cluster>,
}

/// One change that a user can request.
pub trait AdminOperation: Send + Sized + 'static {
    /// Its name in the audit log.
    const AUDIT_NAME: &'static str;
    /// What it returns.
    type Output: Send + 'static;
    /// Why the broker does not carry it out.
    type Error: Display + Send + 'static;

    /// The permissions that it needs.
    fn permissions(&self) -> Vec<(Action, Resource<'_>)>;

    /// Describes what the operation would change now, for the audit log and the mutation quota.
    fn plan(&self, admin: &Administration) -> ChangePlan;

    /// Carries out several operations independently of each other. The results are in order.
    fn apply(
        operations: Vec<Self>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> impl Future<Output = Vec<Result<Self::Output, Self::Error>>> + Send;

    /// What the audit log says about an operation that was not rejected as a whole.
    fn audit_result(_output: &Self::Output) -> String {
        "done".to_owned()
    }
}

/// What an operation would change.
#[derive(Debug)]
pub struct ChangePlan {
    /// What it changes, such as "topic orders".
    pub subject: String,
    /// The old and new values.
    pub changes: Vec<ValueChange>,
    /// The partitions that it creates or deletes, which count against the mutation quota.
    pub mutations: usize,
}

impl ChangePlan {
    /// A plan that creates and deletes no partition.
    pub(super) fn new(subject: impl Display, changes: Vec<ValueChange>) -> ChangePlan {
        ChangePlan {
            subject: subject.to_string(),
            changes,
            mutations: 0,
        }
    }
}

/// Describes, for the audit log, that the value `name` changes from `old` to `new`. `None` means
/// that it is not set.
pub(super) fn value_change<T: Display>(
    name: impl Display,
    old: Option<T>,
    new: Option<T>,
) -> ValueChange {
    let to_text = |value: Option<T>| value.map(|value| value.to_string());
    ValueChange {
        name: name.to_string(),
        old: to_text(old),
        new: to_text(new),
    }
}

/// The user and the client that request an operation.
#[derive(Clone, Debug)]
pub struct Requester {
    /// The user.
    pub caller: Caller,
    /// The client id, for quotas.
    pub client_id: Arc<str>,
    /// What the mutation quota does to this client.
    pub throttling: QuotaEnforcement,
}

/// What happens once a client has exceeded its mutation quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaEnforcement {
    /// No quota applies.
    Exempt,
    /// Its operations go on, and its protocol pauses it afterwards.
    Pause,
    /// Further operations are rejected.
    Reject,
}

/// Whether an operation takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutionMode {
    /// It does.
    Apply,
    /// It is only checked. That costs no quota, and leaves no entry in the audit log.
    DryRun,
}

impl ExecutionMode {
    /// Converts a request's flag for a dry run.
    #[must_use]
    pub fn from_dry_run_flag(is_dry_run: bool) -> ExecutionMode {
        if is_dry_run {
            ExecutionMode::DryRun
        } else {
            ExecutionMode::Apply
        }
    }
}

/// Why an operation has failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError<R> {
    /// The requester lacks a permission.
    #[error("{message}")]
    Denied {
        /// The kind of resource that the permission is for.
        kind: ResourceKind,
        /// Names the user, the permission and the resource.
        message: String,
    },
    /// The requester has exceeded its mutation quota.
    #[error("The throttling quota has been exceeded.")]
    Throttled,
    /// The broker has rejected it.
    #[error("{0}")]
    Rejected(R),
}

/// The result of an operation.
pub type AdminResult<O> =
    Result<<O as AdminOperation>::Output, AdminError<<O as AdminOperation>::Error>>;
