//! Derives a node's listeners, and the members that it joins, from its settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::Security;

use crate::error::{At, ConfigError};
use crate::list;
use crate::listener::{Listener, parse_list};
use crate::listener_security::ListenerSecurity;
use crate::listeners;
use crate::reader::Reader;
use crate::settings::Settings;
use crate::source::Source;

/// Changes the port of the only listener for clients, and of its advertised address where that has the
/// same port. `source` is what asks for it.
pub(crate) fn set_port(
    settings: &mut Settings,
    port: u16,
    source: &Source,
) -> Result<(), ConfigError> {
    let read = Reader { settings };
    let list = |key: &str| read.text(key).and_then(|text| parse_list(&text)).unwrap_or_default();
    let controllers = read.text("controller.listener.names").unwrap_or_default();
    let mut listeners = list("listeners");
    let mut advertised = list("advertised.listeners");
    let mut for_clients =
        listeners.iter_mut().filter(|listener| !is_for_controllers(&controllers, listener));

    let (Some(listener), None) = (for_clients.next(), for_clients.next()) else {
        return Err(ConfigError::Conflict {
            problem: "a port alone needs exactly one listener for clients".to_owned(),
            fix: "set listeners=NAME://HOST:PORT,...".to_owned(),
            at: At::source(source.clone()),
        });
    };

    let before = std::mem::replace(&mut listener.port, port);
    let name = listener.name.clone();
    let text = |all: &[Listener]| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    settings.set("listeners", &text(&listeners), source.clone())?;

    let same = |listener: &&mut Listener| listener.name == name && listener.port == before;
    if let Some(listener) = advertised.iter_mut().find(same) {
        listener.port = port;
        settings.set("advertised.listeners", &text(&advertised), source.clone())?;
    }
    Ok(())
}

/// Whether `names`, the value of `controller.listener.names`, has this listener.
fn is_for_controllers(names: &str, listener: &Listener) -> bool {
    list::items(names).any(|name| name.eq_ignore_ascii_case(&listener.name))
}

/// The name of the listener that other brokers connect to: `inter.broker.listener.name`, or else the listener named like
/// `security.inter.broker.protocol`, or else the first. Adds an error if the setting names no listener.
pub(crate) fn for_nodes(
    settings: &Settings,
    listeners: &[Listener],
    errors: &mut Vec<ConfigError>,
) -> String {
    let protocol = Reader { settings }.text("security.inter.broker.protocol").unwrap_or_default();
    let by_protocol =
        listeners.iter().find(|listener| listener.name.eq_ignore_ascii_case(&protocol));
    let first =
        by_protocol.or(listeners.first()).map(|listener| listener.name.clone()).unwrap_or_default();
    let Some(setting) = settings.explicit(FOR_NODES).first() else { return first };

    match listeners.iter().find(|listener| listener.name.eq_ignore_ascii_case(&setting.value)) {
        Some(listener) => listener.name.clone(),
        None => {
            errors.push(ConfigError::Conflict {
                problem: format!("{FOR_NODES}={} is not the name of a listener", setting.value),
                fix: format!("name one of listeners, such as {first}, or leave it out"),
                at: At::source(setting.source.clone()),
            });
            first
        }
    }
}

const FOR_NODES: &str = "inter.broker.listener.name";

/// The members of the cluster that this broker joins, without the broker itself, and whether the list names it too.
///
/// A `server.properties` of Kafka for a single broker names that broker's own controller.
pub(crate) fn members_to_join(
    settings: &Settings,
    errors: &mut Vec<ConfigError>,
) -> (Vec<String>, bool) {
    let join_setting = settings.explicit("cluster.join").first();
    let token = settings.explicit("cluster.join.token").first().filter(|it| it.value.contains('@'));
    let kafka_setting = settings.explicit("controller.quorum.bootstrap.servers").first();
    let Some(setting) = join_setting.or(token).or(kafka_setting) else {
        return (Vec::new(), false);
    };
    let read = Reader { settings };
    let list = |key: &str| read.text(key).and_then(|text| parse_list(&text)).unwrap_or_default();
    let own_listeners: Vec<Listener> =
        list("listeners").into_iter().chain(list("advertised.listeners")).collect();
    let mut members = Vec::new();
    let mut is_listed = false;

    // A token ends with the address of a member.
    let addresses = setting.value.rsplit('@').next().unwrap_or_default();
    for item in list::items(addresses) {
        let address = item.split_once("://").map_or(item, |(_, address)| address);
        let Some(member) = Listener::parse(&format!("MEMBER://{address}"))
            .filter(|member| !member.host.is_empty() && member.port != 0)
        else {
            errors.push(ConfigError::Conflict {
                problem: format!("'{item}' is not the address of a broker"),
                fix: "name members of the cluster as HOST:PORT, with commas between them"
                    .to_owned(),
                at: At::source(setting.source.clone()),
            });
            continue;
        };

        let is_own = |listener: &Listener| {
            // 127.0.0.1 and 127.0.0.2 are two addresses, and `localhost` is the first of them.
            let same_host = listener.host.eq_ignore_ascii_case(&member.host)
                || (member.is_localhost() && listener.is_localhost())
                || (member.is_loopback() && listener.host.is_empty());
            same_host && listener.port == member.port
        };

        if own_listeners.iter().any(is_own) {
            is_listed = true;
        } else {
            members.push(member.host_and_port());
        }
    }

    // Kafka's file for a single broker lists that broker alone. That does not make it a founder among several members.
    let is_listed = is_listed && (join_setting.is_some() || !members.is_empty());
    (members, is_listed)
}

/// What the settings say about listeners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Listeners {
    /// Where to listen, without the listeners of controllers.
    pub(crate) listeners: Vec<Listener>,
    /// Where clients of each are told to connect, in the same order.
    pub(crate) advertised: Vec<Listener>,
    /// The listeners that have no host and are therefore bound to loopback, as the settings give them.
    pub(crate) kept_local: Vec<Listener>,
    /// How each of `listeners` is protected.
    pub(crate) security: Vec<ListenerSecurity>,
}

/// Builds the listeners for clients, with their advertised addresses and their security. Also returns everything that is wrong with
/// them, such as a public listener without TLS or authentication.
pub(crate) fn resolve(settings: &Settings) -> (Listeners, Vec<ConfigError>) {
    let read = Reader { settings };
    let mut errors = Vec::new();
    let mut refuse = |key: &str, problem: String, fix: String| {
        let source = settings.explicit(key).first().map(|setting| setting.source.clone());
        let at = At::source(source.unwrap_or(Source::Default));
        errors.push(ConfigError::Conflict { problem, fix, at });
    };
    let list = |key: &str| read.text(key).and_then(|text| parse_list(&text)).unwrap_or_default();
    let controllers = read.text("controller.listener.names").unwrap_or_default();
    let is_served = |listener: &Listener| !is_for_controllers(&controllers, listener);
    let protocols = read.text("listener.security.protocol.map").unwrap_or_default();
    let protocols: BTreeMap<String, String> = list::items(&protocols)
        .filter_map(|item| item.split_once(':'))
        .map(|(name, protocol)| (name.trim().to_uppercase(), protocol.trim().to_uppercase()))
        .collect();
    let allows_insecure = read.boolean("allow.insecure.listeners");

    let mut resolved = Listeners::default();
    let mut security_errors = Vec::new();
    for mut listener in list("listeners").into_iter().filter(is_served) {
        let protocol = protocols.get(&listener.name).and_then(|name| Security::named(name));
        if protocol.is_none() {
            refuse(
                "listeners",
                format!("nothing says which protocol {listener} speaks"),
                format!(
                    "call it PLAINTEXT, or add {}:PLAINTEXT to listener.security.protocol.map",
                    listener.name
                ),
            );
        }

        let protocol = protocol.unwrap_or(Security::Plaintext);
        let security = ListenerSecurity::read(settings, &listener, protocol, &mut security_errors);
        let lack = match (protocol.has_tls(), security.has_login()) {
            (true, true) => None,
            (true, false) => Some("no authentication"),
            (false, true) => Some("no encryption"),
            (false, false) => Some("neither encryption nor authentication"),
        };

        let lack = if allows_insecure { None } else { lack };
        resolved.security.push(security);
        if lack.is_some() && listener.host.is_empty() {
            resolved.kept_local.push(listener.clone());
            listener.host = "127.0.0.1".to_owned();
        } else if let Some(lack) = lack
            && !listener.is_loopback()
        {
            refuse(
                "listeners",
                format!(
                    "{listener} is reachable from other machines and has {lack}"
                ),
                "use SASL_SSL, keep to 127.0.0.1, or start with --insecure to serve anyone who reaches it"
                    .to_owned(),
            );
        }
        resolved.listeners.push(listener);
    }
    for (index, listener) in resolved.listeners.iter().enumerate() {
        let is_same =
            |other: &Listener| (&other.host, other.port) == (&listener.host, listener.port);
        if listener.port != 0 && resolved.listeners.iter().take(index).any(is_same) {
            refuse(
                "listeners",
                format!("{listener} has the address of another listener"),
                "give each a port of its own".to_owned(),
            );
        }
    }
    if resolved.listeners.is_empty() {
        refuse(
            "listeners",
            "all listeners are for controllers, which leaves none for clients".to_owned(),
            "add PLAINTEXT://HOST:PORT to listeners".to_owned(),
        );
    }

    let advertised = list("advertised.listeners");
    for listener in advertised.iter().filter(|listener| is_served(listener)) {
        if !resolved.listeners.iter().any(|other| other.name == listener.name) {
            refuse(
                "advertised.listeners",
                format!("{listener} is advertised, and listeners has no {}", listener.name),
                format!("add {}://HOST:PORT to listeners", listener.name),
            );
        }
    }
    for listener in &resolved.listeners {
        let named = advertised.iter().find(|other| other.name == listener.name);
        let advertised = named.unwrap_or(listener).clone();
        if advertised.is_every_address() {
            refuse(
                if named.is_some() { "advertised.listeners" } else { "listeners" },
                format!("clients cannot be told to connect to {advertised}"),
                format!(
                    "set advertised.listeners={}://HOST:{} with the host they reach this machine by",
                    advertised.name, advertised.port
                ),
            );
        }
        resolved.advertised.push(advertised);
    }
    errors.extend(security_errors);
    (resolved, errors)
}

impl Settings {
    /// Replaces the port of the listener, whatever set it before. `flag` names the option that asks for it.
    pub fn set_port(&mut self, port: u16, flag: &str) -> Result<(), ConfigError> {
        listeners::set_port(self, port, &Source::Flag(Arc::from(flag)))
    }
}
