//! The exclusion that prevents needrestart from restarting the keeper and the units of packages.

use std::path::{Path, PathBuf};

use crate::cli::exit::Failed;

pub(super) const PATH: &str = "/etc/needrestart/conf.d/pkgctl.conf";
const TEXT: &str = include_str!("../../../conf/needrestart.conf");

/// Returns the path if the file had to be written.
pub(super) fn install(path: &Path) -> Result<Option<PathBuf>, Failed> {
    if std::fs::read(path).is_ok_and(|present| present == TEXT.as_bytes()) {
        return Ok(None);
    }
    super::write(path, TEXT.as_bytes(), 0o644).map(|()| Some(path.to_owned()))
}

/// Covers nodes that were installed or upgraded by copying the binary.
pub(in crate::service) fn install_if_needed() {
    let path = Path::new(PATH);
    if path.parent().is_some_and(Path::is_dir) && install(path).is_err() {
        tracing::warn!("cannot write {PATH}; needrestart may restart the keeper, which stops this node's packages");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keeper_lease_units_and_units_of_packages_are_excluded() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("conf.d/pkgctl.conf");
        let drop_ins = dir.path().join("db@15-main.service.d");
        assert!(install(&file).unwrap().is_some() && install(&file).unwrap().is_none());
        std::fs::create_dir(&drop_ins).unwrap();
        std::fs::write(drop_ins.join("60-pkgctl.conf"), "").unwrap();
        let conf = std::fs::read_to_string(file).unwrap().replace("/etc/systemd/system", dir.path().to_str().unwrap());
        let list = r#"for my $unit (@ARGV) { print "$unit " if grep { $unit =~ $_ } keys %{$nrconf{override_rc}} }"#;
        let units = ["pkgctl-keeper", "pkgctl-agent", "pkgctl-lease@x", "db@15-main", "db@15-main2", "cron"];
        let output = std::process::Command::new("perl")
            .args(["-e", &format!("use strict; my %nrconf;\n{conf}{list}")])
            .args(units.map(|unit| format!("{unit}.service")))
            .output()
            .unwrap();
        assert_eq!(output.stdout, b"pkgctl-keeper.service pkgctl-lease@x.service db@15-main.service ", "{output:?}");
    }
}
