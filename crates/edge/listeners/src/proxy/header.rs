//! Reads the header of the PROXY protocol from the first bytes of a connection.

use std::net::SocketAddr;

const V1_START: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
const V2_START: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
/// The start, the command, the family and the length.
const V2_FIXED_BYTES: usize = 16;
/// The addresses, and what balancers add about TLS and their networks.
const V2_BYTES_MAX: usize = 4_096;
/// The command of a load balancer that connects for itself.
const V2_LOCAL: u8 = 0x20;
/// The command of a load balancer that forwards a client.
const V2_PROXY: u8 = 0x21;
const TCP_OVER_IPV4: u8 = 0x11;
const TCP_OVER_IPV6: u8 = 0x21;

/// What the first bytes of a connection are.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParsedHeader {
    /// The beginning of a header that has at least so many more bytes.
    Incomplete(usize),
    /// A complete header. It has no address if the balancer connects for itself, as for a health
    /// check.
    Complete(Option<SocketAddr>),
}

/// Parses the bytes read so far as a PROXY header of either version. `None` if they cannot be the
/// start of one.
pub(super) fn parse(bytes: &[u8]) -> Option<ParsedHeader> {
    let could_start_with = |signature: &[u8]| {
        signature
            .iter()
            .zip(bytes)
            .all(|(expected, byte)| expected == byte)
    };
    match bytes.len() {
        0 => Some(ParsedHeader::Incomplete(1)),
        _ if could_start_with(V1_START) => parse_v1(bytes),
        len @ ..V2_FIXED_BYTES => {
            could_start_with(V2_START).then(|| ParsedHeader::Incomplete(V2_FIXED_BYTES - len))
        }
        _ => parse_v2(bytes.strip_prefix(V2_START)?),
    }
}

/// Parses a version 1 header of the PROXY protocol, which is a line of text. `None` if it is
/// malformed or too long.
fn parse_v1(bytes: &[u8]) -> Option<ParsedHeader> {
    let Some(line) = bytes.strip_suffix(b"\r\n") else {
        let missing = if bytes.ends_with(b"\r") { 1 } else { 2 };
        return (bytes.len() + missing <= V1_BYTES_MAX)
            .then_some(ParsedHeader::Incomplete(missing));
    };
    match Vec::from_iter(str::from_utf8(line).ok()?.split(' '))[..] {
        [_, "UNKNOWN", ..] => Some(ParsedHeader::Complete(None)),
        [_, "TCP4" | "TCP6", source, _, port, _] => Some(ParsedHeader::Complete(Some(
            SocketAddr::new(source.parse().ok()?, port.parse().ok()?),
        ))),
        _ => None,
    }
}

/// Parses a binary version 2 header of the PROXY protocol, from after its signature. `None` if it
/// is malformed or too long.
fn parse_v2(bytes: &[u8]) -> Option<ParsedHeader> {
    let (&[command, family, high, low], rest) = bytes.split_first_chunk()?;
    let len = usize::from(u16::from_be_bytes([high, low]));
    if !matches!(command, V2_LOCAL | V2_PROXY) || len > V2_BYTES_MAX {
        return None;
    }
    if rest.len() < len {
        return Some(ParsedHeader::Incomplete(len - rest.len()));
    }

    let port_at = |position: usize| Some(u16::from_be_bytes(*rest.get(position..)?.first_chunk()?));
    // The source address comes first. The source port follows the destination address.
    Some(ParsedHeader::Complete(match (command, family) {
        (V2_PROXY, TCP_OVER_IPV4) => Some((*rest.first_chunk::<4>()?, port_at(8)?).into()),
        (V2_PROXY, TCP_OVER_IPV6) => Some((*rest.first_chunk::<16>()?, port_at(32)?).into()),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds the bytes to the parser in the steps that it asks for. It has to consume all of them.
    fn address(bytes: &[u8]) -> Option<String> {
        let mut known = 0;
        loop {
            match parse(bytes.get(..known)?)? {
                ParsedHeader::Incomplete(count) => known += count,
                ParsedHeader::Complete(client) => {
                    assert_eq!(known, bytes.len());
                    return Some(
                        client
                            .map(|address| address.to_string())
                            .unwrap_or_default(),
                    );
                }
            }
        }
    }

    #[test]
    fn both_versions_give_the_client_and_anything_else_is_refused() {
        let block = |rest: &[u8]| [V2_START, rest].concat();
        let v6 = [
            &b"\x21\x21\0\x24"[..],
            &[0; 15],
            &[1],
            &[0; 16],
            b"\0\x07\0\x01",
        ]
        .concat();
        for (bytes, expected) in [
            (
                b"PROXY TCP4 10.0.0.7 10.0.0.1 4711 1883\r\n".to_vec(),
                Some("10.0.0.7:4711"),
            ),
            (b"PROXY TCP6 ::7 ::1 47 1883\r\n".to_vec(), Some("[::7]:47")),
            (b"PROXY UNKNOWN\r\n".to_vec(), Some("")),
            (
                block(b"\x21\x11\0\x0f\x0a\0\0\x07\x0a\0\0\x01\x12\x67\0\x01\x04\0\0"),
                Some("10.0.0.7:4711"),
            ),
            (block(&v6), Some("[::1]:7")),
            (block(b"\x20\0\0\0"), Some("")),
            (block(b"\x21\x11\0\x04\x0a\0\0\x07"), None),
            (block(b"\x31\0\0\0"), None),
            (b"PROXY TCP4 host 10.0.0.1 1 1\r\n".to_vec(), None),
            ([V1_START, &[b' '; 200], b"\r\n"].concat(), None),
            (b"\x10\x0c\0\x04MQTT\x04\x02\0\0\0\0".to_vec(), None),
        ] {
            assert_eq!(address(&bytes).as_deref(), expected, "{bytes:?}");
        }
    }
}
