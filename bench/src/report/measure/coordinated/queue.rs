//! The members of a share group accept a backlog. A record counts once the broker has confirmed its acceptance.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, ensure};
use records::Timestamp;
use walser_bench::topics::Control;
use wire::Str;
use wire::messages::share_fetch::{
    AcknowledgementBatch, AcquiredRecords, FetchPartition, FetchTopic, ShareFetchRequest,
};
use wire::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, TopicPartitions};

use super::{Figures, GROUP, PATIENCE, Took, at_once, coordinator, member_id, patiently};
use crate::client::{Client, Frame, refuse};
use crate::machine::{now, pause};
use crate::peers::{Kind, Peer};
use crate::scenarios::{PARTITIONS, TOPIC};

const BATCHES: u32 = 2_500;
const BATCH_RECORDS: u32 = 100;
/// The Java client's `max.poll.records`.
const FETCH_RECORDS: i32 = 500;

const VERSION: i16 = 1;
const ACCEPT: i8 = 1;

/// Writes the backlog.
pub(super) fn fill(peer: &Peer) -> Result<()> {
    let time = Timestamp(jiff::Timestamp::now().as_millisecond());
    let frame =
        Frame::produce_to(TOPIC, 0..PARTITIONS.try_into()?, BATCH_RECORDS.try_into()?, 100, time)?;
    let mut client = Client::connect(peer.address)?;
    (0..BATCHES).try_for_each(|_| client.send(&frame).map(drop))
}

pub(super) fn run(peer: &Peer, group: &str, members: u32) -> Result<Figures> {
    Client::connect(peer.address)?.set_group(group, "share.auto.offset.reset", "earliest")?;
    let connect = |number| {
        let client = coordinator(peer, GROUP, group)?;
        let id = member_id(number);
        Ok(Member { client, group: group.into(), id, epoch: 0, assigned: Vec::new() })
    };
    let mut members = (0..members).map(connect).collect::<Result<Vec<_>>>()?;
    let began = now();

    while !is_stable(&members) {
        ensure!(began.elapsed() < PATIENCE, "the group is not stable after {PATIENCE:?}");
        at_once(&mut members, Member::heartbeat)?;
        pause(Duration::from_millis(100));
    }

    // Each partition also has the records that showed that it is ready.
    let ends = Control::connect(peer.address)?.high_watermarks(TOPIC, PARTITIONS)?;
    let written = u32::try_from(ends.iter().sum::<i64>())?;
    let accepted = AtomicU32::new(0);
    let (_, took) =
        Took::of(peer, || at_once(&mut members, |member| member.drain(&accepted, written)))?;
    let accepted = accepted.into_inner();

    // A share group may deliver a record again. Kafka's count is a little too high now and then.
    let repeated_max = if peer.kind == Kind::Kafka { written / 1000 } else { 0 };
    ensure!(
        (written..=written + repeated_max).contains(&accepted),
        "{accepted} records were accepted, and {written} written"
    );
    Ok(took.rates(accepted))
}

fn is_stable(members: &[Member]) -> bool {
    let epochs: BTreeSet<i32> = members.iter().map(|member| member.epoch).collect();
    epochs.len() == 1 && members.iter().all(|member| !member.assigned.is_empty())
}

struct Member {
    client: Client,
    group: Str,
    id: Str,
    epoch: i32,
    assigned: Vec<TopicPartitions>,
}

impl Member {
    fn heartbeat(&mut self) -> Result<()> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rack_id: None,
            subscribed_topic_names: (self.epoch == 0).then(|| vec![TOPIC.into()]),
        };

        let answer = patiently("heartbeat", || {
            self.client.ask(VERSION, &request).map(|answer| (answer.error_code, answer))
        })?;
        self.epoch = answer.member_epoch;
        if let Some(assignment) = answer.assignment {
            self.assigned = assignment.topic_partitions;
        }
        Ok(())
    }

    /// Fetches and accepts until the group has accepted everything.
    fn drain(&mut self, accepted: &AtomicU32, written: u32) -> Result<()> {
        let partition =
            |index: &i32| FetchPartition { partition_index: *index, ..Default::default() };
        let topic = |topic: &TopicPartitions| FetchTopic {
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().map(partition).collect(),
        };
        let mut request = ShareFetchRequest {
            group_id: Some(self.group.clone()),
            member_id: Some(self.id.clone()),
            max_wait_ms: 20,
            min_bytes: 1,
            max_bytes: 50 << 20,
            max_records: FETCH_RECORDS,
            batch_size: FETCH_RECORDS,
            topics: self.assigned.iter().map(topic).collect(),
            ..Default::default()
        };

        let began = now();
        let mut held = 0;
        while accepted.load(Relaxed) < written && began.elapsed() < PATIENCE {
            let answer = self.client.ask(VERSION, &request)?;
            refuse(answer.error_code, "share fetch")?;
            accepted.fetch_add(std::mem::take(&mut held), Relaxed);
            request.share_session_epoch += 1;
            request.topics.clear();

            for topic in answer.responses {
                let mut partitions = Vec::new();
                for part in topic.partitions {
                    refuse(part.error_code, "share fetch")?;
                    refuse(part.acknowledge_error_code, "acknowledgement")?;
                    for range in &part.acquired_records {
                        held += u32::try_from(range.last_offset - range.first_offset + 1)?;
                    }

                    if !part.acquired_records.is_empty() {
                        partitions.push(FetchPartition {
                            partition_index: part.partition_index,
                            acknowledgement_batches: part
                                .acquired_records
                                .iter()
                                .map(accept)
                                .collect(),
                        });
                    }
                }
                request.topics.push(FetchTopic { topic_id: topic.topic_id, partitions });
            }
        }
        Ok(())
    }
}

fn accept(range: &AcquiredRecords) -> AcknowledgementBatch {
    AcknowledgementBatch {
        first_offset: range.first_offset,
        last_offset: range.last_offset,
        acknowledge_types: vec![ACCEPT],
    }
}
