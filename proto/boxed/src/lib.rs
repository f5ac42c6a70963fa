//! `#[boxed]` makes an `async fn` return a boxed future, so that it is compiled once.
//!
//! A plain `async fn` is compiled again in every crate that awaits it, together with everything
//! that it awaits. Put the attribute on functions that other crates reach, unless every put calls
//! them: it costs one allocation per call.

use proc_macro::TokenStream;
use quote::quote;
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, ItemFn, Lifetime, Pat, ReturnType, parse_macro_input, parse_quote};

/// Boxes the future of an `async fn` without generic parameters. The future must be `Send`. It
/// still owns all arguments, and does nothing until it is polled.
///
/// ```
/// use std::sync::Arc;
///
/// #[tristream_boxed::boxed]
/// async fn push(to: &mut String, text: &str, _guard: Arc<()>) -> usize {
///     to.push_str(text);
///     to.len()
/// }
///
/// let (mut text, guard) = (String::new(), Arc::new(()));
/// drop(push(&mut text, "never", guard.clone()));
/// let pushing: futures::future::BoxFuture<usize> = push(&mut text, "ab", guard.clone());
/// assert_eq!(Arc::strong_count(&guard), 2);
/// assert_eq!(futures::executor::block_on(pushing), 2);
/// ```
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    let ItemFn { attrs, vis, mut sig, block, .. } = parse_macro_input!(item);
    if sig.asyncness.take().is_none() || !sig.generics.params.is_empty() {
        let why = "#[boxed] needs an async fn without generic parameters";
        return syn::Error::new_spanned(sig, why).into_compile_error().into();
    }
    let mut elided = Elided { is_found: false };
    elided.visit_signature_mut(&mut sig);
    let lifetime = if elided.is_found { quote!('boxed) } else { quote!('static) };
    if elided.is_found {
        sig.generics = parse_quote!(<'boxed>);
    }
    let output = match &sig.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    sig.output =
        parse_quote!(-> ::std::pin::Pin<Box<dyn Future<Output = #output> + Send + #lifetime>>);
    // An `async move` block captures only what it uses, and the rest would be dropped before the
    // first poll.
    let mut names = Names(Vec::new());
    for input in &mut sig.inputs {
        match input {
            FnArg::Receiver(receiver) => names.0.push(receiver.self_token.into()),
            FnArg::Typed(typed) => names.visit_pat_mut(&mut typed.pat),
        }
    }
    let names = names.0;
    let body = block.stmts;
    quote!(#(#attrs)* #vis #sig { Box::pin(async move { #(let _ = &#names;)* #(#body)* }) }).into()
}

/// Collects the variables of patterns.
struct Names(Vec<syn::Ident>);

impl VisitMut for Names {
    fn visit_pat_mut(&mut self, pattern: &mut Pat) {
        match pattern {
            Pat::Ident(name) => self.0.push(name.ident.clone()),
            _ => visit_mut::visit_pat_mut(self, pattern),
        }
    }
}

/// Names every elided lifetime `'boxed`.
struct Elided {
    is_found: bool,
}

impl VisitMut for Elided {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('boxed);
            self.is_found = true;
        }
    }

    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let syn::ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind {
            lifetime.get_or_insert(parse_quote!('_));
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        reference.lifetime.get_or_insert(parse_quote!('_));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    // The lifetimes in `fn(&T)` are its own.
    fn visit_type_fn_ptr_mut(&mut self, _: &mut syn::TypeFnPtr) {}
}
