//! Access control lists with Kafka's model: literal and prefixed names, hosts, and deny before
//! allow.
//!
//! A decision looks only at the principal's ACLs whose pattern covers the resource, and at the read
//! denials of the topics that it holds copies of. Only the latter allocates.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use names::AclPattern;
use serde::{Deserialize, Serialize};
use shared_map::SharedMap;

use crate::copies::{ANY_SOURCE, CopySources};
use crate::limits::RECORD_OVERHEAD_BYTES;
use crate::regex::Regex;
use crate::resource::{
    AMQP_ACL_PREFIX, Action, COPIES_ACL_PREFIX, NATS_ACL_PREFIX, Resource, ResourceKind,
};

/// The wildcard of ACLs. As a literal name it stands for every resource of a kind, and as a host
/// for every host.
pub const WILDCARD: &str = "*";

const EVERY_PRINCIPAL: &str = "User:*";

/// One entry of an access control list: it allows or denies a principal an action on some
/// resources.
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
        Acl {
            kind,
            name,
            is_prefix: false,
            principal,
            host,
            action,
            allows: true,
        }
    }

    /// The MQTT topic filter, if this ACL is about MQTT topics.
    #[must_use]
    pub fn mqtt_filter(&self) -> Option<&str> {
        Resource {
            kind: self.kind,
            name: &self.name,
        }
        .mqtt_filter()
    }

    /// The NATS subject filter, if this ACL is about subjects.
    #[must_use]
    pub fn nats_filter(&self) -> Option<&str> {
        Resource {
            kind: self.kind,
            name: &self.name,
        }
        .nats_filter()
    }

    /// The escaped virtual host and the regular expression of an ACL with an AMQP pattern.
    #[must_use]
    pub fn amqp_pattern(&self) -> Option<(&str, &str)> {
        self.name
            .strip_prefix(AMQP_ACL_PREFIX)
            .filter(|_| self.kind == ResourceKind::Topic)?
            .split_once('/')
    }

    /// Whether this ACL denies reading real topics. The pseudo-topics that stand for other
    /// resources have an `@` or a colon in their names.
    fn denies_topic_read(&self) -> bool {
        !self.allows
            && self.kind == ResourceKind::Topic
            && matches!(self.action, Action::Read | Action::All)
            && !self.name.contains(['@', ':'])
    }

    /// At most what the ACL takes as a record of the metadata.
    fn record_bytes(&self) -> usize {
        RECORD_OVERHEAD_BYTES + self.name.len() + self.principal.len() + self.host.len()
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
    pub(crate) fn covers_action(&self, action: Action) -> bool {
        let is_named = self.action == action || self.action == Action::All;
        is_named || (self.allows && self.action.implies(action))
    }

    fn applies_to(&self, principal: &str, address: IpAddr, action: Action) -> bool {
        self.covers_action(action)
            && (self.principal == principal || self.principal == EVERY_PRINCIPAL)
            && self.matches_host(address) == Some(true)
    }

    /// Whether the ACL's host covers `address`. `None` if that host is neither an address nor a
    /// network.
    pub(crate) fn matches_host(&self, address: IpAddr) -> Option<bool> {
        if self.host == WILDCARD {
            Some(true)
        } else {
            is_in_network(&self.host, address)
        }
    }
}

/// Whether `address` equals the IP address in `text`, or lies in the CIDR network in `text`, such
/// as `10.0.0.0/8`. Returns `None` if the text is neither.
#[must_use]
pub fn is_in_network(text: &str, address: IpAddr) -> Option<bool> {
    let bits_and_width = |address: IpAddr| match address.to_canonical() {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128_u32),
    };
    let (network, prefix_len) = match text.split_once('/') {
        Some((network, prefix_len)) => (network, Some(prefix_len.parse().ok()?)),
        None => (text, None),
    };
    let (network, width) = bits_and_width(network.parse().ok()?);
    let (address, address_width) = bits_and_width(address);
    let host_bits = width.checked_sub(prefix_len.unwrap_or(width))?;
    // An IPv4 address never lies in an IPv6 network, or the other way round.
    Some(width == address_width && (network ^ address).unbounded_shr(host_bits) == 0)
}

impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let effect = if self.allows { "allow" } else { "deny" };
        let resource = Resource {
            kind: self.kind,
            name: &self.name,
        };
        let prefix_marker = if self.is_prefix { "*" } else { "" };
        write!(
            f,
            "{effect} {} {} on {resource}{prefix_marker}",
            self.principal,
            self.action.name()
        )?;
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
    pub name_match: PatternTypeFilter,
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
pub enum PatternTypeFilter {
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
    /// Whether the ACL matches every field that is set in this filter, as in Kafka's `DescribeAcls`
    /// and `DeleteAcls`.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        let field_matches = |filter_value: &Option<String>, acl_value: &str| {
            filter_value
                .as_ref()
                .is_none_or(|required| required == acl_value)
        };
        let name_matches = match self.name_match {
            PatternTypeFilter::Any => field_matches(&self.name, &acl.name),
            PatternTypeFilter::Covering => self.name.as_ref().is_none_or(|name| acl.covers(name)),
            PatternTypeFilter::Literal => !acl.is_prefix && field_matches(&self.name, &acl.name),
            PatternTypeFilter::Prefixed => acl.is_prefix && field_matches(&self.name, &acl.name),
        };
        name_matches
            && self.kind.is_none_or(|kind| kind == acl.kind)
            && field_matches(&self.principal, &acl.principal)
            && field_matches(&self.host, &acl.host)
            && self.action.is_none_or(|action| action == acl.action)
            && self.allows.is_none_or(|allows| allows == acl.allows)
    }
}

/// All indexes share one allocation for each ACL.
type AclSet = SharedMap<Arc<Acl>, ()>;

/// ACLs by resource name or by principal. No set is empty.
type AclIndex = SharedMap<String, AclSet>;

/// A set of ACLs. Clones share the parts that do not change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    /// By kind, and by whether the name is a prefix.
    by_pattern: BTreeMap<(ResourceKind, bool), AclIndex>,
    by_principal: AclIndex,
    /// The ACLs about MQTT topics and NATS subjects.
    mqtt_nats_by_principal: AclIndex,
    /// The ACLs with AMQP patterns, each with its compiled pattern.
    amqp_by_principal: SharedMap<String, SharedMap<Arc<Acl>, Regex>>,
    /// For each principal, the number of ACLs that deny it reading topics.
    topic_read_denial_counts: SharedMap<String, usize>,
    /// For each principal, the number of ACLs that deny it anything.
    denial_counts: SharedMap<String, usize>,
    pub(crate) copy_sources: CopySources,
    count: usize,
    /// The sum of [`Acl::record_bytes`].
    bytes: usize,
}

impl Acls {
    /// All ACLs. Those with the same pattern follow each other.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.by_pattern
            .values()
            .flat_map(SharedMap::values)
            .flat_map(members)
    }

    /// The ACLs whose pattern is exactly this resource.
    pub fn with_literal_pattern(&self, resource: Resource<'_>) -> impl Iterator<Item = &Acl> {
        let by_name = self.by_pattern.get(&(resource.kind, false));
        let acls = by_name.and_then(|by_name| by_name.get(resource.name));
        acls.into_iter().flat_map(members)
    }

    /// The names whose [literal ACLs](Acls::with_literal_pattern) of this kind differ from those in
    /// `earlier`. The cost follows the changes, if this set has grown out of that one.
    #[must_use]
    pub fn literal_patterns_changed_since(
        &self,
        earlier: &Acls,
        kind: ResourceKind,
    ) -> Vec<String> {
        let empty = AclIndex::default();
        let [now, before] =
            [self, earlier].map(|acls| acls.by_pattern.get(&(kind, false)).unwrap_or(&empty));
        now.changed_keys(before).cloned().collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds an ACL to the set and to its per-principal indexes and counts. Adding a duplicate
    /// changes nothing.
    pub fn insert(&mut self, acl: Acl) {
        if self.contains(&acl) {
            return;
        }

        let acl = Arc::new(acl);
        let principal = &acl.principal;
        let by_name = self
            .by_pattern
            .entry((acl.kind, acl.is_prefix))
            .or_default();
        by_name.insert_nested(&acl.name, acl.clone(), ());
        self.by_principal.insert_nested(principal, acl.clone(), ());
        if acl.mqtt_filter().or(acl.nats_filter()).is_some() && !acl.is_prefix {
            self.mqtt_nats_by_principal
                .insert_nested(principal, acl.clone(), ());
        }
        // A regex is compiled on first use.
        if let Some((_, regex)) = acl.amqp_pattern().filter(|_| acl.allows && !acl.is_prefix) {
            self.amqp_by_principal
                .insert_nested(principal, acl.clone(), regex.to_owned().into());
        }

        self.count += 1;
        self.bytes += acl.record_bytes();
        if !acl.allows {
            *self.denial_counts.get_or_insert_default(principal) += 1;
        }
        if acl.denies_topic_read() {
            *self
                .topic_read_denial_counts
                .get_or_insert_default(principal) += 1;
        }
    }

    /// Removes an ACL from the set and from its indexes, if it is there.
    pub(crate) fn remove(&mut self, acl: &Acl) {
        if !self.contains(acl) {
            return;
        }

        let principal = &acl.principal;
        if let Some(by_name) = self.by_pattern.get_mut(&(acl.kind, acl.is_prefix)) {
            by_name.remove_nested(&acl.name, acl);
        }
        self.by_pattern.retain(|_, by_name| !by_name.is_empty());
        self.by_principal.remove_nested(principal, acl);
        self.mqtt_nats_by_principal.remove_nested(principal, acl);
        self.amqp_by_principal.remove_nested(principal, acl);

        self.count -= 1;
        self.bytes -= acl.record_bytes();
        if !acl.allows {
            decrement_count(&mut self.denial_counts, principal);
        }
        if acl.denies_topic_read() {
            decrement_count(&mut self.topic_read_denial_counts, principal);
        }
    }

    /// Finds the ACL that decides whether a principal may perform an action on a resource. A deny
    /// wins over an allow. Returns `None` if no ACL applies.
    ///
    /// A denial of reading a topic also applies to the topics into which the broker copies its
    /// messages, such as dead-letter topics.
    #[must_use]
    pub fn find_deciding(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> Option<&Acl> {
        let applicable = self
            .covering_for(principal, resource)
            .filter(|acl| acl.applies_to(principal, address, action));
        // An allow on `*` does not cover resources with other users' data: internal topics and push
        // notification apps. Retry and trace topics may hold copies from any topic. So `*` does not
        // cover them either, if the principal is denied reading any topic.
        let has_read_denial = || {
            [principal, EVERY_PRINCIPAL]
                .iter()
                .any(|principal| self.topic_read_denial_counts.contains_key(*principal))
        };
        let is_ignored_wildcard = |acl: &Acl| {
            acl.allows
                && !acl.is_prefix
                && acl.name == WILDCARD
                && (resource.exposes_other_users(action)
                    || (resource.reads_retry_or_trace(action) && has_read_denial()))
        };
        let direct_acl = first_deny_or_allow(applicable.filter(|acl| !is_ignored_wildcard(acl)));

        let reads_topic = action == Action::Read && resource.kind == ResourceKind::Topic;
        if reads_topic && direct_acl.is_none_or(|acl| acl.allows) && has_read_denial() {
            return self
                .find_source_denial(principal, address, resource.name)
                .or(direct_acl);
        }
        direct_acl
    }

    /// Finds an ACL that denies the principal the action on the resource itself. Denials inherited
    /// through copied messages are ignored.
    #[must_use]
    pub fn find_denial(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> Option<&Acl> {
        self.covering_for(principal, resource)
            .find(|acl| !acl.allows && acl.applies_to(principal, address, action))
    }

    /// Finds a deny ACL that the topic `target` inherits for a principal. The broker copies
    /// messages between topics, for example as dead letters, and a denial of reading the source
    /// topic also applies to the copies.
    ///
    /// Returns `None` if there is none, or if an ACL exempts the principal from inherited denials.
    #[must_use]
    pub fn find_source_denial(
        &self,
        principal: &str,
        address: IpAddr,
        target: &str,
    ) -> Option<&Acl> {
        let denial = self
            .copy_sources
            .sources_of(target)
            .into_iter()
            .find_map(|source| match source {
                // The topic has too many sources to track, so a read denial on any topic counts.
                ANY_SOURCE => self.applying_to(principal).find(|acl| {
                    acl.denies_topic_read() && acl.applies_to(principal, address, Action::Read)
                }),
                _ => self.find_denial(principal, address, Action::Read, Resource::topic(source)),
            })?;

        (!self.is_exempt_from_source_denials(principal, address, target)).then_some(denial)
    }

    /// Whether an inherited denial is the only reason why a principal may not read the topic
    /// `target`. The ACLs on `target` itself allow it, but the principal is denied a topic whose
    /// messages the broker copies into `target`. A consumer can then skip only those copies.
    ///
    /// Never true of an internal, trace or retry topic. A consumer that skipped a retry would lose
    /// it.
    #[must_use]
    pub fn denies_only_sources(&self, principal: &str, address: IpAddr, target: &str) -> bool {
        let resource = Resource::topic(target);
        let allows_read =
            |acl: &Acl| acl.allows && acl.applies_to(principal, address, Action::Read);
        self.find_source_denial(principal, address, target)
            .is_some()
            && !resource.reads_retry_or_trace(Action::Read)
            && !resource.exposes_other_users(Action::Read)
            && self
                .find_denial(principal, address, Action::Read, resource)
                .is_none()
            && self.covering_for(principal, resource).any(allows_read)
    }

    /// Whether an ACL on the pseudo-topic `@copies:TOPIC` lets a principal read the copied messages
    /// in `topic`, such as dead letters, even if it is denied reading the topics that they came
    /// from.
    #[must_use]
    pub fn is_exempt_from_source_denials(
        &self,
        principal: &str,
        address: IpAddr,
        topic: &str,
    ) -> bool {
        let name = format!("{COPIES_ACL_PREFIX}{topic}");
        self.covering_for(principal, Resource::topic(&name))
            .any(|acl| {
                acl.allows
                // An allow on `*` or on a shorter prefix grants no exemption.
                && acl.name.starts_with(COPIES_ACL_PREFIX)
                && acl.applies_to(principal, address, Action::Read)
            })
    }

    /// Whether any ACL denies a principal anything.
    #[must_use]
    pub fn has_denials(&self, principal: &str) -> bool {
        [principal, EVERY_PRINCIPAL]
            .iter()
            .any(|principal| self.denial_counts.contains_key(*principal))
    }

    /// Whether any ACL denies anybody anything.
    #[must_use]
    pub fn has_any_denial(&self) -> bool {
        !self.denial_counts.is_empty()
    }

    /// The source topics of each topic that holds copied messages.
    #[must_use]
    pub fn copy_sources(&self) -> &CopySources {
        &self.copy_sources
    }

    /// Applies the read denials of `source` to `target` too.
    pub fn add_copy(&mut self, source: &str, target: &str) {
        self.copy_sources.insert(source, target);
    }

    /// Finds the ACL that decides an action on all MQTT topics that `filter` selects. A deny wins
    /// over an allow. In an ACL's pattern, `%u` stands for the user and `%c` for the MQTT client
    /// id.
    #[must_use]
    pub fn find_deciding_mqtt(
        &self,
        (principal, address, client_id): (&str, IpAddr, &str),
        action: Action,
        filter: &str,
    ) -> Option<&Acl> {
        let covers = |text| {
            AclPattern {
                text,
                user: user_of(principal),
                client: client_id,
            }
            .covers(filter)
        };
        self.find_deciding_mqtt_or_nats(principal, address, action, |acl| {
            acl.mqtt_filter().is_some_and(covers)
        })
    }

    /// Whether an ACL denies a principal reading the MQTT topic `name`, from every address and with
    /// every client id.
    #[must_use]
    pub fn denies_mqtt_read(&self, principal: &str, name: &str) -> bool {
        let covers = |text: &str| {
            // A pattern with the client id placeholder `%c` depends on the client, so it does not
            // count.
            !text.contains("%c")
                && AclPattern {
                    text,
                    user: user_of(principal),
                    client: "",
                }
                .covers(name)
        };
        let denies_everywhere = |acl: &Acl| {
            !acl.allows && acl.host == WILDCARD && acl.mqtt_filter().is_some_and(covers)
        };
        // The address does not matter, because only ACLs for all hosts count.
        self.find_deciding_mqtt_or_nats(principal, [0; 4].into(), Action::Read, denies_everywhere)
            .is_some()
    }

    /// Finds the ACL that decides an action on all NATS subjects that `filter` selects. A deny wins
    /// over an allow.
    ///
    /// The client id placeholder `%c` matches no client here, because a NATS client chooses its own
    /// name.
    #[must_use]
    pub fn find_deciding_nats(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        filter: &str,
    ) -> Option<&Acl> {
        let covers = |text| {
            AclPattern {
                text,
                user: user_of(principal),
                client: "",
            }
            .covers_in::<subjects::NatsSyntax>(filter)
        };
        self.find_deciding_mqtt_or_nats(principal, address, action, |acl| {
            acl.nats_filter().is_some_and(covers)
        })
    }

    /// Finds an ACL with a RabbitMQ-style regex that allows an action on the queue or exchange
    /// `name` in the virtual host `vhost`.
    ///
    /// Permission to create includes deleting, and any such ACL allows describing the whole virtual
    /// host. An empty regex matches nothing.
    #[must_use]
    pub fn find_amqp_allow(
        &self,
        (principal, address): (&str, IpAddr),
        action: Action,
        vhost: &str,
        name: &str,
    ) -> Option<&Acl> {
        let action = if action == Action::Delete {
            Action::Create
        } else {
            action
        };
        let principal_acls = [principal, EVERY_PRINCIPAL]
            .into_iter()
            .filter_map(|principal| self.amqp_by_principal.get(principal));
        let matching = principal_acls.flatten().find(|(acl, regex)| {
            let matches_action_and_name =
                || acl.action == action && !regex.as_str().is_empty() && regex.is_match(name);
            acl.amqp_pattern()
                .is_some_and(|(acl_vhost, _)| acl_vhost == vhost)
                && acl.matches_host(address) == Some(true)
                && (action == Action::Describe || matches_action_and_name())
        });
        matching.map(|(acl, _)| &**acl)
    }

    /// Whether the set has an ACL.
    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        self.set_with_pattern_of(acl)
            .is_some_and(|acls| acls.contains_key(acl))
    }

    /// The ACLs that have the same resource pattern as `acl`.
    pub(crate) fn with_pattern_of<'a>(
        &'a self,
        acl: &Acl,
    ) -> impl Iterator<Item = &'a Acl> + use<'a> {
        self.set_with_pattern_of(acl).into_iter().flat_map(members)
    }

    fn set_with_pattern_of(&self, acl: &Acl) -> Option<&AclSet> {
        self.by_pattern
            .get(&(acl.kind, acl.is_prefix))?
            .get(&acl.name)
    }

    /// The ACLs that name exactly this principal.
    pub(crate) fn naming<'a>(&'a self, principal: &str) -> impl Iterator<Item = &'a Acl> + use<'a> {
        self.by_principal
            .get(principal)
            .into_iter()
            .flat_map(members)
    }

    /// The ACLs that name this principal or `User:*`.
    pub fn applying_to<'a>(&'a self, principal: &str) -> impl Iterator<Item = &'a Acl> + use<'a> {
        self.naming(principal).chain(self.naming(EVERY_PRINCIPAL))
    }

    /// The ACLs with AMQP patterns that name a principal.
    pub fn amqp_acls_of(&self, principal: &str) -> impl Iterator<Item = &Acl> {
        self.amqp_by_principal
            .get(principal)
            .into_iter()
            .flat_map(members)
    }

    /// Whether any NATS ACL, for any principal, covers a subject filter.
    #[must_use]
    pub fn any_covers_nats_filter(&self, filter: &str) -> bool {
        self.has_nats_pattern(|pattern| subjects::covers(pattern, filter))
    }

    /// Whether any NATS ACL, for any principal, is about a subject that a filter selects.
    #[must_use]
    pub fn any_overlaps_nats_filter(&self, filter: &str) -> bool {
        self.has_nats_pattern(|pattern| subjects::overlap(pattern, filter))
    }

    /// A NATS ACL that denies a principal an action on any subject that a filter selects.
    #[must_use]
    pub fn find_denial_within_nats_filter(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        filter: &str,
    ) -> Option<&Acl> {
        let overlaps =
            |pattern: &str| subjects::overlap(&pattern.replace("%u", user_of(principal)), filter);
        let denies = |acl: &Acl| !acl.allows && acl.nats_filter().is_some_and(overlaps);
        self.find_deciding_mqtt_or_nats(principal, address, action, denies)
    }

    /// Whether the filter of any NATS ACL passes a test. A user's name counts as a wildcard.
    fn has_nats_pattern(&self, test: impl Fn(&str) -> bool) -> bool {
        let Some(literal) = self.by_pattern.get(&(ResourceKind::Topic, false)) else {
            return false;
        };
        let mut patterns = literal
            .iter_from(&|name| name.as_str() < NATS_ACL_PREFIX)
            .map_while(|(name, _)| name.strip_prefix(NATS_ACL_PREFIX));
        patterns.any(|pattern| test(&pattern.replace("%u", "*")))
    }

    /// Finds the deciding one among the principal's MQTT and NATS ACLs that apply to the action and
    /// satisfy `covers`. A deny wins over an allow.
    fn find_deciding_mqtt_or_nats<'a>(
        &'a self,
        principal: &str,
        address: IpAddr,
        action: Action,
        covers: impl Fn(&'a Acl) -> bool,
    ) -> Option<&'a Acl> {
        let principal_acls = [principal, EVERY_PRINCIPAL]
            .into_iter()
            .filter_map(|principal| self.mqtt_nats_by_principal.get(principal));
        let applicable = principal_acls
            .flat_map(members)
            .filter(|acl| acl.applies_to(principal, address, action));
        first_deny_or_allow(applicable.filter(|acl| covers(acl)))
    }

    /// Whether any ACL, for any principal, covers the resource.
    #[must_use]
    pub fn any_covers(&self, resource: Resource<'_>) -> bool {
        self.covering(resource).next().is_some()
    }

    /// Whether a principal may read or write at least some MQTT topics, from at least one address.
    /// `log_topic` is the Kafka topic that stores their messages. An allow on it or on any MQTT
    /// filter counts, unless it is denied for all hosts.
    #[must_use]
    pub fn allows_any_mqtt_in(&self, principal: &str, log_topic: &str) -> bool {
        let principals = [principal, EVERY_PRINCIPAL];
        [Action::Read, Action::Write].into_iter().any(|action| {
            let applies = |acl: &&Acl| {
                principals.contains(&&*acl.principal) && [action, Action::All].contains(&acl.action)
            };
            let topic_acls = || {
                self.covering_for(principal, Resource::topic(log_topic))
                    .filter(applies)
            };
            let principal_acls = principals
                .into_iter()
                .filter_map(|principal| self.mqtt_nats_by_principal.get(principal))
                .flat_map(members);
            let mqtt_acls = principal_acls
                .filter(|acl| acl.mqtt_filter().is_some())
                .filter(applies);
            !topic_acls().any(|acl| !acl.allows && acl.host == WILDCARD)
                && topic_acls().chain(mqtt_acls).any(|acl| acl.allows)
        })
    }

    /// Returns the longest prefix of the resource's name that is the pattern of an allow ACL, for
    /// any principal. The ACL `*` counts as the empty prefix.
    ///
    /// Returns `None` if an allow ACL names exactly this resource, or if no allow ACL covers it.
    #[must_use]
    pub fn longest_allowed_prefix<'a>(&self, resource: Resource<'a>) -> Option<&'a str> {
        let prefix_len = |acl: &Acl| {
            if acl.is_prefix {
                acl.name.len()
            } else if acl.name == WILDCARD {
                0
            } else {
                // Out of range, so that the result is `None`.
                usize::MAX
            }
        };
        let allow_acls = self.covering(resource).filter(|acl| acl.allows);
        let longest = allow_acls.map(prefix_len).max()?;
        resource.name.get(..longest)
    }

    /// Whether the ACLs allow the action on at least one resource of a kind, like Kafka's
    /// `authorizeByResourceType`.
    #[must_use]
    pub fn allows_any_of_kind(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        kind: ResourceKind,
    ) -> bool {
        let mut allow_acls = self.applying_to(principal).filter(|acl| {
            acl.kind == kind && acl.allows && acl.applies_to(principal, address, action)
        });
        allow_acls.any(|acl| {
            // Test a prefix with a longer name, because an ACL that denies one name does not deny
            // everything that begins with it.
            let name = if acl.is_prefix {
                format!("{}\0", acl.name)
            } else {
                acl.name.clone()
            };
            let deciding_acl =
                self.find_deciding(principal, address, action, Resource { kind, name: &name });
            deciding_acl.is_some_and(|acl| acl.allows)
        })
    }

    /// All ACLs whose pattern covers the resource: by its literal name, by `*` or by a prefix.
    pub fn covering<'a>(&'a self, resource: Resource<'_>) -> impl Iterator<Item = &'a Acl> {
        self.covering_sets(resource).flat_map(members)
    }

    /// Those of [`Acls::covering`] that name this principal or `User:*`, in the same order. A whole
    /// fleet of devices may have ACLs on one topic.
    fn covering_for<'a>(
        &'a self,
        principal: &str,
        resource: Resource<'_>,
    ) -> impl Iterator<Item = &'a Acl> {
        let principals = [
            principal.min(EVERY_PRINCIPAL),
            principal.max(EVERY_PRINCIPAL),
        ];
        self.covering_sets(resource).flat_map(move |acls| {
            // The ACLs of one pattern are sorted by their principal first.
            principals.into_iter().flat_map(move |principal| {
                acls.iter_from(&|acl| acl.principal.as_str() < principal)
                    .map(|(acl, ())| &**acl)
                    .take_while(move |acl| acl.principal == principal)
            })
        })
    }

    /// The ACLs of each pattern that covers the resource.
    fn covering_sets<'a>(&'a self, resource: Resource<'_>) -> impl Iterator<Item = &'a AclSet> {
        // The second half of the key says whether the ACLs are prefixed.
        let literal = self.by_pattern.get(&(resource.kind, false));
        let prefixed = self.by_pattern.get(&(resource.kind, true));
        let literal_matches = [resource.name, WILDCARD]
            .into_iter()
            .filter_map(move |name| literal?.get(name));
        let mut rest = resource.name;
        literal_matches.chain(std::iter::from_fn(move || {
            next_prefix_match(prefixed?, &mut rest)
        }))
    }
}

/// The ACLs that are the keys of a map.
fn members<V>(acls: &SharedMap<Arc<Acl>, V>) -> impl Iterator<Item = &Acl> {
    acls.keys().map(|acl| &**acl)
}

/// Returns the first deny ACL, or else the first allow ACL.
fn first_deny_or_allow<'a>(acls: impl Iterator<Item = &'a Acl>) -> Option<&'a Acl> {
    let mut first_allow = None;
    for acl in acls {
        if !acl.allows {
            return Some(acl);
        }
        first_allow = first_allow.or(Some(acl));
    }
    first_allow
}

/// Lowers a principal's count by one, and removes the entry when it reaches zero.
fn decrement_count(counts: &mut SharedMap<String, usize>, principal: &str) {
    match counts.get_mut(principal) {
        Some(count @ 2..) => *count -= 1,
        _ => _ = counts.remove(principal),
    }
}

fn user_of(principal: &str) -> &str {
    principal
        .split_once(':')
        .map_or(principal, |(_, user)| user)
}

/// Returns the ACLs under the longest key that is a prefix of `rest`. Shortens `rest`, so that
/// repeated calls return the ACLs of all matching prefixes, longest first.
fn next_prefix_match<'a>(by_name: &'a AclIndex, rest: &mut &str) -> Option<&'a AclSet> {
    while !rest.is_empty() {
        let (key, acls) = by_name.last_up_to(*rest)?;
        let common_len = key
            .bytes()
            .zip(rest.bytes())
            .take_while(|(a, b)| a == b)
            .count();
        let is_prefix = common_len == key.len();
        // Any further match is shorter than this key, and within the bytes that both share.
        let next_len = if is_prefix {
            common_len.saturating_sub(1)
        } else {
            common_len
        };
        *rest = rest.get(..rest.floor_char_boundary(next_len))?;
        if is_prefix {
            return Some(acls);
        }
    }
    None
}

#[cfg(test)]
mod tests;
