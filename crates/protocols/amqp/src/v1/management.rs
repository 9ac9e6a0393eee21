//! The requests that RabbitMQ's clients send to the address `/management`: HTTP's methods and paths, with AMQP values as bodies.
//!
//! They declare, bind, purge and delete with the permissions of their connection, like the methods of AMQP 0-9-1.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use broker::access::Action;
use broker::topology::{self, Binding, Queue, Target};
use fields::TableBuilder;
use gateway::{Error, Kind, Result};

use super::address::{decoded, in_address};
use super::message::{field_of, value_of};
use super::types::Value;
use crate::driver::rpc::Depth;
use crate::session::connection::{HostConnection, NewExchange, NewQueue};

/// The address of both links.
pub(super) const ADDRESS: &str = "/management";

/// An answer: its status, and the encoded value of its body.
pub(super) struct Response {
    pub(super) status: &'static str,
    pub(super) body: Vec<u8>,
}

impl Response {
    fn new(status: &'static str, body: &Value<'_>) -> Response {
        let mut encoded = Vec::new();
        body.write(&mut encoded);
        Response { status, body: encoded }
    }

    fn empty() -> Response {
        Response::new("204", &Value::Null)
    }

    fn message_count(count: i64) -> Response {
        Response::new("200", &map([("message_count", Value::Unsigned(count.unsigned_abs(), 8))]))
    }

    /// The status with which RabbitMQ refuses. Errors that end the connection there come back as `Err`.
    fn refusal(error: Error) -> Result<Response> {
        let status = match error.kind {
            Kind::NotFound | Kind::NoTopic => "404",
            Kind::Conflict => "409",
            Kind::Invalid | Kind::BadFilter | Kind::NotHeld | Kind::TooLarge => "400",
            Kind::Busy | Kind::Denied => "403",
            _ => return Err(error),
        };
        Ok(Response::new(status, &Value::Text(&error.message)))
    }
}

fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Value<'a>)>) -> Value<'a> {
    Value::Map(entries.into_iter().flat_map(|(name, value)| [Value::Text(name), value]).collect())
}

/// Carries out one request.
pub(super) async fn serve(
    connection: &HostConnection,
    method: &str,
    target: &str,
    body: &Value<'_>,
) -> Result<Response> {
    route(connection, method, target, body).await.or_else(Response::refusal)
}

async fn route(
    connection: &HostConnection,
    method: &str,
    target: &str,
    body: &Value<'_>,
) -> Result<Response> {
    if matches!(method, "PUT" | "POST") && !matches!(body, Value::Map(_)) {
        return Err(Kind::Invalid.because("the body of the request is no map of at most 64 KiB"));
    }

    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    match (method, &*Vec::from_iter(path.split('/').skip(1))) {
        ("GET", ["queues", name]) => {
            let queue = connection.queue(&name_of(name)?, Action::Describe)?;
            Ok(describe(connection, "200", &queue, &connection.count(&queue).await?))
        }
        ("PUT", ["queues", name]) => declare_queue(connection, &name_of(name)?, body).await,
        ("DELETE", ["queues", name]) => connection
            .delete_queue(&name_of(name)?, false, false)
            .await
            .map(Response::message_count),
        ("DELETE", ["queues", name, "messages"]) => {
            connection.purge(&name_of(name)?).await.map(Response::message_count)
        }
        ("PUT", ["exchanges", name]) => declare_exchange(connection, &name_of(name)?, body).await,
        ("DELETE", ["exchanges", name]) => {
            connection.delete_exchange(&name_of(name)?, false).await.map(|()| Response::empty())
        }
        ("POST", ["bindings"]) => bind(connection, body).await,
        ("GET", ["bindings"]) => {
            // In a query, unlike in a path, `+` stands for a space.
            list_bindings(connection, &BindingName::parse(&query.replace('+', "%20"), '&')?)
        }
        ("DELETE", ["bindings", name]) => unbind(connection, &BindingName::parse(name, ';')?).await,
        _ => {
            Err(Kind::Invalid
                .because(format_args!("Walser does not serve {method:.10} {path:.200}")))
        }
    }
}

fn name_of(segment: &str) -> Result<String> {
    let name = decoded(segment)
        .filter(|it| !it.is_empty() && it.len() <= u8::MAX.into() && !it.contains(['\r', '\n']));
    name.ok_or_else(|| {
        Kind::Invalid.because("a name has 1 to 255 percent-encoded bytes, without line breaks")
    })
}

fn arguments_in(body: &Value<'_>) -> Result<TableBuilder> {
    table_of(body.get("arguments"))
        .ok_or_else(|| Kind::Invalid.because("an argument has an unsupported type"))
}

/// Converts a map to a table of AMQP 0-9-1. `None` if a name or a value has no equivalent.
fn table_of(map: &Value<'_>) -> Option<TableBuilder> {
    let mut table = TableBuilder::default();
    for [name, value] in map.entries() {
        let name = name.text().filter(|name| name.len() <= u8::MAX.into())?;
        with_field(value, &mut |field| _ = table.put(name, field))?;
    }
    Some(table)
}

/// Converts an argument to a field, and passes that to `put`, because a nested field borrows its encoding. `None` if there is no equivalent.
fn with_field(argument: &Value<'_>, put: &mut dyn FnMut(fields::Value<'_>)) -> Option<()> {
    match argument {
        Value::List(items) | Value::Array(items) => {
            let mut array = TableBuilder::default();
            for item in items {
                with_field(item, &mut |field| _ = array.push(field))?;
            }
            put(array.array());
        }
        Value::Map(_) => put(fields::Value::Table(table_of(argument)?.table())),
        scalar => put(field_of(scalar)?),
    }
    Some(())
}

fn arguments_of(table: &[u8]) -> Value<'_> {
    let visible = topology::table(table)
        .filter(|(name, _)| topology::MARKS.iter().all(|mark| *name != mark.as_bytes()));
    map_of(visible)
}

/// Converts the entries of a table to a map, without those that have no equivalent.
fn map_of<'a>(entries: impl Iterator<Item = (&'a [u8], fields::Value<'a>)>) -> Value<'a> {
    map(entries.filter_map(|(name, field)| str::from_utf8(name).ok().zip(argument_of(field))))
}

fn argument_of(field: fields::Value<'_>) -> Option<Value<'_>> {
    match field {
        fields::Value::Array(items) => Some(Value::List(items.filter_map(argument_of).collect())),
        fields::Value::Table(table) => Some(map_of(table)),
        scalar => value_of(scalar),
    }
}

fn is_durable(body: &Value<'_>) -> bool {
    *body.get("durable") != Value::Bool(false)
}

async fn declare_queue(
    connection: &HostConnection,
    name: &str,
    body: &Value<'_>,
) -> Result<Response> {
    let arguments = arguments_in(body)?;
    let new = NewQueue {
        name,
        is_durable: is_durable(body),
        is_exclusive: body.get("exclusive").is_true(),
        is_auto_delete: body.get("auto_delete").is_true(),
        arguments: arguments.table(),
    };

    let (queue, is_new) = connection.declare_queue(new).await?;
    let depth = if is_new && queue.owns_topic {
        Depth::default()
    } else {
        connection.count(&queue).await?
    };
    Ok(describe(connection, if is_new { "201" } else { "200" }, &queue, &depth))
}

fn describe(
    connection: &HostConnection,
    status: &'static str,
    queue: &Queue,
    depth: &Depth,
) -> Response {
    let image = connection.agent().gateway().image();
    let partition = image.topic_by_id(queue.topic).and_then(|topic| topic.partition(0));
    let leader =
        partition.and_then(|it| it.leader).map(crate::naming::node_name).unwrap_or_default();
    let replicas = Vec::from_iter(
        partition.iter().flat_map(|it| it.replicas.iter().copied()).map(crate::naming::node_name),
    );

    let declared = &queue.declared;
    let body = map([
        ("name", Value::Text(&declared.name.local)),
        ("vhost", Value::Text(&declared.name.host)),
        ("durable", Value::Bool(declared.is_durable)),
        ("auto_delete", Value::Bool(declared.is_auto_delete)),
        ("exclusive", Value::Bool(declared.owner.is_some())),
        ("type", Value::Text(queue.rules.kind.name())),
        ("arguments", arguments_of(&declared.arguments)),
        ("leader", Value::Text(&leader)),
        ("replicas", Value::Array(replicas.iter().map(|it| Value::Text(it)).collect())),
        ("message_count", Value::Unsigned(depth.ready.unsigned_abs(), 8)),
        ("consumer_count", Value::uint(depth.consumers.len().try_into().unwrap_or(u32::MAX))),
    ]);
    Response::new(status, &body)
}

async fn declare_exchange(
    connection: &HostConnection,
    name: &str,
    body: &Value<'_>,
) -> Result<Response> {
    let arguments = arguments_in(body)?;
    let new = NewExchange {
        name,
        kind: body.get("type").text().unwrap_or("direct"),
        is_durable: is_durable(body),
        is_auto_delete: body.get("auto_delete").is_true(),
        is_internal: body.get("internal").is_true(),
        arguments: arguments.table(),
    };
    connection.declare_exchange(new).await.map(|_| Response::empty())
}

async fn bind(connection: &HostConnection, body: &Value<'_>) -> Result<Response> {
    let text = |name| body.get(name).text().filter(|it| it.len() <= u8::MAX.into());
    let queue = text("destination_queue").map(|it| Target::Queue(it.into()));
    let target =
        queue.or_else(|| text("destination_exchange").map(|it| Target::Exchange(it.into())));
    let ((source, key), target) =
        text("source").zip(text("binding_key")).zip(target).ok_or_else(|| {
            Kind::Invalid.because(
                "a binding needs a source, a key and a destination of at most 255 bytes each",
            )
        })?;
    connection
        .set_binding(source, key, target, arguments_in(body)?.table(), true)
        .await
        .map(|_| Response::empty())
}

/// A binding as a path or a query names it.
struct BindingName {
    source: String,
    key: String,
    target: Target,
    /// Tells bindings apart that differ only in their arguments; see [`arguments_digest`].
    digest: String,
}

impl BindingName {
    fn parse(text: &str, separator: char) -> Result<BindingName> {
        let field = |name| decoded(text.split(separator).find_map(|it| it.strip_prefix(name))?);
        let parse = || {
            let queue = field("dstq=").map(|it| Target::Queue(it.into()));
            Some(BindingName {
                source: field("src=")?,
                key: field("key=")?,
                target: queue.or_else(|| field("dste=").map(|it| Target::Exchange(it.into())))?,
                digest: field("args=").unwrap_or_default(),
            })
        };
        parse().ok_or_else(|| {
            Kind::Invalid.because("a binding is named by src, dstq or dste, and key")
        })
    }

    /// The bindings with this name, whatever their arguments.
    fn find(&self, connection: &HostConnection) -> Vec<std::sync::Arc<Binding>> {
        let image = connection.agent().gateway().image();
        let all = image.topology().bindings_to(connection.host(), &self.target);
        all.filter(|it| *it.source.local == self.source && *it.key == self.key).cloned().collect()
    }
}

/// Empty without arguments, because clients build that path themselves.
fn arguments_digest(binding: &Binding) -> String {
    match &*binding.arguments {
        [] => String::new(),
        arguments => BASE64_URL_SAFE_NO_PAD.encode(records::crc::crc32c(arguments).to_be_bytes()),
    }
}

fn list_bindings(connection: &HostConnection, name: &BindingName) -> Result<Response> {
    connection.require_on_exchange(Action::Describe, &name.source)?;
    let (field, letter, destination) = match &name.target {
        Target::Queue(queue) => ("destination_queue", 'q', queue),
        Target::Exchange(exchange) => ("destination_exchange", 'e', exchange),
    };
    let path = format!(
        "/bindings/src={};dst{letter}={};key={}",
        in_address(&name.source),
        in_address(destination),
        in_address(&name.key)
    );

    let bindings = name.find(connection);
    let locations =
        Vec::from_iter(bindings.iter().map(|it| format!("{path};args={}", arguments_digest(it))));
    let described = bindings.iter().zip(&locations).map(|(binding, location)| {
        map([
            ("source", Value::Text(&name.source)),
            (field, Value::Text(destination)),
            ("binding_key", Value::Text(&name.key)),
            ("arguments", arguments_of(&binding.arguments)),
            ("location", Value::Text(location)),
        ])
    });
    Ok(Response::new("200", &Value::List(described.collect())))
}

async fn unbind(connection: &HostConnection, name: &BindingName) -> Result<Response> {
    let binding = name.find(connection).into_iter().find(|it| arguments_digest(it) == name.digest);
    // The step checks the permissions also for a binding that is gone, and then changes nothing.
    let arguments = match &binding {
        Some(binding) => &*binding.arguments,
        None if name.digest.is_empty() => &[],
        None => return Ok(Response::empty()),
    };
    connection
        .set_binding(
            &name.source,
            &name.key,
            name.target.clone(),
            topology::table(arguments),
            false,
        )
        .await
        .map(|_| Response::empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_arguments_come_back_as_they_were_declared() {
        let keys = Value::List(vec![Value::Text("a"), Value::Signed(7, 8)]);
        let arguments = map([("keys", keys), ("nested", map([("on", Value::Bool(true))]))]);
        let table = arguments_in(&map([("arguments", arguments.clone())])).unwrap();
        assert_eq!(arguments_of(table.table().encoded()), arguments);
    }
}
