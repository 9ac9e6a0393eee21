//! Keeps other protocols out of the topics that belong to AMQP queues alone.
//!
//! This holds whatever the ACLs allow. AMQP itself asks only the ACLs, and knows the connection
//! that owns an exclusive queue.

use std::sync::Arc;

use access::Action;
use config::AMQP_ONLY;
use metadata::quorum::{Change, Observer, Quorum};
use metadata::{ConfigResource, Image};

use super::Guard;
use super::permissions::Decision;

impl Guard {
    /// Follows the queues of the cluster from now on.
    ///
    /// The policy arrives through [`Guard::set_policy`] a moment after its change. That would be too
    /// late here, because a new queue would be open to other protocols for that moment.
    pub fn follow_queues(self: &Arc<Guard>, quorum: &Quorum) {
        if !self.is_open() {
            self.advance_image(&quorum.observe(self.clone()));
        }
    }

    fn advance_image(&self, image: &Arc<Image>) {
        self.image
            .rcu(|known| Arc::clone(if known.version() > image.version() { known } else { image }));
    }

    /// Whether `topic` belongs to a queue that no ACL lets this principal read as a topic.
    #[must_use]
    pub fn is_closed_queue(&self, principal: &str, topic: &str) -> bool {
        self.refusal_by_queue(principal, Action::Read, topic).is_some()
    }

    /// The refusal for a principal that uses the topic of a queue as a topic, if there is one.
    pub(super) fn refusal_by_queue(
        &self,
        principal: &str,
        action: Action,
        topic: &str,
    ) -> Option<Decision> {
        let takes_or_changes =
            matches!(action, Action::Read | Action::Delete | Action::Alter | Action::AlterConfigs);
        if !takes_or_changes && action != Action::Write {
            return None;
        }

        let image = self.image.load();
        let queue = image.topology().queue_of(image.topic(topic)?.id)?;
        if !queue.owns_topic {
            return None;
        }

        // A super user may look into any queue. But if it writes, it may be a producer that takes
        // the topic for its own, and would hand its records to the user who declared the queue.
        let is_exempt = action != Action::Write && self.is_super_user(principal);
        let is_amqp_only = || {
            let settings = image.config(&ConfigResource::Topic(topic.to_owned()));
            settings.and_then(|all| all.get(AMQP_ONLY)).is_some_and(|value| value == "true")
        };
        if is_exempt {
            None
        } else if takes_or_changes && queue.declared.owner.is_some() {
            Some(Decision::ExclusiveQueue)
        } else if matches!(action, Action::Read | Action::Write) && is_amqp_only() {
            Some(Decision::AmqpOnly)
        } else {
            None
        }
    }
}

impl Observer for Guard {
    fn changed(&self, change: &Change) {
        self.advance_image(&change.image);
    }
}
