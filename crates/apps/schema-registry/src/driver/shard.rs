//! Runs the schema registry over the first partition of `__schemas`, if this node leads it.
//!
//! Every reply waits for all earlier records, also that of a read. So no client gets an id that a
//! crash could give to another schema.

use std::sync::Arc;
use std::time::Duration;

use broker::Partition;
use broker::Replicas;
use broker::access::{Acls, Resource, SCHEMA_ACL_PREFIX};
use broker::coordinator::{CoordinatorRecord, RequestToken};
use broker::internal::SCHEMAS_TOPIC;
use records::{ProducerId, Timestamp};
use registry::{Registry, RegistryErrorCode, Reply, Request, SchemaRegistryError};
use tokio::sync::mpsc;

use broker::coordinator::unhandled_unclean_election;
use broker::coordinator::{Coordinator, Machine, ShardError, Step};

/// How long a reply waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The free disk space that a step needs. The largest schema fits into it.
const STEP_BYTES: u64 = 2 << 20;

/// The registry's result, or why the registry is unavailable.
pub type LeaderResult = Result<Result<Reply, SchemaRegistryError>, &'static str>;

/// The registry, on the node that leads it.
#[derive(Debug)]
pub struct LocalRegistry {
    pub(crate) coordinator: Arc<Coordinator<RegistryMachine>>,
}

#[derive(Debug)]
pub(crate) struct RegistryMachine {
    replicas: Arc<Replicas>,
    pub registry: Registry,
    unreadable_records: usize,
    damaged_records: i64,
}

impl LocalRegistry {
    pub(crate) fn new(replicas: Arc<Replicas>) -> LocalRegistry {
        let node = &replicas.node;
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let tasks = mpsc::unbounded_channel().0;
        LocalRegistry {
            coordinator: Arc::new(Coordinator::new(
                env,
                replicas,
                COMMIT_TIMEOUT,
                quorum,
                tasks,
            )),
        }
    }

    /// Handles a request in the schema registry, if this node leads its topic. The reply waits
    /// until all earlier records are committed.
    pub async fn handle(&self, request: Request) -> LeaderResult {
        let shard = self
            .coordinator
            .shard(0)
            .ok_or(unavailable_message(ShardError::NotCoordinator))?;
        // While the topic takes no records, a producer must still be able to start, so a schema
        // that is registered already is only looked up.
        if let Request::Register { subject, draft, .. } = &request
            // The id is 0 unless the client has chosen one, as for an import.
            && draft.definition.id == 0
            && !RegistryMachine::has_capacity(shard.partition(), None)
        {
            let subject = subject.clone();
            let digest = draft.digest;
            let look_up = Request::LookUp {
                subject,
                digest,
                shown: registry::DeletedFilter::Live,
            };
            if let Ok(existing) = self.coordinator.submit(&shard, look_up, None).await? {
                return Ok(Ok(existing));
            }
        }
        self.coordinator.submit(&shard, request, None).await
    }
}

fn unavailable_message(cause: ShardError) -> &'static str {
    match cause {
        ShardError::NotCoordinator => "The leader of __schemas is changing.",
        ShardError::Loading => "A new leader is reading __schemas.",
        ShardError::NotAvailable => {
            "__schemas takes no records: too few replicas are in sync, or its disk is full."
        }
    }
}

/// The name prefix of the schema subjects that share one per-user limit with `subject`. It comes
/// from the longest prefix that an ACL allows, for the subject itself or for its topic. `None` if
/// there is no such prefix, as when an ACL allows the exact name.
fn quota_scope(acls: &Acls, subject: &str) -> Option<String> {
    let name = format!("{SCHEMA_ACL_PREFIX}{subject}");
    let subject_scope = acls
        .longest_allowed_prefix(Resource::topic(&name))
        .map(|prefix| prefix.strip_prefix(SCHEMA_ACL_PREFIX).unwrap_or(""));
    let topic = subject
        .strip_suffix("-value")
        .or_else(|| subject.strip_suffix("-key"));
    // Both are prefixes of the subject, so the greater one is the longer.
    subject_scope
        .max(topic.and_then(|topic| acls.longest_allowed_prefix(Resource::topic(topic))))
        .map(str::to_owned)
}

fn barrier_step(
    records: Vec<CoordinatorRecord>,
    replies: Vec<(RequestToken, LeaderResult)>,
) -> Step<RegistryMachine> {
    Step {
        records,
        transaction: None,
        replies,
        awaits_earlier_appends: true,
        tasks: Vec::new(),
    }
}

impl Machine for RegistryMachine {
    const TOPIC: &'static str = SCHEMAS_TOPIC;
    const MAY_BE_USER_TOPIC: bool = true;
    type Config = Arc<Replicas>;
    type Request = Request;
    type Reply = LeaderResult;
    type Task = ();

    fn create(replicas: Arc<Replicas>) -> RegistryMachine {
        RegistryMachine {
            replicas,
            registry: Registry::default(),
            unreadable_records: 0,
            damaged_records: 0,
        }
    }

    fn replay(&mut self, key: &[u8], value: Option<&[u8]>, _: Option<ProducerId>) {
        let is_readable = self.registry.replay(key, value);
        if !is_readable {
            self.unreadable_records += 1;
        }
    }

    fn skip_damaged(&mut self, records: i64) {
        self.damaged_records = self.damaged_records.saturating_add(records);
    }

    /// Runs after a new leader has replayed the registry's topic. It tells the registry of records
    /// that may be lost, through damage, a restored backup or a recovery, so that no schema id is
    /// given out twice.
    fn finish_replay(&mut self, _: Duration) {
        let node = &self.replicas.node;
        let now_ms = node.env.clock.wall_ms();
        self.registry.finish_replay(self.damaged_records, now_ms);
        if !self.registry.has_used_ids() && node.image().may_have_lost_topics() {
            // The first schema may have been registered after the backup.
            self.registry.skip_ids_after_restore(now_ms);
        } else if let Some(epoch) = unhandled_unclean_election(&self.replicas, SCHEMAS_TOPIC, 0) {
            self.registry.skip_ids_after_recovery(epoch.0, now_ms);
        }
        if self.unreadable_records > 0 {
            tracing::error!(
                topic = SCHEMAS_TOPIC,
                count = self.unreadable_records,
                "records of the schema registry cannot be read, and are left out"
            );
        }
    }

    /// Handles one request in the schema registry, within the per-user limits, and counts a
    /// rejection at a limit in the metrics. Returns the records to append, and the reply, which
    /// waits until they and all earlier records are committed.
    fn handle_request(
        &mut self,
        _: Duration,
        wall: Timestamp,
        token: RequestToken,
        request: Request,
    ) -> Step<Self> {
        let scope =
            |subject: &str| quota_scope(self.replicas.node.image().policy().acls(), subject);
        let (reply, records) = self.registry.handle_with_limits(wall.0, request, scope);
        if let Err(SchemaRegistryError {
            error_code: RegistryErrorCode::TOO_LARGE,
            message,
        }) = &reply
        {
            broker::refusals::record_limit_hit("http", message);
        }
        let records = records
            .into_iter()
            .map(|(key, value)| CoordinatorRecord { key, value });
        barrier_step(records.collect(), vec![(token, Ok(reply))])
    }

    fn deadline(&self) -> Option<Duration> {
        None
    }

    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        barrier_step(Vec::new(), Vec::new())
    }

    fn shut_down(&mut self, _: ShardError) -> Vec<(RequestToken, LeaderResult)> {
        Vec::new()
    }

    fn may_write(request: &Request) -> bool {
        request.may_write()
    }

    fn has_capacity(partition: &Arc<Partition>, _: Option<&Request>) -> bool {
        !partition.is_under_min_isr()
            && partition
                .log()
                .is_ok_and(|log| log.has_disk_space_for_client(STEP_BYTES))
    }

    fn must_share_batch(_: &[u8], _: &[u8]) -> bool {
        true
    }

    fn reject_request(_: &Request, cause: ShardError) -> LeaderResult {
        Err(unavailable_message(cause))
    }

    fn fail_reply(_: LeaderResult, cause: ShardError) -> LeaderResult {
        Err(unavailable_message(cause))
    }
}
