//! Earlier definitions: `pkgctl show --revisions|--revision N` and `pkgctl init --revision N`.

use super::init::{Init, Loaded, store};
use super::show::{Show, print_definition};
use crate::api::route::Route;
use crate::api::types::revisions::RevisionView;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, when};
use crate::package::{PackageName, to_toml};

pub(in crate::cli) async fn show(client: &Client, out: &Out, verb: &Show) -> Result<(), Failed> {
    let package = &verb.package;
    let request = async |query: &str| client.get(Route::PackageRevisions.of(package).query(query)).await;
    let revisions: Vec<RevisionView> = verb.freshness.read(out, request).await?;
    if let Some(number) = verb.revision {
        let found = select(revisions, package, number)?;
        return print_definition(out, found.revision, &found.definition, found.masked);
    }
    let summary = |view: &RevisionView| serde_json::json!({"revision": view.revision, "until": view.until, "replaced_by": view.replaced_by});
    out.value(&revisions.iter().map(summary).collect::<Vec<_>>());
    let row = |view: &RevisionView| {
        let until = view.until.map_or_else(|| "(current)".to_owned(), |until| when(Some(until)));
        vec![view.revision.to_string(), until, view.replaced_by.clone().unwrap_or_else(|| "-".to_owned())]
    };
    out.table(&["REVISION", "IN USE UNTIL", "REPLACED BY"], &revisions.iter().map(row).collect::<Vec<_>>());
    Ok(())
}

/// Stores an earlier definition as if it came from a file, so that an update is checked, watched and rolled back as usual.
pub(in crate::cli) async fn restore(client: &Client, out: &Out, verb: &Init, number: u64) -> Result<(), Failed> {
    let package = &verb.package;
    crate::cli::changed::note(false);
    let found = select(client.get(Route::PackageRevisions.of(package)).await?, package, number)?;
    if found.masked {
        return Err(Failed::rejected("only an admin can restore a definition; nothing was changed".to_owned()));
    }
    let definition = found.definition.into_written();
    let loaded = Loaded { shown: format!("revision {number}"), text: to_toml(&definition), definition, is_new: true };
    store(client, out, verb, loaded).await
}

fn select(revisions: Vec<RevisionView>, package: &PackageName, number: u64) -> Result<RevisionView, Failed> {
    let kept: Vec<String> = revisions.iter().map(|view| view.revision.to_string()).collect();
    revisions.into_iter().find(|view| view.revision.0 == number).ok_or_else(|| {
        Failed::rejected(format!("package '{package}' has no revision {number}; these are kept: {}", kept.join(", ")))
    })
}
