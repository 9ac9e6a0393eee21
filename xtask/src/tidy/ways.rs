//! Every protocol and every internal topic has a way in the contract.

/// Lists the ways, and imports no client.
pub(super) const TABLE: &str = "compat/faults/contract/ways/table.py";
const PROTOCOLS: &str = "crates/cluster/config/src/protocols.rs";
const INTERNAL_TOPICS: &str = "crates/cluster/metadata/src/internal.rs";

/// Reports each protocol and each internal topic that the delivery contract's tests do not cover.
/// Those tests call a path of a message through the broker a "way". Takes the text of their Python
/// [`TABLE`], and the path and the text of every Rust source file.
pub(super) fn check(table: &str, sources: &[(String, String)]) -> Vec<String> {
    let (constants, ways) = table.split_once("\nclass Way").unwrap_or((table, ""));
    let mut problems = Vec::new();
    let mut declared_names = |file: &str, prefix: &str| {
        let text = sources
            .iter()
            .find(|source| source.0 == file)
            .map_or("", |source| &source.1);
        // Tests make up protocols of their own.
        let code = text.split("#[cfg(test)]").next().unwrap_or(text);
        // A line break can be anywhere in the prefix.
        let code = Vec::from_iter(code.split_whitespace()).join(" ");
        let names = literals_after(&code, prefix);
        if names.is_empty() {
            problems.push(format!(
                "{file} has no `{prefix}`; correct xtask/src/tidy/ways.rs"
            ));
        }
        names
    };

    let protocols = declared_names(PROTOCOLS, "Protocol { name: ");
    let topics = declared_names(INTERNAL_TOPICS, "_TOPIC: &str = ");
    // A name such as `nats.websocket` is a second listener of a protocol, and `amqp-metrics`
    // carries no messages.
    let protocols = protocols
        .iter()
        .filter(|name| !name.contains('.') && !name.ends_with("-metrics"));
    for protocol in protocols.filter(|name| !ways.contains(&format!(", \"{name}\", "))) {
        problems.push(format!("the protocol {protocol} has no way in {TABLE}"));
    }

    for topic in topics.iter().filter(|name| name.starts_with("__")) {
        let constant = constants
            .lines()
            .find_map(|line| line.strip_suffix(&format!(" = \"{topic}\"")));
        if !constant.is_some_and(|constant| ways.contains(constant)) {
            problems.push(format!("the internal topic {topic} has no way in {TABLE}"));
        }
    }
    problems
}

/// The string literal after each occurrence of `prefix`.
fn literals_after(text: &str, prefix: &str) -> Vec<String> {
    let literal = |rest: &str| Some(rest.strip_prefix('"')?.split_once('"')?.0.to_owned());
    text.split(prefix).skip(1).filter_map(literal).collect()
}
