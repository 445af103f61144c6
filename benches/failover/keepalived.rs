//! The baseline: keepalived in the same lab and under the same observer.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use pkgctl::lab::verdict::{FaultWindow, judge};
use pkgctl::lab::{
    Lab, LabNode, LabSpec, Moment, Observer, PROBE_EVERY, ProbeResult, WaitingClients, WaitingOutcome, floating_address,
};

use crate::awake::Awake;
use crate::run::ms;

const PROGRAM: &str = "/usr/sbin/keepalived";
pub const NODES: [&str; 2] = ["n1", "n2"];
const PORT: u16 = 8080;
const WITHIN: Duration = Duration::from_secs(30);
/// How long the owner serves before it fails. Each run adds to it, so that the faults are spread over any advert interval.
pub const SERVES_FOR: Duration = Duration::from_secs(2);
const STAGGER: Duration = Duration::from_millis(237);

/// keepalived's timing.
#[derive(Clone, Copy)]
pub enum Setting {
    /// VRRPv2 with priority 100, and an advert every second.
    Default,
    /// VRRPv3 with this interval between adverts.
    Adverts(Duration),
    /// The same with real-time scheduling and locked memory, which pkgctl's keeper has too.
    RealTime(Duration),
}

impl Setting {
    /// For the figures that name no other.
    pub const USUAL: Self = Self::Adverts(Duration::from_millis(100));

    fn configuration(self) -> String {
        // Priority 200 gives a skew time of 0.22 intervals.
        let timing = |every: Duration| format!("version 3\npriority 200\nadvert_int {}\n", every.as_secs_f64());
        let (global, timing) = match self {
            Self::Default => ("", String::new()),
            Self::Adverts(every) => ("", timing(every)),
            Self::RealTime(every) => ("global_defs {\nvrrp_rt_priority 50\nvrrp_no_swap\n}\n", timing(every)),
        };
        format!(
            "{global}vrrp_instance bench {{\n{timing}state BACKUP\nnopreempt\ninterface eth0\nvirtual_router_id 51\n\
             virtual_ipaddress {{\n{}/24\n}}\n}}\n",
            floating_address(0)
        )
    }
}

pub fn service() -> SocketAddr {
    (floating_address(0), PORT).into()
}

/// The server already runs on the backup, so keepalived has to move only the address.
fn command(place: &LabNode) -> Vec<String> {
    let script = "\"$0\" demo-program --listen 0.0.0.0:$1 --name $2 &
        rm -f $3/*.pid; exec $4 --dont-fork --vrrp --log-console -f $3/keepalived.conf -p $3/main.pid -r $3/vrrp.pid";
    let (binary, disk) = (place.binary.display().to_string(), place.disk.display().to_string());
    ["/bin/sh", "-c", script, &binary, &PORT.to_string(), &place.name, &disk, PROGRAM].map(str::to_owned).to_vec()
}

/// The results of each power loss of the master.
#[derive(Default)]
pub struct Baseline {
    /// In milliseconds.
    pub outages: Vec<f64>,
    pub waiting: Vec<WaitingOutcome>,
}

pub fn start(binary: &Path, setting: Setting) -> Result<Lab> {
    ensure!(Path::new(PROGRAM).exists(), "{PROGRAM} is not installed");
    let lab = Lab::build(LabSpec::new(std::path::absolute(binary)?, &NODES).command(command).powered_off())?;
    for node in NODES {
        fs::write(lab.place(node).disk.join("keepalived.conf"), setting.configuration())?;
        lab.power_on(node)?;
    }
    Ok(lab)
}

pub fn measure(lab: &Lab, runs: u32, connections: usize) -> Result<Baseline> {
    let _awake = Awake::keep();
    let mut baseline = Baseline::default();
    for run in 0..runs {
        let (outage, waiting) = once(lab, service(), SERVES_FOR + STAGGER * run, connections)?;
        baseline.outages.push(outage);
        baseline.waiting.extend(waiting);
    }
    Ok(baseline)
}

fn once(
    lab: &Lab,
    target: SocketAddr,
    serves_for: Duration,
    connections: usize,
) -> Result<(f64, Option<WaitingOutcome>)> {
    let (observer, begun) = (Observer::start(lab, target)?, Moment::now());
    let owner = |since: Moment| match observer.wait_for_answer(since, WITHIN, |_| true).map(|probe| probe.result) {
        Some(ProbeResult::Answered(reply)) => Ok(reply.node),
        _ => bail!("keepalived's address does not answer: {}", lab.console(NODES[0])),
    };
    owner(begun)?;
    observer.wait_for(serves_for, |_| None::<()>);
    let clients = (connections > 0).then(|| WaitingClients::open(lab, target, connections)).transpose()?;
    let from = Moment::now();
    let master = owner(from)?;
    let at = lab.power_off(&master)?;
    let returned =
        observer.wait_for_answer(at, WITHIN, |reply| reply.node != master).context("the backup did not take over")?;
    let window = FaultWindow { at, owner: master.clone(), from, to: Moment::now() };
    let outage = ms(judge(&window, &observer.finish(), &[], PROBE_EVERY).outage);
    eprintln!("keepalived power-off: outage {outage:.1} ms");
    let waiting = clients.map(|clients| clients.finish(returned.ended));
    if let Some(waiting) = waiting {
        eprintln!("keepalived power-off: {waiting}");
    }
    lab.power_on(&master)?;
    Ok((outage, waiting))
}
