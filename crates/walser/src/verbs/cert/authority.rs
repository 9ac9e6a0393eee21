//! `walser cert authority ...`: replaces the cluster's own authority in three steps, each of which
//! runs on every node.
//!
//! The operator carries the new key to the nodes. They do not pass it on, because whoever has the
//! old key can pose as a node.

use std::path::Path;

use broker::access::Secret;
use broker::config::{KeyStoreSource, TlsSettings};
use broker::security::limits::{RELOAD_EVERY, STORE_BYTES_MAX};
use broker::security::{CertificateAuthority, SecurityDir, dial_as_node};
use client::{ClientError, ClientOptions, Cluster, Connection};
use env::Env;
use env::clock::Deadline;
use serde_json::json;

use super::files;
use crate::cli::{AuthorityVerb, OutputFormat, ReplaceAuthorityArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// A rotation of the cluster's certificate authority (CA), as one node takes part in it.
struct CaRotation {
    env: Env,
    security_dir: SecurityDir,
    current_ca: CertificateAuthority,
    new_ca: CertificateAuthority,
    /// The new authority's file, as the operator would type it.
    new_ca_file: String,
    verifies_other_nodes: bool,
}

/// Runs a `walser cert authority` subcommand, which shows, creates or rotates the cluster's
/// certificate authority (CA).
pub(super) async fn run(env: Env, verb: AuthorityVerb) -> Result<(), Failure> {
    match verb {
        AuthorityVerb::Show { local, output } => {
            show(&files::load_security_files(&env, &local)?.authority, output)
        }
        AuthorityVerb::Create { file } => create(&env, &file),
        AuthorityVerb::Trust(args) => CaRotation::load(env, &args)?.trust_new_ca(),
        AuthorityVerb::Use(args) => CaRotation::load(env, &args)?.sign_with_new_ca().await,
        AuthorityVerb::Finish(args) => CaRotation::load(env, &args)?.drop_old_ca().await,
    }
}

fn create(env: &Env, file: &Path) -> Result<(), Failure> {
    let authority = CertificateAuthority::create(env)?;
    files::create_secret(env, file, &authority.secret_pem())?;
    show(&authority, OutputFormat::Table)
}

/// Prints the CA certificates of `authority`. The first one signs new certificates, and the others
/// are only trusted.
fn show(authority: &CertificateAuthority, format: OutputFormat) -> Result<(), Failure> {
    let mut rows = Rows::new(&["authority", "role", "expires"]);
    for (index, certificate) in authority.certificates()?.iter().enumerate() {
        let role = if index == 0 { "signs" } else { "trusted" };
        rows.push([
            json!(certificate.subject),
            json!(role),
            json!(files::format_expiry(certificate)),
        ]);
    }
    Ok(rows.print(format)?)
}

impl CaRotation {
    /// Reads the node's current certificate authority (CA) and the new one from `args.file`. Fails
    /// if the node takes its CA from an external location.
    fn load(env: Env, args: &ReplaceAuthorityArgs) -> Result<CaRotation, Failure> {
        let files::NodeSecurityFiles {
            security_dir,
            authority,
        } = files::load_security_files(&env, &args.local)?;
        if let Some(path) = CertificateAuthority::external_location(&env, &security_dir) {
            return Err(Failure::usage(format!(
                "this node reads its CA from {} (cluster.authority.location); change that instead",
                path.display()
            )));
        }

        Ok(CaRotation {
            new_ca: CertificateAuthority::from_file(&env, args.file.clone())?.without_other_trust(),
            new_ca_file: output::shell_quote(&args.file.to_string_lossy()),
            verifies_other_nodes: !args.force,
            current_ca: authority,
            security_dir,
            env,
        })
    }

    /// Step 1 of a CA rotation: the node also trusts certificates of the new CA.
    fn trust_new_ca(&self) -> Result<(), Failure> {
        let next_step = format!(
            "run this on every node, and give all clients the new {}; then run 'walser cert authority use {}'",
            self.security_dir.trusted_cas_file().display(),
            self.new_ca_file
        );
        self.save(&self.current_ca.with_trust_of(&self.new_ca), &next_step)
    }

    /// Step 2 of a CA rotation: the node presents a certificate of the new CA, and signs client
    /// certificates with it. It still trusts the old CA. Fails unless every running node trusts the
    /// new one.
    async fn sign_with_new_ca(&self) -> Result<(), Failure> {
        if !self.current_ca.trusts(&self.new_ca) {
            return Err(self.missing_step_failure("this node does not trust that CA yet", "trust"));
        }

        let authority = self.new_ca.with_trust_of(&self.current_ca);
        if let Some(node) = self.first_rejecting_node(&authority).await? {
            return Err(
                self.missing_step_failure(&format!("{node} does not accept that CA"), "trust")
            );
        }

        let next_step = format!(
            "run this on every node, and issue new certificates for clients; then run 'walser cert authority finish {}'",
            self.new_ca_file
        );
        self.save(&authority, &next_step)
    }

    /// Step 3 of a CA rotation: the node trusts only the new CA, and closes the connections that
    /// have presented a certificate of another. Fails unless every running node uses the new one.
    async fn drop_old_ca(&self) -> Result<(), Failure> {
        if !self.current_ca.has_same_certificate(&self.new_ca) {
            return Err(self.missing_step_failure("this node does not use that CA yet", "use"));
        }
        if let Some(node) = self.first_rejecting_node(&self.new_ca).await? {
            return Err(self.missing_step_failure(&format!("{node} does not use that CA"), "use"));
        }

        let next_step = format!(
            "run this on every node, give all clients the new {}, and delete {}",
            self.security_dir.trusted_cas_file().display(),
            self.new_ca_file
        );
        self.save(&self.new_ca, &next_step)
    }

    fn save(&self, authority: &CertificateAuthority, next_step: &str) -> Result<(), Failure> {
        authority.save(&self.env, &self.security_dir)?;
        show(authority, OutputFormat::Table)?;
        Ok(output::print(&format!("\nnext: {next_step}\n"))?)
    }

    fn missing_step_failure(&self, problem: &str, missing_step: &str) -> Failure {
        Failure::failed(format!(
            "{problem}, so nothing was changed; run 'walser cert authority {missing_step} {}' on every node first",
            self.new_ca_file
        ))
    }

    /// Connects to each running node with a node certificate of `authority`. Returns the first node
    /// whose TLS handshake fails, with the reason. Returns `None` if all succeed, if this node is
    /// down, or with `--force`.
    async fn first_rejecting_node(
        &self,
        authority: &CertificateAuthority,
    ) -> Result<Option<String>, Failure> {
        if !self.verifies_other_nodes {
            return Ok(None);
        }

        let options = ClientOptions::default();
        let local_address = self
            .env
            .disk
            .read(&self.security_dir.address_file(), STORE_BYTES_MAX)?;
        let local_address = String::from_utf8_lossy(&local_address);
        let current_env = self.env_for_authority(&self.current_ca)?;
        let Ok(cluster) = Cluster::connect(&current_env, &local_address, options.clone()).await
        else {
            output::print("this node does not answer, so the other nodes were not checked\n")?;
            return Ok(None);
        };

        // A node reloads its certificate files only every few seconds, and the operator may have
        // been quicker.
        let deadline = Deadline::after(3 * RELOAD_EVERY);
        let planned_env = self.env_for_authority(authority)?;
        for node in cluster.info().brokers {
            while let Err(error) =
                Connection::connect(&planned_env, &node.address(), &options).await
            {
                if !deadline.has_passed() {
                    env::clock::sleep(RELOAD_EVERY / 4).await;
                    continue;
                }

                if matches!(
                    error,
                    ClientError::Connect { .. } | ClientError::Resolve { .. }
                ) {
                    return Err(Failure::failed(format!(
                        "node {} cannot be checked ({error}), so nothing was changed; try again, or add --force",
                        node.id
                    )));
                }
                return Ok(Some(format!("node {} ({error})", node.id)));
            }
        }
        Ok(None)
    }

    /// Returns an `Env` whose connections authenticate as a cluster node, with a fresh certificate
    /// of `authority`, and trust only that authority. The key exists only in memory.
    fn env_for_authority(&self, authority: &CertificateAuthority) -> Result<Env, Failure> {
        let keys = authority.issue_for_node(&self.env, &["localhost".to_owned()])?;
        let settings = TlsSettings {
            keystore: Some(KeyStoreSource::Text(keys)),
            truststore: Some(KeyStoreSource::Text(Secret::new(authority.trusted_pem()))),
            ignores_host: true,
            ..TlsSettings::default()
        };
        Ok(dial_as_node(&self.env, &settings)?)
    }
}
