//! How a resource's health is asked: `check` in a package file. The answers are judged by its supervisor.

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use super::Millis;
use super::file::keys::kind_of;
use super::file::{At, Diagnostics, Keys};
use super::kind::{Field, Schema, program};
use super::problem::quoted;

/// Its keys.
pub static FIELDS: &[Field] = &[
    Field::new("tcp", "string `ADDRESS:PORT`", "none", "passes if the address accepts a connection"),
    Field::new("http", "string `http://ADDRESS:PORT/PATH`", "none", "passes if a GET request returns `status`"),
    Field::new(
        "command",
        "list of strings",
        "none",
        "passes on exit code 0; runs alongside the program, with its user and environment",
    ),
    Field::new("status", "100 to 599", "`200`", "expected HTTP status code"),
    Field::new("every", "duration, 100 ms to 1 day", "`\"10s\"`", "pause between checks"),
    Field::new("timeout", "duration, 10 ms to 1 h", "`\"5s\"`", "time limit for one check"),
    Field::new("failures", "1 to 100", "`3`", "consecutive failures that make the resource unhealthy"),
];

const EXAMPLE: &str = "check = { tcp = \"127.0.0.1:5432\" }";
const TCP: &str = "tcp = \"127.0.0.1:5432\"";
const HTTP: &str = "http = \"http://127.0.0.1:8080/health\"";
const EVERY_DEFAULT: Millis = Millis::from_secs(10);
const EVERY_MIN: Millis = Millis(100);
const EVERY_MAX: Millis = Millis::from_secs(24 * 3600);
const TIMEOUT_DEFAULT: Millis = Millis::from_secs(5);
const TIMEOUT_MIN: Millis = Millis(10);
/// Longest time for one check.
pub const TIMEOUT_MAX: Millis = Millis::from_secs(3600);
const FAILURES_DEFAULT: u32 = 3;
const FAILURES_MAX: u32 = 100;
const STATUS_DEFAULT: u32 = 200;
const URL_MAX_BYTES: usize = 1000;

/// How a resource's health is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// What is asked.
    pub question: Question,
    /// From the end of one check to the next.
    pub every: Millis,
    /// A check that takes longer has failed.
    pub timeout: Millis,
    /// Checks that fail in a row before the resource counts as ill.
    pub failures: u32,
}

/// What is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// Is a connection taken there?
    Tcp(SocketAddr),
    /// Is this answered as it should be?
    Http(Page),
    /// Does this end with exit code 0?
    Command(Vec<String>),
    /// What does it say itself?
    Own,
}

/// What is asked for by HTTP, and the answer that means well.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    /// Who is asked.
    pub address: SocketAddr,
    /// From the first `/` on, with the query.
    pub path: String,
    /// The answer's status.
    pub status: u16,
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}{}", self.address, self.path)
    }
}

impl Check {
    /// As a file has it.
    pub fn value(&self) -> Value {
        let mut table = toml::Table::new();
        match &self.question {
            Question::Tcp(address) => drop(table.insert("tcp".into(), address.to_string().into())),
            Question::Http(page) => {
                table.insert("http".into(), page.to_string().into());
                table.insert("status".into(), i64::from(page.status).into());
            }
            Question::Command(command) => drop(table.insert("command".into(), command.clone().into())),
            Question::Own => {}
        }
        table.insert("every".into(), self.every.to_string().into());
        table.insert("timeout".into(), self.timeout.to_string().into());
        table.insert("failures".into(), i64::from(self.failures).into());
        table.into()
    }
}

/// Reads the `check` of a resource. None where there is none, or something was reported; what says itself how it is has one
/// in any case.
pub fn read(resource: &Keys<'_>, schema: &Schema, report: &mut Diagnostics) -> Option<Check> {
    let Some(value) = resource.get("check") else {
        let own = Check {
            question: Question::Own,
            every: EVERY_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            failures: FAILURES_DEFAULT,
        };
        return schema.asks_itself.then_some(own);
    };
    let DeValue::Table(table) = value.get_ref() else {
        let what = format!("'check' must be a table, not {}", kind_of(value.get_ref()));
        report.add(value.span(), what, format!("write for example {EXAMPLE}"));
        return None;
    };
    let keys = Keys::new(table, value.span(), "a check");
    let known: Vec<&str> = FIELDS.iter().map(|field| field.key).collect();
    keys.check(&known, |_| None, report);
    let question = question(&keys, schema, report);
    let every = keys.duration("every", EVERY_DEFAULT, EVERY_MIN..=EVERY_MAX, report);
    let timeout = keys.duration("timeout", TIMEOUT_DEFAULT, TIMEOUT_MIN..=TIMEOUT_MAX, report);
    let failures = keys.number("failures", FAILURES_DEFAULT, 1..=FAILURES_MAX, report);
    Some(Check { question: question?, every, timeout, failures })
}

fn question(keys: &Keys<'_>, schema: &Schema, report: &mut Diagnostics) -> Option<Question> {
    let status = keys.number("status", STATUS_DEFAULT, 100..=599, report);
    let asked: Vec<&str> = ["tcp", "http", "command"].into_iter().filter(|key| keys.get(key).is_some()).collect();
    if asked.is_empty() && schema.asks_itself && keys.get("status").is_none() {
        return Some(Question::Own);
    }
    let [only] = asked[..] else {
        let what = if asked.is_empty() {
            "the health check has no method"
        } else {
            "the health check has more than one method"
        };
        report.add(
            keys.header.clone(),
            what,
            format!("set exactly one of tcp, http and command, for example {EXAMPLE}"),
        );
        return None;
    };
    if let Some(value) = keys.get("status").filter(|_| only != "http") {
        report.add(
            value.span(),
            format!("'status' applies only to http checks, but this check uses {only}"),
            "remove it",
        );
    }
    match only {
        "tcp" => keys.text("tcp", TCP, report).and_then(|given| address(&given, report)).map(Question::Tcp),
        "http" => {
            let given = keys.text("http", HTTP, report)?;
            let status = u16::try_from(status).ok()?;
            page(&given, status, report).map(Question::Http)
        }
        _ if !schema.has_processes => {
            let value = keys.get("command")?;
            let what = "a command check requires a resource that runs processes";
            report.add(
                value.span(),
                what,
                "use a tcp or http check, or move the check to a program resource of this package",
            );
            None
        }
        _ => program::command(keys, report).map(Question::Command),
    }
}

/// An address with its port; names would have to be looked up each time, and fail for reasons of their own.
fn address(given: &At<&str>, report: &mut Diagnostics) -> Option<SocketAddr> {
    let found = socket_address(given.get_ref());
    if found.is_none() {
        let what = format!("{} is not an IP address with a port", quoted(given.get_ref()));
        report.add(
            given.span(),
            what,
            format!("write for example {TCP}, or \"[::1]:5432\"; host names are not supported"),
        );
    }
    found
}

fn socket_address(given: &str) -> Option<SocketAddr> {
    let here = given.strip_prefix("localhost:").map(|port| format!("127.0.0.1:{port}"));
    here.as_deref().unwrap_or(given).parse().ok().filter(|address: &SocketAddr| address.port() != 0)
}

fn page(given: &At<&str>, status: u16, report: &mut Diagnostics) -> Option<Page> {
    let url = *given.get_ref();
    let rest = url.strip_prefix("http://");
    let (host, path) = rest.map(|rest| rest.split_at(rest.find('/').unwrap_or(rest.len()))).unwrap_or_default();
    let path = if path.is_empty() { "/" } else { path };
    let with_port = if host.parse::<std::net::IpAddr>().is_ok() || host == "localhost" || host.ends_with(']') {
        format!("{host}:80")
    } else {
        host.to_owned()
    };
    let plain = path.bytes().all(|b| b.is_ascii_graphic()) && url.len() <= URL_MAX_BYTES && !path.contains('#');
    let (what, remedy) = match socket_address(&with_port) {
        Some(address) if plain => return Some(Page { address, path: path.to_owned(), status }),
        _ if url.starts_with("https://") => (
            "uses HTTPS, which http checks do not support",
            "use a command check, for example [\"/usr/bin/curl\", \"--fail\", …]".to_owned(),
        ),
        Some(_) => {
            ("has invalid characters in its path", "percent-encode them, for example %20 for a space".to_owned())
        }
        None => (
            "must be an HTTP URL with an IP address",
            format!("write for example {HTTP}; host names are not supported"),
        ),
    };
    report.add(given.span(), format!("{} {what}", quoted(url)), remedy);
    None
}

#[cfg(test)]
mod tests {
    use super::super::{Package, parse, to_toml};

    fn with(check: &str) -> String {
        format!(
            "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\ncheck = {check}\n"
        )
    }

    fn read(check: &str) -> Package {
        parse("p", &with(check)).unwrap()
    }

    #[test]
    fn a_check_reads_back_as_it_was_given_and_needs_one_line() {
        for check in [
            "{ tcp = \"127.0.0.1:5432\" }",
            "{ tcp = \"[fd00::7]:80\", every = \"1s\", timeout = \"500ms\", failures = 1 }",
            "{ http = \"http://10.0.0.7:8080/a?b=c\", status = 204 }",
            "{ command = [\"/usr/bin/pg_isready\", \"-q\"] }",
        ] {
            let package = read(check);
            assert!(package.resources[0].check.is_some());
            assert_eq!(parse("p", &to_toml(&package)).unwrap(), package, "{check}");
        }
    }

    #[test]
    fn what_means_the_same_is_the_same() {
        assert_eq!(read("{ tcp = \"localhost:80\" }"), read("{ tcp = \"127.0.0.1:80\" }"));
        assert_eq!(read("{ http = \"http://127.0.0.1\" }"), read("{ http = \"http://127.0.0.1:80/\" }"));
    }

    #[test]
    fn a_bad_check_is_told_with_the_right_one() {
        for (check, words) in [
            ("\"tcp\"", "must be a table"),
            ("{ every = \"1s\" }", "has no method"),
            ("{ tcp = \"127.0.0.1:1\", command = [\"/x\"] }", "more than one method"),
            ("{ tcp = \"db.example:5432\" }", "host names are not supported"),
            ("{ tcp = \"127.0.0.1\" }", "127.0.0.1:5432"),
            ("{ tcp = \"127.0.0.1:1\", status = 200 }", "'status' applies only to http"),
            ("{ http = \"https://127.0.0.1/\" }", "curl"),
            ("{ http = \"http://web/\" }", "host names are not supported"),
            ("{ http = \"http://127.0.0.1/a b\" }", "%20"),
            ("{ command = \"/x -f\" }", "must be a list"),
            ("{ tcp = \"127.0.0.1:1\", evry = \"1s\" }", "did you mean 'every'?"),
            ("{ tcp = \"127.0.0.1:1\", failures = 0 }", "from 1 to 100"),
        ] {
            let found = parse("p", &with(check)).unwrap_err();
            assert!(found.count() == 1 && found.to_string().contains(words), "{check}: {found}");
        }
        let address = with("{ command = [\"/x\"] }").replace(
            "kind = \"program\"\ncommand = [\"/x\"]\n",
            "kind = \"ip\"\naddress = \"10.0.0.7/24\"\ndevice = \"eth0\"\n",
        );
        assert!(parse("p", &address).unwrap_err().to_string().contains("move the check to a program"));
    }
}
