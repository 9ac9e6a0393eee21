//! All virtual hosts with their exchanges, queues and bindings, and the changes to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

use super::arguments::QueueArguments;
use super::header_index::HeaderIndex;
use super::model::{
    Author, Binding, DEFAULT_HOST, Exchange, ExchangeType, Name, PREDECLARED, Policy,
    QueueDeclaration, Route, Target, parse_table,
};
use super::parameters::{Parameter, Parameters};
use super::policy::{effective_arguments, effective_definition};
use crate::ids::TopicId;

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// What its client has asked for.
    pub declaration: QueueDeclaration,
    /// A random number that names its progress. Clients never see it.
    pub id: u64,
    /// Where its messages are.
    pub topic: TopicId,
    /// The topic was created for the queue. Otherwise the queue never deletes a record.
    pub owns_topic: bool,
    /// It is an auto-delete queue, and has had a consumer.
    pub was_consumed: bool,
    /// What its arguments mean.
    #[serde(skip)]
    pub arguments: QueueArguments,
    /// The policy that applies to it; `rules` includes its effect. No policy applies to a queue on
    /// an existing topic, whose records it could redirect.
    #[serde(skip)]
    pub policy: Option<Arc<Policy>>,
    /// The operator policy that applies to it; `rules` includes its effect too.
    #[serde(skip)]
    pub operator_policy: Option<Arc<Policy>>,
}

impl Queue {
    /// An AMQP queue that reads an existing topic, and is not part of any topology yet. Its id is
    /// the lower half of the topic id.
    #[must_use]
    pub fn on_topic(topic: TopicId, declaration: QueueDeclaration) -> Queue {
        let id = topic.0.as_u64_pair().1;
        let arguments = QueueArguments::default();
        Queue {
            declaration,
            id,
            topic,
            owns_topic: false,
            was_consumed: false,
            arguments,
            policy: None,
            operator_policy: None,
        }
    }

    /// The keys of its policy and its operator policy that count, as a table.
    #[must_use]
    pub fn policy_definition(&self) -> Vec<u8> {
        effective_definition(self.policy.as_deref(), self.operator_policy.as_deref())
    }
}

/// A provisional [`Topology::retained_dead_letters_end`] is this number plus the version of the
/// metadata. No log reaches it.
pub(crate) const PROVISIONAL_END_MIN: i64 = 1 << 62;

/// The message TTL that a queue had until a policy changed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierTtl {
    /// The time of the change.
    pub until_ms: i64,
    /// `None` if messages did not expire.
    pub ttl_ms: Option<i64>,
}

/// A change of the topology. Removing something also removes its bindings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a virtual host with its predeclared exchanges.
    AddHost(Arc<str>),
    /// Removes a virtual host that has no queues.
    RemoveHost(Arc<str>),
    /// Adds an exchange.
    AddExchange(Exchange),
    /// Removes an exchange.
    RemoveExchange(Name),
    /// Adds a queue, or replaces it.
    SetQueue(Queue),
    /// Removes the queue of a topic. Deleting the topic does that too.
    RemoveQueue(TopicId),
    /// Adds a binding.
    Bind(Binding),
    /// Removes a binding.
    Unbind(Binding),
    /// Adds a policy, or replaces it.
    SetPolicy(Policy),
    /// Removes a policy.
    RemovePolicy(Name),
    /// Sets whether a new queue of a virtual host is a quorum queue unless it names its type.
    SetQuorumDefault(Arc<str>, bool),
    /// Sets or removes the author of a route.
    SetAuthor(Route, Option<Author>),
    /// Sets [`Topology::retained_dead_letters_end`] for a partition of a queue's topic.
    RetainDeadLetters(TopicId, i32, i64),
    /// Adds an operator policy, or replaces it.
    SetOperatorPolicy(Policy),
    /// Removes an operator policy.
    RemoveOperatorPolicy(Name),
    /// Sets or removes a parameter.
    SetParameter(Parameter),
    /// Sets [`Topology::earlier_ttls`] for a queue's topic.
    SetEarlierTtls(TopicId, Vec<EarlierTtl>),
    /// Sets [`Topology::queue_starts`] for a topic.
    SetQueueStarts(TopicId, Vec<i64>),
}

/// All virtual hosts with what is in them. Clones share the parts that do not change.
#[derive(Clone, Debug, PartialEq)]
pub struct Topology {
    pub(super) exchanges: SharedMap<Name, Arc<Exchange>>,
    pub(super) queues: SharedMap<Name, Arc<Queue>>,
    by_topic: SharedMap<TopicId, Name>,
    pub(super) bindings: SharedMap<Arc<Binding>, ()>,
    by_target: SharedMap<(Arc<str>, Target, Arc<Binding>), ()>,
    pub(super) by_header: HeaderIndex,
    pub(super) policies: SharedMap<Name, Arc<Policy>>,
    pub(super) operator_policies: SharedMap<Name, Arc<Policy>>,
    parameters: Parameters,
    quorum_hosts: SharedMap<Arc<str>, ()>,
    authors: SharedMap<Route, Author>,
    retained_dead_letters: SharedMap<TopicId, BTreeMap<i32, i64>>,
    earlier_ttls: SharedMap<TopicId, Vec<EarlierTtl>>,
    queue_starts: SharedMap<TopicId, Vec<i64>>,
}

impl Default for Topology {
    fn default() -> Topology {
        let mut topology = Topology {
            exchanges: SharedMap::default(),
            queues: SharedMap::default(),
            by_topic: SharedMap::default(),
            bindings: SharedMap::default(),
            by_target: SharedMap::default(),
            by_header: HeaderIndex::default(),
            policies: SharedMap::default(),
            operator_policies: SharedMap::default(),
            parameters: Parameters::default(),
            quorum_hosts: SharedMap::default(),
            authors: SharedMap::default(),
            retained_dead_letters: SharedMap::default(),
            earlier_ttls: SharedMap::default(),
            queue_starts: SharedMap::default(),
        };
        topology.apply(&Change::AddHost(DEFAULT_HOST.into()));
        topology
    }
}

impl Topology {
    /// Whether a virtual host exists.
    #[must_use]
    pub fn has_host(&self, host: &str) -> bool {
        self.exchange(host, "").is_some()
    }

    /// The numbers of queues, exchanges and bindings, each with its limit.
    #[must_use]
    pub fn usage(&self) -> [(usize, usize); 3] {
        use crate::limits::{BINDINGS_MAX, EXCHANGES_MAX, QUEUES_MAX};
        [
            (self.queues.len(), QUEUES_MAX),
            (self.exchanges.len(), EXCHANGES_MAX),
            (self.bindings.len(), BINDINGS_MAX),
        ]
    }

    /// All virtual hosts, sorted.
    pub fn hosts(&self) -> impl Iterator<Item = &Arc<str>> {
        self.exchanges()
            .filter(|exchange| exchange.name.local.is_empty())
            .map(|exchange| &exchange.name.host)
    }

    /// Whether a new queue of a virtual host is a quorum queue unless it names its type.
    #[must_use]
    pub fn has_quorum_default(&self, host: &str) -> bool {
        self.quorum_hosts.get(host).is_some()
    }

    /// The user who has set up a route. `None` if that was a super user, a client of a broker
    /// without authentication, or one of an earlier release.
    #[must_use]
    pub fn author(&self, route: &Route) -> Option<&Author> {
        self.authors.get(route)
    }

    /// All routes that have an author.
    pub fn authors(&self) -> impl Iterator<Item = (&Route, &Author)> {
        self.authors.iter()
    }

    /// The offset below which a queue drops no message for lack of a dead-letter route, because a
    /// policy had promised at-least-once dead-lettering for those messages. The change of that
    /// policy sets a provisional end above all offsets, and the partition's leader lowers it to the
    /// end of its committed records.
    #[must_use]
    pub fn retained_dead_letters_end(&self, topic: TopicId, partition: i32) -> i64 {
        self.retained_dead_letters
            .get(&topic)
            .and_then(|ends| ends.get(&partition))
            .copied()
            .unwrap_or(0)
    }

    /// [`Topology::retained_dead_letters_end`], if the partition's leader has not lowered it yet.
    /// Each change of a policy sets another value.
    #[must_use]
    pub fn provisional_dead_letters_end(&self, topic: TopicId, partition: i32) -> Option<i64> {
        Some(self.retained_dead_letters_end(topic, partition))
            .filter(|end| *end >= PROVISIONAL_END_MIN)
    }

    /// The TTLs that a queue had before its present one, the oldest first.
    #[must_use]
    pub fn earlier_ttls(&self, topic: TopicId) -> &[EarlierTtl] {
        self.earlier_ttls
            .get(&topic)
            .map(Vec::as_slice)
            .unwrap_or_default()
    }

    /// If a deleted queue has left its own topic to other readers, the offset after its last
    /// message in each partition. The next queue of that name owns the topic again, and begins
    /// there.
    #[must_use]
    pub fn queue_starts(&self, topic: TopicId) -> Option<&[i64]> {
        self.queue_starts.get(&topic).map(Vec::as_slice)
    }

    /// The entry of [`Topology::queue_starts`] for a partition, or zero.
    #[must_use]
    pub fn queue_start(&self, topic: TopicId, partition: i32) -> records::Offset {
        let starts = self.queue_starts(topic).unwrap_or_default();
        let start = usize::try_from(partition)
            .ok()
            .and_then(|index| starts.get(index));
        records::Offset(start.copied().unwrap_or(0))
    }

    /// All policies, sorted.
    pub fn policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.policies.iter().map(|(_, policy)| policy)
    }

    /// All operator policies, sorted.
    pub fn operator_policies(&self) -> impl Iterator<Item = &Arc<Policy>> {
        self.operator_policies.iter().map(|(_, policy)| policy)
    }

    /// The descriptions, limits and topic permissions.
    #[must_use]
    pub fn parameters(&self) -> &Parameters {
        &self.parameters
    }

    /// The queues of a virtual host, sorted.
    pub fn queues_in<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Arc<Queue>> {
        let rest = self.queues.iter_from(&|name| *name.host < *host);
        rest.take_while(move |(name, _)| *name.host == *host)
            .map(|(_, queue)| queue)
    }

    /// A copy of `queue` with the policies that now apply to it, and with the effective arguments
    /// that follow from them.
    fn with_policies(&self, queue: &Queue) -> Queue {
        let name = &queue.declaration.name;
        let declared_arguments = QueueArguments::read(&queue.declaration).unwrap_or_default();
        // A policy could redirect the records of a topic that existed before its queue.
        let applies = |policy: &Policy| {
            queue.owns_topic && policy.is_for_queue(name, declared_arguments.kind)
        };

        let mut queue = Queue {
            policy: best_policy(&self.policies, &name.host, applies),
            operator_policy: best_policy(&self.operator_policies, &name.host, applies),
            ..queue.clone()
        };
        let policy_keys = queue.policy_definition();
        let merged = (!policy_keys.is_empty()).then(|| {
            effective_arguments(
                parse_table(&policy_keys),
                &queue.declaration,
                declared_arguments.kind,
            )
        });
        queue.arguments = merged.flatten().unwrap_or(declared_arguments);
        queue
    }

    /// An exchange.
    #[must_use]
    pub fn exchange(&self, host: &str, name: &str) -> Option<&Arc<Exchange>> {
        find_by_name(&self.exchanges, (host, name))
    }

    /// All exchanges, sorted.
    pub fn exchanges(&self) -> impl Iterator<Item = &Arc<Exchange>> {
        self.exchanges.iter().map(|(_, exchange)| exchange)
    }

    /// A queue.
    #[must_use]
    pub fn queue(&self, host: &str, name: &str) -> Option<&Arc<Queue>> {
        find_by_name(&self.queues, (host, name))
    }

    /// The queue of a topic.
    #[must_use]
    pub fn queue_of(&self, topic: TopicId) -> Option<&Arc<Queue>> {
        self.queues.get(self.by_topic.get(&topic)?)
    }

    /// Whether a queue exists still. A later one of its name does not count.
    #[must_use]
    pub fn has_queue(&self, queue: &Queue) -> bool {
        self.queue_of(queue.topic)
            .is_some_and(|current| current.id == queue.id)
    }

    /// All queues, sorted.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.iter().map(|(_, queue)| queue)
    }

    /// All bindings, sorted.
    pub fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.bindings.iter().map(|(binding, _)| binding)
    }

    /// The bindings of an exchange, from the first with at least this key on.
    pub fn bindings_from<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
    ) -> impl Iterator<Item = &'a Arc<Binding>> + use<'a> {
        let rest = self
            .bindings
            .iter_from(&|binding| (&binding.source, &*binding.key) < (source, key));
        rest.map(|(binding, ())| binding)
            .take_while(move |binding| binding.source == *source)
    }

    /// The bindings that lead to a queue or an exchange.
    pub fn bindings_to<'a>(
        &'a self,
        host: &'a str,
        target: &'a Target,
    ) -> impl Iterator<Item = &'a Arc<Binding>> {
        let entries = self
            .by_target
            .iter_from(&|(key_host, key_target, _)| (&**key_host, key_target) < (host, target));
        entries
            .map(|(key, ())| key)
            .take_while(move |(key_host, key_target, _)| {
                (&**key_host, key_target) == (host, target)
            })
            .map(|(_, _, binding)| binding)
    }

    /// Applies one committed change to the AMQP topology, with what follows from it: a removed
    /// queue takes its bindings along, for example, and a policy is applied to what it matches.
    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::AddHost(host) => {
                for (name, kind) in PREDECLARED {
                    let name = Name::new(host.clone(), name);
                    let arguments = Vec::new();
                    let exchange = Exchange {
                        name,
                        kind,
                        is_durable: true,
                        is_auto_delete: false,
                        is_internal: false,
                        arguments,
                        policy: None,
                    };
                    self.apply(&Change::AddExchange(exchange));
                }
            }
            Change::RemoveHost(host) => {
                let names: Vec<_> = self
                    .exchanges()
                    .filter(|exchange| exchange.name.host == *host)
                    .map(|exchange| exchange.name.clone())
                    .collect();
                self.remove_exchanges(names);

                for policy in Vec::from_iter(
                    self.policies()
                        .filter(|policy| policy.name.host == *host)
                        .cloned(),
                ) {
                    self.policies.remove(&policy.name);
                    self.authors.remove(&Route::Policy(policy.name.clone()));
                }

                let operator_policies = self
                    .operator_policies()
                    .filter(|policy| policy.name.host == *host);
                for policy in Vec::from_iter(operator_policies.cloned()) {
                    self.operator_policies.remove(&policy.name);
                }

                self.quorum_hosts.remove(host);
                self.parameters.remove_host(host);
            }
            Change::AddExchange(exchange @ Exchange { name, .. }) => {
                let policy = best_policy(&self.policies, &name.host, |policy| {
                    policy.is_for_exchange(name)
                });
                self.exchanges.insert(
                    name.clone(),
                    Arc::new(Exchange {
                        policy,
                        ..exchange.clone()
                    }),
                );
            }
            Change::SetPolicy(policy) => {
                self.policies
                    .insert(policy.name.clone(), Arc::new(policy.clone()));
                self.reapply_policies(&policy.name, Some(policy));
            }
            Change::RemovePolicy(name) => {
                self.policies.remove(name);
                self.authors.remove(&Route::Policy(name.clone()));
                self.reapply_policies(name, None);
            }
            Change::SetOperatorPolicy(policy) => {
                self.operator_policies
                    .insert(policy.name.clone(), Arc::new(policy.clone()));
                self.reapply_policies(&policy.name, Some(policy));
            }
            Change::RemoveOperatorPolicy(name) => {
                self.operator_policies.remove(name);
                self.reapply_policies(name, None);
            }
            Change::SetParameter(parameter) => self.parameters.apply(parameter.clone()),
            Change::SetAuthor(route, Some(author)) => {
                _ = self.authors.insert(route.clone(), author.clone());
            }
            Change::SetAuthor(route, None) => _ = self.authors.remove(route),
            Change::RetainDeadLetters(topic, partition, end) => {
                let mut ends = self.retained_dead_letters.remove(topic).unwrap_or_default();
                ends.insert(*partition, *end);
                self.retained_dead_letters.insert(*topic, ends);
            }
            Change::SetEarlierTtls(topic, ttls) => {
                _ = self.earlier_ttls.insert(*topic, ttls.clone());
            }
            Change::SetQueueStarts(topic, starts) => {
                _ = self.queue_starts.insert(*topic, starts.clone());
            }
            Change::SetQuorumDefault(host, true) => _ = self.quorum_hosts.insert(host.clone(), ()),
            Change::SetQuorumDefault(host, false) => _ = self.quorum_hosts.remove(host),
            Change::RemoveExchange(name) => self.remove_exchanges(vec![name.clone()]),
            Change::SetQueue(queue) => {
                let name = &queue.declaration.name;
                self.by_topic.insert(queue.topic, name.clone());
                self.queues
                    .insert(name.clone(), Arc::new(self.with_policies(queue)));
            }
            Change::RemoveQueue(topic) => {
                self.queue_starts.remove(topic);
                let Some(name) = self.by_topic.remove(topic) else {
                    return;
                };
                self.queues.remove(&name);
                self.authors.remove(&Route::Queue(name.clone()));
                self.retained_dead_letters.remove(topic);
                self.earlier_ttls.remove(topic);
                let bindings = self
                    .bindings_to(&name.host, &Target::Queue(name.local.clone()))
                    .cloned()
                    .collect();
                let unused_exchanges = self.unbind(bindings);
                self.remove_exchanges(unused_exchanges);
            }
            Change::Bind(binding) => {
                let binding = Arc::new(binding.clone());
                self.by_target.insert(
                    (
                        binding.source.host.clone(),
                        binding.target.clone(),
                        binding.clone(),
                    ),
                    (),
                );
                let is_new = self.bindings.insert(binding.clone(), ()).is_none();
                let source = self.exchanges.get(&binding.source);
                if is_new
                    && source.is_some_and(|source| source.routing_type() == ExchangeType::Headers)
                {
                    self.by_header.insert(&binding);
                }
            }
            Change::Unbind(binding) => {
                let unused_exchanges = self.unbind(vec![Arc::new(binding.clone())]);
                self.remove_exchanges(unused_exchanges);
            }
        }
    }

    /// Chooses the policies again for each queue and exchange that had the policy `name`, or that
    /// its `new` version matches.
    fn reapply_policies(&mut self, name: &Name, new: Option<&Policy>) {
        let had_policy = |policy: &Option<Arc<Policy>>| {
            policy.as_ref().is_some_and(|current| current.name == *name)
        };
        let queues = self.queues().filter(|queue| {
            had_policy(&queue.policy)
                || had_policy(&queue.operator_policy)
                || new.is_some_and(|new| {
                    new.is_for_queue(&queue.declaration.name, queue.arguments.kind)
                })
        });
        let exchanges = self.exchanges().filter(|exchange| {
            had_policy(&exchange.policy)
                || new.is_some_and(|new| new.is_for_exchange(&exchange.name))
        });
        // Setting a queue or an exchange again chooses its policies anew.
        let queues = queues.map(|queue| Change::SetQueue((**queue).clone()));

        for change in Vec::from_iter(
            queues.chain(exchanges.map(|exchange| Change::AddExchange((**exchange).clone()))),
        ) {
            self.apply(&change);
        }
    }

    /// Removes bindings. Returns the auto-delete exchanges that have lost their last one.
    fn unbind(&mut self, bindings: Vec<Arc<Binding>>) -> Vec<Name> {
        let mut unused = Vec::new();
        for binding in bindings {
            let source = &binding.source;
            // `authors` has the user who set up each route.
            self.authors
                .remove(&Route::Binding(Binding::clone(&binding)));
            self.by_target
                .remove(&(source.host.clone(), binding.target.clone(), binding.clone()));
            self.by_header.remove(&binding);
            if self.bindings.remove(&binding).is_some()
                && self
                    .exchanges
                    .get(source)
                    .is_some_and(|exchange| exchange.is_auto_delete)
                && self.bindings_from(source, "").next().is_none()
            {
                unused.push(source.clone());
            }
        }
        unused
    }

    /// Removes exchanges with their bindings, and then the auto-delete exchanges that this leaves
    /// without a binding.
    fn remove_exchanges(&mut self, mut names: Vec<Name>) {
        while let Some(name) = names.pop() {
            self.exchanges.remove(&name);
            self.authors.remove(&Route::Exchange(name.clone()));
            let target = Target::Exchange(name.local.clone());
            let bindings = self
                .bindings_from(&name, "")
                .chain(self.bindings_to(&name.host, &target))
                .cloned()
                .collect();
            names.extend(self.unbind(bindings));
        }
    }

    /// The changes that rebuild this AMQP topology from the default one, for a snapshot.
    pub(crate) fn to_changes(&self) -> impl Iterator<Item = Change> {
        let hosts = self
            .hosts()
            .filter(|host| ***host != *DEFAULT_HOST)
            .cloned()
            .map(Change::AddHost);
        let exchanges = self
            .exchanges()
            .filter(|exchange| !exchange.is_predeclared())
            .map(|exchange| Change::AddExchange((**exchange).clone()));
        let queues = self
            .queues()
            .map(|queue| Change::SetQueue((**queue).clone()));
        let authors = self
            .authors()
            .map(|(route, author)| Change::SetAuthor(route.clone(), Some(author.clone())));
        let retained_dead_letters = self.retained_dead_letters.iter().flat_map(|(topic, ends)| {
            ends.iter()
                .map(|(partition, end)| Change::RetainDeadLetters(*topic, *partition, *end))
        });

        hosts
            .chain(
                self.quorum_hosts
                    .iter()
                    .map(|(host, ())| Change::SetQuorumDefault(host.clone(), true)),
            )
            .chain(
                self.policies()
                    .map(|policy| Change::SetPolicy((**policy).clone())),
            )
            .chain(
                self.operator_policies()
                    .map(|policy| Change::SetOperatorPolicy((**policy).clone())),
            )
            .chain(self.parameters.all().map(Change::SetParameter))
            .chain(exchanges)
            .chain(
                self.queue_starts
                    .iter()
                    .map(|(topic, starts)| Change::SetQueueStarts(*topic, starts.clone())),
            )
            .chain(queues)
            .chain(
                self.bindings()
                    .map(|binding| Change::Bind((**binding).clone())),
            )
            .chain(authors)
            .chain(retained_dead_letters)
            .chain(
                self.earlier_ttls
                    .iter()
                    .map(|(topic, ttls)| Change::SetEarlierTtls(*topic, ttls.clone())),
            )
    }
}

/// The policy of the virtual host with the highest priority, among those that pass `applies`. Of
/// equal ones, the first name wins.
fn best_policy(
    policies: &SharedMap<Name, Arc<Policy>>,
    host: &str,
    applies: impl Fn(&Policy) -> bool,
) -> Option<Arc<Policy>> {
    let host_policies = policies
        .iter_from(&|name| *name.host < *host)
        .take_while(|(name, _)| *name.host == *host);
    host_policies
        .map(|(_, policy)| policy)
        .filter(|policy| applies(policy))
        .min_by_key(|policy| std::cmp::Reverse(policy.priority))
        .cloned()
}

/// Looks up an entry by its virtual host and local name, without allocating a [`Name`].
fn find_by_name<'a, T>(entries: &'a SharedMap<Name, T>, name: (&str, &str)) -> Option<&'a T> {
    entries
        .iter_from(&|key| key.parts() < name)
        .next()
        .filter(|(key, _)| key.parts() == name)
        .map(|(_, value)| value)
}
