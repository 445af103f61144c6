//! Fails to compile if a public path of an earlier release is missing.

#![allow(deprecated, unused_imports, reason = "the imports are the test")]

mod command_lines;
mod v0_1_0;
mod v0_2_0;

use pkgctl::package::{self, Millis, parse};

/// Methods cannot be imported, so they are named here.
fn _renamed_methods<B: pkgctl::api::routes::LocalBackend>() {
    let _ = (B::go_alone, pkgctl::engine::State::fallback_wait);
}

#[test]
fn wrappers_return_the_results_of_0_1_0() {
    let text = "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'lun'\ndevice = '/dev/disk/by-id/wwn-0x1'\n\
                [[resource]]\nkind = 'program'\ncommand = ['/bin/true']\n";
    let package = parse::parse("p", text).unwrap();
    let [lun, program] = &package.resources[..] else { panic!("{package:?}") };
    assert_eq!([lun, program].map(|one| pkgctl::resource::guarantee(&package, one)), ["storage", "kernel"]);
    assert_eq!([lun, program].map(|one| package::is_fenced(&package, one)), [true, false]);
    assert_eq!(package::storage::fencing(&package.resources, "/dev/disk/by-id/wwn-0x1-part1"), Some(lun));
    assert!(package::text::runs_alike(lun, lun) && !package::text::runs_alike(lun, program));
    assert_eq!(parse::resource::PROGRAM_TIMEOUT_DEFAULT, Millis::from_secs(30));
    assert_eq!(pkgctl::engine::planner::FAILURE_LASTS_MS, 600_000);
}
