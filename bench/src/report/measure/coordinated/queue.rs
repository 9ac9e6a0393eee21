//! The members of a share group accept a backlog. A record counts once the broker has confirmed its
//! acceptance.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, ensure};
use records::Timestamp;
use walser_bench::topics::BlockingClient;
use wire::Str;
use wire::messages::share_fetch::{
    AcknowledgementBatch, AcquiredRecords, FetchPartition, FetchTopic, ShareFetchRequest,
};
use wire::messages::share_group_heartbeat::{ShareGroupHeartbeatRequest, TopicPartitions};

use super::{
    GROUP_KEY_TYPE, Metrics, TIMEOUT, TimeSpent, connect_to_coordinator, member_id,
    retry_transient, run_in_parallel,
};
use crate::brokers::{BrokerProcess, Program};
use crate::client::{Client, Frame, check_error_code};
use crate::machine::{now, sleep};
use crate::scenarios::{PARTITIONS, TOPIC};

const BATCHES: u32 = 2_500;
const BATCH_RECORDS: u32 = 100;
/// The Java client's `max.poll.records`.
const FETCH_RECORDS: i32 = 500;

const VERSION: i16 = 1;
const ACCEPT: i8 = 1;

/// Writes the backlog.
pub(super) fn write_backlog(broker: &BrokerProcess) -> Result<()> {
    let time = Timestamp(jiff::Timestamp::now().as_millisecond());
    let frame = Frame::produce_to(
        TOPIC,
        0..PARTITIONS.try_into()?,
        BATCH_RECORDS.try_into()?,
        100,
        time,
    )?;
    let mut client = Client::connect(broker.address)?;
    (0..BATCHES).try_for_each(|_| client.send(&frame).map(drop))
}

/// Forms a share group, and measures how fast its members accept all records of the topic. Fails
/// unless they accept as many as were written.
pub(super) fn run(broker: &BrokerProcess, group: &str, members: u32) -> Result<Metrics> {
    Client::connect(broker.address)?.set_group_config(
        group,
        "share.auto.offset.reset",
        "earliest",
    )?;
    let connect = |index| {
        let client = connect_to_coordinator(broker, GROUP_KEY_TYPE, group)?;
        let id = member_id(index);
        Ok(Member {
            client,
            group: group.into(),
            id,
            epoch: 0,
            assigned: Vec::new(),
        })
    };
    let mut members = (0..members).map(connect).collect::<Result<Vec<_>>>()?;
    let started_at = now();

    while !is_stable(&members) {
        ensure!(
            started_at.elapsed() < TIMEOUT,
            "the group is not stable after {TIMEOUT:?}"
        );
        run_in_parallel(&mut members, Member::heartbeat)?;
        sleep(Duration::from_millis(100));
    }

    // Each partition also has the records that tested whether it accepts writes.
    let high_watermarks =
        BlockingClient::connect(broker.address)?.high_watermarks(TOPIC, PARTITIONS)?;
    let written = u32::try_from(high_watermarks.iter().sum::<i64>())?;
    let accepted = AtomicU32::new(0);
    let (_, time_spent) = TimeSpent::measure(broker, || {
        run_in_parallel(&mut members, |member| member.drain(&accepted, written))
    })?;
    let accepted = accepted.into_inner();

    // A share group may deliver a record again. Kafka's count is a little too high now and then.
    let duplicates_max = if broker.program == Program::Kafka {
        written / 1000
    } else {
        0
    };
    ensure!(
        (written..=written + duplicates_max).contains(&accepted),
        "{accepted} records were accepted, and {written} written"
    );
    Ok(time_spent.rates(accepted))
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
    /// Sends a ShareGroupHeartbeat, and takes the member epoch and any new assignment from its
    /// response. Epoch 0 joins the group.
    fn heartbeat(&mut self) -> Result<()> {
        let request = ShareGroupHeartbeatRequest {
            group_id: self.group.clone(),
            member_id: self.id.clone(),
            member_epoch: self.epoch,
            rack_id: None,
            subscribed_topic_names: (self.epoch == 0).then(|| vec![TOPIC.into()]),
        };

        let response = retry_transient("heartbeat", || {
            self.client
                .call(VERSION, &request)
                .map(|response| (response.error_code, response))
        })?;
        self.epoch = response.member_epoch;
        if let Some(assignment) = response.assignment {
            self.assigned = assignment.topic_partitions;
        }
        Ok(())
    }

    /// Fetches from the share group until all members together have accepted `written` records.
    /// Each request acknowledges the records of the response before it.
    fn drain(&mut self, accepted: &AtomicU32, written: u32) -> Result<()> {
        let partition = |index: &i32| FetchPartition {
            partition_index: *index,
            ..Default::default()
        };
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

        let started_at = now();
        let mut unconfirmed = 0;
        while accepted.load(Relaxed) < written && started_at.elapsed() < TIMEOUT {
            let response = self.client.call(VERSION, &request)?;
            check_error_code(response.error_code, "share fetch")?;
            // This response confirms the acknowledgements of its request.
            accepted.fetch_add(std::mem::take(&mut unconfirmed), Relaxed);
            request.share_session_epoch += 1;
            request.topics.clear();

            for topic in response.responses {
                let mut partitions = Vec::new();
                for partition_data in topic.partitions {
                    check_error_code(partition_data.error_code, "share fetch")?;
                    check_error_code(partition_data.acknowledge_error_code, "acknowledgement")?;
                    for range in &partition_data.acquired_records {
                        unconfirmed += u32::try_from(range.last_offset - range.first_offset + 1)?;
                    }

                    if !partition_data.acquired_records.is_empty() {
                        partitions.push(FetchPartition {
                            partition_index: partition_data.partition_index,
                            acknowledgement_batches: partition_data
                                .acquired_records
                                .iter()
                                .map(accept)
                                .collect(),
                        });
                    }
                }
                request.topics.push(FetchTopic {
                    topic_id: topic.topic_id,
                    partitions,
                });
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
