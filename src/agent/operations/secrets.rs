//! Resolves file references in a command's environment, and removes secrets from the command's output.

use crate::agent::platform::Platform;
use crate::engine::fence::secret::{secrets_of, strike};
use crate::package::kind::program::OWN_PREFIX;
use crate::package::secret::variables;
use crate::resource::{ProgramSpec, Trouble};

/// Masking a shorter literal value, such as `1` or `yes`, would only garble the output.
const LITERAL_MIN_BYTES: usize = 4;

/// The confidential values in a command's environment.
pub(crate) struct Secrets(Vec<String>);

impl Secrets {
    /// Replaces each file reference with the file's content. See [`Platform::read_secret`] for `allow_cached`.
    pub(crate) async fn resolve<P: Platform>(
        platform: &P,
        command: &mut ProgramSpec,
        allow_cached: bool,
    ) -> Result<Self, Trouble> {
        let mut secrets = Vec::new();
        for (name, value) in &mut command.environment {
            if let Some(path) = variables::file(value) {
                *value = platform.read_secret(path, allow_cached).await.map_err(Trouble::Failed)?;
                // Output is reduced to one line, so a value of several lines would not match as a whole.
                secrets.extend(value.lines().map(|line| line.trim().to_owned()));
            } else if !name.starts_with(OWN_PREFIX) {
                let literals = secrets_of(name.trim_start_matches("OCF_RESKEY_"), value);
                secrets.extend(literals.into_iter().filter(|literal| literal.len() >= LITERAL_MIN_BYTES));
            }
        }
        Ok(Self(secrets))
    }

    /// Output becomes part of failure reasons, which are replicated and sent in notifications.
    pub(crate) fn mask(&self, output: &str) -> String {
        strike(output, self.0.iter().map(String::as_str))
    }
}
