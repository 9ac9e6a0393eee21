//! Decodes a frame and calls the handler of its API. Has the table of all APIs that are served.
//!
//! ApiVersions advertises the APIs from the same table. A request in another version gets no reply, as
//! the client might not be able to decode it: the connection is closed, as in Kafka. ApiVersions itself
//! is answered in every version. A client that is too old sees only the end of its connection, so the
//! log and health name it.

use std::ops::RangeInclusive;
use std::sync::Arc;

use broker::limits::REQUEST_ARRAY_BYTES_MAX;
use bytes::Bytes;
use wire::messages::api_versions::ApiVersionsRequest;
use wire::{ApiKey, Message, Request};

use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::connection::ended::CloseCause;
use crate::handlers;
use crate::rights::Rights;
use crate::session::Session;
use crate::shared::Shared;
use crate::table::Row;

/// An API that is served.
#[derive(Clone, Debug)]
pub(crate) struct ServedApi {
    pub(crate) key: ApiKey,
    pub(crate) versions: RangeInclusive<i16>,
}

macro_rules! apis {
    ($($key:ident => $handler:ident($request:ident)),+ $(,)?) => {
        $(use wire::messages::$handler::$request;)+

        /// All APIs that are served.
        pub(crate) fn served() -> Vec<ServedApi> {
            vec![
                ServedApi { key: ApiKey::ApiVersions, versions: ApiVersionsRequest::VERSIONS },
                $(ServedApi { key: ApiKey::$key, versions: $request::VERSIONS },)+
            ]
        }

        fn route(
            shared: &Arc<Shared>,
            key: ApiKey,
            call: Call,
            body: Bytes,
        ) -> Result<Reply, String> {
            match key {
                $(ApiKey::$key => run::<$request>(shared, call, body, handlers::$handler::handle),)+
                other => handlers::unserved::refuse(other, &call, body),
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

/// Passes a frame to its handler. `Err` says why the connection has to end.
pub(crate) fn dispatch(
    shared: &Arc<Shared>,
    session: &mut Session,
    mut frame: Bytes,
) -> Result<Reply, CloseCause> {
    let header = wire::frame::decode_request_header(&mut frame)
        .map_err(|error| CloseCause::Malformed(error.to_string()))?;
    let mut call = Call {
        version: header.api_version,
        client_id: session.client_id(header.client_id),
        peer: session.address,
        rights: None,
        correlation_id: header.correlation_id,
        api: header.api_key,
        _stopwatch: monitor::requests::begin(header.api_key).map(Arc::new),
    };
    if header.api_key == ApiKey::ApiVersions {
        return Ok(Reply::Now(api_versions(shared, call, frame)));
    }

    let guard = shared.broker.guard();
    if !guard.is_open() || guard.has_quotas() {
        call.rights =
            Rights::of(&shared.broker, session, call.api, call.version, call.client_id.as_ref())
                .map_err(CloseCause::Malformed)?;
    }

    // Checked after the login, so that an unauthenticated client cannot add findings to the health report.
    if (0..*call.api.versions().start()).contains(&call.version) {
        return Err(refuse_outdated(&call));
    }
    if handlers::unserved::is_switched_off(&shared.broker, header.api_key) {
        return handlers::unserved::refuse(header.api_key, &call, frame)
            .map_err(CloseCause::Malformed);
    }
    route(shared, header.api_key, call, frame).map_err(CloseCause::Malformed)
}

/// Reports a client whose version of an API is too old, in the log and in health.
#[cold]
fn refuse_outdated(call: &Call) -> CloseCause {
    let what = format!(
        "it sent {:?} version {}, and the oldest served is {}",
        call.api,
        call.version,
        call.api.versions().start()
    );
    let client_id = call.client_id.as_deref().unwrap_or_default();
    broker::refusals::note_outdated(call.peer, client_id, &what);
    CloseCause::Outdated
}

/// Decodes a request, applies its row of the authorization table, and calls its handler.
fn run<R: Row>(
    shared: &Arc<Shared>,
    call: Call,
    body: Bytes,
    handle: fn(&Arc<Shared>, Call, R) -> Reply,
) -> Result<Reply, String> {
    let mut request = decode::<R>(&call, body)?;
    let Some(rights) = call.rights.clone() else { return Ok(handle(shared, call, request)) };

    match request.screen(&rights) {
        Ok(None) => {}
        Ok(Some(amend)) => {
            rights.amendment.get_or_init(|| {
                Box::new(move |rights, response| {
                    if let Some(response) = response.downcast_mut() {
                        amend(rights, response);
                    }
                })
            });
        }
        Err(refusal) => return Ok(Reply::Now(call.answer(&refusal))),
    }

    let reply = handle(shared, call, request);
    rights.stop_clock();
    Ok(reply)
}

/// Decodes the body of a request. `Err` says why the version is not served or the body is malformed.
pub(crate) fn decode<R: Request>(call: &Call, mut body: Bytes) -> Result<R, String> {
    if !R::VERSIONS.contains(&call.version) {
        return Err(format!("{} version {} is not served", R::NAME, call.version));
    }
    R::decode_within(&mut body, call.version, REQUEST_ARRAY_BYTES_MAX)
        .map_err(|error| error.to_string())
}

/// Answers ApiVersions in every version. For an unknown one, the reply has version 0, with an error and
/// the versions of ApiVersions that are served.
fn api_versions(shared: &Shared, mut call: Call, body: Bytes) -> Answer {
    let response = match decode::<ApiVersionsRequest>(&call, body) {
        Ok(request) => handlers::api_versions::respond(shared, call.version, &request),
        Err(_) if ApiVersionsRequest::VERSIONS.contains(&call.version) => {
            handlers::api_versions::malformed()
        }
        Err(_) => {
            call.version = 0;
            handlers::api_versions::unsupported()
        }
    };
    call.answer(&response)
}
