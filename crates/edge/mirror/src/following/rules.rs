//! Follows the source's ACLs on topics, groups and transactional ids.
//!
//! ACLs on the cluster are not copied: with them, the source could make anybody an administrator here.
//! Those on topics are narrowed to the mirrored ones; see [`super::scope`].

use std::collections::BTreeSet;

use broker::access::{Acl, Change, Policy, ResourceKind};
use metadata::mirrors::MirrorChange;

use super::revocations;
use super::round::{ErrorAsText, Round};
use super::scope::Scope;
use crate::copy_sources;

pub(crate) fn is_copied(rule: &Acl) -> bool {
    matches!(rule.kind, ResourceKind::Topic | ResourceKind::Group | ResourceKind::TransactionalId)
}

/// Decides which of the source's ACLs the mirror should have, given that it has `own` now. Also returns those that this cluster refuses.
///
/// While a refused ACL is a denial, ACLs that allow can be removed, but none is added.
fn usable(
    theirs: BTreeSet<Acl>,
    own: &BTreeSet<Acl>,
    policy: &Policy,
) -> (BTreeSet<Acl>, Vec<Acl>) {
    let is_usable =
        |it: &Acl| policy.acls().contains(it) || policy.check(&Change::AddAcl(it.clone())).is_ok();
    let (mut wanted, refused): (BTreeSet<_>, BTreeSet<_>) = theirs.into_iter().partition(is_usable);
    if refused.iter().any(|it| !it.allows) {
        wanted.retain(|it| !it.allows || own.contains(it));
    }
    (wanted, Vec::from_iter(refused))
}

/// Copies the source's revoked keys and ACLs, and writes each change to the audit log. Returns a problem for each revocation or ACL that
/// this cluster refuses, or an error if one of those ACLs is a denial. No round follows one that `is_last`, so it also fails for a
/// postponed revocation.
pub(super) async fn follow(round: &Round<'_>, is_last: bool) -> Result<Vec<String>, String> {
    if !round.mirror.choice.acls {
        return Ok(Vec::new());
    }
    let copying = async {
        let theirs =
            BTreeSet::from_iter(round.theirs().acls().await.text()?.into_iter().filter(is_copied));
        let connection = round.source.cluster.any().await.text()?;
        copy_sources::follow(round.mirrors, round.mirror, &connection).await?;
        let not_revoked = revocations::follow(round.mirrors, &connection).await?;
        if is_last && let Some(postponed) = not_revoked.postponed.first() {
            return Err(postponed.clone());
        }
        let mut problems = [not_revoked.postponed, not_revoked.refused].concat();

        let source_topics = round.source.cluster.topics().await.text()?;
        let image = round.image();
        let config = round.mirrors.node().config();
        let mut scope = Scope::new(&image, &config.mqtt, round.mirror);
        for topic in source_topics.iter().filter(|topic| !topic.is_internal) {
            scope.add_source_topic(&topic.name);
        }

        let guard = &round.mirrors.remote.guard;
        let own = &image.mirror(round.name).unwrap_or(round.mirror).acls;
        let (wanted, refused) = usable(scope.confine(&theirs), own, image.policy());
        let removed = own.difference(&wanted).map(|it| format!("remove the rule: {it}"));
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

        if let Some(it) = refused.iter().find(|it| !it.allows) {
            return Err(format!(
                "none that allows is added, because this cluster refuses the ACL: {it}"
            ));
        }
        problems.extend(refused.iter().map(|it| format!("this cluster refuses the ACL: {it}")));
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
            .map(|it| Acl::allowing("User:a", Action::Read, Resource::topic(it)));
        let own = BTreeSet::from([kept.clone(), revoked]);
        for (allows, expected) in
            [(true, vec![kept.clone(), new.clone()]), (false, vec![kept.clone()])]
        {
            let bad = Acl { host: "app.example.com".to_owned(), allows, ..new.clone() };
            let theirs = BTreeSet::from([kept.clone(), new.clone(), bad.clone()]);
            assert_eq!(
                usable(theirs, &own, &Policy::default()),
                (BTreeSet::from_iter(expected), vec![bad])
            );
        }
    }
}
