//! Decides about the subjects of the schema registry.
//!
//! The ACLs on `@schema:SUBJECT` decide. Where none applies, the permissions on a topic count for
//! its two usual subjects: consumers and producers read them, and producers register.

use std::net::IpAddr;

use access::{Action, Resource, SCHEMAS};

use super::Guard;
use super::permissions::Decision;

impl Guard {
    /// Decides whether a principal at an address may do `action` on a subject.
    #[must_use]
    pub fn explain_schema(&self, who: (&str, IpAddr), action: Action, subject: &str) -> Decision {
        let name = format!("{SCHEMAS}{subject}");
        let of_subject = self.explain_acls(who, action, Resource::topic(&name));

        let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
        // A client could name the resource of another protocol in this way.
        let Some(topic) = topic.filter(|topic| metadata::check_topic_name(topic).is_ok()) else {
            return of_subject;
        };

        let mut on_topic = match action {
            Action::Describe | Action::DescribeConfigs | Action::Read => {
                vec![Action::Read, Action::Write]
            }
            Action::Write => vec![Action::Write],
            _ => Vec::new(),
        };
        match &of_subject {
            // `allow.everyone.if.no.acl.found` must not open the subjects of a topic that has ACLs.
            Decision::NoRule | Decision::Uncovered if !on_topic.is_empty() => {}
            Decision::Uncovered => on_topic.push(action),
            // An ACL for all topics must not open them either, if another ACL denies this topic.
            Decision::Rule(rule) if rule.allows && !rule.name.starts_with('@') => {
                on_topic.push(action);
            }
            _ => return of_subject,
        }

        let of_topic = |action| self.explain_acls(who, action, Resource::topic(topic));
        Decision::first_allowed(on_topic.into_iter().map(of_topic))
    }
}
