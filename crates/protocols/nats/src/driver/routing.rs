//! Takes a message to its subscribers, here and at other nodes.
//!
//! Every delivery checks the subscriber's permission, so a new rule also holds for an old subscription.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use broker::access::{Action, Resource};
use subjects::{Message, NOTICES, Selection, headers};

use super::clients::{ClientState, Subscription};
use super::router::SubjectRouter;
use super::signal::{Signal, Who};
use super::sink::{Delivery, Fill, Round};
use super::table::{Member, Table};

/// About the work of a delivery, as bytes.
const DELIVERY_BYTES: usize = 64;

/// Which subscribers a message is for.
#[derive(Clone, Copy)]
pub(crate) enum Audience<'a> {
    /// All, except for the publisher if it wants no echo.
    All(Option<&'a ClientState>),
    /// The workers of a timed service.
    Workers,
}

/// The other nodes that get a message, each with whether it has plain subscribers, and with its groups.
type Hops<'a> = Vec<(i32, bool, Vec<&'a str>)>;

impl SubjectRouter {
    /// `topic` is that of stored events, or else empty. Inboxes and notices have been checked in other ways.
    pub(crate) fn may_read(&self, who: &Who, subject: &str, topic: &str) -> bool {
        self.guard().is_open()
            || subjects::inbox_of(subject).is_some()
            || subject.starts_with(NOTICES)
            || self.guard().permits_subjects(
                (&who.principal, who.address),
                Action::Read,
                (subject, topic),
            )
    }

    /// A worker decides what callers and subscribers are told, and changes states. Neither of their rights is enough for that.
    pub(crate) fn may_work(&self, who: &Who, subject: &str) -> bool {
        self.guard().permits_subjects((&who.principal, who.address), Action::Alter, (subject, ""))
    }

    /// Whether a member of a group can get a message, or with `is_work` a call. One that takes all subjects is no worker.
    pub(crate) fn may_serve(
        &self,
        member: &Member,
        subject: &str,
        topic: &str,
        is_work: bool,
    ) -> bool {
        let who @ Who { principal, address } = member.who();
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

    /// Gives a message to a subscription that may have it. `None` if that has ended.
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
            answers.filter(|it| subjects::inbox_of(it).is_some()).for_each(|it| client.grant(it));
        }

        let fill = client.sink.deliver(&subscription.sid, delivery, round);
        round.bytes += DELIVERY_BYTES + message.payload.len();
        round.is_crowded |= fill == Fill::High;
        Some(fill)
    }

    /// Gives a message to the local subscribers outside of groups. Returns whether there was one.
    pub(crate) fn hand_to_plain(
        &self,
        found: &Selection<'_, Member>,
        delivery: &Delivery<'_>,
        deaf: Option<u64>,
        round: &mut Round,
    ) -> bool {
        let mut is_received = false;
        for it in found.plain().filter_map(Member::local) {
            if Some(it.client.id) != deaf
                && self.may_read(&it.client.who, delivery.message.subject, "")
            {
                is_received |= self.hand(it, delivery, round).is_some();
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
        let found = table.router.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let mut hops = Hops::new();
        let mut is_received = false;
        let mut deaf = None;
        if let Audience::All(from) = audience {
            deaf = from.filter(|it| !it.has_echo).map(|it| it.id);
            is_received = self.hand_to_plain(&found, &delivery, deaf, round);
            if !table.others.is_empty() {
                found
                    .plain()
                    .filter_map(Member::remote)
                    .for_each(|node| hop(&mut hops, node).1 = true);
            }
        }

        let is_work = matches!(audience, Audience::Workers);
        for group in found.groups() {
            is_received |=
                self.hand_to_member(&found, group, &delivery, (deaf, is_work), &mut hops, round);
        }
        self.forward(message, hops, false, round) || is_received
    }

    /// Takes a message that another node has routed here.
    pub(crate) fn arrive(
        &self,
        message: Message<'_>,
        is_plain: bool,
        groups: &[&str],
        is_passed_on: bool,
        round: &mut Round,
    ) {
        let table = self.table.read();
        let found = table.router.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let mut hops = Hops::new();
        let is_work = table.services.of(message.subject).is_some();
        if is_plain {
            self.hand_to_plain(&found, &delivery, None, round);
        }

        for group in groups {
            self.hand_to_member(&found, group, &delivery, (None, is_work), &mut hops, round);
        }

        // The last member here has left meanwhile, as in a drain.
        if !is_passed_on {
            self.forward(message, hops, true, round);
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
        let found = table.router.select(message.subject);
        let delivery = Delivery::new(message, &self.budget);
        let all = found.members(None, Some(self.here), 0).chain(found.plain());
        let own = all.filter(|it| it.client(self.here) == self.peer(client) && accepts(it));
        own.filter_map(Member::local).any(|it| self.hand(it, &delivery, round).is_some())
    }

    /// Gives a message to a local member of a group, and returns true, or else adds the hop to another one.
    fn hand_to_member<'a>(
        &self,
        found: &Selection<'_, Member>,
        group: &'a str,
        delivery: &Delivery<'_>,
        (deaf, is_work): (Option<u64>, bool),
        hops: &mut Hops<'a>,
        round: &mut Round,
    ) -> bool {
        let turn = self.turn();
        let can = |it: &&Member| self.may_serve(it, delivery.message.subject, "", is_work);
        let mut local =
            found.members(Some(group), Some(self.here), turn).filter(can).filter_map(Member::local);
        local.any(|it| Some(it.client.id) != deaf && self.hand(it, delivery, round).is_some()) || {
            let node = found.members(Some(group), None, turn).filter(can).find_map(Member::remote);
            node.into_iter().for_each(|node| hop(hops, node).2.push(group));
            false
        }
    }

    /// A number that chooses a member. Counting would give each of two groups every second member.
    pub(crate) fn turn(&self) -> usize {
        let mixed = self.next_id().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40) as usize
    }

    fn forward(
        &self,
        message: Message<'_>,
        hops: Hops<'_>,
        is_passed_on: bool,
        round: &mut Round,
    ) -> bool {
        let mut is_sent = false;
        for (node, is_plain, groups) in hops {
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

fn hop<'h, 'a>(hops: &'h mut Hops<'a>, node: i32) -> &'h mut (i32, bool, Vec<&'a str>) {
    let at = hops.iter().position(|it| it.0 == node).unwrap_or_else(|| {
        hops.push((node, false, Vec::new()));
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
