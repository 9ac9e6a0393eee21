//! The limits on groups and offsets. A group has no owner, so all groups that one ACL allows share one limit.

use access::share::{admits, in_scope};

use super::GroupShard;
use crate::limits::{GROUPS_PER_SHARD_MAX, OFFSETS_PER_SHARD_MAX};

impl GroupShard {
    pub(super) fn has_room_for_group(&self, id: &str) -> bool {
        self.groups.contains_key(id)
            || admits((self.groups.len(), GROUPS_PER_SHARD_MAX), 1, || {
                in_scope(&self.groups, self.cluster.scope(id)).count()
            })
    }

    pub(super) fn has_room_for_offsets(&self, id: &str, more: usize) -> bool {
        let used = self.offsets + self.unsettled.len();
        match (more > 0).then(|| self.cluster.scope(id)).flatten() {
            None => used + more <= OFFSETS_PER_SHARD_MAX,
            scope => admits((used, OFFSETS_PER_SHARD_MAX), more, || {
                in_scope(&self.groups, scope).map(|it| it.offsets.len()).sum()
            }),
        }
    }
}
