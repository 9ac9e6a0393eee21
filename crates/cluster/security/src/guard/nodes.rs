//! Decides which valid certificates belong to nodes.
//!
//! The cluster's own authority gives the nodes' subject to nobody else. Another authority may give
//! one subject to many services, so a certificate needs more:
//!
//! - With `cluster.node.hosts`, it names one of those hosts. Nothing else counts.
//! - Without that setting, it has this node's subject and names the host of a member. This node
//!   trusts it as that member anyway when it dials. Wildcards and `localhost` prove nothing,
//!   because other services have them too.
//! - Or it is for clients, and its user is a super user. On a SASL listener, where a certificate is
//!   no login, this does not apply to this node's own subject.

use access::principal_of;

use super::cluster_nodes::normalize_host;
use super::{ListenerState, SecurityGuard};
use crate::certificate::Certificate;
use crate::error::SetupError;
use crate::keyring::Keyring;

/// Names that the certificates of many services have.
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

impl SecurityGuard {
    /// The guard calls `addresses` to get the `host:port` of the other members.
    pub fn set_peer_addresses(&self, addresses: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        let _ = self.cluster_nodes.peer_addresses.set(Box::new(addresses));
    }

    /// Checks that a peer's certificate is that of a node. Otherwise returns the reason, and logs
    /// it unless it is a repetition.
    pub(super) fn admit_node(
        &self,
        listener: &ListenerState,
        keyring: &Keyring,
        peer: &Certificate,
    ) -> Result<(), String> {
        if self.is_node_certificate(listener, keyring, peer) {
            return Ok(());
        }

        let subject = peer.subject.escape_debug();
        let hosts = peer.hosts.join(",");
        let rejection = if listener.settings.uses_cluster_ca() {
            format!("{subject} is not a node")
        } else {
            format!(
                "'{subject}' for {hosts:?} is not a node; if it should be, cover its host with cluster.node.hosts on every node"
            )
        };
        let last_logged = std::mem::replace(
            &mut *self.cluster_nodes.last_logged_rejection.lock(),
            rejection.clone(),
        );
        if last_logged != rejection {
            tracing::warn!("the certificate of {rejection}");
        }
        Err(rejection)
    }

    /// Fails if this node would not accept its own certificate as a node's. Nodes share their
    /// settings, so the others would reject it too.
    pub(super) fn check_own_certificate(
        &self,
        listener: &ListenerState,
        keyring: &Keyring,
    ) -> Result<(), SetupError> {
        let tls_configs = keyring.tls_configs.load();
        let Some(local_certificate) = tls_configs
            .material
            .chain
            .first()
            .filter(|leaf| !self.is_node_certificate(listener, keyring, leaf))
        else {
            return Ok(());
        };
        Err(SetupError(format!(
            "nothing tells this node's certificate from those of other services; set cluster.node.hosts to the hosts \
             that only the certificates of nodes name{}",
            node_hosts_suggestion(local_certificate)
        )))
    }

    /// Whether a verified certificate belongs to a node of this cluster.
    ///
    /// The cluster's own CA gives the nodes' subject to nobody else. Another CA may give one
    /// subject to many services, so the certificate must then match `cluster.node.hosts`. Without
    /// that setting, it must be a super user's, or have this node's subject and the host of a node.
    fn is_node_certificate(
        &self,
        listener: &ListenerState,
        keyring: &Keyring,
        peer: &Certificate,
    ) -> bool {
        let tls_configs = keyring.tls_configs.load();
        let Some(local) = tls_configs.material.chain.first() else {
            return false;
        };
        if listener.settings.uses_cluster_ca() {
            return peer.subject == local.subject;
        }
        if !self.config.node_hosts.is_empty() {
            return has_matching_host(peer, &self.config.node_hosts);
        }

        let user = keyring
            .principal_mapping
            .user_of(&peer.subject)
            .unwrap_or_else(|| peer.subject.clone());
        // On a SASL listener, a certificate does not authenticate, so this node's subject must not
        // pass as a super user.
        let may_pass_as_user =
            !listener.settings.protocol.has_sasl() || peer.subject != local.subject;
        (may_pass_as_user && peer.is_for_clients && self.is_super_user(&principal_of(&user)))
            || names_cluster_node(peer, local, &self.cluster_nodes.hosts())
    }
}

/// Whether the certificate names a host that matches one of `patterns`. A leading `*.` matches one
/// label.
fn has_matching_host(peer: &Certificate, patterns: &[String]) -> bool {
    let covers = |pattern: &str, host: &str| match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
        None => pattern == host,
    };
    hosts_of(peer).iter().any(|host| {
        patterns
            .iter()
            .any(|pattern| covers(&normalize_host(pattern), host))
    })
}

/// Whether the `peer` certificate has the subject of this node's `local` one, and names one of
/// `node_hosts`. A host such as `localhost` counts only if both certificates have the same hosts.
fn names_cluster_node(peer: &Certificate, local: &Certificate, node_hosts: &[String]) -> bool {
    let hosts = hosts_of(peer);
    let is_specific =
        |host: &String| !LOOPBACK_HOSTS.contains(&host.as_str()) || hosts == hosts_of(local);
    peer.subject == local.subject
        && hosts
            .iter()
            .any(|host| node_hosts.contains(host) && is_specific(host))
}

/// The end of the error message that suggests a value for `cluster.node.hosts`. Leaves out
/// wildcards and names such as `localhost`, which would also match other services.
fn node_hosts_suggestion(certificate: &Certificate) -> String {
    let mut hosts = hosts_of(certificate);
    hosts.retain(|host| !host.contains('*') && !LOOPBACK_HOSTS.contains(&host.as_str()));
    if hosts.is_empty() {
        ". This one has no host of its own, so give each node a certificate for its name".to_owned()
    } else {
        format!(", such as {}", hosts.join(","))
    }
}

/// The normalized hosts of a certificate. Leaves out the common name, because the name constraints
/// of an intermediate authority do not apply to it.
fn hosts_of(certificate: &Certificate) -> Vec<String> {
    certificate
        .hosts
        .iter()
        .map(|host| normalize_host(host))
        .collect()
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
            not_before_ms: 0,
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
                names_cluster_node(&certificate(subject, hosts), &own, &members),
                expected,
                "{subject} {hosts}"
            );
        }
    }

    #[test]
    fn no_shared_name_is_suggested() {
        assert_eq!(
            node_hosts_suggestion(&certificate("", "*.corp a.corp localhost")),
            ", such as a.corp"
        );
        assert!(
            node_hosts_suggestion(&certificate("", "*.corp localhost"))
                .contains("no host of its own")
        );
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
            (
                "",
                "kafka.example a.b.kafka.example *.example akafka.example",
                false,
            ),
        ] {
            assert_eq!(
                has_matching_host(&certificate(subject, hosts), &patterns),
                expected,
                "{subject} {hosts}"
            );
        }
    }
}
