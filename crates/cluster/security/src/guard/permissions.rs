//! Decides whether a caller may do something, and says why.

use std::fmt;
use std::net::IpAddr;

use access::{Acl, Acls, Action, Resource, ResourceKind};
use activity::drops::DropDetails;
use config::{AMQP_ONLY, SecurityConfig};

use super::SecurityGuard;
use crate::audit::Event;
use crate::caller::Caller;

/// The answer to "may this principal do that?", with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessDecision {
    /// The broker checks no permissions.
    NotEnforced,
    /// The principal is in `super.users`.
    SuperUser,
    /// This ACL decides.
    Acl(Acl),
    /// No ACL covers the resource, and `allow.everyone.if.no.acl.found` is set.
    AllowedWithoutAcl,
    /// No ACL allows it.
    NoAllowingAcl,
    /// The topic is that of an exclusive queue.
    ExclusiveQueue,
    /// The topic is that of a queue, and has the setting [`AMQP_ONLY`].
    AmqpOnly,
}

/// The ACL that decides. `Err` is no failure: it has the decision if no ACL makes it. Unlike a
/// [`AccessDecision`], this costs no clone of the ACL.
type AclOrDefault<'a> = Result<&'a Acl, AccessDecision>;

fn is_allowed(outcome: &AclOrDefault<'_>) -> bool {
    outcome
        .as_ref()
        .map_or_else(AccessDecision::is_allowed, |acl| acl.allows)
}

fn to_decision(outcome: AclOrDefault<'_>) -> AccessDecision {
    outcome.map_or_else(|other| other, |acl| AccessDecision::Acl(acl.clone()))
}

/// Whether the decision about a Kafka topic also holds for all MQTT topics and NATS subjects stored
/// in it. If so, their own ACLs cannot change it.
fn is_final(topic_decision: &AclOrDefault<'_>) -> bool {
    match topic_decision {
        Ok(acl) => !acl.allows,
        Err(other) => !matches!(
            other,
            AccessDecision::AllowedWithoutAcl | AccessDecision::NoAllowingAcl
        ),
    }
}

impl AccessDecision {
    /// Decides whether a principal may do `action` on `resource`, as a broker with these settings
    /// and ACLs does.
    #[must_use]
    pub fn evaluate(
        config: &SecurityConfig,
        acls: &Acls,
        (principal, address): (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> AccessDecision {
        to_decision(find_deciding_acl(
            config,
            acls,
            (principal, address),
            action,
            resource,
        ))
    }

    /// For a request that any of several permissions allows: the first decision that allows it, or
    /// else the first denial.
    pub(super) fn first_allowed(decisions: impl Iterator<Item = AccessDecision>) -> AccessDecision {
        let mut first_denial = None;
        for decision in decisions {
            if decision.is_allowed() {
                return decision;
            }
            first_denial.get_or_insert(decision);
        }
        first_denial.unwrap_or(AccessDecision::NoAllowingAcl)
    }

    /// Whether a principal may publish to or read at least one MQTT topic, in any of the Kafka
    /// topics that the MQTT mapping rules name.
    #[must_use]
    pub fn may_use_any_mqtt_topic(
        config: &SecurityConfig,
        mqtt: &config::MqttConfig,
        acls: &Acls,
        principal: &str,
    ) -> bool {
        !config.enforces_acls
            || config.allows_without_acl
            || config.super_users.iter().any(|user| user == principal)
            || mqtt
                .mapping_rules()
                .any(|mapping| acls.allows_any_mqtt_in(principal, &mapping.topic))
    }

    /// Whether the answer is yes.
    #[must_use]
    pub fn is_allowed(&self) -> bool {
        match self {
            AccessDecision::NotEnforced
            | AccessDecision::SuperUser
            | AccessDecision::AllowedWithoutAcl => true,
            AccessDecision::Acl(acl) => acl.allows,
            AccessDecision::NoAllowingAcl
            | AccessDecision::ExclusiveQueue
            | AccessDecision::AmqpOnly => false,
        }
    }
}

impl fmt::Display for AccessDecision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AccessDecision::NotEnforced => {
                f.write_str("no listener has a login, so the broker checks no permissions")
            }
            AccessDecision::SuperUser => f.write_str("the user is in super.users"),
            AccessDecision::Acl(acl) => write!(f, "{acl}"),
            AccessDecision::AllowedWithoutAcl => {
                f.write_str("no rule covers it, and allow.everyone.if.no.acl.found is set")
            }
            AccessDecision::NoAllowingAcl => f.write_str("no rule allows it"),
            AccessDecision::ExclusiveQueue => {
                f.write_str("it is an exclusive queue, which only its own connection may use")
            }
            AccessDecision::AmqpOnly => {
                write!(
                    f,
                    "the topic belongs to an AMQP queue, and has {AMQP_ONLY}=true"
                )
            }
        }
    }
}

/// Finds the ACL that decides whether a principal may do `action` on `resource`. `Err` is no
/// failure: it has the decision when no ACL makes it, such as for a super user or under
/// `allow.everyone.if.no.acl.found`.
fn find_deciding_acl<'a>(
    config: &SecurityConfig,
    acls: &'a Acls,
    (principal, address): (&str, IpAddr),
    action: Action,
    resource: Resource<'_>,
) -> AclOrDefault<'a> {
    if !config.enforces_acls {
        return Err(AccessDecision::NotEnforced);
    }
    if config.super_users.iter().any(|user| user == principal) {
        return Err(AccessDecision::SuperUser);
    }
    acls.find_deciding(principal, address, action, resource)
        .ok_or_else(|| {
            // Internal topics, retries and traces hold every user's data, so only an explicit ACL
            // opens them.
            let needs_explicit_acl =
                resource.exposes_internal_topic(action) || resource.reads_retry_or_trace(action);
            // A topic that holds copies of another topic's records is not open to a user who is
            // kept from reading that source.
            let is_restricted = |source| {
                let source = Resource::topic(source);
                acls.any_covers(source)
                    && acls
                        .find_deciding(principal, address, action, source)
                        .is_none()
            };
            let has_restricted_source = || {
                action == Action::Read
                    && resource.kind == ResourceKind::Topic
                    && acls
                        .copy_sources()
                        .sources_of(resource.name)
                        .into_iter()
                        .any(is_restricted)
                    && !acls.is_exempt_from_source_denials(principal, address, resource.name)
            };

            if config.allows_without_acl
                && !acls.any_covers(resource)
                && !needs_explicit_acl
                && !has_restricted_source()
            {
                AccessDecision::AllowedWithoutAcl
            } else {
                AccessDecision::NoAllowingAcl
            }
        })
}

impl SecurityGuard {
    /// Like [`SecurityGuard::decide_without_subjects`], for a client that uses a resource as a whole.
    /// So a denial of one subject of a stream closes the stream's topic.
    fn decide<'a>(
        &self,
        acls: &'a Acls,
        client @ (principal, address): (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> AclOrDefault<'a> {
        let decision = self.decide_without_subjects(acls, client, action, resource);
        let uses_records =
            resource.kind == ResourceKind::Topic && matches!(action, Action::Read | Action::Write);
        if !uses_records || is_final(&decision) || !acls.has_denials(principal) {
            return decision;
        }

        let image = self.image.load();
        let stream = image.streams().get(resource.name);
        let mut subjects = stream.into_iter().flat_map(|stream| &stream.subjects);
        subjects
            .find_map(|subject| {
                acls.find_denial_within_nats_filter(principal, address, action, subject)
            })
            .map_or(decision, Ok)
    }

    /// Decides whether `client`, a principal and its address, may do `action` on `resource`. The
    /// ACLs decide, but a topic that stores an AMQP queue can also be closed to other protocols.
    ///
    /// Returns the deciding ACL. `Err` is no failure: it has the decision when no ACL makes it.
    fn decide_without_subjects<'a>(
        &self,
        acls: &'a Acls,
        client: (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> AclOrDefault<'a> {
        let by_acls = find_deciding_acl(&self.config, acls, client, action, resource);
        if resource.kind != ResourceKind::Topic {
            return by_acls;
        }

        // As in Kafka, this permission on the cluster covers every topic, even a denied one.
        if action == Action::Create && !is_allowed(&by_acls) {
            let on_cluster =
                find_deciding_acl(&self.config, acls, client, action, Resource::CLUSTER);
            return if is_allowed(&on_cluster) {
                on_cluster
            } else {
                by_acls
            };
        }
        // A deny ACL is final, and so is a broker that enforces nothing.
        if matches!(
            by_acls,
            Ok(Acl { allows: false, .. }) | Err(AccessDecision::NotEnforced)
        ) {
            return by_acls;
        }
        self.queue_denial(client.0, action, resource.name)
            .map_or(by_acls, Err)
    }

    /// Decides whether `client` may publish or read an MQTT topic or `filter`, whose messages are
    /// stored in the Kafka topic `log_topic`. `client` is the principal, its address and its client
    /// id.
    ///
    /// An ACL for the MQTT topic can allow it, and so can an ACL for `log_topic`. A denial of
    /// either kind wins. `Err` is no failure: it has the decision when no ACL makes it.
    fn decide_mqtt_topic<'a>(
        &self,
        acls: &'a Acls,
        client @ (principal, address, _): (&str, IpAddr, &str),
        action: Action,
        (filter, log_topic): (&str, &str),
    ) -> AclOrDefault<'a> {
        let topic_decision = self.decide(
            acls,
            (principal, address),
            action,
            Resource::topic(log_topic),
        );
        if is_final(&topic_decision) {
            return topic_decision;
        }
        acls.find_deciding_mqtt(client, action, filter)
            .map_or(topic_decision, Ok)
    }

    /// Decides whether `client` may publish or read a NATS subject or `filter`, whose messages are
    /// stored in the Kafka topic `log_topic`. That is empty if there is none, and then only an ACL
    /// for all topics covers it.
    ///
    /// An ACL for the subject decides, unless the decision about `log_topic` is final, such as a
    /// denial. `Err` is no failure: it has the decision when no ACL makes it.
    fn decide_nats_subject<'a>(
        &self,
        acls: &'a Acls,
        client @ (principal, address): (&str, IpAddr),
        action: Action,
        (filter, log_topic): (&str, &str),
    ) -> AclOrDefault<'a> {
        let topic_decision =
            match self.decide_without_subjects(acls, client, action, Resource::topic(log_topic)) {
                topic_decision if is_final(&topic_decision) => return topic_decision,
                // `allow.everyone.if.no.acl.found` must not open a subject that has ACLs.
                Err(AccessDecision::AllowedWithoutAcl) if acls.any_covers_nats_filter(filter) => {
                    Err(AccessDecision::NoAllowingAcl)
                }
                topic_decision => topic_decision,
            };
        acls.find_deciding_nats(principal, address, action, filter)
            .map_or(topic_decision, Ok)
    }

    /// Whether a principal at an address may publish or read a NATS subject or filter, whose
    /// messages are stored in the given Kafka topic.
    #[must_use]
    pub fn permits_nats_subject(
        &self,
        principal_and_address: (&str, IpAddr),
        action: Action,
        filter_and_topic: (&str, &str),
    ) -> bool {
        self.is_auth_disabled()
            || is_allowed(&self.decide_nats_subject(
                self.policy.load().acls(),
                principal_and_address,
                action,
                filter_and_topic,
            ))
    }

    /// Like [`SecurityGuard::permits_nats_subject`], but no ACL may keep the principal from any
    /// subject of the filter. That is for rights which nobody checks for each message.
    #[must_use]
    pub fn permits_whole_nats_filter(
        &self,
        client @ (principal, address): (&str, IpAddr),
        action: Action,
        filter_and_topic @ (filter, _): (&str, &str),
    ) -> bool {
        if self.is_auth_disabled() {
            return true;
        }
        let policy = self.policy.load();
        let acls = policy.acls();
        match self.decide_nats_subject(acls, client, action, filter_and_topic) {
            Err(AccessDecision::AllowedWithoutAcl) => !acls.any_overlaps_nats_filter(filter),
            Err(decision) => decision.is_allowed(),
            Ok(acl) => {
                acl.allows
                    && acls
                        .find_denial_within_nats_filter(principal, address, action, filter)
                        .is_none()
            }
        }
    }

    /// Decides whether a principal at an address may publish or read a NATS subject or filter,
    /// whose messages are stored in the given Kafka topic. The decision has the reason.
    #[must_use]
    pub fn explain_nats_subject(
        &self,
        principal_and_address: (&str, IpAddr),
        action: Action,
        filter_and_topic: (&str, &str),
    ) -> AccessDecision {
        to_decision(self.decide_nats_subject(
            self.policy.load().acls(),
            principal_and_address,
            action,
            filter_and_topic,
        ))
    }

    /// Whether a client may publish or read an MQTT topic or filter, whose messages are stored in
    /// the given Kafka topic. `client` is the principal, its address and its client id.
    #[must_use]
    pub fn permits_mqtt_topic(
        &self,
        client: (&str, IpAddr, &str),
        action: Action,
        filter_and_topic: (&str, &str),
    ) -> bool {
        self.is_auth_disabled()
            || is_allowed(&self.decide_mqtt_topic(
                self.policy.load().acls(),
                client,
                action,
                filter_and_topic,
            ))
    }

    /// Whether an ACL denies reading the MQTT topic `name` to a principal with this address and
    /// client id.
    #[must_use]
    pub fn denies_mqtt_topic(
        &self,
        client @ (principal, ..): (&str, IpAddr, &str),
        name: &str,
    ) -> bool {
        let policy = self.policy.load();
        let deciding = policy.acls().find_deciding_mqtt(client, Action::Read, name);
        !self.is_super_user(principal) && deciding.is_some_and(|acl| !acl.allows)
    }

    /// Whether an ACL denies a principal reading the MQTT topic `name` from every address and with
    /// every client id.
    #[must_use]
    pub fn hides_mqtt_topic(&self, principal: &str, name: &str) -> bool {
        !self.is_super_user(principal)
            && self.policy.load().acls().denies_mqtt_read(principal, name)
    }

    /// Whether a caller may do `action` on `resource`. A denial goes to the audit log.
    #[must_use]
    pub fn authorize(&self, caller: &Caller, action: Action, resource: Resource<'_>) -> bool {
        let is_allowed = self.permits(caller, action, resource);
        if !is_allowed {
            let decision = self.explain(caller.principal(), caller.address, action, resource);
            self.audit_denied_decision(caller, action, resource, &decision);
        }
        is_allowed
    }

    /// Writes to the audit log that a caller was denied `action` on `resource`. The reason is
    /// `decision`, unless the caller's login is revoked.
    pub fn audit_denied_decision(
        &self,
        caller: &Caller,
        action: Action,
        resource: Resource<'_>,
        decision: &AccessDecision,
    ) {
        let reason = if self.is_revoked(caller) {
            "the login has ended".to_owned()
        } else {
            decision.to_string()
        };
        let topic = (resource.kind == ResourceKind::Topic).then_some(resource.name);
        self.record_denial(
            caller,
            topic,
            [action.name(), &resource.to_string(), &reason],
        );
    }

    /// Like [`SecurityGuard::authorize`], but writes nothing to the audit log. Use it to filter
    /// lists.
    #[must_use]
    pub fn permits(&self, caller: &Caller, action: Action, resource: Resource<'_>) -> bool {
        self.permits_if(caller, || {
            self.permits_principal(caller.principal_and_address(), action, resource)
        })
    }

    /// Whether a caller may do something, given whether its principal may. A node may do anything,
    /// and a caller whose login has ended nothing.
    #[must_use]
    pub fn permits_if(&self, caller: &Caller, principal_may: impl FnOnce() -> bool) -> bool {
        self.is_auth_disabled() || caller.is_node() || (principal_may() && !self.is_revoked(caller))
    }

    /// Whether a principal at an address has a permission. The principal may be a caller of another
    /// node.
    #[must_use]
    pub fn permits_principal(
        &self,
        principal_and_address: (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> bool {
        is_allowed(&self.decide(
            self.policy.load().acls(),
            principal_and_address,
            action,
            resource,
        ))
    }

    /// Whether any denying ACL applies to a principal. Most have none, so the steps of their AMQP
    /// routes need no checks.
    #[must_use]
    pub fn has_denials(&self, principal: &str) -> bool {
        !self.is_auth_disabled()
            && self.policy.load().acls().has_denials(principal)
            && !self.is_super_user(principal)
    }

    /// The ACL that denies a principal at an address an action on a topic. What the broker does on
    /// a user's behalf needs no allowing ACL, but obeys a denying one.
    #[must_use]
    pub fn denying_acl(
        &self,
        principal_and_address: (&str, IpAddr),
        action: Action,
        topic: &str,
    ) -> Option<Acl> {
        let (principal, address) = principal_and_address;
        if !self.has_denials(principal) {
            return None;
        }
        self.policy
            .load()
            .acls()
            .find_denial(principal, address, action, Resource::topic(topic))
            .cloned()
    }

    /// Whether a caller may do this with at least one resource of a kind.
    #[must_use]
    pub fn permits_any_resource(
        &self,
        caller: &Caller,
        action: Action,
        kind: ResourceKind,
    ) -> bool {
        // Only a wildcard covers the empty name.
        self.permits(caller, action, Resource { kind, name: "" })
            || self.policy.load().acls().allows_any_of_kind(
                caller.principal(),
                caller.address,
                action,
                kind,
            )
    }

    /// Decides whether a principal at `address` may do `action` on `resource`, with the reason.
    /// Writes nothing to the audit log.
    #[must_use]
    pub fn explain(
        &self,
        principal: &str,
        address: IpAddr,
        action: Action,
        resource: Resource<'_>,
    ) -> AccessDecision {
        to_decision(self.decide(
            self.policy.load().acls(),
            (principal, address),
            action,
            resource,
        ))
    }

    /// Decides by the ACLs alone, and ignores that a topic may be reserved for an AMQP queue. Use
    /// it for a request that does not read or write the resource as a Kafka topic, such as one on
    /// the queue itself or on schemas.
    #[must_use]
    pub fn explain_acls(
        &self,
        principal_and_address: (&str, IpAddr),
        action: Action,
        resource: Resource<'_>,
    ) -> AccessDecision {
        AccessDecision::evaluate(
            &self.config,
            self.policy.load().acls(),
            principal_and_address,
            action,
            resource,
        )
    }

    /// Decides whether a client may publish or read an MQTT topic or filter, whose messages are
    /// stored in the given Kafka topic. `client` is the principal, its address and its client id.
    /// The decision has the reason.
    #[must_use]
    pub fn explain_mqtt_topic(
        &self,
        client: (&str, IpAddr, &str),
        action: Action,
        filter_and_topic: (&str, &str),
    ) -> AccessDecision {
        to_decision(self.decide_mqtt_topic(
            self.policy.load().acls(),
            client,
            action,
            filter_and_topic,
        ))
    }

    /// Writes a denial to the audit log.
    pub fn audit_denial(&self, caller: &Caller, operation: &str, subject: &str, reason: &str) {
        self.record_denial(caller, None, [operation, subject, reason]);
    }

    /// Counts a denial in the node's statistics of rejected requests, and writes it to the audit
    /// log. `texts` has the operation, its subject and the reason.
    fn record_denial(
        &self,
        caller: &Caller,
        topic: Option<&str>,
        texts @ [operation, subject, _]: [&str; 3],
    ) {
        let detail = format!("{} may not {operation} {subject}", caller.principal());
        activity::drops::record(
            "",
            "denied",
            1,
            DropDetails {
                topic,
                partition_offset: None,
                detail: &detail,
            },
        );
        self.audit_event(Event::Denied, caller, texts);
    }

    pub(super) fn is_super_user(&self, principal: &str) -> bool {
        self.config.super_users.iter().any(|user| user == principal)
    }
}
