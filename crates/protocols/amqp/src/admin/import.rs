//! Imports a definitions file of RabbitMQ. An entry that is refused does not stop the others, and a second import changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use broker::access::{Acl, Action, Change, Credential, Hash, Resource, principal_of};
use broker::topology::{
    Binding, Declaration, Exchange, Kind as ExchangeKind, Name, Topology, Wish,
};
use futures_util::{StreamExt, stream};
use gateway::{Accounts, Kind, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::accounts::{Permission, TAGS, check_user, rules_in, rules_of_tag, tags_in};
use super::definitions::{BindingDefinition, ExchangeDefinition, QueueDefinition, read, table_of};
use super::policies::PolicyDefinition;
use super::{is_quorum, type_name};
use crate::agent::AmqpAgent;
use crate::naming::{exchange_resource, topic_of};

/// Declarations that are under way at a time. The quorum commits them together.
const PARALLEL_MAX: usize = 64;
/// The steps after the users, each with its section. A queue without a type gets the default.
const STEPS: [(Step, &str); 6] = [
    (Step::Host, "vhosts"),
    (Step::DefaultType, "vhosts"),
    (Step::Policy, "policies"),
    (Step::Exchange, "exchanges"),
    (Step::Queue, "queues"),
    (Step::Binding, "bindings"),
];
const ACCOUNTS: [&str; 3] = ["users", "permissions", "topic_permissions"];
/// RabbitMQ lets this user in only on loopback, because everybody knows its password.
const GUEST: &str = "guest";

#[derive(Clone, Copy)]
enum Step {
    Host,
    Policy,
    Exchange,
    Queue,
    Binding,
    DefaultType,
}

enum Entry {
    Host(String),
    Policy(PolicyDefinition),
    Exchange(ExchangeDefinition),
    Queue(QueueDefinition),
    Binding(BindingDefinition),
    DefaultType(String, String),
}

/// What an import has done, or would do.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Imported {
    /// How many entries and rules are new.
    pub added: usize,
    /// How many existed already.
    pub unchanged: usize,
    /// Why the others were refused.
    pub refused: Vec<String>,
    /// The other sections of the file, with the numbers of their entries.
    pub left_out: Vec<(String, usize)>,
    /// What is not carried over, or means something else here.
    #[serde(default)]
    pub notes: Vec<String>,
}

fn entries<'a>(file: &'a Json, section: &str) -> &'a [Json] {
    file[section].as_array().map_or(&[], Vec::as_slice)
}

fn text<'a>(entry: &'a Json, field: &str) -> &'a str {
    entry[field].as_str().unwrap_or_default()
}

impl Imported {
    fn refuse(&mut self, (section, index): (&str, usize), entry: &Json, why: &str) {
        let name = ["name", "source", "user"]
            .into_iter()
            .find_map(|it| entry[it].as_str())
            .unwrap_or_default();
        self.refused.push(format!("entry {} of {section} ({name:.100}): {why}", index + 1));
    }

    fn leave_out(&mut self, file: &Json, section: &str) {
        self.left_out
            .extend(Some((section.to_owned(), entries(file, section).len())).filter(|it| it.1 > 0));
    }
}

impl Entry {
    /// `None` if it asks for nothing. An entry without a virtual host goes into `host`.
    fn read(step: Step, entry: &Json, host: &str) -> Result<Option<Entry>> {
        let mut entry = Json::Object(read(entry.clone())?);
        if entry["vhost"].is_null() {
            entry["vhost"] = json!(host);
        }
        let name = text(&entry, "name").to_owned();
        Ok(Some(match step {
            Step::Host => Entry::Host(name),
            Step::Policy => Entry::Policy(read(entry)?),
            Step::Exchange => Entry::Exchange(read(entry)?),
            Step::Queue => {
                let kind = Some(entry["type"].clone()).filter(Json::is_string);
                let mut queue: QueueDefinition = read(entry)?;
                kind.into_iter()
                    .for_each(|it| _ = queue.arguments.entry("x-queue-type").or_insert(it));
                Entry::Queue(queue)
            }
            Step::Binding => Entry::Binding(read(entry)?),
            Step::DefaultType => {
                let kind = [&entry, &entry["metadata"]]
                    .into_iter()
                    .find_map(|it| it["default_queue_type"].as_str());
                return Ok(kind
                    .filter(|it| !matches!(is_quorum(it), Ok(false)))
                    .map(|it| Entry::DefaultType(name, it.to_owned())));
            }
        }))
    }

    /// RabbitMQ's own exchanges for logs and traces are in its files.
    fn is_predeclared(&self) -> bool {
        matches!(self, Entry::Exchange(it) if it.name.is_empty() || it.name.starts_with("amq."))
    }
}

impl AmqpAgent {
    /// Imports all that a definitions file has. A dry run finds the same refusals, except those for missing rights.
    pub async fn import_definitions(
        &self,
        file: &Json,
        host: &str,
        is_dry_run: bool,
    ) -> Result<Imported> {
        let is_known = STEPS.map(|it| it.1).iter().chain(&ACCOUNTS).any(|it| file[it].is_array());
        Kind::Invalid.unless(is_known, "a definitions file is a JSON object with lists of vhosts, exchanges, queues or bindings")?;
        self.require_service()?;
        let may_alter = self.may(Action::Alter, Resource::CLUSTER);
        let (mut done, mut copy) = (Imported::default(), self.gateway().image().topology().clone());
        let known = BTreeMap::from_iter(copy.policies().map(|it| (it.name.clone(), it.clone())));
        let policies = entries(file, "policies").iter().filter(|_| may_alter);
        let policies = policies.filter_map(|it| match Entry::read(Step::Policy, it, host) {
            Ok(Some(Entry::Policy(it))) => it.policy().ok(),
            _ => None,
        });
        let replaced = Vec::from_iter(
            policies.filter(|new| known.get(&new.name).is_some_and(|it| **it != *new)),
        );
        if may_alter {
            self.import_users(file, host, is_dry_run, &mut done).await?;
        } else {
            ACCOUNTS.into_iter().chain(["policies"]).for_each(|it| done.leave_out(file, it));
        }
        // A rehearsal would tell anybody what exists.
        Kind::Denied.unless(
            may_alter || !is_dry_run,
            "A dry run needs the permission 'alter' on the cluster.",
        )?;
        for (step, section) in STEPS
            .into_iter()
            .filter(|it| may_alter || !matches!(it.0, Step::Policy | Step::DefaultType))
        {
            let all = entries(file, section).iter().map(|it| Entry::read(step, it, host));
            let outcomes: Vec<_> = match is_dry_run {
                true => {
                    all.map(|it| it?.map(|it| self.rehearse(&mut copy, &it)).transpose()).collect()
                }
                false => {
                    let declaring = Vec::from_iter(all.map(|it| self.declare(it)));
                    stream::iter(declaring).buffered(PARALLEL_MAX).collect().await
                }
            };
            for (index, (entry, outcome)) in entries(file, section).iter().zip(outcomes).enumerate()
            {
                match outcome {
                    Ok(None) => {}
                    Ok(Some(true)) => done.added += 1,
                    Ok(Some(false)) => done.unchanged += 1,
                    Err(error) => done.refuse((section, index), entry, &error.message),
                }
            }
        }
        for queue in entries(file, "queues").iter().filter(|_| may_alter) {
            let name = text(queue, "name");
            if self.is_foreign(&topic_of(queue["vhost"].as_str().unwrap_or(host), name)) {
                done.notes.push(format!("the queue {name} reads a topic of another protocol, so no policy and no imported permission applies to it"));
            }
        }
        done.notes.extend(
            replaced
                .iter()
                .map(|it| format!("the policy {} replaces another of that name", it.name.local)),
        );
        let image = self.gateway().image();
        note_the_rest(file, if is_dry_run { &copy } else { image.topology() }, &mut done);
        Ok(done)
    }

    async fn declare(&self, entry: Result<Option<Entry>>) -> Result<Option<bool>> {
        Ok(Some(match entry? {
            None => return Ok(None),
            Some(entry) if entry.is_predeclared() => false,
            Some(Entry::Host(host)) => self.add_host(&host).await?,
            Some(Entry::Policy(it)) => self.set_policy(&it).await?,
            Some(Entry::Exchange(it)) => self.declare_exchange(&it).await?,
            Some(Entry::Queue(it)) => self.declare_queue(&it).await?,
            Some(Entry::Binding(it)) => self.set_binding(&it, true).await?,
            Some(Entry::DefaultType(host, kind)) => self.set_default_type(&host, &kind).await?,
        }))
    }

    fn rehearse(&self, copy: &mut Topology, entry: &Entry) -> Result<bool> {
        let wish = match entry {
            _ if entry.is_predeclared() => return Ok(false),
            Entry::Host(host) => Wish::AddHost(host.as_str().into()),
            Entry::Policy(it) => Wish::SetPolicy(it.policy()?),
            Entry::Exchange(it) => Wish::DeclareExchange(Exchange {
                name: Name::new(&*it.vhost, &*it.name),
                kind: ExchangeKind::named(&it.kind).ok_or_else(|| {
                    Kind::Invalid.because(format_args!("unknown exchange type '{}'", it.kind))
                })?,
                is_durable: it.durable,
                is_auto_delete: it.auto_delete,
                is_internal: it.internal,
                arguments: table_of(&it.arguments).table().encoded().to_vec(),
                policy: None,
            }),
            Entry::Queue(it) => {
                let declared = Declaration {
                    name: Name::new(&*it.vhost, &*it.name),
                    is_durable: it.durable,
                    is_auto_delete: it.auto_delete,
                    owner: None,
                    arguments: table_of(&it.arguments).table().encoded().to_vec(),
                };
                self.routing.wish_for(declared, self.gateway().env().random.next_u64(), true)?
            }
            Entry::Binding(it) => Wish::Bind(Binding {
                source: Name::new(&*it.vhost, &*it.source),
                key: it.routing_key.as_str().into(),
                target: it.target()?,
                arguments: table_of(&it.arguments).table().normalized().into(),
            }),
            Entry::DefaultType(host, kind) => {
                Wish::SetQuorumDefault(host.as_str().into(), is_quorum(kind)?)
            }
        };
        self.routing.require_level(&wish)?;
        Ok(copy.rehearse(wish)?)
    }

    async fn import_users(
        &self,
        file: &Json,
        host: &str,
        is_dry_run: bool,
        done: &mut Imported,
    ) -> Result<()> {
        let (mut accounts, mut passwords) =
            (Accounts { is_dry_run, ..Accounts::default() }, Vec::new());
        let policy = self.gateway().guard().policy();
        for section in ACCOUNTS {
            for (index, entry) in entries(file, section).iter().enumerate() {
                let user = text(entry, if section == "users" { "name" } else { "user" });
                let outcome = check_user(user).and_then(|()| match section {
                    _ if user == GUEST => Ok(()),
                    _ if self.is_super_user(user) => {
                        done.notes.extend((section == "users").then(|| {
                            format!("the user {user} is left out, because it is a super user here")
                        }));
                        Ok(())
                    }
                    "users" => {
                        let password = text(entry, "password");
                        let is_same =
                            |it: (&Hash, &Credential)| it.1.accepts(*it.0, password.as_bytes());
                        match policy.users().get(user) {
                            _ if password.is_empty() => {}
                            None => passwords.push((user, password)),
                            Some(all) if all.iter().take(1).any(is_same) => {}
                            Some(_) => accounts.taken.push(user.to_owned()),
                        }
                        accounts.replaced.extend(self.rules_of_tags(user));
                        read_user(entry, &mut accounts, &mut done.notes)
                    }
                    "permissions" => {
                        let mut entry = Json::Object(read(entry.clone())?);
                        entry["vhost"] = json!(entry["vhost"].as_str().unwrap_or(host));
                        let permission: Permission = read(entry)?;
                        accounts.rules.extend(permission.rules()?);
                        accounts.replaced.extend(rules_in(&policy, user, &permission.vhost));
                        Ok(())
                    }
                    _ => {
                        accounts.rules.extend(denials_for(entry, host, &mut done.notes));
                        Ok(())
                    }
                });
                outcome
                    .unwrap_or_else(|error| done.refuse((section, index), entry, &error.message));
            }
        }
        let listed = BTreeSet::from_iter(entries(file, "users").iter().map(|it| text(it, "name")));
        let named =
            BTreeSet::from_iter(entries(file, "permissions").iter().map(|it| text(it, "user")));
        for user in named
            .difference(&listed)
            .filter(|it| **it != GUEST && !policy.users().contains_key(**it))
        {
            done.notes.push(format!(
                "there is no user {user}, so its permissions wait for one of that name"
            ));
        }
        if entries(file, "users").iter().any(|it| it["name"] == GUEST) {
            done.notes.push("the user guest is left out with its permissions, because RabbitMQ lets it in only on loopback".to_owned());
        }
        let mut imported = self.import_accounts(accounts).await?;
        for (user, password) in passwords {
            imported.added += 1;
            if !is_dry_run {
                self.change_policy(Change::password(
                    user,
                    password,
                    self.gateway().env().random.id(),
                ))
                .await?;
            }
        }
        (done.added, done.unchanged) = (imported.added, imported.unchanged);
        done.notes.extend(imported.notes());
        Ok(())
    }
}

fn read_user(entry: &Json, accounts: &mut Accounts, notes: &mut Vec<String>) -> Result<()> {
    let name = text(entry, "name");
    match text(entry, "password_hash") {
        _ if !text(entry, "password").is_empty() => {}
        "" => notes.push(format!(
            "the user {name} has no password, so it needs a certificate or a token with that name"
        )),
        hash => {
            let credential = Credential::of_rabbitmq(hash, entry["hashing_algorithm"].as_str());
            accounts
                .users
                .push((name.to_owned(), credential.map_err(|it| Kind::Invalid.because(it))?));
        }
    }
    for tag in tags_in(entry) {
        accounts.rules.extend(rules_of_tag(name, tag));
        match tag {
            "administrator" => notes.push(format!("the administrator {name} can change all users and rules, also those of other protocols")),
            _ if TAGS.contains(&tag) => {}
            _ => notes.push(format!("the tag {tag} of the user {name} is left out")),
        }
    }
    if entry["limits"].as_object().is_some_and(|it| !it.is_empty()) {
        notes.push(format!("the limits of the user {name} are left out"));
    }
    Ok(())
}

/// No rule knows routing keys. So a user whose keys were limited loses the whole exchange, and gains nothing.
fn denials_for(entry: &Json, host: &str, notes: &mut Vec<String>) -> Vec<Acl> {
    let (user, exchange) = (text(entry, "user"), text(entry, "exchange"));
    let resource = exchange_resource(entry["vhost"].as_str().unwrap_or(host), exchange);
    let limited = [Action::Write, Action::Read]
        .into_iter()
        .filter(|it| !matches!(text(entry, it.name()), ".*" | "^.*" | "^.*$"));
    let deny = |action: Action| {
        notes.push(format!("no rule can limit routing keys, so the user {user} may not {} the exchange {exchange} at all", action.name()));
        Acl {
            allows: false,
            ..Acl::allowing(&principal_of(user), action, Resource::topic(&resource))
        }
    };
    limited.map(deny).collect()
}

fn note_the_rest(file: &Json, topology: &Topology, done: &mut Imported) {
    for entry in entries(file, "policies") {
        let Ok(policy) = read::<PolicyDefinition>(entry.clone()).and_then(|it| it.policy()) else {
            continue;
        };
        done.notes.extend(
            policy.unserved().map(|it| {
                format!("the key {it} of the policy {} has no effect", policy.name.local)
            }),
        );
        for is_quorum in [false, true] {
            let Some(key) = policy.lacked_key(is_quorum) else { continue };
            let of_type = topology.queues().filter(|it| it.rules.is_quorum == is_quorum);
            let passed = of_type.map(|it| &it.declared.name).find(|it| policy.matches(it));
            done.notes.extend(passed.map(|it| {
                format!("as in RabbitMQ, the policy {} applies to no {} queue such as {}, because of its key {key}", policy.name.local, type_name(is_quorum), it.local)
            }));
        }
    }
    for entry in entries(file, "parameters") {
        done.notes.push(format!(
            "the {} {} is left out",
            text(entry, "component"),
            text(entry, "name")
        ));
    }
    for entry in entries(file, "vhosts")
        .iter()
        .filter(|it| it["limits"].as_array().is_some_and(|it| !it.is_empty()))
    {
        done.notes
            .push(format!("the limits of the virtual host {} are left out", text(entry, "name")));
    }
    let is_read =
        |name: &&String| STEPS.iter().any(|it| it.1 == *name) || ACCOUNTS.contains(&name.as_str());
    let sections = file.as_object().into_iter().flat_map(|it| it.keys());
    sections
        .filter(|it| !is_read(it) && *it != "walser_notes")
        .for_each(|it| done.leave_out(file, it));
}
