//! Parses bootstrap addresses as people write them: `host`, `host:port`, a listener from a broker's
//! settings (`PLAINTEXT://host:port`), an IPv6 address, or a list of these.
//!
//! An invalid address is refused here with its cause, before any name is resolved or any connection
//! is opened.

use std::net::Ipv6Addr;

use crate::error::ClientError;

/// The default port.
const DEFAULT_PORT: u16 = 9092;
/// The first unprivileged port.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Whether the client is configured for TLS and for a SASL login.
#[derive(Clone, Copy, Default)]
pub(crate) struct ClientSecurity {
    pub(crate) has_tls: bool,
    pub(crate) has_sasl: bool,
}

/// Parses a list of bootstrap servers, separated by commas, semicolons or spaces. Returns each as
/// `host:port`.
pub(crate) fn parse(list: &str, security: ClientSecurity) -> Result<Vec<String>, ClientError> {
    // Strip quotes, which a file of environment variables may leave in the value.
    let list = list.trim().trim_matches(['"', '\'']);
    let entries = list.split([',', ';']).flat_map(str::split_whitespace);
    let parsed: Vec<String> = entries
        .map(|entry| {
            parse_address(entry, security).map_err(|reason| ClientError::BadAddress {
                address: entry.to_owned(),
                reason,
            })
        })
        .collect::<Result<_, _>>()?;
    if parsed.is_empty() {
        let reason = "give host:port of a running broker".to_owned();
        return Err(ClientError::BadAddress {
            address: list.to_owned(),
            reason,
        });
    }
    Ok(parsed)
}

/// Normalizes one address to `host:port`. `Err` says what is wrong with it, and what to write
/// instead.
fn parse_address(entry: &str, security: ClientSecurity) -> Result<String, String> {
    let address = match entry.split_once("://") {
        Some((listener, address)) => {
            check_listener_name(&listener.to_ascii_lowercase(), security)?;
            address
        }
        None => entry,
    };

    let address = address.strip_suffix('/').unwrap_or(address);
    if address.contains('/') {
        return Err("a broker's address has no path; give host:port".to_owned());
    }

    if let Some(rest) = address.strip_prefix('[') {
        let (host, port) = rest.split_once(']').ok_or("the ']' is missing")?;
        check_ipv6(host)?;
        return match port.strip_prefix(':') {
            Some(port) => Ok(format!("[{host}]:{}", parse_port(port)?)),
            None if port.is_empty() => Ok(format!("[{host}]:{DEFAULT_PORT}")),
            None => Err(format!(
                "'{port}' is not a port; write [{host}]:{DEFAULT_PORT}"
            )),
        };
    }

    match address.matches(':').count() {
        0 if address.parse::<u16>().is_ok() => Err(format!(
            "that is a port without a host; write 127.0.0.1:{address}"
        )),
        0 if address.is_empty() => Err("the host is missing".to_owned()),
        0 => Ok(format!("{address}:{DEFAULT_PORT}")),
        1 => match address.split_once(':') {
            Some(("", port)) => Err(format!("the host is missing; write 127.0.0.1:{port}")),
            Some((host, port)) => Ok(format!("{host}:{}", parse_port(port)?)),
            None => Err("the host is missing".to_owned()),
        },
        // Several colons: an IPv6 address without brackets, whose last group may be meant as a
        // port.
        _ => {
            check_ipv6(address)?;
            if let Some((host, port)) = address.rsplit_once(':')
                && port
                    .parse::<u16>()
                    .is_ok_and(|port| port >= FIRST_UNPRIVILEGED_PORT)
                && check_ipv6(host).is_ok()
            {
                return Err(format!(
                    "'{port}' may be a port or belong to the address; write [{host}]:{port} or \
                     [{address}]:{DEFAULT_PORT}"
                ));
            }
            Ok(format!("[{address}]:{DEFAULT_PORT}"))
        }
    }
}

/// Rejects the `name` before `://` in a bootstrap address if it implies TLS or SASL which the
/// client is not configured for, or if it is an HTTP scheme.
fn check_listener_name(name: &str, security: ClientSecurity) -> Result<(), String> {
    let lacks_tls = (name.contains("ssl") || name.contains("tls")) && !security.has_tls;
    let lacks_sasl = name.contains("sasl") && !security.has_sasl;
    if lacks_tls || lacks_sasl {
        return Err(
            "an address does not turn on TLS or authentication; give the credentials beside it, or security.protocol in a client's file"
                .to_owned(),
        );
    }

    if name.starts_with("http") {
        return Err(format!(
            "that is a web address; a broker's is host:port, where the port is usually {DEFAULT_PORT}"
        ));
    }
    Ok(())
}

/// Fails unless `host` is an IPv6 address. A zone such as `%eth0` is allowed.
fn check_ipv6(host: &str) -> Result<(), String> {
    let address = host
        .split_once('%')
        .map_or(host, |(address, _zone)| address);
    match address.parse::<Ipv6Addr>() {
        Ok(_) => Ok(()),
        Err(_) => Err(format!("'{host}' is neither a name nor an IPv6 address")),
    }
}

fn parse_port(port: &str) -> Result<u16, String> {
    match port.parse::<u16>() {
        Ok(port) if port > 0 => Ok(port),
        _ => Err(format!(
            "'{port}' is not a port; ports go from 1 to {}",
            u16::MAX
        )),
    }
}

#[cfg(test)]
mod tests;
