//! Decides about the subjects of the schema registry.
//!
//! The ACLs on `@schema:SUBJECT` decide. Where none applies, the permissions on a topic count for
//! its two usual subjects: consumers and producers read them, and producers register.

use std::net::IpAddr;

use access::{Action, Resource, SCHEMA_ACL_PREFIX};

use super::SecurityGuard;
use super::permissions::AccessDecision;

impl SecurityGuard {
    /// Decides whether a principal at an address may do `action` on a subject of the schema
    /// registry. The subject's ACLs decide first. For `TOPIC-key` and `TOPIC-value`, the
    /// permissions on the topic also count: consumers and producers may read the schemas, and
    /// producers may register them.
    #[must_use]
    pub fn explain_schema(
        &self,
        principal_and_address: (&str, IpAddr),
        action: Action,
        subject: &str,
    ) -> AccessDecision {
        let name = format!("{SCHEMA_ACL_PREFIX}{subject}");
        let subject_decision =
            self.explain_acls(principal_and_address, action, Resource::topic(&name));

        let topic = subject
            .strip_suffix("-value")
            .or_else(|| subject.strip_suffix("-key"));
        // ACLs for other protocols are topic ACLs whose names are invalid as topics. A client must
        // not reach those through a subject's name.
        let Some(topic) = topic.filter(|topic| metadata::check_topic_name(topic).is_ok()) else {
            return subject_decision;
        };

        let mut topic_actions = match action {
            Action::Describe | Action::DescribeConfigs | Action::Read => {
                vec![Action::Read, Action::Write]
            }
            Action::Write => vec![Action::Write],
            _ => Vec::new(),
        };
        match &subject_decision {
            // `allow.everyone.if.no.acl.found` must not open the subjects of a topic that has ACLs.
            AccessDecision::NoAllowingAcl | AccessDecision::AllowedWithoutAcl
                if !topic_actions.is_empty() => {}
            AccessDecision::AllowedWithoutAcl => topic_actions.push(action),
            // An ACL for all topics also matches subjects; those meant for subjects begin with `@`.
            // Check the topic too, because another ACL may deny it.
            AccessDecision::Acl(acl) if acl.allows && !acl.name.starts_with('@') => {
                topic_actions.push(action);
            }
            _ => return subject_decision,
        }

        let decide_on_topic =
            |action| self.explain_acls(principal_and_address, action, Resource::topic(topic));
        AccessDecision::first_allowed(topic_actions.into_iter().map(decide_on_topic))
    }
}
