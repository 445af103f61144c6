//! The command line and the user of a tracking or notify script.

use super::syntax::Directive;
use crate::import::command::has_operators;
use crate::import::draft::{Conversion, DraftSpec, ImportOutcome};
use crate::package::shell_quoted;

#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    /// The line as configured.
    pub text: String,
    pub command: Vec<String>,
    /// None for root.
    pub user: Option<String>,
}

impl Script {
    pub fn of(command: &[&str]) -> Self {
        Self { text: command.join(" "), command: command.iter().map(|word| (*word).to_owned()).collect(), user: None }
    }

    /// Avoids a shell where possible, because `pgrep -f` would match the shell's own command line.
    pub fn read(
        at: (&str, usize),
        text: &str,
        appended: &[&str],
        user: Option<String>,
        imported: &mut Conversion,
    ) -> Self {
        let mut command = split(text);
        let program = command.first().map_or("", String::as_str);
        if has_operators(text) || matches!(program, "!" | "[[" | "exit") {
            let why = "pkgctl runs this command in a shell, as in keepalived 1; keepalived 2 passes `|`, `&&` and \
                 `>` to the program as arguments";
            imported.note(at, ImportOutcome::Differs, text, why);
            let shell = if text.contains("[[") || text.contains("/dev/tcp/") { "/bin/bash" } else { "/bin/sh" };
            let line = appended.iter().fold(text.to_owned(), |line, word| format!("{line} {}", shell_quoted(word)));
            command = vec![shell.to_owned(), "-c".to_owned(), line];
        } else {
            if !program.starts_with('/') && !program.is_empty() {
                command.insert(0, "/usr/bin/env".to_owned());
            }
            command.extend(appended.iter().map(|word| (*word).to_owned()));
        }
        Self { text: text.to_owned(), command, user }
    }

    pub(crate) fn require_expanded(&self, at: (&str, usize), spec: &mut DraftSpec) {
        if self.text.contains("${_") {
            let why = "pkgctl does not expand ${_NAME}: replace keepalived's predefined parameter in the command";
            spec.must_resolve(at, &self.text, why);
        }
    }
}

/// Consumes `USER [GROUP]` at the given word of a line, and falls back to `script_user`. None for root.
pub fn user<'d>(own: Option<(&'d Directive, usize)>, all: &'d [Directive]) -> Option<String> {
    let read = |(line, index): (&'d Directive, usize)| {
        let user = line.words.get(index)?;
        line.consume(index + 1 + usize::from(line.words.get(index + 1) == Some(user)));
        Some(user)
    };
    let mut globals = all.iter().filter(|directive| directive.keyword() == "global_defs");
    let default = globals.find_map(|global| read((global.last("script_user")?, 1)));
    own.and_then(read).or(default).filter(|user| *user != "root").cloned()
}

/// Splits at whitespace outside quotes. Nothing is expanded.
fn split(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        match (quote, c) {
            (Some(open), _) if open == c => quote = None,
            (_, '\\') => word.get_or_insert_default().extend(characters.next()),
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, _) if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}
