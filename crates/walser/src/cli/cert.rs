//! `walser cert ...`

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::connection::ConnectionArgs;
use super::values::OutputFormat;

#[derive(Debug, Subcommand)]
pub(crate) enum CertVerb {
    /// Show the certificates of a node, or those in a file.
    Show(ShowCertArgs),
    /// Give a node a new key and certificate. A running broker uses them within seconds.
    Renew(RenewCertArgs),
    /// Write a key and a client certificate for authentication on an SSL listener (mutual TLS).
    Issue(IssueCertArgs),
    /// Revoke a certificate's key permanently, close the connections that have presented it, and
    /// revoke its user's delegation tokens.
    Revoke {
        /// A file with the certificate, or the id of its key from 'walser cert show' or the audit
        /// log.
        #[arg(value_name = "FILE|KEY")]
        target: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List the revoked keys.
    Revoked(ConnectionArgs),
    /// Show or replace the cluster's own certificate authority (CA).
    #[command(subcommand)]
    Authority(AuthorityVerb),
}

#[derive(Debug, Subcommand)]
pub(crate) enum AuthorityVerb {
    /// Show the CA that signs a node's certificates, and the other CAs that the node trusts.
    Show {
        #[command(flatten)]
        local: DataDirArgs,
        /// The output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
    },
    /// Write the key and the certificate of a new CA.
    Create {
        /// The PEM file to create. Keep it secret.
        file: PathBuf,
    },
    /// Step 1 on every node: also accept certificates from the new CA.
    Trust(ReplaceAuthorityArgs),
    /// Step 2 on every node: present and issue certificates from the new CA.
    Use(ReplaceAuthorityArgs),
    /// Step 3 on every node: trust only the new CA, and close connections that use other
    /// certificates.
    Finish(ReplaceAuthorityArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ReplaceAuthorityArgs {
    /// The file from 'walser cert authority create'.
    pub(crate) file: PathBuf,
    /// Do not check that all running nodes have completed the previous step.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) local: DataDirArgs,
}

/// Arguments of every command that works on the files of a node.
#[derive(Args, Debug)]
pub(crate) struct DataDirArgs {
    /// The node's data directory; the first, if it has several.
    #[arg(long, value_name = "DIR", default_value = "./walser-data")]
    pub(crate) data_dir: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct ShowCertArgs {
    /// A PEM or PKCS#12 file. If the file has a password, put it in WALSER_PASSWORD.
    pub(crate) file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) local: DataDirArgs,
    /// The output format.
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: OutputFormat,
}

#[derive(Args, Debug)]
pub(crate) struct RenewCertArgs {
    /// Another name or address by which clients reach the node. Can be repeated.
    #[arg(long)]
    pub(crate) host: Vec<String>,
    #[command(flatten)]
    pub(crate) local: DataDirArgs,
}

#[derive(Args, Debug)]
pub(crate) struct IssueCertArgs {
    /// The user.
    #[arg(value_parser = super::values::parse_user_name)]
    pub(crate) name: String,
    /// The PEM file to create.
    pub(crate) file: PathBuf,
    /// The validity of the certificate, in days.
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
    #[command(flatten)]
    pub(crate) local: DataDirArgs,
}
