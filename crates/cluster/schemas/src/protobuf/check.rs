//! Checks a file's descriptor before `prost-reflect` links it.
//!
//! The library panics on some malformed descriptors, and several of its steps take the product of
//! two counts. This pass rejects the first kind, and adds up the second. It also makes sure that
//! every name can be printed as it is.

use std::collections::{HashMap, HashSet};

use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use super::literal::{camel_case, escape, excerpt, format_float, unescape};
use super::scan::{EDITIONS_UNSUPPORTED, is_word_char};
use crate::limits::proto::{
    DECLARATIONS_MAX, MESSAGE_DEPTH_MAX, NAME_BYTES_MAX, OPTION_PARTS_MAX, WORK_MAX,
};
use crate::outcomes::InvalidSchema;

/// The counts of all files so far.
#[derive(Default)]
pub(super) struct DescriptorChecker {
    declarations: usize,
    link_steps: usize,
    extension_count: usize,
    enum_default_count: usize,
    option_bytes: usize,
    ranges_max: usize,
    enum_values_max: usize,
    oneof_fields_max: usize,
}

/// Checks the options of a declaration, whose types share no trait.
macro_rules! check_options {
    ($checker:expr, $scope:expr, $owner:expr) => {
        if let Some(options) = &$owner.options {
            $checker.check_options($scope, &options.uninterpreted_option)?;
        }
    };
}

fn reject<T>(full_name: &str, problem: &str) -> Result<T, InvalidSchema> {
    Err(InvalidSchema(format!("{}: {problem}", excerpt(full_name))))
}

impl DescriptorChecker {
    /// Checks a Protobuf file's descriptor for what would make `prost-reflect` panic or take too
    /// long, and adds to the estimated work of linking. Also rewrites defaults to the one spelling
    /// that all clients read.
    ///
    /// `encoded_bytes` is the size of a submitted descriptor. Its custom options are not visible in
    /// `file`.
    pub(super) fn check_file(
        &mut self,
        file: &mut FileDescriptorProto,
        encoded_bytes: usize,
    ) -> Result<(), InvalidSchema> {
        match file.syntax.as_deref() {
            None | Some("proto2" | "proto3") => {}
            Some("editions") => return Err(InvalidSchema(EDITIONS_UNSUPPORTED.to_owned())),
            Some(other) => {
                return Err(InvalidSchema(format!(
                    "'{}' is no known syntax",
                    excerpt(other)
                )));
            }
        }

        self.option_bytes += encoded_bytes.saturating_sub(prost::Message::encoded_len(file));
        let mut package = String::new();
        for part in file
            .package()
            .split('.')
            .filter(|_| !file.package().is_empty())
        {
            package = self.check_declaration(&package, part)?;
        }

        check_options!(self, &package, file);
        file.message_type
            .iter_mut()
            .try_for_each(|message| self.check_message(&package, message, 1))?;
        file.enum_type
            .iter()
            .try_for_each(|enumeration| self.check_enum(&package, enumeration))?;
        self.extension_count += file.extension.len();
        file.extension
            .iter_mut()
            .try_for_each(|extension| self.check_field(&package, extension))?;

        for service in &file.service {
            let scope = self.check_declaration(&package, service.name())?;
            check_options!(self, &scope, service);
            for method in &service.method {
                let name = self.check_declaration(&scope, method.name())?;
                check_options!(self, &name, method);
            }
        }
        // Check the total against the limit.
        self.spend(0)
    }

    /// Adds `steps` to the estimated work that `prost-reflect` will need to link the schema. Fails
    /// if the total exceeds [`WORK_MAX`], so that a hostile schema cannot take too much CPU time.
    pub(super) fn spend(&mut self, steps: usize) -> Result<(), InvalidSchema> {
        self.link_steps = self.link_steps.saturating_add(steps);
        // The library also has nested loops. Each pair is the number of items, and the longest list
        // that it searches for each item.
        let products = [
            (self.extension_count, self.ranges_max),
            (self.enum_default_count, self.enum_values_max),
            (
                self.option_bytes,
                self.extension_count + self.oneof_fields_max,
            ),
        ];
        let total = products.iter().fold(self.link_steps, |sum, (count, cost)| {
            sum.saturating_add(count.saturating_mul(*cost))
        });

        if total > WORK_MAX {
            return Err(InvalidSchema(
                "it takes too long to check: use fewer ranges, enum values, options or imports"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    /// Checks the syntax and length of a `name` declared in `scope`, and counts it towards the
    /// limits on declarations and on the work of linking. Returns the full name.
    fn check_declaration(&mut self, scope: &str, name: &str) -> Result<String, InvalidSchema> {
        let full_name = if scope.is_empty() {
            name.to_owned()
        } else {
            format!("{scope}.{name}")
        };
        if !is_name(name) {
            return reject(
                &full_name,
                "a name has letters, digits and underscores, and starts with no digit",
            );
        }

        if full_name.len() > NAME_BYTES_MAX {
            return reject(
                &full_name,
                &format!("a name has more than {NAME_BYTES_MAX} bytes"),
            );
        }

        self.declarations += 1;
        if self.declarations > DECLARATIONS_MAX {
            return Err(InvalidSchema(format!(
                "it has more than {DECLARATIONS_MAX} declarations with its imports"
            )));
        }

        self.link_steps += lookup_steps(&full_name);
        Ok(full_name)
    }

    /// Checks the length of each option's name, and adds the options' size and lookups to the
    /// estimated work of linking.
    fn check_options(
        &mut self,
        scope: &str,
        options: &[UninterpretedOption],
    ) -> Result<(), InvalidSchema> {
        for option in options {
            if option.name.len() > OPTION_PARTS_MAX {
                return reject(
                    scope,
                    &format!("an option's name has more than {OPTION_PARTS_MAX} parts"),
                );
            }
            // An estimate: each part of the name counts once, and so do every four bytes of a value
            // in braces.
            self.option_bytes += option.name.len() + option.aggregate_value().len() / 4;
            self.link_steps += option.name.len() * lookup_steps(scope);
        }
        Ok(())
    }

    /// Checks a Protobuf message and all that is nested in it, and adds them to the estimated work
    /// of linking with `prost-reflect`. `depth` is 1 at the top of a file.
    fn check_message(
        &mut self,
        scope: &str,
        message: &mut DescriptorProto,
        depth: usize,
    ) -> Result<(), InvalidSchema> {
        let name = self.check_declaration(scope, message.name())?;
        if depth > MESSAGE_DEPTH_MAX {
            return reject(
                &name,
                &format!("messages nest more than {MESSAGE_DEPTH_MAX} deep"),
            );
        }

        // The library would read options with this definition, and panic where it differs from its
        // own.
        if scope == "google.protobuf" && name.ends_with("Options") {
            return reject(
                &name,
                "it is built in: import google/protobuf/descriptor.proto instead",
            );
        }

        check_options!(self, &name, message);
        if is_map_entry(message) && !has_entry_fields(message) {
            return reject(
                &name,
                "a map entry has only a scalar key as field 1 and a value as field 2",
            );
        }

        let reserved = message
            .reserved_range
            .iter()
            .map(|range| (range.start(), range.end()));
        let ranges = reserved.chain(
            message
                .extension_range
                .iter()
                .map(|range| (range.start(), range.end())),
        );
        let ranges = ranges.map(|(start, end)| (i64::from(start), i64::from(end) - 1));
        self.check_ranges(&name, ranges.collect(), message.field.len())?;
        check_reserved(
            &name,
            &message.reserved_name,
            message.field.iter().map(|field| field.name()),
        )?;
        check_json_names(&name, &message.field)?;
        for range in &message.extension_range {
            check_options!(self, &name, range);
        }

        for oneof in &message.oneof_decl {
            let oneof_name = self.check_declaration(&name, oneof.name())?;
            check_options!(self, &oneof_name, oneof);
        }

        let members = message
            .field
            .iter()
            .filter(|field| field.oneof_index.is_some() && !field.proto3_optional());
        self.oneof_fields_max = self.oneof_fields_max.max(members.count());
        self.extension_count += message.extension.len();
        message
            .field
            .iter_mut()
            .chain(&mut message.extension)
            .try_for_each(|field| self.check_field(&name, field))?;
        message
            .enum_type
            .iter()
            .try_for_each(|enumeration| self.check_enum(&name, enumeration))?;
        message
            .nested_type
            .iter_mut()
            .try_for_each(|nested| self.check_message(&name, nested, depth + 1))
    }

    /// Checks a field's name and type, and rewrites its default to the spelling that all clients
    /// read.
    fn check_field(
        &mut self,
        scope: &str,
        field: &mut FieldDescriptorProto,
    ) -> Result<(), InvalidSchema> {
        let name = self.check_declaration(scope, field.name())?;
        check_options!(self, &name, field);
        // One more byte for the leading dot of a full name.
        if field.type_name().len().max(field.extendee().len()) > NAME_BYTES_MAX + 1 {
            return reject(
                &name,
                &format!("a name has more than {NAME_BYTES_MAX} bytes"),
            );
        }

        // `prost-reflect` would treat an unknown type as `double`.
        if field.type_name().is_empty()
            && field
                .r#type
                .is_none_or(|type_number| Type::try_from(type_number).is_err())
        {
            return reject(&name, "the field has no type");
        }

        if field.default_value.is_some() {
            // A field with a default and a named type is an enum. The library searches the enum's
            // values for the default, which adds to the work of linking.
            self.enum_default_count += usize::from(field.type_name.is_some());
            match canonical_default(field) {
                Some(value) => field.default_value = Some(value),
                None => return reject(&name, "the default does not fit the field's type"),
            }
        }
        Ok(())
    }

    /// Checks a Protobuf enum's values and reservations, and adds them to the estimated work of
    /// linking with `prost-reflect`.
    fn check_enum(
        &mut self,
        scope: &str,
        enumeration: &EnumDescriptorProto,
    ) -> Result<(), InvalidSchema> {
        let name = self.check_declaration(scope, enumeration.name())?;
        check_options!(self, &name, enumeration);
        let values = &enumeration.value;
        let ranges = enumeration
            .reserved_range
            .iter()
            .map(|range| (range.start().into(), range.end().into()));
        self.check_ranges(&name, ranges.collect(), values.len())?;
        check_reserved(
            &name,
            &enumeration.reserved_name,
            values.iter().map(|value| value.name()),
        )?;
        self.enum_values_max = self.enum_values_max.max(values.len());
        for value in values {
            let value_name = self.check_declaration(scope, value.name())?;
            check_options!(self, &value_name, value);
        }
        // The library inserts each value into a sorted array, which is quadratic. Moving values is
        // cheap, so 32 moves count as one step.
        self.spend(values.len() * (values.len() / 32))
    }

    /// Checks that the inclusive number `ranges` of the message or enum `full_name` are not empty
    /// and do not overlap. Also counts their cost: `prost-reflect` compares each of its fields or
    /// values with each range, and keeps an error for each hit.
    fn check_ranges(
        &mut self,
        full_name: &str,
        mut ranges: Vec<(i64, i64)>,
        member_count: usize,
    ) -> Result<(), InvalidSchema> {
        ranges.sort_unstable();
        let mut previous_end = i64::MIN;
        for &(start, end) in &ranges {
            if start <= previous_end || end < start {
                return reject(
                    full_name,
                    &format!("the range {start} to {end} is empty or overlaps another"),
                );
            }
            previous_end = end;
        }

        self.ranges_max = self.ranges_max.max(ranges.len());
        self.spend(ranges.len().saturating_mul(member_count))
    }
}

/// The estimated work of looking up a name in `scope`. The library builds and hashes one candidate
/// for each enclosing scope.
fn lookup_steps(scope: &str) -> usize {
    scope.split('.').count() * (16 + scope.len() / 4)
}

fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit()) && name.chars().all(is_word_char)
}

/// Fails if the message or enum `full_name` uses one of its `reserved` names.
fn check_reserved<'a>(
    full_name: &str,
    reserved: &[String],
    mut used: impl Iterator<Item = &'a str>,
) -> Result<(), InvalidSchema> {
    let reserved: HashSet<&str> = reserved.iter().map(String::as_str).collect();
    match used.find(|name| reserved.contains(name)) {
        Some(name) => reject(
            full_name,
            &format!("the name '{}' is reserved", excerpt(name)),
        ),
        None => Ok(()),
    }
}

/// Fails if two fields have the same JSON name. The library refuses that too, but its message names
/// neither field.
fn check_json_names(full_name: &str, fields: &[FieldDescriptorProto]) -> Result<(), InvalidSchema> {
    let mut field_by_json_name = HashMap::new();
    for field in fields {
        let json_name = field
            .json_name
            .clone()
            .unwrap_or_else(|| camel_case(field.name()));
        if let Some(other) = field_by_json_name
            .insert(json_name, field.name())
            .filter(|other| *other != field.name())
        {
            let both = format!("{} and {}", excerpt(other), excerpt(field.name()));
            return reject(
                full_name,
                &format!("the fields {both} have the same name in JSON: give one a json_name"),
            );
        }
    }
    Ok(())
}

/// Whether a message has the option `map_entry`. Confluent's Java client writes a map in that form.
fn is_map_entry(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|options| {
        options.map_entry()
            || options.uninterpreted_option.iter().any(|option| {
                option.identifier_value() == "true"
                    && matches!(&*option.name, [part] if part.name_part == "map_entry" && !part.is_extension)
            })
    })
}

fn has_entry_fields(message: &DescriptorProto) -> bool {
    let [key, value] = &*message.field else {
        return false;
    };
    (key.number(), value.number()) == (1, 2)
        && message
            .field
            .iter()
            .all(|field| field.label() == Label::Optional)
        && key.type_name.is_none()
        && !matches!(key.r#type(), Type::Float | Type::Double | Type::Bytes)
}

/// The field's default in the one spelling that all clients read. `None` if it has none, or a
/// malformed one.
pub(super) fn canonical_default(field: &FieldDescriptorProto) -> Option<String> {
    let value = field.default_value.as_deref()?;
    match field.r#type() {
        _ if !field.type_name().is_empty() => Some(value.to_owned()),
        Type::Bytes => unescape(value).map(|bytes| escape(&bytes)),
        Type::Float => value.parse::<f32>().ok().map(format_float),
        Type::Double => value.parse::<f64>().ok().map(format_float),
        Type::String | Type::Bool => Some(value.to_owned()),
        _ => value.parse::<i128>().ok().map(|number| number.to_string()),
    }
}
