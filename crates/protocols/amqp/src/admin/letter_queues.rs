//! Tells the queues that hold dead letters from those that only pass messages on.
//!
//! Applications delay and retry messages in *stages*: queues with a TTL and a dead-letter exchange. Celery's countdowns are a chain of
//! them. A message on its way through stages to a work queue has not failed, and a redrive would run it twice.

use std::collections::{BTreeMap, BTreeSet};

use broker::topology::{Queue, Target, Topology};

/// A virtual host and a name in it.
pub(crate) type Key<'a> = (&'a str, &'a str);

/// What a queue behind a dead-letter exchange holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Content {
    /// Rejected messages that wait for their return to a work queue.
    Retried,
    /// Messages from stages alone, on their way to a consumer. Only those that a consumer of a stage has rejected are dead letters.
    Delayed,
    /// Messages from stages alone, which may be expired ones or delayed ones. Operators can redrive them, but no alert counts them.
    Expired,
    /// Dead letters.
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Node<'a> {
    Exchange(Key<'a>),
    Queue(Key<'a>),
}

/// The queues that a dead-letter exchange routes to directly.
pub(crate) fn classify(topology: &Topology) -> BTreeMap<Key<'_>, Content> {
    let mut fed_by = BTreeMap::new();
    for queue in topology.queues() {
        let content = if is_stage(queue) { Content::Expired } else { Content::Failed };
        if let Some(next) = after_death(queue) {
            note_most(&mut fed_by, next, content);
        }
    }

    // Publishers reach a work queue too, or it has dead letters of its own.
    let has_own_letters = |queue: &Queue| !is_stage(queue) && after_death(queue).is_some();
    let mut work_queues = BTreeSet::from_iter(
        topology.queues().filter(|it| has_own_letters(it)).map(|it| key_of(it)),
    );
    // A retry leads back to a queue that has a dead-letter exchange itself.
    let before_retry = leading_to(topology, &work_queues);
    for (exchange, target) in bindings(topology) {
        let Node::Queue(queue) = target else { continue };
        match fed_by.get(&exchange).copied() {
            Some(content) => note_most(&mut fed_by, target, content),
            None => _ = work_queues.insert(queue),
        }
    }

    let before_work = leading_to(topology, &work_queues);
    let classified = fed_by.into_iter().filter_map(|(node, content)| {
        let Node::Queue(key @ (host, name)) = node else { return None };
        let queue = topology.queue(host, name)?;
        let expires_into = |nodes: &BTreeSet<Node<'_>>| {
            is_stage(queue) && after_death(queue).is_some_and(|next| nodes.contains(&next))
        };
        let content = match content {
            Content::Failed if expires_into(&before_retry) => Content::Retried,
            Content::Expired if expires_into(&before_work) || work_queues.contains(&key) => {
                Content::Delayed
            }
            _ if is_stage(queue) => Content::Expired,
            content => content,
        };
        Some((key, content))
    });
    classified.collect()
}

fn note_most<'a>(fed_by: &mut BTreeMap<Node<'a>, Content>, node: Node<'a>, content: Content) {
    let known = fed_by.entry(node).or_insert(content);
    *known = content.max(*known);
}

/// The work queues, and the exchanges and stages from which a message can reach one.
fn leading_to<'a>(topology: &'a Topology, work_queues: &BTreeSet<Key<'a>>) -> BTreeSet<Node<'a>> {
    let stages = topology.queues().filter(|it| is_stage(it));
    let expiries = stages.filter_map(|it| Some((Node::Queue(key_of(it)), after_death(it)?)));
    let mut sources = BTreeMap::<_, Vec<_>>::new();
    for (source, target) in bindings(topology).chain(expiries) {
        sources.entry(target).or_default().push(source);
    }

    let mut found = BTreeSet::new();
    let mut unvisited = Vec::from_iter(work_queues.iter().copied().map(Node::Queue));
    while let Some(node) = unvisited.pop() {
        found.insert(node);
        unvisited.extend(sources.remove(&node).unwrap_or_default());
    }
    found
}

fn bindings(topology: &Topology) -> impl Iterator<Item = (Node<'_>, Node<'_>)> {
    topology.bindings().map(|binding| {
        let host = &*binding.source.host;
        let target = match &binding.target {
            Target::Queue(name) => Node::Queue((host, name)),
            Target::Exchange(name) => Node::Exchange((host, name)),
        };
        (Node::Exchange((host, &binding.source.local)), target)
    })
}

fn key_of(queue: &Queue) -> Key<'_> {
    (&queue.declared.name.host, &queue.declared.name.local)
}

fn is_stage(Queue { rules, .. }: &Queue) -> bool {
    rules.message_ttl_ms.is_some() && rules.dead_letter_exchange.is_some()
}

/// Where the dead letters of a queue go first.
fn after_death(queue: &Queue) -> Option<Node<'_>> {
    let host = &*queue.declared.name.host;
    Some(
        match (queue.rules.dead_letter_exchange.as_deref()?, queue.rules.dead_letter_key.as_deref())
        {
            ("", Some(key)) => Node::Queue((host, key)),
            (exchange, _) => Node::Exchange((host, exchange)),
        },
    )
}
