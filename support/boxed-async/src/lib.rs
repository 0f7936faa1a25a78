//! `#[boxed_async]` for Shoal's own traits: turns each `async fn` into a method that returns a boxed future.
//!
//! The `async-trait` crate gives each reference a lifetime of its own, with a `where` clause. Under such clauses the
//! compiler does not cache its proofs that types are `Send`, and proving it again in each method took two thirds of the
//! time to compile `shoald`. Here all references share one lifetime, which needs no clause. The traits that tonic
//! generates have the other signatures, so implement them with `tonic::async_trait`.

use std::mem;

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident};
use syn::visit_mut::{self, VisitMut};
use syn::{Block, FnArg, ImplItem, Item, Lifetime, ReturnType, Signature, Stmt, TraitItem, Type, parse_quote};

/// Put this on a trait and on each of its implementations.
#[proc_macro_attribute]
pub fn boxed_async(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = syn::parse_macro_input!(item as Item);
    match &mut item {
        Item::Trait(definition) => {
            for member in &mut definition.items {
                if let TraitItem::Fn(method) = member {
                    box_future(&mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for member in &mut implementation.items {
                if let ImplItem::Fn(method) = member {
                    box_future(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        other => {
            return syn::Error::new_spanned(other, "expected a trait or an impl")
                .to_compile_error()
                .into();
        }
    }
    item.into_token_stream().into()
}

/// Rewrites an `async fn` as a function that returns a boxed future, and leaves other functions alone. `body` is `None`
/// for a trait method without a default.
fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    OneLifetime.visit_signature_mut(signature);
    signature.generics.params.insert(0, parse_quote!('call));
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    signature.output = parse_quote! {
        -> ::core::pin::Pin<Box<dyn ::core::future::Future<Output = #output> + Send + 'call>>
    };
    let Some(body) = body else { return };
    let bindings = move_arguments(signature);
    *body = parse_quote!({
        Box::pin(async move {
            // Tells the compiler the type of each `return` and `?` in the body.
            if let Some(output) = None::<#output> {
                return output;
            }
            #(#bindings)*
            #body
        })
    });
}

/// Returns statements that move every argument into the future, so that unused ones live as long as in an `async fn`.
fn move_arguments(signature: &mut Signature) -> Vec<Stmt> {
    let mut statements = Vec::new();
    for (index, argument) in signature.inputs.iter_mut().enumerate() {
        let FnArg::Typed(argument) = argument else { continue };
        let name = format_ident!("argument_{index}");
        let pattern = mem::replace(&mut *argument.pat, parse_quote!(#name));
        // The first statement moves the argument even if its pattern, such as `_`, binds nothing.
        statements.push(parse_quote!(let #name = #name;));
        statements.push(parse_quote!(let #pattern = #name;));
    }
    statements
}

/// Names each elided lifetime `'call`, except those in the arguments of closures.
struct OneLifetime;

impl VisitMut for OneLifetime {
    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert_with(|| parse_quote!('call));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert_with(|| parse_quote!('call));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('call);
        }
    }

    /// Skips the arguments of `Fn(..)` types, whose elided lifetimes belong to each call of the closure.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}
}
