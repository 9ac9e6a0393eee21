//! Follows the source's ACLs on topics, groups and transactional ids.
//!
//! Rules on the cluster stay behind: with them, the source could make anybody an administrator here.

use std::collections::BTreeSet;

use broker::access::{Acl, ResourceKind};
use metadata::mirrors::MirrorChange;

use super::round::{Round, Text};

pub(super) async fn follow(round: &Round<'_>) -> Result<(), String> {
    if !round.mirror.choice.acls {
        return Ok(());
    }
    let copying = async {
        let is_copied = |it: &Acl| {
            matches!(
                it.kind,
                ResourceKind::Topic | ResourceKind::Group | ResourceKind::TransactionalId
            )
        };
        let wanted =
            BTreeSet::from_iter(round.theirs().acls().await.text()?.into_iter().filter(is_copied));
        let (image, guard) = (round.image(), &round.mirrors.remote.guard);
        let own = image.mirror(round.name).into_iter().flat_map(|it| &it.acls);
        let removed =
            own.filter(|it| !wanted.contains(it)).map(|it| format!("remove the rule: {it}"));
        let added = wanted
            .iter()
            .filter(|it| !image.policy().acls().contains(it))
            .map(|it| format!("add the rule: {it}"));
        let changes = Vec::from_iter(removed.chain(added));
        if !changes.is_empty() {
            round.change(MirrorChange::Rules(wanted)).await?;
        }
        for change in changes {
            guard.changed(
                &guard.own_node(),
                "ChangePolicy",
                &change,
                &format!("done by the mirror {}", round.name),
            );
        }
        Ok(())
    };
    copying.await.map_err(|error: String| format!("the ACLs are not copied: {error}"))
}
