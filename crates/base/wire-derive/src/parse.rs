//! Parses the derive's attributes into a [`Schema`].
//!
//! This file defines the syntax of the attributes and does all checks that need no type
//! information. Invariants of a parsed schema: fields are in declaration order, which is their
//! order on the wire; only an `Option` has a `nullable` range; the tags of a struct are distinct.

use proc_macro2::Span;
use syn::{Data, DeriveInput, Error, Expr, Field, Fields, Ident, LitInt, LitStr, Result, Type};

/// A range of versions, both ends inclusive. An open range ends at `i16::MAX`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) min: i16,
    pub(crate) max: i16,
}

impl Range {
    pub(crate) const ALL: Range = Range {
        min: 0,
        max: i16::MAX,
    };

    /// Parses a range of versions: `3`, `3-5` or `3+`.
    fn read(text: &LitStr) -> Result<Self> {
        let value = text.value();
        let number = |part: &str| {
            part.parse::<i16>()
                .map_err(|_| Error::new(text.span(), format!("`{value}` is not a version range")))
        };
        if let Some(min) = value.strip_suffix('+') {
            return Ok(Range {
                min: number(min)?,
                max: i16::MAX,
            });
        }

        match value.split_once('-') {
            Some((min, max)) => Ok(Range {
                min: number(min)?,
                max: number(max)?,
            }),
            None => Ok(Range {
                min: number(&value)?,
                max: number(&value)?,
            }),
        }
    }
}

/// The content of `#[message(...)]`.
pub(crate) struct TopLevel {
    pub(crate) api: Option<Ident>,
    pub(crate) versions: Range,
    /// The first flexible version, if there is one.
    pub(crate) flexible: Option<i16>,
}

/// One field with its attributes.
pub(crate) struct Member {
    pub(crate) name: Ident,
    pub(crate) ty: Type,
    pub(crate) versions: Range,
    pub(crate) nullable: Option<Range>,
    pub(crate) default: Option<Expr>,
    pub(crate) ignorable: bool,
    pub(crate) tag: Option<u32>,
    pub(crate) optional: bool,
}

/// A struct with its attributes.
pub(crate) struct Schema {
    pub(crate) name: Ident,
    pub(crate) top: Option<TopLevel>,
    pub(crate) members: Vec<Member>,
}

impl Schema {
    /// Reads the schema of a message from its struct and attributes. Fails if two fields have the
    /// same tag.
    pub(crate) fn read(input: &DeriveInput) -> Result<Self> {
        if !input.generics.params.is_empty() {
            return Err(Error::new_spanned(
                &input.generics,
                "a message cannot have generic parameters",
            ));
        }

        let Data::Struct(data) = &input.data else {
            return Err(Error::new_spanned(
                &input.ident,
                "only a struct can be a message",
            ));
        };

        let fields = match &data.fields {
            Fields::Named(fields) => fields.named.iter().collect(),
            Fields::Unit => Vec::new(),
            _ => {
                return Err(Error::new_spanned(
                    &input.ident,
                    "a message must have named fields",
                ));
            }
        };
        let mut top = None;
        for attribute in input.attrs.iter().filter(|a| a.path().is_ident("message")) {
            top = Some(read_top(attribute)?);
        }

        let members = fields
            .into_iter()
            .map(read_member)
            .collect::<Result<Vec<_>>>()?;
        for (at, member) in members.iter().enumerate() {
            let twin = members
                .iter()
                .take(at)
                .any(|m| m.tag.is_some() && m.tag == member.tag);
            if twin {
                return Err(Error::new_spanned(
                    &member.name,
                    "another field has the same tag",
                ));
            }
        }
        Ok(Schema {
            name: input.ident.clone(),
            top,
            members,
        })
    }
}

/// Parses the `#[message(..)]` attribute of a struct.
fn read_top(attribute: &syn::Attribute) -> Result<TopLevel> {
    let mut api = None;
    let mut versions = None;
    let mut flexible = None;
    attribute.parse_nested_meta(|meta| {
        if meta.path.is_ident("api") {
            api = Some(meta.value()?.parse::<Ident>()?);
        } else if meta.path.is_ident("versions") {
            versions = Some(Range::read(&meta.value()?.parse()?)?);
        } else if meta.path.is_ident("flexible") {
            let text: LitStr = meta.value()?.parse()?;
            if text.value() != "none" {
                flexible = Some(Range::read(&text)?.min);
            }
        } else {
            return Err(meta.error("unknown attribute; expected api, versions or flexible"));
        }
        Ok(())
    })?;
    let versions =
        versions.ok_or_else(|| Error::new(Span::call_site(), "`versions = \"...\"` is missing"))?;
    Ok(TopLevel {
        api,
        versions,
        flexible,
    })
}

/// Parses a field of a message with its `#[field(..)]` attributes.
fn read_member(field: &Field) -> Result<Member> {
    let name = field
        .ident
        .clone()
        .ok_or_else(|| Error::new_spanned(&field.ty, "a message must have named fields"))?;
    let mut member = Member {
        name,
        ty: field.ty.clone(),
        versions: Range::ALL,
        nullable: None,
        default: None,
        ignorable: false,
        tag: None,
        optional: is_option(&field.ty),
    };

    for attribute in field.attrs.iter().filter(|a| a.path().is_ident("field")) {
        attribute.parse_nested_meta(|meta| {
            if meta.path.is_ident("versions") {
                member.versions = Range::read(&meta.value()?.parse()?)?;
            } else if meta.path.is_ident("nullable") {
                member.nullable = Some(Range::read(&meta.value()?.parse()?)?);
            } else if meta.path.is_ident("default") {
                member.default = Some(meta.value()?.parse()?);
            } else if meta.path.is_ident("ignorable") {
                member.ignorable = true;
            } else if meta.path.is_ident("tag") {
                member.tag = Some(meta.value()?.parse::<LitInt>()?.base10_parse()?);
            } else {
                return Err(meta.error(
                    "unknown attribute; expected versions, nullable, default, ignorable or tag",
                ));
            }
            Ok(())
        })?;
    }

    if member.nullable.is_some() && !member.optional {
        return Err(Error::new_spanned(
            &field.ty,
            "a nullable field must be an `Option`",
        ));
    }
    Ok(member)
}

fn is_option(ty: &Type) -> bool {
    match ty {
        Type::Path(path) => path
            .path
            .segments
            .last()
            .is_some_and(|last| last.ident == "Option"),
        _ => false,
    }
}
