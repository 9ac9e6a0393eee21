//! The limits on groups and offsets. A group has no owner, so all groups that one ACL allows share
//! one limit.

use access::share::{fits_user_limit, values_with_prefix};

use super::GroupShard;
use crate::limits::{GROUPS_PER_SHARD_MAX, OFFSETS_PER_SHARD_MAX};

impl GroupShard {
    pub(super) fn has_capacity_for_group(&self, id: &str) -> bool {
        self.groups.contains_key(id)
            || fits_user_limit((self.groups.len(), GROUPS_PER_SHARD_MAX), 1, || {
                values_with_prefix(&self.groups, self.cluster.acl_scope(id)).count()
            })
    }

    /// Whether the group may add `added_count` committed offsets to the shard. Near the shard's
    /// limit, the groups whose ids one prefix ACL allows (a scope) get only a part of it together.
    pub(super) fn has_capacity_for_offsets(&self, group_id: &str, added_count: usize) -> bool {
        let used = self.offset_count + self.pending_offsets.len();
        match (added_count > 0)
            .then(|| self.cluster.acl_scope(group_id))
            .flatten()
        {
            None => used + added_count <= OFFSETS_PER_SHARD_MAX,
            scope => fits_user_limit((used, OFFSETS_PER_SHARD_MAX), added_count, || {
                values_with_prefix(&self.groups, scope)
                    .map(|group| group.offsets.len())
                    .sum()
            }),
        }
    }
}
