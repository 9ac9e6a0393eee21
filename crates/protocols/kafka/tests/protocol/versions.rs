//! The broker serves exactly the versions that it advertises, and answers ApiVersions in every
//! version.

use wire::generate::{Dice, Generate};
use wire::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use wire::messages::add_partitions_to_txn::AddPartitionsToTxnRequest;
use wire::messages::alter_configs::AlterConfigsRequest;
use wire::messages::alter_share_group_offsets::AlterShareGroupOffsetsRequest;
use wire::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use wire::messages::consumer_group_describe::ConsumerGroupDescribeRequest;
use wire::messages::consumer_group_heartbeat::ConsumerGroupHeartbeatRequest;
use wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use wire::messages::create_partitions::CreatePartitionsRequest;
use wire::messages::create_topics::CreateTopicsRequest;
use wire::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use wire::messages::delete_groups::DeleteGroupsRequest;
use wire::messages::delete_records::DeleteRecordsRequest;
use wire::messages::delete_share_group_offsets::DeleteShareGroupOffsetsRequest;
use wire::messages::delete_share_group_state::DeleteShareGroupStateRequest;
use wire::messages::delete_topics::DeleteTopicsRequest;
use wire::messages::describe_acls::DescribeAclsRequest;
use wire::messages::describe_cluster::DescribeClusterRequest;
use wire::messages::describe_configs::DescribeConfigsRequest;
use wire::messages::describe_groups::DescribeGroupsRequest;
use wire::messages::describe_log_dirs::DescribeLogDirsRequest;
use wire::messages::describe_producers::DescribeProducersRequest;
use wire::messages::describe_quorum::DescribeQuorumRequest;
use wire::messages::describe_share_group_offsets::DescribeShareGroupOffsetsRequest;
use wire::messages::describe_topic_partitions::DescribeTopicPartitionsRequest;
use wire::messages::describe_transactions::DescribeTransactionsRequest;
use wire::messages::elect_leaders::ElectLeadersRequest;
use wire::messages::end_txn::EndTxnRequest;
use wire::messages::fetch::FetchRequest;
use wire::messages::find_coordinator::FindCoordinatorRequest;
use wire::messages::heartbeat::HeartbeatRequest;
use wire::messages::incremental_alter_configs::IncrementalAlterConfigsRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::initialize_share_group_state::InitializeShareGroupStateRequest;
use wire::messages::join_group::JoinGroupRequest;
use wire::messages::leave_group::LeaveGroupRequest;
use wire::messages::list_config_resources::ListConfigResourcesRequest;
use wire::messages::list_groups::ListGroupsRequest;
use wire::messages::list_offsets::ListOffsetsRequest;
use wire::messages::list_transactions::ListTransactionsRequest;
use wire::messages::metadata::MetadataRequest;
use wire::messages::offset_commit::OffsetCommitRequest;
use wire::messages::offset_delete::OffsetDeleteRequest;
use wire::messages::offset_fetch::OffsetFetchRequest;
use wire::messages::offset_for_leader_epoch::OffsetForLeaderEpochRequest;
use wire::messages::produce::ProduceRequest;
use wire::messages::read_share_group_state::ReadShareGroupStateRequest;
use wire::messages::read_share_group_state_summary::ReadShareGroupStateSummaryRequest;
use wire::messages::share_acknowledge::ShareAcknowledgeRequest;
use wire::messages::share_fetch::ShareFetchRequest;
use wire::messages::share_group_describe::ShareGroupDescribeRequest;
use wire::messages::share_group_heartbeat::ShareGroupHeartbeatRequest;
use wire::messages::streams_group_describe::StreamsGroupDescribeRequest;
use wire::messages::streams_group_heartbeat::StreamsGroupHeartbeatRequest;
use wire::messages::streams_group_topology_description_update::StreamsGroupTopologyDescriptionUpdateRequest;
use wire::messages::sync_group::SyncGroupRequest;
use wire::messages::txn_offset_commit::TxnOffsetCommitRequest;
use wire::messages::unregister_broker::UnregisterBrokerRequest;
use wire::messages::update_features::{FeatureUpdateKey, UpdateFeaturesRequest};
use wire::messages::write_share_group_state::WriteShareGroupStateRequest;
use wire::messages::write_txn_markers::WriteTxnMarkersRequest;
use wire::{ErrorCode, Request, Str, frame, messages};

use crate::node::{Node, raw};

/// Random requests of each version and API.
const ROLLS: usize = 5;

/// Sends default and random requests in every version, and removes the API from the list of
/// advertised ones.
async fn ask<R: Request + Generate>(
    node: &Node,
    advertised: &mut Vec<ApiVersion>,
    tame: impl Fn(R) -> R,
) {
    let key = R::KEY.number();
    let at = advertised.iter().position(|api| api.api_key == key);
    let api = advertised.remove(at.unwrap_or_else(|| panic!("{} is not advertised", R::NAME)));
    let first_advertised = if R::NAME == "ProduceRequest" {
        0
    } else {
        *R::VERSIONS.start()
    };
    assert_eq!(
        (api.min_version, api.max_version),
        (first_advertised, *R::VERSIONS.end())
    );

    let mut client = node.connect().await;
    let mut dice = Dice::new(u64::from(key.unsigned_abs()));
    for version in R::VERSIONS {
        client.call(version, &tame(R::default())).await;
        let wire_version = R::version(version).expect("a version of the message");
        for _ in 0..ROLLS {
            let request = tame(R::generate(&mut dice, wire_version));
            client.call(version, &request).await;
        }
    }
}

#[tokio::test]
async fn what_is_advertised_is_served_in_every_version_and_nothing_else_is() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.find_group("some group").await;
    let mut advertised = client.call(4, &api_versions("test", "1.0")).await.api_keys;
    let keys: Vec<i16> = advertised.iter().map(|api| api.api_key).collect();
    assert!(keys.is_sorted(), "{keys:?}");

    let all = &mut advertised;
    ask(&node, all, |request: ProduceRequest| ProduceRequest {
        acks: -1,
        ..request
    })
    .await;
    ask(&node, all, |request: FetchRequest| FetchRequest {
        max_wait_ms: 0,
        ..request
    })
    .await;
    ask::<messages::SaslHandshakeRequest>(&node, all, |request| request).await;
    ask::<messages::SaslAuthenticateRequest>(&node, all, |request| request).await;
    ask::<messages::DescribeUserScramCredentialsRequest>(&node, all, |request| request).await;
    ask::<messages::AlterUserScramCredentialsRequest>(&node, all, |request| request).await;
    ask::<messages::DescribeClientQuotasRequest>(&node, all, |request| request).await;
    ask::<messages::AlterClientQuotasRequest>(&node, all, |request| request).await;
    ask::<messages::CreateDelegationTokenRequest>(&node, all, |request| request).await;
    ask::<messages::RenewDelegationTokenRequest>(&node, all, |request| request).await;
    ask::<messages::ExpireDelegationTokenRequest>(&node, all, |request| request).await;
    ask::<messages::DescribeDelegationTokenRequest>(&node, all, |request| request).await;
    ask::<ListOffsetsRequest>(&node, all, |request| request).await;
    ask::<MetadataRequest>(&node, all, |request| request).await;
    ask::<OffsetCommitRequest>(&node, all, |request| request).await;
    ask::<OffsetFetchRequest>(&node, all, |request| request).await;
    ask::<FindCoordinatorRequest>(&node, all, |request| request).await;
    ask::<JoinGroupRequest>(&node, all, |request| request).await;
    ask::<HeartbeatRequest>(&node, all, |request| request).await;
    ask::<LeaveGroupRequest>(&node, all, |request| request).await;
    ask::<ConsumerGroupHeartbeatRequest>(&node, all, |request| request).await;
    ask::<ConsumerGroupDescribeRequest>(&node, all, |request| request).await;
    ask::<ShareGroupHeartbeatRequest>(&node, all, |request| request).await;
    ask::<ShareGroupDescribeRequest>(&node, all, |request| request).await;
    ask::<StreamsGroupHeartbeatRequest>(&node, all, |request| request).await;
    ask::<StreamsGroupDescribeRequest>(&node, all, |request| request).await;
    ask::<StreamsGroupTopologyDescriptionUpdateRequest>(&node, all, |request| request).await;
    ask::<SyncGroupRequest>(&node, all, |request| request).await;
    ask::<DescribeGroupsRequest>(&node, all, |request| request).await;
    ask::<ListGroupsRequest>(&node, all, |request| request).await;
    ask::<ApiVersionsRequest>(&node, all, |request| request).await;
    ask::<CreateTopicsRequest>(&node, all, |request| request).await;
    ask::<DeleteTopicsRequest>(&node, all, |request| request).await;
    ask::<DeleteRecordsRequest>(&node, all, |request| request).await;
    ask::<InitProducerIdRequest>(&node, all, |request| request).await;
    ask::<AddPartitionsToTxnRequest>(&node, all, |request| request).await;
    ask::<AddOffsetsToTxnRequest>(&node, all, |request| request).await;
    ask::<EndTxnRequest>(&node, all, |request| request).await;
    ask::<WriteTxnMarkersRequest>(&node, all, |request| request).await;
    ask::<TxnOffsetCommitRequest>(&node, all, |request| request).await;
    ask::<DescribeTransactionsRequest>(&node, all, |request| request).await;
    ask::<ListTransactionsRequest>(&node, all, |request| request).await;
    ask::<OffsetForLeaderEpochRequest>(&node, all, |request| request).await;
    ask::<DescribeAclsRequest>(&node, all, |request| request).await;
    ask::<CreateAclsRequest>(&node, all, |request| request).await;
    ask::<DeleteAclsRequest>(&node, all, |request| request).await;
    ask::<DescribeConfigsRequest>(&node, all, |request| request).await;
    ask::<AlterConfigsRequest>(&node, all, |request| request).await;
    ask::<DescribeLogDirsRequest>(&node, all, |request| request).await;
    ask::<CreatePartitionsRequest>(&node, all, |request| request).await;
    ask::<DeleteGroupsRequest>(&node, all, |request| request).await;
    ask::<IncrementalAlterConfigsRequest>(&node, all, |request| request).await;
    ask::<OffsetDeleteRequest>(&node, all, |request| request).await;
    ask(&node, all, |it: ShareFetchRequest| ShareFetchRequest {
        max_wait_ms: 0,
        ..it
    })
    .await;
    ask::<ShareAcknowledgeRequest>(&node, all, |request| request).await;
    ask::<InitializeShareGroupStateRequest>(&node, all, |request| request).await;
    ask::<ReadShareGroupStateRequest>(&node, all, |request| request).await;
    ask::<WriteShareGroupStateRequest>(&node, all, |request| request).await;
    ask::<DeleteShareGroupStateRequest>(&node, all, |request| request).await;
    ask::<ReadShareGroupStateSummaryRequest>(&node, all, |request| request).await;
    ask::<DescribeShareGroupOffsetsRequest>(&node, all, |request| request).await;
    ask::<AlterShareGroupOffsetsRequest>(&node, all, |request| request).await;
    ask::<DeleteShareGroupOffsetsRequest>(&node, all, |request| request).await;
    ask::<DescribeClusterRequest>(&node, all, |request| request).await;
    ask::<DescribeProducersRequest>(&node, all, |request| request).await;
    ask::<DescribeQuorumRequest>(&node, all, |request| request).await;
    ask::<ElectLeadersRequest>(&node, all, |request| request).await;
    ask::<UpdateFeaturesRequest>(&node, all, |request| request).await;
    ask::<ListConfigResourcesRequest>(&node, all, |request| request).await;
    ask::<messages::AlterPartitionReassignmentsRequest>(&node, all, |request| request).await;
    ask::<messages::ListPartitionReassignmentsRequest>(&node, all, |request| request).await;
    ask::<messages::AlterReplicaLogDirsRequest>(&node, all, |request| request).await;
    ask::<UnregisterBrokerRequest>(&node, all, |request| request).await;
    ask::<DescribeTopicPartitionsRequest>(&node, all, |request| request).await;
    assert_eq!(advertised, [], "advertised and not known to this test");
}

fn api_versions(name: &'static str, version: &'static str) -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: Str::from_static(name),
        client_software_version: Str::from_static(version),
        ..Default::default()
    }
}

#[tokio::test]
async fn api_versions_of_the_future_are_told_the_range_in_version_zero() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    for version in [6, 99, i16::MAX, -1] {
        client
            .write(&raw(18, version, b"whatever this version has"))
            .await;
        let answer = client.frame().await.expect("an answer");
        // The error follows the correlation id: the header has no tagged fields.
        assert_eq!(answer[..6], [0, 0, 0, 77, 0, 35], "version {version}");
        let (_, response) =
            frame::decode_response::<ApiVersionsResponse>(answer, 0).expect("a v0 response");
        assert_eq!(response.api_keys.len(), 1, "version {version}");
        let own = &response.api_keys[0];
        assert_eq!((own.api_key, own.min_version, own.max_version), (18, 0, 5));
    }
    client.call(4, &api_versions("a", "1")).await;
}

#[tokio::test]
async fn api_versions_has_no_tags_in_its_response_header() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    // name "a", version "1", no tags
    client.write(&raw(18, 3, &[2, b'a', 2, b'1', 0])).await;
    let answer = client.frame().await.expect("an answer");
    assert_eq!(answer[..6], [0, 0, 0, 77, 0, 0]);
    let count = answer[6];
    assert!(
        count > 20,
        "the compact array follows the error at once: {count}"
    );
}

#[tokio::test]
async fn features_are_those_that_are_served() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    for version in 3..=5 {
        let answer = client.call(version, &api_versions("test", "1.0")).await;
        let supported = answer.supported_features.iter();
        let supported: Vec<_> = supported
            .map(|key| (&*key.name, key.min_version, key.max_version))
            .collect();
        let all = [
            ("group.version", 0, 1),
            ("metadata.version", 33, 33),
            ("share.version", 0, 2),
            ("streams.version", 0, 1),
            ("transaction.version", 0, 2),
        ];

        // Version 3 cannot say that a level may be 0.
        let known = if version == 3 { &all[1..2] } else { &all[..] };
        assert_eq!(supported, known, "version {version}");
        let finalized = answer.finalized_features.iter();
        let finalized: Vec<_> = finalized
            .map(|key| (&*key.name, key.max_version_level))
            .collect();
        let levels = all.map(|(name, _, highest)| (name, highest));
        assert_eq!(finalized, levels, "version {version}");
        assert!(answer.finalized_features_epoch >= 0, "version {version}");
    }
}

fn feature_updates(updates: &[(&str, i16, i8)]) -> UpdateFeaturesRequest {
    let updates = updates.iter().map(
        |&(name, max_version_level, upgrade_type)| FeatureUpdateKey {
            feature: name.into(),
            max_version_level,
            upgrade_type,
            ..Default::default()
        },
    );
    UpdateFeaturesRequest {
        feature_updates: updates.collect(),
        ..Default::default()
    }
}

#[tokio::test]
async fn features_are_updated_together_or_not_at_all() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    let off = ("share.version", 0, 2);
    for (request, error, level) in [
        (feature_updates(&[("share.version", 1, 1)]), 95, Some(2)),
        (
            feature_updates(&[off, ("group.version", 2, 1)]),
            95,
            Some(2),
        ),
        (feature_updates(&[off, ("unknown", 1, 1)]), 95, Some(2)),
        (
            UpdateFeaturesRequest {
                validate_only: true,
                ..feature_updates(&[off])
            },
            0,
            Some(2),
        ),
        (feature_updates(&[off, ("unknown", 0, 2)]), 0, None),
        (feature_updates(&[("share.version", 1, 1)]), 0, Some(1)),
    ] {
        assert_eq!(
            client.call(2, &request).await.error_code,
            error,
            "{request:?}"
        );
        let finalized = client
            .call(4, &api_versions("a", "1"))
            .await
            .finalized_features;
        let share = finalized.iter().find(|key| key.name == "share.version");
        assert_eq!(share.map(|key| key.max_version_level), level, "{request:?}");
    }
}

#[tokio::test]
async fn a_client_that_means_another_node_starts_over() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    let image = node.broker.image();
    let ours = Some(image.cluster_id());
    for (cluster, node_id, error) in [
        (ours, 1, 0),
        (ours, 2, 129),
        (Some("other"), 1, 129),
        (ours, -1, 42),
        (None, 1, 42),
    ] {
        let request = ApiVersionsRequest {
            cluster_id: cluster.map(Str::from),
            node_id,
            ..api_versions("a", "1")
        };
        assert_eq!(
            client.call(5, &request).await.error_code,
            error,
            "{request:?}"
        );
    }
}

#[tokio::test]
async fn clients_that_ask_for_what_is_missing_or_off_get_a_final_error() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    assert_eq!(
        client
            .call(1, &messages::SaslHandshakeRequest::default())
            .await
            .error_code,
        33
    );
    assert_eq!(
        client
            .call(0, &messages::PushTelemetryRequest::default())
            .await
            .error_code,
        35
    );
    client
        .call(2, &feature_updates(&[("group.version", 0, 2)]))
        .await;
    assert_eq!(
        client
            .call(1, &messages::ConsumerGroupHeartbeatRequest::default())
            .await
            .error_code,
        35
    );
}

#[tokio::test]
async fn there_is_no_authorizer() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    let disabled = ErrorCode::SecurityDisabled.number();
    for version in 1..=3 {
        let described = client.call(version, &DescribeAclsRequest::default()).await;
        assert_eq!(described.error_code, disabled, "version {version}");
        let two = CreateAclsRequest {
            creations: vec![AclCreation::default(); 2],
        };
        let created = client.call(version, &two).await;
        let errors: Vec<_> = created
            .results
            .iter()
            .map(|result| result.error_code)
            .collect();
        assert_eq!(errors, [disabled, disabled], "version {version}");
        let one = DeleteAclsRequest {
            filters: vec![DeleteAclsFilter::default()],
        };
        let deleted = client.call(version, &one).await;
        assert_eq!(deleted.filter_results.len(), 1, "version {version}");
        assert_eq!(
            deleted.filter_results[0].error_code, disabled,
            "version {version}"
        );
    }
}

#[tokio::test]
async fn clients_must_have_sensible_names() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    for (name, version, error) in [
        ("apache-kafka-java", "4.3.1", ErrorCode::None),
        ("", "", ErrorCode::None),
        ("-x", "1", ErrorCode::InvalidRequest),
        ("x", "1.", ErrorCode::InvalidRequest),
        ("a b", "1", ErrorCode::InvalidRequest),
    ] {
        let answer = client.call(3, &api_versions(name, version)).await;
        assert_eq!(answer.error_code, error.number(), "{name:?} {version:?}");
    }
}

#[tokio::test]
async fn produce_is_advertised_from_zero_and_served_from_three() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    for version in [0, 3] {
        let answer = client.call(version, &api_versions("x", "1")).await;
        let produce = answer
            .api_keys
            .iter()
            .find(|api| api.api_key == 0)
            .expect("Produce");
        assert_eq!((produce.min_version, produce.max_version), (0, 13));
    }

    for version in 0..3 {
        let mut client = node.connect().await;
        // acks=-1, timeout 0, no topics
        client
            .write(&raw(0, version, &[255, 255, 0, 0, 0, 0, 0, 0, 0, 0]))
            .await;
        client.expect_closed("an old Produce").await;
    }
}

#[tokio::test]
async fn what_is_not_served_closes_the_connection() {
    let node = Node::start().await;
    for (key, version, why) in [
        (3, 14, "a Metadata version that is not there"),
        (1, 3, "a Fetch version of before Kafka 4"),
        (8, 1, "an OffsetCommit version of before Kafka 4"),
        (3, -1, "a version below zero"),
        (52, 0, "an API between Kafka's own nodes"),
        (4, 0, "an API that is no more"),
        (999, 0, "an API nobody knows"),
        (-1, 0, "a key below zero"),
    ] {
        let mut client = node.connect().await;
        client.write(&raw(key, version, &[0; 16])).await;
        client.expect_closed(why).await;
    }
}
