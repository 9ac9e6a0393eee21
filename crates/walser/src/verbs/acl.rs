//! `walser acl ...`

use std::net::Ipv4Addr;

use broker::access::{
    AMQP_ACL_PREFIX, Acl, Action, MQTT_ACL_PREFIX, NATS_ACL_PREFIX, NOTIFY_APP_ACL_PREFIX, Policy,
    PolicyChange, PolicyMistake, Resource, ResourceKind, SCHEMA_ACL_PREFIX, WILDCARD,
    principal_from_input, principal_of,
};
use client::{Admin, ClientError, Cluster};
use insight::permission::{PermissionDecision, PermissionQuery};
use insight::request::InsightRequest;
use serde_json::json;
use wire::ErrorCode;

use super::backlogs::print_dry_run_notice;
use super::connect;
use super::dry_run::require_alter_on_cluster;
use super::recover::NodeClient;
use super::user::print_result;
use crate::cli::connection::ConnectionArgs;
use crate::cli::{AclArgs, AclVerb, ListAclsArgs, RemoveAclsArgs, TestAclArgs};
use crate::failure::{Failure, FailureKind};
use crate::output::Rows;

/// Runs a `walser acl` subcommand.
#[env::boxed(?Send)]
pub(crate) async fn run(verb: AclVerb) -> Result<(), Failure> {
    match verb {
        AclVerb::Allow(args) => add_acls(&args, Permission::Allow).await,
        AclVerb::Deny(args) => add_acls(&args, Permission::Deny).await,
        AclVerb::Remove(args) => remove_acls(&args).await,
        AclVerb::List(args) => list_acls(&args).await,
        AclVerb::Test(args) => test_permission(&args).await,
    }
}

/// Whether an ACL allows or denies its action.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Permission {
    Allow,
    Deny,
}

/// The resources that an ACL applies to, like Kafka's `ResourcePattern`.
struct ResourcePattern {
    kind: ResourceKind,
    name: String,
    /// Whether `name` is a prefix of the resources' names, and not a literal name.
    is_prefix: bool,
}

impl ResourcePattern {
    fn topic(name: String) -> ResourcePattern {
        ResourcePattern {
            kind: ResourceKind::Topic,
            name,
            is_prefix: false,
        }
    }

    fn of_acl(acl: &Acl) -> ResourcePattern {
        ResourcePattern {
            kind: acl.kind,
            name: acl.name.clone(),
            is_prefix: acl.is_prefix,
        }
    }

    /// The name as lists show it. A literal `a*` looks like the prefix `a`.
    fn display_name(&self) -> String {
        let name = &self.name;
        format!("{name}{}", if self.is_prefix { "*" } else { "" })
    }
}

/// Creates an ACL with `permission` for each resource and each action that applies to it, and
/// prints the ACLs. Rejects an ACL that the broker's authorizer could never apply.
///
/// With `--no-purge`, it also denies purging each queue, which read permission would otherwise
/// include.
async fn add_acls(args: &AclArgs, permission: Permission) -> Result<(), Failure> {
    let actions = selected_actions(args);
    let mut acls = Vec::new();
    let principal = &args.of.principal;
    for pattern in resource_patterns(args)? {
        if args.no_purge
            && let Some(ResourcePattern {
                kind,
                name,
                is_prefix,
            }) = purge_pattern(&pattern)
        {
            let principal = principal.clone();
            let host = args.host.as_deref().unwrap_or(WILDCARD).to_owned();
            acls.push(Acl {
                kind,
                name,
                is_prefix,
                principal,
                host,
                action: Action::Read,
                allows: false,
            });
        }

        let ResourcePattern {
            kind,
            ref name,
            is_prefix,
        } = pattern;
        let resource = Resource { kind, name };
        // Kafka needs some actions on its other resources that Walser does not.
        let valid_actions = if kind == ResourceKind::Topic {
            resource.checked_actions()
        } else {
            kind.actions()
        };
        let applicable_actions = actions
            .iter()
            .filter(|action| **action == Action::All || valid_actions.contains(action));
        if applicable_actions.clone().next().is_none() {
            let names: Vec<_> = valid_actions.iter().map(|action| action.name()).collect();
            return Err(Failure::usage(format!(
                "name an action for {resource} with --action: all, {}",
                names.join(", ")
            )));
        }

        acls.extend(applicable_actions.map(|action| Acl {
            kind,
            name: name.to_owned(),
            is_prefix,
            principal: principal.clone(),
            host: args.host.as_deref().unwrap_or(WILDCARD).to_owned(),
            action: *action,
            allows: permission == Permission::Allow,
        }));
    }

    if acls.is_empty() {
        return Err(Failure::usage(
            "name a resource with --topic, --group, --transactional-id, --mqtt, --subject, --notify, --schema, --queue, --exchange or --cluster",
        ));
    }

    let cluster = connect(&args.of.connection).await?;
    let authorizer = Authorizer::detect(&cluster, &acls).await?;
    for acl in &acls {
        if let Some(reason) = authorizer
            .find_defect(acl)
            .and_then(|defect| defect.rejection_message(acl))
        {
            return Err(Failure::usage(reason));
        }
    }

    let admin = Admin::new(&cluster);
    if args.dry_run {
        // Kafka's protocol cannot validate ACLs. A listing at least fails if there can be none.
        admin.list_acls().await.map_err(explain_security_disabled)?;
        require_alter_on_cluster(&cluster).await?;
        authorizer.check_syntax(&acls)?;
        print_dry_run_notice();
        return print_acls(&acls, &authorizer, &args.of.connection, "would add\n");
    }
    admin
        .add_acls(&acls)
        .await
        .map_err(explain_security_disabled)?;
    print_acls(&acls, &authorizer, &args.of.connection, "added\n")
}

/// The authorizer of the connected broker, which may be Kafka. It decides which ACLs can have an
/// effect.
enum Authorizer {
    Walser { super_users: Vec<String> },
    Kafka,
}

impl Authorizer {
    /// Finds out whether the broker is Walser or Kafka. Fetches Walser's super users only if one of
    /// `acls` is a denial, which would not apply to them.
    async fn detect(cluster: &Cluster, acls: &[Acl]) -> Result<Authorizer, Failure> {
        let broker = cluster.connect_to_any().await?;
        if broker.versions().feature(wire::WALSER).is_none() {
            return Ok(Authorizer::Kafka);
        }

        let mut super_users = Vec::new();
        if acls.iter().any(|acl| !acl.allows) {
            // Without the permission to ask, the request for the ACLs gives the better error.
            let response = NodeClient::from(broker)
                .call_admin(InsightRequest::SuperUsers)
                .await;
            super_users = response.unwrap_or_default();
        }
        Ok(Authorizer::Walser { super_users })
    }

    /// Fails if Walser would reject one of `acls` as malformed. Kafka's rules are not known here.
    fn check_syntax(&self, acls: &[Acl]) -> Result<(), Failure> {
        let Authorizer::Walser { .. } = self else {
            return Ok(());
        };
        let policy = Policy::default();
        acls.iter()
            .try_for_each(|acl| policy.check(&PolicyChange::AddAcl(acl.clone())))
            .map_err(|error| Failure::failed(error.to_string()))
    }

    /// Returns why `acl` can have no effect on this broker, or `None` if it works.
    fn find_defect(&self, acl: &Acl) -> Option<PolicyMistake> {
        match self {
            Authorizer::Walser { super_users } => acl.find_mistake(super_users),
            // Kafka has more actions, and its authorizers may know groups of users.
            Authorizer::Kafka => acl.find_mistake(&[]).filter(|defect| {
                !matches!(
                    defect,
                    PolicyMistake::UncheckedAction { .. } | PolicyMistake::NotAUser(_)
                )
            }),
        }
    }
}

/// Whether a stored ACL belongs to `principal` as the user has typed it. Earlier releases stored
/// blanks, and `Group:x` as `User:Group:x`.
fn matches_principal(acl: &Acl, principal: &str) -> bool {
    let name = acl
        .principal
        .strip_prefix("User:")
        .unwrap_or(&acl.principal);
    acl.principal == principal || principal_from_input(name) == principal
}

/// Converts a pattern for topics to the pattern for their pseudo-topics `@purge:TOPIC`. Denying
/// reads there forbids purging the queues in those topics. Returns `None` for other resources, and
/// for pseudo-topics.
fn purge_pattern(pattern: &ResourcePattern) -> Option<ResourcePattern> {
    let ResourcePattern {
        kind,
        ref name,
        is_prefix,
    } = *pattern;
    let (name, is_prefix) = if name == WILDCARD {
        ("", true)
    } else {
        (name.as_str(), is_prefix)
    };
    let is_real_topic = kind == ResourceKind::Topic && !name.contains(['@', ':']);
    is_real_topic.then(|| ResourcePattern {
        kind,
        name: format!("{}{name}", broker::access::PURGE_ACL_PREFIX),
        is_prefix,
    })
}

/// Deletes the user's ACLs that match the arguments, and prints them. Without an action or a
/// resource, all match.
async fn remove_acls(removal: &RemoveAclsArgs) -> Result<(), Failure> {
    let args = &removal.rule;
    let actions = selected_actions(args);
    let mut patterns = resource_patterns(args)?;
    if args.no_purge {
        let purge_patterns = Vec::from_iter(patterns.iter().filter_map(purge_pattern));
        if purge_patterns.is_empty() {
            return Err(Failure::usage("--no-purge needs --queue or --topic"));
        }
        // Without an action, only the ACLs about purging are removed.
        if actions.is_empty() {
            patterns.clear();
        }
        patterns.extend(purge_patterns);
    }
    let cluster = connect(&args.of.connection).await?;
    let admin = Admin::new(&cluster);
    let mut acls = admin.list_acls().await.map_err(explain_security_disabled)?;
    let authorizer = Authorizer::detect(&cluster, &acls).await?;
    let wildcard_principal = principal_of(WILDCARD);
    let wildcard_has_permissions = args.of.principal != wildcard_principal
        && acls
            .iter()
            .any(|acl| acl.allows && acl.principal == wildcard_principal);
    let matches_pattern = |acl: &Acl| {
        let acl_name = ResourcePattern::of_acl(acl).display_name();
        patterns
            .iter()
            .any(|pattern| pattern.kind == acl.kind && pattern.display_name() == acl_name)
    };
    acls.retain(|acl| {
        matches_principal(acl, &args.of.principal)
            && (!removal.ineffective || authorizer.find_defect(acl).is_some())
            && (actions.is_empty() || args.all || actions.contains(&acl.action))
            && (patterns.is_empty() || matches_pattern(acl))
            && args.host.as_ref().is_none_or(|host| *host == acl.host)
            && (!patterns.is_empty()
                || args
                    .vhost
                    .as_ref()
                    .is_none_or(|vhost| is_amqp_pattern_in(vhost, acl)))
    });
    if acls.is_empty() {
        return Err(Failure::not_found(
            "there is no such ACL; 'walser acl list' shows the ACLs",
        ));
    }

    // Removing all ACLs of a user leaves its denials, or it would gain the permissions that all
    // users have.
    if patterns.is_empty() && wildcard_has_permissions && !removal.ineffective {
        let denials = acls
            .extract_if(.., |acl| !acl.allows)
            .map(|acl| acl.to_string())
            .collect();
        super::backlogs::warn_with_list(
            "these denials stay, because ACLs for all users exist; name a resource to remove its denial",
            denials,
        );
    }
    if acls.is_empty() {
        return Err(Failure::not_found("nothing was removed"));
    }
    if args.dry_run {
        require_alter_on_cluster(&cluster).await?;
        print_dry_run_notice();
        return print_acls(&acls, &authorizer, &args.of.connection, "would remove\n");
    }
    admin.remove_acls(&acls).await?;
    print_acls(&acls, &authorizer, &args.of.connection, "removed\n")
}

/// Prints all ACLs, or those that apply to one user, which include the ACLs for all users.
async fn list_acls(args: &ListAclsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.connection).await?;
    let mut acls = Admin::new(&cluster)
        .list_acls()
        .await
        .map_err(explain_security_disabled)?;
    if let Some(principal) = &args.principal {
        acls.retain(|acl| {
            matches_principal(acl, principal) || acl.principal == principal_of(WILDCARD)
        });
    }
    print_acls(
        &acls,
        &Authorizer::detect(&cluster, &acls).await?,
        &args.connection,
        "",
    )
}

/// Asks the controller whether a user may perform an action on a resource, and prints the verdict
/// with its reason. Fails with the exit code for a denial if not.
async fn test_permission(args: &TestAclArgs) -> Result<(), Failure> {
    let cluster_resource = || (Resource::CLUSTER.kind, Resource::CLUSTER.name.to_owned());
    let (kind, name) = args.resource.clone().unwrap_or_else(cluster_resource);
    let query = PermissionQuery {
        principal: args.of.principal.clone(),
        address: args.host.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        client_id: args.client_id.clone(),
        action: args.action,
        kind,
        name,
    };

    // Changes of ACLs go to the controller too, so its response reflects those made before.
    let cluster = connect(&args.of.connection).await?;
    let controller_client = NodeClient::from(cluster.connect_to_controller().await?);
    let verdict: PermissionDecision = controller_client
        .call_admin(InsightRequest::TestPermission(query))
        .await?;

    let yes_or_no = if verdict.allowed { "yes" } else { "no" };
    print_result(
        &args.of.connection,
        &json!(verdict),
        &format!("{yes_or_no}: {}\n", verdict.reason),
    )?;
    if verdict.allowed {
        Ok(())
    } else {
        // The reason is already printed, so the failure only sets the exit code.
        Err(Failure {
            kind: FailureKind::Denied,
            messages: Vec::new(),
        })
    }
}

/// Collects the ACL actions from `--read`, `--write`, `--all` and `--action`.
fn selected_actions(args: &AclArgs) -> Vec<Action> {
    let flags = [
        (args.read, Action::Read),
        (args.write, Action::Write),
        (args.all, Action::All),
    ];
    flags
        .into_iter()
        .filter_map(|(is_set, action)| is_set.then_some(action))
        .chain(args.action.clone())
        .collect()
}

/// Collects the resource patterns from the options of `walser acl`. A name that ends in `*` becomes
/// a prefix pattern.
///
/// Kafka has no resource types for MQTT topics, NATS subjects, notification apps or schema
/// subjects. Walser models them as topics whose names have a reserved prefix.
fn resource_patterns(args: &AclArgs) -> Result<Vec<ResourcePattern>, Failure> {
    let topics = args
        .topic
        .iter()
        // An AMQP permission is a regular expression, so its commas separate nothing.
        .flat_map(|list| {
            list.splitn(
                if list.starts_with(AMQP_ACL_PREFIX) {
                    1
                } else {
                    usize::MAX
                },
                ',',
            )
        })
        .map(|topic| (ResourceKind::Topic, topic.trim()));
    let groups = args
        .group
        .iter()
        .map(|group| (ResourceKind::Group, group.as_str()));
    let transactional_ids = args
        .transactional_id
        .iter()
        .map(|id| (ResourceKind::TransactionalId, id.as_str()));
    let cluster = args
        .cluster
        .then_some((ResourceKind::Cluster, Resource::CLUSTER.name));

    let mut patterns = Vec::new();
    for (kind, text) in topics.chain(groups).chain(transactional_ids).chain(cluster) {
        // Regular expressions and filters have wildcards of their own.
        let has_own_syntax = [AMQP_ACL_PREFIX, MQTT_ACL_PREFIX, NATS_ACL_PREFIX]
            .iter()
            .any(|reserved| text.starts_with(reserved));
        let prefix = text
            .strip_suffix('*')
            .filter(|_| text != WILDCARD && !has_own_syntax);
        let name = prefix.unwrap_or(text).to_owned();
        patterns.push(ResourcePattern {
            kind,
            name,
            is_prefix: prefix.is_some(),
        });
    }
    for filter in &args.mqtt {
        patterns.push(ResourcePattern::topic(format!("{MQTT_ACL_PREFIX}{filter}")));
    }
    for filter in &args.subject {
        patterns.push(ResourcePattern::topic(format!("{NATS_ACL_PREFIX}{filter}")));
    }

    let apps = args.notify.iter().map(|app| (NOTIFY_APP_ACL_PREFIX, app));
    let schema_subjects = args
        .schema
        .iter()
        .map(|subject| (SCHEMA_ACL_PREFIX, subject));
    for (reserved, text) in apps.chain(schema_subjects) {
        let prefix = text.strip_suffix('*');
        let name = format!("{reserved}{}", prefix.unwrap_or(text));
        patterns.push(ResourcePattern {
            kind: ResourceKind::Topic,
            name,
            is_prefix: prefix.is_some(),
        });
    }
    patterns.extend(amqp_patterns(args)?);
    Ok(patterns)
}

/// Prints ACLs as JSON, or as a table below `title`. The last column says why an ACL can have no
/// effect, and appears only if there is such an ACL.
fn print_acls(
    acls: &[Acl],
    authorizer: &Authorizer,
    connection: &ConnectionArgs,
    title: &str,
) -> Result<(), Failure> {
    let mut rows = Rows::new(&[
        "effect",
        "principal",
        "action",
        "kind",
        "name",
        "host",
        "problem",
    ]);
    for acl in acls {
        rows.push([
            json!(if acl.allows { "allow" } else { "deny" }),
            json!(acl.principal),
            json!(acl.action.name()),
            json!(acl.kind.name()),
            json!(ResourcePattern::of_acl(acl).display_name()),
            json!(acl.host),
            json!(authorizer.find_defect(acl).map(|defect| defect.to_string())),
        ]);
    }
    rows.drop_last_column_if_empty();
    print_result(
        connection,
        &rows.to_json(),
        &format!("{title}{}", rows.to_table()),
    )
}

/// Converts a client error, and explains the case of a broker without authentication.
fn explain_security_disabled(error: ClientError) -> Failure {
    match error.code() {
        Some(ErrorCode::SecurityDisabled) => Failure::failed(
            "the broker has no authentication, so it has no ACLs; start it with --secure or --listen",
        ),
        _ => error.into(),
    }
}

/// Builds the resource patterns for `--queue` and `--exchange`. A queue's ACL is set on the topic
/// that stores it, and an exchange's on a pseudo-topic that begins with `@`. Rejects a prefix that
/// would also cover other topics.
#[cfg(any(feature = "amqp", feature = "stomp"))]
fn amqp_patterns(args: &AclArgs) -> Result<Vec<ResourcePattern>, Failure> {
    use amqp::naming::{exchange_resource, queue_topic_name};
    let vhost = args.vhost.as_deref().unwrap_or("/");
    let options = [
        (&args.queue, queue_topic_name as fn(&str, &str) -> String),
        (&args.exchange, exchange_resource),
    ];

    let mut amqp_patterns = Vec::new();
    for (names, resource_name) in options {
        let is_real_topic = !resource_name("/", "").starts_with('@');
        for name in names {
            let prefix = name.strip_suffix('*');
            let is_too_short =
                prefix.is_some_and(|prefix| queue_topic_name("/", "").starts_with(prefix));
            if vhost == "/" && is_real_topic && is_too_short {
                return Err(Failure::usage(format!(
                    "'{name}' would also cover other topics and virtual hosts; name a longer prefix, or use --topic"
                )));
            }
            amqp_patterns.push(ResourcePattern {
                kind: ResourceKind::Topic,
                name: resource_name(vhost, prefix.unwrap_or(name)),
                is_prefix: prefix.is_some(),
            });
        }
    }
    Ok(amqp_patterns)
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
fn amqp_patterns(args: &AclArgs) -> Result<Vec<ResourcePattern>, Failure> {
    if args.queue.is_empty() && args.exchange.is_empty() {
        return Ok(Vec::new());
    }
    Err(Failure::usage(
        "this build lacks AMQP; name the topic with --topic",
    ))
}

/// Whether `acl` is an AMQP permission pattern of the virtual host `vhost`.
#[cfg(any(feature = "amqp", feature = "stomp"))]
fn is_amqp_pattern_in(vhost: &str, acl: &Acl) -> bool {
    acl.amqp_pattern()
        .is_some_and(|(acl_vhost, ..)| acl_vhost == amqp::naming::escaped_host(vhost))
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
fn is_amqp_pattern_in(_: &str, _: &Acl) -> bool {
    false
}
