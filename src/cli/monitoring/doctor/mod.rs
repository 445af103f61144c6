//! `pkgctl doctor`: checks whether a failover would work now.
//!
//! `survey` queries the cluster. `packages`, `readiness`, `pair`, `hosts` and `files` turn the results of its probes into findings without
//! further I/O, and `cluster` adds the agent's health findings. `output` converts them to the released form, `brief`
//! prints them, and `report` writes the file for a bug report.

mod brief;
mod cluster;
mod files;
mod hosts;
mod output;
mod packages;
mod pair;
mod readiness;
mod report;
mod survey;

use std::fmt::Display;
use std::path::PathBuf;

use clap::Parser;
use itertools::Itertools;
use serde_json::json;

use self::output::{Line, Severity};
use self::report::Report;
use self::survey::Survey;
use crate::api::types::health::{Finding, FindingKind, has_kind};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, count};
use crate::cli::virtual_machine;

/// `pkgctl doctor`.
#[derive(Clone, Debug, Parser)]
pub struct Doctor {
    /// Also write the findings, status, history and logs to this new file, with known secrets removed
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Print the advice for every package
    #[arg(short, long)]
    pub verbose: bool,
}

pub(in crate::cli) async fn doctor(client: &Client, out: &Out, verb: &Doctor) -> Result<(), Failed> {
    let report = verb.report.as_deref().map(Report::prepare).transpose()?;
    out.progress("checking the cluster, its nodes and its packages");
    let survey = Survey::take(client, report.is_some()).await;
    let mut findings: Vec<Finding> = match &survey {
        Ok(survey) => {
            let probed = [
                packages::check(survey),
                readiness::check(survey),
                pair::check(survey),
                hosts::check(survey),
                files::check(&survey.files),
            ]
            .concat();
            [survey.gaps.clone(), cluster::check(survey, &probed), probed].concat()
        }
        Err(finding) => vec![Finding::clone(finding)],
    };
    if let Some(risk) = survey.as_ref().ok().and_then(|it| virtual_machine::short_lease(client, it.cluster.profile)) {
        findings.push(Finding::advice(FindingKind::Profile, risk, virtual_machine::REMEDY));
    }
    let is_complete = !has_kind(&findings, FindingKind::NotChecked);
    let mut findings: Vec<Line> = findings.iter().map(Line::of).collect();
    findings.sort_by_key(|finding| finding.severity);
    let text = if verb.verbose { findings.iter().map(Line::text).collect() } else { brief::text(&findings) };
    for finding in text {
        out.say(&finding);
    }
    let problems = findings.iter().filter(|finding| finding.severity == Severity::Problem).count();
    let survives = survey.as_ref().map_or(0, |survey| survey.cluster.survives);
    let mut result = json!({"ok": problems == 0, "complete": is_complete, "survives": survives, "findings": findings});
    if let Some(report) = report {
        let path = report.write(client, survey.as_ref().ok(), &findings).await.map_err(|e| e.with_found(&result))?;
        out.say(&format!("wrote {path}; known secrets are removed, but review the logs in it before you share it"));
        result["report"] = path.into();
    }
    if problems > 0 {
        let message = format!("the cluster is not ready for a failover: {}", count(problems, "problem", "problems"));
        return Err(Failed::outcome(message).with_found(&result));
    }
    let failures = count(survives, "node failure", "node failures");
    out.say(&match survives {
        _ if !is_complete => "no problem was found, but some checks need an admin and were not run".to_owned(),
        0 => "the pair is ready for a reboot, and for a manual takeover with `pkgctl fence confirm`".to_owned(),
        _ => format!("the cluster is ready for a failover, and tolerates {failures}"),
    });
    out.value(&result);
    Ok(())
}

/// `a, b, c`.
fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().join(", ")
}
