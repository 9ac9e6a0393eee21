//! The limits on groups and offsets. A group has no owner, so all groups that one ACL allows share one limit.

use access::share::{admits, in_scope};

use super::GroupShard;
use crate::limits::{GROUPS_PER_SHARD_MAX, OFFSETS_PER_SHARD_MAX};

impl GroupShard {
    pub(super) fn has_capacity_for_group(&self, id: &str) -> bool {
        self.groups.contains_key(id)
            || admits((self.groups.len(), GROUPS_PER_SHARD_MAX), 1, || {
                in_scope(&self.groups, self.cluster.scope(id)).count()
            })
    }

    /// Whether the group may add `added_count` offsets to the shard. Near the limit, the groups that one ACL allows share a part of it.
    pub(super) fn has_capacity_for_offsets(&self, group_id: &str, added_count: usize) -> bool {
        let used = self.offset_count + self.pending_offsets.len();
        match (added_count > 0).then(|| self.cluster.scope(group_id)).flatten() {
            None => used + added_count <= OFFSETS_PER_SHARD_MAX,
            scope => admits((used, OFFSETS_PER_SHARD_MAX), added_count, || {
                in_scope(&self.groups, scope).map(|group| group.offsets.len()).sum()
            }),
        }
    }
}
