//! Fetch (1), versions 4 to 18: reads record batches, with incremental sessions and long polls.
//!
//! The response has batches up to the high watermark. A fetch that finds less than
//! `min_bytes` waits until its partitions have more, or until `max_wait_ms` is over. A batch that does not
//! fit into the response counts as found, up to the limits of the request. The first partition with
//! records returns at least one whole batch, whatever the limits are (KIP-74). If records have to be read
//! from disk, the connection waits for them and its worker does not.
//!
//! Followers do not fetch; see [`crate::follower_stream`]. A replica id in a request is ignored.
//!
//! A `read_committed` consumer gets the records before the first open transaction, and the list of aborted transactions.
//!
//! A consumer that names its rack may read from a follower there ([`nearby`]).
//!
//! A consumer of records that are not in memory is paused as the I/O budget of their disk demands. An export over loopback gets
//! its pause as a throttle time.
//!
//! Gap: no diverging epochs for clients.

mod nearby;
mod pass;
pub(crate) mod regions;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use broker::access::Action;
use broker::limits::FETCH_WAIT_MAX;
use broker::read::{Isolation, STORED_LEVEL, wait_for_more};
use broker::{Broker, Partition, TopicId, TopicRef, Wait};
use futures_util::future::select_all;
use wire::messages::fetch::{
    AbortedTransaction, FetchRequest, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch,
    NodeEndpoint, PartitionData,
};
use wire::{ErrorCode, Records};

use self::pass::{Limits, PartitionFetch, Pass};
use self::regions::{copy_max, records};
use super::new_leaders::NewLeaders;
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::fetch_sessions::{IDS_SINCE, Plan, RequestedPartition, TopicKey};
use crate::output::FilePiece;
use crate::rights::Rights;
use crate::shared::Shared;

/// The first version that names the leaders of partitions that have moved (KIP-951).
const LEADERS_SINCE: i16 = 16;

/// Some clients with older versions cannot skip markers: kafka-go, kafka-python 2.0 and rskafka.
const MARKERS_SKIPPED_SINCE: i16 = 11;

/// The client id of the command line. Of its commands, only `export` obeys a throttle time.
const CLI_CLIENT_ID: &str = "walser-cli";

/// The isolation level that hides open transactions.
const READ_COMMITTED: i8 = 1;

/// What a consumer with this isolation level sees.
pub(super) fn isolation(level: i8) -> Isolation {
    if level == READ_COMMITTED { Isolation::Committed } else { Isolation::ClientUncommitted }
}

/// Notes the first topics of a request in the activity of its connection, which operators see.
pub(super) fn note_reads<'a>(broker: &Broker, topics: impl Iterator<Item = TopicRef<'a>>) {
    for topic in topics.take(broker::activity::READS_MAX).filter_map(|it| broker.topic(it).ok()) {
        broker::activity::note_topic(&topic.name);
    }
}

/// Serves the fetch of a consumer. It answers at once if a first pass without the disk finds enough or
/// the client does not wait, and otherwise reads until there is enough or the wait ends.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: FetchRequest) -> Reply {
    let broker = shared.broker.clone();
    let now = broker.env().clock.monotonic();

    // The stored level also returns hidden records, of all producers, which consumers must not get yet. So it needs a cluster
    // permission.
    if request.isolation_level == STORED_LEVEL
        && let Some(rights) = &call.rights
        && let Err(error) = rights.cluster(Action::DescribeConfigs)
    {
        return refuse_request(&call, error);
    }

    let limits = limits_of(&broker, call.version, &request);
    let wait = Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into());
    let rights = call.rights.as_deref().filter(|rights| !rights.guard().is_open());
    let owner = rights.map_or("", |rights| rights.caller.principal());
    let may_read_nearby =
        !request.rack_id.is_empty() && broker.config().balance.reads_from_followers;
    let rack = may_read_nearby.then(|| Box::from(&*request.rack_id));

    let mut plan = match shared.fetch_sessions.begin(owner, call.version, request, now) {
        Ok(plan) => plan,
        Err(error) => return refuse_request(&call, error),
    };
    plan.rack = rack;
    if let Some(rights) = rights {
        authorize(rights, &mut plan, limits.isolation);
    }
    note_reads(&broker, allowed_topics(&plan, limits));

    let mut pass = Pass::run(&broker, &plan, limits, Wait::Never);
    let enough = pass.suffices(limits) || wait.is_zero();
    if !pass.needs_disk && enough && pass.load(copy_max(&broker), Wait::Never) {
        return Reply::Now(answer(shared, &call, &plan, pass, limits));
    }

    let shared = shared.clone();
    Reply::later(async move {
        let reader = Reader { broker, plan: Arc::new(plan), limits };
        match reader.read(pass, wait.min(FETCH_WAIT_MAX)).await {
            Ok(pass) if !pass.suffices(limits) => {
                answer(&shared, &call, &reader.plan, pass, limits).last_if_isolated(&shared.broker)
            }
            Ok(pass) => answer(&shared, &call, &reader.plan, pass, limits),
            // The process is stopping, or a thread panicked.
            Err(_) => Answer::broken(),
        }
    })
}

/// Answers the whole request with an error.
fn refuse_request(call: &Call, error: ErrorCode) -> Reply {
    let response = FetchResponse { error_code: error.number(), ..FetchResponse::default() };
    Reply::Now(call.answer(&response))
}

/// The sizes, the isolation level and the version's options that apply to a fetch. The broker's setting caps the size.
fn limits_of(broker: &Broker, version: i16, request: &FetchRequest) -> Limits {
    let size = |bytes: i32| usize::try_from(bytes).unwrap_or_default();
    Limits {
        bytes_min: size(request.min_bytes),
        may_wait: request.max_wait_ms > 0,
        bytes_max: size(request.max_bytes).min(broker.config().fetch_max_bytes),
        isolation: match request.isolation_level {
            STORED_LEVEL => Isolation::Stored,
            level => isolation(level),
        },
        by_id: version >= IDS_SINCE,
        skips_markers: version >= MARKERS_SKIPPED_SINCE,
    }
}

/// Marks the partitions that the caller may not read. Checks consecutive partitions of a topic once.
fn authorize(rights: &Rights, plan: &mut Plan, isolation: Isolation) {
    for partitions in plan.requested.chunk_by_mut(|a, b| a.topic == b.topic) {
        let Some(first) = partitions.first() else { continue };
        let TopicKey { name, id } = &first.topic;
        let allowed = match isolation {
            // A mirror needs every record.
            Isolation::Stored => rights.topic_or_id(Action::Read, name, *id).map(|()| None),
            Isolation::Uncommitted | Isolation::ClientUncommitted | Isolation::Committed => {
                rights.read_filtered(name, *id)
            }
        };

        let denied = allowed.as_ref().err().copied();
        let filter = allowed.ok().flatten().map(Arc::new);
        for partition in partitions {
            partition.denied = denied;
            partition.filter.clone_from(&filter);
        }
    }
}

/// The topics of the plan that the caller may read.
fn allowed_topics(plan: &Plan, limits: Limits) -> impl Iterator<Item = TopicRef<'_>> {
    plan.requested
        .chunk_by(|a, b| a.topic == b.topic)
        .flat_map(<[_]>::first)
        .filter(|partition| partition.denied.is_none())
        .map(move |partition| limits.topic_ref(&partition.topic))
}

/// A fetch that has to wait for records or for the disk.
struct Reader {
    broker: Arc<Broker>,
    plan: Arc<Plan>,
    limits: Limits,
}

impl Reader {
    /// Continues after the first pass. Returns the pass to answer with, loaded.
    async fn read(&self, mut pass: Pass, wait: Duration) -> io::Result<Pass> {
        if pass.needs_disk {
            pass = self.pass().await?;
        }
        if !pass.suffices(self.limits) && !wait.is_zero() {
            pass = self.long_poll(pass, wait).await?;
        }

        let copy_max = copy_max(&self.broker);
        if !pass.load(copy_max, Wait::Never) {
            let broker = self.broker.clone();
            let plan = self.plan.clone();
            let limits = self.limits;
            let repeated = self.broker.cold_reads().run(move || {
                let mut pass = Pass::run(&broker, &plan, limits, Wait::ForDisk);
                pass.load(copy_max, Wait::ForDisk);
                pass
            });
            pass = repeated.await?;
        }

        // The pause holds no slot in the queue of cold reads, so followers never wait for it.
        if !pass.pause.is_zero() {
            env::clock::sleep(pass.pause).await;
        }
        Ok(pass)
    }

    /// Runs a pass on this thread, and repeats it on a thread for cold reads if it needs the disk.
    async fn pass(&self) -> io::Result<Pass> {
        let limits = self.limits;
        let pass = Pass::run(&self.broker, &self.plan, limits, Wait::Never);
        if !pass.needs_disk {
            return Ok(pass);
        }

        let broker = self.broker.clone();
        let plan = self.plan.clone();
        let run = move || Pass::run(&broker, &plan, limits, Wait::ForDisk);
        self.broker.cold_reads().run(run).await
    }

    /// Waits until the fetch has enough records to answer, or `wait` is over. A *pass* looks once for records in all partitions of the
    /// fetch, and `first` is the one that found too few. Another pass runs whenever a partition gets more records, or a download of
    /// its records from tiered storage ends. Returns the last pass.
    async fn long_poll(&self, first: Pass, wait: Duration) -> io::Result<Pass> {
        let mut watermarks = first.watermarks();
        let mut downloads = first.downloads();
        let unknown_partitions_before = first.unknown;
        drop(first);

        let enough = async {
            loop {
                if downloads.is_empty() {
                    wait_for_more(&watermarks).await;
                } else {
                    tokio::select! {
                        () = wait_for_more(&watermarks) => {}
                        _ = select_all(downloads.drain(..).map(|download| Box::pin(download.ended()))) => {}
                    }
                }

                let pass = self.pass().await?;
                // If more partitions are unknown than before, one was deleted meanwhile. Report that at once.
                if pass.suffices(self.limits) || pass.unknown > unknown_partitions_before {
                    return Ok(pass);
                }

                watermarks = pass.watermarks();
                downloads = pass.downloads();
            }
        };

        match env::clock::timeout(wait, enough).await {
            Some(pass) => pass,
            None => self.pass().await,
        }
    }
}

/// Encodes the response from what the pass has loaded. An incremental response leaves out partitions without news.
fn answer(shared: &Shared, call: &Call, plan: &Plan, pass: Pass, limits: Limits) -> Answer {
    let pause = if is_local_export(call) && shared.broker.config().log_background_percent_min < 100
    {
        pass.pause_of_copy(shared.broker.env().clock.monotonic())
    } else {
        Duration::ZERO
    };

    let mut files = Vec::new();
    let mut new_leaders = None;
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    for (requested, found) in plan.requested.iter().zip(pass.found) {
        let mut data = partition_data(requested, found, limits, &mut files);
        if data.error_code != 0 && call.version >= LEADERS_SINCE {
            let leaders = new_leaders.get_or_insert_with(|| NewLeaders::new(shared));
            let topic = TopicRef::Id(TopicId(requested.topic.id));
            if let Some(leader) = leaders.of(topic, requested.partition, data.error_code) {
                data.current_leader =
                    LeaderIdAndEpoch { leader_id: leader.id, leader_epoch: leader.epoch };
            }
        }

        let is_included = plan.record(&requested.topic, &data);
        if is_included {
            add_partition(&mut responses, &requested.topic, data);
        }
    }

    let nodes = new_leaders.map(NewLeaders::into_nodes).unwrap_or_default().into_iter();
    let response = FetchResponse {
        throttle_time_ms: pause.as_millis().try_into().unwrap_or(i32::MAX),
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
    call.answer_with(&response, &files)
}

/// Adds a partition to the response of its topic, or begins a response for the topic.
fn add_partition(
    responses: &mut Vec<FetchableTopicResponse>,
    topic: &TopicKey,
    data: PartitionData,
) {
    let is_of_topic = |response: &FetchableTopicResponse| {
        response.topic == topic.name && response.topic_id == topic.id
    };

    // If the order starts in the middle of a topic, its other partitions come last. Some clients
    // expect each topic once.
    let existing = if responses.last().is_some_and(is_of_topic) {
        responses.last_mut()
    } else {
        responses.first_mut().filter(|first| is_of_topic(first))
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

/// Whether the client may be `walser export` on this machine, where its files may share a disk with the logs.
fn is_local_export(call: &Call) -> bool {
    call.client_id.as_deref() == Some(CLI_CLIENT_ID) && call.peer.ip().is_loopback()
}

/// The response for one partition. Adds the regions that it refers to to `files`.
fn partition_data(
    requested: &RequestedPartition,
    found: PartitionFetch,
    limits: Limits,
    files: &mut Vec<FilePiece>,
) -> PartitionData {
    let fetched = match found.fetched {
        Ok(fetched) => fetched,
        Err(refusal) => return refused(requested, found.log.as_deref(), refusal.code()),
    };
    let Some(records) = records(found.parts, files) else {
        return refused(requested, found.log.as_deref(), ErrorCode::KafkaStorageError);
    };

    if let Some(log) = found.log {
        log.count_out(records.len());
    }

    PartitionData {
        partition_index: requested.partition,
        high_watermark: fetched.high_watermark.0,
        last_stable_offset: fetched.last_stable.0,
        log_start_offset: fetched.log_start.0,
        aborted_transactions: (limits.isolation == Isolation::Committed).then(|| {
            let aborted = fetched.aborted.iter().map(|aborted| AbortedTransaction {
                producer_id: aborted.producer_id.0,
                first_offset: aborted.first.0,
            });
            aborted.collect()
        }),
        preferred_read_replica: found.preferred_replica.map_or(-1, |node| node.0),
        records: Some(records),
        ..PartitionData::default()
    }
}

/// The response for a partition with an error. It has the high watermark and the log start offset if the log was found.
fn refused(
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
