//! Timed pushes: one computation for all subscribers of a subject.
//!
//! Every node with subscribers has a timer for the subject, and keeps its last value. All nodes
//! know which others have one. So they agree on the one that calls the worker, and need no election
//! and no stored state. A node whose subscribers have all lost their permission or their
//! credentials has no timer, and withdraws its interest so that another node takes over.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use gateway::limits::CALL_TIME_MAX;
use subjects::headers::{self, HeaderBlockBuilder};
use subjects::service::Mode;
use subjects::{CALL_RESULT_PREFIX, Message, OwnedMessage, Peer};
use tokio::sync::oneshot;

use super::calls::TICK;
use super::clients::{ClientState, Subscription};
use super::router::SubjectRouter;
use super::routing::DeliveryKind;
use super::signal::{Interest, Signal};
use super::sink::{Delivery, DeliveryBatch};
use super::table::{PushTimer, RoutingTable, Subscriber, WithTask};
use crate::limits::{LAST_VALUE_BYTES_MAX, TIMERS_MAX, TIMERS_PER_USER_MAX};

/// When a new timer ticks for the first time.
#[derive(Clone, Copy)]
enum FirstTick {
    Immediately,
    AfterPeriod,
}

/// Forgets a tick whose timer has stopped.
struct PendingTick<'a>(&'a SubjectRouter, u64);

impl Drop for PendingTick<'_> {
    fn drop(&mut self) {
        self.0.pending_ticks.lock().remove(&self.1);
    }
}

impl SubjectRouter {
    /// Starts the push timer of a subscription's subject, if that belongs to a timed service and
    /// has none yet. Such a timer periodically calls a worker and sends the result to all
    /// subscribers. Returns false only if the user has too many timers.
    pub(crate) fn start_timer(
        self: &Arc<SubjectRouter>,
        table: &mut RoutingTable,
        filter: &Arc<str>,
        principal: &Arc<str>,
    ) -> bool {
        let Some((pattern, mode @ Mode::Timed { .. })) = table.services.find_covering(filter)
        else {
            return true;
        };
        if !subjects::is_valid_subject(filter) || table.timers.contains_key(filter) {
            return true;
        }

        let count = table.timer_counts.entry(principal.clone()).or_default();
        let timers_max = if self.auth().is_auth_disabled() {
            TIMERS_MAX
        } else {
            TIMERS_PER_USER_MAX
        };
        if *count >= timers_max {
            return false;
        }

        *count += 1;
        let subject = filter.clone();
        let pattern = pattern.clone();
        let principal = principal.clone();
        let timer = Arc::new(PushTimer {
            subject,
            pattern,
            mode: mode.clone(),
            principal,
            last_value: None.into(),
        });

        // The first node with subscribers ticks at once. Any other gets the last value from a node
        // that has it.
        let is_first = table
            .subject_tree
            .with_exact_filter(filter)
            .ungrouped()
            .all(|subscriber| subscriber.remote_node().is_none());
        let first_tick = if is_first {
            FirstTick::Immediately
        } else {
            FirstTick::AfterPeriod
        };
        let task = self
            .internal_client()
            .spawn(self.clone().run_timer(timer.clone(), first_tick));
        table
            .timers
            .insert(filter.clone(), WithTask { state: timer, task });
        true
    }

    pub(crate) fn stop_timer(table: &mut RoutingTable, filter: &str) {
        let Some(timer) = table.timers.remove(filter) else {
            return;
        };
        match table.timer_counts.get_mut(&timer.state.principal) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(table.timer_counts.remove(&timer.state.principal)),
        }
    }

    /// Rechecks after a change of ACLs or users which push timers still have a permitted
    /// subscriber, with [`SubjectRouter::reauthorize_timer`].
    pub(crate) fn reauthorize_timers(self: &Arc<SubjectRouter>, table: &mut RoutingTable) {
        let is_affected = |(filter, (interest, _)): &(&Arc<str>, &(u64, usize))| {
            table.timers.contains_key(*filter) || !table.local_interests.contains_key(interest)
        };
        for filter in Vec::from_iter(
            table
                .ungrouped_filters
                .iter()
                .filter(is_affected)
                .map(|(filter, _)| filter.clone()),
        ) {
            self.reauthorize_timer(table, &filter);
        }
    }

    /// Checks again whether this node should run the timer of the subject `filter`. Such a timer
    /// belongs to a periodic service: it calls a worker, and sends the result to the subscribers.
    ///
    /// If no local subscriber may read the subject any more, the timer stops. The node also
    /// withdraws its interest (its subscription as other nodes see it), so that one of them takes
    /// over. Both start again once a subscriber may read.
    pub(crate) fn reauthorize_timer(
        self: &Arc<SubjectRouter>,
        table: &mut RoutingTable,
        filter: &Arc<str>,
    ) {
        let Some(&(id, count)) = table.ungrouped_filters.get(filter) else {
            return;
        };
        let is_timed = matches!(
            table.services.find_covering(filter),
            Some((_, Mode::Timed { .. }))
        );
        let is_permitted = |client: &&Arc<ClientState>| {
            !is_timed
                || (self.may_read(&client.identity, filter, "")
                    && !self.auth().is_revoked(&client.caller))
        };
        let permitted_client = {
            let subscribers = table.subject_tree.with_exact_filter(filter);
            subscribers
                .ungrouped()
                .filter_map(Subscriber::as_local)
                .map(|subscription| &subscription.client)
                .find(is_permitted)
                .cloned()
        };

        match permitted_client {
            None => {
                SubjectRouter::stop_timer(table, filter);
                self.withdraw_interest(table, id);
            }
            Some(client) if !table.local_interests.contains_key(&id) => {
                let id = self.next_id();
                let identity = client.identity.clone();
                table.ungrouped_filters.insert(filter.clone(), (id, count));
                self.start_timer(table, filter, &identity.principal);
                let filter = filter.clone();
                self.announce_interest(
                    table,
                    Interest {
                        id,
                        filter,
                        queue: None,
                        client: client.id,
                        identity,
                    },
                );
            }
            Some(_) => {}
        }
    }

    /// Brings the timers of periodic services in line with the service declarations. Each subject
    /// with local subscribers has one, which calls a worker and sends them the result.
    ///
    /// Restarts a timer whose declaration has changed, and starts those of new services.
    pub(crate) fn reconcile_timers(self: &Arc<SubjectRouter>, table: &mut RoutingTable) {
        for interest in Vec::from_iter(
            table
                .local_interests
                .values()
                .filter(|interest| interest.queue.is_none())
                .cloned(),
        ) {
            let filter = &interest.filter;
            if table.timers.get(filter).is_some_and(|timer| {
                table.services.get(&timer.state.pattern) != Some(&timer.state.mode)
            }) {
                SubjectRouter::stop_timer(table, filter);
            }
            self.start_timer(table, filter, &interest.identity.principal);
        }
        self.reauthorize_timers(table);
    }

    /// Delivers the last result of a timed service, which calls a worker periodically, to a new
    /// subscription. So that need not wait for the next period.
    pub(crate) fn deliver_last_value(
        &self,
        table: &RoutingTable,
        subscription: &Arc<Subscription>,
        batch: &mut DeliveryBatch,
    ) {
        if let Some(last) = last_value_of(table, &subscription.filter) {
            self.deliver(
                subscription,
                &Delivery::new(last.view(), &self.budget),
                batch,
            );
        }
    }

    /// Sends the last result of a timed service, which calls a worker periodically, to another
    /// node. `interest` is that node's first subscription for the subject, which so need not wait
    /// for the next period. Members of a queue group are the workers, and get no results.
    pub(crate) fn send_last_value(
        &self,
        table: &RoutingTable,
        node: i32,
        interest: &Interest,
        batch: &mut DeliveryBatch,
    ) {
        if let Some(last) = last_value_of(table, &interest.filter)
            && interest.queue.is_none()
        {
            self.send_data(node, &Signal::LastValue(last.view()), batch);
        }
    }

    /// Delivers the result of a timed service's periodic call to the local subscribers outside of
    /// queue groups. Keeps it for later subscribers too, unless it is too large.
    pub(crate) fn deliver_tick_result(
        &self,
        table: &RoutingTable,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) {
        // The lock is held during the delivery, so that an older value from another node cannot be
        // delivered after this one.
        let mut last_value = table
            .timers
            .get(message.subject)
            .map(|timer| timer.state.last_value.lock());
        if let Some(last_value) = &mut last_value {
            **last_value =
                (message.size() <= LAST_VALUE_BYTES_MAX).then(|| message.to_owned_message());
        }

        let selection = table.subject_tree.select(message.subject);
        self.deliver_to_ungrouped(
            &selection,
            &Delivery::new(message, &self.budget),
            None,
            batch,
        );
    }

    /// Takes over the last result of a timed service (one that calls a worker periodically) from
    /// another node, and delivers it to the local subscribers of exactly that subject. Does nothing
    /// if this node has a result already, which may be newer.
    pub(crate) fn adopt_last_value(
        &self,
        table: &RoutingTable,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) {
        let Some(timer) = table.timers.get(message.subject) else {
            return;
        };
        let mut last_value = timer.state.last_value.lock();
        if last_value.is_some() {
            return;
        }
        *last_value = (message.size() <= LAST_VALUE_BYTES_MAX).then(|| message.to_owned_message());

        let selection = table.subject_tree.with_exact_filter(message.subject);
        self.deliver_to_ungrouped(
            &selection,
            &Delivery::new(message, &self.budget),
            None,
            batch,
        );
    }

    /// Passes a worker's response to the periodic call (tick) with this `id`, which waits for it.
    /// `None` means that the worker has not received the call. A response from another connection
    /// is ignored.
    pub(crate) fn complete_tick(&self, worker: Peer, id: &str, response: Option<Message<'_>>) {
        let mut ticks = self.pending_ticks.lock();
        let id = id.parse().ok().filter(|id| {
            ticks
                .get(id)
                .is_some_and(|(assigned, _)| *assigned == worker)
        });
        if let Some((_, sender)) = id.and_then(|id| ticks.remove(&id)) {
            let _ = sender.send(response.map(|response| response.to_owned_message()));
        }
    }

    /// Runs the push timer of a timed service's subject: in each period, one node calls a worker
    /// and sends the result to all subscribers. Missed periods are skipped.
    async fn run_timer(self: Arc<SubjectRouter>, timer: Arc<PushTimer>, first_tick: FirstTick) {
        let Mode::Timed {
            every_ms,
            mutes_empty,
        } = timer.mode
        else {
            return;
        };
        let period = Duration::from_millis(every_ms);
        let now = || self.node().env.clock.monotonic();
        let mut due = match first_tick {
            FirstTick::Immediately => now(),
            FirstTick::AfterPeriod => now() + period,
        };
        loop {
            sleep(due.saturating_sub(now())).await;
            if !self.node().is_cut_off_from_quorum()
                && self.owns_timer(&self.table.read(), &timer.subject)
            {
                let result = self.call_worker(&timer).await;
                let has_failed = headers::get(&result.headers, headers::ERROR_CODE).is_some();
                self.record_calls(&timer.pattern, 1, has_failed.into());
                // `mutes_empty` is the service's option not to send empty results.
                if has_failed || !mutes_empty || !result.payload.is_empty() {
                    self.broadcast_tick_result(Message {
                        subject: &timer.subject,
                        reply: "",
                        ..result.view()
                    });
                }
            }

            let missed = now().saturating_sub(due).as_millis() / u128::from(every_ms);
            due += period.saturating_mul(u32::try_from(missed + 1).unwrap_or(u32::MAX));
        }
    }

    /// Whether this node calls the worker for a timed service's subject: it does if its hash ranks
    /// first among the nodes with subscribers. The hash spreads the subjects over them.
    pub(crate) fn owns_timer(&self, table: &RoutingTable, subject: &str) -> bool {
        let rank = |node: i32| BuildHasherDefault::<DefaultHasher>::new().hash_one((subject, node));
        table
            .subject_tree
            .with_exact_filter(subject)
            .ungrouped()
            .filter_map(Subscriber::remote_node)
            .all(|node| rank(node) > rank(self.node_id))
    }

    /// Calls a worker for one tick of a timed service. Returns its response, or a message with an
    /// error header.
    async fn call_worker(&self, timer: &PushTimer) -> OwnedMessage {
        let failure = |code, text| OwnedMessage {
            headers: headers::error_block(code, text).into(),
            ..OwnedMessage::default()
        };
        let subject = &*timer.subject;
        let tick_id = self.next_id();
        let _pending = PendingTick(self, tick_id);
        let (sender, response) = oneshot::channel();
        let worker = {
            let table = self.table.read();
            let mut members =
                table
                    .subject_tree
                    .select(subject)
                    .members(None, None, self.random_start_index());
            members
                .find(|member| self.is_eligible_member(member, subject, "", DeliveryKind::Call))
                .map(|member| member.connection(self.node_id))
        };
        let reply = format!("{CALL_RESULT_PREFIX}{}.{TICK}.{}", self.node_id, tick_id);
        let headers = HeaderBlockBuilder::default()
            .with(headers::SERVICE, &*timer.pattern)
            .finish();
        let is_sent = worker.is_some_and(|worker| {
            self.pending_ticks.lock().insert(tick_id, (worker, sender));
            self.send_to_worker(
                worker,
                Message {
                    subject,
                    reply: &reply,
                    headers: &headers,
                    payload: &[],
                },
                &mut DeliveryBatch::default(),
            )
        });

        // `Ok(None)` means that no worker has received the call.
        let outcome = if is_sent {
            timeout(CALL_TIME_MAX, response).await
        } else {
            Some(Ok(None))
        };
        match outcome {
            Some(Ok(Some(response))) => OwnedMessage {
                headers: headers::sanitize_reply(&response.headers).into(),
                ..response
            },
            Some(Ok(None)) => failure(503, "The service has no worker."),
            Some(Err(_)) => failure(504, "The worker or its node was lost during the call."),
            None => failure(504, "The worker has not answered in time."),
        }
    }

    /// Sends the result of a timed service's tick to the subscribers on all nodes.
    fn broadcast_tick_result(&self, message: Message<'_>) {
        let mut batch = DeliveryBatch::default();
        let table = self.table.read();
        self.deliver_tick_result(&table, message, &mut batch);
        let mut nodes = Vec::from_iter(
            table
                .subject_tree
                .select(message.subject)
                .ungrouped()
                .filter_map(Subscriber::remote_node),
        );
        nodes.sort_unstable();
        nodes.dedup();
        for node in nodes {
            self.send_data(node, &Signal::TickResult(message), &mut batch);
        }
    }
}

fn last_value_of(table: &RoutingTable, filter: &str) -> Option<OwnedMessage> {
    table.timers.get(filter)?.state.last_value.lock().clone()
}
