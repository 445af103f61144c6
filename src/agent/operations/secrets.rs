//! Resolves file references in a command's environment, and removes secrets from the command's output.

use crate::agent::platform::Platform;
use crate::engine::membership::fence::secret::strike;
use crate::package::secret::variables;
use crate::resource::secrets::{of_file, of_literal};
use crate::resource::{OperationError, ProgramSpec};

/// The confidential values in a command's environment.
pub(crate) struct Secrets(Vec<String>);

impl Secrets {
    /// Replaces each file reference with the file's content. See [`Platform::read_secret`] for `allow_cached`.
    pub(crate) async fn resolve<P: Platform>(
        platform: &P,
        command: &mut ProgramSpec,
        allow_cached: bool,
    ) -> Result<Self, OperationError> {
        let mut secrets = Vec::new();
        for (name, value) in &mut command.environment {
            if let Some(path) = variables::file(value) {
                *value = platform.read_secret(path, allow_cached).await.map_err(OperationError::Failed)?;
                secrets.extend(of_file(value));
            } else {
                secrets.extend(of_literal(name, value));
            }
        }
        Ok(Self(secrets))
    }

    /// Output becomes part of failure reasons, which are replicated and sent in notifications.
    pub(crate) fn mask(&self, output: &str) -> String {
        strike(output, self.0.iter().map(String::as_str))
    }
}
