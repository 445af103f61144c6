//! Translates `vrrp_script` and `vrrp_track_process` into health checks.

use super::syntax::Directive;
use crate::import::command::{
    has_operators, is_active, lists_processes, probed_service, process_list_warning, program_of, tests_host, words,
};
use crate::import::draft::{ImportOutcome, Imported, Part};
use crate::package::Millis;

/// The default interval of a script.
const EVERY: Millis = Millis::from_secs(1);
/// The range of a health check's interval and timeout.
const CHECK_LIMITS: (Millis, Millis) = (Millis(100), Millis::from_secs(3600));

/// A script or process that an instance tracks.
#[derive(Clone, Debug, PartialEq)]
pub struct Tracked {
    pub line: usize,
    pub name: String,
    script: String,
    process: Option<String>,
    user: Option<String>,
    /// The priority adjustment. None if a failure removes the address immediately.
    weight: Option<i64>,
    /// Whether a failure of the script counts as healthy.
    is_reversed: bool,
    every: Millis,
    timeout: Millis,
    failures: i64,
}

/// Resolves the track lists of an instance or sync group against the definitions in `all`.
pub fn read(file: &str, tracking: &Directive, all: &[Directive], imported: &mut Imported) -> Vec<Tracked> {
    let default_user =
        all.iter().filter(|directive| directive.keyword() == "global_defs").find_map(|e| e.word("script_user"));
    let wanted = |list: &'static str, block: &'static str| tracking.listed(list).map(move |line| (line, block));
    let mut found = Vec::new();
    for (line, block) in wanted("track_script", "vrrp_script").chain(wanted("track_process", "vrrp_track_process")) {
        let name = line.consume(1).keyword();
        let Some(directive) = all
            .iter()
            .find(|directive| directive.keyword() == block && directive.words.get(1).is_some_and(|word| word == name))
        else {
            imported.note(
                (file, line.line),
                ImportOutcome::LeftOut,
                name,
                format!("the file has no {block} with that name"),
            );
            continue;
        };
        directive.consume(2);
        // The instance can override the definition: `balancer weight -5 reverse`.
        let (weight, is_reversed) = [directive.last("weight").and_then(|line| weight(line, 0)), weight(line, 1)]
            .into_iter()
            .flatten()
            .last()
            .unwrap_or_default();
        let time = |keyword| directive.read(keyword, seconds).map(|time| time.clamp(CHECK_LIMITS.0, CHECK_LIMITS.1));
        let every = time("interval").unwrap_or(EVERY);
        let script = directive.word("script").unwrap_or_default().to_owned();
        if has_operators(&script) {
            let why = "pkgctl runs this command in a shell, as in keepalived 1; keepalived 2 passes `|`, `&&` and \
                 `>` to the program as arguments";
            imported.note((file, directive.line), ImportOutcome::Differs, name, why);
        }
        if script.contains("${_") {
            let why =
                "pkgctl does not expand ${_NAME}: replace keepalived's predefined parameter in the check's command";
            imported.note((file, directive.line), ImportOutcome::ToFillIn, name, why);
        }
        directive.read("rise", |count| (count == "1").then_some(()));
        found.push(Tracked {
            line: directive.line,
            name: name.to_owned(),
            script,
            process: directive.word("process").map(|path| program_of(path).to_owned()),
            user: directive.word("user").or(default_user).filter(|user| *user != "root").map(str::to_owned),
            weight: (weight != 0).then_some(weight),
            is_reversed,
            every,
            timeout: time("timeout").unwrap_or(every),
            failures: directive
                .read("fall", |word| word.parse().ok().filter(|count| (1..=100).contains(count)))
                .unwrap_or(1),
        });
    }
    found
}

/// Consumes `weight N [reverse|noreverse]`, starting at the word with index `start`.
fn weight(line: &Directive, start: usize) -> Option<(i64, bool)> {
    let [keyword, number, rest @ ..] = line.words.get(start..)? else { return None };
    let weight = number.parse().ok().filter(|_| keyword == "weight")?;
    let direction = rest.first().filter(|word| matches!(word.as_str(), "reverse" | "noreverse"));
    line.consume(start + 2 + usize::from(direction.is_some()));
    Some((weight, direction.is_some_and(|word| word == "reverse")))
}

impl Tracked {
    /// The service name, if this only tests whether that service is running.
    pub fn service(&self) -> Option<&str> {
        self.process.as_deref().or_else(|| probed_service(&self.script))
    }

    /// Compares two definitions, ignoring their line numbers.
    pub fn is_same(&self, other: &Self) -> bool {
        *self == Self { line: self.line, ..other.clone() }
    }

    /// The service that this tests, among those that are started only on the owner.
    pub fn tested_service<'s>(&self, started: &[&'s str]) -> Option<&'s str> {
        if let Some(service) = self.service() {
            return started.iter().copied().find(|started| *started == service);
        }
        if self.is_reversed || tests_host(&self.script) {
            return None;
        }
        let is_named = |service: &&&str| self.script.contains(**service) || self.name.contains(**service);
        // Default to the service that starts last, because the others are running by then.
        started.iter().find(is_named).or(started.last()).copied()
    }

    /// Converts this to the health check of a service that runs only on the owner. None if it tests for processes,
    /// which the resource already monitors.
    pub fn check_of(&self, file: &str, service: &str, imported: &mut Imported) -> Option<toml::Table> {
        if self.service().is_some() {
            return None;
        }
        if lists_processes(&self.script) {
            let why = format!(
                "pkgctl already monitors whether {service} is running. If this script tests more than that, add the \
                 rest as a health check"
            );
            imported.note((file, self.line), ImportOutcome::Differs, &self.name, why);
            return None;
        }
        let user =
            self.user.as_ref().map(|user| format!(" It ran as {user} and now runs as root.")).unwrap_or_default();
        let why = format!(
            "imported as the health check of {service}, which runs only on the owner.{user} If it tests the machine \
             rather than {service}, make it a program resource with on = \"every-node\""
        );
        imported.note((file, self.line), ImportOutcome::Differs, &self.name, why);
        self.report_process_listing(file, imported);
        self.report_weight(file, "the package fails over when this check fails. Delete the check", imported);
        Some(self.check(words(&self.script)))
    }

    /// Converts this to a placeholder resource with a health check.
    pub fn part(&self, file: &str, imported: &mut Imported) -> Part {
        let service = self.service();
        let command = match service {
            Some(service) => {
                let why = format!(
                    "checked with `systemctl is-active {service}`: correct the name if the unit has a different one"
                );
                imported.note((file, self.line), ImportOutcome::Differs, &self.name, why);
                is_active(service)
            }
            None => {
                self.report_process_listing(file, imported);
                words(&self.script)
            }
        };
        self.report_weight(file, "the address fails over when this check fails. Delete the resource", imported);
        let command = match (self.is_reversed, service) {
            (false, _) => command,
            (true, Some(_)) => words(&format!("! {}", command.join(" "))),
            (true, None) => words(&format!("! ( {} )", self.script)),
        };
        let user = self.user.clone().filter(|_| service.is_none());
        Part::placeholder(&self.name, user, self.check(command))
    }

    fn check(&self, command: Vec<String>) -> toml::Table {
        let mut check = toml::Table::new();
        check.insert("command".to_owned(), command.into());
        check.insert("every".to_owned(), self.every.to_string().into());
        check.insert("timeout".to_owned(), self.timeout.to_string().into());
        check.insert("failures".to_owned(), self.failures.into());
        check
    }

    fn report_process_listing(&self, file: &str, imported: &mut Imported) {
        if let Some(whether) = process_list_warning(&self.script) {
            let why = "make it probe a port or use `systemctl is-active`: the health check of a program \
                       resource sees only the processes of that resource";
            imported.note((file, self.line), ImportOutcome::Differs, &self.name, format!("{whether} {why}"));
        }
    }

    fn report_weight(&self, file: &str, here: &str, imported: &mut Imported) {
        if let Some(weight) = &self.weight {
            let why =
                format!("weight {weight} only adjusted the VRRP priority; in pkgctl {here} if you do not want that");
            imported.note((file, self.line), ImportOutcome::Differs, &self.name, why);
        }
    }
}

/// A time in seconds, which can have a fraction.
pub fn seconds(text: &str) -> Option<Millis> {
    let time = std::time::Duration::try_from_secs_f64(text.parse().ok()?).ok()?;
    Some(Millis(u64::try_from(time.as_millis()).ok()?))
}
