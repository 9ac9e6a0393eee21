//! What the operations on offsets write to the audit log, and that their dry runs do nothing.

use broker::admin::{DeleteGroup, ExecutionMode, GroupOffsets, Requester, ResetOffsets};
use broker::config::FrontEnd;
use broker::security::ConnectionInfo;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use wire::messages::find_coordinator::FindCoordinatorRequest;

use super::PASSWORD;
use crate::node::{Client, Node};

/// Sets the start offset of the share group `g` in `t-0`, once its coordinator has loaded.
async fn reset(client: &mut Client, start_offset: i64) {
    let partitions = vec![AlterShareGroupOffsetsRequestPartition {
        partition_index: 0,
        start_offset,
    }];
    let request = AlterShareGroupOffsetsRequest {
        group_id: "g".into(),
        topics: vec![AlterShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
            partitions,
        }],
    };
    let find = FindCoordinatorRequest {
        key: "g".into(),
        ..FindCoordinatorRequest::default()
    };
    for _ in 0..600 {
        client.call(3, &find).await;
        if client.call(0, &request).await.error_code == 0 {
            return;
        }
        env::clock::sleep(std::time::Duration::from_millis(50)).await;
    }
    panic!("the group has no coordinator");
}

#[tokio::test]
async fn the_offsets_of_a_share_group_are_audited_unless_it_is_a_dry_run() {
    let node = Node::secured(&[]).await;
    let mut client = node.connect_as("admin").await;
    client.create("t", 1).await;
    reset(&mut client, 3).await;

    let connection = ConnectionInfo::new(FrontEnd::Mqtt, [127, 0, 0, 1].into());
    let caller = node.broker.guard().log_in("admin", PASSWORD, connection);
    let requester = Requester::without_quota(caller.await.unwrap());
    let administration = node.broker.administration();
    let resets = vec![ResetOffsets {
        group: "g".to_owned(),
        offsets: GroupOffsets::from([(("t".to_owned(), 0), 77)]),
    }];
    let outcomes = administration.execute(requester.clone(), resets, ExecutionMode::DryRun);
    assert!(matches!(outcomes.await[..], [Ok(())]));
    let deletions = vec![DeleteGroup("g".to_owned())];
    let outcomes = administration.execute(requester, deletions, ExecutionMode::DryRun);
    assert!(matches!(outcomes.await[..], [Ok(())]));

    reset(&mut client, 5).await;
    let request = DeleteShareGroupOffsetsRequest {
        group_id: "g".into(),
        topics: vec![DeleteShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
        }],
    };
    assert_eq!(client.call(0, &request).await.error_code, 0);

    let log = node.audit_log();
    for (what, values) in [
        ("ResetOffsets", r#""old":"3","new":"5""#),
        ("DeleteShareGroupOffsets", r#""old":"5","new":null"#),
    ] {
        let entry = format!(
            r#""what":"{what}","subject":"group g","result":"done","changes":[{{"name":"offset of t-0",{values}}}]"#
        );
        assert_eq!(log.matches(&entry).count(), 1, "{entry} in {log}");
    }
    assert!(
        !log.contains(r#""77""#) && !log.contains("DeleteGroups"),
        "{log}"
    );
}
