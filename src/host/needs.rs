//! Checks a package's prerequisites on this host, without changing anything.
//!
//! [`check`] runs one requirement, and picks the check for it:
//!
//! - `local`: files, devices, users, addresses and ports.
//! - `script`, `ocf`, `lvm` and `image`: control scripts, OCF agents, volume groups and container images.
//! - `probes` and `unit`: the tests that exercise something.
//! - `blockers`: the part of a lookup that proves a failure and runs no program. `recent`: the outcomes that can be reused.
//!
//! [`examine`] adds the risks of a package as a whole, from `network` and `steering`. `database` inspects an installation.

mod blockers;
pub(crate) mod database;
mod image;
pub(crate) mod links;
mod local;
mod lvm;
mod network;
mod ocf;
pub(crate) mod probes;
mod recent;
mod script;
mod steering;
mod unit;

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use self::blockers::start_blocker;
use self::recent::Reuse;
pub(crate) use self::script::has_lsb_header;
use super::clock::boot_now;
use super::containment::preflight;
use super::{ping, secrets, units};
use crate::package::check::TIMEOUT_DEFAULT;
use crate::package::probe::Probe;
use crate::package::{Cost, Occasion, Outcome, Test};
use crate::package::{Examination, Millis, NodeProblem, Package, Prerequisite, Requirement};

/// The timeout of each check. The caller waits for all of them.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// A problem and its remedy.
type Problem = (String, String);

/// Checks one requirement.
pub(crate) async fn check(requirement: &Requirement, occasion: Occasion) -> Vec<Outcome> {
    let cost = requirement.test.cost();
    match (&requirement.test, occasion) {
        (Test::Probe(probe), _) => {
            let reuse = match probe {
                _ if occasion != Occasion::Request && cost != Cost::Cheap => Reuse::Any,
                // The kernel takes milliseconds to answer, which `doctor` would spend on each package.
                Probe::Nftables => Reuse::Success,
                _ => Reuse::Never,
            };
            vec![recent::or_run(&requirement.test, None, reuse, probes::exercise(probe)).await]
        }
        (Test::Lookup(prerequisite), Occasion::Request) => {
            timeout(CHECK_TIMEOUT, look_up(requirement, prerequisite)).await.unwrap_or_else(|_elapsed| {
                let what = "the check of this requirement timed out".to_owned();
                vec![Outcome::Unmet(what, "check the node for an unresponsive device or server".to_owned())]
            })
        }
        (Test::Lookup(prerequisite), Occasion::Background { is_standby }) => {
            if let Some((what, remedy)) = start_blocker(prerequisite).await {
                return vec![Outcome::Blocks(what, remedy)];
            }
            if !is_standby || cost == Cost::Cheap {
                return Vec::new();
            }
            let examination = async {
                // What a program reports does not prove that a start would fail.
                let mut outcomes = look_up(requirement, prerequisite).await.into_iter();
                let problem = outcomes.find_map(|outcome| NodeProblem::of(requirement, outcome));
                problem.map_or(Outcome::Met, |problem| Outcome::Unknown(problem.what))
            };
            vec![recent::or_run(&requirement.test, Some(&requirement.resource), Reuse::Any, examination).await]
        }
    }
}

/// The risks and defects of a package that belong to no single requirement.
pub(crate) async fn examine(package: &Package) -> Examination {
    let (mut all, network_warnings, unanswered_ping) =
        tokio::join!(preflight::examine(package, CHECK_TIMEOUT), network::warnings(package), ping_warning(package));
    all.findings.extend(network_warnings);
    all.findings.extend(unanswered_ping);
    all.findings.extend(steering::warning(package));
    all.findings.extend(steering::gateway_warnings(package));
    all
}

/// The complete check of a prerequisite. One that is met may still have risks and recommendations.
async fn look_up(requirement: &Requirement, prerequisite: &Prerequisite) -> Vec<Outcome> {
    let nothing = |()| Vec::new();
    let certain = match prerequisite {
        Prerequisite::Agent { agent, is_complete } => {
            return ocf::examine(&requirement.resource, agent, *is_complete).await;
        }
        Prerequisite::Script(path) => match local::check(prerequisite).await {
            Ok(()) => {
                let timeouts = script::timeouts(path).await.into_iter();
                Ok(timeouts.map(|(key, time)| Outcome::Recommends(key, time)).collect())
            }
            Err(problem) => return vec![suspected(prerequisite, problem).await],
        },
        Prerequisite::Unit(unit) => match units::examine(unit).await {
            Ok(()) => Ok(Vec::new()),
            Err(problem) => return vec![suspected(prerequisite, problem).await],
        },
        Prerequisite::VolumeGroup(group) => match lvm::check_volume_group(group).await {
            Ok(()) => Ok(Vec::new()),
            Err(problem) => return vec![suspected(prerequisite, problem).await],
        },
        Prerequisite::Secret(path) => secret_risks(path).await,
        Prerequisite::Image(name) => image::id(name).await.map(|id| Vec::from_iter(id.map(Outcome::Image))),
        Prerequisite::Certificates(path) => check_certificates(path).await.map(nothing),
        Prerequisite::Interface(_)
        | Prerequisite::FreeAddress(_)
        | Prerequisite::FreeLinkLocal(..)
        | Prerequisite::FreePort(_)
        | Prerequisite::Tun
        | Prerequisite::Executable(_)
        | Prerequisite::User(_)
        | Prerequisite::Directory(_)
        | Prerequisite::Path(_)
        | Prerequisite::Device(_)
        | Prerequisite::Unmounted(_) => local::check(prerequisite).await.map(nothing),
    };
    certain.unwrap_or_else(|(what, remedy)| vec![Outcome::Blocks(what, remedy)])
}

/// The outcome of a heuristic check that has failed. Only a script or unit that is missing altogether is certain to fail a start.
async fn suspected(prerequisite: &Prerequisite, (what, remedy): Problem) -> Outcome {
    match start_blocker(prerequisite).await {
        Some(_) => Outcome::Blocks(what, remedy),
        None => Outcome::Unmet(what, remedy),
    }
}

async fn secret_risks(path: &str) -> Result<Vec<Outcome>, Problem> {
    let warnings = secrets::warnings(path, &readable(path).await?).await;
    Ok(warnings.into_iter().map(|(what, remedy)| Outcome::Risk(what.to_string(), remedy.to_string())).collect())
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
    if limit <= TIMEOUT_DEFAULT {
        return false;
    }
    if is_ocf {
        ocf::monitor_timeout(program).await == Some(limit)
    } else {
        script::timeouts(program).await.contains(&("check", limit))
    }
}

/// The result of a check that has failed.
fn unmet(what: impl Into<String>, remedy: impl Into<String>) -> Result<(), Problem> {
    Err((what.into(), remedy.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{needs, parse};

    async fn examine(package: &Package) -> Examination {
        let mut examination = Examination::default();
        for requirement in needs(package) {
            for outcome in check(&requirement, Occasion::Request).await {
                examination.add(&requirement, outcome);
            }
        }
        examination
    }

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
