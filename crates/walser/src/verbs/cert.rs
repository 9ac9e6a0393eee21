//! `walser cert ...` and `walser cluster token`. Except for revocations, they work on a node's files, and need no running broker.

mod authority;
mod files;
mod revoke;

use broker::access::Secret;
use broker::security::Certificate;
use broker::security::limits::STORE_BYTES_MAX;
use env::Env;

use self::files::NodeFiles;
use super::on_client_runtime;
use crate::cli::{CertVerb, IssueCertArgs, Local, OutputFormat, TokenArgs};
use crate::failure::Failure;
use crate::output;

pub(crate) fn run(verb: CertVerb) -> Result<(), Failure> {
    let env = Env::system();
    match verb {
        CertVerb::Show(args) => match args.file {
            Some(file) => files::show(&env, &file, args.output),
            None => files::show(&env, &files::open(&env, &args.local)?.folder.node(), args.output),
        },
        CertVerb::Renew(args) => renew(&env, &args.local, args.host),
        CertVerb::Issue(args) => issue(&env, &args),
        CertVerb::Revoke { target, remote } => {
            on_client_runtime(revoke::revoke(&env, &target, &remote))
        }
        CertVerb::Revoked(remote) => on_client_runtime(revoke::list(&remote)),
        CertVerb::Authority(verb) => on_client_runtime(authority::run(env, verb)),
    }
}

pub(super) fn token(args: &TokenArgs) -> Result<(), Failure> {
    let env = Env::system();
    let NodeFiles { folder, authority } = files::open(&env, &args.local)?;
    let address = env.disk.read(&folder.address(), STORE_BYTES_MAX)?;
    let expires_ms = env.clock.wall_ms() + i64::from(args.minutes) * 60_000;

    let token = authority.join_token(&String::from_utf8_lossy(&address), expires_ms);
    Ok(output::print(&format!("{token}\n"))?)
}

/// Gives a node a new key and certificate, for the hosts of its old one and for `more_hosts`.
fn renew(env: &Env, local: &Local, more_hosts: Vec<String>) -> Result<(), Failure> {
    let NodeFiles { folder, authority } = files::open(env, local)?;
    let before = Certificate::in_file(env, &folder.node(), &Secret::default())?;
    let mut hosts: Vec<_> =
        before.into_iter().take(1).flat_map(|it| it.hosts).chain(more_hosts).collect();
    hosts.sort();
    hosts.dedup();

    authority.renew(env, &folder, &hosts)?;
    files::show(env, &folder.node(), OutputFormat::Table)
}

fn issue(env: &Env, args: &IssueCertArgs) -> Result<(), Failure> {
    let authority = files::open(env, &args.local)?.authority;
    let pem = authority.issue_for_client(env, &args.name, args.days)?;
    files::create_secret(env, &args.file, &pem)?;
    files::show(env, &args.file, OutputFormat::Table)
}
