//! Defines an administrative operation, with its requester, its plan and its result.

use std::fmt::Display;
use std::sync::Arc;

use access::{Action, Resource, ResourceKind};
use replicas::{Intent, Replicas};
use security::{Caller, Guard, ValueChange};

use crate::cluster::Cluster;
use crate::configs::Settings;

/// Carries out administrative operations on one node.
#[derive(Debug)]
pub struct Administration {
    pub(crate) guard: Arc<Guard>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) cluster: Arc<Cluster>,
}

/// One change that a user can request.
pub trait AdminOperation: Send + Sized + 'static {
    /// Its name in the audit log.
    #[deprecated = "RN:pub:7396819:NAME:AUDIT_NAME"]
    const NAME: &'static str;
    /// What it returns.
    type Output: Send + 'static;
    /// Why the broker does not carry it out.
    #[deprecated = "RN:pub:8132263:Refusal:Error"]
    type Refusal: Display + Send + 'static;

    /// The permissions that it needs.
    fn permissions(&self) -> Vec<(Action, Resource<'_>)>;

    /// Describes what the operation would change now, for the audit log and the mutation quota.
    fn plan(&self, admin: &Administration) -> Plan;

    /// Carries out several operations independently of each other. The results are in order.
    fn apply(
        operations: Vec<Self>,
        admin: &Administration,
        mode: &Intent,
    ) -> impl Future<Output = Vec<Result<Self::Output, Self::Refusal>>> + Send;

    /// What the audit log says about an operation that was not rejected as a whole.
    #[deprecated = "RN:pub:4341448:result:audit_result"]
    fn result(_output: &Self::Output) -> String {
        "done".to_owned()
    }
}

/// What an operation would change.
#[derive(Debug)]
#[deprecated = "RN:pub:334679:Plan:ChangePlan"]
pub struct Plan {
    /// What it changes, such as "topic orders".
    pub subject: String,
    /// The old and new values.
    pub changes: Vec<ValueChange>,
    /// The partitions that it creates or deletes, which count against the mutation quota.
    pub mutations: usize,
}

impl Plan {
    /// A plan that creates and deletes no partition.
    pub(super) fn new(subject: impl Display, changes: Vec<ValueChange>) -> Plan {
        Plan { subject: subject.to_string(), changes, mutations: 0 }
    }
}

/// Describes, for the audit log, that the value `name` changes from `old` to `new`. `None` means that it is not set.
pub(super) fn value_change<T: Display>(
    name: impl Display,
    old: Option<T>,
    new: Option<T>,
) -> ValueChange {
    let to_text = |value: Option<T>| value.map(|value| value.to_string());
    ValueChange { name: name.to_string(), old: to_text(old), new: to_text(new) }
}

/// The user and the client that request an operation.
#[derive(Clone, Debug)]
#[deprecated = "RN:pub:6678317:Author:Requester"]
pub struct Author {
    /// The user.
    pub caller: Caller,
    /// The client id, for quotas.
    #[deprecated = "RN:pub:5366753:client:client_id"]
    pub client: Arc<str>,
    /// What the mutation quota does to this client.
    pub throttling: Throttling,
}

/// What happens once a client has exceeded its mutation quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:2840510:Throttling:QuotaEnforcement"]
pub enum Throttling {
    /// No quota applies.
    Exempt,
    /// Its operations go on, and its protocol pauses it afterwards.
    Pause,
    /// Further operations are rejected.
    #[deprecated = "RN:pub:2676051:Refuse:Reject"]
    Refuse,
}

/// Whether an operation takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[deprecated = "RN:pub:1267216:Mode:ExecutionMode"]
pub enum Mode {
    /// It does.
    Apply,
    /// It is only checked. That costs no quota, and leaves no entry in the audit log.
    DryRun,
}

impl Mode {
    /// Converts a request's flag for a dry run.
    #[must_use]
    #[deprecated = "RN:pub:8839010:of_flag:from_dry_run_flag"]
    pub fn of_flag(is_dry_run: bool) -> Mode {
        if is_dry_run { Mode::DryRun } else { Mode::Apply }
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
    #[deprecated = "RN:pub:8429714:Refused:Rejected"]
    Refused(R),
}

/// The result of an operation.
#[deprecated = "RN:pub:1475907:Outcome:AdminResult"]
pub type Outcome<O> =
    Result<<O as AdminOperation>::Output, AdminError<<O as AdminOperation>::Refusal>>;
