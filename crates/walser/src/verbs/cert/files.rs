//! Opens a node's `security` directory, writes new secrets, and prints certificates.

use std::path::Path;

use broker::access::Secret;
use broker::security::limits::DAY_MS;
use broker::security::{Certificate, CertificateAuthority, SecurityDir};
use env::Env;
use serde_json::json;

use crate::cli::{DataDirArgs, OutputFormat};
use crate::failure::Failure;
use crate::output::Rows;
use crate::verbs::credentials;

/// The `security` directory of a node that issues its own certificate, and the certificate
/// authority in it.
pub(super) struct NodeSecurityFiles {
    pub(super) security_dir: SecurityDir,
    pub(super) authority: CertificateAuthority,
}

/// Loads the certificate authority from the `security` directory in a node's data directory. Fails
/// if there is none.
pub(super) fn load_security_files(
    env: &Env,
    args: &DataDirArgs,
) -> Result<NodeSecurityFiles, Failure> {
    let security_dir = SecurityDir::in_data_dir(&args.data_dir);
    let authority = CertificateAuthority::load(env, &security_dir)?.ok_or_else(|| {
        Failure::not_found(format!(
            "{} has no certificate authority; name the --data-dir of a node that was started with --secure or \
             --listen. Nodes with your own certificates need none",
            args.data_dir.display()
        ))
    })?;
    Ok(NodeSecurityFiles {
        security_dir,
        authority,
    })
}

/// Writes a file that only its owner may read. Fails if the file exists.
pub(super) fn create_secret(env: &Env, file: &Path, content: &Secret) -> Result<(), Failure> {
    let absolute_path = std::path::absolute(file)?;
    if env.disk.exists(&absolute_path) {
        return Err(Failure::failed(format!(
            "{} exists; remove it, or name another file",
            file.display()
        )));
    }

    let result = env.disk.replace_secret(&absolute_path, content.expose());
    result.map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))
}

/// The certificates in a file. `WALSER_PASSWORD` opens a protected one.
pub(super) fn read_certificates(env: &Env, file: &Path) -> Result<Vec<Certificate>, Failure> {
    Ok(Certificate::read_all(
        env,
        file,
        &credentials::password_from_env().unwrap_or_default(),
    )?)
}

/// Prints a row for each certificate in `file`.
pub(super) fn print_certificates(
    env: &Env,
    file: &Path,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut rows = Rows::new(&["subject", "issuer", "hosts", "expires", "days left", "key"]);
    for certificate in read_certificates(env, file)? {
        let days_left = (certificate.expires_ms - env.clock.wall_ms()).div_euclid(DAY_MS);
        rows.push([
            json!(certificate.subject),
            json!(certificate.issuer),
            json!(certificate.hosts),
            json!(format_expiry(&certificate)),
            json!(days_left),
            json!(certificate.key_id),
        ]);
    }
    Ok(rows.print(format)?)
}

/// When a certificate expires, as a time in UTC.
pub(super) fn format_expiry(certificate: &Certificate) -> String {
    let time = jiff::Timestamp::from_millisecond(certificate.expires_ms);
    time.unwrap_or(jiff::Timestamp::MAX).to_string()
}
