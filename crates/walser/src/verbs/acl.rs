//! `walser acl ...`

use std::net::Ipv4Addr;

use broker::access::{
    AMQP, APPS, Acl, Action, Defect, NAMES, Resource, ResourceKind, SCHEMAS, SUBJECTS, WILDCARD,
    principal_of, typed_principal,
};
use client::{Admin, ClientError, Cluster};
use insight::permission::{PermissionQuery, Verdict};
use insight::request::InsightRequest;
use serde_json::json;
use wire::ErrorCode;

use super::connect;
use super::recover::Node;
use super::user::report;
use crate::cli::remote::Remote;
use crate::cli::{AclVerb, ListAclsArgs, RemoveAclsArgs, RuleArgs, TestAclArgs};
use crate::failure::{ExitMeaning, Failure};
use crate::output::Rows;

#[env::boxed(?Send)]
pub(crate) async fn run(verb: AclVerb) -> Result<(), Failure> {
    match verb {
        AclVerb::Allow(args) => {
            let allows = true;
            add(&args, allows).await
        }
        AclVerb::Deny(args) => {
            let allows = false;
            add(&args, allows).await
        }
        AclVerb::Remove(args) => remove(&args).await,
        AclVerb::List(args) => list(&args).await,
        AclVerb::Test(args) => test(&args).await,
    }
}

/// Creates an ACL for each resource and each action that applies to it, and prints them. They allow the actions if `allows` is true, and
/// deny them otherwise.
async fn add(args: &RuleArgs, allows: bool) -> Result<(), Failure> {
    let actions = actions(args);
    let mut acls = Vec::new();
    for (kind, name, is_prefix) in patterns(args)? {
        let name = name.as_str();
        if args.no_purge
            && let Some((kind, name, is_prefix)) = purge_pattern(kind, name, is_prefix)
        {
            let principal = args.of.principal.clone();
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

        let resource = Resource { kind, name };
        // Kafka needs some actions on its other resources that Walser does not.
        let checked =
            if kind == ResourceKind::Topic { resource.checked_actions() } else { kind.actions() };
        let applying =
            actions.iter().filter(|action| **action == Action::All || checked.contains(action));
        if applying.clone().next().is_none() {
            let names: Vec<_> = checked.iter().map(|it| it.name()).collect();
            return Err(Failure::usage(format!(
                "name an action for {resource} with --action: all, {}",
                names.join(", ")
            )));
        }

        acls.extend(applying.map(|action| Acl {
            kind,
            name: name.to_owned(),
            is_prefix,
            principal: args.of.principal.clone(),
            host: args.host.as_deref().unwrap_or(WILDCARD).to_owned(),
            action: *action,
            allows,
        }));
    }

    if acls.is_empty() {
        return Err(Failure::usage(
            "name a resource with --topic, --group, --transactional-id, --mqtt, --subject, --notify, --schema, --queue, --exchange or --cluster",
        ));
    }

    let cluster = connect(&args.of.remote).await?;
    let authorizer = Authorizer::of(&cluster, &acls).await?;
    for acl in &acls {
        if let Some(refusal) = authorizer.defect(acl).and_then(|defect| defect.refusal_of(acl)) {
            return Err(Failure::usage(refusal));
        }
    }

    Admin::new(&cluster).add_acls(&acls).await.map_err(advise)?;
    print(&acls, &authorizer, &args.of.remote, "added\n")
}

/// What decides whether an ACL works on the broker, which may be Kafka.
enum Authorizer {
    Walser { super_users: Vec<String> },
    Kafka,
}

impl Authorizer {
    /// Asks for the super users only if one of `acls` is a denial, which would not apply to them.
    async fn of(cluster: &Cluster, acls: &[Acl]) -> Result<Authorizer, Failure> {
        let connection = cluster.any().await?;
        if connection.versions().feature(wire::WALSER).is_none() {
            return Ok(Authorizer::Kafka);
        }

        let mut super_users = Vec::new();
        if acls.iter().any(|acl| !acl.allows) {
            // Without the permission to ask, the request for the ACLs gives the better error.
            let answer = Node::from(connection).administer(InsightRequest::SuperUsers).await;
            super_users = answer.unwrap_or_default();
        }
        Ok(Authorizer::Walser { super_users })
    }

    fn defect(&self, acl: &Acl) -> Option<Defect> {
        match self {
            Authorizer::Walser { super_users } => acl.defect(super_users),
            // Kafka has more actions, and its authorizers may know groups of users.
            Authorizer::Kafka => acl.defect(&[]).filter(|defect| {
                !matches!(defect, Defect::UncheckedAction { .. } | Defect::NotAUser(_))
            }),
        }
    }
}

/// Whether a person who types the user `typed` means the principal of a stored ACL. Earlier
/// releases stored blanks, and `Group:x` as `User:Group:x`.
fn is_of(acl: &Acl, typed: &str) -> bool {
    let name = acl.principal.strip_prefix("User:").unwrap_or(&acl.principal);
    acl.principal == typed || typed_principal(name) == typed
}

/// The name of a resource pattern as lists show it. A literal `a*` looks like the prefix `a`.
fn shown_name(name: &str, is_prefix: bool) -> String {
    format!("{name}{}", if is_prefix { "*" } else { "" })
}

/// Converts the pattern of some topics to the resource pattern that controls purging their queues. `None` for other resources.
fn purge_pattern(
    kind: ResourceKind,
    name: &str,
    is_prefix: bool,
) -> Option<(ResourceKind, String, bool)> {
    let (name, is_prefix) = if name == WILDCARD { ("", true) } else { (name, is_prefix) };
    (kind == ResourceKind::Topic && !name.contains(['@', ':']))
        .then(|| (kind, format!("{}{name}", broker::access::PURGES), is_prefix))
}

/// Deletes the user's ACLs that match the arguments, and prints them. Without an action or a resource, all match.
async fn remove(removal: &RemoveAclsArgs) -> Result<(), Failure> {
    let args = &removal.rule;
    let actions = actions(args);
    let mut patterns = patterns(args)?;
    if args.no_purge {
        let purges = Vec::from_iter(
            patterns
                .iter()
                .filter_map(|(kind, name, is_prefix)| purge_pattern(*kind, name, *is_prefix)),
        );
        if purges.is_empty() {
            return Err(Failure::usage("--no-purge needs --queue or --topic"));
        }
        // Without an action, only the ACLs about purging are removed.
        patterns.retain(|_| !actions.is_empty());
        patterns.extend(purges);
    }
    let cluster = connect(&args.of.remote).await?;
    let admin = Admin::new(&cluster);
    let mut acls = admin.acls().await.map_err(advise)?;
    let authorizer = Authorizer::of(&cluster, &acls).await?;
    let everybody = principal_of(WILDCARD);
    let everybody_has_rights = args.of.principal != everybody
        && acls.iter().any(|acl| acl.allows && acl.principal == everybody);
    let is_named = |acl: &Acl| {
        let stored = shown_name(&acl.name, acl.is_prefix);
        patterns.iter().any(|(kind, name, is_prefix)| {
            *kind == acl.kind && shown_name(name, *is_prefix) == stored
        })
    };
    acls.retain(|acl| {
        is_of(acl, &args.of.principal)
            && (!removal.ineffective || authorizer.defect(acl).is_some())
            && (actions.is_empty() || args.all || actions.contains(&acl.action))
            && (patterns.is_empty() || is_named(acl))
            && args.host.as_ref().is_none_or(|host| *host == acl.host)
            && (!patterns.is_empty() || args.vhost.as_ref().is_none_or(|it| is_pattern_in(it, acl)))
    });
    if acls.is_empty() {
        return Err(Failure::not_found("there is no such ACL; 'walser acl list' shows the ACLs"));
    }

    // Removing all ACLs of a user leaves its denials, or it would gain the permissions that all users have.
    if patterns.is_empty() && everybody_has_rights && !removal.ineffective {
        let denials = acls.extract_if(.., |acl| !acl.allows).map(|acl| acl.to_string()).collect();
        super::waiting::warn(
            "these denials stay, because ACLs for all users exist; name a resource to remove its denial",
            denials,
        );
    }
    if acls.is_empty() {
        return Err(Failure::not_found("nothing was removed"));
    }
    admin.remove_acls(&acls).await?;
    print(&acls, &authorizer, &args.of.remote, "removed\n")
}

async fn list(args: &ListAclsArgs) -> Result<(), Failure> {
    let cluster = connect(&args.remote).await?;
    let mut acls = Admin::new(&cluster).acls().await.map_err(advise)?;
    if let Some(principal) = &args.principal {
        acls.retain(|acl| is_of(acl, principal) || acl.principal == principal_of(WILDCARD));
    }
    print(&acls, &Authorizer::of(&cluster, &acls).await?, &args.remote, "")
}

/// Prints whether a user may perform an action, and fails with `Denied` if not.
async fn test(args: &TestAclArgs) -> Result<(), Failure> {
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

    // Changes of ACLs go to the controller too, so its answer reflects those made before.
    let cluster = connect(&args.of.remote).await?;
    let node = Node::from(cluster.controller().await?);
    let verdict: Verdict = node.administer(InsightRequest::TestPermission(query)).await?;

    let answer = if verdict.allowed { "yes" } else { "no" };
    report(&args.of.remote, &json!(verdict), &format!("{answer}: {}\n", verdict.reason))?;
    if verdict.allowed {
        Ok(())
    } else {
        Err(Failure { meaning: ExitMeaning::Denied, lines: Vec::new() })
    }
}

fn actions(args: &RuleArgs) -> Vec<Action> {
    let flags = [(args.read, Action::Read), (args.write, Action::Write), (args.all, Action::All)];
    flags
        .into_iter()
        .filter_map(|(is_set, action)| is_set.then_some(action))
        .chain(args.action.clone())
        .collect()
}

/// The kind and name of each resource, and whether the name is a prefix.
fn patterns(args: &RuleArgs) -> Result<Vec<(ResourceKind, String, bool)>, Failure> {
    let topics = args
        .topic
        .iter()
        .flat_map(|list| list.splitn(if list.starts_with(AMQP) { 1 } else { usize::MAX }, ','))
        .map(|it| (ResourceKind::Topic, it.trim()));
    let groups = args.group.iter().map(|it| (ResourceKind::Group, it.as_str()));
    let ids = args.transactional_id.iter().map(|it| (ResourceKind::TransactionalId, it.as_str()));
    let cluster = args.cluster.then_some((ResourceKind::Cluster, Resource::CLUSTER.name));
    let patterns = topics.chain(groups).chain(ids).chain(cluster).map(|(kind, text)| {
        // Regular expressions and filters have wildcards of their own.
        let has_own_syntax = [AMQP, NAMES, SUBJECTS].iter().any(|family| text.starts_with(family));
        let prefix = text.strip_suffix('*').filter(|_| text != WILDCARD && !has_own_syntax);
        Ok((kind, prefix.unwrap_or(text).to_owned(), prefix.is_some()))
    });

    let names = args.mqtt.iter().map(|it| Ok((ResourceKind::Topic, format!("{NAMES}{it}"), false)));
    let routed = of_queues(args);
    let subjects =
        args.subject.iter().map(|it| Ok((ResourceKind::Topic, format!("{SUBJECTS}{it}"), false)));
    let apps = args.notify.iter().map(|it| (APPS, it));
    let owned = apps.chain(args.schema.iter().map(|it| (SCHEMAS, it))).map(|(family, it)| {
        let prefix = it.strip_suffix('*');
        Ok((ResourceKind::Topic, format!("{family}{}", prefix.unwrap_or(it)), prefix.is_some()))
    });
    patterns.chain(names).chain(subjects).chain(owned).chain(routed).collect()
}

/// Prints ACLs as JSON, or as a table below `title`.
fn print(
    acls: &[Acl],
    authorizer: &Authorizer,
    remote: &Remote,
    title: &str,
) -> Result<(), Failure> {
    let mut rows = Rows::new(&["effect", "principal", "action", "kind", "name", "host", "problem"]);
    for acl in acls {
        rows.push([
            json!(if acl.allows { "allow" } else { "deny" }),
            json!(acl.principal),
            json!(acl.action.name()),
            json!(acl.kind.name()),
            json!(shown_name(&acl.name, acl.is_prefix)),
            json!(acl.host),
            json!(authorizer.defect(acl).map(|defect| defect.to_string())),
        ]);
    }
    rows.drop_last_column_if_empty();
    report(remote, &rows.json(), &format!("{title}{}", rows.table()))
}

/// Converts a client error, and explains the case of a broker without authentication.
fn advise(error: ClientError) -> Failure {
    match error.code() {
        Some(ErrorCode::SecurityDisabled) => Failure::failed(
            "the broker has no authentication, so it has no ACLs; start it with --secure or --listen",
        ),
        _ => error.into(),
    }
}

/// The resource patterns for `--queue` and `--exchange`. Refuses a prefix that would also cover other topics.
#[cfg(any(feature = "amqp", feature = "stomp"))]
fn of_queues(args: &RuleArgs) -> Vec<Result<(ResourceKind, String, bool), Failure>> {
    use amqp::naming::{exchange_resource, topic_of};
    let host = args.vhost.as_deref().unwrap_or("/");
    let routed =
        [(&args.queue, topic_of as fn(&str, &str) -> String), (&args.exchange, exchange_resource)];
    routed.into_iter().flat_map(|(names, resource)| {
        names.iter().map(move |it| match it.strip_suffix('*') {
            Some(prefix) if host == "/" && !resource("/", "").starts_with('@') && topic_of("/", "").starts_with(prefix) => {
                Err(Failure::usage(format!("'{it}' would also cover other topics and virtual hosts; name a longer prefix, or use --topic")))
            }
            prefix => Ok((ResourceKind::Topic, resource(host, prefix.unwrap_or(it)), prefix.is_some())),
        })
    }).collect()
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
fn of_queues(args: &RuleArgs) -> Vec<Result<(ResourceKind, String, bool), Failure>> {
    let lacks = |_| Err(Failure::usage("this build lacks AMQP; name the topic with --topic"));
    args.queue.iter().chain(&args.exchange).map(lacks).collect()
}

/// Whether `acl` is an AMQP permission pattern of the virtual host `host`.
#[cfg(any(feature = "amqp", feature = "stomp"))]
fn is_pattern_in(host: &str, acl: &Acl) -> bool {
    acl.amqp().is_some_and(|it| it.0 == amqp::naming::escaped_host(host))
}

#[cfg(not(any(feature = "amqp", feature = "stomp")))]
fn is_pattern_in(_: &str, _: &Acl) -> bool {
    false
}
