//! Defines an administrative operation, with its requester, its plan and its result.

use std::fmt::Display;
use std::sync::Arc;

use access::{Action, Resource, ResourceKind};
use drivers::Drivers;
use replicas::{Replicas, SubmitMode};
use security::{Caller, SecurityGuard, ValueChange};

use crate::cluster::Cluster;
use crate::configs::Settings;

/// The result in the audit log of an operation that has succeeded.
pub const DONE: &str = "done";

/// Stands for a secret in the audit log.
pub(super) const HIDDEN: &str = "[hidden]";

/// Carries out administrative operations on one node.
#[derive(Debug)]
pub struct Administration {
    pub(crate) guard: Arc<SecurityGuard>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) drivers: Arc<Drivers>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) cluster: Arc<Cluster>,
}

/// One change that a user can request. Most operations implement it through [`SingleOperation`].
pub trait AdminOperation: Send + Sized + 'static {
    /// Whether the mutation quota applies to it.
    const IS_CHARGED: bool = false;
    /// Whether it is audited if a node requests it. Usually a node only forwards the operation of a
    /// client, and audits that itself.
    const AUDITS_NODES: bool = false;
    /// What it returns.
    type Output: Send + 'static;
    /// Why the broker does not carry it out.
    type Error: Display + Send + 'static;

    /// The permissions that it needs.
    fn permissions(&self) -> Vec<(Action, Resource<'_>)>;

    /// Describes what the operation would change now. It is called at most once, and only if the
    /// audit log or the mutation quota needs the plan.
    fn plan(&mut self, admin: &Administration) -> impl Future<Output = ChangePlan> + Send;

    /// Carries out several operations, or only checks them if `mode` says so. The results are in
    /// order.
    fn apply_all(
        operations: Vec<Self>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> impl Future<Output = Vec<Result<Self::Output, Self::Error>>> + Send;

    /// What the audit log says about an operation that was not rejected as a whole. `None` if it
    /// had no effect, and needs no entry.
    fn audit_result(_output: &Self::Output) -> Option<String> {
        Some(DONE.to_owned())
    }
}

/// An [`AdminOperation`] that is applied by itself, and costs no quota.
pub trait SingleOperation: Send + Sized + 'static {
    /// What it returns.
    type Output: Send + 'static;
    /// Why the broker does not carry it out.
    type Error: Display + Send + 'static;

    /// The permissions that it needs. By default, those of an administrator.
    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Alter, Resource::CLUSTER)]
    }

    /// See [`AdminOperation::plan`].
    fn plan(&mut self, admin: &Administration) -> impl Future<Output = ChangePlan> + Send;

    /// Carries out the operation, or only checks it if `mode` says so.
    fn apply(
        self,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> impl Future<Output = Result<Self::Output, Self::Error>> + Send;

    /// See [`AdminOperation::audit_result`].
    fn audit_result(_output: &Self::Output) -> Option<String> {
        Some(DONE.to_owned())
    }
}

impl<O: SingleOperation> AdminOperation for O {
    type Output = O::Output;
    type Error = O::Error;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        SingleOperation::permissions(self)
    }

    fn plan(&mut self, admin: &Administration) -> impl Future<Output = ChangePlan> + Send {
        SingleOperation::plan(self, admin)
    }

    async fn apply_all(
        operations: Vec<O>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<O::Output, O::Error>> {
        let mut results = Vec::new();
        for operation in operations {
            results.push(operation.apply(admin, mode).await);
        }
        results
    }

    fn audit_result(output: &O::Output) -> Option<String> {
        <O as SingleOperation>::audit_result(output)
    }
}

/// What an operation would change.
#[derive(Debug)]
pub struct ChangePlan {
    /// The operation's name in the audit log.
    pub name: &'static str,
    /// What it changes, such as "topic orders".
    pub subject: String,
    /// The old and new values. None of them may be a secret.
    pub changes: Vec<ValueChange>,
    /// The partitions that it creates or deletes, which count against the mutation quota.
    pub mutations: usize,
}

impl ChangePlan {
    /// A plan that creates and deletes no partition.
    pub fn new(name: &'static str, subject: impl Display, changes: Vec<ValueChange>) -> ChangePlan {
        ChangePlan {
            name,
            subject: subject.to_string(),
            changes,
            mutations: 0,
        }
    }
}

/// What the audit log says about an operation that has a result for each partition.
pub(super) fn done_except(rejected_count: usize) -> String {
    match rejected_count {
        0 => DONE.to_owned(),
        count => format!("{DONE}, except for partitions that were refused: {count}"),
    }
}

/// Describes, for the audit log, that the value `name` changes from `old` to `new`. `None` means
/// that it is not set.
pub fn value_change<T: Display>(name: impl Display, old: Option<T>, new: Option<T>) -> ValueChange {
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

impl Requester {
    /// A requester to whom no mutation quota applies.
    #[must_use]
    pub fn without_quota(caller: Caller) -> Requester {
        Requester {
            caller,
            client_id: "".into(),
            throttling: QuotaEnforcement::Exempt,
        }
    }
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
