//! Keeps the settings of a group from showing a user the records that others have read in it.

use access::{Acls, Action, Resource};
use config::SecurityConfig;

use super::permissions::Decision;

impl Decision {
    /// Whether a user who may not read `source` can have chosen `target` for the dead letters of a group, and can read that.
    #[must_use]
    pub fn reveals_letters(
        config: &SecurityConfig,
        acls: &Acls,
        group: &str,
        (source, target): (&str, &str),
    ) -> bool {
        let (group, source, target) =
            (Resource::group(group), Resource::topic(source), Resource::topic(target));
        acls.covering(group).chain(acls.covering(target)).any(|acl| {
            let address = acl.host.split('/').next().and_then(|it| it.parse().ok());
            let who = (&*acl.principal, address.unwrap_or([0; 4].into()));
            let may =
                |action, resource| Decision::of(config, acls, who, action, resource).is_allowed();
            may(Action::AlterConfigs, group)
                && may(Action::Write, target)
                && may(Action::Read, target)
                && !may(Action::Read, source)
        })
    }
}

#[cfg(test)]
mod tests {
    use access::{Acl, ResourceKind};

    use super::*;

    #[test]
    fn only_a_user_who_sets_the_topic_and_may_not_read_the_source_counts() {
        let mut config = config::BrokerConfig::default().security;
        config.is_enforced = true;
        let mut acls = Acls::default();
        for (kind, name, reveals) in [
            (ResourceKind::Topic, "dlq.own", false),
            (ResourceKind::Group, "workers", true),
            (ResourceKind::Topic, "pay", false),
        ] {
            let (name, principal, host) = (name.to_owned(), "User:eve".into(), "10.0.0.0/8".into());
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
                Decision::reveals_letters(&config, &acls, "workers", ("pay", "dlq.own")),
                reveals,
                "{acls:?}"
            );
        }
    }
}
