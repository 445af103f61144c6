//! Automatic fencing in a pair happens only when it helps.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pkgctl::lab::{CLIENT, Direction, LabNode, Moment, floating_address};

use crate::support::bench::{Bench, agent};
use crate::support::commands::{expect, run, until_status};
use crate::support::packages::script;
use crate::support::pair::{FENCE_AGENT, freeze_state_disk, into_pair, on_loop_device, program_on, until_both_vote};
use crate::support::shell::{drops, on};

const NODES: [&str; 2] = ["n1", "n2"];

struct Fenced {
    bench: Bench,
    directory: PathBuf,
}

impl Fenced {
    fn new(fence_delay: &str) -> Option<Self> {
        Self::with(fence_delay, agent)
    }

    fn with(fence_delay: &str, command: fn(&LabNode) -> Vec<String>) -> Option<Self> {
        let bench = into_pair(Bench::founded_with(&NODES, "vm", command)?);
        let agent = script(&bench, "fence", FENCE_AGENT);
        let pair = Self { directory: PathBuf::from(&agent).parent()?.to_owned(), bench };
        for node in NODES {
            pair.write(&format!("{node}.power"), "on");
            pair.bench.ctl(
                "n1",
                &["fence", "set", node, "--unchecked", "--agent", &agent, "--action", "off", "--timeout", "20s"],
            );
        }
        let level = || pair.bench.cluster()["cluster"]["level"].clone();
        pair.bench.until("the cluster is at the newest level", || level() == pkgctl::engine::Level::PROGRAM.0);
        let enable = format!("cluster two-node on --auto-fence --without-gateway --fence-delay {fence_delay}");
        expect(run(&pair.bench, "n1", &enable), 0, "with automatic fencing");
        Some(pair)
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.directory.join(name), text).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.directory.join(name)).unwrap();
    }

    /// How often a node's device was asked for an action.
    fn calls(&self, node: &str, action: &str) -> usize {
        let calls = fs::read_to_string(self.directory.join(format!("{node}.calls"))).unwrap_or_default();
        calls.lines().filter(|line| *line == action).count()
    }

    /// Waits until the node's device is asked to power it off, and does so unless it is off already.
    fn cut_power(&self, node: &str) {
        self.bench.until("the device is called", || self.directory.join(format!("{node}.wanted")).exists());
        if fs::read_to_string(self.directory.join(format!("{node}.power"))).unwrap() == "on" {
            self.bench.lab.power_off(node).unwrap();
        }
        self.write(&format!("{node}.power"), "off");
        self.remove(&format!("{node}.wanted"));
    }

    /// Has n1 fence n2 on an operator's order.
    fn order_power_off(&self) {
        std::thread::scope(|scope| {
            let order = scope.spawn(|| run(&self.bench, "n1", "fence off n2 --force"));
            self.cut_power("n2");
            expect(order.join().unwrap(), 0, "n2");
        });
    }

    fn restore_power(&self, node: &str) {
        self.write(&format!("{node}.power"), "on");
        self.bench.lab.power_on(node).unwrap();
        until_both_vote(&self.bench);
    }

    /// The recorded duration of the node's last power-off, in milliseconds.
    fn power_off_time(&self, from: &str, node: &str) -> Option<u64> {
        self.mode(from)["power_off_ms"][node].as_u64()
    }

    fn mode(&self, from: &str) -> serde_json::Value {
        let (_, said) = run(&self.bench, from, "cluster two-node status --json");
        said.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap()
    }

    /// Waits until `doctor` passes on the node, and returns its output.
    fn passing_doctor(&self, node: &str) -> String {
        let said = std::cell::RefCell::new(String::new());
        self.bench.until("doctor passes", || {
            let (code, output) = run(&self.bench, node, "doctor --verbose");
            said.replace(output);
            code == 0
        });
        said.take()
    }

    fn runs_fence_agent(&self, node: &str) -> bool {
        let processes = self.bench.lab.processes(node).unwrap();
        processes.iter().any(|process| process.argv.iter().any(|word| word.ends_with("/fence")))
    }
}

#[lab]
fn a_returning_network_cancels_fencing_and_a_sent_command_blocks_moves() {
    let Some(pair) = Fenced::new("2s") else { return };
    let bench = &pair.bench;
    let token = bench.token();

    // The switch also carries the traffic to the devices.
    pair.write("unreachable", "");
    bench.lab.cut("n2", Direction::Both).unwrap();
    for node in NODES {
        until_status(bench, node, "automatic takeover failed");
    }
    bench.lab.heal("n2").unwrap();
    pair.remove("unreachable");
    until_both_vote(bench);
    bench.until("the attempts have ended", || !NODES.iter().any(|node| pair.runs_fence_agent(node)));
    assert_eq!(NODES.map(|node| pair.calls(node, "off")), [0, 0]);

    // This time the command is already under way.
    bench.ctl("n1", &["cluster", "two-node", "on", "--fence-delay", "10m"]);
    pair.write("off.unreachable", "");
    bench.lab.cut("n2", Direction::Both).unwrap();
    bench.until("n1 sends the command", || pair.calls("n2", "off") > 0);
    bench.lab.heal("n2").unwrap();
    bench.until("the attempt is cancelled", || bench.lab.console("n1").contains("cancelled the fencing attempt"));
    bench.until("n2 is barred", || run(bench, "n1", "why testpkg1").1.contains("may still be powered off"));
    expect(run(bench, "n1", "move testpkg1 --to n2 --force"), 4, "may still be powered off");
    assert_eq!(bench.token(), token);
    bench.until("the device's timeout has passed", || run(bench, "n1", "move testpkg1").0 == 0);
    assert!(!pair.directory.join("n2.wanted").exists());
}

#[lab]
fn a_drained_standby_fences_no_owner_but_takes_over_from_one_that_is_off() {
    let Some(pair) = Fenced::new("2s") else { return };
    let bench = &pair.bench;
    bench.ctl("n1", &["node", "drain", "n2"]);
    let (_, frozen) = bench.lab.freeze_ours("n1").unwrap();
    until_status(bench, "n2", "is not fenced automatically");
    bench.lab.thaw(&frozen).unwrap();
    let watch = bench.watch();
    bench.answered_by(&watch, Moment::now(), "n1");
    until_both_vote(bench);
    assert_eq!(pair.calls("n1", "off"), 0);

    bench.lab.power_off("n1").unwrap();
    pair.write("n1.power", "off");
    bench.until("the device is called", || pair.directory.join("n1.wanted").exists());
    pair.remove("n1.wanted");
    bench.until("n2 accepts changes", || run(bench, "n2", "node undrain n2").0 == 0);
    bench.answered_by(&watch, Moment::now(), "n2");
    bench.no_double_activity(watch);
    assert_eq!(pair.power_off_time("n2", "n1"), None, "a node that was already off says nothing about its device");
}

#[lab]
fn a_service_that_fails_while_the_state_disk_hangs_is_taken_over() {
    let Some(pair) = Fenced::with("2s", on_loop_device) else { return };
    let bench = &pair.bench;
    // A leader keeps sending heartbeats, so the standby sees no fault.
    bench.make_leader("n1");
    let Some(_frozen) = freeze_state_disk(bench) else { return };
    bench.lab.kill(&program_on(bench, "n1").unwrap()).unwrap();
    bench.until("n2 fences n1", || pair.calls("n1", "off") > 0);
    assert_eq!(pair.calls("n2", "off"), 0);
}

#[lab]
fn a_leading_standby_spares_an_owner_whose_disk_hangs_until_its_service_fails() {
    let Some(pair) = Fenced::with("2s", on_loop_device) else { return };
    let bench = &pair.bench;
    bench.make_leader("n2");
    let program = program_on(bench, "n1").unwrap();
    let since = Moment::now();
    let Some(_frozen) = freeze_state_disk(bench) else { return };
    until_status(bench, "n2", "The state disk of n1 is stalled");
    bench.until("agent_grace and the fence delay have passed", || {
        assert_eq!(pair.calls("n1", "off"), 0);
        Moment::now().since(since) > Duration::from_secs(27)
    });
    bench.lab.kill(&program).unwrap();
    bench.until("n2 fences n1", || pair.calls("n1", "off") > 0);
    assert_eq!(pair.calls("n2", "off"), 0);
}

#[lab]
fn an_owner_whose_disk_hangs_is_fenced_once_its_agent_is_silent() {
    let Some(pair) = Fenced::with("2s", on_loop_device) else { return };
    let bench = &pair.bench;
    bench.make_leader("n2");
    let Some(_frozen) = freeze_state_disk(bench) else { return };
    until_status(bench, "n2", "The state disk of n1 is stalled");
    // The keepers' datagrams still pass.
    if !drops(bench, "n1", "input", "tcp dport 7420") {
        return;
    }
    bench.until("n2 fences n1", || pair.calls("n1", "off") > 0);
}

#[lab]
fn the_fence_delay_follows_the_timed_power_offs() {
    let Some(pair) = Fenced::new("2s") else { return };
    let bench = &pair.bench;
    // Slow calls alone prove nothing.
    pair.write("n2.slow", "2.7");
    let said = pair.passing_doctor("n1");
    assert!(said.contains("advice: the fence delay of 2s is unverified") && said.contains("for n1, n2;"), "{said}");

    pair.order_power_off();
    pair.remove("n2.slow");
    let took = pair.power_off_time("n1", "n2");
    assert!(took >= Some(2700), "{took:?}");
    pair.order_power_off();
    assert_eq!(pair.power_off_time("n1", "n2"), took, "n2 was already off");
    pair.restore_power("n2");
    for node in NODES {
        assert_eq!(pair.mode(node)["fence_delay_ms"].as_u64(), took.map(|took| (took * 3).div_ceil(2)));
    }
    assert!(pair.passing_doctor("n2").contains("timed for n1;"));

    // Another device must be timed anew. That also works while its node has no vote.
    let agent = pair.directory.join("fence").display().to_string();
    bench.ctl("n1", &["fence", "set", "n2", "--unchecked", "--agent", &agent, "--option", "plug=2"]);
    assert_eq!(pair.power_off_time("n1", "n2"), None);
    bench.ctl("n2", &["node", "leave"]);
    pair.order_power_off();
    assert!(pair.power_off_time("n1", "n2").is_some());
}

#[lab]
fn automatic_fencing_needs_a_gateway_that_answers_and_outlasts_a_repeated_command() {
    let Some(pair) = Fenced::new("10s") else { return };
    let bench = &pair.bench;
    let two_node = |words: &str| run(bench, "n1", &format!("cluster two-node {words}"));
    assert!(pair.passing_doctor("n1").contains("advice: n2 has no default gateway"));
    expect(two_node("on"), 0, "with automatic fencing and a fence delay of 10s");
    expect(two_node("on --auto-fence"), 0, "with automatic fencing and a fence delay of 10s");
    expect(two_node("on --no-auto-fence"), 0, "take over with `pkgctl fence confirm NODE`");
    expect(two_node("on --fence-delay 5s"), 4, "add --auto-fence");
    expect(two_node("off"), 0, "is off");
    expect(two_node("on --auto-fence"), 4, "has no default gateway");

    let gateway = floating_address(98);
    on(bench, CLIENT, &format!("ip address add {gateway}/32 dev eth0"));
    for node in NODES {
        on(bench, node, &format!("ip route replace default via {gateway}"));
    }
    bench.until("the gateway answers", || two_node("on --auto-fence").1.contains("a fence delay of 30s"));
    pair.passing_doctor("n1");

    on(bench, CLIENT, "echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all");
    bench.until("doctor fails for both nodes", || {
        let (code, said) = run(bench, "n2", "doctor");
        let is_named = |node: &&str| said.contains(&format!("problem: the default gateway of {node} ({gateway})"));
        code == 1 && NODES.iter().all(is_named)
    });
}
