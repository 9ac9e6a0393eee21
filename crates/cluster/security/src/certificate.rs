//! The fields of an X.509 certificate that operators and access checks need.

use std::net::IpAddr;
use std::path::Path;

use access::Secret;
use access::limits::KEY_ID_DIGITS;
use config::KeyStoreSource;
use env::Env;
use ring::digest;
use x509_parser::prelude::{AttributeTypeAndValue, GeneralName, X509Name};

use crate::error::{SetupError, with_context};
use crate::limits::DAY_MS;
use crate::store::StoreContents;

/// Marks a [`serial_number`]. Its first bit is 0, because a serial number has to be positive.
const SERIAL_PREFIX: &[u8] = b"WALS";

/// A description of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// Its subject in the form of RFC 2253, as Kafka has it in principals.
    pub subject: String,
    /// The subject of the authority that signed it.
    pub issuer: String,
    /// The common name in its subject.
    pub common_name: Option<String>,
    /// The host names and addresses that it is for.
    pub hosts: Vec<String>,
    /// Whether its holder may show it as a client.
    pub is_for_clients: bool,
    /// Whether its holder may show it as a server.
    pub is_for_servers: bool,
    /// When it becomes valid.
    pub not_before_ms: i64,
    /// When it was issued. For a certificate from another CA, this is the start of its validity.
    pub issued_ms: i64,
    /// When it expires.
    pub expires_ms: i64,
    /// Whether it may sign other certificates.
    pub is_authority: bool,
    /// The first 128 bits of the SHA-256 hash of its public key (the whole SubjectPublicKeyInfo),
    /// in hexadecimal.
    ///
    /// Revocations refer to this id. A hash of the certificate would not do, because anybody can
    /// change an ECDSA signature and keep it valid.
    pub key_id: String,
}

impl Certificate {
    /// The certificates in a PEM or PKCS#12 file.
    pub fn read_all(
        env: &Env,
        path: &Path,
        password: &Secret,
    ) -> Result<Vec<Certificate>, SetupError> {
        let contents = StoreContents::load(
            env,
            &KeyStoreSource::File(path.to_owned(), password.clone()),
            password,
        )?;
        contents
            .certificates
            .iter()
            .map(|der| Certificate::parse(der))
            .collect()
    }

    /// Parses an X.509 certificate in DER. Does not verify it. A certificate without a key usage
    /// extension is good for every use.
    pub(crate) fn parse(der: &[u8]) -> Result<Certificate, SetupError> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der)
            .map_err(with_context("a certificate is malformed"))?;
        let names = parsed.subject_alternative_name().ok().flatten();
        let hosts = names
            .iter()
            .flat_map(|extension| &extension.value.general_names)
            .filter_map(host_of_alt_name)
            .collect();
        Ok(Certificate {
            subject: format_distinguished_name(parsed.subject()),
            issuer: format_distinguished_name(parsed.issuer()),
            common_name: parsed
                .subject()
                .iter_common_name()
                .find_map(|name| Some(name.as_str().ok()?.to_owned())),
            hosts,
            is_for_clients: parsed
                .extended_key_usage()
                .is_ok_and(|usage| usage.is_none_or(|extension| extension.value.client_auth)),
            is_for_servers: parsed
                .extended_key_usage()
                .is_ok_and(|usage| usage.is_none_or(|extension| extension.value.server_auth))
                && parsed.key_usage().is_ok_and(|usage| {
                    usage.is_none_or(|extension| extension.value.digital_signature())
                }),
            not_before_ms: parsed
                .validity()
                .not_before
                .timestamp()
                .saturating_mul(1000),
            issued_ms: issued_ms(
                parsed.raw_serial(),
                parsed.validity().not_before.timestamp(),
            ),
            expires_ms: parsed.validity().not_after.timestamp().saturating_mul(1000),
            is_authority: parsed.is_ca(),
            key_id: hex::encode(digest::digest(&digest::SHA256, parsed.public_key().raw).as_ref())
                .chars()
                .take(KEY_ID_DIGITS)
                .collect(),
        })
    }
}

/// The serial number of a certificate that the cluster's CA issues at `issued_ms`.
///
/// Its validity begins a day earlier, for peers whose clocks are behind. So the serial number has
/// the real time, which tells whether the certificate is newer than the deletion of a user.
pub(crate) fn serial_number(issued_ms: i64, public_key: &[u8]) -> Vec<u8> {
    let unique = public_key.last_chunk::<8>().copied().unwrap_or_default();
    [SERIAL_PREFIX, &issued_ms.to_be_bytes(), &unique].concat()
}

/// When a certificate was issued: the time that the cluster's CA has put into the
/// [`serial_number`], or else the start of the validity.
fn issued_ms(serial: &[u8], not_before_seconds: i64) -> i64 {
    let not_before_ms = not_before_seconds.saturating_mul(1000);
    // The cluster's CA backdates the validity by a day; a minute more allows for rounding. Any
    // other time in the serial number is a coincidence.
    let plausible = not_before_ms..not_before_ms.saturating_add(DAY_MS + 60_000);
    let time_bytes = serial
        .strip_prefix(SERIAL_PREFIX)
        .and_then(<[u8]>::first_chunk);
    let time_ms = time_bytes.map(|bytes| i64::from_be_bytes(*bytes));
    time_ms
        .filter(|time_ms| plausible.contains(time_ms))
        .unwrap_or(not_before_ms)
}

/// The DNS name or IP address in a subject alternative name. `None` for other kinds of names.
fn host_of_alt_name(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(bytes) => {
            Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string())
        }
        _ => None,
    }
}

/// Formats a distinguished name as in RFC 2253, such as `CN=shop,O=acme`.
fn format_distinguished_name(name: &X509Name<'_>) -> String {
    let mut parts: Vec<_> = name
        .iter()
        .map(|part| {
            part.iter()
                .map(format_attribute)
                .collect::<Vec<_>>()
                .join("+")
        })
        .collect();
    // RFC 2253 lists the parts in the reverse order of the certificate.
    parts.reverse();
    parts.join(",")
}

/// Formats one attribute of a distinguished name, such as `CN=shop`. The value is in hexadecimal if
/// its type is unknown or it is no text.
fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let oid = attribute.attr_type().to_id_string();
    let short_name = match oid.as_str() {
        "2.5.4.3" => Some("CN"),
        "2.5.4.6" => Some("C"),
        "2.5.4.7" => Some("L"),
        "2.5.4.8" => Some("ST"),
        "2.5.4.9" => Some("STREET"),
        "2.5.4.10" => Some("O"),
        "2.5.4.11" => Some("OU"),
        "0.9.2342.19200300.100.1.1" => Some("UID"),
        "0.9.2342.19200300.100.1.25" => Some("DC"),
        _ => None,
    };
    if let (Some(short_name), Ok(value)) = (short_name, attribute.as_str()) {
        return format!("{short_name}={}", escape(value));
    }

    let value = attribute.attr_value();
    let name = short_name.unwrap_or(&oid);
    format!(
        "{name}=#{:02x}{:02x}{}",
        value.tag().0,
        value.data.len(),
        hex::encode(value.data)
    )
}

/// Escapes the value of an attribute in a subject, as RFC 2253 demands.
pub(crate) fn escape(value: &str) -> String {
    let mut escaped = String::new();
    for (index, character) in value.char_indices() {
        if ",=+<>#;\"\\".contains(character)
            || (character == ' ' && (index == 0 || index + 1 == value.len()))
        {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
