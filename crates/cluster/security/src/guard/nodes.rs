//! Decides which valid certificates belong to nodes.
//!
//! The cluster's own authority gives the nodes' subject to nobody else. Another authority may give one subject to many
//! services, so a certificate needs more:
//!
//! - With `cluster.node.hosts`, it names one of those hosts. Nothing else counts.
//! - Without that setting, it has this node's subject and names the host of a member. This node trusts it as that member
//!   anyway when it dials. Wildcards and `localhost` prove nothing, because other services have them too.
//! - Or it is for clients, and its user is a super user. On a SASL listener, where a certificate is no login, this does not
//!   apply to this node's own subject.

use access::principal_of;

use super::members::normal;
use super::{Gate, Guard};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::Keyring;

/// Names that the certificates of many services have.
const EVERYBODYS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

impl Guard {
    /// The guard calls `addresses` to get the `host:port` of the other members.
    pub fn know_members(&self, addresses: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        let _ = self.members.known.set(Box::new(addresses));
    }

    /// Checks that a peer's certificate is that of a node. Otherwise returns the reason, and logs it unless it is a repetition.
    pub(super) fn admit_node(
        &self,
        gate: &Gate,
        keyring: &Keyring,
        peer: &Certificate,
    ) -> Result<(), String> {
        if self.is_node(gate, keyring, peer) {
            return Ok(());
        }

        let subject = peer.subject.escape_debug();
        let hosts = peer.hosts.join(",");
        let refusal = if gate.settings.is_managed() {
            format!("{subject} is not a node")
        } else {
            format!(
                "'{subject}' for {hosts:?} is not a node; if it should be, cover its host with cluster.node.hosts on every node"
            )
        };
        if std::mem::replace(&mut *self.members.told.lock(), refusal.clone()) != refusal {
            tracing::warn!("the certificate of {refusal}");
        }
        Err(refusal)
    }

    /// Fails if this node would not accept its own certificate as a node's. Nodes share their settings, so the others would refuse it too.
    pub(super) fn check_own_certificate(
        &self,
        gate: &Gate,
        keyring: &Keyring,
    ) -> Result<(), SetupError> {
        let keys = keyring.current.load();
        let Some(own) = keys.material.chain.first().filter(|it| !self.is_node(gate, keyring, it))
        else {
            return Ok(());
        };
        Err(SetupError(format!(
            "nothing tells this node's certificate from those of other services; set cluster.node.hosts to the hosts \
             that only the certificates of nodes name{}",
            example(own)
        )))
    }

    /// Whether a verified certificate belongs to a node of this cluster, by the rules at the top of this file.
    fn is_node(&self, gate: &Gate, keyring: &Keyring, peer: &Certificate) -> bool {
        let keys = keyring.current.load();
        let Some(own) = keys.material.chain.first() else { return false };
        if gate.settings.is_managed() {
            return peer.subject == own.subject;
        }
        if !self.config.node_hosts.is_empty() {
            return is_listed(peer, &self.config.node_hosts);
        }

        let user = keyring.mapping.user(&peer.subject).unwrap_or_else(|| peer.subject.clone());
        let is_login = !gate.settings.protocol.has_sasl() || peer.subject != own.subject;
        (is_login && peer.is_for_clients && self.is_super_user(&principal_of(&user)))
            || is_member(peer, own, &self.members.hosts())
    }
}

/// Whether the certificate names a host that matches one of `patterns`. A leading `*.` matches one label.
fn is_listed(peer: &Certificate, patterns: &[String]) -> bool {
    let covers = |pattern: &str, host: &str| match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
        None => pattern == host,
    };
    hosts_of(peer).iter().any(|host| patterns.iter().any(|pattern| covers(&normal(pattern), host)))
}

/// Whether the certificate has this node's subject and names the host of a member. A host such as `localhost` counts only if the
/// certificate has the same hosts as this node's `own`.
fn is_member(peer: &Certificate, own: &Certificate, members: &[String]) -> bool {
    let hosts = hosts_of(peer);
    let is_specific =
        |host: &String| !EVERYBODYS.contains(&host.as_str()) || hosts == hosts_of(own);
    peer.subject == own.subject
        && hosts.iter().any(|host| members.contains(host) && is_specific(host))
}

/// The end of the error message that suggests a value for `cluster.node.hosts`. Leaves out wildcards and names such as `localhost`, which
/// would also match other services.
fn example(own: &Certificate) -> String {
    let mut hosts = hosts_of(own);
    hosts.retain(|it| !it.contains('*') && !EVERYBODYS.contains(&it.as_str()));
    if hosts.is_empty() {
        ". This one has no host of its own, so give each node a certificate for its name".to_owned()
    } else {
        format!(", such as {}", hosts.join(","))
    }
}

/// The normalized hosts of a certificate. Leaves out the common name, because the name constraints of an intermediate authority do not
/// apply to it.
fn hosts_of(certificate: &Certificate) -> Vec<String> {
    certificate.hosts.iter().map(|host| normal(host)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn certificate(subject: &str, hosts: &str) -> Certificate {
        let common_name = subject.strip_prefix("CN=").map(str::to_owned);
        Certificate {
            subject: subject.to_owned(),
            issuer: String::new(),
            common_name,
            hosts: list(hosts),
            is_for_clients: true,
            is_for_servers: true,
            begins_ms: 0,
            issued_ms: 0,
            expires_ms: 0,
            is_authority: false,
            key_id: String::new(),
        }
    }

    #[test]
    fn a_shared_subject_needs_the_host_of_a_member() {
        let own = certificate("O=acme", "a.example 127.0.0.1");
        let members = list("a.example b.example 127.0.0.1");
        for (subject, hosts, expected) in [
            ("O=acme", "B.example lb.example", true),
            ("O=acme", "a.example 127.0.0.1", true),
            ("O=acme", "shop.example", false),
            ("O=acme", "shop.example 127.0.0.1", false),
            ("O=acme", "*.example", false),
            ("O=acme", "", false),
            ("CN=shop", "b.example", false),
        ] {
            assert_eq!(
                is_member(&certificate(subject, hosts), &own, &members),
                expected,
                "{subject} {hosts}"
            );
        }
    }

    #[test]
    fn no_shared_name_is_suggested() {
        assert_eq!(example(&certificate("", "*.corp a.corp localhost")), ", such as a.corp");
        assert!(example(&certificate("", "*.corp localhost")).contains("no host of its own"));
    }

    #[test]
    fn the_setting_covers_hosts_of_any_subject() {
        let patterns = list("*.Kafka.example 10.0.0.1 broker");
        for (subject, hosts, expected) in [
            ("", "a.kafka.example", true),
            ("CN=x", "*.kafka.example", true),
            ("CN=x", "10.0.0.1", true),
            ("CN=broker", "", false),
            ("CN=broker", "shop.example", false),
            ("", "kafka.example a.b.kafka.example *.example akafka.example", false),
        ] {
            assert_eq!(
                is_listed(&certificate(subject, hosts), &patterns),
                expected,
                "{subject} {hosts}"
            );
        }
    }
}
