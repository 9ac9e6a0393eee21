//! Decodes a frame and calls the handler of its API. Has the table of all APIs that are served.
//!
//! ApiVersions advertises the APIs from the same table. A request in another version gets no reply,
//! as the client might not be able to decode it: the connection is closed, as in Kafka. ApiVersions
//! itself is answered in every version. A client that is too old sees only the end of its
//! connection, so the log and health name it.

use std::sync::Arc;

use bytes::Bytes;
use wire::messages::api_versions::ApiVersionsRequest;
use wire::{ApiKey, Message};

use crate::authorizer::RequestAuthorizer;
use crate::connection::close_cause::CloseCause;
use crate::handlers;
use crate::handlers::api_versions::ServedApi;
use crate::reply::{EncodedResponse, Reply};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;
use crate::session::Session;
use crate::table::Authorize;

macro_rules! apis {
    ($($key:ident => $handler:ident($request:ident)),+ $(,)?) => {
        $(use wire::messages::$handler::$request;)+

        /// All APIs that are served.
        fn served() -> Vec<ServedApi> {
            vec![
                ServedApi { key: ApiKey::ApiVersions, versions: ApiVersionsRequest::VERSIONS },
                $(ServedApi { key: ApiKey::$key, versions: $request::VERSIONS },)+
            ]
        }

        fn route(
            server: &Arc<ServerState>,
            key: ApiKey,
            context: RequestContext,
            body: Bytes,
        ) -> Result<Reply, String> {
            match key {
                $(ApiKey::$key => authorize_and_handle::<$request>(server, context, body, handlers::$handler::handle),)+
                other => handlers::unserved::reject_unsupported(other, &context, body),
            }
        }
    };
}

apis! {
    Produce => produce(ProduceRequest),
    Fetch => fetch(FetchRequest),
    ListOffsets => list_offsets(ListOffsetsRequest),
    Metadata => metadata(MetadataRequest),
    OffsetCommit => offset_commit(OffsetCommitRequest),
    OffsetFetch => offset_fetch(OffsetFetchRequest),
    FindCoordinator => find_coordinator(FindCoordinatorRequest),
    JoinGroup => join_group(JoinGroupRequest),
    Heartbeat => heartbeat(HeartbeatRequest),
    LeaveGroup => leave_group(LeaveGroupRequest),
    SyncGroup => sync_group(SyncGroupRequest),
    DescribeGroups => describe_groups(DescribeGroupsRequest),
    ListGroups => list_groups(ListGroupsRequest),
    ConsumerGroupHeartbeat => consumer_group_heartbeat(ConsumerGroupHeartbeatRequest),
    ConsumerGroupDescribe => consumer_group_describe(ConsumerGroupDescribeRequest),
    ShareGroupHeartbeat => share_group_heartbeat(ShareGroupHeartbeatRequest),
    ShareGroupDescribe => share_group_describe(ShareGroupDescribeRequest),
    StreamsGroupHeartbeat => streams_group_heartbeat(StreamsGroupHeartbeatRequest),
    StreamsGroupDescribe => streams_group_describe(StreamsGroupDescribeRequest),
    StreamsGroupTopologyDescriptionUpdate =>
        streams_group_topology_description_update(StreamsGroupTopologyDescriptionUpdateRequest),
    CreateTopics => create_topics(CreateTopicsRequest),
    DeleteTopics => delete_topics(DeleteTopicsRequest),
    DeleteRecords => delete_records(DeleteRecordsRequest),
    InitProducerId => init_producer_id(InitProducerIdRequest),
    AddPartitionsToTxn => add_partitions_to_txn(AddPartitionsToTxnRequest),
    AddOffsetsToTxn => add_offsets_to_txn(AddOffsetsToTxnRequest),
    EndTxn => end_txn(EndTxnRequest),
    WriteTxnMarkers => write_txn_markers(WriteTxnMarkersRequest),
    TxnOffsetCommit => txn_offset_commit(TxnOffsetCommitRequest),
    DescribeTransactions => describe_transactions(DescribeTransactionsRequest),
    ListTransactions => list_transactions(ListTransactionsRequest),
    OffsetForLeaderEpoch => offset_for_leader_epoch(OffsetForLeaderEpochRequest),
    ShareFetch => share_fetch(ShareFetchRequest),
    ShareAcknowledge => share_acknowledge(ShareAcknowledgeRequest),
    InitializeShareGroupState => initialize_share_group_state(InitializeShareGroupStateRequest),
    ReadShareGroupState => read_share_group_state(ReadShareGroupStateRequest),
    WriteShareGroupState => write_share_group_state(WriteShareGroupStateRequest),
    DeleteShareGroupState => delete_share_group_state(DeleteShareGroupStateRequest),
    ReadShareGroupStateSummary => read_share_group_state_summary(ReadShareGroupStateSummaryRequest),
    DescribeShareGroupOffsets => describe_share_group_offsets(DescribeShareGroupOffsetsRequest),
    AlterShareGroupOffsets => alter_share_group_offsets(AlterShareGroupOffsetsRequest),
    DeleteShareGroupOffsets => delete_share_group_offsets(DeleteShareGroupOffsetsRequest),
    SaslHandshake => sasl_handshake(SaslHandshakeRequest),
    SaslAuthenticate => sasl_authenticate(SaslAuthenticateRequest),
    DescribeUserScramCredentials => describe_user_scram_credentials(DescribeUserScramCredentialsRequest),
    AlterUserScramCredentials => alter_user_scram_credentials(AlterUserScramCredentialsRequest),
    DescribeClientQuotas => describe_client_quotas(DescribeClientQuotasRequest),
    AlterClientQuotas => alter_client_quotas(AlterClientQuotasRequest),
    CreateDelegationToken => create_delegation_token(CreateDelegationTokenRequest),
    RenewDelegationToken => renew_delegation_token(RenewDelegationTokenRequest),
    ExpireDelegationToken => expire_delegation_token(ExpireDelegationTokenRequest),
    DescribeDelegationToken => describe_delegation_token(DescribeDelegationTokenRequest),
    DescribeAcls => describe_acls(DescribeAclsRequest),
    CreateAcls => create_acls(CreateAclsRequest),
    DeleteAcls => delete_acls(DeleteAclsRequest),
    DescribeConfigs => describe_configs(DescribeConfigsRequest),
    AlterConfigs => alter_configs(AlterConfigsRequest),
    DescribeLogDirs => describe_log_dirs(DescribeLogDirsRequest),
    CreatePartitions => create_partitions(CreatePartitionsRequest),
    DeleteGroups => delete_groups(DeleteGroupsRequest),
    IncrementalAlterConfigs => incremental_alter_configs(IncrementalAlterConfigsRequest),
    OffsetDelete => offset_delete(OffsetDeleteRequest),
    DescribeCluster => describe_cluster(DescribeClusterRequest),
    DescribeQuorum => describe_quorum(DescribeQuorumRequest),
    ElectLeaders => elect_leaders(ElectLeadersRequest),
    UpdateFeatures => update_features(UpdateFeaturesRequest),
    ListConfigResources => list_config_resources(ListConfigResourcesRequest),
    AlterPartitionReassignments => alter_partition_reassignments(AlterPartitionReassignmentsRequest),
    ListPartitionReassignments => list_partition_reassignments(ListPartitionReassignmentsRequest),
    AlterReplicaLogDirs => alter_replica_log_dirs(AlterReplicaLogDirsRequest),
    Envelope => envelope(EnvelopeRequest),
    UnregisterBroker => unregister_broker(UnregisterBrokerRequest),
    DescribeProducers => describe_producers(DescribeProducersRequest),
    DescribeTopicPartitions => describe_topic_partitions(DescribeTopicPartitionsRequest),
}

/// Parses a request's header, checks its authentication and version, and passes it to the handler
/// of its API. `Err` says why the connection has to close.
pub(crate) fn dispatch(
    server: &Arc<ServerState>,
    session: &mut Session,
    mut frame: Bytes,
) -> Result<Reply, CloseCause> {
    let header = wire::frame::decode_request_header(&mut frame)
        .map_err(|error| CloseCause::Malformed(error.to_string()))?;
    let mut context = RequestContext {
        version: header.api_version,
        client_id: session.intern_client_id(header.client_id),
        peer_address: session.address,
        authorizer: None,
        correlation_id: header.correlation_id,
        api_key: header.api_key,
        _stopwatch: monitor::requests::count_request(header.api_key).map(Arc::new),
    };
    // A client may send ApiVersions before it authenticates, and in versions that the broker does
    // not know.
    if header.api_key == ApiKey::ApiVersions {
        return Ok(Reply::Now(handle_api_versions(server, context, frame)));
    }

    let guard = server.broker.guard();
    // A broker without authentication and quotas needs no authorizer.
    if !guard.is_auth_disabled() || guard.has_quotas() {
        context.authorizer = RequestAuthorizer::for_request(
            &server.broker,
            session,
            context.api_key,
            context.version,
            context.client_id.as_ref(),
        )
        .map_err(CloseCause::Malformed)?;
    }

    // Reject a version below the oldest one that is served. This comes after authentication, so
    // that an unauthenticated client cannot add findings to the health report.
    if (0..*context.api_key.versions().start()).contains(&context.version) {
        return Err(reject_outdated_version(&context));
    }
    if handlers::unserved::is_feature_disabled(&server.broker, header.api_key) {
        return handlers::unserved::reject_unsupported(header.api_key, &context, frame)
            .map_err(CloseCause::Malformed);
    }
    route(server, header.api_key, context, frame).map_err(CloseCause::Malformed)
}

/// Reports a client whose version of an API is too old, in the log and in the cluster's health
/// report. Returns the cause to close its connection with.
#[cold]
fn reject_outdated_version(context: &RequestContext) -> CloseCause {
    let reason = format!(
        "it sent {:?} version {}, and the oldest served is {}",
        context.api_key,
        context.version,
        context.api_key.versions().start()
    );
    let client_id = context.client_id.as_deref().unwrap_or_default();
    broker::refusals::record_outdated_client(context.peer_address, client_id, &reason);
    CloseCause::OutdatedVersion
}

/// Decodes a request, authorizes it, and calls its handler with the parts that are allowed. `Err`
/// says why the request cannot be decoded.
fn authorize_and_handle<R: Authorize>(
    server: &Arc<ServerState>,
    context: RequestContext,
    body: Bytes,
    handle: fn(&Arc<ServerState>, RequestContext, R) -> Reply,
) -> Result<Reply, String> {
    let mut request = context.decode_request::<R>(body)?;
    let Some(authorizer) = context.authorizer.clone() else {
        return Ok(handle(server, context, request));
    };

    match request.authorize(&authorizer) {
        Ok(None) => {}
        Ok(Some(amend)) => {
            // The authorizer applies this when the response is encoded, for example to add errors
            // for denied topics.
            authorizer.response_amendment.get_or_init(|| {
                Box::new(move |authorizer, response| {
                    if let Some(response) = response.downcast_mut() {
                        amend(authorizer, response);
                    }
                })
            });
        }
        Err(denied_response) => return Ok(Reply::Now(context.encode_response(&denied_response))),
    }

    let reply = handle(server, context, request);
    authorizer.charge_request_time();
    Ok(reply)
}

/// Handles ApiVersions in every version. For an unknown one, the response has version 0, with an
/// error and the supported versions of ApiVersions.
fn handle_api_versions(
    server: &ServerState,
    mut context: RequestContext,
    body: Bytes,
) -> EncodedResponse {
    let response = match context.decode_request::<ApiVersionsRequest>(body) {
        Ok(request) => {
            handlers::api_versions::build_response(server, context.version, &request, &served())
        }
        Err(_) if ApiVersionsRequest::VERSIONS.contains(&context.version) => {
            handlers::api_versions::invalid_request_response()
        }
        Err(_) => {
            context.version = 0;
            handlers::api_versions::unsupported_version_response(&served())
        }
    };
    context.encode_response(&response)
}
