//! Checks a package's prerequisites on this host, without changing anything.
//!
//! This file runs the checks of a package concurrently, and picks the check for each kind of requirement:
//!
//! - `local`: files, devices, users, addresses and ports.
//! - `script`, `ocf`, `lvm` and `image`: control scripts, OCF agents, volume groups and container images.
//! - `network` and `steering`: risks that only deserve a warning.
//!
//! `blockers`, `probes` and `database` are separate entry points.

mod blockers;
pub(crate) mod database;
mod image;
pub(crate) mod links;
mod local;
mod lvm;
mod network;
mod ocf;
pub(crate) mod probes;
mod script;
mod steering;
mod unit;

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

pub(crate) use self::blockers::start_blocker;
pub(crate) use self::script::has_lsb_header;
use super::clock::boot_now;
use super::containment::preflight;
use super::{ping, secrets, units};
use crate::package::{Examination, Millis, Need, NodeProblem, Package, Thing, check, needs};

/// The timeout of each check. The caller waits for all of them.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// A problem and its remedy.
type Problem = (String, String);

/// The package's unmet prerequisites in file order, and the timeouts that its agents and scripts recommend.
pub async fn examine(package: &Package) -> Examination {
    let needs = needs(package);
    let (requirements, containment, network_warnings, unanswered_ping) = tokio::join!(
        join_all(needs.iter().map(examine_in_time)),
        preflight::examine(package, CHECK_TIMEOUT),
        network::warnings(package),
        ping_warning(package),
    );
    let mut all = Examination::default();
    for examination in requirements.into_iter().chain([containment]) {
        all.findings.extend(examination.findings);
        all.advice.extend(examination.advice);
    }
    all.findings.extend(network_warnings);
    all.findings.extend(unanswered_ping);
    all.findings.extend(steering::warning(package));
    all.findings.extend(steering::gateway_warnings(package));
    // A device that is already mounted at the package's mount point yields the same finding for two keys.
    all.findings.dedup_by(|later, earlier| later.resource == earlier.resource && later.what == earlier.what);
    all
}

/// Like [`examine_need`], but a check that hangs becomes a finding.
async fn examine_in_time(need: &Need) -> Examination {
    match timeout(CHECK_TIMEOUT, examine_need(need)).await {
        Ok(examination) => examination,
        Err(_elapsed) => {
            let what = "the check of this requirement timed out".to_owned();
            let remedy = "check the node for an unresponsive device or server".to_owned();
            with_findings(vec![need.lacks(what, remedy)])
        }
    }
}

/// Checks one requirement, and decides whether its lack would fail a start.
async fn examine_need(need: &Need) -> Examination {
    let mut examination = match check_need(need).await {
        Ok(examination) => examination,
        Err((what, remedy)) => with_findings(vec![NodeProblem {
            prevents_start: is_needed_to_start(&need.thing),
            ..need.lacks(what, remedy)
        }]),
    };
    // A script, unit or agent that is missing altogether is certain to fail.
    if let Some(finding) = examination.findings.first_mut()
        && !finding.prevents_start
        && !finding.is_warning()
    {
        finding.prevents_start = start_blocker(need).await.is_some();
    }
    examination
}

/// Runs the check for the kind of requirement. One that passes may still yield findings and advice.
async fn check_need(need: &Need) -> Result<Examination, Problem> {
    match &need.thing {
        Thing::Agent { agent, is_complete } => return Ok(ocf::examine(need, agent, *is_complete).await),
        Thing::Script(path) => return examine_script(need, path).await,
        Thing::Secret(path) => return examine_secret(need, path).await,
        Thing::Image(name) => return examine_image(need, name).await,
        Thing::Certificates(path) => check_certificates(path).await?,
        Thing::Unit(unit) => units::examine(unit).await?,
        Thing::VolumeGroup(group) => lvm::check_volume_group(group).await?,
        Thing::Interface(_)
        | Thing::FreeAddress(_)
        | Thing::FreeLinkLocal(..)
        | Thing::FreePort(_)
        | Thing::Tun
        | Thing::Executable(_)
        | Thing::User(_)
        | Thing::Directory(_)
        | Thing::Path(_)
        | Thing::Device(_)
        | Thing::Unmounted(_) => local::check(&need.thing).await?,
    }
    Ok(Examination::default())
}

/// Whether a finding is certain to fail a start. Findings about scripts and agents are only heuristic.
fn is_needed_to_start(thing: &Thing) -> bool {
    match thing {
        Thing::Interface(_)
        | Thing::FreeAddress(_)
        | Thing::FreeLinkLocal(..)
        | Thing::Executable(_)
        | Thing::User(_) => true,
        Thing::Directory(_) | Thing::Device(_) | Thing::Unmounted(_) => true,
        Thing::Secret(_) | Thing::Certificates(_) | Thing::FreePort(_) | Thing::Tun => true,
        Thing::Image(_) | Thing::Path(_) => true,
        Thing::Script(_) | Thing::Unit(_) | Thing::VolumeGroup(_) | Thing::Agent { .. } => false,
    }
}

/// A usable script may recommend timeouts.
async fn examine_script(need: &Need, path: &str) -> Result<Examination, Problem> {
    local::check(&need.thing).await?;
    let advice = script::timeouts(path).await.into_iter().map(|(key, time)| need.advises(key, time)).collect();
    Ok(Examination { findings: Vec::new(), advice })
}

/// A readable secret may deserve warnings.
async fn examine_secret(need: &Need, path: &str) -> Result<Examination, Problem> {
    let content = readable(path).await?;
    let mut findings = Vec::new();
    for (what, remedy) in &secrets::warnings(path, &content).await {
        findings.push(NodeProblem::warning(need.resource.clone(), need.key, what, remedy));
    }
    Ok(with_findings(findings))
}

/// Reports the ID of an available image, which must be the same on all nodes.
async fn examine_image(need: &Need, name: &str) -> Result<Examination, Problem> {
    match image::id(name).await? {
        Some(id) => Ok(with_findings(vec![NodeProblem::image(need, &id)])),
        None => Ok(Examination::default()),
    }
}

async fn check_certificates(path: &str) -> Result<(), Problem> {
    if !readable(path).await?.contains("-----BEGIN CERTIFICATE-----") {
        return unmet(format!("{path} contains no certificate"), "use a file in PEM format");
    }
    Ok(())
}

/// The content of a file with a secret or certificates.
async fn readable(path: &str) -> Result<String, Problem> {
    secrets::read(path).await.map_err(|why| (why, "create the file on that node, or correct the path".to_owned()))
}

/// Warns if none of the package's ping targets answers.
async fn ping_warning(package: &Package) -> Option<NodeProblem> {
    let (resource, targets) = package.ping()?;
    let answers = join_all(targets.iter().map(|target| ping::answers(*target, boot_now().0))).await;
    if answers.contains(&true) {
        return None;
    }
    let remedy = "check this node's network, and that the target answers ICMP echo requests";
    Some(NodeProblem::warning(resource.name.clone(), "ping", "no address in 'ping' answers", remedy))
}

/// Whether `init` adopts this timeout for the check of an OCF agent or script. A definition does not record where its timeouts
/// come from. An agent gets this process's environment.
pub(crate) async fn is_adopted_timeout(program: &str, is_ocf: bool, limit: Millis) -> bool {
    if limit <= check::TIMEOUT_DEFAULT {
        return false;
    }
    if is_ocf {
        ocf::monitor_timeout(program).await == Some(limit)
    } else {
        script::timeouts(program).await.contains(&("check", limit))
    }
}

fn with_findings(findings: Vec<NodeProblem>) -> Examination {
    Examination { findings, advice: Vec::new() }
}

/// The result of a check that has failed.
fn unmet(what: impl Into<String>, remedy: impl Into<String>) -> Result<(), Problem> {
    Err((what.into(), remedy.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    #[tokio::test]
    async fn all_missing_prerequisites_are_reported_together() {
        let text = "name = \"p\"\nnodes = [\"n1\"]\n\n[[resource]]\nkind = \"ip\"\naddress = \"10.0.0.7/24\"\ndevice = \"nosuch0\"\n\n\
                    [[resource]]\nkind = \"program\"\ncommand = [\"/bin/sh\"]\nuser = \"nosuchuser\"\nworking_directory = \
                    \"/nosuch\"\ncheck = { command = [\"/etc/passwd\"] }\n";
        let found = examine(&parse("p", text).unwrap()).await.findings;
        let keys: Vec<&str> = found.iter().map(|finding| finding.key.as_str()).collect();
        assert_eq!(keys, ["device", "user", "working_directory", "check"], "{found:?}");
        assert!(found.iter().all(|finding| !finding.wrong && !finding.remedy.is_empty()));
    }

    #[tokio::test]
    async fn a_script_is_run_only_if_it_declares_timeouts() {
        let dir = tempfile::tempdir().unwrap();
        let script = |name: &str, text: &str| {
            let path = dir.path().join(name);
            // Copied by another process, so that no inherited write descriptor makes exec fail with ETXTBSY.
            let draft = dir.path().join("draft");
            std::fs::write(&draft, text).unwrap();
            std::fs::set_permissions(&draft, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
            assert!(std::process::Command::new("cp").arg("-p").arg(&draft).arg(&path).status().unwrap().success());
            path.to_str().unwrap().to_owned()
        };
        let examined = async |path: &str| {
            let text = format!("name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"script\"\nscript = {path:?}\n");
            examine(&parse("p", &text).unwrap()).await
        };
        let called = "echo \"$@\" >>\"$0.called\"\n";
        let old = format!("#!/bin/sh\n{called}start_timeout=7\ncase $1 in echo) eval echo \\$$2 ;; esac\n");
        let old = examined(&script("old", &old)).await;
        assert_eq!(old.advice.iter().map(|advice| advice.time).collect::<Vec<_>>(), [Millis(7000)], "{old:?}");
        assert_eq!(std::fs::read_to_string(dir.path().join("old.called")).unwrap(), "echo start_timeout\n");
        examined(&script("other", &format!("#!/bin/sh\n{called}"))).await;
        assert!(!dir.path().join("other.called").exists(), "it may take any word for a start");

        for (name, first, says) in [
            ("windows", "#!/bin/sh\r", "Windows line endings"),
            ("lacking", "#! /no/such -x", "needs the interpreter /no/such"),
        ] {
            let found = examined(&script(name, &format!("{first}\n"))).await.findings;
            assert!(found.len() == 1 && found[0].what.contains(says), "{found:?}");
        }
        assert!(examined("/tmp").await.findings[0].what.contains("is a directory"));
    }
}
