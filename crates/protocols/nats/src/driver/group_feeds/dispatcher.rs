//! The task at a partition's leader that reads stored events and offers them to queue groups.
//!
//! It reads new events and the backlog in turns, so a lagging member holds up only its own
//! subjects. It knows the outcome of each offer before it reads again, so no event is on its way to
//! two members.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::NodeId;
use env::clock::{Deadline, sleep, timeout};
use futures_util::future::join_all;
use gateway::following::ReadOutcome;
use gateway::limits::{RETRY_BACKOFF, UNAVAILABLE_TIME_MAX};
use gateway::{Position, Result, Rpc, StoredRecord, stored, unavailable};

use super::requests::{CollectProgress, OfferEvents, OfferedEvent, Recipient};
use crate::driver::feeds::FETCH_WAIT;
use crate::driver::group_progress::{PartitionProgress, Pass, SubjectKey, stable_hash};
use crate::driver::router::SubjectRouter;
use crate::driver::routing::DeliveryKind;
use crate::driver::signal::Signal;
use crate::driver::table::GroupFeed;
use crate::metrics::DropReason;
use crate::record;

/// The pause before refused events are offered again, or a failed request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The shortest time between two copies of the progress for the other nodes.
const SHARE_PERIOD: Duration = Duration::from_millis(100);

/// One read is offered to about so many members at most, counted once for each event. That bounds
/// the memory of a plan, however many groups there are.
const RECIPIENTS_PER_READ_MAX: usize = 100_000;

/// Dispatches the events of one partition during one leader epoch.
pub(super) struct Dispatcher {
    router: Arc<SubjectRouter>,
    feed: Arc<GroupFeed>,
    epoch: i32,
    /// Where the last read of the backlog has ended.
    sweep_from: i64,
    next_backlog_read: Deadline,
    next_share: Deadline,
    has_unshared_progress: bool,
}

/// The groups whose progress a leader collects.
#[derive(Clone, Copy)]
enum GroupSelection {
    All,
    Unstarted,
}

/// The recipients of the events of one read.
#[derive(Default)]
struct Plan {
    /// By group.
    passes: BTreeMap<Arc<str>, Pass>,
    /// By node.
    events: BTreeMap<i32, Vec<OfferedEvent>>,
}

/// The records of one read.
struct Chunk {
    from: i64,
    end: i64,
    records: Vec<StoredRecord>,
}

impl Dispatcher {
    pub(super) fn new(router: Arc<SubjectRouter>, feed: Arc<GroupFeed>, epoch: i32) -> Dispatcher {
        Dispatcher {
            router,
            feed,
            epoch,
            sweep_from: 0,
            next_backlog_read: Deadline::after(Duration::ZERO),
            next_share: Deadline::after(Duration::ZERO),
            has_unshared_progress: false,
        }
    }

    /// Runs until the task is aborted.
    pub(super) async fn run(mut self) {
        while let Err(error) = self.start_groups(GroupSelection::All).await {
            log_failure(&error);
            sleep(RETRY_BACKOFF).await;
        }
        loop {
            if let Err(error) = self.step().await {
                log_failure(&error);
                sleep(RETRY_BACKOFF).await;
            }
            // The connections send this chunk before the next one comes.
            tokio::task::yield_now().await;
        }
    }

    /// Continues where the selected groups have stopped, by merging the progress of all nodes. A
    /// group that no node knows starts at the log end. Returns the progress of these groups.
    #[env::boxed]
    async fn start_groups(&self, selection: GroupSelection) -> Result<PartitionProgress> {
        let client = self.router.internal_client().clone();
        let partition = self.feed.source.id;
        // This comes first, so that a new group misses nothing while a node is slow to respond.
        let log_end = client.resolve_offset(partition, Position::End).await?;
        // A group whose members were unknown here would lose its progress.
        self.router.wait_for_remote_interests().await;

        let request = CollectProgress {
            groups: match selection {
                GroupSelection::All => self.feed.progress.lock().all_groups(),
                GroupSelection::Unstarted => self.feed.progress.lock().unstarted_groups(),
            },
            partition,
            epoch: self.epoch,
        };
        let nodes = Vec::from_iter(self.router.table.read().remote_nodes.keys().copied());
        let calls = nodes.into_iter().map(|node| self.call(node, &request));
        let responses = join_all(Vec::from_iter(calls)).await;
        let mut copies = Vec::from_iter(responses.into_iter().flatten().flatten());
        copies.extend(self.feed.progress.lock().copies(&request.groups));
        for copy in &mut copies {
            if client.latest_valid_epoch(partition, copy.epoch).is_none() {
                let boundary = client.end_offset_for_epoch(partition, copy.epoch).await?;
                copy.truncate(boundary.end_offset);
            }
        }

        let started = {
            let mut progress = self.feed.progress.lock();
            if !progress.accept_epoch(self.epoch) {
                return Err(replaced_error());
            }
            copies.iter().for_each(|copy| progress.merge(copy));
            progress.start_groups(&request.groups, log_end);
            progress.of_groups(&request.groups)
        };
        self.send_to_all_nodes(started.clone());
        Ok(started)
    }

    /// Starts the groups that are new to this leader, and returns their progress. Such a group may
    /// be an old one, whose only members are at a node that was fenced.
    async fn start_new_groups(&self) -> Result<PartitionProgress> {
        if self.feed.progress.lock().have_all_started() {
            return Ok(PartitionProgress::new(self.epoch));
        }
        self.start_groups(GroupSelection::Unstarted).await
    }

    /// Starts new groups, and dispatches one read of the backlog and one of new events.
    #[env::boxed]
    async fn step(&mut self) -> Result<()> {
        self.start_new_groups().await?;
        if self.next_share.has_passed() {
            self.share_progress();
        }

        let backlog = self.feed.progress.lock().backlog(self.sweep_from);
        if let Some(from) = backlog.filter(|_| self.next_backlog_read.has_passed()) {
            // A backlog that cannot be read must not stop the new events.
            let pause = self.dispatch_backlog(from).await.unwrap_or_else(|error| {
                log_failure(&error);
                RETRY_BACKOFF
            });
            self.next_backlog_read = Deadline::after(pause);
        }

        let max_wait = match backlog {
            Some(_) if self.next_backlog_read.has_passed() => Duration::ZERO,
            None if !self.has_unshared_progress => FETCH_WAIT,
            _ => RETRY_PAUSE,
        };
        let Some(head) = self.feed.progress.lock().head() else {
            sleep(max_wait.min(RETRY_PAUSE)).await;
            return Ok(());
        };
        if let Some(chunk) = self.read_new_events(head, max_wait).await? {
            self.dispatch(&chunk).await?;
        }
        Ok(())
    }

    /// Reads from `head`, and starts the groups that begin meanwhile. Returns `None` if one of them
    /// needs another read. Otherwise the read goes on, because planning it looks at all groups.
    async fn read_new_events(&self, head: i64, max_wait: Duration) -> Result<Option<Chunk>> {
        let mut read = pin!(self.read(head, max_wait));
        loop {
            tokio::select! {
                biased;
                chunk = &mut read => return chunk.map(Some),
                () = self.feed.group_added.notified() => {}
            }
            if !self.start_new_groups().await?.are_all_at(head) {
                return Ok(None);
            }
        }
    }

    /// Dispatches one read of the backlog, and returns the pause before the next.
    async fn dispatch_backlog(&mut self, from: i64) -> Result<Duration> {
        // The sweep moves on even if this read fails.
        self.sweep_from = from + 1;
        let chunk = self.read(from, Duration::ZERO).await?;
        self.sweep_from = self.sweep_from.max(chunk.end);

        let are_all_taken = self.dispatch(&chunk).await?;
        Ok(if are_all_taken && chunk.end > from {
            Duration::ZERO
        } else {
            RETRY_PAUSE
        })
    }

    async fn read(&self, from: i64, max_wait: Duration) -> Result<Chunk> {
        let client = self.router.internal_client();
        let outcome = client
            .read_for_subscribers(self.feed.source.id, (from, self.epoch), max_wait)
            .await?;
        // Only a later leader truncates the log.
        let ReadOutcome::Records(response, _) = outcome else {
            return Err(replaced_error());
        };
        if response.is_early {
            DropReason::DeletedByRetention.record();
        }

        let group_count = self.feed.progress.lock().groups.len().max(1);
        let count_max = (RECIPIENTS_PER_READ_MAX / group_count).max(1);
        let mut records = response.messages;
        let end = records
            .get(count_max)
            .map_or(response.offset, |first_left| first_left.offset);
        records.truncate(count_max);
        Ok(Chunk { from, end, records })
    }

    /// Offers the due events of a read to their members, and moves the progress past those that
    /// they take. Returns whether they have taken all.
    async fn dispatch(&mut self, chunk: &Chunk) -> Result<bool> {
        if chunk.end <= chunk.from {
            return Ok(true);
        }
        let Plan { mut passes, events } = self.plan(chunk);
        let calls = events.into_iter().map(|(node, events)| {
            let offer = OfferEvents {
                partition: self.feed.source.id,
                epoch: self.epoch,
                events,
            };
            let this = &*self;
            async move {
                let refusals = this.call(node, &offer).await;
                let refusals = refusals.unwrap_or_else(|| offer.refuse_all());
                (offer.events, refusals)
            }
        });

        for (events, refusals) in join_all(Vec::from_iter(calls)).await {
            for event in &events {
                let offset = event.record.offset;
                for Recipient { group, member } in &event.recipients {
                    if refusals.get(member).is_some_and(|first| *first <= offset)
                        && let Some(pass) = passes.get_mut(group)
                    {
                        pass.hold(event.subject, offset);
                    }
                }
            }
        }

        let are_all_taken = !passes.values().any(Pass::holds_events);
        let mut progress = self.feed.progress.lock();
        if progress.epoch != self.epoch {
            return Err(replaced_error());
        }
        for (group, pass) in passes {
            if let Some(group_progress) = progress.groups.get_mut(&group) {
                group_progress.finish_pass(pass, chunk.end);
            }
        }
        self.has_unshared_progress = true;
        Ok(are_all_taken)
    }

    /// Chooses a member for each due event. The table is locked meanwhile, so a subject has one
    /// member in each group. A hash keeps it with that member while others join and leave.
    fn plan(&self, chunk: &Chunk) -> Plan {
        let router = &*self.router;
        let source = &self.feed.source;
        let table = router.table.read();
        let progress = self.feed.progress.lock();
        let mut plan = Plan::default();
        for (group, group_progress) in &progress.groups {
            plan.passes
                .insert(group.clone(), group_progress.begin_pass(chunk.from));
        }

        for record in &chunk.records {
            let subject =
                record::subject_of(&source.pattern, &stored::parse_record(&record.record));
            let key = SubjectKey::of(&subject);
            let selection = table.subject_tree.select(&subject);
            for name in selection.queue_groups() {
                let (Some((group, group_progress)), Some(pass)) = (
                    progress.groups.get_key_value(name),
                    plan.passes.get_mut(name),
                ) else {
                    continue;
                };
                if !group_progress.is_due(pass, key, record.offset) {
                    continue;
                }

                let eligible = selection.members(Some(name), None, 0).filter(|member| {
                    router.is_eligible_member(
                        member,
                        &subject,
                        &source.topic,
                        DeliveryKind::Message,
                    )
                });
                let chosen = eligible.min_by_key(|member| {
                    let connection = member.connection(router.node_id);
                    (
                        !table.is_reachable(connection.node),
                        stable_hash((key, connection)),
                    )
                });
                let Some(member) = chosen else { continue };
                let node = member.connection(router.node_id).node;
                if !table.is_reachable(node) {
                    pass.hold(key, record.offset);
                    continue;
                }

                let recipient = Recipient {
                    group: group.clone(),
                    member: member.id(),
                };
                let events = plan.events.entry(node).or_default();
                match events.last_mut() {
                    Some(event) if event.record.offset == record.offset => {
                        event.recipients.push(recipient);
                    }
                    _ => events.push(OfferedEvent {
                        record: record.clone(),
                        subject: key,
                        recipients: vec![recipient],
                    }),
                }
            }
        }
        plan
    }

    /// Repeats a request until the node responds, because only that node knows which events its
    /// members have had. Returns `None` once the node is fenced, or has been silent for too long.
    async fn call<R: Rpc>(&self, node: i32, request: &R) -> Option<R::Reply> {
        let router = &*self.router;
        let link = &router.internal_client.router;
        let responding = async {
            loop {
                match link
                    .call_node(NodeId(node), request, UNAVAILABLE_TIME_MAX)
                    .await
                {
                    Ok(reply) => return reply,
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        };
        let fencing = async {
            while node == router.node_id || router.node().image().is_alive(NodeId(node)) {
                sleep(RETRY_PAUSE).await;
            }
        };
        let waiting = async {
            tokio::select! {
                biased;
                reply = responding => Some(reply),
                () = fencing => None,
            }
        };

        let reply = timeout(UNAVAILABLE_TIME_MAX, waiting).await.flatten();
        if reply.is_none() {
            router.table.write().mark_unreachable(node);
        }
        reply
    }

    /// Sends the progress to all nodes, so that it outlives this one.
    fn share_progress(&mut self) {
        let progress = self.feed.progress.lock().clone();
        self.send_to_all_nodes(progress);
        self.next_share = Deadline::after(SHARE_PERIOD);
        self.has_unshared_progress = false;
    }

    fn send_to_all_nodes(&self, progress: PartitionProgress) {
        let signal = Signal::GroupProgress(self.feed.source.id, progress);
        for node in self.router.table.read().remote_nodes.keys() {
            self.router.send_control(*node, &signal);
        }
    }
}

fn replaced_error() -> gateway::Error {
    unavailable("The partition has a newer leader.")
}

fn log_failure(error: &gateway::Error) {
    tracing::debug!(
        error = error.message,
        "cannot dispatch stored events to queue groups; trying again"
    );
}
