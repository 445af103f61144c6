//! A filesystem moves with its package. All nodes of a lab share one kernel, so no node can mount a device that another
//! still has mounted. A successful move therefore shows that the device was free before the release.

use std::path::Path;

use pkgctl::lab::{Output, SharedDisk};

use crate::support::bench::{Bench, PATIENCE, definition};

/// A cluster of three with a package on n1 whose first resource is a filesystem on a loop device.
struct Mounted {
    bench: Bench,
    device: SharedDisk,
    point: String,
}

impl Mounted {
    fn make() -> Option<Self> {
        let bench = Bench::founded(&["n1", "n2", "n3"])?;
        let device = match SharedDisk::make(&bench.lab.scratch().join("image")) {
            Ok(device) => device,
            Err(why) => {
                test_support::skip!("it needs root, mkfs.ext4 and a loop device: {why}");
                return None;
            }
        };
        bench.join("n2");
        bench.join("n3");
        let point = bench.lab.scratch().join("srv").display().to_string();
        let filesystem = format!(
            "[[resource]]\nkind = \"filesystem\"\ndevice = {:?}\nmount = {point:?}\ntype = \"ext4\"\nunfenced = true\n\n",
            device.device()
        );
        let first = format!("{filesystem}[[resource]]");
        bench.run_definition(&definition(&bench.lab, &["n1", "n2"]).replacen("[[resource]]", &first, 1));
        assert_eq!(bench.owner(), "n1");
        Some(Self { bench, device, point })
    }

    fn run(&self, node: &str, script: &str) -> Output {
        self.bench.lab.run_in(node, &["/bin/sh", "-c", script], PATIENCE).unwrap()
    }

    /// Leaves a process in the mount, and returns its pid.
    fn occupy(&self, node: &str) -> String {
        let script = format!("cd {} && (setsid sleep 1000 >/dev/null 2>&1 </dev/null & echo $!)", self.point);
        let pid = self.run(node, &script).stdout.trim().to_owned();
        assert!(self.is_alive(node, &pid), "no process in the mount on {node}");
        pid
    }

    /// A zombie has no working directory.
    fn is_alive(&self, node: &str, pid: &str) -> bool {
        self.run(node, &format!("readlink /proc/{pid}/cwd")).success()
    }
}

#[lab(basic)]
fn a_filesystem_moves_with_its_package_and_is_free_before_the_release() {
    let Some(mounted) = Mounted::make() else { return };
    let (bench, device, point) = (&mounted.bench, mounted.device.device(), &mounted.point);
    let shown = bench.ctl("n2", &["status", "testpkg1"]);
    let line = shown.lines().find(|line| line.starts_with("filesystem")).expect("its line").to_owned();
    assert!(line.contains("none") && line.contains(point), "{line}");

    let watch = bench.watch();
    assert_eq!(mounted.run("n1", &format!("echo by-n1 >{point}/file")).code, Some(0));
    bench.ctl("n3", &["move", "testpkg1", "--to", "n2"]);
    assert_eq!(bench.owner(), "n2");
    assert_eq!(mounted.run("n2", &format!("cat {point}/file")).stdout, "by-n1\n");
    assert_eq!(mounted.run("n1", &format!("grep -c {device} /proc/self/mountinfo")).stdout, "0\n");
    bench.ctl("n3", &["stop", "testpkg1", "--everywhere"]);
    assert_eq!(mounted.run("n2", &format!("grep -c {device} /proc/self/mountinfo")).stdout, "0\n");
    assert!(pkgctl::host::block::is_free(Path::new(device)).unwrap());
    bench.no_double_activity(watch);
}

#[lab]
fn an_unmounted_filesystem_is_remounted_and_a_covering_mount_is_reported() {
    let Some(mounted) = Mounted::make() else { return };
    let (bench, device, point) = (&mounted.bench, mounted.device.device(), &mounted.point);
    let detail = || bench.package()["view"]["resources"][2]["detail"].as_str().unwrap_or_default().to_owned();
    let (token, pid) = (bench.token(), detail());
    assert!(pid.starts_with("pid "), "{pid}");
    assert_eq!(mounted.run("n1", &format!("echo by-n1 >{point}/file && umount --lazy {point}")).code, Some(0));
    let state = || bench.package()["view"]["state"].as_str().unwrap_or_default().to_owned();
    bench.until("another process", || detail() != pid && state() == "running");
    assert_eq!(mounted.run("n1", &format!("cat {point}/file")).stdout, "by-n1\n");
    assert_eq!((bench.owner().as_str(), bench.token()), ("n1", token));

    assert_eq!(mounted.run("n1", &format!("mount -t tmpfs other {point}")).code, Some(0));
    let says = |words: &str| bench.ctl("n2", &["status", "testpkg1"]).contains(words);
    bench.until("a status that names what hides it", || {
        says("other is mounted over this filesystem") && state() == "starting"
    });
    assert_eq!(mounted.run("n1", &format!("umount {point}")).code, Some(0));
    bench.until("it runs", || state() == "running");
    assert_eq!(mounted.run("n1", &format!("grep -c {device} /proc/self/mountinfo")).stdout, "1\n");
}

#[lab]
fn a_held_move_names_force_unmount_only_if_it_would_help() {
    let Some(mounted) = Mounted::make() else { return };
    let (bench, point) = (&mounted.bench, &mounted.point);
    // Enough users that the message is truncated.
    for _ in 0..9 {
        mounted.occupy("n1");
    }
    let (code, said) = bench.try_ctl("n3", &["move", "testpkg1", "--to", "n2"]);
    assert!(code != 0 && said.contains("held") && said.contains("`force_unmount = true`"), "{said}");

    assert!(mounted.run("n1", &format!("mkdir {point}/inner && mount -t tmpfs inner {point}/inner")).success());
    bench.until("a nested mount makes the option useless", || {
        let detail = bench.package()["view"]["resources"][0]["detail"].to_string();
        detail.contains("stays mounted") && !detail.contains("`force_unmount = true`")
    });
}

#[lab]
fn status_reports_a_busy_mount_that_blocks_a_restarted_keeper() {
    let Some(mounted) = Mounted::make() else { return };
    let (bench, point) = (&mounted.bench, &mounted.point);
    let squatter = mounted.occupy("n1");
    bench.kill_role("n1", "keeper");
    let warned = || {
        let (_, said) = bench.try_ctl("n1", &["status"]);
        said.lines().find(|line| line.contains("keeper is not ready yet")).map(str::to_owned)
    };
    bench.until("a status that names the mount and who keeps it", || {
        warned().is_some_and(|line| line.contains(point) && line.contains(&squatter))
    });
    assert_eq!(mounted.run("n1", &format!("kill {squatter}")).code, Some(0));
    bench.until("a keeper", || warned().is_none());
    bench.wait_for_all_nodes();
}

#[lab]
fn force_unmount_waits_for_maintenance_and_applies_to_an_update_a_drain_and_a_keeper_crash() {
    let Some(mounted) = Mounted::make() else { return };
    let bench = &mounted.bench;
    let file = bench.lab.scratch().join("testpkg1.toml");
    let original = std::fs::read_to_string(&file).unwrap();
    let update = |keys: &str| {
        std::fs::write(&file, original.replace("unfenced = true", &format!("unfenced = true\n{keys}"))).unwrap();
        bench.ctl("n3", &["apply", file.to_str().unwrap(), "--restart"]);
    };
    update("force_unmount = true");

    let user = mounted.occupy("n1");
    bench.ctl("n3", &["maintenance", "on", "testpkg1"]);
    update("force_unmount = true\noptions = [\"noatime\"]");
    bench.kill_role("n1", "agent");
    bench.agent_up("n1");
    bench.wait_for_all_nodes();
    assert!(mounted.is_alive("n1", &user), "maintenance must not stop the mount's users");
    bench.ctl("n3", &["maintenance", "off", "testpkg1"]);
    let is_remounted = format!("grep ' {} .*noatime' /proc/self/mountinfo", mounted.point);
    bench.until("the update is applied", || mounted.run("n1", &is_remounted).success());
    assert!(!mounted.is_alive("n1", &user));
    bench.until("the package runs", || bench.package()["view"]["state"] == "running");

    let user = mounted.occupy("n1");
    bench.ctl("n3", &["node", "drain", "n1"]);
    assert_eq!(bench.owner(), "n2");
    assert!(!mounted.is_alive("n1", &user));
    bench.ctl("n3", &["node", "undrain", "n1"]);

    let user = mounted.occupy("n2");
    let token = bench.token();
    bench.kill_role("n2", "keeper");
    bench.wait_for_new_ownership(token);
    assert!(!mounted.is_alive("n2", &user));
}

#[lab]
fn a_manual_mount_is_reported_and_blocks_the_start_until_it_is_unmounted() {
    let Some(mounted) = Mounted::make() else { return };
    let (bench, device, point) = (&mounted.bench, mounted.device.device(), &mounted.point);
    let (code, said) = bench.try_ctl("n3", &["check", "testpkg1"]);
    assert!(!said.contains("is already mounted at"), "its own mount is none that is in the way: {code} {said}");
    bench.ctl("n3", &["stop", "testpkg1", "--everywhere"]);
    assert_eq!(mounted.run("n1", &format!("mount {device} {point}")).code, Some(0));
    let (code, said) = bench.try_ctl("n3", &["check", "testpkg1"]);
    assert!(code != 0 && said.contains(&format!("{device} is already mounted at {point}")), "{code} {said}");

    let (code, said) = bench.try_ctl("n3", &["run", "testpkg1"]);
    assert!(code != 0 && said.contains("in use on this node"), "{code} {said}");
    assert_eq!(mounted.run("n1", &format!("grep -c {device} /proc/self/mountinfo")).stdout, "1\n");
    assert_eq!(mounted.run("n1", &format!("umount {point}")).code, Some(0));
    bench.until("it runs", || bench.package()["view"]["state"] == "running");
}

#[lab]
fn a_bind_mount_follows_its_filesystem_through_an_update_a_move_and_a_keeper_crash() {
    let Some(mounted) = Mounted::make() else { return };
    let (bench, point) = (&mounted.bench, &mounted.point);
    let (second, file) = (format!("{point}-log"), bench.lab.scratch().join("testpkg1.toml"));
    let bind = format!("\n[[resource]]\nkind = \"bind_mount\"\nsource = \"{point}/log\"\nmount = {second:?}\n");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &bind).unwrap();
    let update = ["init", "testpkg1", "-f", file.to_str().unwrap(), "--update", "--restart"];
    let (code, said) = bench.try_ctl("n3", &update);
    assert!(code != 0 && said.contains("the source directory does not exist"), "{said}");

    assert!(mounted.run(&bench.owner(), &format!("mkdir {point}/log && echo kept >{point}/log/file")).success());
    bench.ctl("n3", &update);
    let is_on = |node: &str| mounted.run(node, &format!("cat {second}/file")).stdout == "kept\n";
    assert!(is_on("n1") && !is_on("n2"));
    bench.ctl("n3", &["check", "testpkg1"]);
    bench.ctl("n3", &["move", "testpkg1", "--to", "n2"]);
    assert!(is_on("n2") && !is_on("n1"));

    let token = bench.token();
    bench.kill_role("n2", "keeper");
    bench.wait_for_new_ownership(token);
    assert_ne!(is_on("n1"), is_on("n2"));
    bench.ctl("n3", &["halt", "testpkg1"]);
    assert!(pkgctl::host::block::is_free(Path::new(mounted.device.device())).unwrap());
}

#[lab]
fn an_owner_that_returns_with_a_busy_mount_confirms_no_stop() {
    let Some(mounted) = Mounted::make() else { return };
    let bench = &mounted.bench;
    let status = || bench.try_ctl("n3", &["status", "testpkg1"]).1;
    let is_waiting = |status: &String| status.contains("waiting until n1 confirms its stop");
    let squatter = mounted.occupy("n1");
    bench.wait_for_all_nodes();
    bench.lab.cut("n1", pkgctl::lab::Direction::Both).unwrap();
    bench.until_observed("the failover waits", status, is_waiting);

    bench.lab.heal("n1").unwrap();
    // An agent that would register does so as soon as it has caught up.
    for value in ["1", "2", "3", "4", "5"] {
        bench.until("n1 commits changes", || bench.try_ctl("n1", &["kv", "set", "back", value]).0 == 0);
    }
    assert!(!bench.package()["events"].to_string().contains("n1 is back"), "{}", status());
    assert!(is_waiting(&status()), "{}", status());

    assert_eq!(mounted.run("n1", &format!("kill {squatter}")).code, Some(0));
    bench.until("the package runs again", || bench.package()["view"]["state"] == "running");
}
