//! Opens a node's `security` folder, writes new secrets, and prints certificates.

use std::path::Path;

use broker::access::Secret;
use broker::security::limits::DAY_MS;
use broker::security::{Authority, Certificate, Folder};
use env::Env;
use serde_json::json;

use crate::cli::{Local, OutputFormat};
use crate::failure::Failure;
use crate::output::Rows;
use crate::verbs::credentials;

/// The `security` folder of a node that issues its own certificate.
pub(super) struct NodeFiles {
    pub(super) folder: Folder,
    pub(super) authority: Authority,
}

pub(super) fn open(env: &Env, local: &Local) -> Result<NodeFiles, Failure> {
    let folder = Folder::of(&local.data_dir);
    let authority = Authority::load(env, &folder)?.ok_or_else(|| {
        Failure::not_found(format!(
            "{} has no certificate authority; name the --data-dir of a node that was started with --secure or \
             --listen. Nodes with your own certificates need none",
            local.data_dir.display()
        ))
    })?;
    Ok(NodeFiles { folder, authority })
}

/// Writes a file that only its owner may read. It never replaces one.
pub(super) fn create_secret(env: &Env, file: &Path, content: &Secret) -> Result<(), Failure> {
    let whole_path = std::path::absolute(file)?;
    if env.disk.exists(&whole_path) {
        return Err(Failure::failed(format!(
            "{} exists; remove it, or name another file",
            file.display()
        )));
    }

    let written = env.disk.replace_secret(&whole_path, content.expose());
    written.map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))
}

/// The certificates in a file. `WALSER_PASSWORD` opens a protected one.
pub(super) fn certificates(env: &Env, file: &Path) -> Result<Vec<Certificate>, Failure> {
    Ok(Certificate::in_file(env, file, &credentials::password().unwrap_or_default())?)
}

/// Prints a row for each certificate in `file`.
pub(super) fn show(env: &Env, file: &Path, format: OutputFormat) -> Result<(), Failure> {
    let mut rows = Rows::new(&["subject", "issuer", "hosts", "expires", "days left", "key"]);
    for certificate in certificates(env, file)? {
        let days = (certificate.expires_ms - env.clock.wall_ms()).div_euclid(DAY_MS);
        rows.push([
            json!(certificate.subject),
            json!(certificate.issuer),
            json!(certificate.hosts),
            json!(expiry(&certificate)),
            json!(days),
            json!(certificate.key_id),
        ]);
    }
    Ok(rows.print(format)?)
}

/// When a certificate expires, as a time in UTC.
pub(super) fn expiry(certificate: &Certificate) -> String {
    let time = jiff::Timestamp::from_millisecond(certificate.expires_ms);
    time.unwrap_or(jiff::Timestamp::MAX).to_string()
}
