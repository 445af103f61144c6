//! Finds the confidential values in a command's environment, which must be masked in its output.

use super::ProgramSpec;
use crate::engine::membership::fence::secret::secrets_of;
use crate::package::kind::program::OWN_PREFIX;
use crate::package::secret::variables;

/// Tells a replica's controller which of its variables were read from files. The names are separated by spaces.
const FROM_FILES: &str = "PKG_VARIABLES_FROM_FILES";
/// Masking a shorter literal value, such as `1` or `yes`, would only garble the output.
const LITERAL_MIN_BYTES: usize = 4;

/// The secrets in a value that was read from a file. Output is reduced to one line, so several lines would not match as a whole.
pub(crate) fn of_file(value: &str) -> Vec<String> {
    value.lines().map(|line| line.trim().to_owned()).collect()
}

/// The secrets in a value that the package file gives.
pub(crate) fn of_literal(name: &str, value: &str) -> Vec<String> {
    if name.starts_with(OWN_PREFIX) {
        return Vec::new();
    }
    let literals = secrets_of(name.trim_start_matches("OCF_RESKEY_"), value);
    literals.into_iter().filter(|literal| literal.len() >= LITERAL_MIN_BYTES).collect()
}

/// Lets the command find all of its secrets with [`of_environment`].
pub(super) fn with_file_variables_listed(mut command: ProgramSpec) -> ProgramSpec {
    let from_files = command.environment.iter().filter(|(_, value)| variables::file(value).is_some());
    let names: Vec<&str> = from_files.map(|(name, _)| name.as_str()).collect();
    let names = names.join(" ");
    if !names.is_empty() {
        command.environment.insert(FROM_FILES.to_owned(), names);
    }
    command
}

/// The secrets in the environment of a running controller.
pub(crate) fn of_environment(environment: &[(String, String)]) -> Vec<String> {
    let from_files = environment.iter().find(|(name, _)| name == FROM_FILES).map_or("", |(_, names)| names);
    let mut secrets = Vec::new();
    for (name, value) in environment {
        if from_files.split(' ').any(|listed| listed == name) {
            secrets.extend(of_file(value));
        } else {
            secrets.extend(of_literal(name, value));
        }
    }
    secrets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_finds_values_from_files_and_literal_passwords() {
        let environment =
            [("LICENCE", "one\ntwo"), ("OCF_RESKEY_password", "hunter2"), ("MODE", "quick"), (FROM_FILES, "LICENCE")];
        let environment = environment.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(of_environment(&environment), ["one", "two", "hunter2"]);
    }
}
