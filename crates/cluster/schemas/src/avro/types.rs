//! A parsed Avro schema: a list of types that refer to each other by position, so recursion needs no pointers.

use std::collections::HashMap;

use serde_json::{Map, Value};

use crate::values::short;

/// A position in [`Types`]. Only the parser makes one, so it is always valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Id(pub(super) usize);

#[derive(Debug, Default)]
pub(super) struct Types(Vec<Type>);

#[derive(Debug)]
pub(super) struct Type {
    pub(super) kind: Kind,
    /// Records, enums and fixed types have one.
    pub(super) named: Option<Box<TypeName>>,
    pub(super) properties: Map<String, Value>,
    pub(super) logical: Option<Logical>,
}

#[derive(Debug)]
pub(super) enum Kind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(Id),
    Map(Id),
    Union(Vec<Id>),
    Record(Box<Record>),
    Enum(Box<Enum>),
    Fixed(usize),
    /// A full name that was used before its definition ended. No type refers to one after parsing.
    Forward(String),
}

#[derive(Debug)]
pub(super) struct TypeName {
    pub(super) name: Name,
    pub(super) doc: Option<String>,
    pub(super) aliases: Vec<Name>,
}

/// A full name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Name(pub(super) String);

#[derive(Debug)]
pub(super) struct Record {
    pub(super) is_error: bool,
    /// The types from this position up to the record's own are defined inside it.
    pub(super) first_inner: Id,
    pub(super) fields: Vec<Field>,
    pub(super) positions: HashMap<String, usize>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) id: Id,
    pub(super) doc: Option<String>,
    pub(super) default: Option<Value>,
    /// `None` is ascending.
    pub(super) order: Option<&'static str>,
    pub(super) aliases: Vec<String>,
    pub(super) properties: Map<String, Value>,
}

#[derive(Debug)]
pub(super) struct Enum {
    pub(super) symbols: Vec<String>,
    pub(super) positions: HashMap<String, usize>,
    pub(super) default: Option<String>,
}

impl Types {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn push(&mut self, new: Type) -> Id {
        self.0.push(new);
        Id(self.0.len() - 1)
    }

    pub(super) fn get(&self, id: Id) -> &Type {
        &self.0[id.0]
    }

    pub(super) fn kind(&self, id: Id) -> &Kind {
        &self.get(id).kind
    }

    /// In the types from position `first` on, replaces each reference to a key of `targets` with its value.
    pub(super) fn redirect(&mut self, first: usize, targets: &HashMap<Id, Id>) {
        let redirect = |id: &mut Id| *id = targets.get(id).copied().unwrap_or(*id);
        for it in self.0.iter_mut().skip(first) {
            match &mut it.kind {
                Kind::Array(id) | Kind::Map(id) => redirect(id),
                Kind::Union(branches) => branches.iter_mut().for_each(redirect),
                Kind::Record(it) => it.fields.iter_mut().for_each(|it| redirect(&mut it.id)),
                _ => {}
            }
        }
    }
}

impl Type {
    pub(super) fn plain(kind: Kind) -> Type {
        Type { kind, named: None, properties: Map::new(), logical: None }
    }

    /// What tells the branches of a union apart.
    pub(super) fn full_name(&self) -> &str {
        self.named.as_ref().map_or(self.kind.word(), |it| &it.name.0)
    }

    pub(super) fn short_name(&self) -> &str {
        self.named.as_ref().map_or(self.kind.word(), |it| it.name.short())
    }

    /// For a message, such as `int` or `record shop.Order`.
    pub(super) fn described(&self) -> String {
        match &self.named {
            Some(it) => format!("{} {}", self.kind.word(), short(&it.name.0)),
            None => self.kind.word().to_owned(),
        }
    }
}

impl Kind {
    pub(super) fn primitive(word: &str) -> Option<Kind> {
        use Kind::{Boolean, Bytes, Double, Float, Int, Long, Null, String};
        let all = [Null, Boolean, Int, Long, Float, Double, Bytes, String];
        all.into_iter().find(|it| it.word() == word)
    }

    /// The name of this kind of type in an Avro schema.
    pub(super) fn word(&self) -> &'static str {
        match self {
            Kind::Null => "null",
            Kind::Boolean => "boolean",
            Kind::Int => "int",
            Kind::Long => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::Bytes => "bytes",
            Kind::String => "string",
            Kind::Array(_) => "array",
            Kind::Map(_) => "map",
            Kind::Union(_) => "union",
            Kind::Record(_) | Kind::Forward(_) => "record",
            Kind::Enum(_) => "enum",
            Kind::Fixed(_) => "fixed",
        }
    }

    pub(super) fn has_parts(&self) -> bool {
        matches!(self, Kind::Array(_) | Kind::Map(_) | Kind::Union(_) | Kind::Record(_))
    }
}

impl Name {
    pub(super) fn short(&self) -> &str {
        self.0.rsplit_once('.').map_or(&self.0, |it| it.1)
    }

    /// Empty if the name has no namespace.
    pub(super) fn space(&self) -> &str {
        self.0.rsplit_once('.').map_or("", |it| it.0)
    }
}

impl Record {
    pub(super) fn field(&self, name: &str) -> Option<&Field> {
        self.fields.get(*self.positions.get(name)?)
    }
}

/// The numbers are the unit in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logical {
    Decimal(Decimal),
    /// On 16 fixed bytes. On a string it needs no conversion.
    Uuid,
    Date,
    Time(i64),
    Timestamp(i64),
    LocalTimestamp(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    pub(super) precision: usize,
    pub(super) scale: usize,
}
