//! Takes a message to its subscribers, here and at other nodes.
//!
//! Every delivery checks the subscriber's permission, so a new ACL also holds for an old subscription.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use broker::access::{Action, Resource};
use subjects::{Message, NOTICES, Selection, headers};

use super::clients::{ClientState, Subscription};
use super::router::SubjectRouter;
use super::signal::{Identity, Signal};
use super::sink::{Delivery, Fill, Round};
use super::table::{Member, Table};

/// The fixed cost of one delivery, counted as bytes of a round.
const DELIVERY_BYTES: usize = 64;

/// Which subscribers a message is for.
#[derive(Clone, Copy)]
pub(crate) enum Audience<'a> {
    /// All, except for the publisher if it wants no echo.
    All(Option<&'a ClientState>),
    /// The workers of a timed service.
    Workers,
}

/// Another node that gets a message.
struct Hop<'a> {
    node: i32,
    /// Whether the node's subscribers outside of groups get the message.
    is_plain: bool,
    /// The queue groups in which a member at that node gets the message.
    groups: Vec<&'a str>,
}

type Hops<'a> = Vec<Hop<'a>>;

/// Which members of a queue group can get a message.
#[derive(Clone, Copy)]
struct Eligibility {
    /// The connection of a publisher that wants no echo.
    excluded: Option<u64>,
    /// Whether the message is a call, which only a worker can get.
    is_work: bool,
}

/// Inboxes and notices need no ACL, because they are checked in other ways.
pub(crate) fn needs_no_read_permission(subject: &str) -> bool {
    subjects::inbox_of(subject).is_some() || subject.starts_with(NOTICES)
}

impl SubjectRouter {
    /// Whether a user may receive a message on `subject`. `topic` is the topic of a stored event, or else empty.
    pub(crate) fn may_read(&self, who: &Identity, subject: &str, topic: &str) -> bool {
        self.guard().is_open()
            || needs_no_read_permission(subject)
            || self.guard().permits_subjects(
                (&who.principal, who.address),
                Action::Read,
                (subject, topic),
            )
    }

    /// Whether a user may be a worker for `subject`. A worker decides what callers and subscribers are told, and changes states, so the
    /// permission to read or write is not enough.
    pub(crate) fn may_work(&self, who: &Identity, subject: &str) -> bool {
        self.guard().permits_subjects((&who.principal, who.address), Action::Alter, (subject, ""))
    }

    /// Whether a member of a queue group may get a message, or with `is_work` a call. A filter that begins with a wildcard makes no
    /// worker.
    pub(crate) fn may_serve(
        &self,
        member: &Member,
        subject: &str,
        topic: &str,
        is_work: bool,
    ) -> bool {
        let who @ Identity { principal, address } = member.who();
        let guard = self.guard();
        let (filter, queue) = match member {
            Member::Local(it) if it.is_spent() => return false,
            Member::Local(it) => (&it.filter, &it.queue),
            Member::Remote(_, it) => (&it.filter, &it.queue),
        };
        let group = Resource::group(queue.as_deref().unwrap_or_default());
        (!is_work || (!filter.starts_with(['*', '>']) && self.may_work(who, subject)))
            && (guard.is_open()
                || (self.may_read(who, subject, topic)
                    && guard.permits_to((principal, *address), Action::Read, group)))
    }

    /// Delivers a message to a subscription whose permission is checked already, and lets its connection answer to the message's
    /// inboxes.
    ///
    /// Returns the fill of its sink, or `None` if the subscription has ended.
    pub(crate) fn hand(
        &self,
        subscription: &Arc<Subscription>,
        delivery: &Delivery<'_>,
        round: &mut Round,
    ) -> Option<Fill> {
        let number = subscription.delivered.fetch_add(1, Relaxed) + 1;
        let most = subscription.most.load(Relaxed);
        if number > most {
            return None;
        }
        if number == most {
            self.spent.lock().push(subscription.clone());
            self.has_spent.store(true, Relaxed);
        }

        let client = &subscription.client;
        let message = &delivery.message;
        if !self.guard().is_open() {
            let answers = [message.reply].into_iter().chain(callbacks(message).flatten());
            for inbox in answers.filter(|it| subjects::inbox_of(it).is_some()) {
                client.grant(inbox);
            }
        }

        let fill = client.sink.deliver(&subscription.sid, delivery, round);
        round.bytes += DELIVERY_BYTES + message.payload.len();
        round.is_crowded |= fill == Fill::High;
        Some(fill)
    }

    /// Gives a message to the local subscribers outside of groups. Returns whether there was one.
    pub(crate) fn hand_to_plain(
        &self,
        selection: &Selection<'_, Member>,
        delivery: &Delivery<'_>,
        excluded: Option<u64>,
        round: &mut Round,
    ) -> bool {
        let mut is_received = false;
        for subscription in selection.plain().filter_map(Member::local) {
            if Some(subscription.client.id) != excluded
                && self.may_read(&subscription.client.who, delivery.message.subject, "")
            {
                is_received |= self.hand(subscription, delivery, round).is_some();
            }
        }
        is_received
    }

    /// Routes a message that enters the cluster here. Returns whether anybody gets it.
    pub(crate) fn route(
        &self,
        table: &Table,
        message: Message<'_>,
        audience: Audience<'_>,
        round: &mut Round,
    ) -> bool {
        let selection = table.router.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let mut hops = Hops::new();
        let mut is_received = false;
        let mut excluded = None;
        if let Audience::All(from) = audience {
            excluded = from.filter(|it| !it.has_echo).map(|it| it.id);
            is_received = self.hand_to_plain(&selection, &delivery, excluded, round);
            if !table.others.is_empty() {
                for node in selection.plain().filter_map(Member::remote) {
                    hop(&mut hops, node).is_plain = true;
                }
            }
        }

        let eligibility = Eligibility { excluded, is_work: matches!(audience, Audience::Workers) };
        for group in selection.groups() {
            is_received |=
                self.hand_to_member(&selection, group, &delivery, eligibility, &mut hops, round);
        }
        let is_passed_on = false;
        self.forward(message, hops, is_passed_on, round) || is_received
    }

    /// Delivers a message that another node has routed here: to the subscribers outside of groups if `is_plain`, and to one member of
    /// each of `groups`.
    pub(crate) fn arrive(
        &self,
        message: Message<'_>,
        is_plain: bool,
        groups: &[&str],
        is_passed_on: bool,
        round: &mut Round,
    ) {
        let table = self.table.read();
        let selection = table.router.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let mut hops = Hops::new();
        let is_work = table.services.of(message.subject).is_some();
        if is_plain {
            self.hand_to_plain(&selection, &delivery, None, round);
        }

        let eligibility = Eligibility { excluded: None, is_work };
        for group in groups {
            self.hand_to_member(&selection, group, &delivery, eligibility, &mut hops, round);
        }

        // A group's last member here may have left meanwhile, as in a drain. The message is then passed on, but only once.
        if !is_passed_on {
            let is_now_passed_on = true;
            self.forward(message, hops, is_now_passed_on, round);
        }
    }

    /// Sends a reply of the broker. A client chooses the subject, so it must not be that of a service.
    pub(crate) fn reply(&self, message: Message<'_>, round: &mut Round) {
        let table = self.table.read();
        if subjects::is_subject(message.subject) && table.services.of(message.subject).is_none() {
            self.route(&table, message, Audience::All(None), round);
        }
    }

    /// Gives a message to the first subscription of one connection that `accepts` it. Returns whether there was one.
    pub(crate) fn hand_to_client(
        &self,
        table: &Table,
        client: u64,
        message: Message<'_>,
        accepts: impl Fn(&Member) -> bool,
        round: &mut Round,
    ) -> bool {
        let selection = table.router.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let all = selection.members(None, Some(self.here), 0).chain(selection.plain());
        let own = all.filter(|it| it.client(self.here) == self.peer(client) && accepts(it));
        own.filter_map(Member::local).any(|it| self.hand(it, &delivery, round).is_some())
    }

    /// Gives a message to a local member of a group, and returns true, or else adds the hop to another one.
    fn hand_to_member<'a>(
        &self,
        selection: &Selection<'_, Member>,
        group: &'a str,
        delivery: &Delivery<'_>,
        eligibility: Eligibility,
        hops: &mut Hops<'a>,
        round: &mut Round,
    ) -> bool {
        let Eligibility { excluded, is_work } = eligibility;
        let turn = self.turn();
        let may_serve =
            |member: &&Member| self.may_serve(member, delivery.message.subject, "", is_work);

        let local = selection.members(Some(group), Some(self.here), turn).filter(may_serve);
        for subscription in local.filter_map(Member::local) {
            if Some(subscription.client.id) != excluded
                && self.hand(subscription, delivery, round).is_some()
            {
                return true;
            }
        }

        let mut anywhere = selection.members(Some(group), None, turn).filter(may_serve);
        if let Some(node) = anywhere.find_map(Member::remote) {
            hop(hops, node).groups.push(group);
        }
        false
    }

    /// A well-mixed number that chooses a member of a group. A plain counter would give each of two groups only every second member.
    pub(crate) fn turn(&self) -> usize {
        let mixed = self.next_id().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as usize
    }

    /// Sends a message to other nodes. Returns whether any of them took it.
    fn forward(
        &self,
        message: Message<'_>,
        hops: Hops<'_>,
        is_passed_on: bool,
        round: &mut Round,
    ) -> bool {
        let mut is_sent = false;
        for Hop { node, is_plain, groups } in hops {
            round.bytes += DELIVERY_BYTES + message.payload.len();
            is_sent |= self.send(
                node,
                &Signal::Message { message, is_plain, groups, is_passed_on },
                round,
            );
        }
        is_sent
    }
}

/// The hop to a node, which is added if it is missing.
fn hop<'h, 'a>(hops: &'h mut Hops<'a>, node: i32) -> &'h mut Hop<'a> {
    let at = hops.iter().position(|it| it.node == node).unwrap_or_else(|| {
        hops.push(Hop { node, is_plain: false, groups: Vec::new() });
        hops.len() - 1
    });
    &mut hops[at]
}

/// The subjects that a message names for callbacks. `None` stands for one that is no text.
pub(crate) fn callbacks<'a>(
    message: &Message<'a>,
) -> impl Iterator<Item = Option<&'a str>> + use<'a> {
    headers::values(message.headers, headers::CALLBACK).map(|it| str::from_utf8(it).ok())
}
