//! Parses and classifies the command lines in other cluster managers' configurations.

/// Shell metacharacters.
const SHELL_METACHARACTERS: &[char] =
    &['|', '&', ';', '<', '>', '(', ')', '$', '`', '"', '\'', '*', '?', '[', '~', '=', '\\', '\n'];

/// Converts a command line to an argument vector, using `/bin/sh -c` if it needs a shell.
pub fn words(line: &str) -> Vec<String> {
    let line = line.trim();
    if line.starts_with('/') && !line.contains(SHELL_METACHARACTERS) {
        return line.split_whitespace().map(str::to_owned).collect();
    }
    ["/bin/sh", "-c", line].map(str::to_owned).to_vec()
}

/// Whether a line has pipes, redirections or command lists outside quotes.
pub(crate) fn has_operators(line: &str) -> bool {
    line.split(['"', '\'']).step_by(2).any(|unquoted| unquoted.contains(['|', '&', ';', '<', '>', '`']))
}

/// The last component of a program's path.
pub fn program_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// The service name, if the line only tests whether that service is running.
pub(crate) fn probed_service(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace().filter(|word| !word.contains("/dev/null"));
    let program = words.next()?;
    let wanted = match program_of(program) {
        "killall" => words.next().filter(|word| *word == "-0").and_then(|_| words.next()),
        "pidof" | "pgrep" => words.find(|word| !word.starts_with('-')),
        "systemctl" => {
            words.next().filter(|word| *word == "is-active").and_then(|_| words.find(|word| !word.starts_with('-')))
        }
        "service" => {
            let name = words.next();
            words.next().filter(|word| *word == "status").and(name)
        }
        _ => None,
    };
    let name = program_of(wanted?);
    let name = name.trim_suffix(".service");
    let is_alone = words.next().is_none();
    (is_alone && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b'@' | b':')))
        .then_some(name)
}

fn shell_words(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| c.is_whitespace() || SHELL_METACHARACTERS.contains(&c)).filter(|word| !word.is_empty())
}

/// Whether any part of a line runs a program that lists processes.
pub(crate) fn lists_processes(line: &str) -> bool {
    shell_words(line).any(|word| matches!(program_of(word), "killall" | "pidof" | "pgrep" | "ps"))
}

/// Whether a line tests the host or its network, such as a gateway, file or link, rather than a service.
pub(crate) fn tests_host(line: &str) -> bool {
    const HOST_TESTS: &[&str] = &[
        "[",
        "arping",
        "cat",
        "df",
        "ethtool",
        "false",
        "fping",
        "grep",
        "ip",
        "mountpoint",
        "ping",
        "ping6",
        "stat",
        "test",
        "true",
    ];
    let mut words = line.split_whitespace().filter(|word| !matches!(*word, "!" | "timeout"));
    let program = words.find(|word| !word.starts_with(|c: char| c.is_ascii_digit())).map(program_of);
    program.is_some_and(|program| HOST_TESTS.contains(&program))
}

/// The service name, if the line only starts or restarts that service.
pub fn starts(line: &str) -> Option<&str> {
    parse_service_command(line).filter(|(verb, _)| matches!(*verb, "start" | "restart")).map(|(_, unit)| unit)
}

/// The service name, if the line only stops that service.
pub fn stops(line: &str) -> Option<&str> {
    parse_service_command(line).filter(|(verb, _)| *verb == "stop").map(|(_, unit)| unit)
}

/// Parses a plain `systemctl`, `service` or init script call into its action and service.
fn parse_service_command(line: &str) -> Option<(&str, &str)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (verb, unit) = match words.as_slice() {
        [program, verb, unit] if program_of(program) == "systemctl" => (*verb, *unit),
        [program, unit, verb] if program_of(program) == "service" => (*verb, *unit),
        [script, verb] if script.starts_with("/etc/init.d/") => (*verb, program_of(script)),
        _ => return None,
    };
    Some((verb, unit.trim_suffix(".service")))
}

/// The command that tests whether a systemd service is active.
pub fn is_active(service: &str) -> Vec<String> {
    ["/usr/bin/systemctl", "is-active", "--quiet", service].map(str::to_owned).to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_command_is_split_and_others_use_a_shell() {
        assert_eq!(words(" /usr/bin/check -p  80 "), ["/usr/bin/check", "-p", "80"]);
        for line in ["ss -ltn | grep :80", "/bin/a && /bin/b", "/bin/a \"b c\"", "curl localhost"] {
            assert_eq!(words(line), ["/bin/sh", "-c", line]);
        }
    }

    #[test]
    fn process_probe_yields_its_service_name() {
        let looks = [
            "killall -0 haproxy",
            "/usr/bin/killall -0 haproxy",
            "pidof haproxy",
            "pgrep -x haproxy",
            "/bin/pidof /usr/sbin/haproxy",
            "systemctl is-active --quiet haproxy",
            "service haproxy status",
            "pidof haproxy >/dev/null",
        ];
        for line in looks {
            assert_eq!(probed_service(line), Some("haproxy"), "{line}");
        }
        for line in ["killall haproxy", "pidof haproxy || exit 1", "/etc/keepalived/check.sh", "", "curl -f localhost"]
        {
            assert_eq!(probed_service(line), None, "{line}");
        }
    }

    #[test]
    fn a_line_that_starts_a_service_names_it() {
        for line in ["/bin/systemctl start nginx.service", "service nginx start", "/etc/init.d/nginx start"] {
            assert_eq!(starts(line), Some("nginx"), "{line}");
        }
        for line in ["/etc/keepalived/master.sh", "systemctl stop nginx", "systemctl start nginx php-fpm"] {
            assert_eq!(starts(line), None, "{line}");
        }
    }

    #[test]
    fn host_tests_are_distinguished_from_service_tests() {
        for line in ["/bin/ping -c1 10.0.0.1", "test -e /etc/maintenance", "! test -e /x", "timeout 2 ping -c1 gw"] {
            assert!(tests_host(line), "{line}");
        }
        for line in ["curl -f localhost", "/usr/bin/nc -z localhost 80", "/etc/keepalived/check.sh", ""] {
            assert!(!tests_host(line), "{line}");
        }
    }
}
