//! Keeps the interests of all nodes at each node, and takes the signals of other nodes.
//!
//! Each change of a node's interests has the next version, and is sent under the lock that made it. A node that sees a gap
//! keeps what it has, and asks for the whole table.

use gateway::link::SignalReader;
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, NodeId};
use env::clock::{Deadline, sleep, timeout};
use futures_util::future::join_all;
use gateway::limits::SPREAD_WAIT;
use subjects::Peer;
use tokio::sync::oneshot;

use super::router::SubjectRouter;
use super::signal::{Interest, NodeAnswer, Question, Signal};
use super::sink::{Notice, Round};
use super::table::{Member, RemoteNode, Table};
use crate::limits::FLUSH_WAIT;

impl SubjectRouter {
    /// The signals that arrive together share a round.
    pub(crate) fn signal_reader(self: Arc<SubjectRouter>, from: NodeId) -> SignalReader {
        let mut round = Round::default();
        Box::new(move |bytes| {
            if let Ok(signal) = postcard::from_bytes(bytes) {
                self.take_signal(from, signal, &mut round);
            }
        })
    }

    /// Handles one signal of the node `from`.
    fn take_signal(
        self: &Arc<SubjectRouter>,
        NodeId(from): NodeId,
        signal: Signal<'_>,
        round: &mut Round,
    ) {
        self.follow_metadata();
        let peer = |id| Peer { node: from, id };
        match signal {
            Signal::Resend => self.send_table(&self.table.read(), from),
            Signal::Table(version, interests, address) => {
                self.replace(from, version, interests, address);
            }
            Signal::Add(version, interest) => self.change(from, version, 1, |table| {
                self.offer_last(table, from, &interest, round);
                self.add_remote(table, from, interest);
            }),
            Signal::Remove(version, id) => {
                self.change(from, version, 1, |table| self.remove_remote(table, from, id));
            }
            Signal::Beat(version) => self.change(from, version, 0, |_| {}),
            Signal::Message { message, is_plain, groups, is_passed_on } => {
                self.arrive(message, is_plain, &groups, is_passed_on, round);
            }
            Signal::Push(message) => self.push_here(&self.table.read(), message, false, round),
            Signal::Last(message) => self.push_here(&self.table.read(), message, true, round),
            Signal::Call(_, call) if !self.node().image().is_alive(NodeId(from)) => {
                self.refuse(&call, round);
            }
            Signal::Call(number, call) => self.call_here(number, call, round),
            Signal::Work(id, message) => {
                if !self.work_here(id, message, round) {
                    self.tell(from, &Signal::Declined(id, message.reply));
                }
            }
            Signal::Notice(id, message) => self.notice_here(id, message, round),
            Signal::Answer(id, message) => {
                self.answer_here(peer(id), message.subject, Some(message), round);
            }
            Signal::Declined(id, subject) => self.answer_here(peer(id), subject, None, round),
            Signal::Gone(id) => self.leave(|it| it == peer(id)),
            Signal::Ask(id, Question::Knows(version)) => {
                self.change(from, version, 0, |_| {});
                let knows =
                    self.table.read().others.get(&from).is_some_and(|it| it.version.is_some());
                self.tell(from, &Signal::Tell(id, NodeAnswer::Whether(knows)));
            }
            Signal::Ask(id, question) => {
                let router = self.clone();
                self.remote().spawn(async move {
                    router.tell(from, &Signal::Tell(id, router.answer(question).await));
                });
            }
            Signal::Tell(id, told) => drop(self.asked.lock().remove(&id).map(|it| it.send(told))),
        }
    }
}

/// Forgets a question whose answer nobody waits for any more.
struct PendingQuestion<'a>(&'a SubjectRouter, u64);

impl Drop for PendingQuestion<'_> {
    fn drop(&mut self) {
        self.0.asked.lock().remove(&self.1);
    }
}

impl SubjectRouter {
    /// Adds a local interest, and tells all other nodes.
    pub(crate) fn announce(self: &Arc<SubjectRouter>, table: &mut Table, interest: Interest) {
        let interest = Arc::new(interest);
        table.version += 1;
        table
            .others
            .keys()
            .for_each(|node| self.tell(*node, &Signal::Add(table.version, interest.clone())));
        let is_added = true;
        self.count_own(table, &interest, is_added);
        table.own.insert(interest.id, interest);
    }

    /// Removes a local interest, and tells all other nodes.
    pub(crate) fn withdraw(self: &Arc<SubjectRouter>, table: &mut Table, id: u64) {
        let Some(interest) = table.own.remove(&id) else { return };
        table.version += 1;
        table.others.keys().for_each(|node| self.tell(*node, &Signal::Remove(table.version, id)));
        let is_added = false;
        self.count_own(table, &interest, is_added);
    }

    fn count_own(self: &Arc<SubjectRouter>, table: &mut Table, interest: &Interest, comes: bool) {
        if !self.guard().is_open() {
            table.inboxes.count(interest, comes);
        }
        self.want(table, &interest.filter, comes);
    }

    /// Changes where clients reach this node.
    pub(crate) fn set_address(&self, table: &mut Table, address: Option<String>) {
        table.address = address;
        table.others.keys().for_each(|node| self.send_table(table, *node));
    }

    /// Waits until all live nodes know the interests that this node has now.
    pub(crate) async fn flush(self: &Arc<SubjectRouter>) {
        self.follow_metadata();
        let nodes = Vec::from_iter(
            self.table.read().others.iter().filter(|it| !it.1.is_silent).map(|it| *it.0),
        );
        let flush = |node| async move {
            let asking = async {
                while !matches!(self.ask_version(node).await, Some(NodeAnswer::Whether(true))) {
                    sleep(FLUSH_WAIT / 50).await;
                    self.send_table(&self.table.read(), node);
                }
            };
            if timeout(FLUSH_WAIT, asking).await.is_none() {
                self.table.write().others.entry(node).and_modify(|it| it.is_silent = true);
            }
        };
        join_all(nodes.into_iter().map(flush)).await;
    }

    async fn ask_version(&self, node: i32) -> Option<NodeAnswer> {
        let (_asking, told) = {
            let table = self.table.read();
            self.post_question(node, Question::Knows(table.version))
        };
        told.await.ok()
    }

    /// Waits a little for the tables of all nodes. Without them, a request would find no responders.
    pub(crate) async fn until_in_step(self: &Arc<SubjectRouter>) {
        self.follow_metadata();
        let until = Deadline::after(FLUSH_WAIT);
        let is_awaited = |it: &RemoteNode| it.version.is_none() && !it.is_silent;
        while self.table.read().others.values().any(is_awaited) {
            sleep(Duration::from_millis(2)).await;
            if until.has_passed() {
                self.table
                    .write()
                    .others
                    .values_mut()
                    .for_each(|it| it.is_silent |= it.version.is_none());
            }
        }
    }

    /// Asks a node. `None` if it does not answer in time.
    pub(crate) async fn ask(
        self: &Arc<SubjectRouter>,
        node: i32,
        question: Question,
        within: Duration,
    ) -> Option<NodeAnswer> {
        if node == self.here {
            return timeout(within, self.answer(question)).await;
        }
        let (_asking, told) = self.post_question(node, question);
        timeout(within, told).await?.ok()
    }

    /// Asks all live nodes, and leaves out those that do not answer.
    pub(crate) async fn ask_all(self: &Arc<SubjectRouter>, question: Question) -> Vec<NodeAnswer> {
        self.follow_metadata();
        let nodes = Vec::from_iter(self.table.read().others.keys().copied().chain([self.here]));
        let asking = nodes.into_iter().map(|it| self.ask(it, question.clone(), SPREAD_WAIT));
        join_all(Vec::from_iter(asking)).await.into_iter().flatten().collect()
    }

    /// Sends a question to a node. Returns a guard that forgets the question on drop, and the receiver of the answer.
    fn post_question(
        &self,
        node: i32,
        question: Question,
    ) -> (PendingQuestion<'_>, oneshot::Receiver<NodeAnswer>) {
        let id = self.next_id();
        let (sender, told) = oneshot::channel();
        self.asked.lock().insert(id, sender);
        self.tell(node, &Signal::Ask(id, question));
        (PendingQuestion(self, id), told)
    }

    /// Tells all other nodes the version of the local interests, and asks for each table that is missing.
    pub(crate) fn beat(&self) {
        let table = self.table.read();
        for (node, other) in &table.others {
            self.tell(*node, &Signal::Beat(table.version));
            if other.version.is_none() && !other.is_silent {
                self.tell(*node, &Signal::Resend);
            }
        }
    }

    /// Adds and removes the entries of other nodes to match the metadata. Returns the nodes that have died or restarted.
    pub(crate) fn follow_nodes(&self, table: &mut Table, image: &Image) -> Vec<i32> {
        let is_lost = |(node, other): &(&i32, &RemoteNode)| {
            image
                .broker(NodeId(**node))
                .is_none_or(|it| it.fenced || it.incarnation != other.incarnation)
        };
        let lost = Vec::from_iter(table.others.iter().filter(is_lost).map(|it| *it.0));

        for node in &lost {
            self.clear(table, *node);
            if table.others.remove(node).is_some_and(|it| it.address.is_some()) {
                table.clients.values().for_each(|it| it.sink.notify(Notice::Changed));
            }
        }

        for node in image.brokers().filter(|it| !it.fenced && it.id.0 != self.here) {
            table.others.entry(node.id.0).or_insert_with(|| {
                self.tell(node.id.0, &Signal::Resend);
                RemoteNode { incarnation: node.incarnation, ..RemoteNode::default() }
            });
        }
        lost
    }

    fn send_table(&self, table: &Table, node: i32) {
        self.tell(
            node,
            &Signal::Table(
                table.version,
                table.own.values().cloned().collect(),
                table.address.clone(),
            ),
        );
    }

    /// Replaces the interests and the client address of another node by the whole table that it has sent.
    fn replace(
        &self,
        node: i32,
        version: u64,
        interests: Vec<Arc<Interest>>,
        address: Option<String>,
    ) {
        let mut table = self.table.write();
        let Some(other) = table.others.get_mut(&node) else { return };
        let is_known = other.version.replace(version) == Some(version);
        other.is_silent = false;
        if other.address != address {
            other.address = address;
            table.clients.values().for_each(|it| it.sink.notify(Notice::Changed));
        }
        if !is_known {
            self.clear(&mut table, node);
            for interest in interests {
                self.add_remote(&mut table, node, interest);
            }
        }
    }

    /// Calls `apply` if `version` is exactly `step` after the known version of a node's interests. Otherwise a change was lost, and this
    /// asks for the whole table.
    fn change(&self, node: i32, version: u64, step: u64, apply: impl FnOnce(&mut Table)) {
        let mut table = self.table.write();
        let Some(other) = table.others.get_mut(&node) else { return };
        let known_version = other.version;
        let was_silent = std::mem::take(&mut other.is_silent);
        let is_in_sequence = known_version.is_some_and(|it| it + step == version);
        other.version = is_in_sequence.then_some(version);
        match other.version {
            Some(_) => apply(&mut table),
            None if known_version.is_some() || was_silent => self.tell(node, &Signal::Resend),
            None => {}
        }
    }

    fn clear(&self, table: &mut Table, node: i32) {
        let ids = table.others.get(&node).map(|it| Vec::from_iter(it.interests.keys().copied()));
        ids.into_iter().flatten().for_each(|id| self.remove_remote(table, node, id));
    }

    /// Adds an interest of another node, so that matching messages are routed there.
    fn add_remote(&self, table: &mut Table, node: i32, interest: Arc<Interest>) {
        let id = interest.id;
        let member = Member::Remote(node, interest.clone());
        table.router.insert(&interest.filter, interest.queue.as_deref(), Peer { node, id }, member);
        if !self.guard().is_open() {
            let is_added = true;
            table.inboxes.count(&interest, is_added);
        }
        table.others.entry(node).and_modify(|it| drop(it.interests.insert(id, interest)));
    }

    /// Removes an interest of another node, if it is known.
    fn remove_remote(&self, table: &mut Table, node: i32, id: u64) {
        if let Some(interest) = table.others.get_mut(&node).and_then(|it| it.interests.remove(&id))
        {
            table.router.remove(&interest.filter, interest.queue.as_deref(), Peer { node, id });
            let is_added = false;
            table.inboxes.count(&interest, is_added);
        }
    }
}
