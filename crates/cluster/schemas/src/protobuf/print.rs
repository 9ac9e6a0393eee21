//! Prints a descriptor as `.proto` text.
//!
//! In the declared order, the output is the schema's identity, so **not one byte of it may change**. It keeps the order of messages, because
//! records name them by position. Maps and groups define messages too, so fields and messages must interleave.

use std::collections::{HashMap, HashSet, VecDeque};

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, MessageDescriptor,
    ServiceDescriptor, Syntax,
};

use super::link::LinkedFile;
use super::literal::{camel_case, quote};
use super::options;
use super::slot::{declared, real_oneof};
use super::vet;
use super::wire;
use crate::outcomes::Invalid;
use crate::size::check_length;

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

type PrintResult = Result<(), Invalid>;

/// The order of a message's fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Declared,
    ByNumber,
}

/// Prints a whole file as `.proto` text.
pub(super) fn file(
    LinkedFile { file, header }: &LinkedFile,
    order: Order,
) -> Result<String, Invalid> {
    let mut out =
        Printer { text: String::new(), depth: 0, proto3: file.syntax() == Syntax::Proto3, order };
    out.line(if out.proto3 { "syntax = \"proto3\";" } else { "syntax = \"proto2\";" })?;
    if !file.package_name().is_empty() {
        out.line(&format!("package {};", file.package_name()))?;
    }

    let weak = header.weak_dependency.iter().map(|it| (*it, "weak "));
    let marks: HashMap<_, _> =
        weak.chain(header.public_dependency.iter().map(|it| (*it, "public "))).collect();
    for (index, name) in (0..).zip(&header.dependency) {
        out.line(&format!("import {}{};", marks.get(&index).unwrap_or(&""), quote(name)))?;
    }

    out.statements(&file.options())?;
    let encoded = file.encode_to_vec();
    let mut scope =
        Scope::new(file.messages().zip(wire::children(&encoded, 4)), &[], file.extensions());
    out.catch_up(&mut scope, usize::MAX)?;
    file.enums().try_for_each(|it| out.enumeration(&it))?;
    file.services().try_for_each(|it| out.service(&it))?;
    Ok(out.text)
}

/// A message with its encoded descriptor, which alone has the options of extension ranges.
type Child<'a> = (MessageDescriptor, &'a [u8]);

/// What a file or a message still has to print.
struct Scope<'a> {
    /// By position. Those that a field defines are not here.
    messages: VecDeque<(usize, Child<'a>)>,
    /// The messages that maps and groups define, by the name of their field.
    inline: HashMap<String, (usize, Child<'a>)>,
    extensions: VecDeque<ExtensionDescriptor>,
}

impl<'a> Scope<'a> {
    /// Sorts the `children` of a file or a message into those that are printed as messages, and those that a map or a group defines.
    fn new(
        children: impl Iterator<Item = Child<'a>>,
        fields: &[FieldDescriptor],
        extensions: impl Iterator<Item = ExtensionDescriptor>,
    ) -> Scope<'a> {
        let extensions: VecDeque<_> = extensions.collect();
        let mut children: HashMap<_, _> =
            children.enumerate().map(|it| (format!(".{}", it.1.0.full_name()), it)).collect();
        let mut inline = HashMap::new();
        let mut next = 0;
        let fields = fields.iter().map(FieldDescriptor::field_descriptor_proto);

        for field in
            fields.chain(extensions.iter().map(ExtensionDescriptor::field_descriptor_proto))
        {
            let Some((position, (child, _))) = children.get(field.type_name()) else { continue };
            // An entry that is out of order stays a message with the option `map_entry`.
            if field.r#type() == Type::Group || (*position >= next && is_plain_map(field, child)) {
                next = position + 1;
                inline.extend(
                    children.remove(field.type_name()).map(|it| (field.name().to_owned(), it)),
                );
            }
        }

        let mut messages: Vec<_> = children.into_values().collect();
        messages.sort_by_key(|it| it.0);
        Scope { messages: messages.into(), inline, extensions }
    }

    fn position(&self, field: &str) -> Option<usize> {
        self.inline.get(field).map(|it| it.0)
    }
}

/// Whether `entry` is exactly the message that `map<K, V>` would define for `field`, so that it can be printed in that form.
fn is_plain_map(field: &FieldDescriptorProto, entry: &MessageDescriptor) -> bool {
    entry.is_map_entry()
        && field.label() == Label::Repeated
        && field.extendee.is_none()
        && entry.name() == camel_case(&format!("_{}Entry", field.name()))
        && entry.fields().zip(["key", "value"]).all(|(field, name)| field.name() == name)
        && entry.descriptor_proto().nested_type.is_empty()
        && entry.descriptor_proto().enum_type.is_empty()
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match field.type_name() {
        "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase(),
        name => name.to_owned(),
    }
}

fn brackets(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

/// Prints a range of numbers. `end` is inclusive, and appears as `max` from that value on.
fn range(start: i32, end: i32, max: i32) -> String {
    match end {
        _ if end == start => start.to_string(),
        _ if end >= max => format!("{start} to max"),
        _ => format!("{start} to {end}"),
    }
}

struct Printer {
    text: String,
    depth: usize,
    proto3: bool,
    order: Order,
}

impl Printer {
    fn line(&mut self, line: &str) -> PrintResult {
        self.text.extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
        check_length(self.text.len())
    }

    fn block(&mut self, head: &str, body: impl FnOnce(&mut Printer) -> PrintResult) -> PrintResult {
        if self.depth == 0 {
            self.text.push('\n');
        }
        self.line(&format!("{head} {{"))?;
        self.depth += 1;
        body(self)?;
        self.depth -= 1;
        self.line("}")
    }

    fn statements(&mut self, options: &DynamicMessage) -> PrintResult {
        options::list(options)?.iter().try_for_each(|it| self.line(&format!("option {it};")))
    }

    /// Prints the messages and the extensions with groups that come before position `end`. `usize::MAX` prints all.
    fn catch_up(&mut self, scope: &mut Scope<'_>, end: usize) -> PrintResult {
        while let Some(extension) = scope.extensions.front().cloned() {
            let position = scope.position(extension.name());
            if position.is_some_and(|it| it > end) {
                break;
            }
            scope.extensions.pop_front();
            self.messages_before(scope, position.unwrap_or(0))?;
            let field = extension.field_descriptor_proto();
            self.block(&format!("extend {}", field.extendee()), |out| {
                out.field(field, &extension.options(), scope)
            })?;
        }
        self.messages_before(scope, end)
    }

    fn messages_before(&mut self, scope: &mut Scope<'_>, end: usize) -> PrintResult {
        while scope.messages.front().is_some_and(|it| it.0 < end) {
            if let Some((_, child)) = scope.messages.pop_front() {
                self.block(&format!("message {}", child.0.name()), |out| out.message(&child))?;
            }
        }
        Ok(())
    }

    /// Prints the body of a message. `vet` has limited the depth of this recursion.
    fn message(&mut self, (message, encoded): &Child<'_>) -> PrintResult {
        self.statements(&message.options())?;
        let mut fields: Vec<_> = declared(message).collect();
        let children = message.child_messages().zip(wire::children(encoded, 3));
        let mut scope = Scope::new(children, &fields, message.child_extensions());

        // Maps and groups define messages, whose positions have to stay.
        let numbers = fields.iter().filter(|it| scope.position(it.name()).is_some());
        let is_movable = numbers.clone().all(|it| real_oneof(it).is_none())
            && numbers.map(FieldDescriptor::number).is_sorted();
        if self.order == Order::ByNumber && is_movable {
            fields.sort_by_key(FieldDescriptor::number);
        }

        let mut printed = HashSet::new();
        for field in &fields {
            let oneof = real_oneof(field);
            let mut members = match &oneof {
                Some(oneof) if !printed.insert(oneof.name().to_owned()) => continue,
                Some(oneof) => oneof.fields().collect(),
                None => vec![field.clone()],
            };
            if self.order == Order::ByNumber && is_movable {
                members.sort_by_key(FieldDescriptor::number);
            }
            if let Some(position) = members.iter().find_map(|it| scope.position(it.name())) {
                self.catch_up(&mut scope, position)?;
            }

            let body = |out: &mut Printer| {
                members.iter().try_for_each(|it| {
                    out.field(it.field_descriptor_proto(), &it.options(), &scope)
                })
            };

            match oneof {
                Some(oneof) => self.block(&format!("oneof {}", oneof.name()), |out| {
                    out.statements(&oneof.options())?;
                    body(out)
                })?,
                None => body(self)?,
            }
        }

        self.ranges(message, encoded)?;
        self.catch_up(&mut scope, usize::MAX)?;
        message.child_enums().try_for_each(|it| self.enumeration(&it))
    }

    /// Prints the `extensions` and `reserved` statements of a message.
    fn ranges(&mut self, message: &MessageDescriptor, encoded: &[u8]) -> PrintResult {
        let proto = message.descriptor_proto();
        let numbers = |start, end: i32| range(start, end.saturating_sub(1), FIELD_NUMBER_MAX);
        for (extension_range, encoded) in
            proto.extension_range.iter().zip(wire::children(encoded, 5))
        {
            let options = wire::children(encoded, 3).next().and_then(|bytes| {
                let name = "google.protobuf.ExtensionRangeOptions";
                let kind = message.parent_pool().get_message_by_name(name);
                let kind = kind
                    .or_else(|| prost_reflect::DescriptorPool::global().get_message_by_name(name));
                DynamicMessage::decode(kind?, bytes).ok()
            });

            let options = options.as_ref().map(options::list).transpose()?.unwrap_or_default();
            // The parser takes options only after a range with both ends.
            let numbers = match numbers(extension_range.start(), extension_range.end()) {
                one if !options.is_empty() && !one.contains(' ') => format!("{one} to {one}"),
                other => other,
            };
            self.line(&format!("extensions {numbers}{};", brackets(&options)))?;
        }

        self.reserved(
            proto.reserved_range.iter().map(|it| numbers(it.start(), it.end())),
            &proto.reserved_name,
        )
    }

    fn reserved(&mut self, ranges: impl Iterator<Item = String>, names: &[String]) -> PrintResult {
        ranges
            .chain(names.iter().map(|it| quote(it)))
            .try_for_each(|it| self.line(&format!("reserved {it};")))
    }

    /// Prints the declaration of a field, a map or a group, with its default and its options.
    fn field(
        &mut self,
        field: &FieldDescriptorProto,
        options: &DynamicMessage,
        scope: &Scope<'_>,
    ) -> PrintResult {
        let name = field.name();
        let number = field.number();
        let mut all = Vec::from_iter(vet::default(field).map(|value| match field.r#type() {
            Type::String => format!("default = {}", quote(&value)),
            Type::Bytes => format!("default = \"{value}\""),
            _ => format!("default = {value}"),
        }));
        if field.json_name() != camel_case(name) {
            all.push(format!("json_name = {}", quote(field.json_name())));
        }

        all.extend(options::list(options)?);
        let options = brackets(&all);
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() => "optional ",
            Label::Optional if self.proto3 || field.oneof_index.is_some() => "",
            Label::Optional => "optional ",
        };

        match scope.inline.get(name) {
            Some((_, child)) if field.r#type() == Type::Group => {
                let head = format!("{label}group {} = {number}{options}", child.0.name());
                self.block(&head, |out| out.message(child))
            }
            Some((_, (entry, _))) => {
                let types: Vec<_> = entry.descriptor_proto().field.iter().map(type_name).collect();
                self.line(&format!("map<{}> {name} = {number}{options};", types.join(", ")))
            }
            None if field.r#type() == Type::Group => {
                Err(Invalid(format!("the message of the group {name} is not declared beside it")))
            }
            None => self.line(&format!("{label}{} {name} = {number}{options};", type_name(field))),
        }
    }

    /// Prints an enum with its options, values and reserved numbers and names.
    fn enumeration(&mut self, enumeration: &EnumDescriptor) -> PrintResult {
        let proto = enumeration.enum_descriptor_proto();
        self.block(&format!("enum {}", proto.name()), |out| {
            out.statements(&enumeration.options())?;
            for value in
                proto.value.iter().filter_map(|it| enumeration.get_value_by_name(it.name()))
            {
                let options = brackets(&options::list(&value.options())?);
                out.line(&format!("{} = {}{options};", value.name(), value.number()))?;
            }
            let ranges =
                proto.reserved_range.iter().map(|it| range(it.start(), it.end(), i32::MAX));
            out.reserved(ranges, &proto.reserved_name)
        })
    }

    /// Prints a service with its options and methods.
    fn service(&mut self, service: &ServiceDescriptor) -> PrintResult {
        let side =
            |streams, name: &str| format!("({}{name})", if streams { "stream " } else { "" });
        self.block(&format!("service {}", service.name()), |out| {
            out.statements(&service.options())?;
            service.methods().try_for_each(|method| {
                let proto = method.method_descriptor_proto();
                let input = side(proto.client_streaming(), proto.input_type());
                let output = side(proto.server_streaming(), proto.output_type());
                let head = format!("rpc {}{input} returns {output}", method.name());
                if options::list(&method.options())?.is_empty() {
                    return out.line(&format!("{head};"));
                }
                out.block(&head, |out| out.statements(&method.options()))
            })
        })
    }
}
