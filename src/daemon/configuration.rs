//! Loads agent.toml. An agent that restarts beside a running keeper falls back to the last valid file, because the keeper stops
//! all packages if the agent stays away for `agent_grace`.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result, anyhow};

use crate::api::types::warning::WarningKind::InvalidConfiguration;
use crate::config::http::HttpOptions;
use crate::config::{Config, FILE_LIMIT, Places};
use crate::net::socket_path::{Found, look};
use crate::{atomic_file, bounded};

pub(super) struct Loaded {
    pub config: Config,
    pub http: HttpOptions,
    /// The warning for `status`, if the last valid file is in use.
    pub problem: Option<String>,
    /// The text of a valid file, or the diagnostics of an invalid one.
    source: Result<String>,
}

/// `is_required`: the file was named on the command line.
pub(super) fn load(places: &Places, path: &Path, is_required: bool) -> Result<Loaded> {
    let is_keeper_running = matches!(look(&places.keeper_socket()), Ok(Found::Live));
    let error = match read(path, is_required) {
        Ok(loaded) if loaded.config.listen.is_some() => return Ok(loaded),
        // The command line may provide the address, but then the last valid file has none either.
        Ok(loaded) => match last_valid(places).filter(|last| is_keeper_running && last.config.listen.is_some()) {
            Some(_) => anyhow!("{} is missing or has no `listen` address", path.display()),
            None => return Ok(loaded),
        },
        Err(error) => error,
    };
    let Some(last) = last_valid(places).filter(|_| is_keeper_running) else { return Err(error) };
    // The invalid change may have been meant to close a listener.
    let config = Config { http_listen: None, ..last.config };
    let problem = format!(
        "{path} {InvalidConfiguration}, so this node's agent runs with the last valid one, without `http_listen` and \
         `status_listen`. The node will not start after a reboot: fix the problems that `pkgctl check --config {path}` \
         reports, then restart the agent",
        path = path.display()
    );
    Ok(Loaded { config, http: HttpOptions::default(), problem: Some(problem), source: Err(error) })
}

fn last_valid(places: &Places) -> Option<Loaded> {
    read(&places.last_valid_config(), true).ok()
}

fn read(path: &Path, is_required: bool) -> Result<Loaded> {
    let shown = path.display().to_string();
    let text = match bounded::read_text(path, FILE_LIMIT) {
        Err(error) if error.kind() == ErrorKind::NotFound && !is_required => String::new(),
        read => read.with_context(|| format!("cannot read {shown}"))?,
    };
    let (config, http) = Config::parse_with_http(&shown, &text).map_err(|problems| anyhow!("{problems}"))?;
    Ok(Loaded { config, http, problem: None, source: Ok(text) })
}

impl Loaded {
    /// Saves a valid file for the next start, or logs the problems of an invalid one.
    pub(super) fn remember(&self, places: &Places) {
        let path = places.last_valid_config();
        match &self.source {
            Ok(text) => {
                if let Err(error) = atomic_file::write(&path, text.as_bytes()) {
                    tracing::warn!("cannot write {}: {error}", path.display());
                }
            }
            Err(error) => tracing::error!("{error:#}"),
        }
    }
}
