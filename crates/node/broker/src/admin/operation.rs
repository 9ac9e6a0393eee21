//! Defines an administrative operation, with its author, its plan and its outcome.

use std::fmt::Display;
use std::sync::Arc;

use access::{Action, Resource, ResourceKind};
use replicas::{Intent, Replicas};
use security::{Caller, Guard, ValueChange};

use crate::cluster::Cluster;
use crate::configs::Settings;

/// Carries out the operations on one node.
#[derive(Debug)]
pub struct Administration {
    pub(crate) guard: Arc<Guard>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) cluster: Arc<Cluster>,
}

/// One change that a user can ask for.
pub trait AdminOperation: Send + Sized + 'static {
    /// Its name in the audit log.
    const NAME: &'static str;
    /// What it returns.
    type Output: Send + 'static;
    /// Why the broker does not carry it out.
    type Refusal: Display + Send + 'static;

    /// The permissions that it needs.
    fn permissions(&self) -> Vec<(Action, Resource<'_>)>;

    /// What it would change now.
    fn plan(&self, admin: &Administration) -> Plan;

    /// Carries out several operations independently of each other. The outcomes are in order.
    fn apply(
        all: Vec<Self>,
        admin: &Administration,
        intent: &Intent,
    ) -> impl Future<Output = Vec<Result<Self::Output, Self::Refusal>>> + Send;

    /// What the audit log says about an operation that was not refused as a whole.
    fn result(_output: &Self::Output) -> String {
        "done".to_owned()
    }
}

/// What an operation would change.
#[derive(Debug)]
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
    pub(super) fn of(subject: impl Display, changes: Vec<ValueChange>) -> Plan {
        Plan { subject: subject.to_string(), changes, mutations: 0 }
    }
}

/// The change of the value `name`. `None` means that it is not set.
pub(super) fn change<T: Display>(
    name: impl Display,
    old: Option<T>,
    new: Option<T>,
) -> ValueChange {
    let text = |value: Option<T>| value.map(|value| value.to_string());
    ValueChange { name: name.to_string(), old: text(old), new: text(new) }
}

/// The user and the client that request an operation.
#[derive(Clone, Debug)]
pub struct Author {
    /// The user.
    pub caller: Caller,
    /// The client id, for quotas.
    pub client: Arc<str>,
    /// What the mutation quota does to this client.
    pub throttling: Throttling,
}

/// What happens once a client has exceeded its mutation quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Throttling {
    /// No quota applies.
    Exempt,
    /// Its operations go on, and its protocol pauses it afterwards.
    Pause,
    /// Further operations are refused.
    Refuse,
}

/// Whether an operation takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It does.
    Apply,
    /// It is only checked. That costs no quota, and leaves no entry in the audit log.
    DryRun,
}

impl Mode {
    /// The mode that a request's flag for a dry run asks for.
    #[must_use]
    pub fn of_flag(is_dry_run: bool) -> Mode {
        if is_dry_run { Mode::DryRun } else { Mode::Apply }
    }
}

/// Why an operation has failed.
#[derive(Debug, thiserror::Error)]
pub enum AdminError<R> {
    /// The author lacks a permission.
    #[error("{message}")]
    Denied {
        /// The kind of resource that the permission is for.
        kind: ResourceKind,
        /// Names the user, the permission and the resource.
        message: String,
    },
    /// The author has exceeded its mutation quota.
    #[error("The throttling quota has been exceeded.")]
    Throttled,
    /// The broker has refused it.
    #[error("{0}")]
    Refused(R),
}

/// The outcome of an operation.
pub type Outcome<O> =
    Result<<O as AdminOperation>::Output, AdminError<<O as AdminOperation>::Refusal>>;
