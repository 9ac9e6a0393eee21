//! One user leaves producers and share sessions for others.

use records::{ProducerEpoch, ProducerId};
use wire::ErrorCode;
use wire::messages::share_fetch::ShareFetchRequest;

use crate::node::{Client, Node, batch, produce_request};

/// The reason, if the batch is refused.
async fn produce_as(client: &mut Client, id: i64, sequence: i32) -> Option<String> {
    let batch =
        records::batch::with_producer(&batch(&["x"]), ProducerId(id), ProducerEpoch(0), sequence);
    let answer = client
        .call(9, &produce_request("t", 0, batch.expect("a batch")))
        .await;
    let answer = &answer.responses[0].partition_responses[0];
    (answer.error_code != 0).then(|| format!("{:?}", answer.error_message))
}

#[tokio::test]
async fn a_user_has_a_share_of_new_producers() {
    let node = Node::secured(&["max.new.producers=20"]).await;
    node.set_rules(&["write topic t"]).await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;
    admin.create("t", 1).await;
    for id in 0..18 {
        assert_eq!(produce_as(&mut app, id, 0).await, None);
        assert_eq!(produce_as(&mut app, id, 1).await, None);
    }

    let reason = produce_as(&mut app, 18, 7).await.expect("a refusal");
    assert!(reason.contains("max.new.producers"), "{reason}");
    assert_eq!(
        produce_as(&mut app, 0, 2).await,
        None,
        "a known producer goes on"
    );

    app.produce("t", 0, &["no producer id"]).await;
    assert_eq!(produce_as(&mut admin, 19, 0).await, None);
}

async fn opens_session(client: &mut Client, member: String) -> bool {
    let group_id = Some("g".into());
    let member_id = Some(member.into());
    let request = ShareFetchRequest {
        group_id,
        member_id,
        share_session_epoch: 0,
        ..Default::default()
    };
    let code = client.call(1, &request).await.error_code;
    assert!(
        [0, ErrorCode::ShareSessionLimitReached.number()].contains(&code),
        "{code}"
    );
    code == 0
}

#[tokio::test]
async fn a_user_has_a_share_of_share_sessions() {
    let node = Node::secured(&["group.share.max.share.sessions=20"]).await;
    node.set_rules(&["read group g"]).await;
    let mut admin = node.connect_as("admin").await;
    let mut app = node.connect_as("app").await;
    for member in 0..19 {
        assert_eq!(
            opens_session(&mut app, member.to_string()).await,
            member < 18
        );
    }
    assert!(opens_session(&mut admin, "other".to_owned()).await);
}
