//! Every API in every version: as nobody, as a user that lacks one permission, and as one with just
//! enough.
//!
//! The requests are generated, and name `x` in every field. The permissions are written down here a
//! second time.

use std::collections::BTreeSet;

use wire::generate::{Dice, Generate};
use wire::messages::*;
use wire::{ApiKey, ErrorCode, Request};

use crate::node::{Client, Node};

/// Everything but two rights on the cluster that would stand in for one on a topic.
const EVERYTHING: [&str; 7] = [
    "all topic *",
    "all group *",
    "all cluster",
    "all transactional-id *",
    "all user *",
    "-create cluster",
    "-idempotent-write cluster",
];

/// Stands for the right that only nodes have.
const NODE: &str = "node";

struct Check {
    node: Node,
    admin: Client,
    app: Client,
    unchecked: BTreeSet<(i16, i16)>,
}

impl Check {
    async fn api<R: Request + Generate>(
        &mut self,
        versions: impl Fn(i16) -> bool,
        needs: &[&str],
        adjust: impl Fn(&mut R),
    ) {
        for version in R::VERSIONS.filter(|version| versions(*version)) {
            let what = format!("{} {version}", R::NAME);
            self.unchecked.remove(&(R::KEY.number(), version));
            let id = match self.node.broker.image().topic("x") {
                Some(topic) => topic.id.0,
                None => self.admin.create("x", 2).await,
            };
            let mut request = R::generate(
                &mut Dice::plain(id),
                R::version(version).expect("a version"),
            );
            adjust(&mut request);

            let mut nobody = self.node.connect().await;
            nobody.send(version, &request).await;
            nobody.expect_closed(&what).await;

            if needs == [NODE] {
                assert!(
                    is_refusal(&self.admin.call(version, &request).await),
                    "{what} from a super user"
                );
                continue;
            }
            for need in needs {
                self.node
                    .set_rules(&[&EVERYTHING[..], &[&format!("-{need}")]].concat())
                    .await;
                let before = self.node.broker.image().version();
                let response = self.app.call(version, &request).await;

                // Its first versions have no field for an error.
                let is_empty =
                    R::KEY == ApiKey::DescribeLogDirs && response == R::Response::default();
                assert!(
                    is_refusal(&response) || is_empty,
                    "{what} without '{need}': {response:?}"
                );
                assert_eq!(
                    self.node.broker.image().version(),
                    before,
                    "{what} without '{need}' changed something"
                );
            }
            self.node.set_rules(needs).await;
            let response = self.app.call(version, &request).await;
            assert!(
                !is_refusal(&response),
                "{what} with {needs:?}: {response:?}"
            );
        }
    }
}

/// Whether any error code in the response, at any depth, is one of authorization.
fn is_refusal(response: &impl std::fmt::Debug) -> bool {
    let text = format!("{response:?}");
    let mut codes = text
        .split("error_code: ")
        .filter_map(|rest| rest.split([',', ' ']).next()?.parse().ok());
    codes.any(|code| {
        ErrorCode::from_wire(code)
            .name()
            .ends_with("AUTHORIZATION_FAILED")
    })
}

/// `Request in versions = needs => adjustment;`
macro_rules! check {
    ($check:ident; $($request:ident $(in $versions:pat_param)? = $needs:expr $(=> $adjust:expr)?;)+) => {$(
        let adjust: &[fn(&mut $request)] = &[$($adjust)?];
        let versions = |_version| ![$(matches!(_version, $versions))?].contains(&false);
        Box::pin($check.api(versions, &$needs, |it| adjust.iter().for_each(|adjust| adjust(it)))).await;
    )+};
}

async fn topics(check: &mut Check) {
    check! { check;
        ProduceRequest = ["write topic x", "write transactional-id x"];
        FetchRequest = ["read topic x"] => |it| it.session_epoch = -1;
        ListOffsetsRequest = ["describe topic x"];
        OffsetForLeaderEpochRequest = ["describe topic x"];
        MetadataRequest = ["describe topic x"];
        DescribeTopicPartitionsRequest = ["describe topic x"];
        DescribeProducersRequest = ["read topic x"];
        DeleteRecordsRequest = ["delete topic x"];
        CreateTopicsRequest = ["create topic x"];
        CreatePartitionsRequest = ["alter topic x"];
        DescribeConfigsRequest = ["describe-configs topic x"] => |it| it.resources[0].resource_type = 2;
        DescribeConfigsRequest = ["describe-configs cluster"] => |it| it.resources[0].resource_type = 4;
        DescribeConfigsRequest = ["describe-configs group x"] => |it| it.resources[0].resource_type = 32;
        AlterConfigsRequest = ["alter-configs topic x"] => |it| it.resources[0].resource_type = 2;
        IncrementalAlterConfigsRequest = ["alter-configs cluster"] => |it| it.resources[0].resource_type = 4;
        IncrementalAlterConfigsRequest = ["alter-configs group x", "write topic x"] => |it| {
            it.resources[0].resource_type = 32;
            it.resources[0].configs[0].name = "errors.deadletterqueue.topic.name".into();
            // It sets the topic. Whoever removes that setting makes the broker write nothing.
            it.resources[0].configs[0].config_operation = 0;
        };
        DeleteTopicsRequest = ["delete topic x"] => |it| it.topics.iter_mut().for_each(|it| it.name = None);
    }
}

async fn groups(check: &mut Check) {
    check! { check;
        FindCoordinatorRequest = ["describe group x"] => |it| it.key_type = 0;
        FindCoordinatorRequest in 1.. = ["describe transactional-id x"];
        FindCoordinatorRequest in 6.. = [NODE] => |it| it.key_type = 2;
        JoinGroupRequest = ["read group x"];
        SyncGroupRequest = ["read group x"];
        HeartbeatRequest = ["read group x"];
        LeaveGroupRequest = ["read group x"];
        ConsumerGroupHeartbeatRequest = ["read group x", "describe topic x"];
        ShareGroupHeartbeatRequest = ["read group x", "describe topic x"];
        StreamsGroupHeartbeatRequest = ["read group x", "describe topic x"];
        StreamsGroupTopologyDescriptionUpdateRequest = ["read group x"];
        ListGroupsRequest = [];
        DescribeGroupsRequest = ["describe group x"];
        ConsumerGroupDescribeRequest = ["describe group x"];
        ShareGroupDescribeRequest = ["describe group x"];
        StreamsGroupDescribeRequest = ["describe group x"];
        DeleteGroupsRequest = ["delete group x"];
        OffsetCommitRequest = ["read group x", "read topic x"];
        OffsetFetchRequest = ["describe group x", "describe topic x"];
        OffsetDeleteRequest = ["delete group x", "read topic x"];
        ShareFetchRequest = ["read group x", "read topic x"] => |it| it.share_session_epoch = 0;
        ShareAcknowledgeRequest = ["read group x", "read topic x"];
        DescribeShareGroupOffsetsRequest = ["describe group x", "describe topic x"];
        AlterShareGroupOffsetsRequest = ["read group x", "read topic x"];
        DeleteShareGroupOffsetsRequest = ["delete group x", "read topic x"];
        InitializeShareGroupStateRequest = [NODE];
        ReadShareGroupStateRequest = [NODE];
        ReadShareGroupStateSummaryRequest = [NODE];
        WriteShareGroupStateRequest = [NODE];
        DeleteShareGroupStateRequest = [NODE];
    }
}

async fn transactions(check: &mut Check) {
    check! { check;
        InitProducerIdRequest = ["write transactional-id x"];
        InitProducerIdRequest = ["write topic *"] => |it| it.transactional_id = None;
        AddPartitionsToTxnRequest = ["write transactional-id x", "write topic x"];
        AddOffsetsToTxnRequest = ["write transactional-id x", "read group x"];
        TxnOffsetCommitRequest = ["write transactional-id x", "read group x", "read topic x"];
        EndTxnRequest = ["write transactional-id x"];
        WriteTxnMarkersRequest = ["alter cluster"];
        DescribeTransactionsRequest = ["describe transactional-id x"];
        ListTransactionsRequest = [];
    }
}

async fn cluster(check: &mut Check) {
    check! { check;
        EnvelopeRequest = [NODE];
        DescribeClusterRequest = [];
        DescribeQuorumRequest = ["describe cluster"];
        DescribeLogDirsRequest = ["describe cluster"];
        ListPartitionReassignmentsRequest = ["describe cluster"];
        ListConfigResourcesRequest = ["describe-configs cluster"];
        AlterPartitionReassignmentsRequest = ["alter cluster"];
        AlterReplicaLogDirsRequest = ["alter cluster"];
        ElectLeadersRequest = ["alter cluster"];
        UpdateFeaturesRequest = ["alter cluster"];
        UnregisterBrokerRequest = ["alter cluster"] => |it| it.broker_id = 7;
        DescribeUserScramCredentialsRequest = ["describe cluster"];
        AlterUserScramCredentialsRequest = ["alter cluster"];
        DescribeAclsRequest = ["describe cluster"];
        CreateAclsRequest = ["alter cluster"];
        DeleteAclsRequest = ["alter cluster"];
        DescribeClientQuotasRequest = ["describe-configs cluster"];
        AlterClientQuotasRequest = ["alter-configs cluster"];
        CreateDelegationTokenRequest in ..3 = [];
        CreateDelegationTokenRequest in 3.. = ["create-tokens user x:x"];
        RenewDelegationTokenRequest = [];
        ExpireDelegationTokenRequest = [];
        DescribeDelegationTokenRequest = [];
    }
}

#[tokio::test]
async fn every_version_of_every_api_needs_exactly_its_permissions() {
    let node = Node::secured(&[
        "transaction.state.log.num.partitions=1",
        "share.coordinator.state.topic.num.partitions=1",
    ])
    .await;
    let mut admin = node.connect_as("admin").await;
    let app = node.connect_as("app").await;
    admin.find_group("x").await;

    let before_login = [
        ApiKey::ApiVersions,
        ApiKey::SaslHandshake,
        ApiKey::SaslAuthenticate,
    ]
    .map(ApiKey::number);
    let advertised = admin.call(0, &ApiVersionsRequest::default()).await.api_keys;
    let all = advertised
        .iter()
        .flat_map(|api| (api.min_version..=api.max_version).map(|it| (api.api_key, it)));

    // Produce is advertised from version 0 and served from 3.
    let unchecked = all
        .filter(|it| !before_login.contains(&it.0) && *it >= (0, 3))
        .collect();
    let mut check = Check {
        node,
        admin,
        app,
        unchecked,
    };
    topics(&mut check).await;
    groups(&mut check).await;
    transactions(&mut check).await;
    cluster(&mut check).await;
    assert_eq!(
        check.unchecked,
        BTreeSet::new(),
        "these keys and versions have no check"
    );
}
