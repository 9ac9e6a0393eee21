//! `walser user ...`

use std::io::BufRead;

use broker::access::scram::Mechanism;
use broker::access::{Credential, Hash, Secret};
use broker::security::random_text;
use client::{Admin, ClientOptions, Cluster, Login};
use gateway::{CertificateRequest, PasswordSalt, UserRequest};
use insight::access::UserRemains;
use insight::request::InsightRequest;
use serde_json::json;

use super::recover::Node;
use super::{connect, credentials, waiting};
use crate::cli::preview::{LossConsent, WithConsent};
use crate::cli::remote::Remote;
use crate::cli::{Credentials, OutputFormat, PasswordArgs, UserArgs, UserVerb};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Anything longer is a file that was piped in by mistake.
const PASSWORD_BYTES_MAX: usize = 1024;

/// Which user a command sets the password of.
#[derive(Clone, Copy)]
enum Expected {
    New,
    Existing,
    Either,
}

/// When setting a password ends the user's connections and tokens.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disconnect {
    Never,
    IfChanged,
    Always,
}

#[env::boxed(?Send)]
pub(crate) async fn run(verb: UserVerb) -> Result<(), Failure> {
    match verb {
        UserVerb::Create(args) => set_password(&args, Expected::New, Disconnect::Never).await,
        UserVerb::Password { args, keep_connections, disconnect, create } => {
            let disconnect = match (keep_connections, disconnect) {
                (true, _) => Disconnect::Never,
                (false, false) => Disconnect::IfChanged,
                (false, true) => Disconnect::Always,
            };
            let expected = if create { Expected::Either } else { Expected::Existing };
            set_password(&args, expected, disconnect).await
        }
        UserVerb::List(remote) => list(&remote).await,
        UserVerb::Delete(WithConsent { args, consent }) => delete(&args, consent).await,
        UserVerb::RevokeTokens { name, all, remote } => {
            revoke_tokens(if all { None } else { name }, &remote).await
        }
        UserVerb::Key(args) => key(&args).await,
    }
}

/// Creates a user or changes its password. Generates and prints a password unless the operator gives one.
async fn set_password(
    args: &PasswordArgs,
    expected: Expected,
    disconnect: Disconnect,
) -> Result<(), Failure> {
    let UserArgs { name, remote } = &args.of;
    let given = given_password(args)?;
    let is_random = given.is_none();
    let cluster = connect(remote).await?;
    let admin = Admin::new(&cluster);
    let is_new = !admin.users().await?.contains_key(name);
    match (is_new, expected) {
        (false, Expected::New) => {
            return Err(Failure::failed(format!(
                "user '{name}' exists; 'walser user password' changes its password"
            )));
        }
        (true, Expected::Existing) => return Err(unknown(name)),
        _ => {}
    }

    if is_new {
        let rights =
            waiting::ask(remote, InsightRequest::Rights(name.clone())).await.unwrap_or_default();
        waiting::warn(
            "the new user inherits these permissions, which already have its name; 'walser acl remove' removes ACLs",
            rights,
        );
    }

    let password = given.unwrap_or_else(|| Secret::new(random_text(cluster.env())));
    let disconnects = match disconnect {
        Disconnect::Never => false,
        Disconnect::IfChanged => !is_new && replaces_password(name, &password, remote).await?,
        Disconnect::Always => true,
    };
    let has_disconnected = disconnects && admin.replace_logins(name, &password).await?;
    if !disconnects {
        for hash in Hash::ALL {
            admin.set_password(name, hash, Some(&password)).await?;
        }
    }

    let shown = is_random.then(|| password.expose_text());
    let done = if is_new { "created" } else { "changed the password of" };
    let more = shown.map(|it| format!("password  {it}\n")).unwrap_or_default();
    report(
        remote,
        &json!({"user": name, "password": shown}),
        &format!("{done} user '{name}'\n{more}"),
    )?;

    if disconnects && !has_disconnected {
        Err(Failure::failed(
            "the user's connections stay, because this broker cannot end them; upgrade it",
        ))
    } else {
        Ok(())
    }
}

/// Whether `password` differs from the one of an existing user. A script that sets the same
/// password at each run must not disconnect the user each time.
///
/// Also false for a broker that is no Walser, because that cannot end connections.
async fn replaces_password(
    name: &str,
    password: &Secret,
    remote: &Remote,
) -> Result<bool, Failure> {
    let node = Node::reach(remote).await?;
    let salts: Option<Vec<PasswordSalt>> =
        node.administer_if_walser(UserRequest::Salt(name.to_owned())).await?;
    let Some(salts) = salts else { return Ok(false) };

    for PasswordSalt { hash, salt, iterations } in &salts {
        let salted = hash.salted(password.expose(), salt, *iterations);
        let credential = Credential::new(*hash, &salted, salt, *iterations);
        let request = UserRequest::HasCredential(name.to_owned(), *hash, credential);
        if !node.administer::<bool>(request).await? {
            return Ok(true);
        }
    }

    // An imported hash cannot be compared without sending the password.
    Ok(salts.is_empty())
}

async fn list(remote: &Remote) -> Result<(), Failure> {
    let mut rows = Rows::new(&["user", "mechanisms"]);
    for (user, hashes) in Admin::new(&connect(remote).await?).users().await? {
        rows.push([json!(user), hashes.into_iter().map(Hash::mechanism).collect()]);
    }
    Ok(rows.print(remote.output)?)
}

/// Deletes a user, after warnings about what this ends and what it leaves.
async fn delete(UserArgs { name, remote }: &UserArgs, consent: LossConsent) -> Result<(), Failure> {
    let dry_run = consent.dry_run;
    let node = Node::reach(remote).await?;
    let checked: Option<()> =
        node.administer_if_walser(UserRequest::CheckDeletion(name.clone())).await?;
    if checked.is_none() {
        // Kafka knows only passwords, and removes them one by one.
        let admin = Admin::new(&connect(remote).await?);
        let hashes = admin.users().await?.remove(name).ok_or_else(|| unknown(name))?;
        if waiting::ends_as_dry_run(dry_run) {
            return report(remote, &json!({"user": name, "dry_run": true}), "");
        }
        for hash in hashes {
            admin.set_password(name, hash, None).await?;
        }
        return report(remote, &json!({"user": name}), &format!("deleted user '{name}'\n"));
    }

    let answer = waiting::ask_or_doubt(remote, InsightRequest::Remains(name.clone())).await;
    let is_known = answer.is_some();
    let remains: UserRemains = answer.flatten().unwrap_or_default();
    let outcome = json!({"user": name, "dry_run": dry_run, "remains": remains});
    waiting::warn("this revokes these delegation tokens", remains.tokens);
    waiting::warn("this removes these permissions and quotas", remains.rights);
    waiting::warn("this ends", remains.logins);
    waiting::warn("these stay", remains.effects);
    waiting::Backlogs::from(is_known.then_some(remains.sessions))
        .confirm("this drops the messages of", consent)?;
    if waiting::ends_as_dry_run(dry_run) {
        return report(remote, &outcome, "");
    }

    node.administer::<()>(UserRequest::Delete(name.clone())).await?;
    report(remote, &outcome, &format!("deleted user '{name}'\n"))
}

/// Revokes the delegation tokens of a user, or of all users for `None`.
async fn revoke_tokens(user: Option<String>, remote: &Remote) -> Result<(), Failure> {
    let node = Node::reach(remote).await?;
    let count: usize = node.administer(CertificateRequest::RevokeTokens { user }).await?;

    let noun = if count == 1 { "token" } else { "tokens" };
    report(remote, &json!({"revoked": count}), &format!("revoked {count} delegation {noun}\n"))
}

/// Prints the user's signing key. It logs in as the user with SCRAM, which reveals the salt, and derives the key from the salt and the
/// password.
async fn key(args: &PasswordArgs) -> Result<(), Failure> {
    let UserArgs { name, remote } = &args.of;
    let password = given_password(args)?.or_else(credentials::password);
    let as_user = Credentials { user: Some(name.clone()), ..remote.credentials.clone() };
    let (env, login) = credentials::resolve(&as_user, password)?;
    let login =
        login.map(|it| Login { mechanism: Mechanism::Scram(Hash::Sha512), is_token: false, ..it });
    let cluster = Cluster::connect(
        &env,
        &remote.bootstrap_server,
        ClientOptions { login, ..ClientOptions::default() },
    )
    .await?;
    let key = cluster.any().await?.credential().map(|it| it.signing_key());
    let key = key.ok_or_else(|| Failure::usage("a key needs a listener with SCRAM-SHA-512"))?;
    report(remote, &json!({"user": name, "key": key}), &format!("{key}\n"))
}

/// The password in the file or on standard input, if an option says that it is there.
fn given_password(args: &PasswordArgs) -> Result<Option<Secret>, Failure> {
    if args.password_stdin {
        return read_password(std::io::stdin().lock(), "standard input").map(Some);
    }

    let Some(path) = &args.password_file else { return Ok(None) };
    let env = env::Env::system();
    let bytes = env
        .disk
        .read(path, 2 * PASSWORD_BYTES_MAX as u64)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?;
    read_password(bytes.as_slice(), "the file").map(Some)
}

/// The first line of `input`, without its line end or a byte-order mark.
fn read_password(input: impl BufRead, source: &str) -> Result<Secret, Failure> {
    let mut line = String::new();
    let read = input.take(2 * PASSWORD_BYTES_MAX as u64).read_line(&mut line);
    let password = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if read.is_err()
        || password.contains('\0')
        || !(1..=PASSWORD_BYTES_MAX).contains(&password.len())
    {
        return Err(Failure::usage(format!(
            "{source} needs a password: one line of UTF-8 with 1 to {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(Secret::new(password))
}

fn unknown(name: &str) -> Failure {
    Failure::not_found(format!("there is no user '{name}'; 'walser user list' shows the users"))
}

pub(super) fn report(
    remote: &Remote,
    value: &serde_json::Value,
    text: &str,
) -> Result<(), Failure> {
    match remote.output {
        OutputFormat::Json => Ok(output::print_json(value)?),
        OutputFormat::Table => Ok(output::print(text)?),
    }
}
