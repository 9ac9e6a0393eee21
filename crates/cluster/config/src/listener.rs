//! Where a broker listens and where clients are told to connect: `NAME://HOST:PORT`.
//!
//! A listener's name stands for its protocol, as `listener.security.protocol.map` says. Listeners
//! for Kafka's controllers are left out: a broker is its own controller, and needs no port for it.
//!
//! An empty host means every address of the machine. A listener that lacks TLS or a login needs
//! `allow.insecure.listeners` for that. Otherwise its empty host means the loopback address, so
//! that a stock `server.properties` starts, and any other address than loopback is refused.

use std::fmt;
use std::net::IpAddr;

use super::list;

/// One listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The listener's name, in upper case.
    pub name: String,
    /// Host name or address; IPv6 without brackets; empty for every address of the machine.
    pub host: String,
    /// The port; 0 takes a free one when listening.
    pub port: u16,
}

impl Listener {
    /// Parses `NAME://HOST:PORT`. An IPv6 host needs brackets, and the host may be empty.
    #[must_use]
    pub fn parse(text: &str) -> Option<Listener> {
        let (name, address) = text.split_once("://")?;
        if name.is_empty()
            || !name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        {
            return None;
        }

        let (host, port) = address.rsplit_once(':')?;
        let host = match host.strip_prefix('[') {
            Some(rest) => {
                let host = rest.strip_suffix(']')?;
                host.parse::<std::net::Ipv6Addr>().ok()?;
                host
            }
            None if host.contains([':', '/', '@', ' ']) => return None,
            None => host,
        };
        let name = name.to_ascii_uppercase();
        Some(Listener {
            name,
            host: host.to_owned(),
            port: port.parse().ok()?,
        })
    }

    /// Whether only this machine can reach it.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self
                .host
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_loopback())
    }

    pub(crate) fn is_localhost(&self) -> bool {
        ["localhost", "127.0.0.1", "::1"]
            .iter()
            .any(|name| self.host.eq_ignore_ascii_case(name))
    }

    /// Whether the host is empty or a wildcard address such as `0.0.0.0`. A client cannot connect
    /// to such an address.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.host.is_empty()
            || self
                .host
                .parse::<IpAddr>()
                .is_ok_and(|address| address.is_unspecified())
    }

    /// Formats the address as `HOST:PORT` for a resolver. An empty host becomes `[::]`, which
    /// accepts IPv4 as well.
    #[must_use]
    pub fn host_and_port(&self) -> String {
        match self.host.as_str() {
            "" => format!("[::]:{}", self.port),
            host if host.contains(':') => format!("[{host}]:{}", self.port),
            host => format!("{host}:{}", self.port),
        }
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = match self.host.as_str() {
            host if host.contains(':') => format!("[{host}]"),
            host => host.to_owned(),
        };
        write!(f, "{}://{host}:{}", self.name, self.port)
    }
}

/// Parses listeners that are separated by commas. `None` if the list is empty, an item is invalid,
/// or a name occurs twice.
pub(crate) fn parse_list(text: &str) -> Option<Vec<Listener>> {
    let listeners: Vec<Listener> = list::items(text)
        .map(Listener::parse)
        .collect::<Option<_>>()?;
    let is_new = |(index, listener): (usize, &Listener)| {
        listeners
            .iter()
            .take(index)
            .all(|other| other.name != listener.name)
    };
    (!listeners.is_empty() && listeners.iter().enumerate().all(is_new)).then_some(listeners)
}
