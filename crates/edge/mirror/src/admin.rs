//! Answers each [`MirrorRequest`].
//!
//! A mirror writes topics, offsets and ACLs with a node's rights, and logs in with the operator's file. So only a super user changes one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use broker::Intent;
use broker::access::{Acl, Action, Resource};
use env::clock::{Deadline, sleep, timeout};
use gateway::admin::{self, AdminRequest, json};
use gateway::{Agent, Kind, Result, no_such, unavailable};
use metadata::mirrors::{Choice, Mirror, MirrorChange, MirroredPartition, Phase, Reversal, Stage};

use crate::following::checklist::{self, Check};
use crate::following::scope::Scope;
use crate::following::{rules, schemas};
use crate::limits::{DOUBT, RETRY_PAUSE, SOURCE_WAIT};
use crate::mirrors::Mirrors;
use crate::patterns;
use crate::planted::is_off;
use crate::request::{MirrorRequest, PromotedTopic, Promotion};
use crate::returning::{COPY_BACK_GROUP, Claim};
use crate::source::{Source, check_name, level_of};
use crate::status::{Status, restore_advice};

impl AdminRequest for MirrorRequest {
    const NAME: &'static str = "mirror";

    /// Performs a request about mirrors for `agent`, and returns the outcome as JSON.
    async fn handle(self, agent: Agent) -> Vec<u8> {
        let mirrors = MirrorAdmin::new(agent);
        match self {
            MirrorRequest::Status(name) => json(&mirrors.list(name.as_deref()).await),
            MirrorRequest::Promoted(cluster_id) => json(&mirrors.promoted(&cluster_id)),
            MirrorRequest::QueueTopics => json(&Ok(mirrors.queue_topics())),
            MirrorRequest::Of(topic) => json(&Ok(mirrors.mirror_of(&topic))),
            MirrorRequest::Checklist(name) => json(&mirrors.checklist(&name).await),
            MirrorRequest::Promotion(name) => json(&mirrors.promotion(&name)),
            MirrorRequest::Claim(claim) => json(&mirrors.claim(&claim).await),
            MirrorRequest::Create(name, source, choice) => json(
                &mirrors.change("CreateMirror", &name, mirrors.create(&name, source, choice)).await,
            ),
            MirrorRequest::Choose(name, choice) => {
                let choosing = async { checked(choice).map(MirrorChange::Choose) };
                json(&mirrors.change("ChangeMirror", &name, choosing).await)
            }
            MirrorRequest::Pause(name) => json(&mirrors.pause(&name).await),
            MirrorRequest::Resume(name, accepts_gaps) => {
                json(&mirrors.resume(&name, accepts_gaps).await)
            }
            MirrorRequest::Promote(name, true) => json(
                &mirrors
                    .change("ForcePromotion", &name, async {
                        Ok(MirrorChange::Enter(Stage::Opening))
                    })
                    .await,
            ),
            MirrorRequest::Promote(name, false) => {
                json(&mirrors.change("PromoteMirror", &name, mirrors.promote(&name)).await)
            }
            MirrorRequest::Delete(name) => {
                json(&mirrors.change("DeleteMirror", &name, async { mirrors.delete(&name) }).await)
            }
            MirrorRequest::Reverse(name, source, is_meant) => {
                json(&mirrors.reverse(&name, source, is_meant).await)
            }
        }
    }
}

/// Performs the requests about mirrors for one caller, and checks its permissions.
pub(crate) struct MirrorAdmin {
    agent: Agent,
    mirrors: Arc<Mirrors>,
}

fn checked(choice: Choice) -> Result<Choice> {
    patterns::check(&choice).map(|()| choice).map_err(|it| Kind::Invalid.because(it))
}

fn unusable(source: &str, reason: &str) -> gateway::Error {
    Kind::Failed.because(format_args!("The source '{source:.64}' cannot be used: {reason}"))
}

fn refuse_restore(mirror: &Mirror) -> Result<()> {
    restore_advice(mirror).map_or(Ok(()), |advice| Err(Kind::Conflict.because(advice)))
}

impl MirrorAdmin {
    pub(crate) fn new(agent: Agent) -> MirrorAdmin {
        MirrorAdmin { mirrors: agent.gateway().part(), agent }
    }

    fn require_rights(&self) -> Result<()> {
        self.agent.require_for_cluster(Action::Alter)?;
        self.agent.require_super_user(
            "A mirror writes topics, offsets and ACLs, so only a super user can change one.",
        )
    }

    fn sees(&self, topic: &str) -> bool {
        self.agent.may(Action::Describe, Resource::topic(topic))
    }

    fn find(&self, name: &str) -> Result<Mirror> {
        self.mirrors.node().image().mirror(name).cloned().ok_or_else(|| no_such("mirror", name))
    }

    /// The status of one mirror, or of all, without the topics that the caller may not describe.
    ///
    /// Problems and reasons name topics, groups and files, so only callers who may read the cluster's settings see them.
    pub(crate) async fn list(&self, name: Option<&str>) -> Result<Vec<Status>> {
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        name.map(|it| self.find(it)).transpose()?;
        let image = self.mirrors.node().image();
        let mut all = Vec::new();
        for name in Vec::from_iter(
            image.mirrors().map(|it| it.0).filter(|it| name.is_none_or(|name| name == *it)),
        ) {
            all.extend(self.mirrors.status(&image, name).await);
        }

        for status in &mut all {
            status.partitions.retain(|it| self.sees(&it.topic));
            if !self.agent.may(Action::DescribeConfigs, Resource::CLUSTER) {
                status.problems.clear();
                status.partitions.iter_mut().for_each(|it| it.reason = None);
            }
        }
        Ok(all)
    }

    /// Checks the caller's permissions, awaits `change` and submits it, and writes the outcome to the audit log as `what`. Returns the
    /// mirror's new status. If the mirror stops following schemas, makes their subjects writable again.
    async fn change(
        &self,
        what: &str,
        name: &str,
        change: impl Future<Output = Result<MirrorChange>>,
    ) -> Result<Option<Status>> {
        self.require_rights()?;
        let changing = async {
            let change = Box::pin(change).await?;
            if !matches!(change, MirrorChange::Create(..)) {
                self.find(name)?;
            }

            let locks_subjects =
                || self.find(name).is_ok_and(|it| it.choice.schemas && it.stage != Stage::Promoted);
            let had_locked = locks_subjects();
            let intent = Intent::applying(self.agent.caller().login());
            self.mirrors.change_as(&intent, name, change).await?;
            if had_locked && !locks_subjects() {
                schemas::open(self.mirrors.own.connect().await?).await.map_err(unavailable)?;
            }
            Ok(())
        };
        self.agent.audit(what, &format!("{name:.64}"), changing.await)?;
        Ok(self.mirrors.status(&self.mirrors.node().image(), name).await)
    }

    /// Connects to the source with this name within `SOURCE_WAIT`. Refuses a Walser that is too old, and this cluster itself.
    #[env::boxed]
    async fn connect(&self, source: &str) -> Result<Source> {
        let connecting = async {
            let source = self.mirrors.connect(source).await?;
            // Only the check matters here: a Walser that is too old has no isolation level that returns all its records.
            let _isolation_level =
                level_of(&source.cluster.any().await.map_err(|error| error.to_string())?)?;
            Ok(source)
        };
        let connected = timeout(SOURCE_WAIT, connecting)
            .await
            .unwrap_or_else(|| Err("it does not answer".to_owned()));
        let source = connected.map_err(|reason| unusable(source, &reason))?;
        Kind::Invalid.unless(
            source.id() != self.mirrors.node().image().cluster_id(),
            "The source has the id of this cluster.",
        )?;
        Ok(source)
    }

    /// Checks the names, the patterns and the source of a new mirror, and returns the change that creates it.
    async fn create(&self, name: &str, source: String, choice: Choice) -> Result<MirrorChange> {
        check_name(name).and(check_name(&source)).map_err(|it| Kind::Invalid.because(it))?;
        let choice = checked(choice)?;
        let connected = self.connect(&source).await?;
        connected.check(&choice).await.map_err(|reason| unusable(&source, &reason))?;

        let cluster_id = connected.id();
        let mirror =
            Mirror { source, cluster_id, choice, stage: Stage::Copying, acls: BTreeSet::new() };
        Ok(MirrorChange::Create(Box::new(mirror), Vec::new()))
    }

    pub(crate) async fn pause(&self, name: &str) -> Result<Option<Status>> {
        self.change("PauseMirror", name, async { Ok(MirrorChange::Enter(Stage::Paused)) }).await
    }

    pub(crate) async fn resume(&self, name: &str, accepts_gaps: bool) -> Result<Option<Status>> {
        self.change("ResumeMirror", name, self.resumption(name, accepts_gaps)).await
    }

    /// Builds the change that resumes a mirror. It adopts the source's current cluster id, or keeps the known one if the source does not
    /// answer.
    async fn resumption(&self, name: &str, accepts_gaps: bool) -> Result<MirrorChange> {
        let mirror = self.find(name)?;
        refuse_restore(&mirror)?;
        let found = self.connect(&mirror.source).await.map(|source| source.id());
        let cluster_id = found.ok().filter(|id| !id.is_empty()).unwrap_or(mirror.cluster_id);
        // Only a stopped partition may skip a gap, and `status` shows the gap before the partition stops. So wait for the stop.
        let until = Deadline::after(if accepts_gaps { 2 * DOUBT } else { Duration::ZERO });
        while !until.has_passed() && self.has_waiting_partition(name).await {
            sleep(RETRY_PAUSE).await;
        }
        Ok(MirrorChange::Resume { cluster_id, accepts_gaps })
    }

    async fn has_waiting_partition(&self, name: &str) -> bool {
        let status = self.mirrors.status(&self.mirrors.node().image(), name).await;
        status.is_some_and(|it| it.partitions.iter().any(|it| it.state == "waiting"))
    }

    /// Lists what a promotion would leave behind. The list names what only the source has, so it needs the permissions of a change.
    async fn checklist(&self, name: &str) -> Result<Vec<Check>> {
        self.require_rights()?;
        let mirror = self.find(name)?;
        if mirror.is_restore() || matches!(mirror.stage, Stage::Opening | Stage::Promoted) {
            return Ok(Vec::new());
        }
        Ok(checklist::make(&self.mirrors, name, &mirror).await)
    }

    /// Describes where a promoted mirror stopped copying in each partition. Fails if the mirror is not promoted.
    ///
    /// It also requires what `copy-back` needs later: to see all groups, and the settings of the topics.
    fn promotion(&self, name: &str) -> Result<Promotion> {
        self.agent.require(Action::DescribeConfigs, Resource::CLUSTER)?;
        self.agent.require(Action::Describe, Resource::CLUSTER)?;
        let mirror = self.find(name)?;
        Kind::Conflict.unless(
            mirror.stage == Stage::Promoted && !mirror.is_restore(),
            "Only a promoted mirror can be copied back. This one is not promoted, or is a restore from a backup.",
        )?;

        let image = self.mirrors.node().image();
        let mut topics = Vec::new();
        for topic in image.topics_of_mirror(name) {
            self.agent.require(Action::Describe, Resource::topic(&topic.name))?;
            self.agent.require(Action::DescribeConfigs, Resource::topic(&topic.name))?;
            // A partition that was added after the promotion has no seal.
            let ends =
                topic.partitions.iter().map(|it| match it.mirror.as_ref().map(|it| &it.phase) {
                    Some(Phase::Open(seal)) => seal.end,
                    _ => 0,
                });
            topics.push(PromotedTopic {
                name: topic.name.to_string(),
                source_id: topic.mirror.as_ref().map(|it| it.source_id).unwrap_or_default(),
                ends: ends.collect(),
            });
        }
        Ok(Promotion { cluster_id: mirror.cluster_id, choice: mirror.choice, topics })
    }

    /// Takes, renews or ends the lease of a `copy-back` run. That needs the same permission as a commit of the run's offsets.
    async fn claim(&self, claim: &Claim) -> Result<bool> {
        self.promotion(&claim.name)?;
        self.agent
            .require(Action::Read, Resource::group(&format!("{COPY_BACK_GROUP}{}", claim.name)))?;
        claim.submit(self.agent.gateway().remote().node()).await
    }

    /// Builds the change that begins a promotion. Fails if a partition has stopped, or if the expected source cannot be reached.
    async fn promote(&self, name: &str) -> Result<MirrorChange> {
        let mirror = self.find(name)?;
        refuse_restore(&mirror)?;
        if !matches!(mirror.stage, Stage::Opening | Stage::Promoted) {
            let image = self.mirrors.node().image();
            Kind::Conflict.unless(
                !image.mirrored(name).any(|it| matches!(it.1.phase, Phase::Stopped(_))),
                "Partitions have stopped; see 'walser mirror status'. Resume them, delete their topics here, or give --force.",
            )?;

            let without = |error: gateway::Error| {
                unavailable(format_args!("{} Only --force works without it.", error.message))
            };
            self.connect(&mirror.source)
                .await
                .map_err(without)?
                .expect(&mirror.cluster_id)
                .map_err(unavailable)?;
        }
        Ok(MirrorChange::Enter(Stage::Promoting))
    }

    fn delete(&self, name: &str) -> Result<MirrorChange> {
        Kind::Conflict
            .unless(self.find(name)?.stage != Stage::Opening, "The promotion has to end first.")?;
        if self.mirrors.node().image().topics_of_mirror(name).next().is_some() {
            refuse_restore(&self.find(name)?)?;
        }
        Ok(MirrorChange::Delete)
    }

    fn mirror_of(&self, topic: &str) -> Option<String> {
        let image = self.mirrors.node().image();
        let topic = image.topic(topic).filter(|it| it.is_read_only() && self.sees(&it.name))?;
        Some(topic.mirror.as_ref()?.mirror.clone())
    }

    /// The topics that belong to AMQP queues and that the caller may describe. A stream queue has no progress, so its topic is left out.
    fn queue_topics(&self) -> Vec<String> {
        let image = self.mirrors.node().image();
        let topics = image
            .topology()
            .queues()
            .filter(|it| it.owns_topic && !it.rules.is_stream())
            .filter_map(|it| image.topic_by_id(it.topic));
        topics.filter(|it| self.sees(&it.name)).map(|it| it.name.to_string()).collect()
    }

    /// Collects what the former source `cluster_id` needs in order to reverse its promoted mirrors: their merged patterns, the ACLs that
    /// they have copied, and their topics.
    fn promoted(&self, cluster_id: &str) -> Result<(Choice, BTreeSet<Acl>, Vec<Reversal>)> {
        self.agent.require(Action::DescribeConfigs, Resource::CLUSTER)?;
        let image = self.mirrors.node().image();
        let mut choice = Choice::default();
        let mut acls = BTreeSet::new();
        let mut topics = Vec::new();
        for (name, mirror) in image
            .mirrors()
            .filter(|it| it.1.cluster_id == cluster_id && it.1.stage == Stage::Promoted)
        {
            choice.topics.extend_from_slice(&mirror.choice.topics);
            // Keep only the exclusions that all mirrors share. So a topic that one mirror left to another is mirrored back too, and so is
            // a group that moved early.
            if topics.is_empty() {
                choice.excluded.clone_from(&mirror.choice.excluded);
            } else {
                choice.excluded.retain(|it| mirror.choice.excluded.contains(it));
            }

            choice.groups.extend_from_slice(&mirror.choice.groups);
            acls.extend(
                mirror
                    .acls
                    .iter()
                    .filter(|_| self.agent.may(Action::Describe, Resource::CLUSTER))
                    .cloned(),
            );
            choice.acls = choice.acls || mirror.choice.acls;
            choice.schemas = choice.schemas || mirror.choice.schemas;
            topics.extend(
                image.topics_of_mirror(name).filter(|it| self.sees(&it.name)).filter_map(|topic| {
                    // A negative `synced_ms` is a mark about this copy, and not about the log of the former source.
                    let unmarked = |it: &MirroredPartition| MirroredPartition {
                        synced_ms: it.synced_ms.max(0),
                        ..it.clone()
                    };
                    let partitions = topic
                        .mirrored()
                        .map(|(led, it)| (unmarked(it), led.leader_epoch))
                        .collect();
                    Some(Reversal {
                        topic: broker::TopicId(topic.mirror.as_ref()?.source_id),
                        promoted_id: topic.id.0,
                        partitions,
                    })
                }),
            );
        }

        Kind::NotFound.unless(
            !topics.is_empty(),
            "The other cluster has no promoted mirror of this one. Run this at the former source.",
        )?;
        Ok((choice, acls, topics))
    }

    /// Makes this cluster, the former source, a mirror of the promoted cluster `source`. Without `is_meant`, this is a dry run.
    ///
    /// Returns each topic and partition with the offset from which its records here are quarantined.
    #[env::boxed]
    async fn reverse(
        &self,
        name: &str,
        source: String,
        is_meant: bool,
    ) -> Result<Vec<(String, i32, i64)>> {
        self.require_rights()?;
        check_name(name).map_err(|it| Kind::Invalid.because(it))?;
        Kind::Conflict.unless(
            self.find(name).is_err(),
            format_args!("There is a mirror '{name}' already. If it is promoted, remove it with 'walser mirror delete'."),
        )?;

        let other = self.connect(&source).await?;
        let image = self.mirrors.node().image();
        let connection = other.cluster.any().await?;
        Kind::Invalid.unless(
            connection.versions().feature(wire::WALSER).is_some(),
            "Run this at the former source, with a file that names the promoted cluster. Both have to be Walser.",
        )?;

        let request = MirrorRequest::Promoted(image.cluster_id().to_owned());
        let (choice, mut acls, mut reversals): (Choice, BTreeSet<Acl>, Vec<Reversal>) =
            admin::read(&connection.ask_node(request.encode(), SOURCE_WAIT).await?)?;

        // Track the ACLs that the other cluster has copied, so that they are removed here once they are removed there.
        acls.retain(|it| choice.acls && rules::is_copied(it));
        // A topic that is gone here is copied anew.
        reversals.retain(|it| image.topic_by_id(it.topic).is_some() && !is_off("reversal"));
        let mut cuts = Vec::new();
        for (topic, reversal) in
            reversals.iter().filter_map(|it| Some((image.topic_by_id(it.topic)?, it)))
        {
            image.check_reversal(topic, reversal).map_err(|it| Kind::Conflict.because(it))?;
            cuts.extend((0..).zip(&reversal.partitions).filter_map(|(number, (it, _))| {
                match it.phase {
                    Phase::Open(seal) => Some((topic.name.to_string(), number, seal.end)),
                    _ => None,
                }
            }));
        }

        if is_meant {
            let mut mirror = Mirror {
                source,
                cluster_id: other.id(),
                choice: checked(choice)?,
                stage: Stage::Copying,
                acls: BTreeSet::new(),
            };

            // An ACL that also covers topics that are not mirrored stays this cluster's own.
            let config = self.mirrors.node().config();
            let mut scope = Scope::new(&image, &config.mqtt, &mirror);
            for topic in reversals.iter().filter_map(|reversal| image.topic_by_id(reversal.topic)) {
                scope.add_reversed_topic(&topic.name);
            }
            let tracked = scope.confine(&acls).intersection(&acls).cloned().collect();
            mirror.acls = tracked;

            self.change("ReverseMirror", name, async {
                Ok(MirrorChange::Create(Box::new(mirror), reversals))
            })
            .await?;
        }
        Ok(cuts)
    }
}
