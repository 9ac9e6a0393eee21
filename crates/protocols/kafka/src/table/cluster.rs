//! The rows for the cluster, and for logins, users, ACLs, quotas and tokens.

use broker::access::Action::{Alter, AlterConfigs, CreateTokens, Describe, DescribeConfigs};
use broker::access::{Resource, ResourceKind};
use broker::questions;

use super::{add_error_entries, audited_by_operation, filter_response, reject_if_denied};
use crate::handlers::alter_user_scram_credentials::user_names;
use crate::handlers::create_delegation_token::token_owner;

rows! {
    EnvelopeRequest(request, authorizer) => check_request!(match &request.request_data {
        message if message.starts_with(broker::ADMIN_REQUEST_PREFIX) => Ok(()),
        message if questions::is_read_only_request(message) => authorizer.check_cluster(Describe),
        message if questions::is_operator_request(message) => authorizer.check_cluster(Alter),
        _ => authorizer.check_is_node(),
    });
    DescribeClusterRequest(_, _) => filter_response(Ok(None), |authorizer, response: &mut Self::Response| {
        authorizer.retain_authorized_operations(&mut response.cluster_authorized_operations, Resource::CLUSTER);
    });
    DescribeQuorumRequest(_, authorizer) => check_request!(authorizer.check_cluster(Describe));
    DescribeLogDirsRequest(_, authorizer) => check_request!(authorizer.check_cluster(Describe));
    ListPartitionReassignmentsRequest(_, authorizer) => check_request!(authorizer.check_cluster(Describe));
    ListConfigResourcesRequest(_, authorizer) => check_request!(authorizer.check_cluster(DescribeConfigs));
    AlterPartitionReassignmentsRequest(_, authorizer) => audited_by_operation(check_request!(authorizer.check_cluster(Alter)), authorizer);
    UnregisterBrokerRequest(_, authorizer) => audited_by_operation(check_request!(authorizer.check_cluster(Alter)), authorizer);
    UpdateFeaturesRequest(_, authorizer) => audited_by_operation(check_request!(authorizer.check_cluster(Alter)), authorizer);
    AlterReplicaLogDirsRequest(request, authorizer) => reject_if_denied(authorizer.check_cluster(Alter), |response: &mut Self::Response, code| {
        add_error_entries(
            &mut response.results,
            request.dirs.iter().flat_map(|dir| &dir.topics),
            code,
            error_entry!([topic_name = name], partitions => partitions.partition_index),
        );
    });
    ElectLeadersRequest(request, authorizer) => audited_by_operation(match authorizer.version {
        ..1 => check_all_items!(
            authorizer.check_cluster(Alter),
            request.topic_partitions.as_deref().unwrap_or_default() => replica_election_results,
            error_entry!([topic], partitions => partition_result.partition_id)
        ),
        1.. => check_request!(authorizer.check_cluster(Alter)),
    }, authorizer);

    SaslHandshakeRequest(_, _) => Ok(None);
    SaslAuthenticateRequest(_, _) => Ok(None);
    DescribeUserScramCredentialsRequest(_, authorizer) => check_request!(authorizer.check_cluster(Describe));
    AlterUserScramCredentialsRequest(request, authorizer) => audited_by_operation(check_all_items!(authorizer.check_cluster(Alter), user_names(request) => results, error_entry!(named user)), authorizer);
    DescribeAclsRequest(_, authorizer) => check_request!(authorizer.check_cluster(Describe));
    CreateAclsRequest(request, authorizer) => audited_by_operation(check_all_items!(authorizer.check_cluster(Alter), request.creations => results, error_entry!([])), authorizer);
    DeleteAclsRequest(request, authorizer) => audited_by_operation(check_all_items!(authorizer.check_cluster(Alter), request.filters => filter_results, error_entry!([])), authorizer);
    DescribeClientQuotasRequest(_, authorizer) => check_request!(authorizer.check_cluster(DescribeConfigs));
    AlterClientQuotasRequest(request, authorizer) => {
        let authorization = check_all_items!(authorizer.check_cluster(AlterConfigs), request.entries => entries, |requested, entry, code| {
            (entry.entity, entry.error_code) = (requested.entity.clone(), code);
        });
        audited_by_operation(authorization, authorizer)
    };
    CreateDelegationTokenRequest(request, authorizer) => check_request!(match token_owner(request, &authorizer.caller) {
        owner if owner == authorizer.caller.principal() => Ok(()),
        owner => authorizer.check(CreateTokens, Resource { kind: ResourceKind::User, name: &owner }),
    });
    // A token names who may use these three, and the broker checks that.
    RenewDelegationTokenRequest(_, _) => Ok(None);
    ExpireDelegationTokenRequest(_, _) => Ok(None);
    DescribeDelegationTokenRequest(_, _) => Ok(None);
}
