//! A share group whose member accepts records, releases them, or crashes. An accepted record must
//! not return.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use client::{
    Admin, Cluster, ConfigChange, ConfigResource, ConfigResourceKind, CoordinatorKind, NewRecord,
};
use parking_lot::Mutex;
use records::LeaderEpoch;
use wire::messages::share_fetch::{
    AcknowledgementBatch, FetchPartition, FetchTopic, PartitionData, ShareFetchRequest,
};
use wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;

use super::clients::Clients;
use super::connection::{random_pause, retry};
use super::kafka::{self, check_error_code};
use super::tracker::{DeliveryTracker, Guarantee};
use crate::plan::Site;
use crate::random;

const TOPIC: &str = "tasks";
const GROUP: &str = "workers";
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

/// Each accepted offset, with the epoch of the leader that has confirmed that. A deposed leader
/// cannot know of it.
type AcceptedOffsets = Mutex<BTreeMap<i64, Option<LeaderEpoch>>>;

/// Runs a producer, and one member of a share group that reads the topic from its start.
pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let tracker = clients.add_tracker("shares", Guarantee::AtLeastOnce);
    let cluster = clients.create_topic(TOPIC, 1, &[]).await?;
    let group = ConfigResource {
        kind: ConfigResourceKind::Group,
        name: GROUP.to_owned(),
    };
    let from_start = (
        "share.auto.offset.reset",
        ConfigChange::Set("earliest".to_owned()),
    );
    Admin::new(&cluster)
        .alter_configs(&group, &[from_start])
        .await?;

    clients.spawn_producer(tracker, |body| NewRecord::new(TOPIC, body));
    let accepted = AcceptedOffsets::default();
    retry("a member of a share group", || {
        consume(clients, tracker, &accepted)
    })
    .await;
    Ok(())
}

/// Joins the share group, fetches records, and accepts or releases each with the next fetch.
/// Sometimes crashes on purpose. Panics if a record is delivered again after the broker has
/// confirmed its acceptance.
async fn consume(
    clients: &Clients,
    tracker: &DeliveryTracker,
    accepted: &AcceptedOffsets,
) -> Result<()> {
    let cluster = clients.connect(Site::Main).await;
    let member_id = join_group(&cluster).await?;
    let topic = cluster.topic(TOPIC).await?;
    let leader_epoch = topic.partitions[0].leader_epoch;
    let leader = kafka::connect_to_leader(&cluster, TOPIC, 0).await?;

    let mut pending_acks: Vec<AcknowledgementBatch> = Vec::new();
    for share_session_epoch in 0.. {
        let partitions = vec![FetchPartition {
            partition_index: 0,
            acknowledgement_batches: pending_acks.clone(),
        }];
        let request = ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(member_id.as_str().into()),
            share_session_epoch,
            max_wait_ms: 500,
            min_bytes: 1,
            max_records: 10,
            batch_size: 10,
            topics: vec![FetchTopic {
                topic_id: topic.id.unwrap_or_default(),
                partitions,
            }],
            ..Default::default()
        };
        let response = leader.send(&request).await?;
        check_error_code(response.error_code)?;
        let Some(partition) = response
            .responses
            .first()
            .and_then(|topic| topic.partitions.first())
        else {
            continue;
        };

        check_error_code(partition.acknowledge_error_code)?;
        let confirmed_accepts = pending_acks
            .drain(..)
            .filter(|batch| batch.acknowledge_types == [ACCEPT]);
        accepted
            .lock()
            .extend(confirmed_accepts.map(|batch| (batch.first_offset, leader_epoch)));
        check_error_code(partition.error_code)?;
        ensure!(
            !random::one_in(50),
            "it crashes before it has handled its records"
        );

        for (offset, body) in acquired_values(partition)? {
            // A deposed leader cannot know what a later leader has accepted.
            let has_returned = accepted
                .lock()
                .get(&offset)
                .is_some_and(|accepted_in_epoch| *accepted_in_epoch <= leader_epoch);
            assert!(!has_returned, "the accepted offset {offset} has returned");

            let ack_type = if random::one_in(10) { RELEASE } else { ACCEPT };
            if ack_type == ACCEPT {
                tracker.record_received(&body);
            }
            pending_acks.push(AcknowledgementBatch {
                first_offset: offset,
                last_offset: offset,
                acknowledge_types: vec![ack_type],
            });
        }
        random_pause().await;
    }
    Ok(())
}

/// Joins the share group with a first heartbeat, and returns the random member id.
async fn join_group(cluster: &Cluster) -> Result<String> {
    let member_id = format!("{:021}A", random::next_u64());
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member_id.as_str().into(),
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        ..Default::default()
    };
    let response = cluster
        .connect_to_coordinator(CoordinatorKind::Group, GROUP)
        .await?
        .send(&request)
        .await?;
    check_error_code(response.error_code).map(|()| member_id)
}

/// The value at each offset that a ShareFetch response has acquired for this member. Each batch of
/// this workload has one record.
fn acquired_values(partition: &PartitionData) -> Result<BTreeMap<i64, Vec<u8>>> {
    let bytes = partition.records.to_bytes().unwrap_or_default();
    let mut values = BTreeMap::new();

    for batch in records::batches(&bytes) {
        let batch = batch?;
        batch.check_crc()?;
        let offset = batch.header.base_offset.0;
        if partition
            .acquired_records
            .iter()
            .any(|range| (range.first_offset..=range.last_offset).contains(&offset))
        {
            let record = batch
                .records(batch.record_section())
                .next()
                .context("a batch is empty")??;
            values.insert(offset, record.value.unwrap_or_default().to_vec());
        }
    }
    Ok(values)
}
