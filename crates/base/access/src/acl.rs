//! Access control lists with Kafka's model: literal and prefixed names, hosts, and deny before allow.
//!
//! A decision looks only at the ACLs whose pattern covers the resource, and at the read denials of the topics that it holds
//! copies of. Only the latter allocates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::ops::Bound;

use names::Pattern;
use serde::{Deserialize, Serialize};

use crate::copies::{ANY_SOURCE, Copies};
use crate::regex::Regex;
use crate::resource::{AMQP, Action, COPIES, Resource, ResourceKind};

/// The wildcard of ACLs. As a literal name it stands for every resource of a kind, and as a host for every host.
pub const WILDCARD: &str = "*";

const EVERY_PRINCIPAL: &str = "User:*";

/// One entry of an access control list: it allows or denies a principal an action on some resources.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Acl {
    /// The kind of the resources.
    pub kind: ResourceKind,
    /// Their name, or [`WILDCARD`].
    pub name: String,
    /// Whether the ACL covers every name that begins with `name`.
    pub is_prefix: bool,
    /// `User:NAME` or `User:*`.
    pub principal: String,
    /// An address, a network such as `10.0.0.0/8`, or [`WILDCARD`].
    pub host: String,
    /// The action.
    pub action: Action,
    /// Whether the ACL allows the action or denies it.
    pub allows: bool,
}

impl Acl {
    /// An ACL that allows a principal an action on one resource, from every address.
    #[must_use]
    pub fn allowing(principal: &str, action: Action, Resource { kind, name }: Resource<'_>) -> Acl {
        let name = name.to_owned();
        let principal = principal.to_owned();
        let host = WILDCARD.to_owned();
        Acl { kind, name, is_prefix: false, principal, host, action, allows: true }
    }

    /// The MQTT topic filter, if this ACL is about MQTT topics.
    #[must_use]
    pub fn names(&self) -> Option<&str> {
        Resource { kind: self.kind, name: &self.name }.names()
    }

    /// The NATS subject filter, if this ACL is about subjects.
    #[must_use]
    pub fn subjects(&self) -> Option<&str> {
        Resource { kind: self.kind, name: &self.name }.subjects()
    }

    /// The escaped virtual host and the regular expression of an ACL with an AMQP pattern.
    #[must_use]
    pub fn amqp(&self) -> Option<(&str, &str)> {
        self.name.strip_prefix(AMQP).filter(|_| self.kind == ResourceKind::Topic)?.split_once('/')
    }

    /// Whether this ACL denies reading real topics. The pseudo-topics that stand for other resources have an `@` or a colon in their
    /// names.
    fn hides_topics(&self) -> bool {
        !self.allows
            && self.kind == ResourceKind::Topic
            && matches!(self.action, Action::Read | Action::All)
            && !self.name.contains(['@', ':'])
    }

    /// Whether the ACL's pattern matches a resource name.
    #[must_use]
    pub fn covers(&self, name: &str) -> bool {
        if self.is_prefix {
            name.starts_with(&self.name)
        } else {
            self.name == name || self.name == WILDCARD
        }
    }

    /// Whether the ACL is about an action, by naming it or by allowing one that implies it.
    pub(crate) fn has_action(&self, action: Action) -> bool {
        let is_named = self.action == action || self.action == Action::All;
        is_named || (self.allows && self.action.implies(action))
    }

    fn applies(&self, principal: &str, address: IpAddr, action: Action) -> bool {
        self.has_action(action)
            && (self.principal == principal || self.principal == EVERY_PRINCIPAL)
            && self.has_host(address) == Some(true)
    }

    /// Whether the ACL's host covers `address`. `None` if that host is neither an address nor a network.
    pub(crate) fn has_host(&self, address: IpAddr) -> Option<bool> {
        if self.host == WILDCARD { Some(true) } else { is_in_network(&self.host, address) }
    }
}

/// Whether `address` equals the address in `text`, or lies in the network in `text`, such as `10.0.0.0/8`. `None` if the text is
/// neither.
#[must_use]
pub fn is_in_network(text: &str, address: IpAddr) -> Option<bool> {
    let bits = |address: IpAddr| match address.to_canonical() {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128_u32),
    };
    let (network, prefix) = match text.split_once('/') {
        Some((network, prefix)) => (network, Some(prefix.parse().ok()?)),
        None => (text, None),
    };
    let (network, width) = bits(network.parse().ok()?);
    let (address, address_width) = bits(address);
    let host_bits = width.checked_sub(prefix.unwrap_or(width))?;
    Some(width == address_width && (network ^ address).unbounded_shr(host_bits) == 0)
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = if self.allows { "allow" } else { "deny" };
        let resource = Resource { kind: self.kind, name: &self.name };
        let more = if self.is_prefix { "*" } else { "" };
        write!(f, "{effect} {} {} on {resource}{more}", self.principal, self.action.name())?;
        if self.host != WILDCARD {
            write!(f, " from {}", self.host)?;
        }
        Ok(())
    }
}

/// Selects ACLs. A field that is `None` selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// See [`Acl::kind`].
    pub kind: Option<ResourceKind>,
    /// See [`Acl::name`].
    pub name: Option<String>,
    /// How `name` is compared.
    pub by: NameFilter,
    /// See [`Acl::principal`].
    pub principal: Option<String>,
    /// See [`Acl::host`].
    pub host: Option<String>,
    /// See [`Acl::action`].
    pub action: Option<Action>,
    /// See [`Acl::allows`].
    pub allows: Option<bool>,
}

/// How a filter compares names. The numbers are Kafka's pattern types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameFilter {
    /// ACLs with this very name.
    #[default]
    Any = 1,
    /// ACLs that cover a resource with this name.
    Covering = 2,
    /// Literal ACLs with this very name.
    Literal = 3,
    /// Prefixed ACLs with this very name.
    Prefixed = 4,
}

impl AclFilter {
    /// Whether the filter selects an ACL.
    #[must_use]
    pub fn selects(&self, acl: &Acl) -> bool {
        let is =
            |wanted: &Option<String>, found: &str| wanted.as_ref().is_none_or(|it| it == found);
        let has_name = match self.by {
            NameFilter::Any => is(&self.name, &acl.name),
            NameFilter::Covering => self.name.as_ref().is_none_or(|name| acl.covers(name)),
            NameFilter::Literal => !acl.is_prefix && is(&self.name, &acl.name),
            NameFilter::Prefixed => acl.is_prefix && is(&self.name, &acl.name),
        };
        has_name
            && self.kind.is_none_or(|kind| kind == acl.kind)
            && is(&self.principal, &acl.principal)
            && is(&self.host, &acl.host)
            && self.action.is_none_or(|action| action == acl.action)
            && self.allows.is_none_or(|allows| allows == acl.allows)
    }
}

/// ACLs by the name in their pattern. No set is empty.
type ByName = BTreeMap<String, BTreeSet<Acl>>;

/// A set of ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    /// By kind, and by whether the name is a prefix.
    rules: BTreeMap<(ResourceKind, bool), ByName>,
    /// A second index, by principal, of the ACLs about MQTT topics and NATS subjects.
    of_names: ByName,
    /// A second index, by principal, of the ACLs with AMQP patterns, each with its compiled pattern.
    of_amqp: BTreeMap<String, BTreeMap<Acl, Regex>>,
    /// For each principal, the number of ACLs that deny it reading topics.
    hiding: BTreeMap<String, usize>,
    /// For each principal, the number of ACLs that deny it anything.
    denials: BTreeMap<String, usize>,
    pub(crate) copies: Copies,
    count: usize,
}

impl Acls {
    /// All ACLs. Those with the same pattern follow each other.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.rules.values().flat_map(BTreeMap::values).flatten()
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Adds an ACL, unless the set has it.
    pub fn insert(&mut self, acl: Acl) {
        if !acl.allows && !self.contains(&acl) {
            *self.denials.entry(acl.principal.clone()).or_default() += 1;
        }
        if acl.names().or(acl.subjects()).is_some() && !acl.is_prefix {
            self.of_names.entry(acl.principal.clone()).or_default().insert(acl.clone());
        }
        if let Some((_, regex)) = acl.amqp().filter(|_| acl.allows && !acl.is_prefix) {
            let of_principal = self.of_amqp.entry(acl.principal.clone()).or_default();
            of_principal.entry(acl.clone()).or_insert_with(|| regex.to_owned().into());
        }

        let by_name = self.rules.entry((acl.kind, acl.is_prefix)).or_default();
        let denied = acl.hides_topics().then(|| acl.principal.clone());
        if by_name.entry(acl.name.clone()).or_default().insert(acl) {
            self.count += 1;
            if let Some(principal) = denied {
                *self.hiding.entry(principal).or_default() += 1;
            }
        }
    }

    /// Removes an ACL from the set and from its indexes, if it is there.
    pub(crate) fn remove(&mut self, acl: &Acl) {
        if let Some(rules) = self.of_amqp.get_mut(&acl.principal)
            && rules.remove(acl).is_some()
            && rules.is_empty()
        {
            self.of_amqp.remove(&acl.principal);
        }

        if let Some(rules) = self.of_names.get_mut(&acl.principal)
            && rules.remove(acl)
            && rules.is_empty()
        {
            self.of_names.remove(&acl.principal);
        }

        let Some(by_name) = self.rules.get_mut(&(acl.kind, acl.is_prefix)) else { return };
        let Some(rules) = by_name.get_mut(&acl.name) else { return };
        if !rules.remove(acl) {
            return;
        }

        self.count -= 1;
        if !acl.allows
            && let Some((principal, count @ 2..)) = self.denials.remove_entry(&acl.principal)
        {
            self.denials.insert(principal, count - 1);
        }

        if acl.hides_topics()
            && let Some((principal, count @ 2..)) = self.hiding.remove_entry(&acl.principal)
        {
            self.hiding.insert(principal, count - 1);
        }

        if rules.is_empty() {
            by_name.remove(&acl.name);
        }
        self.rules.retain(|_, by_name| !by_name.is_empty());
    }

    /// Finds the ACL that decides whether a principal may perform an action on a resource: one that denies, or else one that allows. A
    /// denial of reading a topic also applies to the topics that hold copies of its messages. `None` if no ACL applies.
    #[must_use]
    pub fn deciding(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> Option<&Acl> {
        let applying =
            self.covering(resource).filter(|acl| acl.applies(principal, address, action));
        // An ACL that allows all topics with `*` does not cover internal topics and applications of notices, nor retries and traces if
        // the principal is denied any topic. For example, a mirror that may use all topics must not become able to act as the users of
        // applications.
        let is_denied_some =
            || [principal, EVERY_PRINCIPAL].iter().any(|it| self.hiding.contains_key(*it));
        let is_too_wide = |acl: &Acl| {
            acl.allows
                && !acl.is_prefix
                && acl.name == WILDCARD
                && (resource.is_personal(action)
                    || (resource.reveals_copies(action) && is_denied_some()))
        };
        let direct = applying.filter(|acl| !is_too_wide(acl)).min_by_key(|acl| acl.allows);

        let reads_topic = action == Action::Read && resource.kind == ResourceKind::Topic;
        if reads_topic && direct.is_none_or(|acl| acl.allows) && is_denied_some() {
            return self.denying_source(principal, address, resource.name).or(direct);
        }
        direct
    }

    /// An ACL on the resource itself that denies the action.
    #[must_use]
    pub fn denying(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> Option<&Acl> {
        self.covering(resource).find(|acl| !acl.allows && acl.applies(principal, address, action))
    }

    /// An ACL that denies reading a topic of which `target` holds copies.
    #[must_use]
    pub fn denying_source(&self, principal: &str, address: IpAddr, target: &str) -> Option<&Acl> {
        let denial =
            self.copies.sources_of(target).into_iter().find_map(|source| match source {
                ANY_SOURCE => self.iter().find(|acl| {
                    acl.hides_topics() && acl.applies(principal, address, Action::Read)
                }),
                _ => self.denying(principal, address, Action::Read, Resource::topic(source)),
            })?;

        (!self.exempt_from_sources(principal, address, target)).then_some(denial)
    }

    /// Whether the ACLs on `target` itself let a principal read it, but one of its sources is denied.
    /// Never true of a retry topic, because a consumer that skipped a retry would lose it.
    #[must_use]
    pub fn denies_only_sources(&self, principal: &str, address: IpAddr, target: &str) -> bool {
        let resource = Resource::topic(target);
        let is_allowing = |acl: &Acl| acl.allows && acl.applies(principal, address, Action::Read);
        self.denying_source(principal, address, target).is_some()
            && !resource.reveals_copies(Action::Read)
            && !resource.is_personal(Action::Read)
            && self.denying(principal, address, Action::Read, resource).is_none()
            && self.covering(resource).any(is_allowing)
    }

    /// Whether an ACL on `@copies:TOPIC` lets a principal read the copies in a topic, whatever their sources allow.
    #[must_use]
    pub fn exempt_from_sources(&self, principal: &str, address: IpAddr, topic: &str) -> bool {
        let name = format!("{COPIES}{topic}");
        self.covering(Resource::topic(&name)).any(|acl| {
            acl.allows
                && acl.name.starts_with(COPIES)
                && acl.applies(principal, address, Action::Read)
        })
    }

    /// Whether any ACL denies a principal anything.
    #[must_use]
    pub fn has_denials(&self, principal: &str) -> bool {
        [principal, EVERY_PRINCIPAL].iter().any(|it| self.denials.contains_key(*it))
    }

    /// The topics that hold copies of others.
    #[must_use]
    pub fn copies(&self) -> &Copies {
        &self.copies
    }

    /// Applies the read denials of `source` to `target` too.
    pub fn add_copy(&mut self, source: &str, target: &str) {
        self.copies.insert(source, target);
    }

    /// Finds the ACL about MQTT topics that decides for all topics that `filter` selects: one that denies, or else one that allows.
    #[must_use]
    pub fn deciding_names(
        &self,
        (principal, address, client): (&str, IpAddr, &str),
        action: Action,
        filter: &str,
    ) -> Option<&Acl> {
        let covers = |text| Pattern { text, user: user_of(principal), client }.covers(filter);
        self.deciding_among(principal, address, action, |acl| acl.names().is_some_and(covers))
    }

    /// Whether an ACL denies a principal reading the MQTT topic `name`, from every address and with every client id.
    #[must_use]
    pub fn hide_name(&self, principal: &str, name: &str) -> bool {
        let covers = |text: &str| {
            !text.contains("%c")
                && Pattern { text, user: user_of(principal), client: "" }.covers(name)
        };
        let hides =
            |acl: &Acl| !acl.allows && acl.host == WILDCARD && acl.names().is_some_and(covers);
        self.deciding_among(principal, [0; 4].into(), Action::Read, hides).is_some()
    }

    /// Like [`Acls::deciding_names`], for NATS subjects. `%c` matches no client here, because a NATS client chooses its own name.
    #[must_use]
    pub fn deciding_subjects(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        filter: &str,
    ) -> Option<&Acl> {
        let covers = |text| {
            Pattern { text, user: user_of(principal), client: "" }
                .covers_in::<subjects::Dots>(filter)
        };
        self.deciding_among(principal, address, action, |acl| acl.subjects().is_some_and(covers))
    }

    /// Finds an ACL with an AMQP pattern that allows an action on the queue or exchange `name` in the virtual host `host`. Permission
    /// to create includes deleting, and any such ACL allows describing the whole virtual host. An empty pattern matches nothing.
    #[must_use]
    pub fn allowing_amqp(
        &self,
        (principal, address): (&str, IpAddr),
        action: Action,
        host: &str,
        name: &str,
    ) -> Option<&Acl> {
        let action = if action == Action::Delete { Action::Create } else { action };
        let of_principal =
            [principal, EVERY_PRINCIPAL].into_iter().filter_map(|it| self.of_amqp.get(it));
        let found = of_principal.flatten().find(|(acl, regex)| {
            let matches =
                || acl.action == action && !regex.as_str().is_empty() && regex.is_match(name);
            acl.amqp().is_some_and(|(acl_host, _)| acl_host == host)
                && acl.has_host(address) == Some(true)
                && (action == Action::Describe || matches())
        });
        found.map(|(acl, _)| acl)
    }

    /// Whether the set has an ACL.
    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        let by_name = self.rules.get(&(acl.kind, acl.is_prefix));
        by_name.and_then(|it| it.get(&acl.name)).is_some_and(|it| it.contains(acl))
    }

    /// The ACLs with AMQP patterns that name a principal.
    pub fn amqp_of(&self, principal: &str) -> impl Iterator<Item = &Acl> {
        self.of_amqp.get(principal).into_iter().flat_map(BTreeMap::keys)
    }

    /// Whether any ACL about subjects, for any principal, covers a filter.
    #[must_use]
    pub fn cover_subjects(&self, filter: &str) -> bool {
        let mut patterns = self.of_names.values().flatten().filter_map(Acl::subjects);
        patterns.any(|it| subjects::covers(&it.replace("%u", "*"), filter))
    }

    /// Among the principal's ACLs about MQTT topics and subjects that apply to the action and satisfy `covers`, finds one that denies,
    /// or else one that allows.
    fn deciding_among<'a>(
        &'a self,
        principal: &str,
        address: IpAddr,
        action: Action,
        covers: impl Fn(&'a Acl) -> bool,
    ) -> Option<&'a Acl> {
        let of_principal =
            [principal, EVERY_PRINCIPAL].into_iter().filter_map(|it| self.of_names.get(it));
        let applying = of_principal.flatten().filter(|acl| acl.applies(principal, address, action));
        applying.filter(|acl| covers(acl)).min_by_key(|acl| acl.allows)
    }

    /// Whether any ACL, for any principal, covers the resource.
    #[must_use]
    pub fn cover(&self, resource: Resource<'_>) -> bool {
        self.covering(resource).next().is_some()
    }

    /// Whether a principal may read or write a topic, or some MQTT topics in it, from at least one address.
    #[must_use]
    pub fn allow_names_in(&self, principal: &str, topic: &str) -> bool {
        let principals = [principal, EVERY_PRINCIPAL];
        [Action::Read, Action::Write].into_iter().any(|action| {
            let applies = |acl: &&Acl| {
                principals.contains(&&*acl.principal) && [action, Action::All].contains(&acl.action)
            };
            let of_topic = || self.covering(Resource::topic(topic)).filter(applies);
            let of_principal =
                principals.into_iter().filter_map(|it| self.of_names.get(it)).flatten();
            let of_names = of_principal.filter(|it| it.names().is_some()).filter(applies);
            !of_topic().any(|it| !it.allows && it.host == WILDCARD)
                && of_topic().chain(of_names).any(|it| it.allows)
        })
    }

    /// The longest prefix of the resource's name that an allowing ACL has as its pattern. It is empty for `*`. `None` if an allowing
    /// ACL has exactly this literal name, or if none covers the resource.
    #[must_use]
    pub fn scope<'a>(&self, resource: Resource<'a>) -> Option<&'a str> {
        let reach = |acl: &Acl| {
            if acl.is_prefix {
                acl.name.len()
            } else if acl.name == WILDCARD {
                0
            } else {
                // Out of range, so that the result is `None`.
                usize::MAX
            }
        };
        resource.name.get(..self.covering(resource).filter(|it| it.allows).map(reach).max()?)
    }

    /// Whether the ACLs allow the action on at least one resource of a kind.
    #[must_use]
    pub fn allow_some(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        kind: ResourceKind,
    ) -> bool {
        let mut allowing = self.iter().filter(|acl| {
            acl.kind == kind && acl.allows && acl.applies(principal, address, action)
        });
        allowing.any(|acl| {
            // An ACL that denies one name does not deny everything that begins with it.
            let name = if acl.is_prefix { format!("{}\0", acl.name) } else { acl.name.clone() };
            let deciding =
                self.deciding(principal, address, action, Resource { kind, name: &name });
            deciding.is_some_and(|acl| acl.allows)
        })
    }

    /// All ACLs whose pattern covers the resource: by its literal name, by `*` or by a prefix.
    pub fn covering<'a>(&'a self, resource: Resource<'_>) -> impl Iterator<Item = &'a Acl> {
        let literal = self.rules.get(&(resource.kind, false));
        let prefixed = self.rules.get(&(resource.kind, true));
        let named =
            [resource.name, WILDCARD].into_iter().filter_map(move |name| literal?.get(name));
        let mut rest = resource.name;
        named.chain(std::iter::from_fn(move || next_prefix(prefixed?, &mut rest))).flatten()
    }
}

fn user_of(principal: &str) -> &str {
    principal.split_once(':').map_or(principal, |it| it.1)
}

/// Finds the longest key that `rest` begins with, and shortens `rest` for the next search.
fn next_prefix<'a>(by_name: &'a ByName, rest: &mut &str) -> Option<&'a BTreeSet<Acl>> {
    while !rest.is_empty() {
        let (key, rules) =
            by_name.range::<str, _>((Bound::Unbounded, Bound::Included(*rest))).next_back()?;
        let common = key.bytes().zip(rest.bytes()).take_while(|(a, b)| a == b).count();
        let is_prefix = common == key.len();
        *rest =
            rest.get(..rest.floor_char_boundary(common.saturating_sub(usize::from(is_prefix))))?;
        if is_prefix {
            return Some(rules);
        }
    }
    None
}

#[cfg(test)]
mod tests;
