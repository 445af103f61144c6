//! Creates or joins a cluster by running the ordinary CLI commands against the node's own socket.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Home;
use super::settings::Bootstrap;
use crate::api::types::{MEMBER_UNREACHABLE, NOT_JOINED, TOKEN_REFUSED};
use crate::cli::administration::cluster::{ClusterInit, ClusterJoin};
use crate::cli::administration::introduction::{There, there, token_from};
use crate::cli::exit::Failed;
use crate::cli::grammar::{ClusterCommand, Command, GlobalOptions};
use crate::cli::profile::ProfileArg;
use crate::cli::{perform, until_it_answers};
use crate::net::token::{BadToken, JoinToken, TOKEN_PREFIX};
use crate::package::ClusterName;

/// How long an agent may take to start: it reads and checks its whole store first.
const STARTS_WITHIN: Duration = Duration::from_secs(300);
/// Delay between rounds of join attempts.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// This many consecutive rounds must find no cluster, because an agent briefly refuses connections while it restarts or
/// joins.
const CONFIRMATION_ROUNDS: u32 = 5;
/// A join that a member has refused or broken off is tried this often, even without `patient`.
const INTERRUPTED_ROUNDS: u32 = 3;
/// The maximum number of distinct retry reasons that are printed.
const REASONS_MAX: usize = 16;

/// Options for creating or joining a cluster.
#[derive(Clone, Debug)]
pub(super) struct BootstrapOptions {
    pub(super) bootstrap: Bootstrap,
    /// Retry until the join succeeds.
    pub(super) patient: bool,
    /// If any of these nodes is already in a cluster, join it instead of creating one.
    pub(super) unless: Vec<String>,
    pub(super) profile: ProfileArg,
    /// Join as a witness.
    pub(super) witness: bool,
}

/// Waits for the agent, and then creates or joins a cluster.
pub(super) async fn enter(home: &Home, options: &BootstrapOptions) -> Result<(), Failed> {
    wait_for_agent(home).await?;
    match &options.bootstrap {
        Bootstrap::Done => Ok(()),
        Bootstrap::Wait => {
            super::serve::print_message(
                "not in a cluster: waiting to be added from a member (pkgctl raft add NAME ADDRESS)",
            );
            Ok(())
        }
        Bootstrap::Init => {
            match discover_cluster(home, options).await {
                Discovery::NoCluster => {
                    // The output may go to a log file, so it must not contain a token. Other nodes join with the shared
                    // secret.
                    let init = ClusterInit { name: ClusterName::default(), profile: options.profile, no_token: true };
                    perform(&node_options(home), &Command::Cluster(ClusterCommand::Init(init))).await
                }
                Discovery::Known(tokens) => join_any(home, &options.unless, options, tokens).await,
                Discovery::AlreadyMember => Ok(()),
            }
        }
        Bootstrap::Join(others) => join_any(home, others, options, TokenCache::default()).await,
    }
}

/// The retry reasons that have been printed.
#[derive(Default)]
struct PrintedReasons(BTreeSet<String>);

impl PrintedReasons {
    /// Prints a reason if it is new. The advice is printed only with the first reason.
    fn once(&mut self, what: &str, why: &Failed, advice: impl FnOnce() -> Option<String>) {
        let first = self.0.is_empty();
        if self.0.len() < REASONS_MAX && self.0.insert(why.message.clone()) {
            super::serve::print_message(&format!("{what}: {}", why.message));
            if let Some(text) = advice()
                && first
            {
                super::serve::print_message(&text);
            }
        }
    }
}

/// The result of searching for an existing cluster.
enum Discovery {
    /// None of the other nodes is in a cluster.
    NoCluster,
    /// Another node is in a cluster and has issued a token.
    Known(TokenCache),
    /// This node has become a member meanwhile, by a manual command or an invitation.
    AlreadyMember,
}

/// The result of querying each of the other nodes once.
#[derive(Debug)]
enum Round {
    NoCluster,
    Known(String, JoinToken),
    Unclear(Failed),
}

/// Queries the other nodes until it is certain whether a cluster exists, so that a second one is never created.
/// Timeouts and rejections are inconclusive. For several consecutive rounds, each node must either report that it has
/// no cluster or refuse the connection.
async fn discover_cluster(home: &Home, options: &BootstrapOptions) -> Discovery {
    let mut printed = PrintedReasons::default();
    let mut confirmations = 0;
    while !options.unless.is_empty() && confirmations < CONFIRMATION_ROUNDS {
        let round = round(home, &options.unless).await;
        if home.has_state() {
            return Discovery::AlreadyMember;
        }
        match round {
            Round::NoCluster => confirmations += 1,
            Round::Known(other, token) => {
                super::serve::print_message(&format!("{other} is already in a cluster: joining it"));
                return Discovery::Known(TokenCache([(other, token)].into()));
            }
            Round::Unclear(why) => {
                confirmations = 0;
                let what = "not creating a cluster because one may already exist";
                printed.once(what, &why, || Some(advice(home, options)));
            }
        }
        sleep(JOIN_RETRY_INTERVAL).await;
    }
    Discovery::NoCluster
}

async fn round(home: &Home, others: &[String]) -> Round {
    let mut unclear = None;
    for other in others {
        match there(&home.places, other).await {
            There::Token(token) => return Round::Known(other.clone(), token),
            There::NoCluster(_) => {}
            There::Unclear(why) => unclear = unclear.or(Some(why)),
        }
    }
    unclear.map_or(Round::NoCluster, Round::Unclear)
}

/// Explains how to create the cluster manually if the operator knows that the other nodes have none.
fn advice(home: &Home, options: &BootstrapOptions) -> String {
    let root = match home.dir.parent() {
        Some(_) => format!(" --root {}", home.dir.display()),
        None => String::new(),
    };
    let profile = clap::ValueEnum::to_possible_value(&options.profile);
    format!(
        "retrying {} until each has answered. If an unresponsive node is powered off and not in a cluster, or is \
         permanently gone, create the cluster manually on this node: pkgctl{root} cluster init --profile {}",
        options.unless.join(", "),
        profile.as_ref().map_or("default", |word| word.get_name())
    )
}

/// Tries to join through each node in turn. When retrying, prints each distinct failure once.
async fn join_any(
    home: &Home,
    others: &[String],
    options: &BootstrapOptions,
    mut tokens: TokenCache,
) -> Result<(), Failed> {
    let patient = options.patient;
    let witness = options.witness;
    let mut printed = PrintedReasons::default();
    let mut rounds = 0;
    loop {
        rounds += 1;
        let ask = async |other: &str| token_of(home, other).await;
        let failed = match tokens.round(others, ask, async |token| join(home, token.to_string(), witness).await).await {
            Ok(()) => return Ok(()),
            Err(failed) => failed,
        };
        // Once the node is admitted, quorum may depend on it, however long the rest of the join takes.
        if home.has_state() {
            super::serve::print_message(&format!("this node is a member and keeps running: {}", failed.message));
            return Ok(());
        }
        // A member reports a change of leader only as text, like a permanent refusal.
        let may_be_transient = failed.is_any_of(&[NOT_JOINED]) && rounds < INTERRUPTED_ROUNDS;
        if !patient && !may_be_transient {
            return Err(failed);
        }
        printed.once("not joined yet, retrying", &failed, || None);
        sleep(JOIN_RETRY_INTERVAL).await;
    }
}

/// Join tokens by issuer. The cluster allows only a few unused tokens, so each is reused while it may still be valid.
#[derive(Debug, Default)]
struct TokenCache(BTreeMap<String, JoinToken>);

impl TokenCache {
    /// Tries each node once. Fails with the last join error, or else with the first error in obtaining a token.
    async fn round(
        &mut self,
        others: &[String],
        ask: impl AsyncFn(&str) -> Result<JoinToken, Failed>,
        join: impl AsyncFn(&JoinToken) -> Result<(), Failed>,
    ) -> Result<(), Failed> {
        let mut missed = None;
        for other in others {
            let given = match self.0.remove(other) {
                Some(token) => Ok(token),
                None => ask(other).await,
            };
            match given {
                Ok(token) => match join(&token).await {
                    Ok(()) => return Ok(()),
                    Err(failed) => {
                        if !failed.is_any_of(&[TOKEN_REFUSED, MEMBER_UNREACHABLE]) {
                            self.0.insert(other.clone(), token);
                        }
                        missed = Some(failed);
                    }
                },
                Err(failed) => missed = missed.or(Some(failed)),
            }
        }
        Err(missed.unwrap_or_else(|| Failed::usage("no member to join was specified".to_owned())))
    }
}

async fn join(home: &Home, token: String, witness: bool) -> Result<(), Failed> {
    perform(&node_options(home), &joining(token, witness)).await
}

/// The subcommand `cluster join`.
pub(super) fn joining(token: String, witness: bool) -> Command {
    Command::Cluster(ClusterCommand::Join(ClusterJoin {
        token,
        rest: Vec::new(),
        witness,
        no_wait: false,
        verbose: false,
    }))
}

/// Whether a `--join` value is a token rather than a member's address.
pub(super) fn is_token(other: &str) -> bool {
    other.starts_with(TOKEN_PREFIX)
}

/// Parses a token, or obtains one from a member with the shared secret.
async fn token_of(home: &Home, other: &str) -> Result<JoinToken, Failed> {
    if is_token(other) {
        return other.parse().map_err(|bad: BadToken| Failed::usage(bad.to_string()));
    }
    token_from(&home.places, other).await
}

/// The options that select this node's agent.
pub(super) fn node_options(home: &Home) -> GlobalOptions {
    GlobalOptions { socket: Some(home.places.api_socket()), root: Some(home.dir.clone()), ..GlobalOptions::default() }
}

async fn wait_for_agent(home: &Home) -> Result<(), Failed> {
    let late = |_| Failed::outcome(format!("the agent has not answered within {STARTS_WITHIN:?}; see its log"));
    timeout(STARTS_WITHIN, answers(home)).await.map_err(late)?
}

/// Waits until the node's agent responds.
pub(super) async fn answers(home: &Home) -> Result<(), Failed> {
    until_it_answers(&node_options(home)).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_failed_join_stops_the_node_only_before_its_admission() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(dir.path()).unwrap();
        let others = [format!("{TOKEN_PREFIX}invalid")];
        let options = BootstrapOptions {
            bootstrap: Bootstrap::Join(others.to_vec()),
            patient: false,
            unless: Vec::new(),
            profile: ProfileArg::Default,
            witness: false,
        };
        join_any(&home, &others, &options, TokenCache::default()).await.unwrap_err();
        std::fs::create_dir_all(home.places.state_dir()).unwrap();
        std::fs::write(home.places.state_dir().join("node.json"), "{}").unwrap();
        join_any(&home, &others, &options, TokenCache::default()).await.unwrap();
    }

    #[tokio::test]
    async fn token_is_reused_until_it_is_refused_or_its_issuer_is_unreachable() {
        let others = ["n1".to_owned(), "n2".to_owned()];
        let asked = Cell::new(0);
        let ask = async |_: &str| {
            asked.set(asked.get() + 1);
            Ok(JoinToken::issue([1; 32], "127.0.0.1:7420".parse().unwrap()))
        };
        let mut tokens = TokenCache::default();
        for _ in 0..100 {
            let refused = async |_: &JoinToken| Err(Failed::rejected("the name is taken".to_owned()));
            assert_eq!(tokens.round(&others, ask, refused).await.unwrap_err().message, "the name is taken");
        }
        assert_eq!(asked.get(), 2, "one token of each");
        for code in [TOKEN_REFUSED, MEMBER_UNREACHABLE] {
            let refused = async |_: &JoinToken| Err(Failed::rejected(String::new()).with_code(Some(code.to_owned())));
            tokens.round(&others, ask, refused).await.unwrap_err();
            let before = asked.get();
            tokens.round(&others, ask, async |_| Ok(())).await.unwrap();
            assert_eq!(asked.get(), before + 1, "another one is asked for after {code}");
        }
    }
}
