//! `pkgctl edit`: opens a stored definition in an editor and stores the result.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use clap::Parser;
use serde_json::json;

use super::init::{self, Init};
use super::show::{is_admin, stored};
use crate::api::types::PackageDetail;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::new_file::{self, PRIVATE};
use crate::cli::print::Out;
use crate::config::FILE_LIMIT;
use crate::package::{PackageName, diff, parse, restart_needed, to_toml};

/// `pkgctl edit`.
#[derive(Clone, Debug, Parser)]
pub struct Edit {
    /// The package
    pub package: PackageName,
    /// Allow the update to stop or restart running resources
    #[arg(long)]
    pub restart: bool,
    /// Update a running package even if it or a dependent package is not expected to run afterwards
    #[arg(long)]
    pub force: bool,
}

/// Edits a definition. If the edited file is not stored, it is kept and the error names it.
pub(in crate::cli) async fn edit(client: &Client, out: &Out, verb: &Edit) -> Result<(), Failed> {
    let name = &verb.package;
    let before = stored(client, name).await?;
    if !is_admin(client).await? {
        return Err(Failed::rejected(format!("cannot edit package '{name}': the admin role is required")));
    }
    let original = to_toml(&before.definition);
    // The definition can contain secrets. A private directory also covers the editor's swap and backup files.
    let unwritable = |e| Failed::outcome(format!("cannot create a temporary file: {e}; check $TMPDIR"));
    let dir = tempfile::Builder::new().prefix("pkgctl-edit-").permissions(Permissions::from_mode(0o700)).tempdir();
    let dir = dir.map_err(unwritable)?;
    let file = dir.path().join(format!("{name}.toml"));
    new_file::write(&file, &original, PRIVATE).map_err(unwritable)?;

    let edited = run_editor(&file).await;
    if init::read(&file, FILE_LIMIT).is_ok_and(|text| text == original) {
        edited?;
        out.say(&format!("the file was not modified; package '{name}' is unchanged"));
        out.value(&json!({"already": true, "revision": before.view.revision}));
        return Ok(());
    }
    let result = match edited {
        Ok(()) => store(client, out, verb, &before, &file).await,
        Err(failed) => Err(failed),
    };
    result.map_err(|mut failed| {
        if file.exists() {
            let _ = dir.keep();
            let restart = if verb.restart || needs_restart(&before, &file) { " --restart" } else { "" };
            let file = file.display();
            let force = if verb.force { " --force" } else { "" };
            failed.message += &format!(
                "\nYour edit is saved in {file}; to store it: pkgctl init {name} -f {file} --update{restart}{force}"
            );
        }
        failed
    })
}

fn needs_restart(before: &PackageDetail, file: &Path) -> bool {
    let edited = init::read(file, FILE_LIMIT).ok().and_then(|text| parse("", &text).ok());
    before.view.owner.is_some() && edited.is_some_and(|new| !restart_needed(&before.definition, &new).is_empty())
}

async fn store(client: &Client, out: &Out, verb: &Edit, before: &PackageDetail, file: &Path) -> Result<(), Failed> {
    let name = &verb.package;
    let now = stored(client, name).await?;
    if now.view.revision != before.view.revision {
        out.say(&diff(&before.definition, &now.definition));
        let message = format!(
            "package '{name}' was updated while you were editing it (revision {}, now {}); nothing was changed; merge \
             that update into your edit",
            before.view.revision, now.view.revision
        );
        return Err(Failed::rejected(message).with_code(Some("revision_moved".to_owned())));
    }
    init::init(client, out, &update(name, file, verb.restart, verb.force)).await
}

/// The arguments of `pkgctl init PACKAGE -f FILE --update [--restart]`.
pub(in crate::cli) fn update(package: &PackageName, file: &Path, restart: bool, force: bool) -> Init {
    Init { package: package.clone(), file: Some(file.to_owned()), update: true, restart, no_wait: false, force }
}

async fn run_editor(file: &Path) -> Result<(), Failed> {
    let configured = ["VISUAL", "EDITOR"].into_iter().filter_map(std::env::var_os).find(|editor| !editor.is_empty());
    let editor = configured.unwrap_or_else(|| OsString::from("vi"));
    // As in git, the shell interprets the variable, so that it can contain arguments and quotes.
    let mut script = editor.clone();
    script.push(" \"$@\"");
    let status = tokio::process::Command::new("/bin/sh").arg("-c").arg(script).arg("sh").arg(file).status().await;
    let why = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(Failed::outcome(format!(
        "the editor '{}' failed ({why}); nothing was changed; set $VISUAL or $EDITOR to use another one",
        editor.display()
    )))
}
