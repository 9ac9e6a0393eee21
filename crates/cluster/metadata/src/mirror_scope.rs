//! Keeps the ACLs that a mirror copies away from the cluster's own topics.
//!
//! Invariant: until its promotion, no ACL of a mirror covers a topic that is not mirrored from its
//! source. A pattern that would is replaced with one literal ACL for each mirrored topic in it.

use std::collections::BTreeSet;

use access::{Acl, Action, Resource, ResourceKind, SUBJECTS, WILDCARD, principal_of};

use crate::image::Image;
use crate::image::topic::TopicImage;

/// The topics of a cluster, sorted by whether the ACLs of one source may cover them.
#[derive(Debug, Default)]
pub struct MirrorScope<'a> {
    /// The topics that are mirrored from the source, by any mirror, or soon will be.
    pub mirrored: BTreeSet<&'a str>,
    /// Further topics of the source. Their denials also apply to their mirrored dead letters.
    pub sources: BTreeSet<&'a str>,
    /// The topics that the users of this cluster have, or that come from another source.
    pub local: BTreeSet<&'a str>,
    internal: Vec<&'a str>,
}

impl<'a> MirrorScope<'a> {
    /// The scope of the ACLs of the cluster with the id `source`.
    #[must_use]
    pub fn new(image: &'a Image, source: &str) -> MirrorScope<'a> {
        let is_of_source = |topic: &TopicImage| {
            let mirror = topic.mirror.as_ref().and_then(|copy| image.mirror(&copy.mirror));
            mirror.is_some_and(|mirror| mirror.cluster_id == source)
        };

        let mut scope = MirrorScope::default();
        for topic in image.topics() {
            if is_of_source(topic) {
                scope.mirrored.insert(&topic.name);
                scope.sources.extend(image.policy().acls().copies().sources_of(&topic.name));
            } else if topic.internal {
                scope.internal.push(&topic.name);
            } else {
                scope.local.insert(&topic.name);
            }
        }
        scope
    }

    /// Replaces each ACL that covers a topic of this cluster's own, or that `is_too_wide`, with its
    /// part that is about the source's topics.
    #[must_use]
    pub fn confine(
        &self,
        acls: &BTreeSet<Acl>,
        is_too_wide: impl Fn(&Acl) -> bool,
    ) -> BTreeSet<Acl> {
        let denials = acls.iter().filter(|acl| !acl.allows);
        let denied = BTreeSet::from_iter(denials.map(|acl| &*acl.principal));
        let is_everybody_denied = denied.contains(&*principal_of(WILDCARD));

        let mut confined = BTreeSet::new();
        for acl in acls {
            if acl.kind != ResourceKind::Topic || !(self.reaches_local(acl) || is_too_wide(acl)) {
                confined.insert(acl.clone());
                continue;
            }

            let mut literals = self.literals_of(acl);
            // `*` does not open retries and traces to a user with denials, but their names would.
            let may_be_denied = is_everybody_denied
                || denied.contains(&*acl.principal)
                || (acl.principal == principal_of(WILDCARD) && !denied.is_empty());
            if acl.allows && is_wildcard(acl) && may_be_denied {
                literals.retain(|part| !Resource::topic(&part.name).reveals_copies(Action::Read));
            }
            confined.extend(literals);

            if !acl.allows && is_wildcard(acl) {
                confined.extend(denials_beside_topics(acl));
            }
        }
        confined
    }

    fn reaches_local(&self, acl: &Acl) -> bool {
        // `*` opens no internal topic.
        if is_wildcard(acl) {
            return !self.local.is_empty();
        }
        let first = self.local.range(acl.name.as_str()..).next();
        first.into_iter().chain(&self.internal).any(|topic| acl.covers(topic))
    }

    fn literals_of(&self, acl: &Acl) -> Vec<Acl> {
        let start = if is_wildcard(acl) { "" } else { acl.name.as_str() };
        let covered = |topics: &BTreeSet<&'a str>| {
            let names = topics.iter().skip_while(|topic| **topic < start);
            Vec::from_iter(
                names.take_while(|topic| acl.covers(topic)).map(|topic| literal(acl, topic)),
            )
        };

        let mut literals = covered(&self.mirrored);
        if !acl.allows {
            literals.extend(covered(&self.sources));
        }
        literals
    }
}

/// The part of an ACL that is about one topic.
pub(crate) fn literal(acl: &Acl, topic: &str) -> Acl {
    Acl { name: topic.to_owned(), is_prefix: false, ..acl.clone() }
}

fn is_wildcard(acl: &Acl) -> bool {
    acl.name == WILDCARD && !acl.is_prefix
}

/// A denial of `*` also covers exchanges, schemas, applications and NATS subjects. Other ACLs of the
/// source may allow those, so that part has to stay.
fn denials_beside_topics(denial: &Acl) -> impl Iterator<Item = Acl> {
    let others = Acl { is_prefix: true, ..literal(denial, "@") };
    let subjects = literal(denial, &format!("{SUBJECTS}>"));
    [others, subjects].into_iter().filter(|acl| acl.defect(&[]).is_none())
}
