//! The attribute `env::boxed`, which turns an `async fn` into a function that returns a boxed
//! future.
//!
//! **Invariant:** the new signature has no `where` clause. rustc does not reuse a proof of `Send`
//! under a bound between lifetimes, so each such function would prove it again for every type that
//! it holds, often the whole broker. That rules out `async-recursion` and `async-trait`. Instead,
//! the arguments and the future share one lifetime.

use proc_macro::TokenStream;
use proc_macro2::TokenStream as Tokens;
use quote::quote;
use syn::visit_mut::VisitMut;
use syn::{
    Error, Generics, ItemFn, Lifetime, Receiver, ReceiverKind, ReturnType, TypeReference,
    parse_quote,
};

/// The future is `Send`, unless the attribute is `#[env::boxed(?Send)]`. It lives as long as the
/// function's first named lifetime, if there is one. A type parameter has to be `'static`, or
/// behind a reference.
#[proc_macro_attribute]
pub fn boxed(argument: TokenStream, function: TokenStream) -> TokenStream {
    expand(argument.into(), function.into())
        .unwrap_or_else(Error::into_compile_error)
        .into()
}

/// Rewrites an `async fn` into a plain function that returns its body as a boxed future.
fn expand(argument: Tokens, function: Tokens) -> syn::Result<Tokens> {
    let send = send_bound(argument)?;
    let ItemFn {
        attrs,
        vis,
        mut sig,
        block,
        ..
    } = syn::parse2(function)?;
    if sig.asyncness.take().is_none() {
        return Err(Error::new_spanned(
            sig.fn_token,
            "`boxed` needs an `async fn`",
        ));
    }

    let lifetime = first_lifetime(&mut sig.generics);
    for input in &mut sig.inputs {
        NameElided(&lifetime).visit_fn_arg_mut(input);
    }

    NameElided(&lifetime).visit_return_type_mut(&mut sig.output);
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    sig.output = parse_quote! {
        -> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> #send + #lifetime>>
    };

    Ok(quote! {
        #(#attrs)*
        #vis #sig {
            Box::pin(async move #block)
        }
    })
}

fn send_bound(argument: Tokens) -> syn::Result<Tokens> {
    match argument.to_string().replace(' ', "").as_str() {
        "" => Ok(quote!(+ ::std::marker::Send)),
        "?Send" => Ok(quote!()),
        _ => Err(Error::new_spanned(
            argument,
            "`boxed` takes no argument but `?Send`",
        )),
    }
}

/// The function's first lifetime parameter, which is added if there is none.
fn first_lifetime(generics: &mut Generics) -> Lifetime {
    if let Some(parameter) = generics.lifetimes().next() {
        return parameter.lifetime.clone();
    }

    generics.params.insert(0, parse_quote!('future));
    parse_quote!('future)
}

/// Gives the future's lifetime to each elided lifetime that is not behind a reference.
///
/// Those behind a reference outlive it in any case. They stay elided, because they may be
/// invariant.
struct NameElided<'a>(&'a Lifetime);

impl VisitMut for NameElided<'_> {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        match &mut receiver.kind {
            ReceiverKind::Reference(_, lifetime, _) => {
                lifetime.get_or_insert_with(|| self.0.clone());
            }
            ReceiverKind::Typed(_, kind) => self.visit_type_mut(kind),
            _ => {}
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        let lifetime = reference.lifetime.get_or_insert_with(|| self.0.clone());
        self.visit_lifetime_mut(lifetime);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.0.clone();
        }
    }
}

#[cfg(test)]
mod tests;
