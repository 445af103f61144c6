//! Health check settings: the `check` table of a resource. The supervisor evaluates the results.

mod http;
mod read_http;

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

pub use self::http::HttpCheck;
pub(crate) use self::http::{Login, Trust};
use super::file::keys::kind_of;
use super::file::{At, Diagnostics, Keys};
use super::kind::{Field, Schema, mask_arguments, program};
use super::problem::quoted;
use super::{Millis, foreign};

/// The keys of a `check` table.
pub static FIELDS: &[Field] = &[
    Field::new("tcp", "string `ADDRESS:PORT`", "none", "passes if the address accepts a connection"),
    Field::new(
        "http",
        "string `http://ADDRESS:PORT/PATH` or `https://…`",
        "none",
        "passes if a GET request returns `status` and a complete body",
    ),
    Field::new(
        "command",
        "list of strings",
        "none",
        "passes on exit code 0; runs with a `program` resource's user and environment, and as root for other kinds",
    ),
    Field::new(
        "on_host",
        "true or false",
        "`false`",
        "run `command` [outside the resource's namespace](#commands-on-the-host)",
    ),
    Field::new(
        "status",
        "code, range or list",
        "`200`",
        "accepted status codes: `204`, `\"2xx\"`, `[\"200-399\", 401]`",
    ),
    Field::new("body", "string", "none", "text that the response must contain"),
    Field::new("body_regex", "string", "none", "regular expression that must match somewhere in the response"),
    Field::new("headers", "table of strings or files", "empty", "additional request headers"),
    Field::new("username", "string", "none", "user for basic authentication; `USER:PASSWORD@` in the URL also works"),
    Field::new("password", "string or file", "empty", "password for basic authentication"),
    Field::new("token", "string or file", "none", "bearer token"),
    Field::new(
        "server_name",
        "host name",
        "the address",
        "name for the `Host` header, SNI and certificate verification",
    ),
    Field::new(
        "ca_file",
        "absolute path",
        "the system's CAs",
        "PEM file with the CA or the self-signed server certificate",
    ),
    Field::new("insecure", "true or false", "`false`", "accept any server certificate"),
    Field::new("every", "duration, 100 ms to 1 day", "`\"10s\"`", "pause between checks"),
    Field::new("timeout", "duration, 10 ms to 1 h", "`\"5s\"`", "time limit for one check"),
    Field::new("failures", "1 to 100", "`3`", "consecutive failures that make the resource unhealthy"),
];

const EXAMPLE: &str = "check = { tcp = \"127.0.0.1:5432\" }";
const TCP: &str = "tcp = \"127.0.0.1:5432\"";
const EVERY_DEFAULT: Millis = Millis::from_secs(10);
const EVERY_MIN: Millis = Millis(100);
const EVERY_MAX: Millis = Millis::from_secs(24 * 3600);
pub(crate) const TIMEOUT_DEFAULT: Millis = Millis::from_secs(5);
const TIMEOUT_MIN: Millis = Millis(10);
/// Longest time for one check.
pub(crate) const TIMEOUT_MAX: Millis = Millis::from_secs(3600);
const FAILURES_DEFAULT: u32 = 3;
const FAILURES_MAX: u32 = 100;

/// A resource's health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    pub question: CheckMethod,
    /// From the end of one check to the next.
    pub every: Millis,
    /// A check that takes longer has failed.
    pub timeout: Millis,
    /// Consecutive failures after which the resource is unhealthy.
    pub failures: u32,
}

/// The method of a health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckMethod {
    /// The address must accept a TCP connection.
    Tcp(SocketAddr),
    /// A plain HTTP GET must return the expected status.
    Http(Page),
    /// The command must exit with 0.
    Command(Vec<String>),
    /// The resource kind's built-in check, such as an OCF agent's `monitor`.
    Own,
    /// An HTTP check with TLS, headers, authentication, status ranges or body matching.
    Request(Box<HttpCheck>),
    /// The command runs outside the leash, and must exit with 0.
    HostCommand(Vec<String>),
}

impl CheckMethod {
    /// The address that the check connects to.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(address) => Some(*address),
            Self::Http(page) => Some(page.address),
            Self::Request(request) => Some(request.address),
            Self::Command(_) | Self::HostCommand(_) | Self::Own => None,
        }
    }

    /// Hides everything that may be a secret.
    pub(super) fn mask(&mut self) {
        match self {
            Self::Http(page) => http::mask_path(&mut page.path),
            Self::Request(request) => request.mask(),
            Self::Command(command) | Self::HostCommand(command) => mask_arguments(command),
            Self::Tcp(_) | Self::Own => {}
        }
    }
}

/// The URL and expected status of a plain HTTP check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub address: SocketAddr,
    /// From the first `/` on, with the query.
    pub path: String,
    /// The expected status code.
    pub status: u16,
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "http://{}{}", self.address, self.path)
    }
}

impl Check {
    /// The check as a TOML table.
    pub fn value(&self) -> Value {
        let mut table = toml::Table::new();
        match &self.question {
            CheckMethod::Tcp(address) => drop(table.insert("tcp".into(), address.to_string().into())),
            CheckMethod::Http(page) => {
                table.insert("http".into(), page.to_string().into());
                table.insert("status".into(), i64::from(page.status).into());
            }
            CheckMethod::Request(request) => {
                table.extend(request.values().into_iter().map(|(key, value)| (key.to_owned(), value)));
            }
            CheckMethod::Command(command) => drop(table.insert("command".into(), command.clone().into())),
            CheckMethod::HostCommand(command) => {
                table.insert("command".into(), command.clone().into());
                table.insert("on_host".into(), true.into());
            }
            CheckMethod::Own => {}
        }
        table.insert("every".into(), self.every.to_string().into());
        table.insert("timeout".into(), self.timeout.to_string().into());
        table.insert("failures".into(), i64::from(self.failures).into());
        table.into()
    }
}

/// Parses a resource's `check`. Returns `None` if it is invalid, or if it is absent and the kind has no built-in check.
pub fn read(resource: &Keys<'_>, schema: &Schema, report: &mut Diagnostics) -> Option<Check> {
    // A table under a foreign name is reported as an unknown key. Reading it shows its other problems in the same run.
    let is_alias = |key: &str| foreign::key(foreign::RESOURCE, &["check"], key).is_some() && !schema.has(key);
    let alias = || resource.get(resource.iter().find(|(key, value)| value.is_table() && is_alias(key))?.0);
    let Some(value) = resource.get("check").or_else(alias) else {
        let own = Check {
            question: CheckMethod::Own,
            every: EVERY_DEFAULT,
            timeout: TIMEOUT_DEFAULT,
            failures: FAILURES_DEFAULT,
        };
        return schema.asks_itself.then_some(own);
    };
    let DeValue::Table(table) = value.get_ref() else {
        let what = format!("'check' must be a table, not {}", kind_of(value.get_ref()));
        report.add(
            value.span(),
            what,
            foreign::check(value.get_ref()).unwrap_or_else(|| format!("write for example {EXAMPLE}")),
        );
        return None;
    };
    let keys = Keys::new(table, value.span(), "a check");
    let known: Vec<&str> = FIELDS.iter().map(|field| field.key).collect();
    keys.check(&known, |key| foreign::remedy(foreign::CHECK, &keys, &known, key), report);
    let question = question(&keys, schema, report);
    let every = keys.duration("every", EVERY_DEFAULT, EVERY_MIN..=EVERY_MAX, report);
    let timeout = keys.duration("timeout", TIMEOUT_DEFAULT, TIMEOUT_MIN..=TIMEOUT_MAX, report);
    let failures = keys.number("failures", FAILURES_DEFAULT, 1..=FAILURES_MAX, report);
    Some(Check { question: question?, every, timeout, failures })
}

fn question(keys: &Keys<'_>, schema: &Schema, report: &mut Diagnostics) -> Option<CheckMethod> {
    let http_keys: Vec<_> = read_http::KEYS.into_iter().filter_map(|key| Some((key, keys.get(key)?))).collect();
    let asked: Vec<&str> = ["tcp", "http", "command"].into_iter().filter(|key| keys.get(key).is_some()).collect();
    if let Some(value) = keys.get("on_host")
        && !asked.contains(&"command")
    {
        report.add(value.span(), "'on_host' applies only to command checks", "remove it");
    }
    if asked.is_empty() && schema.asks_itself && http_keys.is_empty() {
        return Some(CheckMethod::Own);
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
    if only != "http" {
        for (key, value) in http_keys {
            report.add(
                value.span(),
                format!("'{key}' applies only to http checks, but this check uses {only}"),
                "remove it",
            );
        }
    }
    match only {
        "tcp" => keys.text("tcp", TCP, report).and_then(|given| address(&given, report)).map(CheckMethod::Tcp),
        "http" => read_http::read(keys, report).map(HttpCheck::into_question),
        _ if !schema.has_processes => {
            let value = keys.get("command")?;
            let what = "only program, script, ocf, systemd and container resources accept a command check";
            report.add(
                value.span(),
                what,
                "use a tcp or http check, or move the check to a program resource of this package",
            );
            None
        }
        _ if keys.truth("on_host", false, report) => program::command(keys, report).map(CheckMethod::HostCommand),
        _ => program::command(keys, report).map(CheckMethod::Command),
    }
}

/// Parses `ADDRESS:PORT`. Host names are refused: each check would need a lookup, which can fail independently of the
/// resource.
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
    fn one_line_checks_round_trip() {
        for check in [
            "{ tcp = \"127.0.0.1:5432\" }",
            "{ tcp = \"[fd00::7]:80\", every = \"1s\", timeout = \"500ms\", failures = 1 }",
            "{ http = \"http://10.0.0.7:8080/a?b=c\", status = 204 }",
            "{ http = \"https://u:p%40@[::1]?a\", status = [\"2xx\", 401], insecure = true, body = \"a\", body_regex = 'b+' }",
            "{ http = \"https://10.0.0.7\", ca_file = \"/ca\", server_name = \"a.test\", token = { file = \"/t\" } }",
            "{ http = \"http://localhost\", headers = { A = \"b\", C = { file = \"/d\" } }, username = \"u\" }",
            "{ http = \"http://[fe80::1%2]:80/a/../b\" }",
            "{ command = [\"/usr/bin/pg_isready\", \"-q\"] }",
            "{ command = ['/usr/bin/pgrep', 'nginx'], on_host = true }",
        ] {
            let package = read(check);
            assert!(package.resources[0].check.is_some());
            assert_eq!(parse("p", &to_toml(&package)).unwrap(), package, "{check}");
        }
    }

    #[test]
    fn masking_hides_paths_headers_and_credentials() {
        for check in [
            "{ http = \"http://127.0.0.1/SECRET?token=SECRET\" }",
            "{ http = \"https://SECRET:SECRET@127.0.0.1/?SECRET\", headers = { X-Key = \"SECRET\" } }",
            "{ http = \"http://127.0.0.1/\", token = \"SECRET\" }",
        ] {
            let shown = serde_json::to_string(&read(check).masked()).unwrap();
            assert!(!shown.contains("SECRET") && shown.contains("127.0.0.1"), "{shown}");
        }
    }

    #[test]
    fn equivalent_spellings_give_equal_checks() {
        assert_eq!(read("{ tcp = \"localhost:80\" }"), read("{ tcp = \"127.0.0.1:80\" }"));
        assert_eq!(read("{ http = \"http://127.0.0.1\" }"), read("{ http = \"http://127.0.0.1:80/\" }"));
    }

    #[test]
    fn an_invalid_check_is_reported_with_a_remedy() {
        for (check, words) in [
            ("\"tcp\"", "must be a table"),
            ("{ tcp = '127.0.0.1:1', on_host = true }", "only to command checks"),
            ("{ every = \"1s\" }", "has no method"),
            ("{ tcp = \"127.0.0.1:1\", command = [\"/x\"] }", "more than one method"),
            ("{ tcp = \"db.example:5432\" }", "host names are not supported"),
            ("{ tcp = \"127.0.0.1\" }", "127.0.0.1:5432"),
            ("{ tcp = \"127.0.0.1:1\", status = 200 }", "'status' applies only to http"),
            ("{ tcp = \"127.0.0.1:1\", body = \"a\" }", "'body' applies only to http"),
            ("{ http = \"ftp://127.0.0.1/\" }", "must be an HTTP URL"),
            ("{ http = \"http://127.0.0.1/\", status = \"299-200\" }", "from 100 to 599"),
            ("{ http = \"http://127.0.0.1/\", status = [] }", "from 100 to 599"),
            ("{ http = \"http://127.0.0.1/\", body_regex = \"(\" }", "not a valid regular expression"),
            ("{ http = \"http://127.0.0.1/\", headers = { \"a b\" = \"c\" } }", "not a valid header name"),
            ("{ http = \"http://127.0.0.1/\", headers = { a = \"b\\nc: d\" } }", "control character"),
            ("{ http = \"http://127.0.0.1/\", password = \"p\" }", "requires 'username'"),
            ("{ http = \"http://u:p@127.0.0.1/\", token = \"t\" }", "more than one kind of authentication"),
            ("{ http = \"http://127.0.0.1/\", insecure = true }", "requires an https:// URL"),
            ("{ http = \"https://127.0.0.1/\", insecure = true, ca_file = \"/ca\" }", "has no effect"),
            ("{ http = \"https://127.0.0.1/\", server_name = \"a:1\" }", "not a host name"),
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
