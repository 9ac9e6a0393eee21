//! A share group whose member accepts records, releases them, or crashes. An accepted record must not return.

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

use super::Clients;
use super::kafka::{self, check};
use super::ledger::{Ledger, Promise};
use super::line::{pause, retry};
use crate::dice;
use crate::plan::Site;

const TOPIC: &str = "tasks";
const GROUP: &str = "workers";
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;

/// Each accepted offset, with the epoch of the leader that has confirmed that. A deposed leader cannot know of it.
type Accepted = Mutex<BTreeMap<i64, Option<LeaderEpoch>>>;

pub(super) async fn run(clients: &'static Clients) -> Result<()> {
    let ledger = clients.ledger("shares", Promise::AtLeastOnce);
    let cluster = clients.create_topic(TOPIC, 1, &[]).await?;
    let group = ConfigResource { kind: ConfigResourceKind::Group, name: GROUP.to_owned() };
    let from_start = ("share.auto.offset.reset", ConfigChange::Set("earliest".to_owned()));
    Admin::new(&cluster).alter_configs(&group, &[from_start], false).await?;

    clients.spawn_producer(ledger, |body| NewRecord::new(TOPIC, body));
    let accepted = Accepted::default();
    retry("a member of a share group", || consume(clients, ledger, &accepted)).await;
    Ok(())
}

async fn consume(clients: &Clients, ledger: &Ledger, accepted: &Accepted) -> Result<()> {
    let cluster = clients.connect(Site::Main).await;
    let member = join(&cluster).await?;
    let topic = cluster.topic(TOPIC).await?;
    let epoch = topic.partitions[0].leader_epoch;
    let leader = kafka::leader(&cluster, TOPIC, 0).await?;

    let mut owed: Vec<AcknowledgementBatch> = Vec::new();
    for share_session_epoch in 0.. {
        let partitions =
            vec![FetchPartition { partition_index: 0, acknowledgement_batches: owed.clone() }];
        let request = ShareFetchRequest {
            group_id: Some(GROUP.into()),
            member_id: Some(member.as_str().into()),
            share_session_epoch,
            max_wait_ms: 500,
            min_bytes: 1,
            max_records: 10,
            batch_size: 10,
            topics: vec![FetchTopic { topic_id: topic.id.unwrap_or_default(), partitions }],
            ..Default::default()
        };
        let answer = leader.send(&request).await?;
        check(answer.error_code)?;
        let Some(part) = answer.responses.first().and_then(|it| it.partitions.first()) else {
            continue;
        };

        check(part.acknowledge_error_code)?;
        let done = owed.drain(..).filter(|it| it.acknowledge_types == [ACCEPT]);
        accepted.lock().extend(done.map(|it| (it.first_offset, epoch)));
        check(part.error_code)?;
        ensure!(!dice::one_in(50), "it crashes before it has handled its records");

        for (offset, body) in acquired(part)? {
            let has_returned = accepted.lock().get(&offset).is_some_and(|since| *since <= epoch);
            assert!(!has_returned, "the accepted offset {offset} has returned");

            let verdict = if dice::one_in(10) { RELEASE } else { ACCEPT };
            if verdict == ACCEPT {
                ledger.receive(&body);
            }
            owed.push(AcknowledgementBatch {
                first_offset: offset,
                last_offset: offset,
                acknowledge_types: vec![verdict],
            });
        }
        pause().await;
    }
    Ok(())
}

/// Returns the member's id.
async fn join(cluster: &Cluster) -> Result<String> {
    let member = format!("{:021}A", dice::number());
    let request = ShareGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: member.as_str().into(),
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        ..Default::default()
    };
    let answer = cluster.coordinator(CoordinatorKind::Group, GROUP).await?.send(&request).await?;
    check(answer.error_code).map(|()| member)
}

/// The body at each acquired offset. Each batch of this workload has one record.
fn acquired(part: &PartitionData) -> Result<BTreeMap<i64, Vec<u8>>> {
    let bytes = part.records.to_bytes().unwrap_or_default();
    let mut bodies = BTreeMap::new();

    for batch in records::batches(&bytes) {
        let batch = batch?;
        batch.check_crc()?;
        let offset = batch.header.base_offset.0;
        if part
            .acquired_records
            .iter()
            .any(|it| (it.first_offset..=it.last_offset).contains(&offset))
        {
            let record =
                batch.records(batch.record_section()).next().context("a batch is empty")??;
            bodies.insert(offset, record.value.unwrap_or_default().to_vec());
        }
    }
    Ok(bodies)
}
