//! Warns of paths in a package definition that are on a writable network filesystem.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;
use toml::Value;

use crate::blocking;
use crate::host::mounts::writable_network_mount;
use crate::package::kind::Hold;
use crate::package::{NodeProblem, On, Package, Resource};

/// After this time, paths are judged as written, without following symbolic links.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
const REMEDY: &str = "keep data that the service writes on a lun resource, or mount this filesystem read-only";

pub(super) async fn warnings(package: &Package) -> Vec<NodeProblem> {
    warnings_with(package, || String::from_utf8_lossy_owned(std::fs::read("/proc/self/mountinfo").unwrap_or_default()))
        .await
}

async fn warnings_with(package: &Package, mountinfo: impl FnOnce() -> String) -> Vec<NodeProblem> {
    let is_on_own_mount = |path: &Path| {
        package.resources.iter().any(|one| matches!(one.hold(), Hold::Mount(own) if path.starts_with(&own.mount)))
    };
    let owned = package.resources.iter().filter(|resource| resource.on == On::Owner);
    let (keys, written): (Vec<_>, Vec<_>) =
        owned.flat_map(|resource| paths(resource).into_iter().map(|(key, path)| ((&resource.name, key), path))).unzip();
    let paths = written.clone();
    let resolving = blocking::run(format!("paths {}", package.name), move || paths.into_iter().map(resolve).collect());
    let paths = timeout(RESOLVE_TIMEOUT, resolving).await.ok().and_then(Result::ok).unwrap_or(written);
    // Read last, because resolving triggers automounts.
    let mountinfo = mountinfo();
    let found = keys.into_iter().zip(paths).filter(|(_, path)| !is_on_own_mount(path)).filter_map(|((resource, key), path)| {
        // Names only the mount point: the value may be a secret.
        let (point, fstype) = writable_network_mount(&mountinfo, path.to_str()?)?;
        let what = format!(
            "{point} is a writable network filesystem ({fstype}): after a failover, writes queued on the old owner can \
             overwrite the new owner's data"
        );
        Some(NodeProblem::warning(resource.clone(), key, &what, REMEDY))
    });
    found.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The absolute paths in a resource's settings, each with its key.
fn paths(resource: &Resource) -> Vec<(&'static str, PathBuf)> {
    let mut found = Vec::new();
    for (key, value) in resource.values() {
        let values: Vec<&Value> = match (key, &value) {
            // The executable is only read.
            ("command", Value::Array(words)) => words.iter().skip(1).collect(),
            ("environment" | "parameters", Value::Table(table)) => table.values().collect(),
            ("working_directory", _) => vec![&value],
            ("volumes", Value::Array(volumes)) => {
                found.extend(
                    volumes.iter().filter_map(Value::as_str).filter_map(writable_source).map(|path| (key, path.into())),
                );
                continue;
            }
            _ => continue,
        };
        found.extend(values.into_iter().filter_map(Value::as_str).flat_map(paths_in).map(|path| (key, path.into())));
    }
    found
}

/// The host's path in a container's `SOURCE:TARGET[:OPTIONS]`, unless the volume is read-only.
fn writable_source(volume: &str) -> Option<&str> {
    let mut parts = volume.split(':');
    let source = parts.next()?;
    let is_read_only = parts.nth(1).is_some_and(|options| options.split(',').any(|option| option == "ro"));
    if is_read_only { None } else { Some(source) }
}

/// Finds `/x` in `--dir=/x`, `-D/x`, `/a:/x`, `file:///x` and shell commands, but not in `http://x`.
fn paths_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || "=:,;'\"<>|&()".contains(c)).chain([text]);
    let words = words.map(|word| word.strip_prefix('-').and_then(|option| option.get(1..)).unwrap_or(word));
    words.map(|word| word.trim_prefix("//")).filter(|word| word.starts_with('/'))
}

/// Follows the symbolic links in the part of a path that exists.
fn resolve(path: PathBuf) -> PathBuf {
    let resolved =
        path.ancestors().find_map(|start| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?)));
    resolved.unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    #[tokio::test]
    async fn paths_on_writable_network_mounts_give_warnings_that_block_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::create_dir(root.join("nfs")).unwrap();
        std::os::unix::fs::symlink("nfs", root.join("link")).unwrap();
        let placed = |text: &str| text.replace('@', root.to_str().unwrap());
        let mountinfo = "2 1 8:0 / / rw - ext4 /dev/sda rw\n3 2 0:3 / @/nfs rw - nfs4 s:/a rw\n\
                         4 2 0:4 / @/ro ro - cifs //s/b rw\n5 3 0:5 / @/nfs/local rw - tmpfs tmpfs rw";
        for (kind, settings, keys) in [
            ("program", "command = ['/x', '--data=@/nfs/new', '@/nfs/other']", "command"),
            ("program", "command = ['/x', '-D@/link/new']", "command"),
            ("program", "command = ['/bin/sh', '-c', 'x >>@/nfs/log']", "command"),
            ("program", "command = ['/x']\nworking_directory = '@/nfs'", "working_directory"),
            ("program", "command = ['/x']\nenvironment = { DB = 'sqlite://@/nfs/secret' }", "environment"),
            ("ocf", "agent = 'heartbeat:pgsql'\nparameters = { pgdata = '@/nfs/db' }", "parameters"),
            ("container", "image = 'localhost/db:1'\nvolumes = ['@/nfs/db:/data']", "volumes"),
            ("container", "image = 'localhost/db:1'\nvolumes = ['@/nfs/db:/data:z,ro', '/srv:@/nfs']", ""),
            ("program", "command = ['@/nfs/x', '@/ro/a', '@/nfs/local/a', '@/nfs2', 'http:/@/nfs']", ""),
        ] {
            let text = placed(&format!("name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = '{kind}'\n{settings}"));
            let found = warnings_with(&parse("p", &text).unwrap(), || placed(mountinfo)).await;
            assert_eq!(found.iter().map(|one| one.key.as_str()).collect::<String>(), keys, "{settings}");
            assert!(
                found
                    .iter()
                    .all(|one| one.is_warning() && !one.wrong && !one.prevents_start && !one.what.contains("secret"))
            );
        }
    }
}
