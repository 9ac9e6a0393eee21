//! Keeps the ACLs that a mirror copies away from the cluster's own topics.
//!
//! Invariant: until its promotion, no ACL of a mirror covers a topic that is not mirrored from its
//! source. A pattern that would is replaced with one literal ACL for each mirrored topic in it.

use std::collections::BTreeSet;

use access::{Acl, Action, NATS_ACL_PREFIX, Resource, ResourceKind, WILDCARD, principal_of};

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
    /// Sorts this cluster's topics into those mirrored from the cluster with the id `source`,
    /// internal ones, and all others. ACLs copied from that cluster may cover only the first kind.
    #[must_use]
    pub fn new(image: &'a Image, source: &str) -> MirrorScope<'a> {
        let is_of_source = |topic: &TopicImage| {
            let mirror = topic
                .mirror
                .as_ref()
                .and_then(|copy| image.mirror(&copy.mirror));
            mirror.is_some_and(|mirror| mirror.cluster_id == source)
        };

        let mut scope = MirrorScope::default();
        for topic in image.topics() {
            if is_of_source(topic) {
                scope.mirrored.insert(&topic.name);
                // If this topic holds dead letters, the deny ACLs of the topics that they came from
                // apply to it too.
                scope
                    .sources
                    .extend(image.policy().acls().copy_sources().sources_of(&topic.name));
            } else if topic.internal {
                scope.internal.push(&topic.name);
            } else {
                scope.local.insert(&topic.name);
            }
        }
        scope
    }

    /// Narrows ACLs that a mirror copies from another cluster. Each ACL that covers a local topic,
    /// or that `is_too_wide`, is replaced with one literal ACL for each topic of the source that it
    /// covers.
    #[must_use]
    pub fn narrow_acls(
        &self,
        acls: &BTreeSet<Acl>,
        is_too_wide: impl Fn(&Acl) -> bool,
    ) -> BTreeSet<Acl> {
        let denials = acls.iter().filter(|acl| !acl.allows);
        let denied_principals = BTreeSet::from_iter(denials.map(|acl| &*acl.principal));
        let is_everybody_denied = denied_principals.contains(&*principal_of(WILDCARD));

        let mut narrowed = BTreeSet::new();
        for acl in acls {
            if acl.kind != ResourceKind::Topic
                || !(self.covers_local_topic(acl) || is_too_wide(acl))
            {
                narrowed.insert(acl.clone());
                continue;
            }

            let mut literals = self.literal_acls_of(acl);
            // A literal ACL must not allow more than the wildcard did. For a user with deny ACLs,
            // `*` excludes retry and trace topics, because they hold copies of other topics'
            // records.
            let may_be_denied = is_everybody_denied
                || denied_principals.contains(&*acl.principal)
                || (acl.principal == principal_of(WILDCARD) && !denied_principals.is_empty());
            if acl.allows && is_wildcard(acl) && may_be_denied {
                literals.retain(|literal_acl| {
                    !Resource::topic(&literal_acl.name).reads_retry_or_trace(Action::Read)
                });
            }
            narrowed.extend(literals);

            // A denial of `*` also covers exchanges, schemas and other resources that are no
            // topics. Keep that part.
            if !acl.allows && is_wildcard(acl) {
                narrowed.extend(non_topic_denials(acl));
            }
        }
        narrowed
    }

    /// Whether an ACL covers a topic that is not mirrored from its source cluster.
    fn covers_local_topic(&self, acl: &Acl) -> bool {
        // `*` allows no internal topic.
        if is_wildcard(acl) {
            return !self.local.is_empty();
        }
        // The names are sorted, so only the first one from the ACL's name on can match.
        let first = self.local.range(acl.name.as_str()..).next();
        first
            .into_iter()
            .chain(&self.internal)
            .any(|topic| acl.covers(topic))
    }

    /// Expands a prefixed or wildcard ACL into one literal ACL for each mirrored topic that it
    /// covers.
    ///
    /// A deny ACL is also expanded for `sources`, the topics whose dead letters are in mirrored
    /// topics, because their denials apply to those dead letters.
    fn literal_acls_of(&self, acl: &Acl) -> Vec<Acl> {
        // The names are sorted, so those with the ACL's prefix are consecutive.
        let start = if is_wildcard(acl) {
            ""
        } else {
            acl.name.as_str()
        };
        let covered = |topics: &BTreeSet<&'a str>| {
            let names = topics.iter().skip_while(|topic| **topic < start);
            Vec::from_iter(
                names
                    .take_while(|topic| acl.covers(topic))
                    .map(|topic| literal_acl_for(acl, topic)),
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
pub(crate) fn literal_acl_for(acl: &Acl, topic: &str) -> Acl {
    Acl {
        name: topic.to_owned(),
        is_prefix: false,
        ..acl.clone()
    }
}

fn is_wildcard(acl: &Acl) -> bool {
    acl.name == WILDCARD && !acl.is_prefix
}

/// A denial of `*` also covers exchanges, schemas, applications and NATS subjects. Other ACLs of
/// the source may allow those, so that part has to stay.
fn non_topic_denials(denial: &Acl) -> impl Iterator<Item = Acl> {
    let others = Acl {
        is_prefix: true,
        ..literal_acl_for(denial, "@")
    };
    let subjects = literal_acl_for(denial, &format!("{NATS_ACL_PREFIX}>"));
    [others, subjects]
        .into_iter()
        .filter(|acl| acl.find_mistake(&[]).is_none())
}
