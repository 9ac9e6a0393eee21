//! Generates the implementations for a [`Schema`].
//!
//! Paths start at `::wire`, so that every crate that depends on `wire` under that name can use the
//! derive. Invariant: `encode` and `decode` visit untagged fields in declaration order, and tagged
//! fields in the order of their tags.

use proc_macro2::{Ident, TokenStream};
use quote::{format_ident, quote};
use syn::ext::IdentExt;

use crate::parse::{Member, Range, Schema, TopLevel};

pub(crate) fn expand(schema: &Schema) -> TokenStream {
    let default = default_impl(schema);
    let value = value_impl(schema);
    let generate = generate_impl(schema);
    let top = schema.top.as_ref().map(|top| top_level(schema, top));
    quote! { #default #value #generate #top }
}

/// The expression for the field's default value.
fn default_of(member: &Member) -> TokenStream {
    match (&member.default, member.optional) {
        (Some(expr), true) => quote!(::core::option::Option::Some(#expr)),
        (Some(expr), false) => quote!(#expr),
        (None, _) => quote!(::core::default::Default::default()),
    }
}

/// A condition that is true if the field has its default value.
fn has_default(member: &Member) -> TokenStream {
    let name = &member.name;
    let ty = &member.ty;
    match (&member.default, member.optional) {
        (None, true) => quote!(self.#name.is_none()),
        (None, false) => quote!(self.#name == <#ty as ::core::default::Default>::default()),
        (Some(_), _) => {
            let default = default_of(member);
            quote!(self.#name == #default)
        }
    }
}

/// A condition that is true for versions in the range; `None` if it is always true.
fn within(range: Range) -> Option<TokenStream> {
    let Range { min, max } = range;
    (range != Range::ALL).then(|| quote!(version.within(#min, #max)))
}

fn label(schema: &Schema, member: &Member) -> String {
    format!("{}.{}", schema.name, member.name.unraw())
}

/// The variable that holds a decoded field. The prefix prevents a field named `version` from hiding
/// the argument.
fn local(member: &Member) -> Ident {
    format_ident!("field_{}", member.name)
}

/// An expression for the first error code in a field, if the field can have one.
fn first_error(member: &Member) -> Option<TokenStream> {
    let Member { name, ty, .. } = member;
    if name.to_string().ends_with("error_code") {
        return Some(quote!((self.#name != 0).then_some(self.#name)));
    }
    let is_list = !member.optional && quote!(#ty).to_string().starts_with("Vec");
    is_list.then(|| quote!(self.#name.iter().find_map(::wire::Value::first_error)))
}

fn untagged(schema: &Schema) -> impl Iterator<Item = &Member> {
    schema.members.iter().filter(|member| member.tag.is_none())
}

fn tagged(schema: &Schema) -> Vec<(u32, &Member)> {
    let mut tagged: Vec<_> = schema
        .members
        .iter()
        .filter_map(|m| Some((m.tag?, m)))
        .collect();
    tagged.sort_by_key(|(tag, _)| *tag);
    tagged
}

/// Generates the `Default` implementation of a message, from the defaults of its fields.
fn default_impl(schema: &Schema) -> TokenStream {
    let name = &schema.name;
    let fields = schema.members.iter().map(|member| {
        let field = &member.name;
        let default = default_of(member);
        quote!(#field: #default)
    });
    quote! {
        impl ::core::default::Default for #name {
            fn default() -> Self {
                Self { #(#fields),* }
            }
        }
    }
}

/// Generates the implementations of `wire::Value` (encoding, decoding, minimum size, first error)
/// and `wire::Nullable`.
fn value_impl(schema: &Schema) -> TokenStream {
    let name = &schema.name;
    let sizes = untagged(schema).map(|member| {
        let ty = &member.ty;
        let size = quote!(size += <#ty as ::wire::Value>::min_size(version););
        match within(member.versions) {
            Some(within) => quote!(if #within { #size }),
            None => size,
        }
    });

    let puts = untagged(schema).map(|member| put(schema, member));
    let put_tagged = put_tagged(schema);
    let gets = untagged(schema).map(|member| get(schema, member));
    let get_tagged = get_tagged(schema);
    let fields = schema.members.iter().map(|member| {
        let name = &member.name;
        let local = local(member);
        quote!(#name: #local)
    });
    let errors = untagged(schema).filter_map(first_error);
    quote! {
        #[allow(unused_mut, unused_variables)]
        impl ::wire::Value for #name {
            #[inline]
            fn first_error(&self) -> ::core::option::Option<i16> {
                ::core::option::Option::None #(.or_else(|| #errors))*
            }

            fn min_size(version: ::wire::Version) -> usize {
                let mut size = usize::from(version.flexible());
                #(#sizes)*
                size
            }

            fn encode_value<S: ::wire::Sink>(
                &self,
                sink: &mut S,
                version: ::wire::Version,
            ) -> ::core::result::Result<(), ::wire::EncodeError> {
                #(#puts)*
                #put_tagged
                ::core::result::Result::Ok(())
            }

            fn decode_value(
                reader: &mut ::wire::Reader<'_>,
                version: ::wire::Version,
            ) -> ::core::result::Result<Self, ::wire::DecodeError> {
                #(#gets)*
                #get_tagged
                ::core::result::Result::Ok(Self { #(#fields),* })
            }
        }

        impl ::wire::Nullable for #name {}
    }
}

/// For a version without the field: returns an error unless the field has its default value.
fn absent(schema: &Schema, member: &Member) -> Option<TokenStream> {
    let label = label(schema, member);
    let has_default = has_default(member);
    (!member.ignorable).then(|| {
        quote! {
            if !(#has_default) {
                return ::core::result::Result::Err(
                    ::wire::EncodeError::Unsupported { field: #label, version: version.number() },
                );
            }
        }
    })
}

/// Generates the code that encodes an untagged field, with the checks for versions that lack it or
/// do not allow null.
fn put(schema: &Schema, member: &Member) -> TokenStream {
    let name = &member.name;
    let label = label(schema, member);
    let put = quote!(::wire::Value::encode_value(&self.#name, sink, version)?;);
    let put = match member
        .nullable
        .filter(|range| *range != member.versions)
        .and_then(within)
    {
        Some(nullable) => quote! {
            if #nullable {
                #put
            } else {
                ::wire::value::put_required(self.#name.as_ref(), sink, version, #label)?;
            }
        },
        None => put,
    };

    match (within(member.versions), absent(schema, member)) {
        (None, _) => put,
        (Some(within), None) => quote!(if #within { #put }),
        (Some(within), Some(absent)) => quote!(if #within { #put } else { #absent }),
    }
}

/// Generates the code that encodes the tagged fields: their count, and each one that does not have
/// its default value.
fn put_tagged(schema: &Schema) -> TokenStream {
    let tagged = tagged(schema);
    if tagged.is_empty() {
        return quote! {
            if version.flexible() {
                sink.put_uvarint(0);
            }
        };
    }

    let flags: Vec<_> = tagged
        .iter()
        .map(|(_, m)| format_ident!("has_{}", m.name))
        .collect();
    let conditions = tagged.iter().map(|(_, member)| {
        let has_default = has_default(member);
        match within(member.versions) {
            Some(within) => quote!(version.flexible() && #within && !(#has_default)),
            None => quote!(version.flexible() && !(#has_default)),
        }
    });

    let puts = tagged.iter().zip(&flags).map(|((tag, member), flag)| {
        let name = &member.name;
        quote!(if #flag { ::wire::value::put_tagged(#tag, &self.#name, sink, version)?; })
    });
    let absents = tagged.iter().zip(&flags).filter_map(|((_, member), flag)| {
        let absent = absent(schema, member)?;
        Some(quote!(if !#flag { #absent }))
    });
    quote! {
        #(let #flags = #conditions;)*
        #(#absents)*
        if version.flexible() {
            sink.put_uvarint(0 #(+ u32::from(#flags))*);
            #(#puts)*
        }
    }
}

/// Generates the statement that decodes an untagged field into its variable. Versions without the
/// field get its default.
fn get(schema: &Schema, member: &Member) -> TokenStream {
    let name = local(member);
    let ty = &member.ty;
    let label = label(schema, member);
    let get = quote!(<#ty as ::wire::Value>::decode_value(reader, version)?);
    let get = match member
        .nullable
        .filter(|range| *range != member.versions)
        .and_then(within)
    {
        Some(nullable) => quote! {
            if #nullable {
                #get
            } else {
                ::core::option::Option::Some(::wire::Value::decode_value(reader, version)?)
            }
        },
        None => get,
    };

    let get = quote!({ reader.enter(#label); #get });
    match within(member.versions) {
        None => quote!(let #name = #get;),
        Some(within) => {
            let default = default_of(member);
            quote!(let #name: #ty = if #within #get else { #default };)
        }
    }
}

/// Generates the code that decodes the tagged fields into their variables, and skips unknown tags.
fn get_tagged(schema: &Schema) -> TokenStream {
    let tagged = tagged(schema);
    if tagged.is_empty() {
        return quote! {
            if version.flexible() {
                reader.skip_tagged()?;
            }
        };
    }

    let starts = tagged.iter().map(|(_, member)| {
        let name = local(member);
        let ty = &member.ty;
        let default = default_of(member);
        quote!(let mut #name: #ty = #default;)
    });

    let arms = tagged.iter().map(|(tag, member)| {
        let name = local(member);
        let guard = within(member.versions).map(|within| quote!(if #within));
        let label = label(schema, member);
        quote! {
            #tag #guard => {
                reader.enter(#label);
                #name = ::wire::Value::decode_value(reader, version)?;
                ::core::result::Result::Ok(true)
            }
        }
    });

    quote! {
        #(#starts)*
        if version.flexible() {
            reader.tagged(|tag, reader| match tag {
                #(#arms)*
                _ => ::core::result::Result::Ok(false),
            })?;
        }
    }
}

/// Generates the implementation of `Generate`, which makes random values of the struct for tests.
fn generate_impl(schema: &Schema) -> TokenStream {
    let name = &schema.name;
    let fields = schema.members.iter().map(|member| {
        let field = &member.name;
        let default = default_of(member);
        let generate = quote!(::wire::generate::Generate::generate(dice, version));
        let generate = match member.nullable.filter(|r| *r != member.versions).and_then(within) {
            Some(nullable) => quote! {
                if #nullable {
                    #generate
                } else {
                    ::core::option::Option::Some(::wire::generate::Generate::generate(dice, version))
                }
            },
            None => generate,
        };

        match (within(member.versions), member.tag) {
            // These tags are Walser's own, so the codecs that ours is compared with do not know
            // them.
            (_, Some(100..)) => quote!(#field: #default),
            (within, Some(_)) => {
                let within = within.unwrap_or_else(|| quote!(true));
                quote!(#field: if version.flexible() && #within { #generate } else { #default })
            }
            (Some(within), None) => quote!(#field: if #within { #generate } else { #default }),
            (None, None) => quote!(#field: #generate),
        }
    });
    quote! {
        #[cfg(any(test, feature = "test-support"))]
        impl ::wire::generate::Generate for #name {
            fn generate(
                dice: &mut ::wire::generate::Dice,
                version: ::wire::Version,
            ) -> Self {
                Self { #(#fields),* }
            }
        }
    }
}

/// Generates the implementation of `wire::Message`, and of `wire::Request` or `wire::Response` if
/// the struct names an API.
fn top_level(schema: &Schema, top: &TopLevel) -> TokenStream {
    let name = &schema.name;
    let text = name.to_string();
    let Range { min, max } = top.versions;
    let flexible = match top.flexible {
        Some(first) => quote!(::core::option::Option::Some(#first)),
        None => quote!(::core::option::Option::None),
    };
    let throttle = untagged(schema)
        .find(|member| member.name == "throttle_time_ms")
        .map(|member| {
            let Range { min, max } = member.versions;
            quote! {
                fn set_throttle(&mut self, version: i16, ms: i32) {
                    if (#min..=#max).contains(&version) {
                        self.throttle_time_ms = ms;
                    }
                }
            }
        });

    let role = top
        .api
        .as_ref()
        .map(|api| match text.strip_suffix("Request") {
            Some(stem) => {
                let response = format_ident!("{stem}Response");
                quote! {
                    impl ::wire::Request for #name {
                        const KEY: ::wire::ApiKey = ::wire::ApiKey::#api;
                        type Response = #response;
                    }
                }
            }
            None => quote! {
                impl ::wire::Response for #name {
                    const KEY: ::wire::ApiKey = ::wire::ApiKey::#api;
                    #throttle
                }
            },
        });

    quote! {
        impl ::wire::Message for #name {
            const NAME: &'static str = #text;
            const VERSIONS: ::core::ops::RangeInclusive<i16> = #min..=#max;
            const FLEXIBLE_SINCE: ::core::option::Option<i16> = #flexible;
        }
        #role
    }
}
