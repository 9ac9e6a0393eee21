//! Derives a node's listeners, and the members that it joins, from its settings.

use std::collections::BTreeMap;
use std::sync::Arc;

use metadata::SecurityProtocol;

use crate::error::{ConfigError, ErrorLocation};
use crate::list;
use crate::listener::{Listener, parse_list};
use crate::listener_security::ListenerSecurity;
use crate::listeners;
use crate::reader::SettingsReader;
use crate::settings::Settings;
use crate::source::Source;

/// Changes the port of the only listener for clients, and of its advertised address where that has
/// the same port. `source` is where the new port comes from, such as a flag.
pub(crate) fn set_port(
    settings: &mut Settings,
    port: u16,
    source: &Source,
) -> Result<(), ConfigError> {
    let reader = SettingsReader { settings };
    let read_listeners = |key: &str| {
        reader
            .text(key)
            .and_then(|to_setting| parse_list(&to_setting))
            .unwrap_or_default()
    };
    let controllers = reader.text("controller.listener.names").unwrap_or_default();
    let mut listeners = read_listeners("listeners");
    let mut advertised = read_listeners("advertised.listeners");
    let mut for_clients = listeners
        .iter_mut()
        .filter(|listener| !is_for_controllers(&controllers, listener));

    let (Some(listener), None) = (for_clients.next(), for_clients.next()) else {
        return Err(ConfigError::Conflict {
            problem: "a port alone needs exactly one listener for clients".to_owned(),
            fix: "set listeners=NAME://HOST:PORT,...".to_owned(),
            at: ErrorLocation::from_source(source.clone()),
        });
    };

    let old_port = std::mem::replace(&mut listener.port, port);
    let name = listener.name.clone();
    let to_setting = |entries: &[Listener]| {
        entries
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",")
    };
    settings.set("listeners", &to_setting(&listeners), source.clone())?;

    let has_old_port =
        |listener: &&mut Listener| listener.name == name && listener.port == old_port;
    if let Some(listener) = advertised.iter_mut().find(has_old_port) {
        listener.port = port;
        settings.set(
            "advertised.listeners",
            &to_setting(&advertised),
            source.clone(),
        )?;
    }
    Ok(())
}

/// Whether `names`, the value of `controller.listener.names`, has this listener.
fn is_for_controllers(names: &str, listener: &Listener) -> bool {
    list::items(names).any(|name| name.eq_ignore_ascii_case(&listener.name))
}

/// The name of the listener that other brokers connect to: `inter.broker.listener.name`, or else
/// the listener named like `security.inter.broker.protocol`, or else the first. Adds an error if
/// the setting names no listener.
pub(crate) fn inter_broker_listener_name(
    settings: &Settings,
    listeners: &[Listener],
    errors: &mut Vec<ConfigError>,
) -> String {
    let protocol = SettingsReader { settings }
        .text("security.inter.broker.protocol")
        .unwrap_or_default();
    let by_protocol = listeners
        .iter()
        .find(|listener| listener.name.eq_ignore_ascii_case(&protocol));
    let default_name = by_protocol
        .or(listeners.first())
        .map(|listener| listener.name.clone())
        .unwrap_or_default();
    let Some(setting) = settings.explicit(INTER_BROKER_LISTENER).first() else {
        return default_name;
    };

    match listeners
        .iter()
        .find(|listener| listener.name.eq_ignore_ascii_case(&setting.value))
    {
        Some(listener) => listener.name.clone(),
        None => {
            errors.push(ConfigError::Conflict {
                problem: format!(
                    "{INTER_BROKER_LISTENER}={} is not the name of a listener",
                    setting.value
                ),
                fix: format!("name one of listeners, such as {default_name}, or leave it out"),
                at: ErrorLocation::from_source(setting.source.clone()),
            });
            default_name
        }
    }
}

const INTER_BROKER_LISTENER: &str = "inter.broker.listener.name";

/// Returns the addresses of the other nodes through which this broker joins its cluster, and
/// whether the list also names this broker, which may then found the cluster.
///
/// The list comes from `cluster.join`, the join token or `controller.quorum.bootstrap.servers`, in
/// that order.
pub(crate) fn members_to_join(
    settings: &Settings,
    errors: &mut Vec<ConfigError>,
) -> (Vec<String>, bool) {
    let join_setting = settings.explicit("cluster.join").first();
    let token = settings
        .explicit("cluster.join.token")
        .first()
        .filter(|setting| setting.value.contains('@'));
    let kafka_setting = settings
        .explicit("controller.quorum.bootstrap.servers")
        .first();
    let Some(setting) = join_setting.or(token).or(kafka_setting) else {
        return (Vec::new(), false);
    };
    let reader = SettingsReader { settings };
    let read_listeners = |key: &str| {
        reader
            .text(key)
            .and_then(|text| parse_list(&text))
            .unwrap_or_default()
    };
    let local_listeners: Vec<Listener> = read_listeners("listeners")
        .into_iter()
        .chain(read_listeners("advertised.listeners"))
        .collect();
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
                at: ErrorLocation::from_source(setting.source.clone()),
            });
            continue;
        };

        let is_this_broker = |listener: &Listener| {
            // 127.0.0.1 and 127.0.0.2 are two addresses, and `localhost` is the first of them.
            let same_host = listener.host.eq_ignore_ascii_case(&member.host)
                || (member.is_localhost() && listener.is_localhost())
                || (member.is_loopback() && listener.host.is_empty());
            same_host && listener.port == member.port
        };

        if local_listeners.iter().any(is_this_broker) {
            is_listed = true;
        } else {
            members.push(member.host_and_port());
        }
    }

    // Kafka's file for a single broker lists that broker alone. That does not make it a founder
    // among several members.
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
    /// The listeners that have no host and are therefore bound to loopback, as the settings give
    /// them.
    pub(crate) loopback_only: Vec<Listener>,
    /// How each of `listeners` is protected.
    pub(crate) security: Vec<ListenerSecurity>,
}

/// Builds the listeners for clients, with their advertised addresses and their security. Also
/// returns everything that is wrong with them, such as a public listener without TLS or
/// authentication.
pub(crate) fn resolve(settings: &Settings) -> (Listeners, Vec<ConfigError>) {
    let reader = SettingsReader { settings };
    let mut errors = Vec::new();
    let mut add_conflict = |key: &str, problem: String, fix: String| {
        let source = settings
            .explicit(key)
            .first()
            .map(|setting| setting.source.clone());
        let location = ErrorLocation::from_source(source.unwrap_or(Source::Default));
        errors.push(ConfigError::Conflict {
            problem,
            fix,
            at: location,
        });
    };
    let read_listeners = |key: &str| {
        reader
            .text(key)
            .and_then(|text| parse_list(&text))
            .unwrap_or_default()
    };
    let controllers = reader.text("controller.listener.names").unwrap_or_default();
    let is_for_clients = |listener: &Listener| !is_for_controllers(&controllers, listener);
    let protocols = reader
        .text("listener.security.protocol.map")
        .unwrap_or_default();
    let protocols: BTreeMap<String, String> = list::items(&protocols)
        .filter_map(|item| item.split_once(':'))
        .map(|(name, protocol)| (name.trim().to_uppercase(), protocol.trim().to_uppercase()))
        .collect();
    let allows_insecure = reader.boolean("allow.insecure.listeners");

    let mut resolved = Listeners::default();
    let mut security_errors = Vec::new();
    for mut listener in read_listeners("listeners")
        .into_iter()
        .filter(is_for_clients)
    {
        let protocol = protocols
            .get(&listener.name)
            .and_then(|name| SecurityProtocol::from_name(name));
        if protocol.is_none() {
            add_conflict(
                "listeners",
                format!("nothing says which protocol {listener} speaks"),
                format!(
                    "call it PLAINTEXT, or add {}:PLAINTEXT to listener.security.protocol.map",
                    listener.name
                ),
            );
        }

        let protocol = protocol.unwrap_or(SecurityProtocol::Plaintext);
        let security = ListenerSecurity::read(settings, &listener, protocol, &mut security_errors);
        let weakness = match (protocol.has_tls(), security.has_authentication()) {
            (true, true) => None,
            (true, false) => Some("no authentication"),
            (false, true) => Some("no encryption"),
            (false, false) => Some("neither encryption nor authentication"),
        };

        let weakness = if allows_insecure { None } else { weakness };
        resolved.security.push(security);
        // An insecure listener without a host binds to loopback, so that Kafka's stock file starts
        // safely.
        if weakness.is_some() && listener.host.is_empty() {
            resolved.loopback_only.push(listener.clone());
            listener.host = "127.0.0.1".to_owned();
        } else if let Some(weakness) = weakness
            && !listener.is_loopback()
        {
            add_conflict(
                "listeners",
                format!(
                    "{listener} is reachable from other machines and has {weakness}"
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
            add_conflict(
                "listeners",
                format!("{listener} has the address of another listener"),
                "give each a port of its own".to_owned(),
            );
        }
    }
    if resolved.listeners.is_empty() {
        add_conflict(
            "listeners",
            "all listeners are for controllers, which leaves none for clients".to_owned(),
            "add PLAINTEXT://HOST:PORT to listeners".to_owned(),
        );
    }

    let advertised = read_listeners("advertised.listeners");
    for listener in advertised
        .iter()
        .filter(|listener| is_for_clients(listener))
    {
        if !resolved
            .listeners
            .iter()
            .any(|other| other.name == listener.name)
        {
            add_conflict(
                "advertised.listeners",
                format!(
                    "{listener} is advertised, and listeners has no {}",
                    listener.name
                ),
                format!("add {}://HOST:PORT to listeners", listener.name),
            );
        }
    }
    for listener in &resolved.listeners {
        let explicit = advertised.iter().find(|other| other.name == listener.name);
        let advertised = explicit.unwrap_or(listener).clone();
        if advertised.is_wildcard() {
            add_conflict(
                if explicit.is_some() {
                    "advertised.listeners"
                } else {
                    "listeners"
                },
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
    /// Replaces the port of the listener, whatever set it before. `flag` names the option that asks
    /// for it.
    pub fn set_port(&mut self, port: u16, flag: &str) -> Result<(), ConfigError> {
        listeners::set_port(self, port, &Source::Flag(Arc::from(flag)))
    }
}
