//! A guest's init process: mounts filesystems, loads modules, runs the scenarios in a child, and powers off.

use std::fs;
use std::path::Path;
use std::process::{Command, ExitCode};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::wait::waitpid;

/// The kernel parameter that lists the scenarios.
const PARAMETER: &str = "pkgctl.scenarios=";
/// If the image contains this command server, it runs instead of the scenarios, and a script on the host drives the
/// guest.
const COMMAND_SERVER: &str = "/errands";

/// Filesystem types and mount points, in mount order.
const MOUNTS: &[(&str, &str)] = &[
    ("proc", "/proc"),
    ("sysfs", "/sys"),
    ("devtmpfs", "/dev"),
    ("tmpfs", "/dev/shm"),
    ("tmpfs", "/run"),
    ("tmpfs", "/tmp"),
    ("cgroup2", "/sys/fs/cgroup"),
];

/// Modules that are not loaded on demand.
const MODULES: &[&str] = &["virtio_pci", "virtio_blk"];

/// Boots the guest, runs the scenarios and powers off. They run in a child so that PID 1 is free to reap orphans.
pub fn boot() -> ExitCode {
    for (kind, at) in MOUNTS {
        fs::create_dir_all(at).unwrap();
        // The executables keep their build paths, so a tmpfs on /tmp could hide them.
        if *at == "/tmp" && env!("CARGO_MANIFEST_DIR").starts_with("/tmp/") {
            continue;
        }
        mount(Some(*kind), *at, Some(*kind), MsFlags::empty(), None::<&str>).unwrap_or_else(|e| panic!("{at}: {e}"));
    }
    for module in MODULES.iter() {
        load(module, &[]);
    }
    let line = fs::read_to_string("/proc/cmdline").unwrap();
    let wanted = line.split_whitespace().find_map(|word| word.strip_prefix(PARAMETER)).unwrap_or_default();
    let mut command =
        if Path::new(COMMAND_SERVER).exists() { Command::new(COMMAND_SERVER) } else { Command::new("/proc/self/exe") };
    #[expect(clippy::zombie_processes, reason = "the waitpid loop below reaps every child")]
    let child = command
        .arg("scenarios")
        .args(wanted.split(','))
        .env_clear()
        .env("PATH", "/bin:/sbin:/usr/bin:/usr/sbin")
        .spawn()
        .unwrap();
    let child = Some(nix::unistd::Pid::from_raw(child.id().cast_signed()));
    loop {
        match waitpid(None, None) {
            Ok(status) if status.pid() == child => break,
            Ok(_) | Err(Errno::EINTR) => {}
            Err(errno) => panic!("waiting for the scenarios: {errno}"),
        }
    }
    // SAFETY: the call takes no pointers, and the guest has no state to preserve.
    unsafe { libc::reboot(libc::LINUX_REBOOT_CMD_POWER_OFF) };
    ExitCode::FAILURE
}

/// Loads a kernel module and its dependencies.
pub fn load(module: &str, parameters: &[&str]) {
    let loaded = Command::new("/sbin/modprobe").arg(module).args(parameters).status().unwrap();
    assert!(loaded.success(), "modprobe {module}: {loaded}");
}

/// Runs dmsetup and returns its output.
pub fn dmsetup(words: &[&str]) -> String {
    // The guest has no udev, so dmsetup must create the device nodes.
    let output = Command::new("dmsetup").args(words).env("DM_DISABLE_UDEV", "1").output().unwrap();
    assert!(output.status.success(), "dmsetup {words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
