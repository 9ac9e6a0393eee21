//! Keeps other protocols out of the topics that belong to AMQP queues alone.
//!
//! This holds whatever the ACLs allow. AMQP itself asks only the ACLs, and knows the connection
//! that owns an exclusive queue.

use std::sync::Arc;

use access::Action;
use config::AMQP_ONLY;
use metadata::quorum::{Change, Observer, Quorum};
use metadata::{ConfigResource, Image};

use super::SecurityGuard;
use super::permissions::AccessDecision;

impl SecurityGuard {
    /// Starts to observe the metadata image, which tells which topics belong to AMQP queues.
    ///
    /// The policy arrives through [`SecurityGuard::set_policy`] a moment after its change. That
    /// would be too late here, because a new queue would be open to other protocols for that
    /// moment.
    pub fn observe_queues(self: &Arc<SecurityGuard>, quorum: &Quorum) {
        if !self.is_auth_disabled() {
            self.advance_image(&quorum.observe(self.clone()));
        }
    }

    fn advance_image(&self, image: &Arc<Image>) {
        self.image.rcu(|current| {
            Arc::clone(if current.version() > image.version() {
                current
            } else {
                image
            })
        });
    }

    /// Whether `topic` belongs to a queue that no ACL lets this principal read as a topic.
    #[must_use]
    pub fn is_reserved_for_queue(&self, principal: &str, topic: &str) -> bool {
        self.queue_denial(principal, Action::Read, topic).is_some()
    }

    /// Denies other protocols the use of a topic that stores an AMQP queue. That applies if the
    /// queue is exclusive to one connection (has an owner), or if the topic has the config
    /// `AMQP_ONLY`. `None` if the ACLs alone decide.
    pub(super) fn queue_denial(
        &self,
        principal: &str,
        action: Action,
        topic: &str,
    ) -> Option<AccessDecision> {
        let reads_or_alters = matches!(
            action,
            Action::Read | Action::Delete | Action::Alter | Action::AlterConfigs
        );
        if !reads_or_alters && action != Action::Write {
            return None;
        }

        let image = self.image.load();
        let queue = image.topology().queue_of(image.topic(topic)?.id)?;
        if !queue.owns_topic {
            return None;
        }

        // A super user may read any queue. But one that writes may be a producer that mistakes the
        // topic for its own, and would hand its records to the user who declared the queue.
        let is_exempt = action != Action::Write && self.is_super_user(principal);
        let is_amqp_only = || {
            let settings = image.config(&ConfigResource::Topic(topic.to_owned()));
            settings
                .and_then(|configs| configs.get(AMQP_ONLY))
                .is_some_and(|value| value == "true")
        };
        if is_exempt {
            None
        } else if reads_or_alters && queue.declaration.owner.is_some() {
            Some(AccessDecision::ExclusiveQueue)
        } else if matches!(action, Action::Read | Action::Write) && is_amqp_only() {
            Some(AccessDecision::AmqpOnly)
        } else {
            None
        }
    }
}

impl Observer for SecurityGuard {
    fn changed(&self, change: &Change) {
        self.advance_image(&change.image);
    }
}
