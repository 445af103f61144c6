//! `pkgctl doctor --report`: one private text file with what a bug report needs, and without secrets.

use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::output::Line;
use super::survey::Survey;
use crate::api::route::Route;
use crate::api::types::diagnostics::{HostDiagnostics, NodeDiagnostics, Redaction};
use crate::atomic_file::{AtomicFile, PRIVATE};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::readable;
use crate::engine::reporting::view::PackageView;

/// The sections that are fetched from the agent as they are.
const QUERIES: [(&str, Route, &str); 3] = [
    ("raft", Route::Raft, ""),
    ("fence devices", Route::Fences, ""),
    ("history", Route::Incidents, "last_ms=604800000"),
];
/// Text is sent for redaction in parts of about this size, which stay below the agent's limit for a request.
const PART_BYTES: usize = 128 << 10;

/// A report that appears under its name only when it is complete.
pub(super) struct Report {
    path: PathBuf,
    file: AtomicFile,
}

impl Report {
    /// Checks the destination before the cluster is examined.
    pub(super) fn prepare(path: &Path) -> Result<Self, Failed> {
        let shown = path.display();
        if path.symlink_metadata().is_ok() {
            return Err(Failed::usage(format!("cannot write the report: {shown} already exists; specify a new file")));
        }
        let file =
            AtomicFile::new(path, PRIVATE).map_err(|e| Failed::usage(format!("cannot write {shown}: {}", e.kind())))?;
        Ok(Self { path: path.to_owned(), file })
    }

    /// Returns the file's name.
    pub(super) async fn write(
        self,
        client: &Client,
        survey: Option<&Survey>,
        findings: &[Line],
    ) -> Result<String, Failed> {
        let findings: Vec<String> = findings.iter().map(Line::text).collect();
        let mut text = format!(
            "pkgctl {} report\n{}",
            crate::engine::model::level::program_version(),
            section("findings", &findings.join("\n"))
        );
        // Without a survey, the only finding says that there is no agent or no cluster.
        if let Some(survey) = survey {
            text += &details(client, survey).await;
            text = redact(client, &text).await.map_err(|failed| {
                Failed::outcome(format!("cannot redact secrets, so no report was written: {}", failed.message))
            })?;
        }
        let shown = self.path.display().to_string();
        let failed = |error: std::io::Error| Failed::outcome(format!("cannot write {shown}: {error}"));
        self.file.file().write_all(readable(&text).as_bytes()).map_err(failed)?;
        self.file.commit_new().map_err(failed)?;
        Ok(shown)
    }
}

async fn details(client: &Client, survey: &Survey) -> String {
    let mut status = survey.status.clone();
    status.packages = status.packages.into_iter().map(PackageView::masked).collect();
    let mut text = section("status", &pretty(&status));
    for (title, route, query) in QUERIES {
        let body =
            client.get::<Value>(route.query(query)).await.map_or_else(|failed| failed.message, |value| pretty(&value));
        text += &section(title, &body);
    }
    for node in &survey.nodes {
        let host = node.host.clone().map(|host| HostDiagnostics { logs: [].into(), ..host });
        text += &section(&format!("node {}", node.node), &pretty(&NodeDiagnostics { host, ..node.clone() }));
        for (name, log) in node.host.iter().flat_map(|host| &host.logs).filter(|(_, log)| !log.is_empty()) {
            text += &section(&format!("log on {}: {name}", node.node), log);
        }
    }
    text
}

fn section(title: &str, body: &str) -> String {
    format!("\n===== {title} =====\n{}\n", body.trim_end())
}

fn pretty(value: &impl serde::Serialize) -> String {
    serde_json::to_string_pretty(value).unwrap_or_else(|error| error.to_string())
}

async fn redact(client: &Client, text: &str) -> Result<String, Failed> {
    let mut redacted = String::new();
    let mut part = String::new();
    let mut lines = text.split_inclusive('\n').peekable();
    while let Some(line) = lines.next() {
        part.push_str(line);
        if part.len() >= PART_BYTES || lines.peek().is_none() {
            let request = Redaction { text: std::mem::take(&mut part) };
            redacted += &client.call::<_, Redaction>(Route::Redact, &request).await?.text;
        }
    }
    Ok(redacted)
}
