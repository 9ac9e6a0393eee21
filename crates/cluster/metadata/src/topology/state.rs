//! All virtual hosts with their exchanges, queues and bindings, and the changes to them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::arguments::Rules;
use super::model::{Binding, DEFAULT_HOST, Declaration, Exchange, Name, PREDECLARED, Target};
use crate::ids::TopicId;
use crate::shared_map::SharedMap;

/// A queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queue {
    /// What its client has asked for.
    pub declared: Declaration,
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
    pub rules: Rules,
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
}

/// All virtual hosts with what is in them. Clones share the parts that do not change.
#[derive(Clone, Debug, PartialEq)]
pub struct Topology {
    pub(super) exchanges: SharedMap<Name, Arc<Exchange>>,
    pub(super) queues: SharedMap<Name, Arc<Queue>>,
    by_topic: SharedMap<TopicId, Name>,
    pub(super) bindings: SharedMap<Arc<Binding>, ()>,
    by_target: SharedMap<(Arc<str>, Target, Arc<Binding>), ()>,
}

impl Default for Topology {
    fn default() -> Topology {
        let (exchanges, queues, by_topic, bindings, by_target) = Default::default();
        let mut topology = Topology { exchanges, queues, by_topic, bindings, by_target };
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
        self.exchanges().filter(|it| it.name.local.is_empty()).map(|it| &it.name.host)
    }

    /// An exchange.
    #[must_use]
    pub fn exchange(&self, host: &str, name: &str) -> Option<&Arc<Exchange>> {
        named(&self.exchanges, (host, name))
    }

    /// All exchanges, sorted.
    pub fn exchanges(&self) -> impl Iterator<Item = &Arc<Exchange>> {
        self.exchanges.iter().map(|it| it.1)
    }

    /// A queue.
    #[must_use]
    pub fn queue(&self, host: &str, name: &str) -> Option<&Arc<Queue>> {
        named(&self.queues, (host, name))
    }

    /// The queue of a topic.
    #[must_use]
    pub fn queue_of(&self, topic: TopicId) -> Option<&Arc<Queue>> {
        self.queues.get(self.by_topic.get(&topic)?)
    }

    /// Whether a queue exists still. A later one of its name does not count.
    #[must_use]
    pub fn has_queue(&self, queue: &Queue) -> bool {
        self.queue_of(queue.topic).is_some_and(|it| it.id == queue.id)
    }

    /// All queues, sorted.
    pub fn queues(&self) -> impl Iterator<Item = &Arc<Queue>> {
        self.queues.iter().map(|it| it.1)
    }

    /// All bindings, sorted.
    pub fn bindings(&self) -> impl Iterator<Item = &Arc<Binding>> {
        self.bindings.iter().map(|it| it.0)
    }

    /// The bindings of an exchange, from the first with at least this key on.
    pub fn bindings_from<'a>(
        &'a self,
        source: &'a Name,
        key: &str,
    ) -> impl Iterator<Item = &'a Arc<Binding>> + use<'a> {
        let rest = self.bindings.since(&|it| (&it.source, &*it.key) < (source, key));
        rest.map(|it| it.0).take_while(move |it| it.source == *source)
    }

    /// The bindings that lead to a queue or an exchange.
    pub fn bindings_to<'a>(
        &'a self,
        host: &'a str,
        target: &'a Target,
    ) -> impl Iterator<Item = &'a Arc<Binding>> {
        let rest = self.by_target.since(&|it| (&*it.0, &it.1) < (host, target)).map(|it| it.0);
        rest.take_while(move |it| (&*it.0, &it.1) == (host, target)).map(|it| &it.2)
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        match change {
            Change::AddHost(host) => {
                for (name, kind) in PREDECLARED {
                    let (name, arguments) = (Name::new(host.clone(), name), Vec::new());
                    let exchange = Exchange {
                        name,
                        kind,
                        is_durable: true,
                        is_auto_delete: false,
                        is_internal: false,
                        arguments,
                    };
                    self.apply(&Change::AddExchange(exchange));
                }
            }
            Change::RemoveHost(host) => {
                let names: Vec<_> = self
                    .exchanges()
                    .filter(|it| it.name.host == *host)
                    .map(|it| it.name.clone())
                    .collect();
                self.remove_exchanges(names);
            }
            Change::AddExchange(exchange) => {
                _ = self.exchanges.insert(exchange.name.clone(), Arc::new(exchange.clone()));
            }
            Change::RemoveExchange(name) => self.remove_exchanges(vec![name.clone()]),
            Change::SetQueue(queue) => {
                let rules = Rules::read(&queue.declared).unwrap_or_default();
                self.by_topic.insert(queue.topic, queue.declared.name.clone());
                self.queues.insert(
                    queue.declared.name.clone(),
                    Arc::new(Queue { rules, ..queue.clone() }),
                );
            }
            Change::RemoveQueue(topic) => {
                let Some(name) = self.by_topic.remove(topic) else { return };
                self.queues.remove(&name);
                let bindings = self
                    .bindings_to(&name.host, &Target::Queue(name.local.clone()))
                    .cloned()
                    .collect();
                let unused = self.unbind(bindings);
                self.remove_exchanges(unused);
            }
            Change::Bind(binding) => {
                let binding = Arc::new(binding.clone());
                self.by_target.insert(
                    (binding.source.host.clone(), binding.target.clone(), binding.clone()),
                    (),
                );
                self.bindings.insert(binding, ());
            }
            Change::Unbind(binding) => {
                let unused = self.unbind(vec![Arc::new(binding.clone())]);
                self.remove_exchanges(unused);
            }
        }
    }

    /// Returns the auto-delete exchanges that have lost their last binding.
    fn unbind(&mut self, bindings: Vec<Arc<Binding>>) -> Vec<Name> {
        let mut unused = Vec::new();
        for binding in bindings {
            let source = &binding.source;
            self.by_target.remove(&(source.host.clone(), binding.target.clone(), binding.clone()));
            if self.bindings.remove(&binding).is_some()
                && self.exchanges.get(source).is_some_and(|it| it.is_auto_delete)
                && self.bindings_from(source, "").next().is_none()
            {
                unused.push(source.clone());
            }
        }
        unused
    }

    fn remove_exchanges(&mut self, mut names: Vec<Name>) {
        while let Some(name) = names.pop() {
            self.exchanges.remove(&name);
            let target = Target::Exchange(name.local.clone());
            let bindings = self
                .bindings_from(&name, "")
                .chain(self.bindings_to(&name.host, &target))
                .cloned()
                .collect();
            names.extend(self.unbind(bindings));
        }
    }

    /// The changes that lead from the default topology to this one.
    pub(crate) fn to_changes(&self) -> impl Iterator<Item = Change> {
        let hosts = self.hosts().filter(|it| ***it != *DEFAULT_HOST).cloned().map(Change::AddHost);
        let exchanges = self
            .exchanges()
            .filter(|it| !it.is_predeclared())
            .map(|it| Change::AddExchange((**it).clone()));
        let queues = self.queues().map(|it| Change::SetQueue((**it).clone()));
        hosts
            .chain(exchanges)
            .chain(queues)
            .chain(self.bindings().map(|it| Change::Bind((**it).clone())))
    }
}

fn named<'a, T>(all: &'a SharedMap<Name, T>, name: (&str, &str)) -> Option<&'a T> {
    all.since(&|it| it.parts() < name).next().filter(|it| it.0.parts() == name).map(|it| it.1)
}
