//! Cancels the `at` jobs of a rejected start, which would otherwise run later and outside the lease.

use std::fs;

use super::table::is_marked;
use crate::resource::instance::Instance;

/// The spool directories of Debian and Red Hat. `atrm` also just removes the file.
const SPOOLS: [&str; 2] = ["/var/spool/cron/atjobs", "/var/spool/at"];

/// Removes the queued jobs that inherited the instance's environment.
pub(super) fn cancel(instance: &Instance) {
    let package = &instance.place.package;
    for path in SPOOLS.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path()) {
        let job = fs::read(&path).unwrap_or_default();
        if is_marked(&variables(&String::from_utf8_lossy(&job)), package, &instance.node, &instance.resource) {
            match fs::remove_file(&path) {
                Ok(()) => tracing::info!(%package, "cancelled the at job {}", path.display()),
                Err(error) => {
                    tracing::warn!(%package, "cannot cancel the at job {}: {error}; use atrm", path.display())
                }
            }
        }
    }
}

/// A job begins with lines of the form `NAME=escaped\ value; export NAME`.
fn variables(job: &str) -> Vec<String> {
    job.lines().filter_map(|line| Some(line.split_once("; export PKG_")?.0.replace('\\', ""))).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn package_variables_are_read_without_shell_escapes() {
        let job = "#!/bin/sh\nHOME=/root; export HOME\nPKG_UNIT=db\\@1.service; export PKG_UNIT\nserver\n";
        assert_eq!(super::variables(job), ["PKG_UNIT=db@1.service"]);
    }
}
