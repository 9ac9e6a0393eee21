//! Appends of small messages that arrive at once, on a node with a simulated machine.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

mod common;

use std::time::Duration;

use broker::{CreateTopic, TopicRef};
use env::sim::Sim;
use futures_util::future::try_join_all;
use records::{BatchBuilder, Codec, Timestamp};
use walser_gateway::Delivery;

/// After a change of leader, the messages of a rejected batch cannot be sent again one by one.
#[tokio::test]
async fn a_merged_batch_fits_its_topic() {
    let sim = Sim::new(7);
    let agent = common::start(&sim).await;
    let client = agent.gateway().internal_client();
    let creation = CreateTopic {
        name: "t".into(),
        configs: [("max.message.bytes".to_owned(), "2000".to_owned())].into(),
        ..CreateTopic::default()
    };
    let topic = agent.create_topic(creation).await.unwrap();

    let mut builder = BatchBuilder::new(Codec::None);
    builder.push(Timestamp(client.now_ms()), None, Some(&[0; 200]), &[]);
    let message = builder.build().unwrap();
    let deadlines = client.router.deadlines_after(Duration::from_secs(60));
    let append = |_| {
        client
            .producer
            .append((&topic, 0), message.clone(), Delivery::Immediate, deadlines)
    };
    try_join_all((0..20).map(append)).await.unwrap();

    let local = client.replicas.topic(TopicRef::Id(topic.id)).unwrap();
    let stored_bytes = local
        .leader_partition(0)
        .unwrap()
        .log()
        .unwrap()
        .size_bytes();
    assert!(
        stored_bytes < 20 * message.len() as u64,
        "their batch was too large, so each message was sent again alone"
    );
}
