//! `pkgctl cluster token --list|--cancel`.

use crate::api::route::Route;
use crate::api::types::Changed;
use crate::api::types::credentials::TokenView;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, when};
use crate::engine::access::credentials::TOKEN_ID_CHARS;
use crate::net::token::JoinToken;
use crate::package::pasted;

/// The options of `pkgctl cluster token`.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub struct TokenOptions {
    /// List the unused join tokens instead
    #[arg(long, conflicts_with = "cancel")]
    list: bool,
    /// Cancel an unused join token instead, given its ID from --list or the token itself
    #[arg(long, value_name = "ID|TOKEN", value_parser = token_id)]
    cancel: Option<String>,
}

fn token_id(given: &str) -> Result<String, String> {
    let given = pasted::word(given);
    let digest = given.parse::<JoinToken>().map_or_else(|_| given.to_ascii_lowercase(), |token| token.digest());
    match digest.get(..TOKEN_ID_CHARS) {
        Some(id) if digest.bytes().all(|byte| byte.is_ascii_hexdigit()) => Ok(id.to_owned()),
        _ => Err("expected an ID from `pkgctl cluster token --list`, or a join token".to_owned()),
    }
}

pub(in crate::cli) async fn tokens(client: &Client, out: &Out, options: &TokenOptions) -> Result<(), Failed> {
    if let Some(id) = &options.cancel {
        let changed: Changed = client.call(Route::CancelToken.of(&id), &serde_json::json!({})).await?;
        out.say(&format!("join token {id} is cancelled"));
        out.value(&changed);
        return Ok(());
    }
    let tokens: Vec<TokenView> = client.get(Route::Tokens).await?;
    out.value(&tokens);
    if tokens.is_empty() {
        out.say("there are no unused join tokens");
        return Ok(());
    }
    let row = |token: &TokenView| {
        let node = token.node.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        vec![token.id.clone(), when(Some(token.expires)), node, token.by.clone().unwrap_or_else(|| "-".to_owned())]
    };
    out.table(&["ID", "EXPIRES", "NODE", "CREATED BY"], &tokens.iter().map(row).collect::<Vec<_>>());
    Ok(())
}
