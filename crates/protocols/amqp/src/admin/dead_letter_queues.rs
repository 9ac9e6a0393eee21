//! Tells the queues that hold dead letters from those that only pass messages on.
//!
//! Applications delay and retry messages in *delay queues*: queues with a TTL and a dead-letter
//! exchange. Celery's countdowns are a chain of them. A message on its way through delay queues to
//! a work queue has not failed, and a redrive would run it twice.

use std::collections::{BTreeMap, BTreeSet};

use broker::topology::{Queue, Target, Topology};

/// A virtual host and a name in it.
pub(crate) type QualifiedName<'a> = (&'a str, &'a str);

/// What a queue behind a dead-letter exchange holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DeadLetterContent {
    /// Rejected messages that wait for their return to a work queue.
    Retried,
    /// Messages that come only from delay queues, on their way to a consumer. Only those that a
    /// consumer of a delay queue has rejected are dead letters.
    Delayed,
    /// Like `Expired`, in a queue that has a TTL and a dead-letter exchange itself. Operators can
    /// redrive them, but no alert counts them.
    ExpiresAgain,
    /// Messages that come only from delay queues. They are delayed ones while the queue has a
    /// consumer, and otherwise dead letters.
    Expired,
    /// Dead letters.
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RouteNode<'a> {
    Exchange(QualifiedName<'a>),
    Queue(QualifiedName<'a>),
}

/// Finds the queues that a dead-letter exchange routes to, and says for each whether it holds
/// failed messages, or only ones that are delayed or retried.
///
/// A *delay queue* has a TTL and a dead-letter exchange. A *work queue* is one that consumers are
/// expected to read.
pub(crate) fn classify_dead_letter_queues(
    topology: &Topology,
) -> BTreeMap<QualifiedName<'_>, DeadLetterContent> {
    let mut content_by_node = BTreeMap::new();
    for queue in topology.queues() {
        let content = if is_delay_queue(queue) {
            DeadLetterContent::Expired
        } else {
            DeadLetterContent::Failed
        };
        if let Some(destination) = dead_letter_destination(queue) {
            raise_content(&mut content_by_node, destination, content);
        }
    }

    // A queue is a work queue if it produces dead letters itself, or (below) if publishers reach it
    // too.
    let produces_failures =
        |queue: &Queue| !is_delay_queue(queue) && dead_letter_destination(queue).is_some();
    let mut work_queues = BTreeSet::from_iter(
        topology
            .queues()
            .filter(|queue| produces_failures(queue))
            .map(|queue| qualified_name(queue)),
    );
    // A retry leads back to a queue that has a dead-letter exchange itself.
    let leads_to_retry = nodes_leading_to(topology, &work_queues);
    for (exchange, target) in binding_edges(topology) {
        let RouteNode::Queue(queue) = target else {
            continue;
        };
        match content_by_node.get(&exchange).copied() {
            Some(content) => raise_content(&mut content_by_node, target, content),
            None => _ = work_queues.insert(queue),
        }
    }

    // Celery's delay queues reach a work queue through a further exchange.
    let delay_queues = topology.queues().filter(|queue| is_delay_queue(queue));
    let after_delay = delay_queues.filter_map(|queue| dead_letter_destination(queue));
    for node in reachable_nodes(after_delay, binding_edges(topology)) {
        raise_content(&mut content_by_node, node, DeadLetterContent::Expired);
    }

    let leads_to_work_queue = nodes_leading_to(topology, &work_queues);
    let contents = content_by_node.into_iter().filter_map(|(node, content)| {
        let RouteNode::Queue(key @ (vhost, name)) = node else {
            return None;
        };
        let queue = topology.queue(vhost, name)?;
        let expires_into = |nodes: &BTreeSet<RouteNode<'_>>| {
            is_delay_queue(queue)
                && dead_letter_destination(queue)
                    .is_some_and(|destination| nodes.contains(&destination))
        };
        let content = match content {
            DeadLetterContent::Failed if expires_into(&leads_to_retry) => {
                DeadLetterContent::Retried
            }
            DeadLetterContent::Expired
                if expires_into(&leads_to_work_queue) || work_queues.contains(&key) =>
            {
                DeadLetterContent::Delayed
            }
            DeadLetterContent::Expired if is_delay_queue(queue) => DeadLetterContent::ExpiresAgain,
            content => content,
        };
        Some((key, content))
    });
    contents.collect()
}

/// Records that `node` receives `content`, unless it receives a more serious kind already.
fn raise_content<'a>(
    content_by_node: &mut BTreeMap<RouteNode<'a>, DeadLetterContent>,
    node: RouteNode<'a>,
    content: DeadLetterContent,
) {
    let current = content_by_node.entry(node).or_insert(content);
    *current = content.max(*current);
}

/// Returns `work_queues` with all exchanges and delay queues (TTL plus dead-letter exchange) from
/// which a message can reach one of them. It searches the routes backwards.
fn nodes_leading_to<'a>(
    topology: &'a Topology,
    work_queues: &BTreeSet<QualifiedName<'a>>,
) -> BTreeSet<RouteNode<'a>> {
    let delay_queues = topology.queues().filter(|queue| is_delay_queue(queue));
    let expiry_edges = delay_queues.filter_map(|queue| {
        Some((
            RouteNode::Queue(qualified_name(queue)),
            dead_letter_destination(queue)?,
        ))
    });
    let reversed = binding_edges(topology)
        .chain(expiry_edges)
        .map(|(from, to)| (to, from));
    reachable_nodes(work_queues.iter().copied().map(RouteNode::Queue), reversed)
}

/// Returns `starts` with all exchanges and queues that can be reached from them along `edges`.
fn reachable_nodes<'a>(
    starts: impl Iterator<Item = RouteNode<'a>>,
    edges: impl Iterator<Item = (RouteNode<'a>, RouteNode<'a>)>,
) -> BTreeSet<RouteNode<'a>> {
    let mut successors = BTreeMap::<_, Vec<_>>::new();
    for (from, to) in edges {
        successors.entry(from).or_default().push(to);
    }

    let mut reached = BTreeSet::new();
    let mut unvisited = Vec::from_iter(starts);
    while let Some(node) = unvisited.pop() {
        reached.insert(node);
        unvisited.extend(successors.remove(&node).unwrap_or_default());
    }
    reached
}

/// Returns each binding as an edge from its source exchange to its destination.
fn binding_edges(topology: &Topology) -> impl Iterator<Item = (RouteNode<'_>, RouteNode<'_>)> {
    topology.bindings().map(|binding| {
        let vhost = &*binding.source.host;
        let target = match &binding.target {
            Target::Queue(name) => RouteNode::Queue((vhost, name)),
            Target::Exchange(name) => RouteNode::Exchange((vhost, name)),
        };
        (RouteNode::Exchange((vhost, &binding.source.local)), target)
    })
}

fn qualified_name(queue: &Queue) -> QualifiedName<'_> {
    (&queue.declaration.name.host, &queue.declaration.name.local)
}

fn is_delay_queue(
    Queue {
        arguments: queue_arguments,
        ..
    }: &Queue,
) -> bool {
    queue_arguments.message_ttl_ms.is_some() && queue_arguments.dead_letter_exchange.is_some()
}

/// Returns the exchange or queue that gets the dead letters of a queue first. `None` if it has no
/// dead-letter exchange.
fn dead_letter_destination(queue: &Queue) -> Option<RouteNode<'_>> {
    let vhost = &*queue.declaration.name.host;
    Some(
        match (
            queue.arguments.dead_letter_exchange.as_deref()?,
            queue.arguments.dead_letter_key.as_deref(),
        ) {
            // With the default exchange, the routing key names the queue.
            ("", Some(key)) => RouteNode::Queue((vhost, key)),
            (exchange, _) => RouteNode::Exchange((vhost, exchange)),
        },
    )
}
