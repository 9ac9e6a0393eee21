//! Resource types of the configuration APIs, and their errors.
//!
//! The messages are Kafka's, as tools show them and people search for them.

use std::collections::HashSet;
use std::sync::Arc;

use broker::admin::{AdminError, Mode};
use broker::{AlterRefusal, AlterRequest, Broker, ConfigResource, NodeId, Refusal};
use wire::{ErrorCode, Str};

use crate::call::Call;
use crate::errors::Fault;

/// A topic.
pub(crate) const TOPIC: i8 = 2;
/// A broker, or all brokers if the name is empty.
pub(super) const BROKER: i8 = 4;
/// The loggers of a broker.
pub(super) const BROKER_LOGGER: i8 = 8;
/// A subscription to client metrics.
pub(super) const CLIENT_METRICS: i8 = 16;
/// A group.
pub(crate) const GROUP: i8 = 32;

/// The resource whose settings a request changes.
pub(super) fn to_alter(
    broker: &Broker,
    resource_type: i8,
    name: &str,
) -> Result<ConfigResource, Fault> {
    match resource_type {
        TOPIC if name.is_empty() => {
            Err(Fault::invalid_request("Default topic resources are not allowed."))
        }
        TOPIC => Ok(ConfigResource::Topic(name.to_owned())),
        BROKER if name.is_empty() => Ok(ConfigResource::ClusterDefault),
        BROKER => match name.parse() {
            Ok(id) if id == broker.node().0 => Ok(ConfigResource::Broker(NodeId(id))),
            Ok(id) => Err(Fault::invalid_request(format!(
                "Unexpected broker id, expected {}, but received {id}",
                broker.node()
            ))),
            Err(_) => Err(Fault::invalid_request(format!(
                "Node id must be an integer, but it is: {name}"
            ))),
        },
        BROKER_LOGGER => Err(Fault::invalid_request(
            "Log levels are not changed over the protocol; start the broker with RUST_LOG set.",
        )),
        GROUP if name.is_empty() => {
            Err(Fault::invalid_request("Default group resources are not allowed."))
        }
        GROUP => Ok(ConfigResource::Group(name.to_owned())),
        CLIENT_METRICS => Ok(ConfigResource::ClientMetrics(name.to_owned())),
        other => Err(Fault::invalid_request(format!("Unknown resource type {other}"))),
    }
}

/// Resources that a request names more than once. All of their changes are refused.
pub(super) fn duplicates<'a>(
    resources: impl Iterator<Item = (i8, &'a Str)>,
) -> HashSet<(i8, &'a Str)> {
    let mut seen = HashSet::new();
    resources.filter(|resource| !seen.insert(*resource)).collect()
}

/// The error for a resource that a request names more than once.
pub(super) fn duplicate_fault() -> Fault {
    Fault::invalid_request("Each resource must appear at most once.")
}

/// Refuses changes that name a key twice, or set one to null.
pub(super) fn check_keys<'a>(keys: impl Iterator<Item = (&'a Str, bool)>) -> Result<(), Fault> {
    let mut seen = HashSet::new();
    let mut valueless: Vec<&str> = Vec::new();
    for (key, has_value) in keys {
        if !seen.insert(key) {
            return Err(Fault::invalid_request("Error due to duplicate config keys"));
        }
        if !has_value {
            valueless.push(key);
        }
    }

    if valueless.is_empty() {
        return Ok(());
    }
    Err(Fault::invalid_request(format!("Null value not supported for : {}", valueless.join(","))))
}

/// The config changes of one request, with an outcome for each resource in the order of the request.
#[derive(Default)]
pub(super) struct ConfigAlterations {
    outcomes: Vec<(i8, Str, Result<(), Fault>)>,
    requests: Vec<AlterRequest>,
    /// The index in `outcomes` for each of `requests`.
    open: Vec<usize>,
}

impl ConfigAlterations {
    /// Adds the changes of a resource, or the reason why they are refused.
    pub(super) fn add(
        &mut self,
        resource_type: i8,
        name: &Str,
        request: Result<AlterRequest, Fault>,
    ) {
        let outcome = match request {
            Ok(request) => {
                self.open.push(self.outcomes.len());
                self.requests.push(request);
                Ok(())
            }
            Err(fault) => Err(fault),
        };
        self.outcomes.push((resource_type, name.detach(), outcome));
    }

    /// Makes the changes. Returns an outcome for each resource.
    pub(super) async fn apply(
        mut self,
        broker: &Arc<Broker>,
        call: &Call,
        mode: Mode,
    ) -> Vec<(i8, Str, Result<(), Fault>)> {
        let answers = call.execute(broker, self.requests, mode).await;
        for (at, answer) in self.open.into_iter().zip(answers) {
            if let (Some((resource_type, name, outcome)), Err(refusal)) =
                (self.outcomes.get_mut(at), answer)
            {
                *outcome = Err(fault(*resource_type, name, &refusal));
            }
        }
        self.outcomes
    }
}

/// Converts a refused config change into the error code and message that Kafka has for it.
fn fault(resource_type: i8, name: &str, refusal: &AdminError<AlterRefusal>) -> Fault {
    let mut fault = Fault::of(refusal);
    match refusal {
        AdminError::Refused(AlterRefusal::Declined(Refusal::UnknownTopic { .. })) => {
            fault.message = format!("The topic '{name}' does not exist.");
        }
        // For settings of brokers Kafka answers InvalidRequest.
        AdminError::Refused(AlterRefusal::Config(_)) if resource_type == BROKER => {
            fault.code = ErrorCode::InvalidRequest;
        }
        _ => {}
    }
    fault
}
