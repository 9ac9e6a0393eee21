//! `walser cert authority ...`: replaces the cluster's own authority in three steps, each of which runs on every node.
//!
//! The operator carries the new key to the nodes. They do not pass it on, because whoever has the old key can pose as a node.

use std::path::Path;

use broker::access::Secret;
use broker::config::{Store, TlsSettings};
use broker::security::limits::{RELOAD_EVERY, STORE_BYTES_MAX};
use broker::security::{Authority, Folder, dial_as_node};
use client::{ClientError, ClientOptions, Cluster, Connection};
use env::Env;
use env::clock::Deadline;
use serde_json::json;

use super::files;
use crate::cli::{AuthorityVerb, OutputFormat, ReplaceAuthorityArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// The state of one node, and the authority that is to replace its own.
struct Replacement {
    env: Env,
    folder: Folder,
    current: Authority,
    new: Authority,
    /// The new authority's file, as the operator would type it.
    file: String,
    checks_nodes: bool,
}

pub(super) async fn run(env: Env, verb: AuthorityVerb) -> Result<(), Failure> {
    match verb {
        AuthorityVerb::Show { local, output } => {
            show(&files::open(&env, &local)?.authority, output)
        }
        AuthorityVerb::Create { file } => create(&env, &file),
        AuthorityVerb::Trust(args) => Replacement::read(env, &args)?.trust(),
        AuthorityVerb::Use(args) => Replacement::read(env, &args)?.sign().await,
        AuthorityVerb::Finish(args) => Replacement::read(env, &args)?.finish().await,
    }
}

fn create(env: &Env, file: &Path) -> Result<(), Failure> {
    let authority = Authority::create(env)?;
    files::create_secret(env, file, &authority.secret_pem())?;
    show(&authority, OutputFormat::Table)
}

fn show(authority: &Authority, format: OutputFormat) -> Result<(), Failure> {
    let mut rows = Rows::new(&["authority", "role", "expires"]);
    for (index, certificate) in authority.certificates()?.iter().enumerate() {
        let role = if index == 0 { "signs" } else { "trusted" };
        rows.push([json!(certificate.subject), json!(role), json!(files::expiry(certificate))]);
    }
    Ok(rows.print(format)?)
}

impl Replacement {
    /// Reads the node's current certificate authority and the new one from `args.file`. Fails if the node takes its authority from an
    /// external location.
    fn read(env: Env, args: &ReplaceAuthorityArgs) -> Result<Replacement, Failure> {
        let files::NodeFiles { folder, authority } = files::open(&env, &args.local)?;
        if let Some(path) = Authority::external_location(&env, &folder) {
            return Err(Failure::usage(format!(
                "this node reads its CA from {} (cluster.authority.location); change that instead",
                path.display()
            )));
        }

        Ok(Replacement {
            new: Authority::in_file(&env, args.file.clone())?.alone(),
            file: output::shell_word(&args.file.to_string_lossy()),
            checks_nodes: !args.force,
            current: authority,
            folder,
            env,
        })
    }

    /// Step 1: the node accepts certificates of the new authority too.
    fn trust(&self) -> Result<(), Failure> {
        let next = format!(
            "run this on every node, and give all clients the new {}; then run 'walser cert authority use {}'",
            self.folder.trusted().display(),
            self.file
        );
        self.save(&self.current.trusting(&self.new), &next)
    }

    /// Step 2: the node shows a certificate of the new authority, and issues those of clients with it.
    async fn sign(&self) -> Result<(), Failure> {
        if !self.current.trusts(&self.new) {
            return Err(self.out_of_order("this node does not trust that CA yet", "trust"));
        }

        let signing = self.new.trusting(&self.current);
        if let Some(node) = self.first_refusal(&signing).await? {
            return Err(self.out_of_order(&format!("{node} does not accept that CA"), "trust"));
        }

        let next = format!(
            "run this on every node, and issue new certificates for clients; then run 'walser cert authority finish {}'",
            self.file
        );
        self.save(&signing, &next)
    }

    /// Step 3: the node trusts no other authority, and closes the connections that have shown a certificate of one.
    async fn finish(&self) -> Result<(), Failure> {
        if !self.current.signs_as(&self.new) {
            return Err(self.out_of_order("this node does not use that CA yet", "use"));
        }
        if let Some(node) = self.first_refusal(&self.new).await? {
            return Err(self.out_of_order(&format!("{node} does not use that CA"), "use"));
        }

        let next = format!(
            "run this on every node, give all clients the new {}, and delete {}",
            self.folder.trusted().display(),
            self.file
        );
        self.save(&self.new, &next)
    }

    fn save(&self, authority: &Authority, next: &str) -> Result<(), Failure> {
        authority.save(&self.env, &self.folder)?;
        show(authority, OutputFormat::Table)?;
        Ok(output::print(&format!("\nnext: {next}\n"))?)
    }

    fn out_of_order(&self, problem: &str, missing_step: &str) -> Failure {
        Failure::failed(format!(
            "{problem}, so nothing was changed; run 'walser cert authority {missing_step} {}' on every node first",
            self.file
        ))
    }

    /// Connects to each running node as a node with this authority would. Returns the first one that refuses it, and why.
    async fn first_refusal(&self, authority: &Authority) -> Result<Option<String>, Failure> {
        if !self.checks_nodes {
            return Ok(None);
        }

        let options = ClientOptions::default();
        let own = self.env.disk.read(&self.folder.address(), STORE_BYTES_MAX)?;
        let own = String::from_utf8_lossy(&own);
        let as_today = self.dial_with(&self.current)?;
        let Ok(cluster) = Cluster::connect(&as_today, &own, options.clone()).await else {
            output::print("this node does not answer, so the other nodes were not checked\n")?;
            return Ok(None);
        };

        // A node reads its files only every few seconds, and the operator may have been quicker.
        let deadline = Deadline::after(3 * RELOAD_EVERY);
        let as_planned = self.dial_with(authority)?;
        for node in cluster.info().brokers {
            while let Err(error) = Connection::connect(&as_planned, &node.address(), &options).await
            {
                if !deadline.has_passed() {
                    env::clock::sleep(RELOAD_EVERY / 4).await;
                    continue;
                }

                if matches!(error, ClientError::Connect { .. } | ClientError::Resolve { .. }) {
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

    /// An `Env` that dials as a node with this authority. Its key exists only in memory.
    fn dial_with(&self, authority: &Authority) -> Result<Env, Failure> {
        let keys = authority.issue_for_node(&self.env, &["localhost".to_owned()])?;
        let settings = TlsSettings {
            keys: Some(Store::Text(keys)),
            trust: Some(Store::Text(Secret::new(authority.trusted_pem()))),
            ignores_host: true,
            ..TlsSettings::default()
        };
        Ok(dial_as_node(&self.env, &settings)?)
    }
}
