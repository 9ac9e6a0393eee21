//! `walser user ...`, `walser acl ...` and `walser quota ...`

use std::net::IpAddr;
use std::path::PathBuf;

use broker::access::{
    Action, MQTT_ACL_PREFIX, NATS_ACL_PREFIX, NOTIFY_APP_ACL_PREFIX, ResourceKind,
    SCHEMA_ACL_PREFIX, principal_from_input,
};
use clap::{ArgGroup, Args, Subcommand};

use super::connection::ConnectionArgs;
use super::values::parse_user_name;
use crate::units;

#[derive(Debug, Subcommand)]
pub(crate) enum UserVerb {
    /// Create a user. The user has no permissions until 'walser acl allow' grants them.
    Create(SetPasswordArgs),
    /// Change a user's password. A new password closes the connections that have used an earlier
    /// one, on all nodes, and revokes the user's tokens.
    Password {
        /// Leave the connections and tokens alone, for a planned rotation. Do not use this option
        /// if the old password has leaked.
        #[arg(long, conflicts_with = "disconnect")]
        keep_connections: bool,
        /// Close the connections and revoke the tokens even if the password stays the same.
        #[arg(long)]
        disconnect: bool,
        /// Create the user if it is missing.
        #[arg(long)]
        create: bool,
        #[command(flatten)]
        args: SetPasswordArgs,
    },
    /// List the users.
    List(ConnectionArgs),
    /// Delete a user with its ACLs, quotas and tokens, and close its connections. This also works
    /// for a user that logs in with a certificate or with OAuth.
    Delete(super::loss_consent::WithConsent<UserArgs>),
    /// Revoke the delegation tokens that a user owns, has requested or may renew, and close their
    /// connections. This also works for a user that logs in with a certificate or with OAuth.
    RevokeTokens {
        /// The user.
        #[arg(value_parser = parse_user_name, required_unless_present = "all")]
        name: Option<String>,
        /// Revoke the tokens of all users.
        #[arg(long, conflicts_with = "name")]
        all: bool,
        /// Change nothing, and count the tokens that would be revoked.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Print the secret key with which a user's RocketMQ clients sign requests. Requires the user's
    /// password.
    #[command(mut_arg("password_stdin", |arg| arg.help("Read the user's password from standard input").long_help(None)))]
    Key(PasswordArgs),
}

#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    /// The user.
    #[arg(value_parser = parse_user_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct PasswordArgs {
    /// Read the password from standard input. By default, the command generates a random password
    /// and prints it.
    #[arg(long)]
    pub(crate) password_stdin: bool,
    /// Read the password from the first line of this file.
    #[arg(long, value_name = "FILE", conflicts_with = "password_stdin")]
    pub(crate) password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) of: UserArgs,
}

#[derive(Args, Debug)]
pub(crate) struct SetPasswordArgs {
    /// Change nothing, and say what would change.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) password: PasswordArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AclVerb {
    /// Allow actions for a user, or '*' for all users. Each resource receives the actions that
    /// apply to it.
    Allow(AclArgs),
    /// Deny actions for a user. A deny ACL overrides every allow ACL.
    Deny(AclArgs),
    /// Remove all ACLs of a user, or only the ACLs for some actions or resources.
    Remove(RemoveAclsArgs),
    /// List the ACLs.
    List(ListAclsArgs),
    /// Test whether a user may perform an action, and show which ACL decides. Exits with 0 only if
    /// allowed.
    Test(TestAclArgs),
}

#[derive(Args, Debug)]
pub(crate) struct PrincipalArgs {
    /// The user.
    #[arg(value_name = "NAME", value_parser = parse_principal)]
    pub(crate) principal: String,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RemoveAclsArgs {
    /// Remove only ACLs for which 'acl list' shows a problem.
    #[arg(long)]
    pub(crate) ineffective: bool,
    #[command(flatten)]
    pub(crate) rule: AclArgs,
}

#[derive(Args, Debug)]
pub(crate) struct AclArgs {
    /// Consume from topics, and be a member of groups.
    #[arg(long)]
    pub(crate) read: bool,
    /// Produce to topics, and use transactional ids.
    #[arg(long)]
    pub(crate) write: bool,
    /// Also deny purging these queues. Otherwise, read permission includes purging.
    #[arg(long)]
    pub(crate) no_purge: bool,
    /// Every action.
    #[arg(long)]
    pub(crate) all: bool,
    /// Other actions: create, delete, alter, describe, describe-configs, alter-configs.
    #[arg(long, value_name = "ACTION,...", value_delimiter = ',', value_parser = parse_action)]
    pub(crate) action: Vec<Action>,
    /// A topic, 'PREFIX*' or '*'. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) topic: Vec<String>,
    /// A group, 'PREFIX*' or '*'. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) group: Vec<String>,
    /// A transactional id, 'PREFIX*' or '*'. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) transactional_id: Vec<String>,
    /// The MQTT topics that match a topic filter, such as 'plant/%c/#'. %c is the client id and %u
    /// the user. Can be repeated.
    #[arg(long, value_name = "FILTER")]
    pub(crate) mqtt: Vec<String>,
    /// The NATS subjects that match a filter, such as 'news.%u.>'. %u is the user. Can be repeated.
    #[arg(long, value_name = "FILTER")]
    pub(crate) subject: Vec<String>,
    /// A notification application, 'PREFIX*' or '*'. Can be repeated.
    #[arg(long, value_name = "APP")]
    pub(crate) notify: Vec<String>,
    /// A subject of the schema registry, 'PREFIX*' or '*'. Can be repeated.
    #[arg(long, value_name = "SUBJECT")]
    pub(crate) schema: Vec<String>,
    /// An AMQP or STOMP queue, 'PREFIX*' or '*'. The ACL is set on the queue's topic. Can be
    /// repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) queue: Vec<String>,
    /// An AMQP or STOMP exchange, 'PREFIX*' or '*'. Can be repeated.
    #[arg(long, value_name = "NAME")]
    pub(crate) exchange: Vec<String>,
    /// The virtual host of --queue and --exchange, if it is not /. With no other resource, 'acl
    /// remove' removes the user's RabbitMQ permission patterns in this virtual host.
    #[arg(long, value_name = "NAME")]
    pub(crate) vhost: Option<String>,
    /// The cluster itself.
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Only for clients from this address, or from a network such as 10.0.0.0/8.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<String>,
    /// Change nothing, and list the ACLs that would be added or removed.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) of: PrincipalArgs,
}

#[derive(Args, Debug)]
pub(crate) struct ListAclsArgs {
    /// Only the ACLs that apply to this user.
    #[arg(value_name = "NAME", value_parser = parse_principal)]
    pub(crate) principal: Option<String>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct TestAclArgs {
    #[command(flatten)]
    pub(crate) of: PrincipalArgs,
    /// The action, such as read or write.
    #[arg(value_parser = parse_action)]
    pub(crate) action: Action,
    /// A topic, group:NAME, transactional-id:NAME, amqp:VHOST/QUEUE, @VHOST/EXCHANGE, mqtt:NAME,
    /// nats:SUBJECT, notify:APP or schema:SUBJECT. Without it, the cluster.
    #[arg(value_parser = parse_resource)]
    pub(crate) resource: Option<(ResourceKind, String)>,
    /// The address of the client. Without it, only ACLs that apply to every address are considered.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) host: Option<IpAddr>,
    /// The client id, for MQTT ACLs that contain %c.
    #[arg(long, value_name = "ID", default_value = "", hide_default_value = true)]
    pub(crate) client_id: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum QuotaVerb {
    /// Set quotas, which apply on each node. The value 'none' removes a quota.
    Set(SetQuotaArgs),
    /// List the quotas.
    List(ConnectionArgs),
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("whom").required(true).multiple(true)))]
#[command(group(ArgGroup::new("limit").required(true).multiple(true)))]
pub(crate) struct SetQuotaArgs {
    /// A user, or '*' for each user without a quota of its own.
    #[arg(group = "whom")]
    pub(crate) name: Option<String>,
    /// A client id, or '*' for each.
    #[arg(long, group = "whom", value_name = "ID")]
    pub(crate) client_id: Option<String>,
    /// An address, or '*' for each.
    #[arg(long, group = "whom", value_name = "ADDRESS")]
    pub(crate) ip: Option<String>,
    /// The produce rate in bytes, such as 10MB/s.
    #[arg(long, group = "limit", value_name = "RATE", value_parser = parse_quota_limit)]
    pub(crate) produce: Option<QuotaLimit>,
    /// The consume rate in bytes.
    #[arg(long, group = "limit", value_name = "RATE", value_parser = parse_quota_limit)]
    pub(crate) consume: Option<QuotaLimit>,
    /// The percentage of one thread's time that requests may use, such as 50%.
    #[arg(long, group = "limit", value_name = "PERCENT", value_parser = parse_quota_limit)]
    pub(crate) request_time: Option<QuotaLimit>,
    /// Partitions created or deleted per second.
    #[arg(long, group = "limit", value_name = "RATE", value_parser = parse_quota_limit)]
    pub(crate) mutations: Option<QuotaLimit>,
    /// New connections per second; only with --ip.
    #[arg(long, group = "limit", value_name = "RATE", value_parser = parse_quota_limit)]
    pub(crate) connections: Option<QuotaLimit>,
    /// Change nothing, and list the quotas that would be in force.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// A quota per second. `None` removes the limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QuotaLimit(pub(crate) Option<f64>);

/// Parses a quota such as `10MB/s`, `50%` or `20` into a rate per second. The word `none` removes
/// the quota.
fn parse_quota_limit(text: &str) -> Result<QuotaLimit, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("none") {
        return Ok(QuotaLimit(None));
    }

    let amount = ["/s", "/sec", "%"]
        .iter()
        .find_map(|suffix| text.strip_suffix(suffix))
        .unwrap_or(text);
    let (number, unit) = amount.split_at(amount.find(char::is_alphabetic).unwrap_or(amount.len()));
    let unit_bytes = if unit.is_empty() {
        Some(1)
    } else {
        units::parse_bytes(&format!("1{unit}")).and_then(Result::ok)
    };
    let rate = number
        .trim()
        .parse::<f64>()
        .ok()
        .zip(unit_bytes)
        .map(|(number, unit_bytes)| number * unit_bytes as f64);

    let rate = rate
        .filter(|rate| *rate > 0.0)
        .ok_or("write a rate above 0, such as 10MB/s, 1.5MiB/s, 50% or 20, or none")?;
    Ok(QuotaLimit(Some(rate)))
}

fn parse_principal(text: &str) -> Result<String, &'static str> {
    parse_user_name(text).map(|_| principal_from_input(text))
}

fn parse_action(text: &str) -> Result<Action, String> {
    let names: Vec<_> = Action::ALL.iter().map(|action| action.name()).collect();
    Action::named(text.trim()).ok_or_else(|| format!("the actions are {}", names.join(", ")))
}

/// Parses the resource of an ACL, such as `orders`, `group:billing` or `mqtt:plant/#`, into its
/// kind and name.
///
/// Kafka has no resource types for MQTT topics, NATS subjects, AMQP exchanges, notification apps or
/// schema subjects. Walser models them as topics whose names have a reserved prefix.
fn parse_resource(text: &str) -> Result<(ResourceKind, String), &'static str> {
    if let Some(app) = text.strip_prefix("notify:") {
        return Ok((ResourceKind::Topic, format!("{NOTIFY_APP_ACL_PREFIX}{app}")));
    }
    if let Some(subject) = text.strip_prefix("schema:") {
        return Ok((ResourceKind::Topic, format!("{SCHEMA_ACL_PREFIX}{subject}")));
    }

    let reserved_prefixes = [
        broker::access::AMQP_ACL_PREFIX,
        MQTT_ACL_PREFIX,
        NATS_ACL_PREFIX,
        "@",
    ];
    let is_prefixed_topic = reserved_prefixes
        .iter()
        .any(|prefix| text.starts_with(prefix));
    let (kind, name) = match text.split_once(':') {
        Some(parts) if !is_prefixed_topic => parts,
        _ => ("topic", text),
    };

    let kind = ResourceKind::named(kind).ok_or(
        "write a topic, group:NAME, transactional-id:NAME, mqtt:NAME, nats:SUBJECT, notify:APP or schema:SUBJECT",
    )?;
    Ok((kind, name.to_owned()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn rates_are_read_as_people_write_them() {
        for (text, rate) in [
            ("10MB/s", 1e7),
            (" 1.5 KiB/sec", 1536.0),
            ("2kb", 2000.0),
            ("50 %", 50.0),
            ("0.5", 0.5),
        ] {
            assert_eq!(
                super::parse_quota_limit(text).unwrap().0,
                Some(rate),
                "{text}"
            );
        }
        for text in ["10M", "10Mbps", "1,5MB", "0", "-1", "10MB/min", "inf", ""] {
            assert!(super::parse_quota_limit(text).is_err(), "{text}");
        }
    }
}
