//! What clients want of the topology, and the checks of it. Callers have checked the rights.

use std::sync::Arc;

use fields::{TableBuilder, Value};
use serde::{Deserialize, Serialize};

use super::arguments::Rules;
use super::model::{
    Binding, DEFAULT_HOST, Declaration, Exchange, Kind, Name, Policy, QueueType, Route, Target,
    table,
};
use super::objection::Objection;
use super::parameters::{Limit, Parameter};
use super::routing::weight_of;
use super::state::{Change, Queue, Topology};
use crate::ids::TopicId;
use crate::level::Level;
use crate::limits::{ARGUMENTS_BYTES_MAX, BINDINGS_MAX, EXCHANGES_MAX, POLICIES_MAX, QUEUES_MAX};
use crate::new_topic::NewTopic;

/// A request about the topology. Repeating one changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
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
        declared: Declaration,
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
    NoteConsumer(TopicId, u64),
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
    /// See [`Change::KeepLetters`].
    KeepLetters(TopicId, i32, i64),
    /// Add an operator policy, or replace it.
    SetOperatorPolicy(Policy),
    /// Delete an operator policy.
    DeleteOperatorPolicy(Name),
    /// Set or remove a parameter.
    SetParameter(Parameter),
}

impl Wish {
    /// The level of the cluster from which all nodes understand it.
    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            Wish::DeclareExchange(Exchange {
                kind: Kind::Delayed | Kind::ConsistentHash, ..
            })
            | Wish::SetPolicy(_)
            | Wish::DeletePolicy(_)
            | Wish::SetQuorumDefault(..) => Level::FRAMES,
            Wish::KeepLetters(..) => Level::PROVENANCE,
            Wish::DeclareQueue { declared, .. } if declared.is_stream() => Level::STREAMS,
            Wish::SetOperatorPolicy(_) | Wish::DeleteOperatorPolicy(_) | Wish::SetParameter(_) => {
                Level::STREAMS
            }
            _ => Level::IDENTITY,
        }
    }

    /// The route that it sets up, if any.
    #[must_use]
    pub fn route(&self) -> Option<Route> {
        match self {
            Wish::DeclareQueue { declared, .. } => {
                let exchange = table(&declared.arguments).get("x-dead-letter-exchange");
                exchange.map(|_| Route::Queue(declared.name.clone()))
            }
            Wish::DeclareExchange(exchange) => {
                exchange.alternate().map(|_| Route::Exchange(exchange.name.clone()))
            }
            Wish::Bind(binding) => Some(Route::Binding(binding.clone())),
            Wish::SetPolicy(policy) => Some(Route::Policy(policy.name.clone())),
            _ => None,
        }
    }
}

fn require(holds: bool, text: std::fmt::Arguments<'_>) -> Result<(), Objection> {
    if holds { Ok(()) } else { Err(Objection::Refused(text.to_string())) }
}

fn forbid_default(name: &str) -> Result<(), Objection> {
    if name.is_empty() {
        Err(Objection::Forbidden("operation not permitted on the default exchange".to_owned()))
    } else {
        Ok(())
    }
}

impl Topology {
    /// Whether a wish would change anything. Clients repeat their declarations all the time, so nodes ask this first.
    pub fn is_changed_by(&self, wish: &Wish) -> Result<bool, Objection> {
        let queue = |topic: &TopicId, id: &u64| self.queue_of(*topic).filter(|it| it.id == *id);
        match wish {
            Wish::AddHost(host) if self.has_host(host) => Ok(false),
            Wish::AddHost(host) => {
                require(
                    (1..=255).contains(&host.len()),
                    format_args!("the name of a vhost has 1 to 255 bytes"),
                )?;
                room("exchanges", self.exchanges.len(), EXCHANGES_MAX)
            }
            Wish::DeleteHost(host) => {
                require(**host != *DEFAULT_HOST, format_args!("vhost '/' cannot be deleted"))?;
                let has_queues = self.queues().any(|it| it.declared.name.host == *host);
                require(!has_queues, format_args!("vhost '{host}' has queues; delete them first"))?;
                Ok(self.has_host(host))
            }
            Wish::DeclareExchange(exchange) => self.check_exchange(exchange),
            Wish::DeleteExchange { name, if_unused } => {
                forbid_default(&name.local)?;
                if name.local.starts_with("amq.") {
                    return Err(Objection::Forbidden(format!(
                        "deletion of system exchange {name} not allowed"
                    )));
                }

                require(
                    !if_unused || self.bindings_from(name, "").next().is_none(),
                    format_args!("exchange {name} in use"),
                )?;
                Ok(self.exchanges.get(name).is_some())
            }
            Wish::DeclareQueue { declared, .. } => match self.queues.get(&declared.name) {
                // A queue that is older than its virtual host's default keeps working.
                Some(current) if current.rules.kind == QueueType::Quorum => self
                    .with_default_type(declared.clone())
                    .agree_with(&current.declared)
                    .map(|()| false),
                Some(current) => declared.agree_with(&current.declared).map(|()| false),
                None => {
                    self.check_new(&declared.name, &declared.arguments)?;
                    let kind = Rules::read(declared)?.kind;
                    // Queues of earlier releases can have this argument, so their rules are read without this check.
                    require(
                        kind == QueueType::Stream
                            || table(&declared.arguments).get("x-max-age").is_none(),
                        format_args!(
                            "invalid arg 'x-max-age' for queue {} of queue type rabbit_{}_queue",
                            declared.name,
                            kind.name()
                        ),
                    )?;
                    self.check_queue_limit(&declared.name)?;
                    room("queues", self.queues.len(), QUEUES_MAX)
                }
            },
            Wish::DeleteQueue(topic, id) => Ok(queue(topic, id).is_some()),
            Wish::NoteConsumer(topic, id) => {
                Ok(queue(topic, id).is_some_and(|it| !it.was_consumed))
            }
            Wish::SetPolicy(policy) => {
                let known = self.policies.get(&policy.name);
                self.check_new(&policy.name, &policy.definition)?;
                policy.check()?;
                known.map_or_else(
                    || room("policies", self.policies.len(), POLICIES_MAX),
                    |it| Ok(**it != *policy),
                )
            }
            Wish::SetOperatorPolicy(policy) => {
                self.check_new(&policy.name, &policy.definition)?;
                policy.check_as_operator_policy()?;
                match self.operator_policies.get(&policy.name) {
                    Some(known) => Ok(**known != *policy),
                    None => room("operator policies", self.operator_policies.len(), POLICIES_MAX),
                }
            }
            Wish::DeleteOperatorPolicy(name) => Ok(self.operator_policies.get(name).is_some()),
            Wish::SetParameter(parameter) => {
                if let Some(host) = parameter.needed_host() {
                    self.check_new(&Name::new(host.clone(), host.clone()), &[])?;
                }
                self.parameters().is_changed_by(parameter)
            }
            Wish::KeepLetters(topic, partition, _) => {
                Ok(self.kept_letters_end(*topic, *partition) == i64::MAX)
            }
            Wish::DeletePolicy(name) => Ok(self.policies.get(name).is_some()),
            Wish::SetQuorumDefault(host, is_quorum) => {
                self.check_new(&Name::new(host.clone(), host.clone()), &[])?;
                Ok(self.has_quorum_default(host) != *is_quorum)
            }
            Wish::Bind(binding) => self.check_binding(binding),
            Wish::Unbind(binding) => {
                forbid_default(&binding.source.local).map(|()| self.bindings.get(binding).is_some())
            }
        }
    }

    /// Grants a wish that adds something, on a copy of the topology. So an import can name its refusals before it changes anything.
    pub fn rehearse(&mut self, wish: Wish) -> Result<bool, Objection> {
        let is_changed = self.is_changed_by(&wish)?;
        let change = match wish {
            Wish::AddHost(host) => Change::AddHost(host),
            Wish::DeclareExchange(exchange) => Change::AddExchange(exchange),
            Wish::DeclareQueue { declared, id, .. } => Change::SetQueue(Queue::on(
                TopicId(uuid::Uuid::from_u64_pair(0, id)),
                self.with_default_type(declared),
            )),
            Wish::Bind(binding) => Change::Bind(binding),
            Wish::SetQuorumDefault(host, is_quorum) => Change::SetQuorumDefault(host, is_quorum),
            Wish::SetParameter(parameter) => Change::SetParameter(parameter),
            _ => return Ok(is_changed),
        };
        if is_changed {
            self.apply(&change);
        }
        Ok(is_changed)
    }

    /// A declaration without a type gets that of its virtual host, if a quorum queue can have its other properties.
    pub(crate) fn with_default_type(&self, declared: Declaration) -> Declaration {
        let given = table(&declared.arguments);
        let can_be_quorum =
            declared.is_durable && !declared.is_auto_delete && declared.owner.is_none();
        if !can_be_quorum
            || given.get("x-queue-type").is_some()
            || !self.has_quorum_default(&declared.name.host)
        {
            return declared;
        }

        let arguments: TableBuilder =
            given.chain([(&b"x-queue-type"[..], Value::text("quorum"))]).collect();
        Declaration { arguments: arguments.table().encoded().to_vec(), ..declared }
    }

    fn check_new(&self, name: &Name, arguments: &[u8]) -> Result<(), Objection> {
        if !self.has_host(&name.host) {
            return Err(Objection::NotFound(format!("vhost '{}' not found", name.host)));
        }
        require((1..=255).contains(&name.local.len()), format_args!("a name has 1 to 255 bytes"))?;
        require(
            arguments.len() <= ARGUMENTS_BYTES_MAX,
            format_args!("arguments take at most {ARGUMENTS_BYTES_MAX} bytes"),
        )
    }

    fn check_queue_limit(&self, Name { host, local }: &Name) -> Result<(), Objection> {
        let Some(most) = self.parameters().limit(&Limit::HostQueues(host.clone())) else {
            return Ok(());
        };
        require(
            (self.queues_in(host).count() as u64) < most,
            format_args!(
                "cannot declare queue '{local}': queue limit in vhost '{host}' ({most}) is reached"
            ),
        )
    }

    fn check_exchange(
        &self,
        exchange @ Exchange { name, arguments, .. }: &Exchange,
    ) -> Result<bool, Objection> {
        forbid_default(&name.local)?;
        if let Some(current) = self.exchanges.get(name) {
            return exchange.agree_with(current).map(|()| false);
        }

        if name.local.starts_with("amq.") {
            return Err(Objection::Forbidden(format!(
                "exchange name '{}' contains reserved prefix 'amq.*'",
                name.local
            )));
        }

        self.check_new(name, arguments)?;
        let has_alternate = table(arguments).get("alternate-exchange").is_some();
        require(
            has_alternate == exchange.alternate().is_some(),
            format_args!("invalid arg 'alternate-exchange' for exchange {name}"),
        )?;
        require(
            exchange.routing() != Kind::Delayed,
            format_args!("Invalid argument, 'x-delayed-type' must be an existing exchange type"),
        )?;

        let [header, property] =
            ["hash-header", "hash-property"].map(|it| table(arguments).get(it));
        let is_known = |it| {
            header.is_none()
                && ["message_id", "correlation_id", "timestamp"].map(Value::text).contains(&it)
        };
        require(
            exchange.routing() != Kind::ConsistentHash || property.is_none_or(is_known),
            format_args!(
                "hash-property is message_id, correlation_id or timestamp, and excludes hash-header"
            ),
        )?;
        room("exchanges", self.exchanges.len(), EXCHANGES_MAX)
    }

    fn check_binding(
        &self,
        binding @ Binding { source, key, target, arguments }: &Binding,
    ) -> Result<bool, Objection> {
        forbid_default(&source.local)?;
        let kind =
            self.exchanges.get(source).ok_or_else(|| Objection::no("exchange", source))?.routing();
        let (what, name, exists) = match target {
            Target::Queue(name) => ("queue", name, self.queue(&source.host, name).is_some()),
            Target::Exchange(name) => forbid_default(name)
                .map(|()| ("exchange", name, self.exchange(&source.host, name).is_some()))?,
        };
        if !exists {
            return Err(Objection::no(what, &Name::new(source.host.clone(), name.clone())));
        }
        if self.bindings.get(binding).is_some() {
            return Ok(false);
        }

        self.check_new(source, arguments)?;
        require(key.len() <= 255, format_args!("a routing key has at most 255 bytes"))?;
        require(
            kind != Kind::ConsistentHash || weight_of(key).is_some(),
            format_args!("The binding key must be an integer greater than 0"),
        )?;

        let mode = table(arguments).get("x-match").filter(|_| kind == Kind::Headers);
        require(
            mode.is_none_or(|it| {
                ["all", "any", "all-with-x", "any-with-x"].map(Value::text).contains(&it)
            }),
            format_args!(
                "Invalid x-match field value; expected all, any, all-with-x, or any-with-x"
            ),
        )?;
        room("bindings", self.bindings.len(), BINDINGS_MAX)
    }
}

fn room(what: &str, count: usize, most: usize) -> Result<bool, Objection> {
    require(count < most, format_args!("the cluster has {most} {what}, which is its limit"))
        .map(|()| true)
}
