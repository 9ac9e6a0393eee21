//! Typed security settings of a whole node, and the checks of their combination.

use std::path::PathBuf;
use std::time::Duration;

use access::Secret;

use super::auth_requirements::AuthRequirements;
use super::error::ConfigError;
use super::list;
use super::listener::Listener;
use super::settings::Settings;
use crate::listener_security::{ListenerSecurity, conflict_error};
use crate::reader::SettingsReader;

/// How a broker is protected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecurityConfig {
    /// One for each listener, in the same order.
    pub listeners: Vec<ListenerSecurity>,
    /// `allow.insecure.listeners`.
    pub allows_insecure: bool,
    /// `allow.start.without.login`.
    pub may_start_without_authentication: bool,
    /// Whether permissions are checked.
    pub enforces_acls: bool,
    /// `super.users`.
    pub super_users: Vec<String>,
    /// `allow.everyone.if.no.acl.found`.
    pub allows_without_acl: bool,
    /// `admin.password`.
    pub admin_password: Option<Secret>,
    /// `cluster.join.token`.
    pub join_token: Option<Secret>,
    /// `cluster.authority.location`.
    pub authority_location: Option<PathBuf>,
    /// `ssl.certificate.hosts`.
    pub certificate_hosts: Vec<String>,
    /// `delegation.token.secret.key`.
    pub token_key: Option<Secret>,
    /// `delegation.token.expiry.time.ms`.
    pub token_lifetime_ms: i64,
    /// `delegation.token.max.lifetime.ms`.
    pub token_lifetime_ms_max: i64,
    /// `connection.failed.authentication.delay.ms`.
    pub failed_login_delay: Duration,
    /// `max.connection.creation.rate`, if it is a limit.
    pub connections_per_second: Option<i32>,
    /// `audit.log.enable`.
    pub has_audit_log: bool,
    /// `cluster.node.hosts`.
    pub node_hosts: Vec<String>,
    /// `proxy.protocol.addresses`.
    pub proxies: Vec<String>,
    /// `proxy.protocol.ports`.
    pub proxied_ports: Vec<u16>,
    /// The authentication that the other protocols must require.
    pub auth_requirements: AuthRequirements,
}

impl SecurityConfig {
    /// Reads the security settings of the whole node, and adds invalid values to `errors`. ACLs are
    /// enforced if any listener authenticates its clients, or an authorizer is set.
    pub(crate) fn read(
        settings: &Settings,
        listeners: Vec<ListenerSecurity>,
        addresses: &[Listener],
        errors: &mut Vec<ConfigError>,
    ) -> SecurityConfig {
        let reader = SettingsReader { settings };
        let text = |name| reader.text(name).filter(|value| !value.is_empty());
        let super_users_text = text("super.users").unwrap_or_default();
        let super_users: Vec<String> = super_users_text
            .split(';')
            .map(str::trim)
            .filter(|principal| !principal.is_empty())
            .map(str::to_owned)
            .collect();

        let is_enforced = text("authorizer.class.name").is_some()
            || listeners.iter().any(ListenerSecurity::has_authentication);
        if is_enforced
            && super_users
                .iter()
                .any(|principal| !principal.starts_with("User:") || principal.contains(",User:"))
        {
            errors.push(conflict_error(
                settings,
                "super.users",
                format!("super.users={super_users_text} is not a list of principals"),
                "write User:NAME;User:OTHER",
            ));
        }

        let items =
            |key| Vec::from_iter(list::items(&text(key).unwrap_or_default()).map(str::to_owned));
        let proxies = items("proxy.protocol.addresses");
        let ports = items("proxy.protocol.ports");
        // Only the syntax is checked here, so any address will do.
        for item in proxies
            .iter()
            .filter(|network| access::is_in_network(network, [0; 4].into()).is_none())
        {
            let key = "proxy.protocol.addresses";
            let fix = "write addresses or networks, such as 10.0.0.7,10.1.0.0/16";
            errors.push(conflict_error(
                settings,
                key,
                format!("{key} has '{item}', which is no address"),
                fix,
            ));
        }

        for item in ports.iter().filter(|port| port.parse::<u16>().is_err()) {
            let key = "proxy.protocol.ports";
            let fix = "write numbers, such as 1883,5672";
            errors.push(conflict_error(
                settings,
                key,
                format!("{key} has '{item}', which is no port"),
                fix,
            ));
        }

        SecurityConfig {
            may_start_without_authentication: reader.boolean("allow.start.without.login"),
            allows_insecure: reader.boolean("allow.insecure.listeners"),
            enforces_acls: is_enforced,
            super_users,
            allows_without_acl: reader.boolean("allow.everyone.if.no.acl.found"),
            admin_password: text("admin.password").map(Secret::new),
            join_token: text("cluster.join.token").map(Secret::new),
            authority_location: text("cluster.authority.location").map(PathBuf::from),
            certificate_hosts: items("ssl.certificate.hosts"),
            token_key: text("delegation.token.secret.key").map(Secret::new),
            token_lifetime_ms: reader.parsed("delegation.token.expiry.time.ms"),
            token_lifetime_ms_max: reader.parsed("delegation.token.max.lifetime.ms"),
            failed_login_delay: Duration::from_millis(
                reader.ms("connection.failed.authentication.delay.ms"),
            ),
            connections_per_second: Some(reader.parsed("max.connection.creation.rate"))
                .filter(|rate| (1..i32::MAX).contains(rate)),
            has_audit_log: reader.boolean("audit.log.enable"),
            node_hosts: list::items(&text("cluster.node.hosts").unwrap_or_default())
                .map(str::to_owned)
                .collect(),
            proxies,
            proxied_ports: ports.iter().filter_map(|port| port.parse().ok()).collect(),
            auth_requirements: AuthRequirements::read(reader, &listeners, addresses),
            listeners,
        }
    }

    /// Whether clients log in at some listener. An authorizer alone checks permissions without
    /// that.
    #[must_use]
    pub fn has_authentication(&self) -> bool {
        self.listeners
            .iter()
            .any(ListenerSecurity::has_authentication)
    }

    /// The first super user whose name is not the subject of a certificate.
    #[must_use]
    pub fn admin_user(&self) -> Option<&str> {
        let mut names = self
            .super_users
            .iter()
            .filter_map(|principal| principal.strip_prefix("User:"));
        names.find(|name| !name.contains('=') && *name != "ANONYMOUS")
    }
}
