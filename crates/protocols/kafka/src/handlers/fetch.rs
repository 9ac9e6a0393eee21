//! Fetch (1), versions 4 to 18: reads record batches, with incremental sessions and long polls.
//!
//! The response has batches up to the high watermark. A fetch that finds less than `min_bytes`
//! waits until its partitions have more, or until `max_wait_ms` is over. A batch that does not fit
//! into the response counts as found, up to the limits of the request. The first partition with
//! records returns at least one whole batch, whatever the limits are (KIP-74). If records have to
//! be read from disk, the connection waits for them and its worker does not.
//!
//! Followers do not fetch; see [`crate::follower_stream`]. A replica id in a request is ignored.
//!
//! A `read_committed` consumer gets the records before the first open transaction, and the list of
//! aborted transactions.
//!
//! A consumer that names its rack may read from a follower there ([`follower_reads`]).
//!
//! A consumer of records that are not in memory is paused as the I/O budget of their disk demands.
//! An export over loopback gets its pause as a throttle time.
//!
//! Gap: no diverging epochs for clients.

mod follower_reads;
mod read_attempt;
pub(crate) mod regions;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::limits::FETCH_WAIT_MAX;
use broker::read::{Isolation, STORED_ISOLATION_LEVEL, wait_for_records};
use broker::{Broker, DiskWait, Partition, TopicId, TopicRef};
use futures_util::future::select_all;
use wire::messages::fetch::{
    AbortedTransaction, FetchRequest, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use wire::{ErrorCode, Records};

use self::read_attempt::{FetchParams, PartitionFetch, ReadAttempt};
use self::regions::{copy_bytes_max, to_records_field};
use super::new_leaders::LeaderHints;
use crate::authorizer::RequestAuthorizer;
use crate::errors::HasErrorCode;
use crate::fetch_sessions::{FetchPlan, RequestedPartition, TOPIC_IDS_SINCE, TopicKey};
use crate::output::FileChunk;
use crate::reply::{EncodedResponse, Reply};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that names the leaders of partitions that have moved (KIP-951).
const LEADER_HINTS_SINCE: i16 = 16;

/// Some clients with older versions cannot skip markers: kafka-go, kafka-python 2.0 and rskafka.
const MARKERS_SKIPPED_SINCE: i16 = 11;

/// The client id of the command line. Of its commands, only `export` obeys a throttle time.
const CLI_CLIENT_ID: &str = "walser-cli";

/// The isolation level that hides open transactions.
const READ_COMMITTED: i8 = 1;

/// What a consumer with this isolation level sees.
pub(super) fn parse_isolation_level(level: i8) -> Isolation {
    if level == READ_COMMITTED {
        Isolation::Committed
    } else {
        Isolation::ClientUncommitted
    }
}

/// Records the first topics of a request in the activity of its connection, which operators see.
pub(super) fn record_topic_reads<'a>(broker: &Broker, topics: impl Iterator<Item = TopicRef<'a>>) {
    for topic in topics
        .take(broker::activity::USED_NAMES_MAX)
        .filter_map(|topic_ref| broker.topic(topic_ref).ok())
    {
        broker::activity::record_topic_read(&topic.name);
    }
}

/// Handles a consumer's Fetch. It responds at once if a first read without disk I/O finds enough
/// data, or if the client does not want to wait. Otherwise it parks the request until there is
/// enough or `max_wait_ms` has passed.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: FetchRequest,
) -> Reply {
    let broker = server.broker.clone();
    let now = broker.env().clock.monotonic();

    // The stored isolation level is Walser's extension for mirrors. It also returns hidden records,
    // of all producers, which consumers must not get yet. So it needs a cluster permission.
    if request.isolation_level == STORED_ISOLATION_LEVEL
        && let Some(authorizer) = &context.authorizer
        && let Err(error) = authorizer.check_cluster(Action::DescribeConfigs)
    {
        return reject_request(&context, error);
    }

    let params = fetch_params(&broker, context.version, &request);
    let max_wait = Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into());
    let authorizer = context
        .authorizer
        .as_deref()
        .filter(|authorizer| !authorizer.guard().is_auth_disabled());
    let owner = authorizer.map_or("", |authorizer| authorizer.caller.principal());
    let allows_follower_fetch =
        !request.rack_id.is_empty() && broker.config().balance.reads_from_followers;
    let rack = allows_follower_fetch.then(|| Box::from(&*request.rack_id));

    let mut plan = match server
        .fetch_sessions
        .plan_fetch(owner, context.version, request, now)
    {
        Ok(plan) => plan,
        Err(error) => return reject_request(&context, error),
    };
    plan.rack = rack;
    if let Some(authorizer) = authorizer {
        authorize_partitions(authorizer, &mut plan, params.isolation);
    }
    record_topic_reads(&broker, allowed_topics(&plan, params));

    let mut attempt = ReadAttempt::run(&broker, &plan, params, DiskWait::Never);
    let can_respond = attempt.is_satisfied(params) || max_wait.is_zero();
    if !attempt.needs_disk
        && can_respond
        && attempt.load_batches(copy_bytes_max(&broker), DiskWait::Never)
    {
        return Reply::Now(encode_fetch_response(
            server, &context, &plan, attempt, params,
        ));
    }

    let server = server.clone();
    Reply::later(async move {
        let delayed_fetch = DelayedFetch {
            broker,
            plan: Arc::new(plan),
            params,
        };
        match delayed_fetch
            .complete(attempt, max_wait.min(FETCH_WAIT_MAX))
            .await
        {
            Ok(attempt) if !attempt.is_satisfied(params) => {
                encode_fetch_response(&server, &context, &delayed_fetch.plan, attempt, params)
                    .close_if_isolated(&server.broker)
            }
            Ok(attempt) => {
                encode_fetch_response(&server, &context, &delayed_fetch.plan, attempt, params)
            }
            // The process is stopping, or a thread panicked.
            Err(_) => EncodedResponse::close_connection(),
        }
    })
}

/// Responds to the whole request with an error.
fn reject_request(context: &RequestContext, error: ErrorCode) -> Reply {
    let response = FetchResponse {
        error_code: error.number(),
        ..FetchResponse::default()
    };
    Reply::Now(context.encode_response(&response))
}

/// Collects the size limits, the isolation level and the version-dependent options of a Fetch
/// request. The broker's `fetch.max.bytes` caps the size.
fn fetch_params(broker: &Broker, version: i16, request: &FetchRequest) -> FetchParams {
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or_default();
    FetchParams {
        bytes_min: size(request.min_bytes),
        can_wait: request.max_wait_ms > 0,
        bytes_max: size(request.max_bytes).min(broker.config().fetch_max_bytes),
        isolation: match request.isolation_level {
            STORED_ISOLATION_LEVEL => Isolation::Stored,
            level => parse_isolation_level(level),
        },
        uses_topic_ids: version >= TOPIC_IDS_SINCE,
        // Clients of older versions mistake transaction markers for records.
        skips_markers: version >= MARKERS_SKIPPED_SINCE,
    }
}

/// Sets an authorization error on the partitions that the principal may not read. Consecutive
/// partitions of a topic are checked once.
///
/// On a dead-letter topic, the principal may be allowed to read only the records from some source
/// topics. Such a partition gets a filter.
fn authorize_partitions(
    authorizer: &RequestAuthorizer,
    plan: &mut FetchPlan,
    isolation: Isolation,
) {
    for partitions in plan.partitions.chunk_by_mut(|a, b| a.topic == b.topic) {
        let Some(first) = partitions.first() else {
            continue;
        };
        let TopicKey { name, id } = &first.topic;
        let allowed = match isolation {
            // This isolation level is for a mirror in another cluster, which needs every record. So
            // a filter is not enough.
            Isolation::Stored => authorizer
                .check_topic_or_id(Action::Read, name, *id)
                .map(|()| None),
            Isolation::Uncommitted | Isolation::ClientUncommitted | Isolation::Committed => {
                authorizer.check_read_filtered(name, *id)
            }
        };

        let error = allowed.as_ref().err().copied();
        let filter = allowed.ok().flatten().map(Arc::new);
        for partition in partitions {
            partition.authorization_error = error;
            partition.dead_letter_filter.clone_from(&filter);
        }
    }
}

/// The topics of the plan that the caller may read.
fn allowed_topics(plan: &FetchPlan, params: FetchParams) -> impl Iterator<Item = TopicRef<'_>> {
    plan.partitions
        .chunk_by(|a, b| a.topic == b.topic)
        .flat_map(<[_]>::first)
        .filter(|partition| partition.authorization_error.is_none())
        .map(move |partition| params.topic_ref(&partition.topic))
}

/// A fetch that has to wait for records or for the disk.
struct DelayedFetch {
    broker: Arc<Broker>,
    plan: Arc<FetchPlan>,
    params: FetchParams,
}

impl DelayedFetch {
    /// Completes a fetch whose first attempt needed the disk or found too little data: reads from
    /// disk, long-polls for up to `max_wait`, and loads the batches. Returns the attempt to respond
    /// with.
    async fn complete(
        &self,
        mut attempt: ReadAttempt,
        max_wait: Duration,
    ) -> io::Result<ReadAttempt> {
        if attempt.needs_disk {
            attempt = self.read_partitions().await?;
        }
        if !attempt.is_satisfied(self.params) && !max_wait.is_zero() {
            attempt = self.long_poll(attempt, max_wait).await?;
        }

        let copy_max = copy_bytes_max(&self.broker);
        if !attempt.load_batches(copy_max, DiskWait::Never) {
            // The batches have left the page cache since they were found, so read again on a thread
            // that may block.
            let broker = self.broker.clone();
            let plan = self.plan.clone();
            let params = self.params;
            let repeated = self.broker.cold_reads().run(move || {
                let mut attempt = ReadAttempt::run(&broker, &plan, params, DiskWait::Allowed);
                attempt.load_batches(copy_max, DiskWait::Allowed);
                attempt
            });
            attempt = repeated.await?;
        }

        // Reads from disk are throttled. Sleep only here, where the fetch holds none of the threads
        // for disk reads, which followers need too.
        if !attempt.throttle_time.is_zero() {
            env::clock::sleep(attempt.throttle_time).await;
        }
        Ok(attempt)
    }

    /// Reads all partitions of the fetch on this thread. If that would block on the disk, repeats
    /// the read on the thread pool for cold reads.
    async fn read_partitions(&self) -> io::Result<ReadAttempt> {
        let params = self.params;
        let attempt = ReadAttempt::run(&self.broker, &self.plan, params, DiskWait::Never);
        if !attempt.needs_disk {
            return Ok(attempt);
        }

        let broker = self.broker.clone();
        let plan = self.plan.clone();
        let read_from_disk = move || ReadAttempt::run(&broker, &plan, params, DiskWait::Allowed);
        self.broker.cold_reads().run(read_from_disk).await
    }

    /// Waits until the fetch has enough data to respond, or `max_wait` is over. `first` is the read
    /// attempt that found too little. It reads again whenever a high watermark advances or a
    /// download from tiered storage ends, and returns the last attempt.
    async fn long_poll(&self, first: ReadAttempt, max_wait: Duration) -> io::Result<ReadAttempt> {
        let mut watermarks = first.watermarks();
        let mut downloads = first.downloads();
        let unknown_partitions_before = first.unknown_partitions;
        drop(first);

        let until_enough = async {
            loop {
                if downloads.is_empty() {
                    wait_for_records(&watermarks).await;
                } else {
                    tokio::select! {
                        () = wait_for_records(&watermarks) => {}
                        _ = select_all(downloads.drain(..).map(|download| Box::pin(download.wait()))) => {}
                    }
                }

                let attempt = self.read_partitions().await?;
                // If more partitions are unknown than before, one was deleted meanwhile. Report
                // that at once.
                if attempt.is_satisfied(self.params)
                    || attempt.unknown_partitions > unknown_partitions_before
                {
                    return Ok(attempt);
                }

                watermarks = attempt.watermarks();
                downloads = attempt.downloads();
            }
        };

        match env::clock::timeout(max_wait, until_enough).await {
            Some(attempt) => attempt,
            None => self.read_partitions().await,
        }
    }
}

/// Encodes the Fetch response from the batches that `attempt` has loaded. An incremental response
/// leaves out unchanged partitions, and a partition that has moved names its new leader (KIP-951).
fn encode_fetch_response(
    server: &ServerState,
    context: &RequestContext,
    plan: &FetchPlan,
    attempt: ReadAttempt,
    params: FetchParams,
) -> EncodedResponse {
    // `walser export` on this machine may write to the disks of the logs, so throttle it in favour
    // of producers.
    let throttle_time =
        if is_local_export(context) && server.broker.config().log_background_percent_min < 100 {
            attempt.export_throttle_time(server.broker.env().clock.monotonic())
        } else {
            Duration::ZERO
        };

    let mut file_chunks = Vec::new();
    let mut new_leaders = None;
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    for (requested, partition_fetch) in plan.partitions.iter().zip(attempt.partitions) {
        let mut data = partition_response(requested, partition_fetch, params, &mut file_chunks);
        if data.error_code != 0 && context.version >= LEADER_HINTS_SINCE {
            let leaders = new_leaders.get_or_insert_with(|| LeaderHints::new(server));
            let topic = TopicRef::Id(TopicId(requested.topic.id));
            if let Some(leader) = leaders.hint_for(topic, requested.partition, data.error_code) {
                data.current_leader = LeaderIdAndEpoch {
                    leader_id: leader.id,
                    leader_epoch: leader.epoch,
                };
            }
        }

        let is_included = plan.record_response(&requested.topic, &data);
        if is_included {
            add_partition(&mut responses, &requested.topic, data);
        }
    }

    let nodes = new_leaders
        .map(LeaderHints::into_endpoints)
        .unwrap_or_default()
        .into_iter();
    let response = FetchResponse {
        throttle_time_ms: throttle_time.as_millis().try_into().unwrap_or(i32::MAX),
        session_id: plan.session_id,
        responses,
        node_endpoints: nodes
            .map(|node| NodeEndpoint {
                node_id: node.id,
                host: node.host,
                port: node.port,
                rack: node.rack,
            })
            .collect(),
        ..FetchResponse::default()
    };
    context.encode_response_with_files(&response, &file_chunks)
}

/// Appends a partition to its topic's entry in a Fetch response, and adds that entry if it is
/// missing.
fn add_partition(
    responses: &mut Vec<FetchableTopicResponse>,
    topic: &TopicKey,
    data: PartitionData,
) {
    let is_same_topic = |response: &FetchableTopicResponse| {
        response.topic == topic.name && response.topic_id == topic.id
    };

    // A fetch session rotates its partitions, so a response can start in the middle of a topic,
    // whose other partitions then come last. They join the first entry, because some clients expect
    // each topic once.
    let existing = if responses.last().is_some_and(is_same_topic) {
        responses.last_mut()
    } else {
        responses.first_mut().filter(|first| is_same_topic(first))
    };

    match existing {
        Some(response) => response.partitions.push(data),
        None => responses.push(FetchableTopicResponse {
            topic: topic.name.clone(),
            topic_id: topic.id,
            partitions: vec![data],
        }),
    }
}

/// Whether the client may be `walser export` on this machine, where its files may share a disk with
/// the logs.
fn is_local_export(context: &RequestContext) -> bool {
    context.client_id.as_deref() == Some(CLI_CLIENT_ID) && context.peer_address.ip().is_loopback()
}

/// Builds the Fetch response for one partition. Records that are sent straight from segment files
/// are appended to `file_chunks`.
fn partition_response(
    requested: &RequestedPartition,
    result: PartitionFetch,
    params: FetchParams,
    file_chunks: &mut Vec<FileChunk>,
) -> PartitionData {
    let fetched = match result.fetched {
        Ok(fetched) => fetched,
        Err(error) => {
            return partition_error_response(requested, result.log.as_deref(), error.error_code());
        }
    };
    let Some(records) = to_records_field(result.chunks, file_chunks) else {
        return partition_error_response(
            requested,
            result.log.as_deref(),
            ErrorCode::KafkaStorageError,
        );
    };

    if let Some(log) = result.log {
        log.count_consumed(records.len());
    }

    PartitionData {
        partition_index: requested.partition,
        high_watermark: fetched.high_watermark.0,
        last_stable_offset: fetched.last_stable.0,
        log_start_offset: fetched.log_start.0,
        aborted_transactions: (params.isolation == Isolation::Committed).then(|| {
            let aborted = fetched.aborted.iter().map(|aborted| AbortedTransaction {
                producer_id: aborted.producer_id.0,
                first_offset: aborted.first_offset.0,
            });
            aborted.collect()
        }),
        preferred_read_replica: result.preferred_replica.map_or(-1, |node| node.0),
        records: Some(records),
        ..PartitionData::default()
    }
}

/// The response for a partition with an error. It has the high watermark and the log start offset
/// if the log was found.
fn partition_error_response(
    requested: &RequestedPartition,
    log: Option<&Partition>,
    error: ErrorCode,
) -> PartitionData {
    PartitionData {
        partition_index: requested.partition,
        error_code: error.number(),
        high_watermark: log.map_or(-1, |log| log.high_watermark().0),
        last_stable_offset: -1,
        log_start_offset: log.map_or(-1, |log| log.log_start().0),
        records: Some(Records::empty()),
        ..PartitionData::default()
    }
}
