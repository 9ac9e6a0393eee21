//! Timed pushes: one computation for all subscribers of a subject.
//!
//! Every node with subscribers has a timer for the subject, and keeps its last value. All nodes know which others have one. So
//! they agree on the one that calls the worker, and need no election and no stored state. A node whose subscribers have all lost
//! their right or their login has no timer, and withdraws its interest so that another node takes over.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use gateway::limits::CALL_TIME_MAX;
use subjects::headers::{self, Block};
use subjects::service::Mode;
use subjects::{Message, Owned, Peer, RESULTS};
use tokio::sync::oneshot;

use super::calls::TICK;
use super::clients::{ClientState, Subscription};
use super::router::SubjectRouter;
use super::signal::{Interest, Signal};
use super::sink::{Delivery, Round};
use super::table::{Member, Table, Timer, WithTask};
use crate::limits::{LAST_VALUE_BYTES_MAX, TIMERS_MAX, TIMERS_PER_USER_MAX};

/// Forgets a tick whose timer has stopped.
struct PendingTick<'a>(&'a SubjectRouter, u64);

impl Drop for PendingTick<'_> {
    fn drop(&mut self) {
        self.0.ticks.lock().remove(&self.1);
    }
}

impl SubjectRouter {
    /// Starts the timer of a filter, if it needs one. Returns false if there are too many.
    pub(crate) fn start_timer(
        self: &Arc<SubjectRouter>,
        table: &mut Table,
        filter: &Arc<str>,
        principal: &Arc<str>,
    ) -> bool {
        let Some((pattern, mode @ Mode::Timed { .. })) = table.services.of(filter) else {
            return true;
        };
        if !subjects::is_subject(filter) || table.timers.contains_key(filter) {
            return true;
        }

        let count = table.timer_counts.entry(principal.clone()).or_default();
        if *count >= if self.guard().is_open() { TIMERS_MAX } else { TIMERS_PER_USER_MAX } {
            return false;
        }

        *count += 1;
        let subject = filter.clone();
        let pattern = pattern.clone();
        let principal = principal.clone();
        let timer =
            Arc::new(Timer { subject, pattern, mode: mode.clone(), principal, last: None.into() });

        // The first node with subscribers ticks at once. Any other gets the last value from a node that has it.
        let is_first = table.router.exactly(filter).plain().all(|it| it.remote().is_none());
        let task = self.remote().spawn(self.clone().keep_time(timer.clone(), is_first));
        table.timers.insert(filter.clone(), WithTask(timer, task));
        true
    }

    pub(crate) fn stop_timer(table: &mut Table, filter: &str) {
        let Some(timer) = table.timers.remove(filter) else { return };
        match table.timer_counts.get_mut(&timer.0.principal) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(table.timer_counts.remove(&timer.0.principal)),
        }
    }

    /// Reviews the timers after a change of ACLs or users, with [`SubjectRouter::review_timer`].
    pub(crate) fn review_timers(self: &Arc<SubjectRouter>, table: &mut Table) {
        let is_affected = |(filter, (interest, _)): &(&Arc<str>, &(u64, usize))| {
            table.timers.contains_key(*filter) || !table.own.contains_key(interest)
        };
        for filter in Vec::from_iter(table.plain.iter().filter(is_affected).map(|it| it.0.clone()))
        {
            self.review_timer(table, &filter);
        }
    }

    /// Stops the timer of a filter and withdraws its interest if no local subscriber may read it, and starts both again once one may.
    pub(crate) fn review_timer(self: &Arc<SubjectRouter>, table: &mut Table, filter: &Arc<str>) {
        let Some(&(id, count)) = table.plain.get(filter) else { return };
        let is_timed = matches!(table.services.of(filter), Some((_, Mode::Timed { .. })));
        let reads = |client: &&Arc<ClientState>| {
            !is_timed
                || (self.may_read(&client.who, filter, "")
                    && !self.guard().is_revoked(&client.caller))
        };
        let reader = {
            let found = table.router.exactly(filter);
            found.plain().filter_map(Member::local).map(|it| &it.client).find(reads).cloned()
        };

        match reader {
            None => {
                SubjectRouter::stop_timer(table, filter);
                self.withdraw(table, id);
            }
            Some(client) if !table.own.contains_key(&id) => {
                let id = self.next_id();
                let who = client.who.clone();
                table.plain.insert(filter.clone(), (id, count));
                self.start_timer(table, filter, &who.principal);
                let filter = filter.clone();
                self.announce(table, Interest { id, filter, queue: None, client: client.id, who });
            }
            Some(_) => {}
        }
    }

    /// Brings the timers in line with the declarations.
    pub(crate) fn follow_timed(self: &Arc<SubjectRouter>, table: &mut Table) {
        for interest in Vec::from_iter(table.own.values().filter(|it| it.queue.is_none()).cloned())
        {
            let filter = &interest.filter;
            if table
                .timers
                .get(filter)
                .is_some_and(|it| table.services.get(&it.0.pattern) != Some(&it.0.mode))
            {
                SubjectRouter::stop_timer(table, filter);
            }
            self.start_timer(table, filter, &interest.who.principal);
        }
        self.review_timers(table);
    }

    /// Gives the last value to a new subscription.
    pub(crate) fn give_last(
        &self,
        table: &Table,
        subscription: &Arc<Subscription>,
        round: &mut Round,
    ) {
        if let Some(last) = last_of(table, &subscription.filter) {
            self.hand(subscription, &Delivery::new(last.view(), &self.budget), round);
        }
    }

    /// Sends the last value to another node that has got its first subscription for it.
    pub(crate) fn offer_last(
        &self,
        table: &Table,
        node: i32,
        interest: &Interest,
        round: &mut Round,
    ) {
        if let Some(last) = last_of(table, &interest.filter)
            && interest.queue.is_none()
        {
            self.send(node, &Signal::Last(last.view()), round);
        }
    }

    /// Stores the result of a tick as the timer's last value, and gives it to the local subscribers.
    ///
    /// With `is_old`, it is another node's last value, which is used only if the timer has none yet.
    pub(crate) fn push_here(
        &self,
        table: &Table,
        message: Message<'_>,
        is_old: bool,
        round: &mut Round,
    ) {
        let mut last = table.timers.get(message.subject).map(|it| it.0.last.lock());
        if is_old && last.as_ref().is_none_or(|it| it.is_some()) {
            return;
        }
        if let Some(last) = &mut last {
            **last = (message.size() <= LAST_VALUE_BYTES_MAX).then(|| message.owned());
        }

        let selection = if is_old {
            table.router.exactly(message.subject)
        } else {
            table.router.select(message.subject)
        };
        self.hand_to_plain(&selection, &Delivery::new(message, &self.budget), None, round);
    }

    /// Takes a worker's answer to a tick.
    pub(crate) fn end_tick(&self, worker: Peer, id: &str, answer: Option<Message<'_>>) {
        let mut ticks = self.ticks.lock();
        let id = id.parse().ok().filter(|id| ticks.get(id).is_some_and(|it| it.0 == worker));
        if let Some((_, waiting)) = id.and_then(|id| ticks.remove(&id)) {
            let _ = waiting.send(answer.map(|it| it.owned()));
        }
    }

    /// Runs a timer: in each period, the node that owns its subject calls a worker and pushes the result. Missed periods are skipped.
    async fn keep_time(self: Arc<SubjectRouter>, timer: Arc<Timer>, is_first: bool) {
        let Mode::Timed { every_ms, mutes_empty } = timer.mode else { return };
        let period = Duration::from_millis(every_ms);
        let now = || self.node().env.clock.monotonic();
        let mut due = now() + if is_first { Duration::ZERO } else { period };
        loop {
            sleep(due.saturating_sub(now())).await;
            if !self.node().is_cut_off() && self.owns(&self.table.read(), &timer.subject) {
                let result = self.compute(&timer).await;
                let has_failed = headers::get(&result.headers, headers::ERROR_CODE).is_some();
                self.count(&timer.pattern, 1, has_failed.into());
                if has_failed || !mutes_empty || !result.payload.is_empty() {
                    self.push(Message { subject: &timer.subject, reply: "", ..result.view() });
                }
            }

            let missed = now().saturating_sub(due).as_millis() / u128::from(every_ms);
            due += period.saturating_mul(u32::try_from(missed + 1).unwrap_or(u32::MAX));
        }
    }

    /// Whether this node calls the worker for a timed subject: it does if it ranks first among the nodes with subscribers. The hash
    /// spreads the subjects over them.
    pub(crate) fn owns(&self, table: &Table, subject: &str) -> bool {
        let rank = |node: i32| BuildHasherDefault::<DefaultHasher>::new().hash_one((subject, node));
        table
            .router
            .exactly(subject)
            .plain()
            .filter_map(Member::remote)
            .all(|it| rank(it) > rank(self.here))
    }

    /// Calls a worker for one tick of a timer. Returns its answer, or a message with an error header.
    async fn compute(&self, timer: &Timer) -> Owned {
        let failure =
            |code, text| Owned { headers: headers::error(code, text).into(), ..Owned::default() };
        let subject = &*timer.subject;
        let ticking = PendingTick(self, self.next_id());
        let (sender, answer) = oneshot::channel();
        let worker = {
            let table = self.table.read();
            let mut members = table.router.select(subject).members(None, None, self.turn());
            let is_work = true;
            members
                .find(|it| self.may_serve(it, subject, "", is_work))
                .map(|it| it.client(self.here))
        };
        let reply = format!("{RESULTS}{}.{TICK}.{}", self.here, ticking.1);
        let headers = Block::default().with(headers::SERVICE, &*timer.pattern).finish();
        let is_sent = worker.is_some_and(|worker| {
            self.ticks.lock().insert(ticking.1, (worker, sender));
            self.give_work(
                worker,
                Message { subject, reply: &reply, headers: &headers, payload: &[] },
                &mut Round::default(),
            )
        });

        match if is_sent { timeout(CALL_TIME_MAX, answer).await } else { Some(Ok(None)) } {
            Some(Ok(Some(answer))) => {
                Owned { headers: headers::of_answer(&answer.headers).into(), ..answer }
            }
            Some(Ok(None)) => failure(503, "The service has no worker."),
            Some(Err(_)) => failure(504, "The worker or its node was lost during the call."),
            None => failure(504, "The worker has not answered in time."),
        }
    }

    /// Sends the result of a tick to the subscribers on all nodes.
    fn push(&self, message: Message<'_>) {
        let mut round = Round::default();
        let table = self.table.read();
        let is_old = false;
        self.push_here(&table, message, is_old, &mut round);
        let mut nodes =
            Vec::from_iter(table.router.select(message.subject).plain().filter_map(Member::remote));
        nodes.sort_unstable();
        nodes.dedup();
        for node in nodes {
            self.send(node, &Signal::Push(message), &mut round);
        }
    }
}

fn last_of(table: &Table, filter: &str) -> Option<Owned> {
    table.timers.get(filter)?.0.last.lock().clone()
}
