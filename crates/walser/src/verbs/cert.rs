//! `walser cert ...` and `walser cluster token`. Except for revocations, they work on a node's
//! files, and need no running broker.

mod authority;
mod files;
mod revoke;

use broker::access::Secret;
use broker::security::Certificate;
use broker::security::limits::STORE_BYTES_MAX;
use env::Env;

use self::files::NodeSecurityFiles;
use super::block_on_command;
use crate::cli::{CertVerb, DataDirArgs, IssueCertArgs, OutputFormat, TokenArgs};
use crate::failure::Failure;
use crate::output;

/// Runs a `walser cert` subcommand. Without a file, `show` prints the node's own certificate.
pub(crate) fn run(verb: CertVerb) -> Result<(), Failure> {
    let env = Env::system();
    match verb {
        CertVerb::Show(args) => match args.file {
            Some(file) => files::print_certificates(&env, &file, args.output),
            None => files::print_certificates(
                &env,
                &files::load_security_files(&env, &args.local)?
                    .security_dir
                    .node_key_file(),
                args.output,
            ),
        },
        CertVerb::Renew(args) => renew(&env, &args.local, args.host),
        CertVerb::Issue(args) => issue(&env, &args),
        CertVerb::Revoke { target, connection } => {
            block_on_command(revoke::revoke(&env, &target, &connection))
        }
        CertVerb::Revoked(connection) => block_on_command(revoke::list(&connection)),
        CertVerb::Authority(verb) => block_on_command(authority::run(env, verb)),
    }
}

/// Prints a token with which a new node can join the cluster. It is made from the node's
/// certificate authority and address, and expires after `--minutes`.
pub(super) fn print_join_token(args: &TokenArgs) -> Result<(), Failure> {
    let env = Env::system();
    let NodeSecurityFiles {
        security_dir,
        authority,
    } = files::load_security_files(&env, &args.local)?;
    let address = env
        .disk
        .read(&security_dir.address_file(), STORE_BYTES_MAX)?;
    let expires_ms = env.clock.wall_ms() + i64::from(args.minutes) * 60_000;

    let token = authority.join_token(&String::from_utf8_lossy(&address), expires_ms);
    Ok(output::print(&format!("{token}\n"))?)
}

/// Gives a node a new key and certificate, for the hosts of its old certificate and for
/// `more_hosts`.
fn renew(env: &Env, data_dir: &DataDirArgs, more_hosts: Vec<String>) -> Result<(), Failure> {
    let NodeSecurityFiles {
        security_dir,
        authority,
    } = files::load_security_files(env, data_dir)?;
    let old_chain = Certificate::read_all(env, &security_dir.node_key_file(), &Secret::default())?;
    let mut hosts: Vec<_> = old_chain
        .into_iter()
        .take(1)
        .flat_map(|certificate| certificate.hosts)
        .chain(more_hosts)
        .collect();
    hosts.sort();
    hosts.dedup();

    authority.renew(env, &security_dir, &hosts)?;
    files::print_certificates(env, &security_dir.node_key_file(), OutputFormat::Table)
}

fn issue(env: &Env, args: &IssueCertArgs) -> Result<(), Failure> {
    let authority = files::load_security_files(env, &args.local)?.authority;
    let pem = authority.issue_for_client(env, &args.name, args.days)?;
    files::create_secret(env, &args.file, &pem)?;
    files::print_certificates(env, &args.file, OutputFormat::Table)
}
