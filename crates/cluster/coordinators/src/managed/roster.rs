//! The members of a managed group, with the indexes that spare a heartbeat a pass over all of them.
//!
//! The indexes cover profiles and progress. Change those only through the functions here.

use super::kind::Kind;
use super::member::{Member, Profile, Progress, Source, Unit};
use super::schema;
use crate::error::GroupError;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// A unit that only one member may hold: in the whole group, or in the named process.
type Claim = (Unit, Option<Arc<str>>);

#[derive(Debug)]
pub(super) struct Roster {
    pub(super) members: BTreeMap<Arc<str>, Box<Member>>,
    pub(super) index: Index,
}

#[derive(Debug, Default, PartialEq)]
pub(super) struct Index {
    kind: Kind,
    /// Instance id to member id.
    pub(super) statics: BTreeMap<Arc<str>, Arc<str>>,
    /// How many members subscribe to each topic by name.
    pub(super) names: BTreeMap<Arc<str>, usize>,
    /// How many members use each regular expression.
    pub(super) regexes: BTreeMap<Arc<str>, usize>,
    /// How many classic members offer each protocol.
    pub(super) protocols: BTreeMap<Arc<str>, usize>,
    pub(super) classic_members: usize,
    /// The size of all encoded profiles.
    pub(super) profile_bytes: usize,
    /// Counted, because the leader of a classic group may have assigned a partition twice.
    claims: BTreeMap<Claim, usize>,
}

impl Roster {
    pub(super) fn new(kind: Kind) -> Self {
        Self { members: BTreeMap::new(), index: Index { kind, ..Index::default() } }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.members.values().map(Box::as_ref)
    }

    pub(super) fn get(&self, id: &str) -> Option<&Member> {
        self.members.get(id).map(Box::as_ref)
    }

    pub(super) fn by_instance(&self, instance_id: Option<&str>) -> Option<&Member> {
        self.get(self.index.statics.get(instance_id?)?)
    }

    /// The member that a request names. An instance id must belong to that member.
    pub(super) fn find(&self, id: &str, instance_id: Option<&str>) -> Result<&Member, GroupError> {
        let found =
            if instance_id.is_some() { self.by_instance(instance_id) } else { self.get(id) };
        let member = found.ok_or(GroupError::UnknownMemberId)?;
        if *member.id == *id { Ok(member) } else { Err(GroupError::FencedInstanceId) }
    }

    pub(super) fn insert(&mut self, member: Box<Member>) {
        self.index.count_member(&member, 1);
        self.members.insert(Arc::clone(&member.id), member);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Box<Member>> {
        let member = self.members.remove(id)?;
        self.index.count_member(&member, -1);
        Some(member)
    }

    pub(super) fn set_progress(&mut self, id: &str, progress: Progress) {
        let Some(member) = self.members.get_mut(id) else { return };
        if !progress.held().eq(member.progress.held()) {
            self.index.count_claims(&member.profile, &member.progress, -1);
            self.index.count_claims(&member.profile, &progress, 1);
        }
        member.progress = progress;
    }

    /// Whether no other member keeps `member` from taking a unit.
    pub(super) fn is_free(&self, member: &Member, unit: &Unit) -> bool {
        let Progress { assigned, revoking, .. } = &member.progress;
        let holds = |unit: &Unit| assigned.contains_key(unit) || revoking.contains_key(unit);
        claims(self.index.kind, &member.profile, unit).all(|claim| {
            let standby = claim.1.as_ref().and_then(|_| unit.in_role(Source::Standby));
            let own_claims = usize::from(holds(&claim.0) || standby.as_ref().is_some_and(holds));
            self.index.claims.get(&claim).is_none_or(|&holders| holders <= own_claims)
        })
    }

    /// Computes the indexes from the members.
    pub(super) fn fresh_index(&self) -> Index {
        let mut index = Index { kind: self.index.kind, ..Index::default() };
        self.iter().for_each(|member| index.count_member(member, 1));
        index
    }
}

impl Index {
    /// Adds a member to the indexes if `step` is 1, or removes it from them if `step` is -1.
    fn count_member(&mut self, member: &Member, step: isize) {
        let profile = &member.profile;
        if let Some(instance_id) = &profile.instance_id {
            if step > 0 {
                self.statics.insert(Arc::clone(instance_id), Arc::clone(&member.id));
            } else {
                self.statics.remove(instance_id);
            }
        }

        count(&mut self.names, profile.subscription.names.iter().cloned(), step);
        count(&mut self.regexes, profile.subscription.regex.clone(), step);
        if let Some(classic) = &profile.classic {
            self.classic_members = self.classic_members.saturating_add_signed(step);
            count(&mut self.protocols, classic.protocols.iter().map(|p| Arc::clone(&p.name)), step);
        }

        let bytes = schema::encode_profile(self.kind, profile).len().cast_signed();
        self.profile_bytes = self.profile_bytes.saturating_add_signed(step * bytes);
        self.count_claims(profile, &member.progress, step);
    }

    fn count_claims(&mut self, profile: &Profile, progress: &Progress, step: isize) {
        let all = progress.held().flat_map(|unit| claims(self.kind, profile, unit));
        count(&mut self.claims, all, step);
    }
}

/// The claims that a member makes by holding `unit`: one in the group if the unit is exclusive, and one in its process if it is a
/// task.
fn claims(kind: Kind, profile: &Profile, unit: &Unit) -> impl Iterator<Item = Claim> + use<> {
    let is_exclusive = kind != Kind::Share && !matches!(unit.source, Source::Standby(_));
    // The threads of a process share one state directory for each task.
    let local = unit.in_role(Source::Active).map(|task| (task, Some(profile.process.id.clone())));
    is_exclusive.then(|| (unit.clone(), None)).into_iter().chain(local)
}

/// Adds `step` to the count of each key, and removes the keys whose count reaches zero.
fn count<K: Ord>(counts: &mut BTreeMap<K, usize>, keys: impl IntoIterator<Item = K>, step: isize) {
    for key in keys {
        let mut entry = match counts.entry(key) {
            Entry::Occupied(entry) => entry,
            Entry::Vacant(entry) => entry.insert_entry(0),
        };
        match entry.get().saturating_add_signed(step) {
            0 => entry.remove(),
            sum => entry.insert(sum),
        };
    }
}
