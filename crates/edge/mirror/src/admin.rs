//! Handles each [`MirrorRequest`].
//!
//! A mirror writes topics, offsets and ACLs with a node's permissions, and authenticates with the
//! operator's file. So only a super user changes one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::SubmitMode;
use broker::access::{Acl, Action, Resource};
use broker::admin::{Administration, ChangePlan, ExecutionMode, SingleOperation, value_change};
use env::clock::{Deadline, sleep, timeout};
use gateway::admin::{self, AdminRequest, encode_response};
use gateway::{Agent, Kind, Result, not_found, unavailable};
use metadata::mirrors::{
    Choice, Mirror, MirrorChange, MirrorPhase, MirrorStage, MirroredPartition, Reversal,
};

use crate::copy_back::{COPY_BACK_GROUP, Claim};
use crate::following::checklist::{self, Check};
use crate::following::scope::AclScope;
use crate::following::{acls, schemas};
use crate::limits::{DOUBT, RETRY_PAUSE, SOURCE_WAIT};
use crate::mirrors::MirrorService;
use crate::patterns;
use crate::planted::is_disabled_for_test;
use crate::request::{MirrorRequest, PromotedTopic, Promotion};
use crate::source::{Source, check_name, fetch_isolation_level};
use crate::status::{Status, restore_advice};

impl AdminRequest for MirrorRequest {
    const NAME: &'static str = "mirror";

    /// Performs a request about mirrors for `agent`, and returns the outcome as JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        let admin = MirrorAdmin::new(agent);
        match self {
            MirrorRequest::Status(name) => encode_response(&admin.list(name.as_deref()).await),
            MirrorRequest::Promoted(cluster_id) => {
                encode_response(&admin.reversal_info(&cluster_id))
            }
            MirrorRequest::QueueTopics => encode_response(&Ok(admin.queue_topics())),
            MirrorRequest::Of(topic) => encode_response(&Ok(admin.mirror_of(&topic))),
            MirrorRequest::Checklist(name) => encode_response(&admin.checklist(&name).await),
            MirrorRequest::Promotion(name) => encode_response(&admin.describe_promotion(&name)),
            MirrorRequest::Claim(claim) => encode_response(&admin.claim(&claim).await),
            MirrorRequest::Create(name, source, choice) => encode_response(
                &admin
                    .apply_change(
                        "CreateMirror",
                        &name,
                        admin.prepare_create(&name, source, choice),
                    )
                    .await,
            ),
            MirrorRequest::Choose(name, choice) => {
                let change = async { validate_selection(choice).map(MirrorChange::SetSelection) };
                encode_response(&admin.apply_change("ChangeMirror", &name, change).await)
            }
            MirrorRequest::Pause(name) => encode_response(&admin.pause(&name).await),
            MirrorRequest::Resume(name, accepts_gaps) => {
                let gaps = if accepts_gaps { Gaps::Skip } else { Gaps::Stop };
                encode_response(&admin.resume(&name, gaps).await)
            }
            // With `--force`, the partitions open for writes without catching up with the source.
            MirrorRequest::Promote(name, true) => encode_response(
                &admin
                    .apply_change("ForcePromotion", &name, async {
                        Ok(MirrorChange::EnterStage(MirrorStage::Opening))
                    })
                    .await,
            ),
            MirrorRequest::Promote(name, false) => encode_response(
                &admin
                    .apply_change("PromoteMirror", &name, admin.prepare_promote(&name))
                    .await,
            ),
            MirrorRequest::Delete(name) => encode_response(
                &admin
                    .apply_change("DeleteMirror", &name, async { admin.prepare_delete(&name) })
                    .await,
            ),
            MirrorRequest::Reverse(name, source, is_confirmed) => {
                let mode = if is_confirmed {
                    ReverseMode::Apply
                } else {
                    ReverseMode::DryRun
                };
                encode_response(&admin.reverse(&name, source, mode).await)
            }
        }
    }
}

/// Performs the requests about mirrors for one caller, and checks its permissions.
#[derive(Clone)]
pub(crate) struct MirrorAdmin {
    agent: Agent,
    mirrors: Arc<MirrorService>,
}

/// What the stopped partitions of a resumed mirror do about records that the source has deleted
/// before they were copied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Gaps {
    Skip,
    Stop,
}

/// Whether a reversal is applied, or only reports what it would do.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReverseMode {
    Apply,
    DryRun,
}

/// The admin operation that changes a mirror.
struct ChangeMirror {
    admin: MirrorAdmin,
    audit_name: &'static str,
    name: String,
    /// The change, or why it could not be built. Such an attempt is audited too.
    change: Result<MirrorChange>,
}

impl SingleOperation for ChangeMirror {
    type Output = ();
    type Error = gateway::Error;

    /// Lists those of the mirror's source, selection and stage that change.
    async fn plan(&mut self, _: &Administration) -> ChangePlan {
        let old = self.admin.find_mirror(&self.name).ok();
        let in_stage = |stage| old.clone().map(|mirror| Mirror { stage, ..mirror });
        let new = match &self.change {
            Ok(MirrorChange::Create(mirror, _)) => Some(Mirror::clone(mirror)),
            Ok(MirrorChange::SetSelection(choice)) => old.clone().map(|mirror| Mirror {
                choice: choice.clone(),
                ..mirror
            }),
            Ok(MirrorChange::Resume { .. }) => in_stage(MirrorStage::Copying),
            Ok(MirrorChange::EnterStage(stage)) => in_stage(*stage),
            Ok(MirrorChange::OpenForWrites(_)) => in_stage(MirrorStage::Opening),
            Ok(MirrorChange::Delete) => None,
            _ => old.clone(),
        };

        let change = |name, to_text: fn(&Mirror) -> String| {
            value_change(name, old.as_ref().map(to_text), new.as_ref().map(to_text))
        };
        let mut changes = vec![
            change("source", |mirror| mirror.source.clone()),
            change("topics", |mirror| mirror.choice.topics.join(",")),
            change("excluded topics", |mirror| mirror.choice.excluded.join(",")),
            change("groups", |mirror| mirror.choice.groups.join(",")),
            change("excluded groups", |mirror| {
                mirror.choice.excluded_groups.join(",")
            }),
            change("acls", |mirror| mirror.choice.acls.to_string()),
            change("schemas", |mirror| mirror.choice.schemas.to_string()),
            change("stage", |mirror| {
                format!("{:?}", mirror.stage).to_lowercase()
            }),
        ];
        let [old_rate, new_rate] = [&old, &new].map(|mirror| mirror.as_ref()?.choice.rate);
        changes.push(value_change("rate", old_rate, new_rate));
        changes.retain(|change| change.old != change.new);
        ChangePlan::new(self.audit_name, format_args!("{:.64}", self.name), changes)
    }

    /// While a mirror copies schemas, their subjects are read-only in the local registry. If the
    /// change ends that copying, this makes them writable again.
    async fn apply(self, _: &Administration, mode: &SubmitMode) -> Result<()> {
        let (admin, name, change) = (self.admin, self.name, self.change?);
        if !matches!(change, MirrorChange::Create(..)) {
            admin.find_mirror(&name)?;
        }

        let locks_subjects = || {
            admin
                .find_mirror(&name)
                .is_ok_and(|mirror| mirror.choice.schemas && mirror.stage != MirrorStage::Promoted)
        };
        let had_locked = locks_subjects();
        admin.mirrors.submit_change_as(mode, &name, change).await?;
        if had_locked && !locks_subjects() {
            schemas::unlock_subjects(admin.mirrors.local_clients.connect().await?)
                .await
                .map_err(unavailable)?;
        }
        Ok(())
    }
}

fn validate_selection(choice: Choice) -> Result<Choice> {
    patterns::validate_selection(&choice)
        .map(|()| choice)
        .map_err(|reason| Kind::Invalid.error(reason))
}

fn unusable_source_error(source: &str, reason: &str) -> gateway::Error {
    Kind::Failed.error(format_args!(
        "The source '{source:.64}' cannot be used: {reason}"
    ))
}

fn ensure_not_restoring(mirror: &Mirror) -> Result<()> {
    restore_advice(mirror).map_or(Ok(()), |advice| Err(Kind::Conflict.error(advice)))
}

impl MirrorAdmin {
    pub(crate) fn new(agent: Agent) -> MirrorAdmin {
        MirrorAdmin {
            mirrors: agent.gateway().extension(),
            agent,
        }
    }

    fn require_super_user(&self) -> Result<()> {
        self.agent.require_cluster_permission(Action::Alter)?;
        self.agent.require_super_user(
            "A mirror writes topics, offsets and ACLs, so only a super user can change one.",
        )
    }

    fn can_describe_topic(&self, topic: &str) -> bool {
        self.agent
            .is_allowed(Action::Describe, Resource::topic(topic))
    }

    fn find_mirror(&self, name: &str) -> Result<Mirror> {
        self.mirrors
            .node()
            .image()
            .mirror(name)
            .cloned()
            .ok_or_else(|| not_found("mirror", name))
    }

    /// The status of one mirror, or of all, without the topics that the caller may not describe.
    ///
    /// Problems and reasons name topics, groups and files, so only callers who may read the
    /// cluster's settings see them.
    pub(crate) async fn list(&self, name: Option<&str>) -> Result<Vec<Status>> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        name.map(|name| self.find_mirror(name)).transpose()?;
        let image = self.mirrors.node().image();
        let mut statuses = Vec::new();
        for name in Vec::from_iter(
            image
                .mirrors()
                .map(|(name, _)| name)
                .filter(|candidate| name.is_none_or(|name| name == *candidate)),
        ) {
            statuses.extend(self.mirrors.status(&image, name).await);
        }

        for status in &mut statuses {
            status
                .partitions
                .retain(|partition| self.can_describe_topic(&partition.topic));
            if !self
                .agent
                .is_allowed(Action::DescribeConfigs, Resource::CLUSTER)
            {
                status.problems.clear();
                status
                    .partitions
                    .iter_mut()
                    .for_each(|partition| partition.reason = None);
            }
        }
        Ok(statuses)
    }

    /// Changes the mirror `name`, which only a super user may do. Awaits the future that builds the
    /// change, and executes that under the name `operation`. Returns the mirror's new status.
    async fn apply_change(
        &self,
        operation: &'static str,
        name: &str,
        change: impl Future<Output = Result<MirrorChange>>,
    ) -> Result<Option<Status>> {
        self.require_super_user()?;
        let operation = ChangeMirror {
            admin: self.clone(),
            audit_name: operation,
            name: name.to_owned(),
            change: Box::pin(change).await,
        };
        self.agent.execute(operation, ExecutionMode::Apply).await?;
        Ok(self
            .mirrors
            .status(&self.mirrors.node().image(), name)
            .await)
    }

    /// Connects to the source cluster with this name within `SOURCE_WAIT`. Rejects a Walser that is
    /// too old, and this cluster itself.
    #[env::boxed]
    async fn connect_source(&self, source: &str) -> Result<Source> {
        let connecting = async {
            let source = self.mirrors.connect_source(source).await?;
            // Only the check matters here: a Walser that is too old has no isolation level that
            // returns all its records.
            let _isolation_level = fetch_isolation_level(
                &source
                    .cluster
                    .connect_to_any()
                    .await
                    .map_err(|error| error.to_string())?,
            )?;
            Ok(source)
        };
        let connected = timeout(SOURCE_WAIT, connecting)
            .await
            .unwrap_or_else(|| Err("it does not answer".to_owned()));
        let source = connected.map_err(|reason| unusable_source_error(source, &reason))?;
        Kind::Invalid.ensure(
            source.cluster_id() != self.mirrors.node().image().cluster_id(),
            "The source has the id of this cluster.",
        )?;
        Ok(source)
    }

    /// Returns the change that creates a mirror of the cluster `source`. First checks both names,
    /// the selection of topics and groups in `choice`, and that the source can be used.
    async fn prepare_create(
        &self,
        name: &str,
        source: String,
        choice: Choice,
    ) -> Result<MirrorChange> {
        check_name(name)
            .and(check_name(&source))
            .map_err(|reason| Kind::Invalid.error(reason))?;
        let choice = validate_selection(choice)?;
        let connected = self.connect_source(&source).await?;
        connected
            .check_capabilities(&choice)
            .await
            .map_err(|reason| unusable_source_error(&source, &reason))?;

        let cluster_id = connected.cluster_id();
        let mirror = Mirror {
            source,
            cluster_id,
            choice,
            stage: MirrorStage::Copying,
            acls: BTreeSet::new(),
        };
        // A new mirror takes over no existing topics. Only a failback does.
        Ok(MirrorChange::Create(Box::new(mirror), Vec::new()))
    }

    pub(crate) async fn pause(&self, name: &str) -> Result<Option<Status>> {
        self.apply_change("PauseMirror", name, async {
            Ok(MirrorChange::EnterStage(MirrorStage::Paused))
        })
        .await
    }

    pub(crate) async fn resume(&self, name: &str, gaps: Gaps) -> Result<Option<Status>> {
        self.apply_change("ResumeMirror", name, self.prepare_resume(name, gaps))
            .await
    }

    /// Builds the change that resumes a paused mirror and its stopped partitions. `gaps` says
    /// whether they may skip records that the source has deleted before they were copied.
    ///
    /// It adopts the source's current cluster id, or keeps the stored one if the source does not
    /// respond.
    async fn prepare_resume(&self, name: &str, gaps: Gaps) -> Result<MirrorChange> {
        let accepts_gaps = gaps == Gaps::Skip;
        let mirror = self.find_mirror(name)?;
        ensure_not_restoring(&mirror)?;
        let current_id = self
            .connect_source(&mirror.source)
            .await
            .map(|source| source.cluster_id());
        let cluster_id = current_id
            .ok()
            .filter(|id| !id.is_empty())
            .unwrap_or(mirror.cluster_id);
        // Only a stopped partition may skip a gap. A partition that finds one is "waiting" for
        // `DOUBT` before it stops, and the operator may resume in that time. So wait for the stop.
        let deadline = Deadline::after(if accepts_gaps {
            2 * DOUBT
        } else {
            Duration::ZERO
        });
        while !deadline.has_passed() && self.has_waiting_partition(name).await {
            sleep(RETRY_PAUSE).await;
        }
        Ok(MirrorChange::Resume {
            cluster_id,
            accepts_gaps,
        })
    }

    async fn has_waiting_partition(&self, name: &str) -> bool {
        let status = self
            .mirrors
            .status(&self.mirrors.node().image(), name)
            .await;
        status.is_some_and(|status| {
            status
                .partitions
                .iter()
                .any(|partition| partition.state == "waiting")
        })
    }

    /// Lists what would be left behind at the source cluster if the mirror were promoted, which
    /// makes its topics writable. The list names topics and groups that only the source has, so
    /// only a super user may see it.
    async fn checklist(&self, name: &str) -> Result<Vec<Check>> {
        self.require_super_user()?;
        let mirror = self.find_mirror(name)?;
        // A restore from a backup has no source cluster. From the stage `Opening` on, the promotion
        // cannot be cancelled any more.
        if mirror.is_restore()
            || matches!(mirror.stage, MirrorStage::Opening | MirrorStage::Promoted)
        {
            return Ok(Vec::new());
        }
        Ok(checklist::build_checklist(&self.mirrors, name, &mirror).await)
    }

    /// Returns the offset at which a promoted mirror stopped copying in each partition.
    /// `walser mirror copy-back` copies the later records back to the former source. Fails if the
    /// mirror is not promoted.
    ///
    /// It also requires the permissions that this command needs later: to see all groups, and the
    /// configs of the topics.
    fn describe_promotion(&self, name: &str) -> Result<Promotion> {
        self.agent
            .require(Action::DescribeConfigs, Resource::CLUSTER)?;
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let mirror = self.find_mirror(name)?;
        Kind::Conflict.ensure(
            mirror.stage == MirrorStage::Promoted && !mirror.is_restore(),
            "Only a promoted mirror can be copied back. This one is not promoted, or is a restore from a backup.",
        )?;

        let image = self.mirrors.node().image();
        let mut topics = Vec::new();
        for topic in image.topics_of_mirror(name) {
            self.agent
                .require(Action::Describe, Resource::topic(&topic.name))?;
            self.agent
                .require(Action::DescribeConfigs, Resource::topic(&topic.name))?;
            // The seal records where copying ended. A partition that was added after the promotion
            // has none, and all its records are new.
            let ends = topic.partitions.iter().map(|partition| {
                match partition.mirror.as_ref().map(|state| &state.phase) {
                    Some(MirrorPhase::Open(seal)) => seal.end,
                    _ => 0,
                }
            });
            topics.push(PromotedTopic {
                name: topic.name.to_string(),
                source_id: topic
                    .mirror
                    .as_ref()
                    .map(|mirrored| mirrored.source_id)
                    .unwrap_or_default(),
                ends: ends.collect(),
            });
        }
        Ok(Promotion {
            cluster_id: mirror.cluster_id,
            choice: mirror.choice,
            topics,
        })
    }

    /// Takes, renews or ends the lease of a `copy-back` run. That needs the same permission as a
    /// commit of the run's offsets.
    async fn claim(&self, claim: &Claim) -> Result<bool> {
        self.describe_promotion(&claim.name)?;
        self.agent.require(
            Action::Read,
            Resource::group(&format!("{COPY_BACK_GROUP}{}", claim.name)),
        )?;
        claim
            .submit(self.agent.gateway().internal_client().node())
            .await
    }

    /// Builds the change that begins a promotion, after which the mirror's topics take writes.
    /// Fails if a partition has stopped copying, or if the expected source cluster cannot be
    /// reached.
    async fn prepare_promote(&self, name: &str) -> Result<MirrorChange> {
        let mirror = self.find_mirror(name)?;
        ensure_not_restoring(&mirror)?;
        // From the stage `Opening` on, copying has ended, and the source is no longer needed.
        if !matches!(mirror.stage, MirrorStage::Opening | MirrorStage::Promoted) {
            let image = self.mirrors.node().image();
            Kind::Conflict.ensure(
                !image.mirrored_partitions(name).any(|(_, state)| matches!(state.phase, MirrorPhase::Stopped(_))),
                "Partitions have stopped; see 'walser mirror status'. Resume them, delete their topics here, or give --force.",
            )?;

            let source_required = |error: gateway::Error| {
                unavailable(format_args!(
                    "{} Only --force works without it.",
                    error.message
                ))
            };
            self.connect_source(&mirror.source)
                .await
                .map_err(source_required)?
                .ensure_cluster_id(&mirror.cluster_id)
                .map_err(unavailable)?;
        }
        Ok(MirrorChange::EnterStage(MirrorStage::Promoting))
    }

    /// Builds the change that deletes a mirror. Fails while a promotion is opening its partitions
    /// for writes, or while it has topics of an unfinished restore from a backup.
    fn prepare_delete(&self, name: &str) -> Result<MirrorChange> {
        Kind::Conflict.ensure(
            self.find_mirror(name)?.stage != MirrorStage::Opening,
            "The promotion has to end first.",
        )?;
        if self
            .mirrors
            .node()
            .image()
            .topics_of_mirror(name)
            .next()
            .is_some()
        {
            ensure_not_restoring(&self.find_mirror(name)?)?;
        }
        Ok(MirrorChange::Delete)
    }

    fn mirror_of(&self, topic: &str) -> Option<String> {
        let image = self.mirrors.node().image();
        let topic = image
            .topic(topic)
            .filter(|topic| topic.is_read_only() && self.can_describe_topic(&topic.name))?;
        Some(topic.mirror.as_ref()?.mirror.clone())
    }

    /// The topics that store AMQP queues or JetStream's streams, and that the caller may describe. Another cluster's mirror
    /// skips them, because a copy would not know which messages are acknowledged. A stream queue
    /// has no acknowledgements to lose, so its topic is not listed.
    fn queue_topics(&self) -> Vec<String> {
        let image = self.mirrors.node().image();
        let topics = image
            .topology()
            .queues()
            .filter(|queue| queue.owns_topic && !queue.arguments.is_stream())
            .filter_map(|queue| image.topic_by_id(queue.topic));
        topics
            .chain(image.streams().keys().filter_map(|name| image.topic(name)))
            .filter(|topic| self.can_describe_topic(&topic.name))
            .map(|topic| topic.name.to_string())
            .collect()
    }

    /// Collects what the former source cluster `cluster_id` needs to become a mirror of this one,
    /// from the mirrors of it that were promoted here: their merged patterns, the ACLs that they
    /// have copied, and where copying ended in their topics.
    fn reversal_info(&self, cluster_id: &str) -> Result<(Choice, BTreeSet<Acl>, Vec<Reversal>)> {
        self.agent
            .require(Action::DescribeConfigs, Resource::CLUSTER)?;
        let image = self.mirrors.node().image();
        let mut choice = Choice::default();
        let mut acls = BTreeSet::new();
        let mut topics = Vec::new();
        for (name, mirror) in image.mirrors().filter(|(_, mirror)| {
            mirror.cluster_id == cluster_id && mirror.stage == MirrorStage::Promoted
        }) {
            choice.topics.extend_from_slice(&mirror.choice.topics);
            // Keep only the exclusions that all mirrors share. So a topic that one mirror left to
            // another is mirrored back too, and so is a group that moved early.
            if topics.is_empty() {
                choice.excluded.clone_from(&mirror.choice.excluded);
            } else {
                choice
                    .excluded
                    .retain(|pattern| mirror.choice.excluded.contains(pattern));
            }

            choice.groups.extend_from_slice(&mirror.choice.groups);
            acls.extend(
                mirror
                    .acls
                    .iter()
                    .filter(|_| self.agent.is_allowed(Action::Describe, Resource::CLUSTER))
                    .cloned(),
            );
            choice.acls = choice.acls || mirror.choice.acls;
            choice.schemas = choice.schemas || mirror.choice.schemas;
            topics.extend(
                image
                    .topics_of_mirror(name)
                    .filter(|topic| self.can_describe_topic(&topic.name))
                    .filter_map(|topic| {
                        // A negative `synced_ms` encodes flags about this copy, which say nothing
                        // about the log of the former source.
                        let without_flags = |state: &MirroredPartition| MirroredPartition {
                            synced_ms: state.synced_ms.max(0),
                            ..state.clone()
                        };
                        let partitions = topic
                            .mirrored_partitions()
                            .map(|(partition, state)| {
                                (without_flags(state), partition.leader_epoch)
                            })
                            .collect();
                        Some(Reversal {
                            topic: broker::TopicId(topic.mirror.as_ref()?.source_id),
                            promoted_id: topic.id.0,
                            partitions,
                        })
                    }),
            );
        }

        Kind::NotFound.ensure(
            !topics.is_empty(),
            "The other cluster has no promoted mirror of this one. Run this at the former source.",
        )?;
        Ok((choice, acls, topics))
    }

    /// Fails back after a promotion: makes this cluster, the former source, a mirror of the
    /// promoted cluster `source`.
    ///
    /// Records here that the other cluster never copied have to leave the log, and are quarantined.
    /// Returns each topic and partition with the offset at which they begin.
    #[env::boxed]
    async fn reverse(
        &self,
        name: &str,
        source: String,
        mode: ReverseMode,
    ) -> Result<Vec<(String, i32, i64)>> {
        self.require_super_user()?;
        check_name(name).map_err(|reason| Kind::Invalid.error(reason))?;
        Kind::Conflict.ensure(
            self.find_mirror(name).is_err(),
            format_args!("There is a mirror '{name}' already. If it is promoted, remove it with 'walser mirror delete'."),
        )?;

        let promoted_cluster = self.connect_source(&source).await?;
        let image = self.mirrors.node().image();
        let connection = promoted_cluster.cluster.connect_to_any().await?;
        Kind::Invalid.ensure(
            connection.versions().feature(wire::WALSER).is_some(),
            "Run this at the former source, with a file that names the promoted cluster. Both have to be Walser.",
        )?;

        let request = MirrorRequest::Promoted(image.cluster_id().to_owned());
        let (choice, mut acls, mut reversals): (Choice, BTreeSet<Acl>, Vec<Reversal>) =
            admin::decode_response(
                &connection
                    .send_node_request(request.encode(), SOURCE_WAIT)
                    .await?,
            )?;

        // Track the ACLs that the other cluster has copied, so that they are removed here once they
        // are removed there.
        acls.retain(|acl| choice.acls && acls::is_mirrored_kind(acl));
        // A topic that is gone here is copied anew.
        reversals.retain(|reversal| {
            image.topic_by_id(reversal.topic).is_some() && !is_disabled_for_test("reversal")
        });
        let mut truncation_offsets = Vec::new();
        for (topic, reversal) in reversals
            .iter()
            .filter_map(|reversal| Some((image.topic_by_id(reversal.topic)?, reversal)))
        {
            image
                .check_reversal(topic, reversal)
                .map_err(|reason| Kind::Conflict.error(reason))?;
            truncation_offsets.extend((0..).zip(&reversal.partitions).filter_map(
                |(partition_index, (state, _))| match state.phase {
                    MirrorPhase::Open(seal) => {
                        Some((topic.name.to_string(), partition_index, seal.end))
                    }
                    _ => None,
                },
            ));
        }

        if mode == ReverseMode::Apply {
            let mut mirror = Mirror {
                source,
                cluster_id: promoted_cluster.cluster_id(),
                choice: validate_selection(choice)?,
                stage: MirrorStage::Copying,
                acls: BTreeSet::new(),
            };

            // An ACL that also covers topics that are not mirrored stays this cluster's own.
            let config = self.mirrors.node().config();
            let mut scope = AclScope::new(&image, &config.mqtt, &mirror);
            for topic in reversals
                .iter()
                .filter_map(|reversal| image.topic_by_id(reversal.topic))
            {
                scope.add_reversed_topic(&topic.name);
            }
            let tracked = scope
                .narrow_to_mirrored(&acls)
                .intersection(&acls)
                .cloned()
                .collect();
            mirror.acls = tracked;

            self.apply_change("ReverseMirror", name, async {
                Ok(MirrorChange::Create(Box::new(mirror), reversals))
            })
            .await?;
        }
        Ok(truncation_offsets)
    }
}
