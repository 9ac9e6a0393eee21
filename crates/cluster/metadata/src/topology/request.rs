//! What clients want of the topology, and the checks of those requests. Callers have checked the
//! permissions.

use std::sync::Arc;

use fields::{TableBuilder, Value};
use serde::{Deserialize, Serialize};

use super::arguments::QueueArguments;
use super::error::TopologyError;
use super::model::{
    Binding, DEFAULT_HOST, Exchange, ExchangeType, Name, Policy, QueueDeclaration, QueueType,
    Route, Target, parse_table,
};
use super::parameters::{Limit, Parameter};
use super::routing::weight_of;
use super::state::{Change, Queue, Topology};
use crate::ids::TopicId;
use crate::limits::{ARGUMENTS_BYTES_MAX, BINDINGS_MAX, EXCHANGES_MAX, POLICIES_MAX, QUEUES_MAX};
use crate::new_topic::NewTopic;

/// A request about the topology. Repeating one changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopologyRequest {
    /// Add a virtual host.
    AddHost(Arc<str>),
    /// Delete a virtual host that has no queues.
    DeleteHost(Arc<str>),
    /// Add an exchange, or check the one that exists.
    DeclareExchange(Exchange),
    /// Delete an exchange.
    DeleteExchange {
        /// Its name.
        name: Name,
        /// Refuse if it has bindings.
        if_unused: bool,
    },
    /// Add a queue, or check the one that exists.
    DeclareQueue {
        /// The queue.
        declaration: QueueDeclaration,
        /// Its [`Queue::id`](crate::topology::state::Queue::id).
        id: u64,
        /// Its topic.
        topic: Box<NewTopic>,
        /// The caller may read that topic, if it exists already.
        may_adopt: bool,
    },
    /// Delete the queue with this topic and id, and the topic if the queue owns it.
    DeleteQueue(TopicId, u64),
    /// Note that the queue with this topic and id has had a consumer.
    MarkConsumed(TopicId, u64),
    /// Add a binding.
    Bind(Binding),
    /// Remove a binding.
    Unbind(Binding),
    /// Add a policy, or replace it.
    SetPolicy(Policy),
    /// Delete a policy.
    DeletePolicy(Name),
    /// See [`Change::SetQuorumDefault`].
    SetQuorumDefault(Arc<str>, bool),
    /// Lower the provisional [`Topology::retained_dead_letters_end`] of a partition.
    RetainDeadLetters {
        /// The queue's topic.
        topic: TopicId,
        /// The partition's index.
        partition: i32,
        /// The provisional end that the leader has seen. After a later change of the policy, the
        /// request changes nothing.
        provisional: i64,
        /// The offset to lower it to.
        end: i64,
    },
    /// Add an operator policy, or replace it.
    SetOperatorPolicy(Policy),
    /// Delete an operator policy.
    DeleteOperatorPolicy(Name),
    /// Set or remove a parameter.
    SetParameter(Parameter),
    /// Undo [`TopologyRequest::MarkConsumed`], because a client has declared the queue while it had
    /// no consumer.
    ClearConsumed(TopicId, u64),
    /// [`TopologyRequest::DeleteQueue`] for a queue whose partitions were found empty or unused in
    /// these leader epochs. It changes nothing in later ones, because clients may have used the
    /// queue at the next leader.
    DeleteUnusedQueue(TopicId, u64, Vec<i32>),
    /// Delete a queue, and leave its own topic to the other readers of that.
    KeepTopic {
        /// The request that deletes the queue.
        deletion: Box<TopologyRequest>,
        /// The offset after the queue's last message in each partition.
        ends: Vec<i64>,
    },
}

impl TopologyRequest {
    /// The topic of the queue that it deletes, if any.
    #[must_use]
    pub fn deleted_queue(&self) -> Option<TopicId> {
        match self {
            TopologyRequest::DeleteQueue(topic, _)
            | TopologyRequest::DeleteUnusedQueue(topic, ..) => Some(*topic),
            TopologyRequest::KeepTopic { deletion, .. } => deletion.deleted_queue(),
            _ => None,
        }
    }
    /// The route that the request sets up, if any: a binding, dead-letter exchange, alternate
    /// exchange or policy by which the broker passes messages on.
    #[must_use]
    pub fn route(&self) -> Option<Route> {
        match self {
            TopologyRequest::DeclareQueue {
                declaration: declared,
                ..
            } => {
                let exchange = parse_table(&declared.arguments).get("x-dead-letter-exchange");
                exchange.map(|_| Route::Queue(declared.name.clone()))
            }
            TopologyRequest::DeclareExchange(exchange) => exchange
                .alternate()
                .map(|_| Route::Exchange(exchange.name.clone())),
            TopologyRequest::Bind(binding) => Some(Route::Binding(binding.clone())),
            TopologyRequest::SetPolicy(policy) => Some(Route::Policy(policy.name.clone())),
            _ => None,
        }
    }
}

/// Fails with `message` unless `condition` is true.
fn ensure(condition: bool, message: std::fmt::Arguments<'_>) -> Result<(), TopologyError> {
    if condition {
        Ok(())
    } else {
        Err(TopologyError::PreconditionFailed(message.to_string()))
    }
}

fn forbid_default_exchange(name: &str) -> Result<(), TopologyError> {
    if name.is_empty() {
        Err(TopologyError::Forbidden(
            "operation not permitted on the default exchange".to_owned(),
        ))
    } else {
        Ok(())
    }
}

impl Topology {
    /// Validates a request about AMQP virtual hosts, exchanges, queues, bindings or policies, and
    /// returns whether it would change anything. Clients repeat their declarations all the time, so
    /// nodes check this before they ask the controller.
    pub fn is_changed_by(&self, request: &TopologyRequest) -> Result<bool, TopologyError> {
        let queue =
            |topic: &TopicId, id: &u64| self.queue_of(*topic).filter(|queue| queue.id == *id);
        match request {
            TopologyRequest::AddHost(host) if self.has_host(host) => Ok(false),
            TopologyRequest::AddHost(host) => {
                ensure(
                    (1..=255).contains(&host.len()),
                    format_args!("the name of a vhost has 1 to 255 bytes"),
                )?;
                check_count_limit("exchanges", self.exchanges.len(), EXCHANGES_MAX)
            }
            TopologyRequest::DeleteHost(host) => {
                ensure(
                    **host != *DEFAULT_HOST,
                    format_args!("vhost '/' cannot be deleted"),
                )?;
                let has_queues = self
                    .queues()
                    .any(|queue| queue.declaration.name.host == *host);
                ensure(
                    !has_queues,
                    format_args!("vhost '{host}' has queues; delete them first"),
                )?;
                Ok(self.has_host(host))
            }
            TopologyRequest::DeclareExchange(exchange) => self.check_exchange(exchange),
            TopologyRequest::DeleteExchange { name, if_unused } => {
                forbid_default_exchange(&name.local)?;
                if name.local.starts_with("amq.") {
                    return Err(TopologyError::Forbidden(format!(
                        "deletion of system exchange {name} not allowed"
                    )));
                }

                ensure(
                    !if_unused || self.bindings_from(name, "").next().is_none(),
                    format_args!("exchange {name} in use"),
                )?;
                Ok(self.exchanges.get(name).is_some())
            }
            TopologyRequest::DeclareQueue { declaration, .. } => {
                match self.queues.get(&declaration.name) {
                    // A queue that is older than its virtual host's default keeps working.
                    Some(current) if current.arguments.kind == QueueType::Quorum => self
                        .with_default_type(declaration.clone())
                        .check_equivalent(&current.declaration)
                        .map(|()| false),
                    Some(current) => declaration
                        .check_equivalent(&current.declaration)
                        .map(|()| false),
                    None => {
                        self.check_new_object(&declaration.name, &declaration.arguments)?;
                        let kind = QueueArguments::read(declaration)?.kind;
                        // Queues of earlier releases can have this argument, so
                        // `QueueArguments::read` accepts it and only new queues are checked.
                        ensure(
                            kind == QueueType::Stream
                                || parse_table(&declaration.arguments)
                                    .get("x-max-age")
                                    .is_none(),
                            format_args!(
                                "invalid arg 'x-max-age' for queue {} of queue type rabbit_{}_queue",
                                declaration.name,
                                kind.name()
                            ),
                        )?;
                        self.check_queue_limit(&declaration.name)?;
                        check_count_limit("queues", self.queues.len(), QUEUES_MAX)
                    }
                }
            }
            TopologyRequest::DeleteQueue(topic, id)
            | TopologyRequest::DeleteUnusedQueue(topic, id, _) => Ok(queue(topic, id).is_some()),
            TopologyRequest::KeepTopic { deletion, .. } => self.is_changed_by(deletion),
            TopologyRequest::MarkConsumed(topic, id) => {
                Ok(queue(topic, id).is_some_and(|queue| !queue.was_consumed))
            }
            TopologyRequest::ClearConsumed(topic, id) => {
                Ok(queue(topic, id).is_some_and(|queue| queue.was_consumed))
            }
            TopologyRequest::SetPolicy(policy) => {
                let existing = self.policies.get(&policy.name);
                self.check_new_object(&policy.name, &policy.definition)?;
                policy.check()?;
                existing.map_or_else(
                    || check_count_limit("policies", self.policies.len(), POLICIES_MAX),
                    |current| Ok(**current != *policy),
                )
            }
            TopologyRequest::SetOperatorPolicy(policy) => {
                self.check_new_object(&policy.name, &policy.definition)?;
                policy.check_as_operator_policy()?;
                match self.operator_policies.get(&policy.name) {
                    Some(existing) => Ok(**existing != *policy),
                    None => check_count_limit(
                        "operator policies",
                        self.operator_policies.len(),
                        POLICIES_MAX,
                    ),
                }
            }
            TopologyRequest::DeleteOperatorPolicy(name) => {
                Ok(self.operator_policies.get(name).is_some())
            }
            TopologyRequest::SetParameter(parameter) => {
                if let Some(host) = parameter.required_host() {
                    self.check_new_object(&Name::new(host.clone(), host.clone()), &[])?;
                }
                self.parameters().is_changed_by(parameter)
            }
            TopologyRequest::RetainDeadLetters {
                topic,
                partition,
                provisional,
                ..
            } => Ok(self.provisional_dead_letters_end(*topic, *partition) == Some(*provisional)),
            TopologyRequest::DeletePolicy(name) => Ok(self.policies.get(name).is_some()),
            TopologyRequest::SetQuorumDefault(host, is_quorum) => {
                self.check_new_object(&Name::new(host.clone(), host.clone()), &[])?;
                Ok(self.has_quorum_default(host) != *is_quorum)
            }
            TopologyRequest::Bind(binding) => self.check_binding(binding),
            TopologyRequest::Unbind(binding) => forbid_default_exchange(&binding.source.local)
                .map(|()| self.bindings.get(binding).is_some()),
        }
    }

    /// Checks a request as a dry run, and applies it to this copy of the AMQP topology if it adds
    /// something. Returns whether it changes anything. So an import can list its errors before it
    /// changes the real topology.
    pub fn dry_run(&mut self, request: TopologyRequest) -> Result<bool, TopologyError> {
        let is_changed = self.is_changed_by(&request)?;
        let change = match request {
            TopologyRequest::AddHost(host) => Change::AddHost(host),
            TopologyRequest::DeclareExchange(exchange) => Change::AddExchange(exchange),
            // A dry run creates no topic, so the queue gets a made-up topic id.
            TopologyRequest::DeclareQueue {
                declaration, id, ..
            } => Change::SetQueue(Queue::on_topic(
                TopicId(uuid::Uuid::from_u64_pair(0, id)),
                self.with_default_type(declaration),
            )),
            TopologyRequest::Bind(binding) => Change::Bind(binding),
            TopologyRequest::SetQuorumDefault(host, is_quorum) => {
                Change::SetQuorumDefault(host, is_quorum)
            }
            TopologyRequest::SetParameter(parameter) => Change::SetParameter(parameter),
            _ => return Ok(is_changed),
        };
        if is_changed {
            self.apply(&change);
        }
        Ok(is_changed)
    }

    /// Makes a declaration without `x-queue-type` a quorum queue, if that is the default of its
    /// virtual host and its other properties allow it.
    pub(crate) fn with_default_type(&self, declaration: QueueDeclaration) -> QueueDeclaration {
        let client_arguments = parse_table(&declaration.arguments);
        let can_be_quorum =
            declaration.is_durable && !declaration.is_auto_delete && declaration.owner.is_none();
        if !can_be_quorum
            || client_arguments.get("x-queue-type").is_some()
            || !self.has_quorum_default(&declaration.name.host)
        {
            return declaration;
        }

        let arguments: TableBuilder = client_arguments
            .chain([(&b"x-queue-type"[..], Value::text("quorum"))])
            .collect();
        QueueDeclaration {
            arguments: arguments.table().encoded().to_vec(),
            ..declaration
        }
    }

    /// Checks what every new object needs: its virtual host exists, and its name and arguments are
    /// within their limits.
    fn check_new_object(&self, name: &Name, arguments: &[u8]) -> Result<(), TopologyError> {
        if !self.has_host(&name.host) {
            return Err(TopologyError::NotFound(format!(
                "vhost '{}' not found",
                name.host
            )));
        }
        ensure(
            (1..=255).contains(&name.local.len()),
            format_args!("a name has 1 to 255 bytes"),
        )?;
        ensure(
            arguments.len() <= ARGUMENTS_BYTES_MAX,
            format_args!("arguments take at most {ARGUMENTS_BYTES_MAX} bytes"),
        )
    }

    /// Fails if the virtual host has reached its `max-queues` limit.
    fn check_queue_limit(&self, Name { host, local }: &Name) -> Result<(), TopologyError> {
        let Some(queues_max) = self.parameters().limit(&Limit::HostQueues(host.clone())) else {
            return Ok(());
        };
        ensure(
            (self.queues_in(host).count() as u64) < queues_max,
            format_args!(
                "cannot declare queue '{local}': queue limit in vhost '{host}' ({queues_max}) is reached"
            ),
        )
    }

    /// Checks the declaration of an exchange. Returns whether it is new; an existing one has to be
    /// equivalent.
    fn check_exchange(
        &self,
        exchange @ Exchange {
            name, arguments, ..
        }: &Exchange,
    ) -> Result<bool, TopologyError> {
        forbid_default_exchange(&name.local)?;
        if let Some(current) = self.exchanges.get(name) {
            return exchange.check_equivalent(current).map(|()| false);
        }

        if name.local.starts_with("amq.") {
            return Err(TopologyError::Forbidden(format!(
                "exchange name '{}' contains reserved prefix 'amq.*'",
                name.local
            )));
        }

        self.check_new_object(name, arguments)?;
        // `alternate` returns `None` for an argument that is no text.
        let has_alternate = parse_table(arguments).get("alternate-exchange").is_some();
        ensure(
            has_alternate == exchange.alternate().is_some(),
            format_args!("invalid arg 'alternate-exchange' for exchange {name}"),
        )?;
        // The routing type stays `Delayed` only if `x-delayed-type` is missing or invalid.
        ensure(
            exchange.routing_type() != ExchangeType::Delayed,
            format_args!("Invalid argument, 'x-delayed-type' must be an existing exchange type"),
        )?;

        let [header, property] =
            ["hash-header", "hash-property"].map(|key| parse_table(arguments).get(key));
        let is_valid_property = |value| {
            header.is_none()
                && ["message_id", "correlation_id", "timestamp"]
                    .map(Value::text)
                    .contains(&value)
        };
        ensure(
            exchange.routing_type() != ExchangeType::ConsistentHash
                || property.is_none_or(is_valid_property),
            format_args!(
                "hash-property is message_id, correlation_id or timestamp, and excludes hash-header"
            ),
        )?;
        check_count_limit("exchanges", self.exchanges.len(), EXCHANGES_MAX)
    }

    /// Checks a binding, whose source and target must exist. Returns whether it is new.
    fn check_binding(
        &self,
        binding @ Binding {
            source,
            key,
            target,
            arguments,
        }: &Binding,
    ) -> Result<bool, TopologyError> {
        forbid_default_exchange(&source.local)?;
        let kind = self
            .exchanges
            .get(source)
            .ok_or_else(|| TopologyError::not_found("exchange", source))?
            .routing_type();
        let (target_kind, name, exists) = match target {
            Target::Queue(name) => ("queue", name, self.queue(&source.host, name).is_some()),
            Target::Exchange(name) => forbid_default_exchange(name).map(|()| {
                (
                    "exchange",
                    name,
                    self.exchange(&source.host, name).is_some(),
                )
            })?,
        };
        if !exists {
            return Err(TopologyError::not_found(
                target_kind,
                &Name::new(source.host.clone(), name.clone()),
            ));
        }
        if self.bindings.get(binding).is_some() {
            return Ok(false);
        }

        self.check_new_object(source, arguments)?;
        ensure(
            key.len() <= 255,
            format_args!("a routing key has at most 255 bytes"),
        )?;
        ensure(
            kind != ExchangeType::ConsistentHash || weight_of(key).is_some(),
            format_args!("The binding key must be an integer greater than 0"),
        )?;

        let mode = if kind == ExchangeType::Headers {
            parse_table(arguments).get("x-match")
        } else {
            None
        };
        ensure(
            mode.is_none_or(|value| {
                ["all", "any", "all-with-x", "any-with-x"]
                    .map(Value::text)
                    .contains(&value)
            }),
            format_args!(
                "Invalid x-match field value; expected all, any, all-with-x, or any-with-x"
            ),
        )?;
        check_count_limit("bindings", self.bindings.len(), BINDINGS_MAX)
    }
}

/// Fails if the cluster already has `limit` objects of a kind. Otherwise returns `true`, which its
/// callers pass on as "changed".
fn check_count_limit(object_kind: &str, count: usize, limit: usize) -> Result<bool, TopologyError> {
    ensure(
        count < limit,
        format_args!("the cluster has {limit} {object_kind}, which is its limit"),
    )
    .map(|()| true)
}
