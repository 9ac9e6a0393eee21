//! `walser user ...`

use std::io::BufRead;

use broker::access::scram::Mechanism;
use broker::access::{Credential, ScramHash, Secret};
use broker::security::random_text;
use client::{Admin, ClientOptions, Cluster, Login};
use gateway::{CertificateRequest, PasswordSalt, UserRequest};
use insight::access::UserRemains;
use insight::request::InsightRequest;
use serde_json::json;

use super::dry_run::require_alter_on_cluster;
use super::recover::NodeClient;
use super::{backlogs, connect, credentials};
use crate::cli::connection::ConnectionArgs;
use crate::cli::loss_consent::{LossConsent, WithConsent};
use crate::cli::{Credentials, OutputFormat, PasswordArgs, SetPasswordArgs, UserArgs, UserVerb};
use crate::failure::Failure;
use crate::output::{self, Rows};

/// Anything longer is a file that was piped in by mistake.
const PASSWORD_BYTES_MAX: usize = 1024;

/// Which user a command sets the password of.
#[derive(Clone, Copy)]
enum ExpectedUser {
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

/// Runs a `walser user` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: UserVerb) -> Result<(), Failure> {
    match verb {
        UserVerb::Create(args) => set_password(&args, ExpectedUser::New, Disconnect::Never).await,
        UserVerb::Password {
            args,
            keep_connections,
            disconnect,
            create,
        } => {
            let disconnect = match (keep_connections, disconnect) {
                (true, _) => Disconnect::Never,
                (false, false) => Disconnect::IfChanged,
                (false, true) => Disconnect::Always,
            };
            let expected = if create {
                ExpectedUser::Either
            } else {
                ExpectedUser::Existing
            };
            set_password(&args, expected, disconnect).await
        }
        UserVerb::List(connection) => list(&connection).await,
        UserVerb::Delete(WithConsent { args, consent }) => delete(&args, consent).await,
        UserVerb::RevokeTokens {
            name,
            all,
            dry_run,
            connection,
        } => {
            let user = if all { None } else { name };
            if dry_run {
                count_tokens(user, &connection).await
            } else {
                revoke_tokens(user, &connection).await
            }
        }
        UserVerb::Key(args) => print_signing_key(&args).await,
    }
}

/// Creates a user or changes its SCRAM password. Generates and prints a password unless the
/// operator gives one. `disconnect` says when the user's connections and tokens end too.
async fn set_password(
    args: &SetPasswordArgs,
    expected: ExpectedUser,
    disconnect: Disconnect,
) -> Result<(), Failure> {
    let UserArgs { name, connection } = &args.password.of;
    let supplied_password = read_supplied_password(&args.password)?;
    let is_random = supplied_password.is_none();
    let cluster = connect(connection).await?;
    let admin = Admin::new(&cluster);
    let is_new = !admin.list_users().await?.contains_key(name);
    match (is_new, expected) {
        (false, ExpectedUser::New) => {
            return Err(Failure::failed(format!(
                "user '{name}' exists; 'walser user password' changes its password"
            )));
        }
        (true, ExpectedUser::Existing) => return Err(unknown_user(name)),
        _ => {}
    }

    if is_new {
        let permissions =
            backlogs::try_fetch_view(connection, InsightRequest::Rights(name.clone()))
                .await
                .unwrap_or_default();
        backlogs::warn_with_list(
            "the new user inherits these permissions, which already have its name; 'walser acl remove' removes ACLs",
            permissions,
        );
    }

    let password = supplied_password.unwrap_or_else(|| Secret::new(random_text(cluster.env())));
    let disconnects = match disconnect {
        Disconnect::Never => false,
        Disconnect::IfChanged => !is_new && is_new_password(name, &password, connection).await?,
        Disconnect::Always => true,
    };
    if args.dry_run {
        require_alter_on_cluster(&cluster).await?;
        let action = match (is_new, disconnects) {
            (true, _) => "create",
            (false, false) => "change the password of",
            (false, true) => "change the password, and end the connections and tokens, of",
        };
        backlogs::print_dry_run_notice();
        return print_result(
            connection,
            &json!({"user": name, "password": null, "dry_run": true}),
            &format!("would {action} user '{name}'\n"),
        );
    }

    // This request also sets the password.
    let has_disconnected = disconnects && admin.reset_password_and_log_out(name, &password).await?;
    if !disconnects {
        for hash in ScramHash::ALL {
            admin.set_password(name, hash, Some(&password)).await?;
        }
    }

    let printed_password = is_random.then(|| password.expose_text());
    let action = if is_new {
        "created"
    } else {
        "changed the password of"
    };
    let password_line = printed_password
        .map(|password| format!("password  {password}\n"))
        .unwrap_or_default();
    print_result(
        connection,
        &json!({"user": name, "password": printed_password}),
        &format!("{action} user '{name}'\n{password_line}"),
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
/// password at each run must not disconnect the user each time. It compares SCRAM credentials, so
/// that the password is not sent.
///
/// Also false for a broker that is not Walser, because that cannot end connections.
async fn is_new_password(
    name: &str,
    password: &Secret,
    connection: &ConnectionArgs,
) -> Result<bool, Failure> {
    let node = NodeClient::connect(connection).await?;
    let salts: Option<Vec<PasswordSalt>> = node
        .call_admin_if_walser(UserRequest::Salt(name.to_owned()))
        .await?;
    let Some(salts) = salts else { return Ok(false) };

    for PasswordSalt {
        hash,
        salt,
        iterations,
    } in &salts
    {
        let salted = hash.salted_password(password.expose(), salt, *iterations);
        let credential = Credential::new(*hash, &salted, salt, *iterations);
        let request = UserRequest::HasCredential(name.to_owned(), *hash, credential);
        if !node.call_admin::<bool>(request).await? {
            return Ok(true);
        }
    }

    // Without a salt, the user has an imported hash, which cannot be compared without sending the
    // password.
    Ok(salts.is_empty())
}

async fn list(connection: &ConnectionArgs) -> Result<(), Failure> {
    let mut rows = Rows::new(&["user", "mechanisms"]);
    for (user, hashes) in Admin::new(&connect(connection).await?).list_users().await? {
        rows.push([
            json!(user),
            hashes.into_iter().map(ScramHash::mechanism).collect(),
        ]);
    }
    Ok(rows.print(connection.output)?)
}

/// Deletes a user, after warnings about the tokens, permissions, logins and sessions that go with
/// it, and about what stays.
async fn delete(
    UserArgs { name, connection }: &UserArgs,
    consent: LossConsent,
) -> Result<(), Failure> {
    let dry_run = consent.dry_run;
    let node = NodeClient::connect(connection).await?;
    let walser_check: Option<()> = node
        .call_admin_if_walser(UserRequest::CheckDeletion(name.clone()))
        .await?;
    if walser_check.is_none() {
        // Kafka knows only passwords, and removes them one by one.
        let admin = Admin::new(&connect(connection).await?);
        let hashes = admin
            .list_users()
            .await?
            .remove(name)
            .ok_or_else(|| unknown_user(name))?;
        if backlogs::stop_if_dry_run(consent) {
            return print_result(connection, &json!({"user": name, "dry_run": true}), "");
        }
        for hash in hashes {
            admin.set_password(name, hash, None).await?;
        }
        return print_result(
            connection,
            &json!({"user": name}),
            &format!("deleted user '{name}'\n"),
        );
    }

    let view =
        backlogs::fetch_optional_view(connection, InsightRequest::Remains(name.clone())).await;
    let is_known = !matches!(view, backlogs::OptionalView::Unknown);
    let leftovers: UserRemains = view.into_option().unwrap_or_default();
    let result_json = json!({"user": name, "dry_run": dry_run, "remains": leftovers});
    backlogs::warn_with_list("this revokes these delegation tokens", leftovers.tokens);
    backlogs::warn_with_list(
        "this removes these permissions and quotas",
        leftovers.rights,
    );
    backlogs::warn_with_list("this ends", leftovers.logins);
    backlogs::warn_with_list("these stay", leftovers.effects);
    backlogs::Backlogs::from(is_known.then_some(leftovers.sessions))
        .warn_and_confirm("this drops the messages of", consent)?;
    if backlogs::stop_if_dry_run(consent) {
        return print_result(connection, &result_json, "");
    }

    node.call_admin::<()>(UserRequest::Delete(name.clone()))
        .await?;
    print_result(
        connection,
        &result_json,
        &format!("deleted user '{name}'\n"),
    )
}

/// Revokes the delegation tokens of a user, or of all users for `None`.
async fn revoke_tokens(user: Option<String>, connection: &ConnectionArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(connection).await?;
    let count: usize = node
        .call_admin(CertificateRequest::RevokeTokens { user })
        .await?;
    print_result(
        connection,
        &json!({"revoked": count}),
        &format!("revoked {}\n", tokens_text(count)),
    )
}

/// Prints how many tokens [`revoke_tokens`] would revoke.
async fn count_tokens(user: Option<String>, connection: &ConnectionArgs) -> Result<(), Failure> {
    let node = NodeClient::connect(connection).await?;
    let count: usize = node
        .call_admin(CertificateRequest::CountTokens { user })
        .await?;
    backlogs::print_dry_run_notice();
    print_result(
        connection,
        &json!({"revoked": count, "dry_run": true}),
        &format!("would revoke {}\n", tokens_text(count)),
    )
}

fn tokens_text(count: usize) -> String {
    let noun = if count == 1 { "token" } else { "tokens" };
    format!("{count} delegation {noun}")
}

/// Prints the secret key with which a user's RocketMQ clients sign requests. It logs in as the user
/// with SCRAM, which reveals the salt, and derives the key from the salt and the password.
async fn print_signing_key(args: &PasswordArgs) -> Result<(), Failure> {
    let UserArgs { name, connection } = &args.of;
    let password = read_supplied_password(args)?.or_else(credentials::password_from_env);
    let user_credentials = Credentials {
        user: Some(name.clone()),
        ..connection.credentials.clone()
    };
    let (env, login) = credentials::resolve(&user_credentials, password)?;
    let login = login.map(|login| Login {
        mechanism: Mechanism::Scram(ScramHash::Sha512),
        is_delegation_token: false,
        ..login
    });
    let cluster = Cluster::connect(
        &env,
        &connection.bootstrap_server,
        ClientOptions {
            login,
            ..ClientOptions::default()
        },
    )
    .await?;
    let key = cluster
        .connect_to_any()
        .await?
        .credential()
        .map(|credential| credential.signing_key());
    let key = key.ok_or_else(|| Failure::usage("a key needs a listener with SCRAM-SHA-512"))?;
    print_result(
        connection,
        &json!({"user": name, "key": key}),
        &format!("{key}\n"),
    )
}

/// Reads the password from standard input or from `--password-file`. Returns `None` if neither
/// option is given.
fn read_supplied_password(args: &PasswordArgs) -> Result<Option<Secret>, Failure> {
    if args.password_stdin {
        return read_password(std::io::stdin().lock(), "standard input").map(Some);
    }

    let Some(path) = &args.password_file else {
        return Ok(None);
    };
    let env = env::Env::system();
    let bytes = env
        .disk
        .read(path, 2 * PASSWORD_BYTES_MAX as u64)
        .map_err(|error| Failure::usage(format!("cannot read {}: {error}", path.display())))?;
    read_password(bytes.as_slice(), "the file").map(Some)
}

/// Reads a password: the first line of `input`, without its line end or a byte-order mark. `source`
/// names the input for the error message.
fn read_password(input: impl BufRead, source: &str) -> Result<Secret, Failure> {
    let mut line = String::new();
    let result = input
        .take(2 * PASSWORD_BYTES_MAX as u64)
        .read_line(&mut line);
    let password = line
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n']);
    if result.is_err()
        || password.contains('\0')
        || !(1..=PASSWORD_BYTES_MAX).contains(&password.len())
    {
        return Err(Failure::usage(format!(
            "{source} needs a password: one line of UTF-8 with 1 to {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(Secret::new(password))
}

fn unknown_user(name: &str) -> Failure {
    Failure::not_found(format!(
        "there is no user '{name}'; 'walser user list' shows the users"
    ))
}

/// Prints `value` as JSON or `text` for people, as `--output` says.
pub(super) fn print_result(
    connection: &ConnectionArgs,
    value: &serde_json::Value,
    text: &str,
) -> Result<(), Failure> {
    match connection.output {
        OutputFormat::Json => Ok(output::print_json(value)?),
        OutputFormat::Table => Ok(output::print(text)?),
    }
}
