//! A large consumer group of KIP-848 forms, and then loses one member.
//!
//! The group is stable when all members are in one epoch, each has a partition, and all partitions
//! have an owner.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use wire::Str;
use wire::messages::consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, TopicPartitions};

use super::{
    GROUP_KEY_TYPE, Metrics, TIMEOUT, TimeSpent, connect_to_coordinator, member_id,
    retry_transient, run_in_parallel,
};
use crate::brokers::BrokerProcess;
use crate::client::Client;
use crate::machine::now;
use crate::scenarios::TOPIC;

const CONNECTIONS: usize = 50;
const HEARTBEAT: i16 = 1;
const LEAVE_EPOCH: i32 = -1;

/// Measures how long a KIP-848 consumer group takes to become stable after all `members` join, and
/// again after one leaves. The topic has one partition for each member.
pub(super) fn run(broker: &BrokerProcess, group: &str, members: u32) -> Result<Metrics> {
    let connect = |first: u32| {
        let new_member = |index| Member {
            id: member_id(index),
            epoch: 0,
            owned: Vec::new(),
        };
        let members = (first..members)
            .step_by(CONNECTIONS)
            .map(new_member)
            .collect();
        Ok((
            connect_to_coordinator(broker, GROUP_KEY_TYPE, group)?,
            members,
        ))
    };
    let mut connections: Vec<(Client, Vec<Member>)> = (0..)
        .take(CONNECTIONS)
        .map(connect)
        .collect::<Result<_>>()?;
    let partitions = usize::try_from(members)?;
    let ((), join) = TimeSpent::measure(broker, || {
        heartbeat_until_stable(&mut connections, group, partitions)
    })?;
    let ((), leave) = TimeSpent::measure(broker, || {
        let (client, members) = connections.first_mut().context("there is no connection")?;
        members
            .pop()
            .context("there is no member")?
            .leave(client, group)?;
        heartbeat_until_stable(&mut connections, group, partitions)
    })?;

    // Sessions that expire would disturb the next run.
    run_in_parallel(&mut connections, |(client, members)| {
        members
            .drain(..)
            .try_for_each(|member| member.leave(client, group))
    })?;
    Ok(Metrics::from([
        ("join_seconds".to_owned(), join.seconds),
        ("join_cpu_seconds".to_owned(), join.cpu_seconds),
        ("leave_seconds".to_owned(), leave.seconds),
    ]))
}

/// Sends heartbeats of all members until they have the same epoch, each has a partition, and each
/// partition has an owner. Fails if one has two.
fn heartbeat_until_stable(
    connections: &mut [(Client, Vec<Member>)],
    group: &str,
    partitions: usize,
) -> Result<()> {
    let started_at = now();
    loop {
        run_in_parallel(connections, |(client, members)| {
            members
                .iter_mut()
                .try_for_each(|member| member.heartbeat(client, group))
        })?;
        let members = || connections.iter().flat_map(|(_, members)| members);
        let epochs: BTreeSet<i32> = members().map(|member| member.epoch).collect();
        let owned: BTreeSet<i32> = members().flat_map(Member::partitions).collect();
        ensure!(
            members().flat_map(Member::partitions).count() == owned.len(),
            "a partition has two owners"
        );

        let all_assigned = members().all(|member| member.partitions().next().is_some());
        if epochs.len() == 1 && owned.len() == partitions && all_assigned {
            return Ok(());
        }
        ensure!(
            started_at.elapsed() < TIMEOUT,
            "the group is not stable after {TIMEOUT:?}"
        );
    }
}

struct Member {
    id: Str,
    epoch: i32,
    owned: Vec<TopicPartitions>,
}

impl Member {
    fn partitions(&self) -> impl Iterator<Item = i32> {
        self.owned
            .iter()
            .flat_map(|topic| &topic.partitions)
            .copied()
    }

    /// Sends a ConsumerGroupHeartbeat with the owned partitions, and takes the epoch and any new
    /// assignment from its response. Epoch 0 joins the group.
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

        let response = retry_transient("heartbeat", || {
            client
                .call(HEARTBEAT, &request)
                .map(|response| (response.error_code, response))
        })?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            self.owned = assignment.topic_partitions;
        }
        Ok(())
    }

    fn leave(self, client: &mut Client, group: &str) -> Result<()> {
        Member {
            epoch: LEAVE_EPOCH,
            ..self
        }
        .heartbeat(client, group)
    }
}
