//! The rows for the cluster, and for logins, users, ACLs, quotas and tokens.

use broker::access::Action::{Alter, AlterConfigs, CreateTokens, Describe, DescribeConfigs};
use broker::access::{Resource, ResourceKind};
use broker::questions;

use super::{for_operation, refuse, showing, unless, unless_dry};
use crate::handlers::alter_user_scram_credentials::users;
use crate::handlers::create_delegation_token::owner;

rows! {
    EnvelopeRequest(it, may) => whole!(match &it.request_data {
        message if message.starts_with(broker::ADMINISTERED) => Ok(()),
        message if questions::changes_nothing(message) => may.cluster(Describe),
        message if questions::is_question(message) => may.cluster(Alter),
        _ => may.act_as_node(),
    });
    DescribeClusterRequest(_, _) => showing(Ok(None), |may, response: &mut Self::Response| {
        may.narrow(&mut response.cluster_authorized_operations, Resource::CLUSTER);
    });
    DescribeQuorumRequest(_, may) => whole!(may.cluster(Describe));
    DescribeLogDirsRequest(_, may) => whole!(may.cluster(Describe));
    ListPartitionReassignmentsRequest(_, may) => whole!(may.cluster(Describe));
    ListConfigResourcesRequest(_, may) => whole!(may.cluster(DescribeConfigs));
    AlterPartitionReassignmentsRequest(_, may) => for_operation(whole!(may.cluster(Alter)), may);
    UnregisterBrokerRequest(_, may) => for_operation(whole!(may.cluster(Alter)), may);
    UpdateFeaturesRequest(_, may) => for_operation(whole!(may.cluster(Alter)), may);
    AlterReplicaLogDirsRequest(it, may) => unless(may.cluster(Alter), |response: &mut Self::Response, code| {
        refuse(
            &mut response.results,
            it.dirs.iter().flat_map(|dir| &dir.topics),
            code,
            refusal!([topic_name = name], partitions => partitions.partition_index),
        );
    });
    ElectLeadersRequest(it, may) => for_operation(match may.version {
        ..1 => all!(
            may.cluster(Alter),
            it.topic_partitions.as_deref().unwrap_or_default() => replica_election_results,
            refusal!([topic], partitions => partition_result.partition_id)
        ),
        1.. => whole!(may.cluster(Alter)),
    }, may);

    SaslHandshakeRequest(_, _) => Ok(None);
    SaslAuthenticateRequest(_, _) => Ok(None);
    DescribeUserScramCredentialsRequest(_, may) => whole!(may.cluster(Describe));
    AlterUserScramCredentialsRequest(it, may) => all!(may.cluster(Alter), users(it) => results, refusal!(named user));
    DescribeAclsRequest(_, may) => whole!(may.cluster(Describe));
    CreateAclsRequest(it, may) => all!(may.cluster(Alter), it.creations => results, refusal!([]));
    DeleteAclsRequest(it, may) => all!(may.cluster(Alter), it.filters => filter_results, refusal!([]));
    DescribeClientQuotasRequest(_, may) => whole!(may.cluster(DescribeConfigs));
    AlterClientQuotasRequest(it, may) => {
        let verdict = all!(may.cluster(AlterConfigs), it.entries => entries, |asked, entry, code| {
            (entry.entity, entry.error_code) = (asked.entity.clone(), code);
        });
        unless_dry(verdict, it.validate_only, may)
    };
    CreateDelegationTokenRequest(it, may) => whole!(match owner(it, &may.caller) {
        owner if owner == may.caller.principal() => Ok(()),
        owner => may.on(CreateTokens, Resource { kind: ResourceKind::User, name: &owner }),
    });
    // A token names who may use these three, and the broker checks that.
    RenewDelegationTokenRequest(_, _) => Ok(None);
    ExpireDelegationTokenRequest(_, _) => Ok(None);
    DescribeDelegationTokenRequest(_, _) => Ok(None);
}
