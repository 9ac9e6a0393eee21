//! Takes a message to its subscribers, here and at other nodes.
//!
//! Every delivery checks the subscriber's permission, so a new ACL also holds for an old
//! subscription.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use broker::access::{Action, Resource};
use subjects::{ACTOR_NOTICE_PREFIX, MatchedSubscriptions, Message, headers};

use super::clients::{ClientState, Subscription};
use super::router::SubjectRouter;
use super::signal::{Address, ForwardedMessage, Identity, Signal};
use super::sink::{BufferLevel, Delivery, DeliveryBatch};
use super::table::{RoutingTable, Subscriber};

/// The fixed cost of one delivery, counted as bytes of a delivery batch.
const DELIVERY_OVERHEAD_BYTES: usize = 64;

/// Which subscribers a message is for.
#[derive(Clone, Copy)]
pub(crate) enum Audience<'a> {
    /// All, except for the publisher if it wants no echo.
    All(Option<&'a ClientState>),
    /// The workers of a timed service.
    Workers,
}

/// Another node that gets a message.
struct ForwardTarget<'a> {
    node: i32,
    /// Whether the node's subscribers outside of groups get the message.
    includes_ungrouped: bool,
    /// The queue groups in which a member at that node gets the message.
    groups: Vec<&'a str>,
}

type ForwardTargets<'a> = Vec<ForwardTarget<'a>>;

/// What a member of a queue group is to get.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliveryKind {
    /// An ordinary message.
    Message,
    /// A call of a service, which only a worker may get.
    Call,
}

/// Which leg of its way between nodes a message is on.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ForwardLeg {
    /// From the publisher's node.
    First,
    /// From a node whose queue group had no member left.
    Second,
}

/// Which members of a queue group take turns.
#[derive(Clone, Copy)]
enum MemberScope {
    AllNodes,
    /// Another node has found that it is this node's turn.
    ThisNode,
}

/// Which members of a queue group can get a message.
#[derive(Clone, Copy)]
struct Eligibility<'a> {
    /// It says which nodes are reachable.
    table: &'a RoutingTable,
    scope: MemberScope,
    /// The connection of a publisher that wants no echo.
    excluded: Option<u64>,
    kind: DeliveryKind,
}

/// Inboxes and notices need no ACL, because they are checked in other ways.
pub(crate) fn needs_no_read_permission(subject: &str) -> bool {
    subjects::inbox_of(subject).is_some() || subject.starts_with(ACTOR_NOTICE_PREFIX)
}

impl SubjectRouter {
    /// Whether a user may receive a message on `subject`. `topic` is the topic that stores the
    /// message, or else empty.
    pub(crate) fn may_read(&self, identity: &Identity, subject: &str, topic: &str) -> bool {
        self.auth().is_auth_disabled()
            || needs_no_read_permission(subject)
            || self.auth().permits_nats_subject(
                (&identity.principal, identity.address),
                Action::Read,
                (subject, topic),
            )
    }

    /// Whether a user may be a worker for `subject`. A worker decides what callers and subscribers
    /// are told, and changes states, so the permission to read or write is not enough.
    pub(crate) fn may_be_worker(&self, identity: &Identity, subject: &str) -> bool {
        self.auth().permits_nats_subject(
            (&identity.principal, identity.address),
            Action::Alter,
            (subject, ""),
        )
    }

    /// Whether the ACLs let a member of a queue group receive a message on `subject`. A service's
    /// call also needs the permission of a worker, and a filter that does not begin with a
    /// wildcard. `topic` is the topic that stores the message, or else empty.
    pub(crate) fn is_eligible_member(
        &self,
        member: &Subscriber,
        subject: &str,
        topic: &str,
        kind: DeliveryKind,
    ) -> bool {
        let identity @ Identity { principal, address } = member.identity();
        let auth = self.auth();
        let (filter, queue) = match member {
            Subscriber::Local(subscription) if subscription.is_exhausted() => return false,
            Subscriber::Local(subscription) => (&subscription.filter, &subscription.queue),
            Subscriber::Remote(_, interest, _) => (&interest.filter, &interest.queue),
        };
        if kind == DeliveryKind::Call {
            let is_worker =
                !filter.starts_with(['*', '>']) && self.may_be_worker(identity, subject);
            if !is_worker {
                return false;
            }
        }

        let group = Resource::group(queue.as_deref().unwrap_or_default());
        auth.is_auth_disabled()
            || (self.may_read(identity, subject, topic)
                && auth.permits_principal((principal, *address), Action::Read, group))
    }

    /// Delivers a message to a subscription whose permission is checked already, and lets its
    /// connection publish to the message's reply inboxes.
    ///
    /// Returns how full the connection's send buffer is, or `None` if the subscription has had its
    /// maximum number of messages.
    pub(crate) fn deliver(
        &self,
        subscription: &Arc<Subscription>,
        delivery: &Delivery<'_>,
        batch: &mut DeliveryBatch,
    ) -> Option<BufferLevel> {
        let delivered_count = subscription.delivered.fetch_add(1, Relaxed) + 1;
        let max_messages = subscription.max_messages.load(Relaxed);
        if delivered_count > max_messages {
            return None;
        }
        // The table is only read-locked here, so the subscription is removed later.
        if delivered_count == max_messages {
            self.exhausted_subscriptions
                .lock()
                .push(subscription.clone());
            self.has_exhausted.store(true, Relaxed);
        }

        let client = &subscription.client;
        let message = &delivery.message;
        if !self.auth().is_auth_disabled() {
            let reply_subjects = [message.reply]
                .into_iter()
                .chain(callback_subjects(message).flatten());
            for inbox in reply_subjects.filter(|subject| subjects::inbox_of(subject).is_some()) {
                client.grant_reply(inbox);
            }
        }

        let level = client.sink.deliver(&subscription.sid, delivery, batch);
        batch.bytes += DELIVERY_OVERHEAD_BYTES + message.payload.len();
        batch.is_congested |= level == BufferLevel::High;
        Some(level)
    }

    /// Delivers a message to the local subscribers outside of queue groups, except the connection
    /// `excluded`. Returns whether there was one.
    pub(crate) fn deliver_to_ungrouped(
        &self,
        selection: &MatchedSubscriptions<'_, Subscriber>,
        delivery: &Delivery<'_>,
        excluded: Option<u64>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let mut is_received = false;
        for subscription in selection.ungrouped().filter_map(Subscriber::as_local) {
            if Some(subscription.client.id) != excluded
                && self.may_read(
                    &subscription.client.identity,
                    delivery.message.subject,
                    delivery.stream,
                )
            {
                is_received |= self.deliver(subscription, delivery, batch).is_some();
            }
        }
        is_received
    }

    /// Routes a message that enters the cluster at this node: to all subscribers outside of queue
    /// groups and to one member of each group, here or at other nodes. Returns whether anybody gets
    /// it.
    pub(crate) fn route(
        &self,
        table: &RoutingTable,
        message: Message<'_>,
        audience: Audience<'_>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        self.route_to(table, Address::plain(&message), message, audience, batch)
    }

    /// Like [`SubjectRouter::route`], for a message that may belong to a stream.
    pub(crate) fn route_to(
        &self,
        table: &RoutingTable,
        address: Address<'_>,
        message: Message<'_>,
        audience: Audience<'_>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let selection = table.subject_tree.select(address.target);
        if selection.ungrouped().next().is_none() && selection.queue_groups().is_empty() {
            return false;
        }
        let delivery = Delivery {
            stream: address.topic,
            ..Delivery::new(message, &self.budget)
        };
        let mut targets = ForwardTargets::new();
        let mut is_received = false;
        let mut excluded = None;
        if let Audience::All(publisher) = audience {
            excluded = publisher
                .filter(|publisher| !publisher.has_echo)
                .map(|publisher| publisher.id);
            is_received = self.deliver_to_ungrouped(&selection, &delivery, excluded, batch);
            if !table.remote_nodes.is_empty() {
                for node in selection.ungrouped().filter_map(Subscriber::remote_node) {
                    target_for_node(&mut targets, node).includes_ungrouped = true;
                }
            }
        }

        let kind = match audience {
            Audience::All(_) => DeliveryKind::Message,
            Audience::Workers => DeliveryKind::Call,
        };
        let eligibility = Eligibility {
            table,
            scope: MemberScope::AllNodes,
            excluded,
            kind,
        };
        for group in selection.queue_groups() {
            is_received |= self.deliver_to_group(
                &selection,
                group,
                &delivery,
                eligibility,
                &mut targets,
                batch,
            );
        }
        let is_forwarded = self.forward(address, message, targets, ForwardLeg::First, batch);
        is_forwarded || is_received
    }

    /// Delivers a message that another node has forwarded here: to one member of each queue group
    /// that it names, and to the subscribers outside of groups if it says so.
    pub(crate) fn deliver_forwarded(
        &self,
        forwarded: &ForwardedMessage<'_>,
        batch: &mut DeliveryBatch,
    ) {
        let message = forwarded.message;
        let address = forwarded
            .address
            .unwrap_or_else(|| Address::plain(&message));
        let table = self.table.read();
        let selection = table.subject_tree.select(address.target);
        let delivery = Delivery {
            stream: address.topic,
            ..Delivery::new(message, &self.budget)
        };
        let mut targets = ForwardTargets::new();
        let kind = match table.services.find_covering(address.target) {
            Some(_) => DeliveryKind::Call,
            None => DeliveryKind::Message,
        };
        if forwarded.includes_ungrouped {
            self.deliver_to_ungrouped(&selection, &delivery, None, batch);
        }

        let eligibility = Eligibility {
            table: &table,
            scope: MemberScope::ThisNode,
            excluded: None,
            kind,
        };
        for group in &forwarded.groups {
            self.deliver_to_group(
                &selection,
                group,
                &delivery,
                eligibility,
                &mut targets,
                batch,
            );
        }

        // A group's last member here may have left meanwhile, as in a drain. The message is then
        // passed on, but only once.
        if !forwarded.is_second_leg {
            self.forward(address, message, targets, ForwardLeg::Second, batch);
        }
    }

    /// Sends a reply of the broker. A client chooses the subject, so it must not be that of a
    /// service.
    pub(crate) fn send_broker_reply(&self, message: Message<'_>, batch: &mut DeliveryBatch) {
        let table = self.table.read();
        if subjects::is_valid_subject(message.subject)
            && table.services.find_covering(message.subject).is_none()
        {
            self.route(&table, message, Audience::All(None), batch);
        }
    }

    /// Delivers a message to the first matching subscription of one local connection that `accepts`
    /// it. Returns whether there was one.
    pub(crate) fn deliver_to_connection(
        &self,
        table: &RoutingTable,
        connection_id: u64,
        message: Message<'_>,
        accepts: impl Fn(&Subscriber) -> bool,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let selection = table.subject_tree.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let subscribers = selection
            .members(None, Some(self.node_id), 0)
            .chain(selection.ungrouped());
        let of_connection = subscribers.filter(|member| {
            member.connection(self.node_id) == self.local_peer(connection_id) && accepts(member)
        });
        of_connection
            .filter_map(Subscriber::as_local)
            .any(|subscription| self.deliver(subscription, &delivery, batch).is_some())
    }

    /// Gives a message to the eligible member of a queue group whose turn it is. Returns true if
    /// that member is local. Otherwise adds its node to the forwarding `targets`.
    ///
    /// A member is eligible if the ACLs allow it, and it is not the connection that `eligibility`
    /// excludes.
    fn deliver_to_group<'a>(
        &self,
        selection: &MatchedSubscriptions<'_, Subscriber>,
        group: &'a str,
        delivery: &Delivery<'_>,
        eligibility: Eligibility<'_>,
        targets: &mut ForwardTargets<'a>,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let Eligibility {
            table,
            scope,
            excluded,
            kind,
        } = eligibility;
        let is_eligible = |member: &Subscriber| {
            self.is_eligible_member(member, delivery.message.subject, delivery.stream, kind)
        };
        let node = match scope {
            MemberScope::AllNodes => None,
            MemberScope::ThisNode => Some(self.node_id),
        };

        if let Some(first) = selection.members(Some(group), node, 0).next() {
            let turns = match scope {
                MemberScope::AllNodes => &first.turns().of_all_members,
                MemberScope::ThisNode => &first.turns().of_local_members,
            };
            for member in selection.members(Some(group), node, turns.fetch_add(1, Relaxed)) {
                match member {
                    _ if !is_eligible(member) => {}
                    Subscriber::Local(subscription) => {
                        if Some(subscription.client.id) != excluded
                            && self.deliver(subscription, delivery, batch).is_some()
                        {
                            return true;
                        }
                    }
                    Subscriber::Remote(node, ..) if table.is_reachable(*node) => {
                        target_for_node(targets, *node).groups.push(group);
                        return false;
                    }
                    Subscriber::Remote(..) => {}
                }
                // This member loses its turn, or the one after it would get two.
                turns.fetch_add(1, Relaxed);
            }
        }

        // The members here have left, or all are on unreachable nodes, which may be back by now.
        let other_nodes = selection
            .members(Some(group), None, self.random_start_index())
            .filter(|member| is_eligible(member))
            .filter_map(Subscriber::remote_node);
        if let Some(node) = other_nodes.min_by_key(|node| !table.is_reachable(*node)) {
            target_for_node(targets, node).groups.push(group);
        }
        false
    }

    /// A well-mixed number that chooses a member of a group. A plain counter would give each of two
    /// groups only every second member.
    pub(crate) fn random_start_index(&self) -> usize {
        let mixed = self.next_id().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as usize
    }

    /// Forwards a message to the other nodes that have subscribers for it. Returns whether it was
    /// sent to any.
    ///
    /// `leg` says whether the message has been forwarded before. If so, the receiver does not
    /// forward it again.
    fn forward(
        &self,
        address: Address<'_>,
        message: Message<'_>,
        targets: ForwardTargets<'_>,
        leg: ForwardLeg,
        batch: &mut DeliveryBatch,
    ) -> bool {
        let is_second_leg = leg == ForwardLeg::Second;
        let mut is_sent = false;
        for ForwardTarget {
            node,
            includes_ungrouped,
            groups,
        } in targets
        {
            batch.bytes += DELIVERY_OVERHEAD_BYTES + message.payload.len();
            is_sent |= self.send_data(
                node,
                &Signal::Message(ForwardedMessage {
                    message,
                    address: (!address.topic.is_empty()).then_some(address),
                    includes_ungrouped,
                    groups,
                    is_second_leg,
                }),
                batch,
            );
        }
        is_sent
    }
}

/// The forwarding target for a node, which is added if it is missing.
fn target_for_node<'h, 'a>(
    targets: &'h mut ForwardTargets<'a>,
    node: i32,
) -> &'h mut ForwardTarget<'a> {
    let index = targets
        .iter()
        .position(|target| target.node == node)
        .unwrap_or_else(|| {
            targets.push(ForwardTarget {
                node,
                includes_ungrouped: false,
                groups: Vec::new(),
            });
            targets.len() - 1
        });
    &mut targets[index]
}

/// The subjects that a message names for callbacks. `None` stands for one that is no text.
pub(crate) fn callback_subjects<'a>(
    message: &Message<'a>,
) -> impl Iterator<Item = Option<&'a str>> + use<'a> {
    headers::values(message.headers, headers::CALLBACK).map(|value| str::from_utf8(value).ok())
}
