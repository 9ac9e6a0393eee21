//! Prints a descriptor as `.proto` text.
//!
//! In the declared order, the output is the schema's identity, so **not one byte of it may
//! change**. It keeps the order of messages, because records name them by position. Maps and groups
//! define messages too, so fields and messages must interleave.

use std::collections::{HashMap, HashSet, VecDeque};

use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, MessageDescriptor,
    ServiceDescriptor, Syntax,
};

use super::check;
use super::field_info::{declared_fields, real_oneof};
use super::link::LinkedFile;
use super::literal::{camel_case, quote};
use super::options;
use super::wire;
use crate::outcomes::InvalidSchema;
use crate::size::check_printed_length;

const FIELD_NUMBER_MAX: i32 = (1 << 29) - 1;

type PrintResult = Result<(), InvalidSchema>;

/// The order of a message's fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldOrder {
    Declared,
    ByNumber,
}

/// Prints a whole file as `.proto` text.
pub(super) fn print_file(
    LinkedFile { file, header }: &LinkedFile,
    order: FieldOrder,
) -> Result<String, InvalidSchema> {
    let mut out = Printer {
        text: String::new(),
        depth: 0,
        proto3: file.syntax() == Syntax::Proto3,
        order,
    };
    out.line(if out.proto3 {
        "syntax = \"proto3\";"
    } else {
        "syntax = \"proto2\";"
    })?;
    if !file.package_name().is_empty() {
        out.line(&format!("package {};", file.package_name()))?;
    }

    let weak = header.weak_dependency.iter().map(|index| (*index, "weak "));
    let import_modifiers: HashMap<_, _> = weak
        .chain(
            header
                .public_dependency
                .iter()
                .map(|index| (*index, "public ")),
        )
        .collect();
    for (index, name) in (0..).zip(&header.dependency) {
        out.line(&format!(
            "import {}{};",
            import_modifiers.get(&index).unwrap_or(&""),
            quote(name)
        ))?;
    }

    out.print_options(&file.options())?;
    let encoded = file.encode_to_vec();
    // Field 4 of `FileDescriptorProto` holds its messages.
    let mut scope = PendingDeclarations::new(
        file.messages().zip(wire::embedded_messages(&encoded, 4)),
        &[],
        file.extensions(),
    );
    out.print_declarations_before(&mut scope, usize::MAX)?;
    file.enums()
        .try_for_each(|enumeration| out.print_enum(&enumeration))?;
    file.services()
        .try_for_each(|service| out.print_service(&service))?;
    Ok(out.text)
}

/// A message with its encoded descriptor, which alone has the options of extension ranges.
type EncodedMessage<'a> = (MessageDescriptor, &'a [u8]);

/// What a file or a message still has to print.
struct PendingDeclarations<'a> {
    /// By position. Those that a field defines are not here.
    messages: VecDeque<(usize, EncodedMessage<'a>)>,
    /// The messages that maps and groups define, by the name of their field.
    inline_messages: HashMap<String, (usize, EncodedMessage<'a>)>,
    extensions: VecDeque<ExtensionDescriptor>,
}

impl<'a> PendingDeclarations<'a> {
    /// Collects the nested messages and the extensions that are still to print for a Protobuf file
    /// or message.
    ///
    /// `children` are its messages. Those that a map or a group field defines are kept apart,
    /// because they are printed as that field. Each message keeps its position, because Confluent's
    /// wire format names a message by position.
    fn new(
        children: impl Iterator<Item = EncodedMessage<'a>>,
        fields: &[FieldDescriptor],
        extensions: impl Iterator<Item = ExtensionDescriptor>,
    ) -> PendingDeclarations<'a> {
        let extensions: VecDeque<_> = extensions.collect();
        let mut children: HashMap<_, _> = children
            .enumerate()
            .map(|(position, child)| (format!(".{}", child.0.full_name()), (position, child)))
            .collect();
        let mut inline = HashMap::new();
        let mut next_position = 0;
        let fields = fields.iter().map(FieldDescriptor::field_descriptor_proto);

        for field in fields.chain(
            extensions
                .iter()
                .map(ExtensionDescriptor::field_descriptor_proto),
        ) {
            let Some((position, (child, _))) = children.get(field.type_name()) else {
                continue;
            };
            // An entry that is out of order stays a message with the option `map_entry`.
            if field.r#type() == Type::Group
                || (*position >= next_position && is_plain_map(field, child))
            {
                next_position = position + 1;
                inline.extend(
                    children
                        .remove(field.type_name())
                        .map(|child| (field.name().to_owned(), child)),
                );
            }
        }

        let mut messages: Vec<_> = children.into_values().collect();
        messages.sort_by_key(|&(position, _)| position);
        PendingDeclarations {
            messages: messages.into(),
            inline_messages: inline,
            extensions,
        }
    }

    fn inline_position(&self, field: &str) -> Option<usize> {
        self.inline_messages
            .get(field)
            .map(|&(position, _)| position)
    }
}

/// Whether `entry` is exactly the message that `map<K, V>` would define for `field`, so that it can
/// be printed in that form.
fn is_plain_map(field: &FieldDescriptorProto, entry: &MessageDescriptor) -> bool {
    entry.is_map_entry()
        && field.label() == Label::Repeated
        && field.extendee.is_none()
        && entry.name() == camel_case(&format!("_{}Entry", field.name()))
        && entry
            .fields()
            .zip(["key", "value"])
            .all(|(field, name)| field.name() == name)
        && entry.descriptor_proto().nested_type.is_empty()
        && entry.descriptor_proto().enum_type.is_empty()
}

fn type_name(field: &FieldDescriptorProto) -> String {
    match field.type_name() {
        "" => field
            .r#type()
            .as_str_name()
            .trim_start_matches("TYPE_")
            .to_ascii_lowercase(),
        name => name.to_owned(),
    }
}

fn bracket_options(options: &[String]) -> String {
    if options.is_empty() {
        String::new()
    } else {
        format!(" [{}]", options.join(", "))
    }
}

/// Prints a range of numbers. `end` is inclusive, and appears as `max` from that value on.
fn format_range(start: i32, end: i32, max: i32) -> String {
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
    order: FieldOrder,
}

impl Printer {
    fn line(&mut self, line: &str) -> PrintResult {
        self.text
            .extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
        check_printed_length(self.text.len())
    }

    /// Prints `head { ... }` around what `body` prints. A top-level block follows an empty line.
    fn print_block(
        &mut self,
        head: &str,
        body: impl FnOnce(&mut Printer) -> PrintResult,
    ) -> PrintResult {
        if self.depth == 0 {
            self.text.push('\n');
        }
        self.line(&format!("{head} {{"))?;
        self.depth += 1;
        body(self)?;
        self.depth -= 1;
        self.line("}")
    }

    fn print_options(&mut self, options: &DynamicMessage) -> PrintResult {
        options::format_options(options)?
            .iter()
            .try_for_each(|option| self.line(&format!("option {option};")))
    }

    /// Prints the `message` and `extend` blocks of `scope` that belong before its message at
    /// position `end`. `usize::MAX` prints all that are left.
    ///
    /// Confluent's wire format names a message by position, so the order must not change. An
    /// extension that is a group defines a message, and so has a position too.
    fn print_declarations_before(
        &mut self,
        scope: &mut PendingDeclarations<'_>,
        end: usize,
    ) -> PrintResult {
        while let Some(extension) = scope.extensions.front().cloned() {
            let position = scope.inline_position(extension.name());
            if position.is_some_and(|position| position > end) {
                break;
            }
            scope.extensions.pop_front();
            // An extension that is no group has no position, so no message has to come before it.
            self.print_messages_before(scope, position.unwrap_or(0))?;
            let field = extension.field_descriptor_proto();
            self.print_block(&format!("extend {}", field.extendee()), |out| {
                out.print_field(field, &extension.options(), scope)
            })?;
        }
        self.print_messages_before(scope, end)
    }

    /// Prints the `message` blocks of `scope` whose position among their siblings is below `end`,
    /// and removes them from `scope`.
    fn print_messages_before(
        &mut self,
        scope: &mut PendingDeclarations<'_>,
        end: usize,
    ) -> PrintResult {
        while scope
            .messages
            .front()
            .is_some_and(|&(position, _)| position < end)
        {
            if let Some((_, child)) = scope.messages.pop_front() {
                self.print_block(&format!("message {}", child.0.name()), |out| {
                    out.print_message_body(&child)
                })?;
            }
        }
        Ok(())
    }

    /// Prints the body of a message as `.proto` text. Nested messages are interleaved with the
    /// fields, so that they keep their positions. The descriptor's depth was checked, which bounds
    /// this recursion.
    fn print_message_body(&mut self, (message, encoded): &EncodedMessage<'_>) -> PrintResult {
        self.print_options(&message.options())?;
        let mut fields: Vec<_> = declared_fields(message).collect();
        // Field 3 of `DescriptorProto` holds its nested messages.
        let children = message
            .child_messages()
            .zip(wire::embedded_messages(encoded, 3));
        let mut scope = PendingDeclarations::new(children, &fields, message.child_extensions());

        // Maps and groups define messages, whose positions have to stay.
        let inline_fields = fields
            .iter()
            .filter(|field| scope.inline_position(field.name()).is_some());
        let can_sort_fields = inline_fields
            .clone()
            .all(|field| real_oneof(field).is_none())
            && inline_fields.map(FieldDescriptor::number).is_sorted();
        if self.order == FieldOrder::ByNumber && can_sort_fields {
            fields.sort_by_key(FieldDescriptor::number);
        }

        let mut printed_oneofs = HashSet::new();
        for field in &fields {
            let oneof = real_oneof(field);
            let mut members = match &oneof {
                Some(oneof) if !printed_oneofs.insert(oneof.name().to_owned()) => continue,
                Some(oneof) => oneof.fields().collect(),
                None => vec![field.clone()],
            };
            if self.order == FieldOrder::ByNumber && can_sort_fields {
                members.sort_by_key(FieldDescriptor::number);
            }
            if let Some(position) = members
                .iter()
                .find_map(|member| scope.inline_position(member.name()))
            {
                self.print_declarations_before(&mut scope, position)?;
            }

            let body = |out: &mut Printer| {
                members.iter().try_for_each(|member| {
                    out.print_field(member.field_descriptor_proto(), &member.options(), &scope)
                })
            };

            match oneof {
                Some(oneof) => self.print_block(&format!("oneof {}", oneof.name()), |out| {
                    out.print_options(&oneof.options())?;
                    body(out)
                })?,
                None => body(self)?,
            }
        }

        self.print_ranges(message, encoded)?;
        self.print_declarations_before(&mut scope, usize::MAX)?;
        message
            .child_enums()
            .try_for_each(|enumeration| self.print_enum(&enumeration))
    }

    /// Prints the `extensions` and `reserved` statements of a Protobuf message. `encoded` is its
    /// encoded `DescriptorProto`.
    fn print_ranges(&mut self, message: &MessageDescriptor, encoded: &[u8]) -> PrintResult {
        let proto = message.descriptor_proto();
        // A descriptor's ranges exclude their end, and those in `.proto` text include it.
        let numbers =
            |start, end: i32| format_range(start, end.saturating_sub(1), FIELD_NUMBER_MAX);
        // Only the encoded descriptor has the custom options of a range: field 5 holds the
        // extension ranges, and their field 3 the options.
        for (extension_range, encoded) in proto
            .extension_range
            .iter()
            .zip(wire::embedded_messages(encoded, 5))
        {
            let options = wire::embedded_messages(encoded, 3)
                .next()
                .and_then(|bytes| {
                    let name = "google.protobuf.ExtensionRangeOptions";
                    let kind = message.parent_pool().get_message_by_name(name);
                    let kind = kind.or_else(|| {
                        prost_reflect::DescriptorPool::global().get_message_by_name(name)
                    });
                    DynamicMessage::decode(kind?, bytes).ok()
                });

            let options = options
                .as_ref()
                .map(options::format_options)
                .transpose()?
                .unwrap_or_default();
            // The parser takes options only after a range with both ends.
            let numbers = match numbers(extension_range.start(), extension_range.end()) {
                one if !options.is_empty() && !one.contains(' ') => format!("{one} to {one}"),
                other => other,
            };
            self.line(&format!(
                "extensions {numbers}{};",
                bracket_options(&options)
            ))?;
        }

        self.print_reserved(
            proto
                .reserved_range
                .iter()
                .map(|reserved| numbers(reserved.start(), reserved.end())),
            &proto.reserved_name,
        )
    }

    fn print_reserved(
        &mut self,
        ranges: impl Iterator<Item = String>,
        names: &[String],
    ) -> PrintResult {
        ranges
            .chain(names.iter().map(|name| quote(name)))
            .try_for_each(|item| self.line(&format!("reserved {item};")))
    }

    /// Prints the declaration of a field, a map or a group, with its default and its options.
    fn print_field(
        &mut self,
        field: &FieldDescriptorProto,
        options: &DynamicMessage,
        scope: &PendingDeclarations<'_>,
    ) -> PrintResult {
        let name = field.name();
        let number = field.number();
        let mut option_texts =
            Vec::from_iter(
                check::canonical_default(field).map(|value| match field.r#type() {
                    Type::String => format!("default = {}", quote(&value)),
                    Type::Bytes => format!("default = \"{value}\""),
                    _ => format!("default = {value}"),
                }),
            );
        if field.json_name() != camel_case(name) {
            option_texts.push(format!("json_name = {}", quote(field.json_name())));
        }

        option_texts.extend(options::format_options(options)?);
        let options = bracket_options(&option_texts);
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.proto3_optional() => "optional ",
            Label::Optional if self.proto3 || field.oneof_index.is_some() => "",
            Label::Optional => "optional ",
        };

        match scope.inline_messages.get(name) {
            Some((_, child)) if field.r#type() == Type::Group => {
                let head = format!("{label}group {} = {number}{options}", child.0.name());
                self.print_block(&head, |out| out.print_message_body(child))
            }
            Some((_, (entry, _))) => {
                let types: Vec<_> = entry
                    .descriptor_proto()
                    .field
                    .iter()
                    .map(type_name)
                    .collect();
                self.line(&format!(
                    "map<{}> {name} = {number}{options};",
                    types.join(", ")
                ))
            }
            None if field.r#type() == Type::Group => Err(InvalidSchema(format!(
                "the message of the group {name} is not declared beside it"
            ))),
            None => self.line(&format!(
                "{label}{} {name} = {number}{options};",
                type_name(field)
            )),
        }
    }

    /// Prints an enum with its options, values and reserved numbers and names.
    fn print_enum(&mut self, enumeration: &EnumDescriptor) -> PrintResult {
        let proto = enumeration.enum_descriptor_proto();
        self.print_block(&format!("enum {}", proto.name()), |out| {
            out.print_options(&enumeration.options())?;
            for value in proto
                .value
                .iter()
                .filter_map(|value| enumeration.get_value_by_name(value.name()))
            {
                let options = bracket_options(&options::format_options(&value.options())?);
                out.line(&format!("{} = {}{options};", value.name(), value.number()))?;
            }
            let ranges = proto
                .reserved_range
                .iter()
                .map(|reserved| format_range(reserved.start(), reserved.end(), i32::MAX));
            out.print_reserved(ranges, &proto.reserved_name)
        })
    }

    /// Prints a service with its options and methods.
    fn print_service(&mut self, service: &ServiceDescriptor) -> PrintResult {
        let format_type =
            |streams, name: &str| format!("({}{name})", if streams { "stream " } else { "" });
        self.print_block(&format!("service {}", service.name()), |out| {
            out.print_options(&service.options())?;
            service.methods().try_for_each(|method| {
                let proto = method.method_descriptor_proto();
                let input = format_type(proto.client_streaming(), proto.input_type());
                let output = format_type(proto.server_streaming(), proto.output_type());
                let head = format!("rpc {}{input} returns {output}", method.name());
                if options::format_options(&method.options())?.is_empty() {
                    return out.line(&format!("{head};"));
                }
                out.print_block(&head, |out| out.print_options(&method.options()))
            })
        })
    }
}
