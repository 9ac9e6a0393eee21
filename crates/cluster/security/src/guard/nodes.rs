//! Which valid certificates are those of nodes.
//!
//! The cluster's own authority gives the nodes' subject to nobody else. Another authority may give one subject to many
//! services, so a certificate needs more:
//!
//! - With `cluster.node.hosts`, it names one of those hosts. Nothing else counts.
//! - Without, it has this node's subject and names the host of a member. This node trusts it as that member anyway when
//!   it dials. Wildcards and `localhost` say nothing, because other services have them too.
//! - Or it is for clients, and its user is a super user. With SASL, where a certificate is no login, not if nodes share that subject.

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

    /// Returns why the holder of a certificate is no node, and logs that.
    pub(super) fn admit_node(
        &self,
        gate: &Gate,
        keyring: &Keyring,
        shown: &Certificate,
    ) -> Result<(), String> {
        if self.is_node(gate, keyring, shown) {
            return Ok(());
        }

        let subject = shown.subject.escape_debug();
        let hosts = shown.hosts.join(",");
        let refusal = match gate.settings.is_managed() {
            true => format!("{subject} is not a node"),
            false => format!(
                "'{subject}' for {hosts:?} is not a node; if it should be, cover its host with cluster.node.hosts on every node"
            ),
        };
        if std::mem::replace(&mut *self.members.told.lock(), refusal.clone()) != refusal {
            tracing::warn!("the certificate of {refusal}");
        }
        Err(refusal)
    }

    /// Nodes share their settings. So if this one would refuse its own certificate, the others do.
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

    fn is_node(&self, gate: &Gate, keyring: &Keyring, shown: &Certificate) -> bool {
        let keys = keyring.current.load();
        let Some(own) = keys.material.chain.first() else { return false };
        if gate.settings.is_managed() {
            return shown.subject == own.subject;
        }
        if !self.config.node_hosts.is_empty() {
            return is_listed(shown, &self.config.node_hosts);
        }

        let user = keyring.mapping.user(&shown.subject).unwrap_or_else(|| shown.subject.clone());
        let is_login = !gate.settings.protocol.has_sasl() || shown.subject != own.subject;
        (is_login && shown.is_for_clients && self.is_super_user(&principal_of(&user)))
            || is_member(shown, own, &self.members.hosts())
    }
}

fn is_listed(shown: &Certificate, patterns: &[String]) -> bool {
    let covers = |pattern: &str, host: &str| match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest == domain),
        None => pattern == host,
    };
    hosts_of(shown).iter().any(|host| patterns.iter().any(|pattern| covers(&normal(pattern), host)))
}

fn is_member(shown: &Certificate, own: &Certificate, members: &[String]) -> bool {
    let hosts = hosts_of(shown);
    let tells = |host: &String| !EVERYBODYS.contains(&host.as_str()) || hosts == hosts_of(own);
    shown.subject == own.subject && hosts.iter().any(|host| members.contains(host) && tells(host))
}

/// Never suggests a name that would make nodes of other services.
fn example(own: &Certificate) -> String {
    let mut hosts = hosts_of(own);
    hosts.retain(|it| !it.contains('*') && !EVERYBODYS.contains(&it.as_str()));
    match hosts.is_empty() {
        true => ". This one has no host of its own, so give each node a certificate for its name"
            .to_owned(),
        false => format!(", such as {}", hosts.join(",")),
    }
}

/// The common name is no host: the limits of an intermediate authority do not apply to it.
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
