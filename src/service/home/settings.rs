//! Determines a node's settings and how it bootstraps, from its configuration file, the command line or raftd-style
//! prompts.

use std::io::{BufRead, Write};
use std::net::{SocketAddr, ToSocketAddrs};

use super::{Home, Node};
use crate::cli::exit::Failed;
use crate::cli::installation::serve::{Like, Serve};
use crate::config::{Config, PORT_DEFAULT};
use crate::net::only_here::{is_own, reachable};
use crate::package::NodeName;

/// raftd's users specify one port. pkgctl serves HTTP there, and adds this offset for the cluster port.
const RAFTD_OFFSET: u16 = 1000;
/// raftdb's own defaults.
const RAFTDB_HTTP: &str = "localhost:8091";
const RAFTDB_RAFT: &str = "localhost:8089";

/// How a node becomes a cluster member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Bootstrap {
    /// The node is or was a member, so there is nothing to do.
    Done,
    /// Create a cluster.
    Init,
    /// Join through these members or tokens, tried in order.
    Join(Vec<String>),
    /// Wait to be added from a member.
    Wait,
}

/// A source of answers to interactive prompts.
pub(super) trait Prompt {
    /// Returns `None` if no input is available.
    fn ask(&mut self, question: &str) -> Option<String>;
}

/// Prompts the user if standard input is a terminal.
pub(super) struct Terminal;

impl Prompt for Terminal {
    fn ask(&mut self, question: &str) -> Option<String> {
        use std::io::IsTerminal;
        if !std::io::stdin().is_terminal() {
            return None;
        }
        // Read the answer even if standard output is closed.
        let _ = write!(std::io::stdout(), "{question}");
        let _ = std::io::stdout().flush();
        let mut answer = String::new();
        match std::io::stdin().lock().read_line(&mut answer) {
            Ok(0) | Err(_) => None,
            Ok(_) => Some(answer.trim().to_owned()),
        }
    }
}

/// Determines the node's settings and how it bootstraps.
pub(super) fn resolve(home: &Home, verb: &Serve, prompt: &mut impl Prompt) -> Result<(Node, Bootstrap), Failed> {
    let node = node(home, verb, prompt)?;
    let bootstrap = if home.has_state() { Bootstrap::Done } else { bootstrap(verb, prompt)? };
    Ok((node, bootstrap))
}

/// Determines the node's settings.
pub(super) fn node(home: &Home, verb: &Serve, prompt: &mut impl Prompt) -> Result<Node, Failed> {
    match home.config()? {
        Some(config) => from_config(home, &config, verb),
        None => new(verb, prompt),
    }
}

/// Uses the existing configuration file, and rejects command-line options that contradict it.
fn from_config(home: &Home, config: &Config, verb: &Serve) -> Result<Node, Failed> {
    let file = home.places.config_file();
    let file = file.display();
    let other = |what: &str, is: String, given: String| {
        Failed::usage(format!(
            "this node has {what} {is} (set in {file}), not {given}; nothing was started. Omit the option, or use a \
             different directory for a new node"
        ))
    };
    let missing = |key: &str| Failed::usage(format!("'{key}' is missing from {file}: add it; nothing was started"));
    let name = config.name.clone().ok_or_else(|| missing("name"))?;
    let listen = config.listen.ok_or_else(|| missing("listen"))?;
    if let Some(given) = verb.id.as_ref().filter(|given| **given != name) {
        return Err(other("the name", name.to_string(), given.to_string()));
    }
    if let Some(given) = &verb.raft_addr
        && !addresses(given, PORT_DEFAULT)?.contains(&listen)
    {
        return Err(other("the cluster address", listen.to_string(), given.clone()));
    }
    if let Some(given) = &verb.http_addr
        && !config.http_listen.is_some_and(|http| addresses(given, 0).is_ok_and(|all| all.contains(&http)))
    {
        let is = config.http_listen.map_or_else(|| "none".to_owned(), |http| http.to_string());
        return Err(other("the HTTP address", is, given.clone()));
    }
    Ok(Node { name, listen, http: config.http_listen, snapshot_period: None })
}

/// Ends with raftd's prompt, which scripts may wait for.
const ADDRESS_PROMPT: &str = "Enter this node's HTTP address; its cluster port will be 1000 higher.\n\
    Anyone who can reach the HTTP port can read and write keys. To run without it, pass --raft-addr.\nEnter host:port> ";
const CLUSTER_PROMPT: &str = "Enter the address at which other nodes reach this node (the usual port is 7420).\n\
    Enter host:port> ";
const HTTP_PROMPT: &str = "This node can also serve the key/value store over HTTP without authentication.\n\
    Anyone who can reach that port can read and write keys.\nEnter host:port to enable it, or nothing to leave it off> ";

fn new(verb: &Serve, prompt: &mut impl Prompt) -> Result<Node, Failed> {
    let mut http = verb.http_addr.clone();
    let mut raft = verb.raft_addr.clone();
    let mut id = verb.id.clone();
    match verb.like {
        Some(Like::Raftdb) => {
            http = http.or_else(|| Some(RAFTDB_HTTP.to_owned()));
            raft = raft.or_else(|| Some(RAFTDB_RAFT.to_owned()));
        }
        None if raft.is_none() && http.is_none() => {
            let named = prompt.ask(CLUSTER_PROMPT).filter(|answer| !answer.is_empty()).ok_or_else(missing_address)?;
            if id.is_none() {
                id = Some(name_of(&named)?);
            }
            raft = Some(named);
            if !verb.witness {
                http = prompt.ask(HTTP_PROMPT).filter(|answer| !answer.is_empty());
            }
        }
        // raftd has only a client address, so the cluster port is derived from it.
        Some(Like::Raftd) if raft.is_none() => {
            let named = match http.take() {
                Some(named) => named,
                None => prompt.ask(ADDRESS_PROMPT).ok_or_else(missing_address)?,
            };
            raft = Some(cluster_port_of(&named)?);
            id = match id {
                None => Some(name_of(&named)?),
                id => id,
            };
            http = Some(named);
        }
        None | Some(Like::Raftd) => {}
    }
    let raft = raft.ok_or_else(missing_address)?;
    let listen = own(&reachable_addresses(&raft, PORT_DEFAULT)?, &raft)?;
    let http = match &http {
        Some(given) => Some(own(&reachable_addresses(given, 0)?, given)?),
        None => None,
    };
    if http == Some(listen) {
        return Err(Failed::usage(format!("{listen} cannot be both the cluster port and the HTTP port")));
    }
    let name = match id {
        Some(id) => id,
        None => crate::daemon::host_name().map_err(|e| Failed::usage(format!("{e:#}; or pass --id")))?,
    };
    Ok(Node { name, listen, http, snapshot_period: None })
}

fn missing_address() -> Failed {
    Failed::usage(
        "this node has no address yet: specify its cluster address with \
         --raft-addr HOST[:PORT]; nothing was started"
            .to_owned(),
    )
}

/// Derives a node name from `host:port`.
fn name_of(named: &str) -> Result<NodeName, Failed> {
    NodeName::new(named.replace(['[', ']'], "").replace(':', "-"))
        .map_err(|e| Failed::usage(format!("{e}; use --id to choose another node name")))
}

fn cluster_port_of(named: &str) -> Result<String, Failed> {
    let bad =
        || Failed::usage(format!("'{}' is not a valid host:port (example: localhost:4001)", named.escape_debug()));
    let (host, port) = named.rsplit_once(':').filter(|(host, _)| !host.is_empty()).ok_or_else(bad)?;
    let port: u16 = port.parse().map_err(|_| bad())?;
    let port = port.checked_add(RAFTD_OFFSET).ok_or_else(|| {
        Failed::usage(format!("the default cluster port, {port} + {RAFTD_OFFSET}, is out of range: pass --raft-addr"))
    })?;
    Ok(format!("{host}:{port}"))
}

/// Resolves `host[:port]`, IPv4 first. A bare `:port` refers to 127.0.0.1.
fn addresses(given: &str, port_default: u16) -> Result<Vec<SocketAddr>, Failed> {
    let bad = |why: String| Failed::usage(format!("'{}': {why}; nothing was started", given.escape_debug()));
    let whole = match given.strip_prefix(':') {
        Some(port) => format!("127.0.0.1:{port}"),
        None => given.to_owned(),
    };
    let has_port = whole.parse::<SocketAddr>().is_ok()
        || whole.rsplit_once(':').is_some_and(|(host, port)| !host.contains(':') && port.parse::<u16>().is_ok());
    let found = if has_port {
        whole.to_socket_addrs().map(Iterator::collect)
    } else if port_default == 0 {
        return Err(bad("expected HOST:PORT".to_owned()));
    } else {
        (whole.trim_matches(['[', ']']), port_default).to_socket_addrs().map(Iterator::collect)
    };
    let mut all: Vec<SocketAddr> = found.map_err(|e| bad(format!("cannot resolve the address ({e})")))?;
    all.sort_by_key(SocketAddr::is_ipv6);
    Ok(all)
}

/// Resolves `host[:port]` to the addresses at which other nodes could reach this one.
fn reachable_addresses(given: &str, port_default: u16) -> Result<Vec<SocketAddr>, Failed> {
    let found = addresses(given, port_default)?;
    reachable(given, found).map_err(|e| Failed::usage(format!("{e}; nothing was started")))
}

/// The first address that belongs to this machine.
fn own(all: &[SocketAddr], given: &str) -> Result<SocketAddr, Failed> {
    let mine = |address: &&SocketAddr| !address.ip().is_unspecified() && is_own(address.ip());
    all.iter().find(mine).copied().ok_or_else(|| {
        let all: Vec<String> = all.iter().map(|address| address.ip().to_string()).collect();
        Failed::usage(format!(
            "'{given}' resolves to {}, which is not an address of this machine that other nodes can reach; nothing \
             was started",
            all.join(", ")
        ))
    })
}

fn bootstrap(verb: &Serve, prompt: &mut impl Prompt) -> Result<Bootstrap, Failed> {
    match (verb.init, verb.wait, &verb.join[..]) {
        (true, ..) => return Ok(Bootstrap::Init),
        (_, true, _) => return Ok(Bootstrap::Wait),
        (_, _, [_, ..]) => return Ok(Bootstrap::Join(verb.join.clone())),
        (false, false, []) if verb.like == Some(Like::Raftdb) => return Ok(Bootstrap::Init),
        (false, false, []) => {}
    }
    let cannot_prompt = || {
        Failed::usage(
            "this node is not in a cluster, and pkgctl cannot prompt for what to do: use --init to create one, \
             --join HOST[:PORT] to join one, or --wait to wait to be added from a member; nothing was started"
                .to_owned(),
        )
    };
    loop {
        match prompt.ask("Initialize or join? [ij] ").ok_or_else(cannot_prompt)?.as_str() {
            "i" => return Ok(Bootstrap::Init),
            "j" => {
                let server = prompt.ask("Server to join: ").ok_or_else(cannot_prompt)?;
                return Ok(Bootstrap::Join(vec![server]));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    struct Answers(Vec<&'static str>, Vec<String>);

    impl Prompt for Answers {
        fn ask(&mut self, question: &str) -> Option<String> {
            self.1.push(question.to_owned());
            (!self.0.is_empty()).then(|| self.0.remove(0).to_owned())
        }
    }

    fn home() -> (tempfile::TempDir, Home) {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(dir.path()).unwrap();
        (dir, home)
    }

    fn verb(words: &str) -> Serve {
        Serve::parse_from(std::iter::once("serve").chain(words.split_whitespace()))
    }

    fn resolve_with(words: &str, answers: &[&'static str]) -> (Result<(Node, Bootstrap), Failed>, Vec<String>) {
        let (_dir, home) = home();
        let mut answers = Answers(answers.to_vec(), Vec::new());
        (resolve(&home, &verb(words), &mut answers), answers.1)
    }

    #[test]
    fn raftd_prompts_configure_a_node() {
        let (made, asked) = resolve_with("--like raftd", &["localhost:4001", "x", "i"]);
        let (node, bootstrap) = made.unwrap();
        assert_eq!(asked, [ADDRESS_PROMPT, "Initialize or join? [ij] ", "Initialize or join? [ij] "]);
        assert_eq!((node.name.as_str(), bootstrap), ("localhost-4001", Bootstrap::Init));
        assert_eq!(node.http, Some("127.0.0.1:4001".parse().unwrap()));
        assert_eq!(node.listen, "127.0.0.1:5001".parse().unwrap());
        let (made, asked) = resolve_with("--like raftd", &["localhost:4002", "j", "localhost:4001"]);
        assert_eq!(made.unwrap().1, Bootstrap::Join(vec!["localhost:4001".to_owned()]));
        assert_eq!(asked.last().unwrap(), "Server to join: ");
    }

    #[test]
    fn unauthenticated_http_needs_its_own_answer_and_is_not_offered_to_a_witness() {
        for (words, answer, http, questions) in [
            ("--init", "", None, 2),
            ("--init", "localhost:4002", Some(4002), 2),
            ("--witness --join localhost:9", "localhost:4002", None, 1),
        ] {
            let (made, asked) = resolve_with(words, &["localhost:4001", answer]);
            let node = made.unwrap().0;
            assert_eq!(node.listen.port(), 4001);
            assert_eq!(node.http.map(|address| address.port()), http);
            assert_eq!(asked.len(), questions);
        }
    }

    #[test]
    fn missing_or_invalid_options_are_usage_errors_without_a_terminal() {
        for (words, expected) in [
            ("", "--raft-addr"),
            ("--raft-addr localhost:5001", "--init to create one"),
            ("--raft-addr localhost:5001 --http-addr localhost", "expected HOST:PORT"),
            ("--raft-addr localhost:5001 --http-addr localhost:5001 --init", "cannot be both"),
            ("--raft-addr 192.0.2.1 --init", "not an address of this machine"),
            ("--raft-addr no.such.host.invalid:1 --init", "cannot resolve"),
        ] {
            let refused = resolve_with(words, &[]).0.unwrap_err();
            assert!(refused.message.contains(expected) && refused.number() == 2, "{words}: {}", refused.message);
        }
    }

    #[test]
    fn raftdb_has_its_own_defaults_and_makes_a_cluster_unless_it_is_to_join() {
        let (node, bootstrap) = resolve_with("--like raftdb --id node01", &[]).0.unwrap();
        assert_eq!(
            (node.listen.port(), node.http.map(|http| http.port()), bootstrap),
            (8089, Some(8091), Bootstrap::Init)
        );
        let joins = resolve_with("--like raftdb --id node02 --join localhost:8091", &[]).0.unwrap().1;
        assert_eq!(joins, Bootstrap::Join(vec!["localhost:8091".to_owned()]));
        assert_eq!(resolve_with("--raft-addr 127.0.0.1 --wait", &[]).0.unwrap().0.listen.port(), PORT_DEFAULT);
    }

    #[test]
    fn existing_node_keeps_its_settings_without_prompting() {
        let (_dir, home) = home();
        let first = verb("--like raftdb --id node01");
        let (node, _) = resolve(&home, &first, &mut Answers(vec![], vec![])).unwrap();
        home.write(&node).unwrap();
        std::fs::create_dir_all(home.places.state_dir()).unwrap();
        std::fs::write(home.places.state_dir().join("node.json"), "{}").unwrap();
        for words in ["", "--like raftdb --id node01 --join localhost:9", "--raft-addr localhost:8089 --init"] {
            let (again, bootstrap) = resolve(&home, &verb(words), &mut Answers(vec![], vec![])).unwrap();
            assert_eq!((&again, bootstrap), (&node, Bootstrap::Done));
        }
        for words in ["--id node02", "--raft-addr localhost:8090", "--http-addr localhost:8092"] {
            let refused = resolve(&home, &verb(words), &mut Answers(vec![], vec![])).unwrap_err();
            assert!(refused.message.contains("different directory"), "{}", refused.message);
        }
    }
}
