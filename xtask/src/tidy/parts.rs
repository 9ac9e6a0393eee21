//! The shape inside the crates: no files import each other in a circle, no part gets the whole broker, the
//! connections of protocols other than Kafka reach the cluster only through an agent, and the gateway names no protocol.

use std::collections::{BTreeMap, BTreeSet};

/// In this crate, a module and the files of its folder count as one. Those of `partition` hold the methods of one struct.
const CHECKED_BY_FOLDER: &str = "crates/cluster/replication";

/// The files of `broker` that build the whole, or answer for it.
const OF_THE_WHOLE: [&str; 4] = ["broker.rs", "lib.rs", "messages.rs", "starting.rs"];

/// With one of these, a connection would act with a node's rights.
const AROUND_THE_GATEWAY: [&str; 10] = [
    "Broker",
    "Replicas",
    "Drivers",
    "Remote",
    "remote",
    "append_keyed",
    "Admin",
    "Connection",
    "Pipes",
    "own_node",
];

/// The parts of a protocol or an application that may use its driver. All others only serve connections.
const WITH_DRIVER: [&str; 12] = [
    "driver",
    "session",
    "admin.rs",
    "lib.rs",
    "agent.rs",
    "pulling",
    "calls.rs",
    "catalog.rs",
    "streams.rs",
    "subscriber.rs",
    "sending.rs",
    "users.rs",
];

/// No name in the gateway's code has one of these.
const PROTOCOLS: [&str; 6] = ["amqp", "mqtt", "nats", "rocketmq", "stomp", "ledger::"];

/// Takes the path and the text of every source file.
pub(super) fn check(sources: &[(String, String)]) -> Vec<String> {
    let mut complaints = Vec::new();
    let crates = sources.iter().filter_map(|(file, _)| Some(file.split_once("/src/")?.0));
    for home in BTreeSet::from_iter(crates.filter(|it| it.starts_with("crates/"))) {
        let root = &format!("{home}/src/");
        let files = sources
            .iter()
            .filter(|(file, _)| !file.ends_with("tests.rs") && !file.contains("/tests/"));
        let files =
            files.filter_map(|(file, text)| Some((module(file.strip_prefix(root)?), code(text))));
        let files = files.collect();
        let mut imports = imports(&files);
        if home == CHECKED_BY_FOLDER {
            imports = by_folder(imports);
        }

        if let Some(circle) = circle(&imports) {
            complaints.push(format!(
                "in {root}, these modules import each other: {}",
                circle.join(" -> ")
            ));
        }
    }

    for (file, text) in sources.iter().filter(|it| it.0.starts_with("crates/edge/gateway/src/")) {
        let code = code(text).to_lowercase();
        let named = PROTOCOLS.iter().filter(|it| code.contains(*it));
        complaints.extend(
            named.map(|it| format!("{file} names {it}; that code belongs to the protocol")),
        );
    }

    for (file, text) in sources {
        let forbidden: &[&str] = match file.strip_prefix("crates/node/broker/src/") {
            Some(name) if !OF_THE_WHOLE.contains(&name) => &["Broker"],
            _ if serves_connections(file) => &AROUND_THE_GATEWAY,
            _ => continue,
        };
        let code = code(text);

        // `Scope::Broker` is a variant, and `broker::Broker` the type.
        let is_named = |path: &str, name: &str| {
            let mut parts =
                path.split("::").skip_while(|it| it.starts_with(char::is_lowercase) && *it != name);
            parts.next() == Some(name)
        };

        for name in forbidden.iter().filter(|name| paths(&code).any(|path| is_named(path, name))) {
            complaints.push(format!(
                "{file} uses {name}; give it the part that it needs, or an operation of the gateway"
            ));
        }
    }
    complaints
}

fn serves_connections(file: &str) -> bool {
    let Some((home, inside)) = file.split_once("/src/") else { return false };
    let is_protocol = ["crates/protocols/", "crates/apps/"]
        .iter()
        .any(|it| home.strip_prefix(it).is_some_and(|name| name != "kafka" && !name.contains('/')));
    let first = inside.split('/').next().unwrap_or_default();
    let has_driver =
        WITH_DRIVER.iter().any(|it| *it == first || *it == first.trim_end_matches(".rs"));
    home == "crates/http" || (is_protocol && !has_driver)
}

/// `queues/led.rs` is `queues::led`, and the root is empty.
fn module(file: &str) -> String {
    file.trim_end_matches(".rs").trim_start_matches("lib").replace('/', "::")
}

/// Without comments, texts and tests.
fn code(text: &str) -> String {
    let text = text.split(")]\nmod tests {").next().unwrap_or_default();
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.flat_map(|line| line.split('"').step_by(2).chain(["\n"])).collect()
}

fn paths(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':')
        .filter(|it| !it.is_empty())
}

/// Writes `a::{b, c}` as `a::b, a::c`. Our imports have no group inside a group.
fn ungrouped(code: &str) -> String {
    let mut text = String::new();
    let mut rest = code;
    while let Some((before, after)) = rest.split_once("::{") {
        let (group, after) = after.split_once('}').unwrap_or((after, ""));
        let prefix = paths(before).last().unwrap_or_default();
        text.push_str(before.strip_suffix(prefix).unwrap_or(before));
        text.extend(paths(group).map(|it| format!("{prefix}::{it}, ")));
        rest = after;
    }
    text + rest
}

/// The modules that each module names.
fn imports(files: &BTreeMap<String, String>) -> BTreeMap<&str, BTreeSet<&str>> {
    let of_file = |own: &str, code: &str| {
        let code = ungrouped(code);
        let targets = paths(&code).filter(|path| path.contains("::")).filter_map(|path| {
            let mut parts: Vec<&str> = own.split("::").filter(|it| !it.is_empty()).collect();
            for (at, part) in path.split("::").enumerate() {
                match part {
                    "crate" => parts.clear(),
                    "super" => drop(parts.pop()),
                    "self" => {}
                    // A child can be named without `self`.
                    _ if at == 0 && !files.contains_key(&format!("{own}::{part}")) => {
                        return None;
                    }
                    _ => parts.push(part),
                }
            }

            let known = |len| files.get_key_value(&parts[..len].join("::"));
            (0..=parts.len()).rev().find_map(known).map(|it| it.0.as_str())
        });

        let mut targets: BTreeSet<&str> = targets.filter(|it| *it != own).collect();
        // The root imports everything, so an import from it closes a circle.
        targets
            .extend(files.keys().map(String::as_str).filter(|it| own.is_empty() && !it.is_empty()));
        targets
    };
    files.iter().map(|(own, code)| (own.as_str(), of_file(own, code))).collect()
}

/// The imports between the top modules.
fn by_folder<'a>(
    imports: BTreeMap<&'a str, BTreeSet<&'a str>>,
) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let top = |module: &'a str| module.split("::").next().unwrap_or_default();
    let mut folded: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for (own, targets) in imports {
        folded
            .entry(top(own))
            .or_default()
            .extend(targets.into_iter().map(top).filter(|it| *it != top(own)));
    }
    folded
}

/// One circle, if there is any.
fn circle<'a>(imports: &BTreeMap<&'a str, BTreeSet<&'a str>>) -> Option<Vec<&'a str>> {
    let mut left = imports.clone();
    while let Some(leaf) =
        left.iter().find(|(_, to)| to.iter().all(|it| !left.contains_key(it))).map(|it| *it.0)
    {
        left.remove(leaf);
    }

    let mut way = vec![*left.keys().next_back()?];
    loop {
        let next = *left.get(way.last()?)?.iter().find(|it| left.contains_key(*it))?;
        let seen = way.iter().position(|it| *it == next);
        way.push(next);
        if let Some(from) = seen {
            return Some(way.split_off(from));
        }
    }
}

#[cfg(test)]
mod tests {
    fn check(files: &[(&str, &str)]) -> String {
        let sources: Vec<_> =
            files.iter().map(|(file, text)| (format!("crates/{file}"), text.to_string())).collect();
        super::check(&sources).join("\n")
    }

    #[test]
    fn a_planted_circle_is_found() {
        let parent = ("node/drivers/src/a.rs", "mod b;\nuse self::b::B;");
        let other = "node/drivers/src/c.rs";
        let child = ("node/drivers/src/a/b.rs", "fn f() { crate::c::g() }");
        assert_eq!(check(&[parent, child, (other, "// crate::a::A")]), "");
        assert!(
            check(&[parent, child, (other, "use super::a::{A, B};")])
                .ends_with("c -> a -> a::b -> c")
        );
    }

    #[test]
    fn a_group_of_imports_names_its_members() {
        let files = |group| {
            [
                ("http/src/lib.rs", ""),
                ("http/src/a.rs", group),
                ("http/src/b.rs", "use crate::a::A;"),
                ("http/src/c.rs", ""),
            ]
        };
        assert_eq!(check(&files("use crate::{c};")), "");
        assert!(check(&files("use crate::{b, c};")).contains("b -> a -> b"));
    }

    #[test]
    fn a_way_around_the_gateway_is_found() {
        assert_eq!(
            check(&[("protocols/mqtt/src/a.rs", "use broker::BrokerImage; Scope::Broker")]),
            ""
        );
        assert!(
            check(&[("protocols/mqtt/src/a.rs", "use broker::{Broker, Image};")])
                .contains("uses Broker")
        );
        assert!(
            check(&[("protocols/mqtt/src/a.rs", "client::Admin::new(x)")]).contains("uses Admin")
        );

        let driver = "agent.gateway().remote().spawn(x)";
        assert!(check(&[("protocols/mqtt/src/connection.rs", driver)]).contains("uses remote"));
        assert_eq!(check(&[("protocols/mqtt/src/driver/a.rs", driver)]), "");
        assert!(check(&[("edge/gateway/src/a.rs", "struct MqttSession;")]).contains("names mqtt"));
        assert!(check(&[("node/broker/src/part.rs", "impl Broker {}")]).contains("uses Broker"));
    }
}
