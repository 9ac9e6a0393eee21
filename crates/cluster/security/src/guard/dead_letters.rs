//! Checks that dead-letter topics do not bypass ACLs, neither for reading a topic's records nor for
//! writing to a denied topic.

use std::net::IpAddr;

use access::{Acl, Acls, Action, Resource};
use config::SecurityConfig;

use super::permissions::AccessDecision;

impl AccessDecision {
    /// Whether dead letters could leak the records of `source`: some user may not read it, but may
    /// configure `group`, and may write and read its dead-letter topic `target`.
    #[must_use]
    pub fn dead_letters_leak_source(
        config: &SecurityConfig,
        acls: &Acls,
        group: &str,
        source: &str,
        target: &str,
    ) -> bool {
        let group = Resource::group(group);
        let source = Resource::topic(source);
        let target = Resource::topic(target);
        // Only a principal that an ACL on the group or the target names can have these permissions.
        acls.covering(group)
            .chain(acls.covering(target))
            .any(|acl| {
                let subject = (&*acl.principal, sample_address(acl));
                let is_allowed = |action, resource| {
                    AccessDecision::evaluate(config, acls, subject, action, resource).is_allowed()
                };
                is_allowed(Action::AlterConfigs, group)
                    && is_allowed(Action::Write, target)
                    && is_allowed(Action::Read, target)
                    && !is_allowed(Action::Read, source)
            })
    }

    /// Finds an ACL that denies writing the dead-letter topic `target` to a user who may write to
    /// `source`. Records do not name their writer, so any record in `source` may be that user's.
    #[must_use]
    pub fn acl_denying_source_writer<'a>(
        config: &SecurityConfig,
        acls: &'a Acls,
        source: &str,
        target: &str,
    ) -> Option<&'a Acl> {
        let source = Resource::topic(source);
        let target = Resource::topic(target);
        let denials = Vec::from_iter(acls.covering(target).filter(|acl| !acl.allows));

        // Either ACL may be the one that names the user or the address.
        denials.into_iter().find_map(|denial| {
            acls.covering(source).chain([denial]).find_map(|acl| {
                let principal_acl = if denial.principal == "User:*" {
                    acl
                } else {
                    denial
                };
                let writer = (&*principal_acl.principal, sample_address(acl));
                let decision =
                    AccessDecision::evaluate(config, acls, writer, Action::Write, source);
                let is_writer = decision.is_allowed()
                    && !matches!(
                        decision,
                        AccessDecision::NotEnforced | AccessDecision::SuperUser
                    );
                acls.find_denial(
                    &principal_acl.principal,
                    sample_address(acl),
                    Action::Write,
                    target,
                )
                .filter(|_| is_writer)
            })
        })
    }
}

/// A sample address that an ACL applies to. `0.0.0.0` if it applies to any host.
fn sample_address(acl: &Acl) -> IpAddr {
    acl.host
        .split('/')
        .next()
        .and_then(|address| address.parse().ok())
        .unwrap_or([0; 4].into())
}

#[cfg(test)]
mod tests {
    use access::ResourceKind;

    use super::*;

    #[test]
    fn only_a_user_who_sets_the_topic_and_may_not_read_the_source_counts() {
        let mut config = config::BrokerConfig::default().security;
        config.enforces_acls = true;
        let mut acls = Acls::default();
        for (kind, name, reveals) in [
            (ResourceKind::Topic, "dlq.own", false),
            (ResourceKind::Group, "workers", true),
            (ResourceKind::Topic, "pay", false),
        ] {
            let name = name.to_owned();
            let principal = "User:eve".into();
            let host = "10.0.0.0/8".into();
            acls.insert(Acl {
                kind,
                name,
                is_prefix: false,
                principal,
                host,
                action: Action::All,
                allows: true,
            });
            assert_eq!(
                AccessDecision::dead_letters_leak_source(
                    &config, &acls, "workers", "pay", "dlq.own"
                ),
                reveals,
                "{acls:?}"
            );
        }
    }
}
