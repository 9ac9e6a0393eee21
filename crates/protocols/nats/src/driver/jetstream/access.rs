//! What a stream asks of its node: the permissions of a user, and the subscribers of the cluster.

use broker::access::{Action, Resource};
use broker::activity::drops::{self, DropDetails};
use streams::{Audience, Caller, Creator, Readiness};

use crate::driver::reserved::is_reserved;
use crate::driver::router::SubjectRouter;
use crate::driver::signal::Identity;
use crate::driver::sink::BufferLevel;
use crate::driver::table::Subscriber;

/// A user of one stream.
pub(super) struct StreamUser<'a> {
    pub router: &'a SubjectRouter,
    pub identity: &'a Identity,
    pub stream: &'a str,
}

impl Caller for StreamUser<'_> {
    fn as_creator(&self) -> Creator {
        Creator {
            principal: self.identity.principal.clone(),
            address: self.identity.address,
        }
    }

    fn may_read(&self, filter: &str) -> bool {
        let Identity { principal, address } = self.identity;
        self.router.auth().permits_whole_nats_filter(
            (principal, *address),
            Action::Read,
            (filter, self.stream),
        )
    }

    fn may_join(&self, name: &str) -> bool {
        let Identity { principal, address } = self.identity;
        let auth = self.router.auth();
        auth.is_auth_disabled()
            || auth.permits_principal((principal, *address), Action::Read, Resource::group(name))
    }

    fn may_deliver_to(&self, subject: &str) -> bool {
        let table = self.router.table.read();
        if subjects::inbox_of(subject).is_some() {
            return !table.inbox_owners.is_owned_by_other(subject, self.identity);
        }

        let Identity { principal, address } = self.identity;
        let is_taken = is_reserved(subject)
            || subject.starts_with("$JS.")
            || table.services.find_covering(subject).is_some()
            || table.streams.find(subject).is_some();
        !is_taken
            && self.router.auth().permits_nats_subject(
                (principal, *address),
                Action::Write,
                (subject, ""),
            )
    }
}

impl Audience for SubjectRouter {
    fn of_inbox(&self, inbox: &str) -> Readiness {
        let table = self.table.read();
        let selection = table.subject_tree.select(inbox);
        readiness_of(
            selection
                .ungrouped()
                .chain(selection.members(None, None, 0)),
        )
    }

    /// A wildcard does not count, or a tool that watches all subjects would consume the messages.
    fn of_deliver_subject(&self, subject: &str, group: &str) -> Readiness {
        let table = self.table.read();
        let selection = table.subject_tree.with_exact_filter(subject);
        match group {
            "" => readiness_of(selection.ungrouped()),
            group => readiness_of(selection.members(Some(group), None, 0)),
        }
    }

    fn may_receive(&self, target: &str, stream: &str, subject: &str) -> bool {
        if self.auth().is_auth_disabled() {
            return true;
        }
        let table = self.table.read();
        let selection = table.subject_tree.with_exact_filter(target);
        let mut subscribers = selection
            .ungrouped()
            .chain(selection.members(None, None, 0));
        let may_receive =
            subscribers.any(|subscriber| self.may_read(subscriber.identity(), subject, stream));
        if !may_receive {
            let details = DropDetails {
                topic: Some(stream),
                partition_offset: None,
                detail: "a push consumer waits, because its subscribers may not read its next message",
            };
            drops::record("nats", "denied", 1, details);
        }
        may_receive
    }

    /// An inbox needs no ACL, and the subscriber of a durable consumer may be another user.
    fn may_send(&self, creator: &Creator, target: &str) -> bool {
        let user = (&*creator.principal, creator.address);
        subjects::inbox_of(target).is_some()
            || self
                .auth()
                .permits_nats_subject(user, Action::Write, (target, ""))
    }
}

/// The slowest subscriber decides, because any of them may get the next message.
fn readiness_of<'a>(subscribers: impl Iterator<Item = &'a Subscriber>) -> Readiness {
    let mut readiness = Readiness::Absent;
    for subscriber in subscribers {
        match subscriber.as_local() {
            Some(subscription) if subscription.is_exhausted() => {}
            Some(subscription) if subscription.client.sink.buffer_level() != BufferLevel::Low => {
                return Readiness::Lagging;
            }
            _ => readiness = Readiness::Ready,
        }
    }
    readiness
}
