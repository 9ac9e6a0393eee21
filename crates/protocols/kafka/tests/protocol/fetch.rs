//! Fetch over the wire: sessions (KIP-227), limits, errors.

use wire::ErrorCode;
use wire::messages::delete_topics::{DeleteTopicState, DeleteTopicsRequest};
use wire::messages::fetch::{FetchRequest, FetchResponse, ForgottenTopic};
use wire::messages::metadata::MetadataRequest;

use crate::node::{FETCH_BY_NAME, Node, fetch_request, values};

fn in_session(session_id: i32, session_epoch: i32, request: FetchRequest) -> FetchRequest {
    FetchRequest {
        session_id,
        session_epoch,
        ..request
    }
}

fn partitions(answer: &FetchResponse) -> Vec<(String, i32, i16)> {
    let topics = answer.responses.iter();
    topics
        .flat_map(|topic| {
            topic.partitions.iter().map(|partition| {
                (
                    topic.topic.to_string(),
                    partition.partition_index,
                    partition.error_code,
                )
            })
        })
        .collect()
}

#[tokio::test]
async fn a_session_tells_only_news() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    client.create("b", 1).await;
    let mut first = in_session(0, 0, fetch_request("a", 0, 0));
    first.topics.extend(fetch_request("b", 0, 0).topics);
    let opened = client.call(FETCH_BY_NAME, &first).await;
    let id = opened.session_id;
    assert!(id > 0);
    assert_eq!(
        partitions(&opened),
        [("a".to_owned(), 0, 0), ("b".to_owned(), 0, 0)]
    );

    let nothing = |epoch| {
        in_session(
            id,
            epoch,
            FetchRequest {
                max_bytes: 1 << 20,
                ..Default::default()
            },
        )
    };
    let answer = client.call(FETCH_BY_NAME, &nothing(1)).await;
    assert_eq!((answer.session_id, partitions(&answer)), (id, vec![]));

    client.produce("b", 0, &["x"]).await;
    let answer = client.call(FETCH_BY_NAME, &nothing(2)).await;
    assert_eq!(partitions(&answer), [("b".to_owned(), 0, 0)]);
    assert_eq!(
        values(answer.responses[0].partitions[0].records.as_ref()),
        ["x"]
    );

    let mut forgets = nothing(3);
    forgets.forgotten_topics_data = vec![ForgottenTopic {
        topic: "b".into(),
        partitions: vec![0],
        ..Default::default()
    }];
    let answer = client.call(FETCH_BY_NAME, &forgets).await;
    assert_eq!(partitions(&answer), []);
}

#[tokio::test]
async fn a_lost_session_is_an_error_of_the_whole_response() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    let id = client
        .call(FETCH_BY_NAME, &in_session(0, 0, fetch_request("a", 0, 0)))
        .await
        .session_id;
    let empty = FetchRequest::default();

    for (session, epoch, error) in [
        (id, 7, ErrorCode::InvalidFetchSessionEpoch),
        (id + 1, 1, ErrorCode::FetchSessionIdNotFound),
    ] {
        let answer = client
            .call(FETCH_BY_NAME, &in_session(session, epoch, empty.clone()))
            .await;
        assert_eq!(
            answer.error_code,
            error.number(),
            "session {session} epoch {epoch}"
        );
    }

    client
        .call(FETCH_BY_NAME, &in_session(id, -1, empty.clone()))
        .await;
    let answer = client.call(FETCH_BY_NAME, &in_session(id, 1, empty)).await;
    assert_eq!(
        answer.error_code,
        ErrorCode::FetchSessionIdNotFound.number()
    );
}

#[tokio::test]
async fn sessions_belong_to_no_connection() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    let opened = client
        .call(FETCH_BY_NAME, &in_session(0, 0, fetch_request("a", 0, 0)))
        .await;
    drop(client);
    let mut again = node.connect().await;
    let empty = FetchRequest::default();
    let answer = again
        .call(FETCH_BY_NAME, &in_session(opened.session_id, 1, empty))
        .await;
    assert_eq!(answer.error_code, 0);
}

#[tokio::test]
async fn without_a_free_slot_there_is_no_session() {
    let node = Node::with(&["max.incremental.fetch.session.cache.slots=1"]).await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    let open = in_session(0, 0, fetch_request("a", 0, 0));
    assert!(client.call(FETCH_BY_NAME, &open).await.session_id > 0);
    let second = client.call(FETCH_BY_NAME, &open).await;
    assert_eq!((second.session_id, second.error_code), (0, 0));
    node.sim.clock.advance(std::time::Duration::from_secs(121));
    assert!(
        client.call(FETCH_BY_NAME, &open).await.session_id > 0,
        "the silent one gives way"
    );
}

#[tokio::test]
async fn one_batch_comes_whatever_the_limits_say() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    let large = "x".repeat(5_000);
    client.produce("a", 0, &[&large]).await;
    client.produce("a", 0, &["second"]).await;

    let mut request = fetch_request("a", 0, 0);
    request.max_bytes = 10;
    request.topics[0].partitions[0].partition_max_bytes = 10;
    let answer = client.call(FETCH_BY_NAME, &request).await;
    assert_eq!(
        values(answer.responses[0].partitions[0].records.as_ref()),
        [large]
    );
}

#[tokio::test]
async fn every_version_reads_what_was_produced() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    client.produce("a", 0, &["one", "two"]).await;
    for version in 4..=12 {
        let answer = client.call(version, &fetch_request("a", 0, 0)).await;
        let partition = &answer.responses[0].partitions[0];
        assert_eq!(
            values(partition.records.as_ref()),
            ["one", "two"],
            "version {version}"
        );
        assert_eq!(partition.high_watermark, 2, "version {version}");
    }
}

#[tokio::test]
async fn wrong_places_have_their_errors() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("a", 1).await;
    client.produce("a", 0, &["one"]).await;

    let mut fenced = fetch_request("a", 0, 0);
    fenced.topics[0].partitions[0].current_leader_epoch = 9;
    for (request, error) in [
        (fetch_request("a", 0, 2), ErrorCode::OffsetOutOfRange),
        (fetch_request("a", 0, -1), ErrorCode::OffsetOutOfRange),
        (fetch_request("a", 1, 0), ErrorCode::UnknownTopicOrPartition),
        (
            fetch_request("zzz", 0, 0),
            ErrorCode::UnknownTopicOrPartition,
        ),
        (fenced, ErrorCode::UnknownLeaderEpoch),
        (fetch_request("a", 0, 1), ErrorCode::None),
    ] {
        let answer = client.call(FETCH_BY_NAME, &request).await;
        let got = answer.responses[0].partitions[0].error_code;
        assert_eq!(got, error.number(), "{request:?}");
    }
}

/// Longer than a test waits for any response. A fetch that waits this long fails the test.
const FOR_EVER: i32 = 60_000;

/// A fetch of one partition that waits for `bytes_min`, with a limit for the partition.
fn waiting(topic: &str, offset: i64, bytes_min: i32, partition_bytes_max: i32) -> FetchRequest {
    let mut request = fetch_request(topic, 0, offset);
    request.min_bytes = bytes_min;
    request.max_wait_ms = FOR_EVER;
    request.topics[0].partitions[0].partition_max_bytes = partition_bytes_max;
    request
}

#[tokio::test]
async fn a_fetch_that_can_be_filled_does_not_wait() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    let large = "x".repeat(1_000);
    client.create("a", 1).await;
    for _ in 0..3 {
        client.produce("a", 0, &[&large]).await;
    }

    // The third batch does not fit, but its beginning counts.
    let full = waiting("a", 0, 2_500, 2_500);
    // More than `max_bytes`.
    let small = FetchRequest {
        max_bytes: 2_500,
        ..waiting("a", 0, i32::MAX, 1 << 20)
    };

    // More than the partition's limit allows, so no wait would help.
    let never = waiting("a", 0, 1 << 20, 2_500);
    for request in [full, small, never] {
        let answer = client.call(FETCH_BY_NAME, &request).await;
        let read = values(answer.responses[0].partitions[0].records.as_ref());
        assert_eq!(read.len(), 2, "{request:?}");
    }
}

#[tokio::test]
async fn a_reader_in_an_older_segment_does_not_wait() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client
        .create_with("a", 1, &[("segment.bytes", "1048576")])
        .await;
    let large = "x".repeat(600_000);
    for _ in 0..2 {
        client.produce("a", 0, &[&large]).await;
    }
    let answer = client
        .call(FETCH_BY_NAME, &waiting("a", 0, 50 << 20, 1_000))
        .await;
    assert_eq!(
        values(answer.responses[0].partitions[0].records.as_ref()).len(),
        1
    );
}

#[tokio::test]
async fn a_partition_that_does_not_exist_ends_no_wait() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    let mut other = node.connect().await;
    client.create("a", 1).await;
    let with = |topic: &str, partition: i32| {
        let mut request = waiting("a", 0, 1, 1 << 20);
        request
            .topics
            .extend(fetch_request(topic, partition, 0).topics);
        request
    };
    let unknown = ErrorCode::UnknownTopicOrPartition.number();
    for (offset, request) in [(0, with("zzz", 0)), (1, with("a", 7))] {
        let mut request = request;
        request.topics[0].partitions[0].fetch_offset = offset;
        let sent = client.send(FETCH_BY_NAME, &request).await;
        // Gives the broker time to handle the fetch.
        other.call(9, &MetadataRequest::default()).await;
        other.produce("a", 0, &["x"]).await;
        let answer = client.receive::<FetchRequest>(FETCH_BY_NAME, sent).await;
        let errors: Vec<i16> = partitions(&answer)
            .iter()
            .map(|(_, _, error)| *error)
            .collect();
        assert_eq!(errors, [0, unknown]);
        assert_eq!(
            values(answer.responses[0].partitions[0].records.as_ref()),
            ["x"]
        );
    }

    let alone = client
        .call(FETCH_BY_NAME, &waiting("zzz", 0, 1, 1 << 20))
        .await;
    assert_eq!(
        partitions(&alone),
        [("zzz".to_owned(), 0, unknown)],
        "nothing to wait for"
    );
    let mut beyond = with("zzz", 0);
    beyond.topics[0].partitions[0].fetch_offset = 9;
    let answer = client.call(FETCH_BY_NAME, &beyond).await;
    assert_eq!(
        partitions(&answer)[0].2,
        ErrorCode::OffsetOutOfRange.number()
    );

    let mut last = with("zzz", 0);
    last.topics[0].partitions[0].fetch_offset = 2;
    let sent = client.send(FETCH_BY_NAME, &last).await;
    other.call(9, &MetadataRequest::default()).await;
    let delete = DeleteTopicsRequest {
        topics: vec![DeleteTopicState {
            name: Some("a".into()),
            ..Default::default()
        }],
        timeout_ms: 10_000,
        ..Default::default()
    };
    assert_eq!(other.call(6, &delete).await.responses[0].error_code, 0);
    let answer = client.receive::<FetchRequest>(FETCH_BY_NAME, sent).await;
    let errors: Vec<i16> = partitions(&answer)
        .iter()
        .map(|(_, _, error)| *error)
        .collect();
    assert_eq!(
        errors,
        [unknown, unknown],
        "a topic that is deleted ends the wait"
    );
}
