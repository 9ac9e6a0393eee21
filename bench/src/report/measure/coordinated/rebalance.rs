//! A large consumer group of KIP-848 forms, and then loses one member.
//!
//! The group is stable when all members are in one epoch, each has a partition, and all partitions have an owner.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use wire::Str;
use wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};

use super::{Figures, GROUP, PATIENCE, Took, at_once, coordinator, member_id, patiently};
use crate::client::Client;
use crate::machine::now;
use crate::peers::Peer;
use crate::scenarios::TOPIC;

const CONNECTIONS: usize = 50;
const HEARTBEAT: i16 = 1;
const LEAVING: i32 = -1;

pub(super) fn run(peer: &Peer, group: &str, members: u32) -> Result<Figures> {
    let connect = |first: u32| {
        let new = |number| Member { id: member_id(number), epoch: 0, owned: Vec::new() };
        let members = (first..members).step_by(CONNECTIONS).map(new).collect();
        Ok((coordinator(peer, GROUP, group)?, members))
    };
    let mut connections: Vec<(Client, Vec<Member>)> =
        (0..).take(CONNECTIONS).map(connect).collect::<Result<_>>()?;
    let partitions = usize::try_from(members)?;
    let ((), join) = Took::of(peer, || settle(&mut connections, group, partitions))?;
    let ((), leave) = Took::of(peer, || {
        let (client, members) = connections.first_mut().context("there is no connection")?;
        members.pop().context("there is no member")?.leave(client, group)?;
        settle(&mut connections, group, partitions)
    })?;

    // Sessions that expire would disturb the next run.
    at_once(&mut connections, |(client, members)| {
        members.drain(..).try_for_each(|member| member.leave(client, group))
    })?;
    Ok(Figures::from([
        ("join_seconds".to_owned(), join.seconds),
        ("join_cpu_seconds".to_owned(), join.cpu_seconds),
        ("leave_seconds".to_owned(), leave.seconds),
    ]))
}

/// Sends rounds of heartbeats until the group is stable.
fn settle(connections: &mut [(Client, Vec<Member>)], group: &str, partitions: usize) -> Result<()> {
    let began = now();
    loop {
        at_once(connections, |(client, members)| {
            members.iter_mut().try_for_each(|member| member.heartbeat(client, group))
        })?;
        let members = || connections.iter().flat_map(|(_, members)| members);
        let epochs: BTreeSet<i32> = members().map(|member| member.epoch).collect();
        let owned: BTreeSet<i32> = members().flat_map(Member::partitions).collect();
        ensure!(
            members().flat_map(Member::partitions).count() == owned.len(),
            "a partition has two owners"
        );

        let all_work = members().all(|member| member.partitions().next().is_some());
        if epochs.len() == 1 && owned.len() == partitions && all_work {
            return Ok(());
        }
        ensure!(began.elapsed() < PATIENCE, "the group is not stable after {PATIENCE:?}");
    }
}

struct Member {
    id: Str,
    epoch: i32,
    owned: Vec<TopicPartitions>,
}

impl Member {
    fn partitions(&self) -> impl Iterator<Item = i32> {
        self.owned.iter().flat_map(|topic| &topic.partitions).copied()
    }

    fn heartbeat(&mut self, client: &mut Client, group: &str) -> Result<()> {
        let is_new = self.epoch == 0;
        let request = ConsumerGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rebalance_timeout_ms: if is_new { 300_000 } else { -1 },
            subscribed_topic_names: is_new.then(|| vec![TOPIC.into()]),
            topic_partitions: Some(self.owned.clone()),
            ..Default::default()
        };

        let answer = patiently("heartbeat", || {
            client.ask(HEARTBEAT, &request).map(|answer| (answer.error_code, answer))
        })?;
        self.epoch = answer.member_epoch;
        if let Some(assignment) = answer.assignment {
            self.owned = assignment.topic_partitions;
        }
        Ok(())
    }

    fn leave(self, client: &mut Client, group: &str) -> Result<()> {
        Member { epoch: LEAVING, ..self }.heartbeat(client, group)
    }
}
