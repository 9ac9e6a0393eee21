//! Remembers the ACLs with a mistake. Finding them visits all ACLs, which is too much for each
//! health check and each scrape of the metrics.

use std::sync::Arc;

use broker::access::{Acl, Policy, PolicyMistake};

/// The result of the last search.
#[derive(Default)]
pub(crate) struct AclMistakes {
    /// What was searched.
    policy: Arc<Policy>,
    super_users: Vec<String>,
    pub found: Vec<(Acl, PolicyMistake)>,
}

impl AclMistakes {
    /// Searches again if the ACLs or the super users have changed.
    pub fn update(&mut self, policy: &Arc<Policy>, super_users: &[String]) {
        if std::ptr::eq(self.policy.acls(), policy.acls()) && self.super_users == super_users {
            return;
        }

        let with_mistake = |acl: &Acl| {
            let mistake = acl.find_mistake(super_users)?;
            Some((acl.clone(), mistake))
        };
        *self = AclMistakes {
            policy: policy.clone(),
            super_users: super_users.to_vec(),
            found: policy.acls().iter().filter_map(with_mistake).collect(),
        };
    }
}
