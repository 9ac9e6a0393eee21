//! Virtual hosts, exchanges, bindings, policies and definitions.

use axum::response::Response;
use broker::access::{Action, Resource};
use broker::topology::Name;
use http::error::{Code, Result, invalid};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value as Json, json};

use super::request::{Request, done, missing, ok, unknown};
use crate::admin::accounts::Permission;
use crate::admin::definitions::{Arguments, BindingDefinition, ExchangeDefinition, table_of};
use crate::admin::is_quorum;
use crate::driver::traffic::Subject;
use crate::naming::DEFAULT_EXCHANGE;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'-').remove(b'_');

/// The exchange that a part of a path names.
pub(super) fn exchange(name: &str) -> &str {
    if name == DEFAULT_EXCHANGE { "" } else { name }
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Identifies one of the bindings between two ends. For a binding with arguments, it differs from RabbitMQ's key.
fn properties_key(binding: &BindingDefinition) -> String {
    let key = escaped(&binding.routing_key).replace("%20", "+");
    match (key.is_empty(), binding.arguments.is_empty()) {
        (true, true) => "~".to_owned(),
        (false, true) => key,
        (_, false) => format!(
            "{key}~{:08x}",
            records::crc::crc32c_parts(&[&table_of(&binding.arguments).table().normalized()])
        ),
    }
}

fn binding(definition: &BindingDefinition) -> Json {
    let mut json = json!(definition);
    json["properties_key"] = json!(properties_key(definition));
    json
}

impl Request {
    /// Serves the paths about virtual hosts, exchanges, bindings, policies and definitions.
    pub(super) async fn serve_topology(&self, method: &str, path: &[&str]) -> Result<Response> {
        let agent = &self.agent;
        let host = path.get(1).copied();
        let bindings = |is_wanted: &dyn Fn(&BindingDefinition) -> bool| -> Result<Response> {
            Ok(self.whole_list(
                self.bindings(host)?.iter().filter(|it| is_wanted(it)).map(binding).collect(),
            ))
        };
        let leads_to = |it: &BindingDefinition, kind: &str, name: &str| {
            it.destination_type == kind && it.destination == name
        };

        match (method, path) {
            ("PUT", ["vhosts", name]) => self.put_host(name).await,
            ("DELETE", ["vhosts", name]) => self.delete_host(name).await,

            ("GET", ["exchanges"] | ["exchanges", _]) => {
                self.list(self.describe_exchanges(&agent.exchanges(host)?).await)
            }
            ("GET", ["exchanges", host, name]) => {
                let found = agent.operate(host)?.exchange(exchange(name), Action::Describe)?;
                self.found(self.describe_exchanges(&[(&*found).into()]).await.pop())
            }
            ("PUT", ["exchanges", host, name]) => {
                Ok(done(agent.declare_exchange(&self.definition(host, name)?).await?))
            }
            ("DELETE", ["exchanges", host, name]) => {
                let connection = agent.operate(host)?;
                connection.exchange(name, Action::Delete)?;
                Ok(connection
                    .delete_exchange(name, self.query.if_unused == "true")
                    .await
                    .map(|()| done(false))?)
            }

            ("GET", ["bindings"] | ["bindings", _]) => bindings(&|_| true),
            ("GET", ["queues", _, name, "bindings"]) => bindings(&|it| leads_to(it, "queue", name)),
            ("GET", ["exchanges", _, name, "bindings", "source"]) => {
                bindings(&|it| it.source == exchange(name))
            }
            ("GET", ["exchanges", _, name, "bindings", "destination"]) => {
                bindings(&|it| leads_to(it, "exchange", name))
            }
            (_, ["bindings", host, "e", source, kind @ ("q" | "e"), destination, key @ ..])
                if key.len() < 2 =>
            {
                let mut ends = self.body.clone();
                ends["vhost"] = json!(host);
                ends["source"] = json!(exchange(source));
                ends["destination"] = json!(destination);
                ends["destination_type"] = json!(if *kind == "q" { "queue" } else { "exchange" });
                self.serve_binding(
                    method,
                    crate::admin::definitions::read(ends)?,
                    key.first().copied(),
                )
                .await
            }

            ("GET", ["policies"] | ["policies", _]) => Ok(self.show(json!(agent.policies(host)?))),
            ("GET", ["policies", _, name]) => {
                self.found(agent.policies(host)?.iter().find(|it| it.name == *name))
            }
            ("PUT", ["policies", host, name]) => {
                let is_new = agent.policies(Some(host))?.iter().all(|it| it.name != *name);
                Ok(agent.set_policy(&self.definition(host, name)?).await.map(|_| done(is_new))?)
            }
            ("DELETE", ["policies", host, name]) => {
                Ok(agent.delete_policy(host, name).await.map(|()| done(false))?)
            }

            ("GET", ["definitions"] | ["definitions", _]) => {
                Ok(ok(agent.export_definitions(host)?))
            }
            ("POST", ["definitions"] | ["definitions", _]) => self.import(host).await,
            _ => Err(unknown(method, path)),
        }
    }

    async fn describe_exchanges(&self, all: &[ExchangeDefinition]) -> Vec<Json> {
        let mut entries = Vec::from_iter(all.iter().map(|it| self.exchange(it)));
        let subjects = all.iter().map(|it| Subject::Exchange(Name::new(&*it.vhost, &*it.name)));
        self.add_statistics(&mut entries, &Vec::from_iter(subjects)).await;
        entries
    }

    fn exchange(&self, it: &ExchangeDefinition) -> Json {
        let mut json = json!(it);
        let image = self.agent.gateway().image();
        if let Some(policy) =
            image.topology().exchange(&it.vhost, &it.name).and_then(|it| it.policy.as_ref())
        {
            json["policy"] = json!(*policy.name.local);
        }
        json
    }

    /// The bindings of a virtual host, or of all. They include the implicit binding from the default exchange to each queue.
    fn bindings(&self, host: Option<&str>) -> Result<Vec<BindingDefinition>> {
        let implied = self.shown_queues(host)?.into_iter().map(|it| BindingDefinition {
            vhost: it.declared.name.host.to_string(),
            source: String::new(),
            destination: it.declared.name.local.to_string(),
            destination_type: "queue".to_owned(),
            routing_key: it.declared.name.local.to_string(),
            arguments: Arguments::new(),
        });
        Ok(implied.chain(self.agent.bindings(host)?).collect())
    }

    /// Lists, shows, adds or deletes the bindings between the source and the destination of `given`. `key` is the `properties_key` of one
    /// of them.
    async fn serve_binding(
        &self,
        method: &str,
        given: BindingDefinition,
        key: Option<&str>,
    ) -> Result<Response> {
        let ends = |it: &BindingDefinition| {
            [&it.source, &it.destination_type, &it.destination].map(String::clone)
        };
        let mut between = self.bindings(Some(&given.vhost))?;
        between.retain(|it| ends(it) == ends(&given));

        // Some tools escape the key once more for the path, and some do not.
        let is_named = |it: &&BindingDefinition| key == Some(&properties_key(it));
        let is_plain =
            |it: &&BindingDefinition| key == Some(&it.routing_key) && it.arguments.is_empty();
        let named = between.iter().find(is_named).or_else(|| between.iter().find(is_plain));
        match (method, key) {
            ("GET", None) => Ok(ok(Vec::from_iter(between.iter().map(binding)))),
            ("GET", Some(_)) => self.found(named.map(binding)),
            ("POST", None) => {
                let is_wanted = true;
                self.agent.set_binding(&given, is_wanted).await?;
                let mut response = done(true);
                let key = escaped(&properties_key(&given)).replace("%7E", "~");
                http::response::set(
                    &mut response,
                    "location",
                    &format!("{}/{key}", escaped(&given.destination)),
                );
                Ok(response)
            }
            ("DELETE", Some(_)) => {
                let named = named.ok_or_else(missing)?;
                let is_wanted = false;
                Ok(self.agent.set_binding(named, is_wanted).await.map(|_| done(false))?)
            }
            _ => Err(Code::WrongMethod.says("The route has no such method.")),
        }
    }

    /// Creates or updates a virtual host. As in RabbitMQ, the user who adds a virtual host gets all permissions in it.
    async fn put_host(&self, host: &str) -> Result<Response> {
        let agent = &self.agent;
        let kind = self.body["default_queue_type"].as_str();
        agent.require(Action::Alter, Resource::CLUSTER)?;
        kind.map(is_quorum).transpose()?;

        let is_new = agent.add_host(host).await?;
        if let Some(kind) = kind {
            agent.set_default_type(host, kind).await?;
        }

        if is_new && agent.caller().is_user() && !agent.is_super_user(agent.caller().name()) {
            let [user, vhost, configure, write, read] =
                [agent.caller().name(), host, ".*", ".*", ".*"].map(str::to_owned);
            self.set_permission(&Permission { user, vhost, configure, write, read }).await?;
        }

        if let Some(description) = agent.new_description(host, &self.body) {
            agent.set_parameter(description).await?;
        }
        Ok(done(is_new))
    }

    /// Deletes a virtual host with its queues and permissions.
    async fn delete_host(&self, host: &str) -> Result<Response> {
        let permissions = self.agent.permissions()?;
        if host == broker::topology::DEFAULT_HOST {
            return Err(invalid("vhost '/' cannot be deleted"));
        }

        for queue in self.shown_queues(Some(host))? {
            self.agent.delete_queue(host, &queue.declared.name.local).await?;
        }

        self.agent.delete_host(host).await?;
        for permission in permissions.iter().filter(|it| it.vhost == host) {
            self.clear_permission(&permission.user, host).await?;
        }

        self.remove_unneeded_topic_permissions(self.topic_permissions_of("vhosts", host)?).await?;
        Ok(done(false))
    }

    /// Imports the definitions in the body. The API cannot ask the caller how to go on, so a dry run comes first, and any refusal in it
    /// stops the whole import.
    async fn import(&self, host: Option<&str>) -> Result<Response> {
        self.agent.require_host(host)?;
        let mut file = self.body.clone();
        // If the path names a virtual host, every entry goes into it, and no user or other host changes.
        if host.is_some()
            && let Some(sections) = file.as_object_mut()
        {
            sections.retain(|name, _| {
                ["parameters", "policies", "exchanges", "queues", "bindings"].contains(&&**name)
            });
            let entries = sections.values_mut().filter_map(Json::as_array_mut).flatten();
            entries.filter_map(Json::as_object_mut).for_each(|it| _ = it.remove("vhost"));
        }

        let host = host.unwrap_or(broker::topology::DEFAULT_HOST);
        for is_dry_run in [true, false] {
            let imported = Box::pin(self.agent.import_definitions(&file, host, is_dry_run)).await?;
            if !imported.refused.is_empty() {
                let outcome =
                    if is_dry_run { "Nothing was imported" } else { "The rest was imported" };
                return Err(invalid(format_args!(
                    "{outcome}. Refused: {}",
                    imported.refused.join("; ")
                )));
            }
            if !is_dry_run {
                for note in &imported.notes {
                    tracing::warn!(note, "definitions were imported");
                }
            }
        }
        Ok(done(false))
    }
}
