//! A package with the guarantee `none` fails over only after a real fence agent has powered off its old owner, the old
//! owner has returned, or an operator has confirmed that it is off.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use pkgctl::lab::{Moment, SharedDisk};

use crate::support::bench::{self, Bench};
use crate::support::commands::expect;
use crate::support::notifications::{logging, until_notified};
use crate::support::packages::{pid, program, script, start};

const AGENT: &str = "/usr/sbin/fence_dummy";
/// The package's nodes. All nodes of a lab share one kernel and one disk, so a former owner can return only while no
/// other node has the disk mounted.
const OWNERS: [&str; 3] = ["n1", "n2", "n3"];

/// A cluster whose package has an unfenced filesystem. The owners' fence devices wrap the real agent, and fail to power
/// off until the file `gate` exists.
struct Fenced {
    bench: Bench,
    scratch: PathBuf,
    disk: SharedDisk,
}

impl Fenced {
    fn new() -> Option<Self> {
        if !Path::new(AGENT).exists() {
            test_support::skip!("{AGENT} is not there (apt install fence-agents)");
            return None;
        }
        let bench = Bench::with_short_leases(&["n1", "n2", "n3", "n4", "n5"])?;
        let scratch = bench.lab.scratch().to_path_buf();
        let disk = match SharedDisk::make(&scratch.join("image")) {
            Ok(disk) => disk,
            Err(why) => {
                test_support::skip!("it needs root, mkfs.ext4 and a loop device: {why}");
                return None;
            }
        };
        for node in ["n2", "n3", "n4", "n5"].iter() {
            bench.join(node);
        }
        let fenced = Self { bench, scratch, disk };
        fenced.devices();
        fenced.bench.run_definition(&fenced.definition());
        assert_eq!(fenced.bench.owner(), "n1");
        Some(fenced)
    }

    fn definition(&self) -> String {
        let (device, mount) = (self.disk.device(), self.scratch.join("mnt"));
        let filesystem = format!(
            "[[resource]]\nkind = \"filesystem\"\ndevice = {device:?}\nmount = {mount:?}\ntype = \"ext4\"\nunfenced = true\n"
        );
        bench::definition(&self.bench.lab, &OWNERS).replacen("[[resource]]", &format!("{filesystem}\n[[resource]]"), 1)
    }

    /// Configures the fence devices. The gate blocks only the `off` action.
    fn devices(&self) {
        let gate = self.scratch.join("gate");
        let body = format!(
            "#!/bin/sh\noptions=$(cat)\ncase $options in *action=off*) [ -e {gate:?} ] || {{ echo 'the gate is shut' >&2; \
             exit 1; }};; esac\necho \"$options\" | {AGENT}\n"
        );
        let agent = self.scratch.join("fence_gated");
        std::fs::write(&agent, body).unwrap();
        std::fs::set_permissions(&agent, std::fs::Permissions::from_mode(0o755)).unwrap();
        for node in OWNERS {
            let option = format!("status_file={}", self.power_file(node).display());
            let words = ["fence", "set", node, "--agent", agent.to_str().unwrap(), "--option", &option];
            self.bench.ctl("n5", &words);
            // The dummy's outlet starts out off, like a plug that belongs to no running machine.
            let (code, said) = self.bench.try_ctl("n5", &["fence", "test", node]);
            assert!(code == 1 && said.contains("is off, but the node is online"), "{said}");
            self.bench.ctl("n5", &["fence", "on", node]);
        }
        let tried = self.bench.ctl("n5", &["fence", "test", "n1"]);
        assert_eq!(tried.lines().filter(|line| line.contains("ok") && line.ends_with("on")).count(), 5, "{tried}");
    }

    fn power_file(&self, node: &str) -> PathBuf {
        self.scratch.join(format!("{node}.power"))
    }

    fn power(&self, node: &str) -> String {
        std::fs::read_to_string(self.power_file(node)).unwrap_or_default().trim().to_owned()
    }

    /// A secret is accepted only from a private file, and is never shown.
    fn shows_no_secret(&self) {
        let file = self.scratch.join("secret");
        std::fs::write(&file, "# of n4\npasswd=hunter2\n").unwrap();
        let words = ["fence", "set", "n4", "--agent", AGENT, "--unchecked", "--option-file", file.to_str().unwrap()];
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        let (code, said) = self.bench.try_ctl("n5", &words);
        assert!(code == 2 && said.contains("chmod 600"), "{said}");
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        self.bench.ctl("n5", &words);
        let unchecked = self.bench.ctl("n5", &["fence", "show", "n4"]);
        assert!(unchecked.contains("passwd"), "{unchecked}");
        let shown = [&["fence", "show", "n4", "--json"][..], &["fence", "list", "--json"], &["status", "--json"]];
        let all: String = shown.iter().map(|words| self.bench.ctl("n1", words)).chain([unchecked]).collect();
        assert!(!all.contains("hunter2"), "{all}");
        let checked: Vec<&str> = words.into_iter().filter(|word| *word != "--unchecked").collect();
        let (code, said) = self.bench.try_ctl("n5", &checked);
        assert!(code == 2 && said.contains("no option 'passwd'") && !said.contains("hunter2"), "{said}");
        self.bench.ctl("n5", &["fence", "delete", "n4"]);
    }

    fn open_the_gate(&self) {
        std::fs::write(self.scratch.join("gate"), "").unwrap();
    }

    /// The reason for the package's current state.
    fn reason(&self) -> String {
        self.bench.package()["view"]["reason"].as_str().unwrap_or_default().to_owned()
    }

    /// Waits until an attempt to fence the node has failed, and asserts that the package has no owner.
    fn waits_for(&self, node: &str) {
        let words = format!("waiting until {node} is fenced (attempt");
        self.bench.until("an attempt to fence fails", || self.reason().starts_with(&words));
        let reason = self.reason();
        assert!(reason.contains("the gate is shut") && reason.contains(&format!("fence confirm {node}")), "{reason}");
        assert_eq!(self.bench.owner(), "", "nobody owns it meanwhile");
    }

    fn owned_by(&self, node: &str) {
        self.bench.until("the next owner", || self.bench.owner() == node);
        self.bench.until("it runs", || self.bench.package()["view"]["state"] == "running");
    }
}

#[lab]
fn an_unenforced_package_waits_for_a_real_fence_agent_a_confirmation_or_its_old_node() {
    let Some(fenced) = Fenced::new() else { return };
    let bench = &fenced.bench;
    let watch = bench.watch();
    let shown = bench.ctl("n5", &["status", "testpkg1"]);
    assert!(shown.lines().any(|line| line.contains("filesystem") && line.contains("none")), "{shown}");

    fenced.shows_no_secret();

    // The old owner returns.
    bench.lab.power_off("n1").unwrap();
    fenced.waits_for("n1");
    bench.lab.power_on("n1").unwrap();
    fenced.owned_by("n1");
    bench.wait_for_all_nodes();

    // An operator confirms.
    bench.lab.power_off("n1").unwrap();
    fenced.waits_for("n1");
    let (code, said) = bench.try_ctl("n5", &["cluster", "remove", "n1"]);
    assert!(code != 0 && said.contains("fence confirm n1"), "{said}");
    expect(bench.try_ctl("n5", &["fence", "confirm", "n1"]), 4, "its fence device reports that it is on");
    bench.ctl("n5", &["fence", "confirm", "n1", "--force"]);
    fenced.owned_by("n2");
    assert_eq!(fenced.power("n1"), "on", "nothing was done to it");

    // The fence agent powers off the old owner once the gate is open.
    let lost = Moment::now();
    bench.lab.power_off("n2").unwrap();
    fenced.waits_for("n2");
    assert_eq!(fenced.power("n2"), "on");
    fenced.open_the_gate();
    fenced.owned_by("n3");
    assert_eq!(fenced.power("n2"), "off");
    let told = bench.ledger_by("n3", lost);
    let of = |what: &str| told.iter().position(|told| told == what);
    assert!(of("unowned").is_some() && of("unowned") < of("assigned") && of("taken_over").is_none(), "{told:?}");
    bench.no_double_activity(watch);
}

#[lab]
fn a_fallback_level_switches_every_outlet_off_before_any_is_switched_on() {
    if !Path::new(AGENT).exists() {
        return test_support::skip!("{AGENT} is not there (apt install fence-agents)");
    }
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    for node in ["n2", "n3"].iter() {
        bench.join(node);
    }
    bench.until("the cluster supports levels", || bench.cluster()["cluster"]["level"].as_u64() >= Some(3));
    let scratch = bench.lab.scratch();
    let (agent, calls) = (scratch.join("fence_logged"), scratch.join("calls"));
    // The real agent, except that a device fails while NAME.broken exists, and waits while NAME.slow does.
    let body = format!(
        "#!/bin/sh\noptions=$(cat)\neval \"$options\"\n[ ! -e $status_file.broken ] || exit 1\n\
         case $action in on | off | reboot) echo ${{status_file##*/}} $action >>{calls:?};; esac\n\
         while [ -e $status_file.slow ]; do sleep 0.05; done\necho \"$options\" | {AGENT}\n"
    );
    std::fs::write(&agent, body).unwrap();
    std::fs::set_permissions(&agent, std::fs::Permissions::from_mode(0o755)).unwrap();
    for (command, name) in [("set n3", "bmc"), ("add n3 --level 2", "left"), ("add n3 --level 2", "right")] {
        let line = format!(
            "fence {command} --agent {} --option status_file={}",
            agent.display(),
            scratch.join(name).display()
        );
        bench.ctl("n1", &line.split(' ').collect::<Vec<_>>());
    }
    bench.ctl("n1", &["fence", "on", "n3"]);
    assert!(bench.ctl("n1", &["fence", "show", "n3"]).contains("device 3: level 2"));
    std::fs::write(scratch.join("left"), "off").unwrap();
    let (code, said) = bench.try_ctl("n1", &["fence", "test", "n3"]);
    assert!(code == 0 && said.contains("device 2 is off, although n3 has power"), "{said}");
    let fence = |action: &str| {
        std::fs::write(&calls, "").unwrap();
        let (code, said) = bench.try_ctl("n1", &["fence", action, "n3", "--force"]);
        (code, std::fs::read_to_string(&calls).unwrap().replace('\n', "; "), said)
    };
    // That outlet may belong to another machine, so its level is no fallback.
    std::fs::write(scratch.join("bmc.broken"), "").unwrap();
    let (code, called, said) = fence("off");
    assert!(code == 1 && called.is_empty() && said.contains("does not count as fencing"), "{said}");
    std::fs::remove_file(scratch.join("bmc.broken")).unwrap();
    bench.ctl("n1", &["fence", "on", "n3"]);
    assert_eq!(fence("reboot").1, "bmc reboot; ");
    // A power-off that is ordered during a reboot follows it.
    std::fs::write(&calls, "").unwrap();
    std::fs::write(scratch.join("bmc.slow"), "").unwrap();
    bench.ctl("n1", &["fence", "reboot", "n3", "--force", "--no-wait"]);
    bench.until("the reboot has begun", || !std::fs::read(&calls).unwrap().is_empty());
    std::thread::scope(|scope| {
        let off = scope.spawn(|| fence("off"));
        bench.until("it is ordered", || bench.ctl("n1", &["fence", "list", "--json"]).contains(r#""ordered":"off""#));
        std::fs::remove_file(scratch.join("bmc.slow")).unwrap();
        let (code, called, said) = off.join().unwrap();
        assert_eq!((code, called.as_str()), (0, "bmc off; "), "{said}");
    });
    std::fs::write(scratch.join("bmc.broken"), "").unwrap();
    let (code, called, _) = fence("reboot");
    assert_eq!((code, called.as_str()), (0, "left off; right off; left on; right on; "));
    std::fs::write(scratch.join("right.broken"), "").unwrap();
    let (code, _, said) = fence("off");
    assert!(
        code == 1 && said.contains("level 1:") && said.contains("level 2: device 3:"),
        "one outlet is not enough: {said}"
    );
}

#[lab]
fn a_device_that_calls_the_running_owner_off_does_not_count_until_it_tests_correctly() {
    let Some(bench) = Bench::founded_with(&OWNERS, "vm", |place| logging(place, "fence_unready")) else { return };
    for node in &OWNERS[1..] {
        bench.join(node);
    }
    let ctl = |line: &str| bench.try_ctl("n3", &line.split(' ').collect::<Vec<_>>());
    let device = script(&bench, "device", "case $(cat) in *action=status*) [ -e $0.on ] || exit 2 ;; esac");
    expect(ctl(&format!("fence set n1 --agent {device} --unchecked")), 0, "");
    start(&bench, "testpkg1", &(program("web", &["/bin/sleep", "1001"]) + "unfenced = true\n"));
    let warning = "has reported n1 as off while it was running";
    bench.until("the background test objects", || ctl("status").1.contains(warning));

    std::fs::write(format!("{device}.on"), "").unwrap();
    expect(ctl("fence test n1"), 0, "passed");
    bench.until("the warning ends", || !ctl("status").1.contains(warning));
    until_notified(&bench, "fence_unready");
    until_notified(&bench, "fence_ready");

    std::fs::remove_file(format!("{device}.on")).unwrap();
    expect(ctl("fence test n1"), 1, "but the node is online");
    expect(ctl("fence list"), 0, "reported the running node as off");
    bench.wait_for_all_nodes();
    bench.lab.power_off("n1").unwrap();
    bench.until("the failover waits", || ctl("status testpkg1").1.contains("does not count as fencing"));
    assert_eq!(pid(&bench, "n2", "1001"), None);
    expect(ctl("fence confirm n1"), 0, "confirmed");
    bench.until("n2 takes over", || pid(&bench, "n2", "1001").is_some());
}

#[lab]
fn unprotected_storage_waits_for_an_owner_without_a_fence_device_unless_the_risk_is_accepted() {
    let Some(bench) = Bench::founded_with(&OWNERS, "vm", |place| logging(place, "unowned")) else { return };
    let disk = match SharedDisk::make(&bench.lab.scratch().join("image")) {
        Ok(disk) => disk,
        Err(why) => return test_support::skip!("it needs root, mkfs.ext4 and a loop device: {why}"),
    };
    for node in &OWNERS[1..] {
        bench.join(node);
    }
    let ctl = |line: &str| bench.try_ctl("n3", &line.split(' ').collect::<Vec<_>>());
    let until_printed = |line: &str, text: &str| bench.until_observed(text, || ctl(line).1, |it| it.contains(text));
    let definition = |keys: &str| {
        format!(
            "name = 'testpkg1'\nnodes = ['n1', 'n2']\n[[resource]]\nkind = 'filesystem'\ndevice = {:?}\nmount = {:?}\n\
             type = 'ext4'\nunfenced = true\n{keys}{}",
            disk.device(),
            bench.lab.scratch().join("mnt"),
            program("web", &["/bin/sleep", "1001"])
        )
    };
    bench.run_definition(&definition(""));
    until_printed("status --check", "would wait for an operator");
    expect(ctl("doctor"), 1, "no fence device for n1, n2");

    bench.wait_for_all_nodes();
    bench.lab.power_off("n1").unwrap();
    until_printed("status testpkg1", "because it has no fence device");
    until_notified(&bench, "pkgctl fence confirm n1");
    assert_eq!(pid(&bench, "n2", "1001"), None);
    expect(ctl("halt testpkg1"), 1, "pkgctl fence confirm n1");
    expect(ctl("run testpkg1 --no-wait"), 0, "");
    expect(ctl("fence confirm n1"), 0, "confirmed");
    bench.until("n2 takes over", || pid(&bench, "n2", "1001").is_some());

    bench.lab.power_on("n1").unwrap();
    bench.wait_for_all_nodes();
    let file = bench.lab.scratch().join("accepted.toml");
    std::fs::write(&file, definition("failover_without_fencing = true\n")).unwrap();
    let running = pid(&bench, "n2", "1001");
    expect(ctl(&format!("init testpkg1 --update -f {}", file.display())), 0, "");
    assert_eq!(pid(&bench, "n2", "1001"), running);
    assert!(!ctl("status").1.contains("would wait for an operator"));
    bench.lab.power_off("n2").unwrap();
    bench.until("n1 takes over", || pid(&bench, "n1", "1001").is_some());
}
