//! Asks producers about transactions that have not ended.
//!
//! The leader of a partition looks on all nodes for a producer of the topic that has the sender's login. A check
//! counts only if it reached one, so an outage of the producers sets nothing aside for a day.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::entries::Entry;
use broker::groups::delay::Key;
use broker::{Partition, PendingRefusal};
use env::clock::{sleep, timeout};
use futures_util::future::join_all;
use prost::Message;
use records::Timestamp;
use tokio::task::{AbortHandle, JoinSet};

use crate::call::UNRESOLVED;
use crate::handles::Ticket;
use crate::limits::{CALL_TIME_MAX, CHECKS_MAX, UNATTENDED_MS_MAX};
use crate::listener::Shared;
use crate::message::{ID_HEADER, is_owned_by, owner_of, text, to_message};
use crate::proto::{Command, TransactionCheck};
use crate::status::{Result, Status, unavailable};
use crate::tasks::{Done, Stored, Task};
use crate::trace::Event;

/// How often a node looks for checks that are due.
const PERIOD: Duration = Duration::from_millis(500);

/// Partitions that are checked at a time. Each holds some megabytes of messages.
const PARTITIONS_AT_ONCE: usize = 16;

const ASK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(shared: Arc<Shared>) {
    let (mut tasks, mut busy) = (JoinSet::new(), HashMap::<_, AbortHandle>::new());
    loop {
        sleep(PERIOD.min(Duration::from_millis(
            shared.broker.config().rocketmq.check_interval_ms.unsigned_abs(),
        )))
        .await;
        while tasks.try_join_next().is_some() {}
        busy.retain(|_, task| !task.is_finished());
        for partition in shared.broker.drivers().delays.partitions_to_check() {
            if tasks.len() >= PARTITIONS_AT_ONCE {
                tasks.join_next().await;
            }
            let id = (partition.id().topic_id, partition.id().index);
            busy.entry(id).or_insert_with(|| {
                tasks.spawn(timeout(CALL_TIME_MAX, shared.clone().check_all(partition)))
            });
        }
    }
}

impl Shared {
    /// After a failure, the transactions are due again one interval later.
    async fn check_all(self: Arc<Shared>, partition: Arc<Partition>) -> Result<()> {
        loop {
            let next =
                Timestamp(self.wall_ms()).plus_ms(self.broker.config().rocketmq.check_interval_ms);
            let due = self.broker.drivers().delays.halves_to_check(&partition, next).await?;
            if due.is_empty() {
                return Ok(());
            }
            let counts =
                join_all(due.iter().map(|(half, checks)| self.check(&partition, half, *checks)))
                    .await;
            let counted = due.iter().zip(counts).filter(|(_, counts)| *counts);
            let keys =
                counted.map(|((half, _), _)| Key { due: next, origin: half.offset }).collect();
            self.broker.drivers().delays.count_checks(&partition, keys).await?;
        }
    }

    /// Returns whether a check counts.
    async fn check(
        self: &Arc<Shared>,
        partition: &Arc<Partition>,
        half: &Entry,
        checks: i16,
    ) -> bool {
        let (topic, number) = (&partition.id().topic, partition.id().index);
        let id = text(&half.record(), ID_HEADER).unwrap_or_default();
        let event = |what| Event::new(what, id, (topic, number), half.offset.0);
        if checks >= CHECKS_MAX {
            let to = self.broker.config().dead_letter_topic_of(&format!("{UNRESOLVED}{topic}"));
            match Box::pin(self.broker.drivers().delays.set_half_aside(
                partition,
                (half, checks),
                &to,
            ))
            .await
            {
                Ok(()) => {
                    tracing::warn!(%topic, id, to, "no producer resolved a transaction; its message is set aside");
                    self.record(&event("set aside"));
                }
                Err(PendingRefusal::Ended(_)) => {}
                Err(error) => {
                    tracing::warn!(%topic, id, %error, "cannot set a transaction aside; trying again");
                }
            }
            return false;
        }
        let mut nodes: Vec<_> =
            self.broker.image().brokers().filter(|it| !it.fenced).map(|it| it.id).collect();
        let first = self.dice.below(nodes.len());
        nodes.rotate_left(first);
        // Producers without a checker ignore the question, and those with one may be stuck. So both get turns.
        for only_proven in [checks % 2 == 0, false] {
            for &node in &nodes {
                let task = Task::Check {
                    topic: topic.clone(),
                    half: Stored::new(number, 1, half.clone()),
                    only_proven,
                };
                if let Some(Ok(_)) = timeout(ASK_TIMEOUT, self.at_node(node, task)).await {
                    self.record(&event("checked"));
                    return true;
                }
            }
        }
        Timestamp(self.wall_ms()).ms_since(half.timestamp) > UNATTENDED_MS_MAX
    }

    /// Sends a half message to one of this node's producers. It answers with EndTransaction, at any node.
    pub(crate) async fn ask_producer(
        &self,
        topic: &str,
        half: &Stored,
        only_proven: bool,
    ) -> Result<Done> {
        let (guard, now, entry) = (self.broker.guard(), self.now(), half.entry());
        let producers = self.sessions.all().into_iter().filter_map(|session| {
            let session = session.lock();
            let published =
                session.published.get(topic).filter(|it| it.is_proven || !only_proven)?;
            let (caller, commands) = session
                .stream
                .as_ref()
                .filter(|(_, it)| !it.is_closed() && now < session.alive_until)?;
            let may_write = guard.is_current(caller)
                && (guard.is_open() || is_owned_by(&entry.record(), &owner_of(caller)))
                && guard.permits(caller, Action::Write, Resource::topic(topic));
            may_write.then(|| (published.name.clone(), commands.clone()))
        });
        let producers: Vec<_> = producers.collect();
        let (name, commands) = producers
            .get(self.dice.below(producers.len()))
            .ok_or_else(|| unavailable("no producer"))?;
        let message = to_message(half, (topic, name), false);
        let ticket = Ticket {
            partition: half.partition,
            offset: half.offset,
            due: 0,
            message_id: &message.system.message_id,
        };
        let check = Some(TransactionCheck { transaction_id: ticket.to_string(), message });
        let command = Command { status: Status::ok(), settings: None, check }.encode_to_vec();
        commands.send(command).await.map_err(unavailable)?;
        Ok(Done::default())
    }
}
