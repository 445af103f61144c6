//! `#[lab]` instead of `#[test]`: the test is run by `crate::machine::running`.

use proc_macro::{Delimiter, Group, TokenStream, TokenTree};

/// Turns a function into a test that passes its body to `crate::machine::running` as a closure.
#[proc_macro_attribute]
pub fn lab(arguments: TokenStream, function: TokenStream) -> TokenStream {
    let mut tokens: Vec<TokenTree> = function.into_iter().collect();
    let Some(TokenTree::Group(body)) = tokens.pop().filter(|_| arguments.is_empty()) else {
        return "compile_error!(\"#[lab] is for a function, and takes no arguments\");".parse().unwrap_or_default();
    };
    let closure: TokenStream = [TokenTree::Group(body)].into_iter().collect();
    let mut call: TokenStream = "crate::machine::running".parse().unwrap_or_default();
    let mut argument: TokenStream = "||".parse().unwrap_or_default();
    argument.extend(closure);
    call.extend([TokenTree::Group(Group::new(Delimiter::Parenthesis, argument))]);
    let mut test: TokenStream = "#[test]".parse().unwrap_or_default();
    test.extend(tokens);
    test.extend([TokenTree::Group(Group::new(Delimiter::Brace, call))]);
    test
}
