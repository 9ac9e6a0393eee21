//! Tells a redrive what the settings and the ACLs say about the origin that a dead letter names.

use broker::access::RETRY_PREFIX;
use std::collections::BTreeSet;

use broker::Image;
use broker::access::{Action, Resource};
use broker::groups::OFFSETS_TOPIC;
use broker::security::Decision;
use broker::topology::{Queue, Target, Topology};
use client::Admin;
use dead_letters::{Claim, Trust};
use messages::UNRESOLVED;
use subjects::service::Mode;
use wire::ErrorCode;

use crate::agent::Agent;
use crate::error::Result;

impl Agent {
    /// Decides how far a redrive can trust the source topic that a dead letter claims. The caller must be allowed to redrive it.
    #[env::boxed]
    pub async fn trust(&self, claim: &Claim) -> Result<Trust> {
        if self.gateway.guard().is_open() {
            return Ok(Trust::Open);
        }

        self.require(Action::Read, Resource::topic(&claim.topic))?;
        self.require_change(Action::Write, &claim.source)?;
        if !self.is_related(claim).await? {
            return Ok(Trust::Unrelated);
        }

        Ok(Trust::Related {
            is_forgeable: self.is_forgeable(claim),
            may_compare: self.may(Action::Read, Resource::topic(&claim.source)),
        })
    }

    /// Whether the claimed source topic really sends its dead letters to the claim's dead-letter topic.
    async fn is_related(&self, Claim { topic, source, group, .. }: &Claim) -> Result<bool> {
        let config = self.gateway.config();
        let Some(group) = group else {
            let image = self.gateway.image();
            let ends = queue_of(&image, source).zip(queue_of(&image, topic));
            return Ok(ends.is_some_and(|(from, to)| sends_letters(image.topology(), from, to)));
        };

        if **topic == config.dead_letter_topic_of(&format!("{UNRESOLVED}{source}")) {
            return Ok(true);
        }

        let settings = self.gateway.group_settings(group);
        let is_chosen = [&settings.queue, &settings.leases]
            .iter()
            .any(|it| it.dead_letter_topic.as_ref() == Some(topic));
        let is_its_topic = is_chosen || **topic == config.dead_letter_topic_of(group);
        Ok(is_its_topic && Box::pin(self.has_read(group, source)).await?)
    }

    /// Whether a group has a queue or an offset in a topic. Only a user who may read the topic can give it one.
    async fn has_read(&self, group: &str, topic: &str) -> Result<bool> {
        // Looking for a coordinator would create the offsets topic.
        if self.gateway.topic(OFFSETS_TOPIC).is_err() {
            return Ok(false);
        }

        let admin = Admin::new(&self.gateway.peers.cluster().await?);
        let asking = async {
            Ok(admin.share_topics(group).await?.iter().any(|it| it == topic)
                || admin
                    .group_offsets(group, None)
                    .await?
                    .iter()
                    .any(|it| *it.place.topic == *topic))
        };

        asking.await.or_else(|error: client::ClientError| match error.code() {
            Some(ErrorCode::GroupIdNotFound | ErrorCode::InvalidGroupId) => Ok(false),
            _ => Err(error.into()),
        })
    }

    /// Whether a user who may not write to the source topic could create a dead letter with arbitrary content.
    fn is_forgeable(&self, Claim { topic, source, group, has_offset }: &Claim) -> bool {
        let config = self.gateway.config();
        let image = self.gateway.image();
        // Topic mappings for MQTT topics and NATS subjects let further users write to such topics.
        let is_mapped = config.maps_names_to(topic)
            || image.services().iter().any(|it| matches!(it.1, Mode::Bound(it) if it == topic));

        // A message of the retry topic names its source itself.
        let retries = group.as_deref().map(|it| [RETRY_PREFIX, it].concat());
        let permissions = [
            Some((Action::Write, Resource::topic(topic))),
            retries.as_deref().map(|it| (Action::Write, Resource::topic(it))),
            group.as_deref().filter(|_| !has_offset).map(|it| (Action::Read, Resource::group(it))),
        ];
        let policy = self.gateway.guard().policy();
        is_mapped
            || permissions.into_iter().flatten().any(|permission| {
                Decision::has_outsider(&config.security, policy.acls(), permission, source)
            })
    }
}

fn queue_of<'a>(image: &'a Image, topic: &str) -> Option<&'a Queue> {
    image.topology().queue_of(image.topic(topic)?.id).map(|it| &**it)
}

/// Whether the dead-letter exchange of a queue leads to another queue, with any routing key.
fn sends_letters(topology: &Topology, from: &Queue, to: &Queue) -> bool {
    let host = &from.declared.name.host;
    let name = &to.declared.name;
    let first = if name.host == *host { from.rules.dead_letter_exchange.as_deref() } else { None };
    let mut seen = BTreeSet::new();
    let mut waiting = Vec::from_iter(first);
    while let Some(next) = waiting.pop() {
        let Some(exchange) = topology.exchange(host, next) else { continue };
        let is_first_visit = seen.insert(next);
        if !is_first_visit {
            continue;
        }

        if next.is_empty()
            && from.rules.dead_letter_key.as_deref().is_none_or(|it| *it == *name.local)
        {
            return true;
        }

        waiting.extend(exchange.alternate());
        for binding in topology.bindings_from(&exchange.name, "") {
            match &binding.target {
                Target::Queue(queue) if **queue == *name.local => return true,
                Target::Queue(_) => {}
                Target::Exchange(exchange) => waiting.push(exchange),
            }
        }
    }
    false
}
