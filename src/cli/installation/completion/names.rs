//! Asks the agent that the command line selects for the names of packages and nodes.

use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{env, thread};

use serde::Deserialize;

use crate::api::route::Route;
use crate::cli::client::Client;
use crate::cli::grammar::GlobalOptions;
use crate::cli::reach::endpoint;

/// Leaves time to start and to print within half a second.
const TIMEOUT: Duration = Duration::from_millis(400);

#[derive(Default)]
pub(super) struct Names {
    pub packages: Vec<String>,
    pub nodes: Vec<String>,
}

/// The part of `GET /v1/overview` that has the names. Unlike the status, it does not wait for a leader.
#[derive(Deserialize)]
struct Overview {
    packages: Vec<Named>,
    cluster: Option<Cluster>,
}

#[derive(Deserialize)]
struct Cluster {
    nodes: Vec<Named>,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// Returns no names after any failure, because a message would garble the line that the user is typing.
pub(super) fn fetch(words: &[String]) -> Names {
    let words = words.to_vec();
    let (sender, receiver) = mpsc::channel();
    // A thread, because an async timeout cannot interrupt reading a file or resolving a host name.
    let _detached = thread::Builder::new().spawn(move || sender.send(query(&words)));
    receiver.recv_timeout(TIMEOUT).ok().flatten().unwrap_or_default()
}

fn query(words: &[String]) -> Option<Names> {
    let client = select_client(words)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let overview: Overview = runtime.block_on(client.without_retries(TIMEOUT).get(Route::Overview)).ok()?;
    Some(Names {
        packages: overview.packages.into_iter().map(|package| package.name).collect(),
        nodes: overview.cluster?.nodes.into_iter().map(|node| node.name).collect(),
    })
}

fn select_client(words: &[String]) -> Option<Client> {
    let endpoints = option_values(words, "--endpoint").into_iter().flat_map(|list| list.split(','));
    let endpoints: Vec<String> = endpoints.map(|given| endpoint(given).ok()).collect::<Option<_>>()?;
    let socket = path_option(words, "--socket");
    let client = path_option(words, "--client");
    let root = path_option(words, "--root");
    let options = GlobalOptions { endpoint: endpoints, socket, client, root, ..GlobalOptions::default() };
    Some(options.api_client().ok()?.quiet())
}

/// The values of an option. clap cannot supply them, because it stops at the first error in the unfinished line.
fn option_values<'a>(words: &'a [String], option: &str) -> Vec<&'a str> {
    let mut values = Vec::new();
    let mut words = words.iter().map(String::as_str).take_while(|word| *word != "--");
    while let Some(word) = words.next() {
        if word == option {
            values.extend(words.next());
        } else if let Some(rest) = word.strip_prefix(option) {
            values.extend(rest.strip_prefix('='));
        }
    }
    values
}

/// The shell has not expanded `~` yet.
fn path_option(words: &[String], option: &str) -> Option<PathBuf> {
    let path = Path::new(option_values(words, option).pop()?);
    match (path.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) => Some(home.join(rest)),
        _ => Some(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::words::split;
    use super::*;

    #[test]
    fn global_options_are_found_anywhere_before_the_separator() {
        let words = split("pkgctl --endpoint a:1,b exec --root=/x --clients y --socket ~/s --endpoint=c -- --root /z");
        assert_eq!(option_values(&words, "--endpoint"), ["a:1,b", "c"]);
        assert_eq!(path_option(&words, "--root"), Some("/x".into()));
        assert_eq!(path_option(&words, "--client"), None);
        assert_eq!(path_option(&words, "--socket"), env::home_dir().map(|home| home.join("s")));
    }
}
