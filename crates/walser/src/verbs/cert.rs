//! `walser cert ...` and `walser cluster token`. They work on a node's files, so they need no running broker.

use std::path::Path;

use broker::access::Secret;
use broker::security::limits::{DAY_MS, STORE_BYTES_MAX};
use broker::security::{Authority, Certificate, Folder};
use env::Env;
use serde_json::json;

use super::credentials;
use crate::cli::{CertVerb, IssueCertArgs, Local, OutputFormat, TokenArgs};
use crate::failure::Failure;
use crate::output::{self, Rows};

pub(crate) fn run(verb: CertVerb) -> Result<(), Failure> {
    let env = Env::system();
    match verb {
        CertVerb::Show(args) => match args.file {
            Some(file) => show(&env, &file, args.output),
            None => show(&env, &open(&env, &args.local)?.0.node(), args.output),
        },
        CertVerb::Renew(args) => {
            let (folder, authority) = open(&env, &args.local)?;
            let before = Certificate::in_file(&env, &folder.node(), &Secret::default())?;
            let mut hosts: Vec<_> =
                before.into_iter().take(1).flat_map(|it| it.hosts).chain(args.host).collect();
            hosts.sort();
            hosts.dedup();
            authority.renew(&env, &folder, &hosts)?;
            show(&env, &folder.node(), OutputFormat::Table)
        }
        CertVerb::Issue(args) => issue(&env, &args),
    }
}

pub(super) fn token(args: &TokenArgs) -> Result<(), Failure> {
    let env = Env::system();
    let (folder, authority) = open(&env, &args.local)?;
    let address = env.disk.read(&folder.address(), STORE_BYTES_MAX)?;
    let expires_ms = env.clock.wall_ms() + i64::from(args.minutes) * 60_000;
    Ok(output::print(&format!(
        "{}\n",
        authority.join_token(&String::from_utf8_lossy(&address), expires_ms)
    ))?)
}

fn issue(env: &Env, args: &IssueCertArgs) -> Result<(), Failure> {
    let file = std::path::absolute(&args.file)?;
    if env.disk.exists(&file) {
        return Err(Failure::failed(format!(
            "{} exists; remove it, or name another file",
            args.file.display()
        )));
    }

    let pem = open(env, &args.local)?.1.issue_for_client(env, &args.name, args.days)?;
    let written = env.disk.replace_secret(&file, pem.expose());
    written.map_err(|error| {
        Failure::failed(format!("cannot write {}: {error}", args.file.display()))
    })?;
    show(env, &file, OutputFormat::Table)
}

fn show(env: &Env, file: &Path, format: OutputFormat) -> Result<(), Failure> {
    let mut rows = Rows::new(&["subject", "issuer", "hosts", "expires", "days left"]);
    for it in Certificate::in_file(env, file, &credentials::password().unwrap_or_default())? {
        let expires =
            jiff::Timestamp::from_millisecond(it.expires_ms).unwrap_or(jiff::Timestamp::MAX);
        let days = (it.expires_ms - env.clock.wall_ms()).div_euclid(DAY_MS);
        rows.push([
            json!(it.subject),
            json!(it.issuer),
            json!(it.hosts),
            json!(expires.to_string()),
            json!(days),
        ]);
    }
    Ok(rows.print(format)?)
}

fn open(env: &Env, local: &Local) -> Result<(Folder, Authority), Failure> {
    let folder = Folder::of(&local.data_dir);
    let authority = Authority::load(env, &folder)?.ok_or_else(|| {
        Failure::not_found(format!(
            "{} has no certificate authority; name the --data-dir of a node that was started with --secure or \
             --listen. Nodes with your own certificates need none",
            local.data_dir.display()
        ))
    })?;
    Ok((folder, authority))
}
