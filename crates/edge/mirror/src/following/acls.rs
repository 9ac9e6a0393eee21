//! Follows the source's ACLs on topics, groups and transactional ids.
//!
//! ACLs on the cluster are not copied: with them, the source could make anybody an administrator
//! here. Those on topics are narrowed to the mirrored ones; see [`super::scope`].

use std::collections::BTreeSet;

use broker::access::{Acl, Policy, PolicyChange, ResourceKind};
use metadata::mirrors::MirrorChange;

use super::revocations;
use super::scope::AclScope;
use super::sync_context::{ErrorAsText, SyncContext, SyncKind};
use crate::copy_sources;

pub(crate) fn is_mirrored_kind(acl: &Acl) -> bool {
    matches!(
        acl.kind,
        ResourceKind::Topic | ResourceKind::Group | ResourceKind::TransactionalId
    )
}

/// Decides which of the source cluster's ACLs the mirror should install. It has installed `current`
/// so far. Returns the ACLs to have, and those that this cluster's policy rejects.
///
/// If a deny ACL is rejected, no new allow ACL is added, because it might grant what the source
/// denies.
fn plan_acls(
    source_acls: BTreeSet<Acl>,
    current: &BTreeSet<Acl>,
    policy: &Policy,
) -> (BTreeSet<Acl>, Vec<Acl>) {
    let is_usable = |acl: &Acl| {
        policy.acls().contains(acl) || policy.check(&PolicyChange::AddAcl(acl.clone())).is_ok()
    };
    let (mut desired, rejected): (BTreeSet<_>, BTreeSet<_>) =
        source_acls.into_iter().partition(is_usable);
    if rejected.iter().any(|acl| !acl.allows) {
        desired.retain(|acl| !acl.allows || current.contains(acl));
    }
    (desired, Vec::from_iter(rejected))
}

/// Copies the source cluster's revoked certificate keys and its ACLs on mirrored resources, and
/// writes each change to the audit log. Returns a problem for each revocation or ACL that this
/// cluster rejects, or an error if one of those ACLs is a denial.
///
/// No sync follows the final one, so that also fails for a postponed revocation.
pub(super) async fn sync_acls(
    sync: &SyncContext<'_>,
    kind: SyncKind,
) -> Result<Vec<String>, String> {
    if !sync.mirror.choice.acls {
        return Ok(Vec::new());
    }
    let copying = async {
        let source_acls = BTreeSet::from_iter(
            sync.source_admin()
                .list_acls()
                .await
                .err_to_string()?
                .into_iter()
                .filter(is_mirrored_kind),
        );
        let connection = sync.source.cluster.connect_to_any().await.err_to_string()?;
        copy_sources::sync_copy_sources(sync.mirrors, sync.mirror, &connection).await?;
        let not_revoked = revocations::sync_revoked_keys(sync.mirrors, &connection).await?;
        if kind == SyncKind::Final
            && let Some(postponed) = not_revoked.postponed.first()
        {
            return Err(postponed.clone());
        }
        let mut problems = [not_revoked.postponed, not_revoked.rejected].concat();

        let source_topics = sync.source.cluster.topics().await.err_to_string()?;
        let image = sync.image();
        let config = sync.mirrors.node().config();
        let mut scope = AclScope::new(&image, &config.mqtt, sync.mirror);
        for topic in source_topics.iter().filter(|topic| !topic.is_internal) {
            scope.add_source_topic(&topic.name);
        }

        let guard = &sync.mirrors.internal_client.guard;
        let current = &image.mirror(sync.mirror_name).unwrap_or(sync.mirror).acls;
        let (desired, rejected) = plan_acls(
            scope.narrow_to_mirrored(&source_acls),
            current,
            image.policy(),
        );
        let removed = current
            .difference(&desired)
            .map(|acl| format!("remove the rule: {acl}"));
        let added = desired
            .iter()
            .filter(|acl| !image.policy().acls().contains(acl))
            .map(|acl| format!("add the rule: {acl}"));
        let changes = Vec::from_iter(removed.chain(added));
        if !changes.is_empty() {
            sync.submit_change(MirrorChange::SetAcls(desired)).await?;
        }

        for change in changes {
            guard.audit_change(
                &guard.local_node_caller(),
                "ChangePolicy",
                &change,
                &format!("done by the mirror {}", sync.mirror_name),
            );
        }

        if let Some(denial) = rejected.iter().find(|acl| !acl.allows) {
            return Err(format!(
                "none that allows is added, because this cluster refuses the ACL: {denial}"
            ));
        }
        problems.extend(
            rejected
                .iter()
                .map(|acl| format!("this cluster refuses the ACL: {acl}")),
        );
        Ok(problems)
    };
    copying.await.map_err(|error: String| format!("the ACLs are not copied: {error}; 'walser mirror set --acls=false' goes on without them"))
}

#[cfg(test)]
mod tests {
    use broker::access::{Action, Resource};

    use super::*;

    #[test]
    fn a_refused_rule_holds_up_no_revocation() {
        let [kept, revoked, new] = ["kept", "revoked", "new"]
            .map(|name| Acl::allowing("User:a", Action::Read, Resource::topic(name)));
        let own = BTreeSet::from([kept.clone(), revoked]);
        for (allows, expected) in [
            (true, vec![kept.clone(), new.clone()]),
            (false, vec![kept.clone()]),
        ] {
            let bad = Acl {
                host: "app.example.com".to_owned(),
                allows,
                ..new.clone()
            };
            let theirs = BTreeSet::from([kept.clone(), new.clone(), bad.clone()]);
            assert_eq!(
                plan_acls(theirs, &own, &Policy::default()),
                (BTreeSet::from_iter(expected), vec![bad])
            );
        }
    }
}
