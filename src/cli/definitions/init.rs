//! `pkgctl init P` stores the definition in a package file, provided that the whole file is valid. `pkgctl delete P`
//! deletes it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Parser;
use serde::Serialize;

use super::check::{CheckOutcome, check_on_nodes, with_node_findings};
use crate::api::route::Route;
use crate::api::types::{Changed, DefineRequest, Examined, NodeRequest, PackageDetail};
use crate::bounded::{self, Limit};
use crate::cli::client::Client;
use crate::cli::everyday::rollout;
use crate::cli::exit::Failed;
use crate::cli::forced::ForcedStops;
use crate::cli::print::{Out, when};
use crate::config::FILE_LIMIT;
use crate::engine::model::state::Desired;
use crate::package::kind::database_replacement;
use crate::package::text::interruption;
use crate::package::{Package, PackageName, diff, parse, pasted, restart_needed};

/// A request to store a definition, from `init`, `edit` or `apply`.
#[derive(Clone, Debug)]
pub struct Init {
    pub package: PackageName,
    /// `None` for the default locations.
    pub file: Option<PathBuf>,
    /// Replace a stored definition that differs.
    pub update: bool,
    /// Allow the update to stop or restart running resources.
    pub restart: bool,
    pub no_wait: bool,
    /// Skip the preflight of an update.
    pub force: bool,
}

/// `pkgctl delete`.
#[derive(Clone, Debug, Parser)]
pub struct Delete {
    /// The package
    pub package: PackageName,
}

/// Stores a new definition, or shows how it differs from the stored one and, with `--update`, replaces that.
pub(in crate::cli) async fn init(client: &Client, out: &Out, verb: &Init) -> Result<(), Failed> {
    let loaded = load(client, &verb.package, verb.file.as_deref()).await?;
    store(client, out, verb, loaded).await
}

/// [`init`] for a definition from any source.
pub(super) async fn store(client: &Client, out: &Out, verb: &Init, loaded: Loaded) -> Result<(), Failed> {
    let Loaded { shown, text, mut definition, .. } = loaded;
    for warning in &paste_warnings(&definition) {
        out.warn(warning);
    }
    let name = &definition.name.clone();
    let mut stored: Option<PackageDetail> = client.get_if_any(Route::Package.of(name)).await?;
    if let Some(stored) = &mut stored {
        stored.definition = stored.definition.clone().into_written();
    }
    let mut checked = match &stored {
        Some(stored) if stored.definition == definition => CheckOutcome::default(),
        _ => check_on_nodes(client, out, &shown, &text, &mut definition).await,
    };
    let Some(stored) = stored else {
        let lacking = checked.allowed()?;
        let changed =
            define(client, &definition, None, false).await.map_err(|refusal| checked.locate_refusal(refusal))?;
        let (command, _) = first_start(&definition);
        out.say(&format!("package '{name}' is stored and halted; `{command}` starts it"));
        out.value(&Defined::new(changed, lacking));
        return Ok(());
    };
    let mut forced = ForcedStops::default();
    if stored.definition == definition {
        if !verb.no_wait {
            rollout::wait_if_pending(client, out, &stored.view, &mut forced).await?;
        }
        out.say(&format!("package '{name}' is already stored with the same definition"));
        out.value(&forced.added_to(serde_json::json!({"already": true, "revision": stored.view.revision})));
        return Ok(());
    }
    out.say(&diff(&stored.definition, &definition));
    let before = rollout::status(client, name).await?;
    check_update(verb, &stored, &definition)?;
    let lacking = checked.allowed()?;
    let changed = define(client, &definition, Some(&stored), verb.force)
        .await
        .map_err(|refusal| checked.locate_refusal(refusal))?;
    let index = changed.index;
    let after = rollout::status(&client.after_change(), name).await?;
    let is_rolled_out = after.began == Some(index);
    let is_pending = is_rolled_out && after.step.is_some();
    let maintenance = if is_pending { after.maintenance } else { None };
    let waits = !verb.no_wait && maintenance.is_none();
    if waits && is_rolled_out {
        rollout::wait_for_update(client, out, &stored.view, index, &mut forced).await?;
    }
    if waits && stored.view.owner.is_some() {
        crate::cli::administration::replica::until_reloaded(
            &client.after_change(),
            out,
            &stored.definition,
            &definition,
        )
        .await?;
    }
    out.say(&match &maintenance {
        Some(maintenance) => format!(
            "the new definition of package '{name}' is stored; it takes effect when maintenance ends, with `pkgctl \
             maintenance off` or at {}",
            when(maintenance.until)
        ),
        None if is_pending && !waits => format!("package '{name}' is being updated; see `pkgctl status {name}`"),
        None => format!("package '{name}' is updated"),
    });
    enable_new_nodes(client, out, &stored, &definition, before.maintenance.is_some()).await?;
    out.value(&forced.added_to(Defined { deferred: maintenance.is_some(), ..Defined::new(changed, lacking) }));
    Ok(())
}

/// A running package may run on every node of its list that has not been disabled.
async fn enable_new_nodes(
    client: &Client,
    out: &Out,
    stored: &PackageDetail,
    new: &Package,
    in_maintenance: bool,
) -> Result<(), Failed> {
    if stored.view.desired != Desired::Running {
        return Ok(());
    }
    let name = &new.name;
    let newly_listed = new.nodes.iter().filter(|node| !stored.definition.nodes.contains(node));
    for node in newly_listed {
        if in_maintenance {
            out.say(&format!("after maintenance, enable {node} with `pkgctl run {name} --node {node}`"));
            continue;
        }
        let request = NodeRequest { node: Some(node.clone()) };
        let run = client.call(Route::RunPackage.of(name), &request).await;
        let _: Changed =
            run.map_err(|failed| failed.after(&format!("the package is updated, but {node} is disabled")))?;
        out.say(&format!("{node} is now enabled for the package"));
    }
    Ok(())
}

/// What `init --json` prints.
#[derive(Serialize)]
struct Defined {
    #[serde(flatten)]
    changed: Changed,
    /// Nodes that cannot run the package yet, with their findings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lacking: Vec<Examined>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The update takes effect when maintenance ends.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    deferred: bool,
}

impl Defined {
    fn new(changed: Changed, mut lacking: Vec<Examined>) -> Self {
        let warnings = super::check::warnings(&lacking);
        lacking.retain(|node| super::check::defects(node).next().is_some());
        Self { changed, lacking, warnings, deferred: false }
    }
}

/// Warnings about invisible or look-alike characters, typically pasted from a web page, in values that are passed to
/// programs.
pub(super) fn paste_warnings(definition: &Package) -> Vec<String> {
    let mut found = Vec::new();
    for resource in &definition.resources {
        found.extend(resource.passed_on().into_iter().filter_map(|word| {
            let what = pasted::odd(word)?;
            Some(format!("a value in resource {} contains {what}; retype it if that is unintended", resource.name))
        }));
    }
    found
}

/// Deletes a stored definition. The package file is kept.
pub async fn delete(client: &Client, out: &Out, verb: &Delete) -> Result<(), Failed> {
    let name = &verb.package;
    let stored: PackageDetail = client.get(Route::Package.of(name)).await?;
    let target = Route::DeletePackage.of(name).query(&format!("revision={}", stored.view.revision));
    let changed: Changed = client.call(target, &serde_json::json!({})).await?;
    out.say(&format!("package '{name}' is deleted"));
    out.value(&changed);
    Ok(())
}

async fn define(
    client: &Client,
    definition: &Package,
    stored: Option<&PackageDetail>,
    force: bool,
) -> Result<Changed, Failed> {
    let replaces = stored.map(|s| s.view.revision);
    let request = DefineRequest { definition: definition.clone(), replaces };
    let query = if force { "?force=true" } else { "" };
    client.call(Route::DefinePackage.of(&definition.name).query(query), &request).await
}

/// Checks that the flags permit the update.
fn check_update(verb: &Init, stored: &PackageDetail, definition: &Package) -> Result<(), Failed> {
    let name = &definition.name;
    if !verb.update {
        return Err(Failed::rejected(format!(
            "package '{name}' is already stored with a different definition, see above; nothing was changed; add \
             --update to replace it"
        )));
    }
    let restarts = restart_needed(&stored.definition, definition);
    let will_restart = stored.view.owner.is_some() && !restarts.is_empty();
    if will_restart && !verb.restart {
        // The cluster would refuse this even with --restart.
        if let Some(why) = database_replacement(&stored.definition, definition) {
            return Err(Failed::usage(format!("{why}; nothing was changed")));
        }
        let effect = interruption(&stored.definition, definition);
        return Err(Failed::rejected(format!(
            "package '{name}' is running, and this update would {effect}: {}; nothing was changed; add --restart \
             to allow it",
            restarts.join("; ")
        )));
    }
    Ok(())
}

/// A package file's text and parsed definition.
pub(in crate::cli) struct Loaded {
    /// The file name for messages.
    pub(super) shown: String,
    pub(in crate::cli) text: String,
    pub(in crate::cli) definition: Package,
    /// The definition came from a file rather than from the cluster.
    pub(super) is_new: bool,
}

/// Reads `file`, or the package's file in one of the default locations.
pub(in crate::cli) async fn load(
    client: &Client,
    package: &PackageName,
    file: Option<&Path>,
) -> Result<Loaded, Failed> {
    let (package, path) = find(client, package, file)?;
    let shown = path.display().to_string();
    let text =
        read(&path, FILE_LIMIT).map_err(|e| Failed::usage(format!("cannot read {shown}: {e}; nothing was changed")))?;
    let definition = match parse(&shown, &text) {
        Ok(definition) => definition,
        Err(problems) => {
            return Err(Failed::usage(with_node_findings(client, &package, (&shown, &text), problems).await));
        }
    };
    if definition.name != package {
        return Err(Failed::usage(format!(
            "{shown} defines package '{}', not '{package}'; nothing was changed; use the same name in the file and \
             the command",
            definition.name
        )));
    }
    Ok(Loaded { shown, text, definition, is_new: true })
}

/// Reads a regular file as text.
pub(in crate::cli) fn read(path: &Path, limit: Limit) -> io::Result<String> {
    bounded::read_open_text(&open_regular(path)?, limit)
}

pub(super) fn open_regular(path: &Path) -> io::Result<File> {
    // Opening a fifo without a writer would wait for one.
    let mut options = OpenOptions::new();
    let file = options.read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    Ok(file)
}

/// The name that a file defines. If it has none, the result is a placeholder, and [`load`] reports the problem.
pub(in crate::cli) fn package_in(path: &Path) -> PackageName {
    let name = read(path, FILE_LIMIT).ok().and_then(|text| parse::name_in(&text));
    name.unwrap_or_else(|| PackageName::new("unnamed").expect("it is a valid name"))
}

/// The package and its file. `web.toml` is a valid package name, so it means a file only if that package has none.
fn find(client: &Client, package: &PackageName, file: Option<&Path>) -> Result<(PackageName, PathBuf), Failed> {
    let here = PathBuf::from(format!("{package}.toml"));
    let there = client.places.package_file(package);
    if let Some(path) = file.or_else(|| [here.as_path(), there.as_path()].into_iter().find(|path| path.exists())) {
        return Ok((package.clone(), path.to_owned()));
    }
    let path = Path::new(package.as_str());
    if path.extension().is_none_or(|extension| extension != "toml") {
        let remedy = if path.is_file() {
            format!("to use the file '{package}', write ./{package}")
        } else {
            format!("create the file with `pkgctl new {package}`, or specify its path")
        };
        let places = format!("./{} or {}", here.display(), there.display());
        return Err(Failed::usage(format!("cannot find {places}; nothing was changed; {remedy}")));
    }
    Ok((package_in(path), path.to_owned()))
}

/// The command that starts a newly stored package, and its purpose.
pub(super) fn first_start(package: &Package) -> (String, &'static str) {
    let name = &package.name;
    match package.replicated() {
        Some(_) => (format!("pkgctl replica seed {name} --from NODE"), "keep that node's data, and start it"),
        None => (format!("pkgctl run {name}"), "start it"),
    }
}
