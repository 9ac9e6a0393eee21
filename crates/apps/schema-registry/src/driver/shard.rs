//! Runs the schema registry over the first partition of `__schemas`, if this node leads it.
//!
//! Every reply waits for all earlier records, also that of a read. So no client gets an id that a crash could give to another schema.

use std::sync::Arc;
use std::time::Duration;

use broker::Partition;
use broker::Replicas;
use broker::access::{Acls, Resource, SCHEMAS};
use broker::coordinator::{CoordinatorRecord, Token};
use broker::internal::SCHEMAS_TOPIC;
use records::{ProducerId, Timestamp};
use registry::{Code, Refusal, Registry, Reply, Request};
use tokio::sync::mpsc;

use broker::coordinator::fresh_recovery;
use broker::coordinator::{Coordinator, Machine, Step, Unavailable};

/// How long a reply waits for other replicas.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The free disk space that a step needs. The largest schema fits into it.
const STEP_BYTES: u64 = 2 << 20;

/// The registry's result, or why the registry is unavailable.
#[deprecated = "RN:pub:3718422:Answer:LeaderResult"]
pub type Answer = Result<Result<Reply, Refusal>, &'static str>;

/// The registry, on the node that leads it.
#[derive(Debug)]
#[deprecated = "RN:pub:1249960:Schemas:LocalRegistry"]
pub struct Schemas {
    pub(crate) coordinator: Arc<Coordinator<RegistryMachine>>,
}

#[derive(Debug)]
pub(crate) struct RegistryMachine {
    replicas: Arc<Replicas>,
    pub registry: Registry,
    unreadable_records: usize,
    damaged_records: i64,
}

impl Schemas {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Schemas {
        let node = &replicas.node;
        let env = node.env.clone();
        let quorum = node.quorum.clone();
        let tasks = mpsc::unbounded_channel().0;
        Schemas {
            coordinator: Arc::new(Coordinator::new(env, replicas, COMMIT_TIMEOUT, quorum, tasks)),
        }
    }

    /// Handles a request in the schema registry, if this node leads its topic. The reply waits until all earlier records are committed.
    #[deprecated = "RN:pub:249480:ask:handle"]
    pub async fn ask(&self, request: Request) -> Answer {
        let shard =
            self.coordinator.shard(0).ok_or(unavailable_message(Unavailable::NotCoordinator))?;
        // While the topic takes no records, a producer must still be able to start, so a schema that is registered already is only looked up.
        if let Request::Register { subject, draft, .. } = &request
            && draft.definition.id == 0
            && !RegistryMachine::has_room(shard.partition(), None)
        {
            let subject = subject.clone();
            let digest = draft.digest;
            let look_up = Request::LookUp { subject, digest, shown: registry::Shown::Live };
            if let Ok(existing) = self.coordinator.ask(&shard, look_up, None).await? {
                return Ok(Ok(existing));
            }
        }
        self.coordinator.ask(&shard, request, None).await
    }
}

fn unavailable_message(cause: Unavailable) -> &'static str {
    match cause {
        Unavailable::NotCoordinator => "The leader of __schemas is changing.",
        Unavailable::Loading => "A new leader is reading __schemas.",
        Unavailable::NotAvailable => {
            "__schemas takes no records: too few replicas are in sync, or its disk is full."
        }
    }
}

/// The prefix of the subjects that count towards the same per-user limit as `subject`. The ACLs of topics count for their subjects.
fn quota_scope(acls: &Acls, subject: &str) -> Option<String> {
    let name = format!("{SCHEMAS}{subject}");
    let subject_scope =
        acls.scope(Resource::topic(&name)).map(|prefix| prefix.strip_prefix(SCHEMAS).unwrap_or(""));
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
    subject_scope.max(topic.and_then(|topic| acls.scope(Resource::topic(topic)))).map(str::to_owned)
}

fn barrier_step(
    records: Vec<CoordinatorRecord>,
    replies: Vec<(Token, Answer)>,
) -> Step<RegistryMachine> {
    Step { records, transaction: None, replies, barrier: true, tasks: Vec::new() }
}

impl Machine for RegistryMachine {
    const TOPIC: &'static str = SCHEMAS_TOPIC;
    const MAY_BE_ORDINARY: bool = true;
    type Config = Arc<Replicas>;
    type Request = Request;
    type Reply = Answer;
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

    fn skip(&mut self, records: i64) {
        self.damaged_records = self.damaged_records.saturating_add(records);
    }

    /// Runs after a new leader has replayed the registry's topic. It tells the registry of records that may be lost, through damage, a restored backup or a recovery, so that no schema id is given out twice.
    fn begin(&mut self, _: Duration) {
        let node = &self.replicas.node;
        let now_ms = node.env.clock.wall_ms();
        self.registry.begin(self.damaged_records, now_ms);
        if !self.registry.has_used_ids() && node.image().may_have_lost_topics() {
            // The first schema may have been registered after the backup.
            self.registry.restored(now_ms);
        } else if let Some(epoch) = fresh_recovery(&self.replicas, SCHEMAS_TOPIC, 0) {
            self.registry.recovered(epoch.0, now_ms);
        }
        if self.unreadable_records > 0 {
            tracing::error!(
                topic = SCHEMAS_TOPIC,
                count = self.unreadable_records,
                "records of the schema registry cannot be read, and are left out"
            );
        }
    }

    fn take(&mut self, _: Duration, wall: Timestamp, token: Token, request: Request) -> Step<Self> {
        let scope =
            |subject: &str| quota_scope(self.replicas.node.image().policy().acls(), subject);
        let (reply, records) = self.registry.take_in_scope(wall.0, request, scope);
        if let Err(Refusal { error_code: Code::TOO_LARGE, message }) = &reply {
            broker::refusals::note("http", message);
        }
        let records = records.into_iter().map(|(key, value)| CoordinatorRecord { key, value });
        barrier_step(records.collect(), vec![(token, Ok(reply))])
    }

    fn deadline(&self) -> Option<Duration> {
        None
    }

    fn run_timers(&mut self, _: Duration, _: Timestamp) -> Step<Self> {
        barrier_step(Vec::new(), Vec::new())
    }

    fn end(&mut self, _: Unavailable) -> Vec<(Token, Answer)> {
        Vec::new()
    }

    fn may_write(request: &Request) -> bool {
        request.may_write()
    }

    fn has_room(partition: &Arc<Partition>, _: Option<&Request>) -> bool {
        let for_client = true;
        !partition.lacks_replicas()
            && partition.log().is_ok_and(|log| log.has_room(STEP_BYTES, for_client))
    }

    fn belong_together(_: &[u8], _: &[u8]) -> bool {
        true
    }

    fn refuse(_: &Request, cause: Unavailable) -> Answer {
        Err(unavailable_message(cause))
    }

    fn replace(_: Answer, cause: Unavailable) -> Answer {
        Err(unavailable_message(cause))
    }
}
