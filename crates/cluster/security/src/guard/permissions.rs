//! Decides whether a caller may do something, and says why.

use std::fmt;
use std::net::IpAddr;

use access::{Acl, Acls, Action, Resource, ResourceKind};
use activity::drops::DropDetails;
use config::{AMQP_ONLY, SecurityConfig};

use super::Guard;
use crate::audit::Event;
use crate::caller::Caller;

/// The answer to "may this principal do that?", with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The broker checks no permissions.
    Open,
    /// The principal is in `super.users`.
    SuperUser,
    /// This ACL decides.
    Rule(Acl),
    /// No ACL covers the resource, and `allow.everyone.if.no.acl.found` is set.
    Uncovered,
    /// No ACL allows it.
    NoRule,
    /// The topic is that of an exclusive queue.
    ExclusiveQueue,
    /// The topic is that of a queue, and has the setting [`AMQP_ONLY`].
    AmqpOnly,
}

/// The ACL that decides. `Err` is no failure: it has the decision if no ACL makes it. Unlike a
/// [`Decision`], this costs no clone of the ACL.
type Found<'a> = Result<&'a Acl, Decision>;

fn is_allowed(found: &Found<'_>) -> bool {
    found.as_ref().map_or_else(Decision::is_allowed, |rule| rule.allows)
}

fn to_decision(found: Found<'_>) -> Decision {
    found.map_or_else(|other| other, |rule| Decision::Rule(rule.clone()))
}

/// Whether a decision about a topic also holds for all MQTT topics and NATS subjects in it.
fn is_final(of_topic: &Found<'_>) -> bool {
    match of_topic {
        Ok(rule) => !rule.allows,
        Err(other) => !matches!(other, Decision::Uncovered | Decision::NoRule),
    }
}

impl Decision {
    /// Decides whether a principal may do `action` on `resource`, as a broker with these settings and ACLs does.
    #[must_use]
    pub fn of(
        config: &SecurityConfig,
        acls: &Acls,
        (principal, address): (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> Decision {
        to_decision(decide(config, acls, (principal, address), action, resource))
    }

    /// For a request that any of several permissions allows: the first decision that allows it, or
    /// else the first refusal.
    pub(super) fn first_allowed(decisions: impl Iterator<Item = Decision>) -> Decision {
        let mut refusal = None;
        for decision in decisions {
            if decision.is_allowed() {
                return decision;
            }
            refusal.get_or_insert(decision);
        }
        refusal.unwrap_or(Decision::NoRule)
    }

    /// Whether a principal may publish to or read at least one MQTT topic.
    #[must_use]
    pub fn may_use_names(
        config: &SecurityConfig,
        mqtt: &config::MqttConfig,
        acls: &Acls,
        principal: &str,
    ) -> bool {
        !config.is_enforced
            || config.allows_without_acl
            || config.super_users.iter().any(|it| it == principal)
            || mqtt.rules().any(|it| acls.allow_names_in(principal, &it.topic))
    }

    /// Whether the answer is yes.
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        match self {
            Decision::Open | Decision::SuperUser | Decision::Uncovered => true,
            Decision::Rule(rule) => rule.allows,
            Decision::NoRule | Decision::ExclusiveQueue | Decision::AmqpOnly => false,
        }
    }
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Decision::Open => {
                f.write_str("no listener has a login, so the broker checks no permissions")
            }
            Decision::SuperUser => f.write_str("the user is in super.users"),
            Decision::Rule(rule) => write!(f, "{rule}"),
            Decision::Uncovered => {
                f.write_str("no rule covers it, and allow.everyone.if.no.acl.found is set")
            }
            Decision::NoRule => f.write_str("no rule allows it"),
            Decision::ExclusiveQueue => {
                f.write_str("it is an exclusive queue, which only its own connection may use")
            }
            Decision::AmqpOnly => {
                write!(f, "the topic belongs to an AMQP queue, and has {AMQP_ONLY}=true")
            }
        }
    }
}

/// What the ACLs on a resource say.
fn decide<'a>(
    config: &SecurityConfig,
    acls: &'a Acls,
    (principal, address): (&str, IpAddr),
    action: Action,
    resource: Resource<'_>,
) -> Found<'a> {
    if !config.is_enforced {
        return Err(Decision::Open);
    }
    if config.super_users.iter().any(|it| it == principal) {
        return Err(Decision::SuperUser);
    }
    acls.deciding(principal, address, action, resource).ok_or_else(|| {
        let needs_rule = resource.reaches_all(action) || resource.reveals_copies(action);
        // A topic that holds copies of another topic's records is not open to a user who is kept from reading that source.
        let is_closed = |source| {
            let source = Resource::topic(source);
            acls.cover(source) && acls.deciding(principal, address, action, source).is_none()
        };
        let has_closed_source = || {
            action == Action::Read
                && resource.kind == ResourceKind::Topic
                && acls.copies().sources_of(resource.name).into_iter().any(is_closed)
                && !acls.exempt_from_sources(principal, address, resource.name)
        };

        if config.allows_without_acl && !acls.cover(resource) && !needs_rule && !has_closed_source()
        {
            Decision::Uncovered
        } else {
            Decision::NoRule
        }
    })
}

impl Guard {
    /// Decides about a request on one resource.
    fn decide<'a>(
        &self,
        acls: &'a Acls,
        who: (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> Found<'a> {
        let by_acls = decide(&self.config, acls, who, action, resource);
        if resource.kind != ResourceKind::Topic {
            return by_acls;
        }

        // As in Kafka, this permission on the cluster covers every topic, even a denied one.
        if action == Action::Create && !is_allowed(&by_acls) {
            let on_cluster = decide(&self.config, acls, who, action, Resource::CLUSTER);
            return if is_allowed(&on_cluster) { on_cluster } else { by_acls };
        }
        if matches!(by_acls, Ok(Acl { allows: false, .. }) | Err(Decision::Open)) {
            return by_acls;
        }
        self.refusal_by_queue(who.0, action, resource.name).map_or(by_acls, Err)
    }

    /// Decides about an MQTT topic or filter whose records are in `topic`. An ACL for MQTT topics
    /// can allow it, and so can an ACL for `topic`. A denial of either kind wins. `who` is the
    /// principal, its address and its client id.
    fn decide_names<'a>(
        &self,
        acls: &'a Acls,
        who @ (principal, address, _): (&str, IpAddr, &str),
        action: Action,
        (filter, topic): (&str, &str),
    ) -> Found<'a> {
        let of_topic = self.decide(acls, (principal, address), action, Resource::topic(topic));
        if is_final(&of_topic) {
            return of_topic;
        }
        acls.deciding_names(who, action, filter).map_or(of_topic, Ok)
    }

    /// Decides about a NATS subject or filter whose messages are stored in `topic`. That is empty
    /// if there is none, and then only an ACL for all topics covers it.
    fn decide_subjects<'a>(
        &self,
        acls: &'a Acls,
        who @ (principal, address): (&str, IpAddr),
        action: Action,
        (filter, topic): (&str, &str),
    ) -> Found<'a> {
        let of_topic = match self.decide(acls, who, action, Resource::topic(topic)) {
            of_topic if is_final(&of_topic) => return of_topic,
            Err(Decision::Uncovered) if acls.cover_subjects(filter) => Err(Decision::NoRule),
            of_topic => of_topic,
        };
        acls.deciding_subjects(principal, address, action, filter).map_or(of_topic, Ok)
    }

    /// Whether a principal may publish or read a subject, given its address.
    #[must_use]
    pub fn permits_subjects(
        &self,
        who: (&str, IpAddr),
        action: Action,
        what: (&str, &str),
    ) -> bool {
        self.is_open()
            || is_allowed(&self.decide_subjects(self.policy.load().acls(), who, action, what))
    }

    /// Decides whether a principal may publish or read a subject, and gives the reason.
    #[must_use]
    pub fn explain_subjects(
        &self,
        who: (&str, IpAddr),
        action: Action,
        what: (&str, &str),
    ) -> Decision {
        to_decision(self.decide_subjects(self.policy.load().acls(), who, action, what))
    }

    /// Whether a principal may publish or read an MQTT topic, given its address and client id.
    #[must_use]
    pub fn permits_names(
        &self,
        who: (&str, IpAddr, &str),
        action: Action,
        what: (&str, &str),
    ) -> bool {
        self.is_open()
            || is_allowed(&self.decide_names(self.policy.load().acls(), who, action, what))
    }

    /// Whether an ACL denies reading the MQTT topic `name` to a principal with this address and
    /// client id.
    #[must_use]
    pub fn denies_name(&self, who @ (principal, ..): (&str, IpAddr, &str), name: &str) -> bool {
        let policy = self.policy.load();
        let deciding = policy.acls().deciding_names(who, Action::Read, name);
        !self.is_super_user(principal) && deciding.is_some_and(|acl| !acl.allows)
    }

    /// [`Acls::hide_name`], unless the principal is a super user.
    #[must_use]
    pub fn hides_name(&self, principal: &str, name: &str) -> bool {
        !self.is_super_user(principal) && self.policy.load().acls().hide_name(principal, name)
    }

    /// Whether a caller may do what it asked for. A refusal goes to the audit log.
    #[must_use]
    pub fn allows(&self, caller: &Caller, action: Action, resource: Resource<'_>) -> bool {
        let is_allowed = self.permits(caller, action, resource);
        if !is_allowed {
            let decision = self.explain(caller.principal(), caller.address, action, resource);
            self.refuse(caller, action, resource, &decision);
        }
        is_allowed
    }

    /// Writes to the audit log that a caller was refused an action, for which its principal has
    /// got `decision`.
    pub fn refuse(
        &self,
        caller: &Caller,
        action: Action,
        resource: Resource<'_>,
        decision: &Decision,
    ) {
        let reason = if self.is_revoked(caller) {
            "the login has ended".to_owned()
        } else {
            decision.to_string()
        };
        let topic = (resource.kind == ResourceKind::Topic).then_some(resource.name);
        self.deny(caller, topic, [action.name(), &resource.to_string(), &reason]);
    }

    /// Like [`Guard::allows`], but writes nothing to the audit log. Use it to filter lists.
    #[must_use]
    pub fn permits(&self, caller: &Caller, action: Action, resource: Resource<'_>) -> bool {
        self.permits_if(caller, || self.permits_to(caller.who(), action, resource))
    }

    /// Whether a caller may do something, given whether its principal may. A node may do anything,
    /// and a caller whose login has ended nothing.
    #[must_use]
    pub fn permits_if(&self, caller: &Caller, principal_may: impl FnOnce() -> bool) -> bool {
        self.is_open() || caller.is_node() || (principal_may() && !self.is_revoked(caller))
    }

    /// Whether a principal at an address has a permission. The principal may be a caller of another node.
    #[must_use]
    pub fn permits_to(&self, who: (&str, IpAddr), action: Action, resource: Resource<'_>) -> bool {
        is_allowed(&self.decide(self.policy.load().acls(), who, action, resource))
    }

    /// Whether any denying ACL applies to a principal. Most have none, so the steps of their AMQP routes need no checks.
    #[must_use]
    pub fn has_denials(&self, principal: &str) -> bool {
        !self.is_open()
            && self.policy.load().acls().has_denials(principal)
            && !self.is_super_user(principal)
    }

    /// The ACL that denies a principal an action on a topic. What the broker does on a user's behalf needs no allowing ACL, but obeys a
    /// denying one.
    #[must_use]
    pub fn denial(&self, who: (&str, IpAddr), action: Action, topic: &str) -> Option<Acl> {
        let (principal, address) = who;
        if !self.has_denials(principal) {
            return None;
        }
        self.policy
            .load()
            .acls()
            .denying(principal, address, action, Resource::topic(topic))
            .cloned()
    }

    /// Whether a caller may do this with at least one resource of a kind.
    #[must_use]
    pub fn permits_some(&self, caller: &Caller, action: Action, kind: ResourceKind) -> bool {
        // Only a wildcard covers the empty name.
        self.permits(caller, action, Resource { kind, name: "" })
            || self.policy.load().acls().allow_some(
                caller.principal(),
                caller.address,
                action,
                kind,
            )
    }

    /// What the guard would decide, and why.
    #[must_use]
    pub fn explain(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> Decision {
        to_decision(self.decide(self.policy.load().acls(), (principal, address), action, resource))
    }

    /// What the ACLs on a resource say, for a request that does not use it as a topic: one on the
    /// topic's queue, or on its schemas.
    #[must_use]
    pub fn explain_acls(
        &self,
        who: (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> Decision {
        Decision::of(&self.config, self.policy.load().acls(), who, action, resource)
    }

    /// Decides whether a principal may publish or read an MQTT topic, and gives the reason.
    #[must_use]
    pub fn explain_names(
        &self,
        who: (&str, IpAddr, &str),
        action: Action,
        what: (&str, &str),
    ) -> Decision {
        to_decision(self.decide_names(self.policy.load().acls(), who, action, what))
    }

    /// Writes a refusal to the audit log.
    pub fn denied(&self, caller: &Caller, what: &str, subject: &str, reason: &str) {
        self.deny(caller, None, [what, subject, reason]);
    }

    /// Counts a refusal among the dropped messages, and writes it to the audit log.
    fn deny(&self, caller: &Caller, topic: Option<&str>, texts @ [what, subject, _]: [&str; 3]) {
        let detail = format!("{} may not {what} {subject}", caller.principal());
        activity::drops::note("", "denied", 1, DropDetails { topic, place: None, detail: &detail });
        self.record(Event::Denied, caller, texts);
    }

    pub(super) fn is_super_user(&self, principal: &str) -> bool {
        self.config.super_users.iter().any(|it| it == principal)
    }
}
