//! Runs one seed. It creates a cluster and injects storms of faults. After each storm it checks recovery and that
//! harmless operations interrupt nothing. Finally it cuts all power and checks that no acknowledged change is lost.

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Once};
use std::time::Duration;

use futures::future::{Either, select};
use openraft::AsyncRuntime;
use pkgctl::engine::Profile;
use sim_runtime::SimRuntime;

use crate::check::idle::Idle;
use crate::check::linear::History;
use crate::check::{keys as key_check, live, reports, states};
use crate::clients::{self, Pace};
use crate::clock::{Clock, Clocks};
use crate::downtime;
use crate::keys;
use crate::ledger_log::{self, LedgerLog};
use crate::machine::Machine;
use crate::machine::power::Part;
use crate::pair::{self, Workload};
use crate::plant::Plant;
use crate::setup::{self, Plan};
use crate::storm::plot::Plot;
use crate::storm::{Storm, fault, heal};
use crate::trace::Trace;
use crate::world::{FaultRates, World, now, sleep, spawn};
use test_support::Random;

#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    pub plant: Option<Plant>,
    /// Overrides the plot that the seed would choose.
    pub plot: Option<Plot>,
    /// Whether operators repeatedly change the timing profile.
    pub tunes: bool,
    /// Whether [`crate::routine`] operations replace the storms.
    pub routine: bool,
    /// Whether [`crate::overlap`]ping operations replace the storms.
    pub overlap: bool,
    /// Whether the storms hit a [`crate::replicated`] database instead of the usual packages.
    pub replicated: bool,
    /// Whether the check of the reported [`crate::tolerance`] replaces the storms.
    pub tolerance: bool,
    /// Whether the measurement of [`crate::downtime`] replaces the storms.
    pub downtime: bool,
    /// Whether a [`crate::bad_release`] replaces the storms.
    pub bad_release: bool,
    /// Whether a standby's unmet [`crate::requirements`] replace the storms.
    pub requirements: bool,
    /// Whether changes of [`crate::links`] replace the storms.
    pub links: bool,
    /// Whether an hour of [`crate::planned`] work replaces the storms.
    pub planned: bool,
    /// Whether the cluster is a [`pair`] in two-node mode. Can be combined with `replicated`.
    pub pair: bool,
    /// Whether every line of the log is printed.
    pub log: bool,
}

impl Options {
    /// The command that replays a seed with these options and a full log.
    pub fn replay_command(self, seed: u64) -> String {
        // Destructure every field, so that a new option cannot be forgotten.
        let Self {
            plant,
            plot,
            tunes,
            routine,
            overlap,
            replicated,
            tolerance,
            downtime,
            bad_release,
            requirements,
            links,
            planned,
            pair,
            log: _,
        } = self;
        let mut words = format!("cargo run --release -p pkgctl-sim -- --seeds 1 --first {seed}");
        words.extend(plant.map(|plant| format!(" --plant {plant}")));
        words.extend(plot.map(|plot| format!(" --plot {plot}")));
        words.extend(tunes.then_some(" --tunes"));
        words.extend(routine.then_some(" --routine"));
        words.extend(overlap.then_some(" --overlap"));
        words.extend(replicated.then_some(" --replicated"));
        words.extend(tolerance.then_some(" --tolerance"));
        words.extend(downtime.then_some(" --downtime"));
        words.extend(bad_release.then_some(" --bad-release"));
        words.extend(requirements.then_some(" --requirements"));
        words.extend(links.then_some(" --links"));
        words.extend(planned.then_some(" --planned"));
        words.extend(pair.then_some(" --pair"));
        words + " --log"
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The first violation.
    pub failure: Option<String>,
    /// The hash of the trace.
    pub hash: u64,
    /// Virtual time that passed.
    pub lasted: Duration,
    /// The number of injected faults.
    pub faults: usize,
    /// The number of resource activations.
    pub acts: u64,
    /// The number of client requests with a known outcome.
    pub answered: usize,
    /// How often the reports were compared with a lasting outage.
    pub verified_outages: usize,
    /// The longest time from the end of a storm until everything ran.
    pub healed_within: Duration,
    /// What a run in two-node mode has exercised.
    pub pair: pair::Counts,
}

thread_local! {
    /// The panic messages of this thread's run. None outside a run.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Records panics in tasks, which the runtime would otherwise swallow. Panics outside a run go to the previous hook.
fn note_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let previous_hook = panic::take_hook();
        panic::set_hook(Box::new(move |panicked| {
            let noted = PANICS
                .with_borrow_mut(|panics| panics.as_mut().map(|panics| panics.push(panicked.to_string())).is_some());
            if !noted {
                previous_hook(panicked);
            }
        }));
    });
}

fn panicked() -> Option<String> {
    PANICS.with_borrow(|panics| panics.as_ref()?.first().cloned())
}

/// Runs a seed.
pub fn run(seed: u64, options: Options) -> Outcome {
    note_panics();
    PANICS.set(Some(Vec::new()));
    let mut runtime = SimRuntime::with_seed(seed);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(simulate(seed, options))));
    let outcome = outcome.unwrap_or_else(|_| {
        let failure = panicked().unwrap_or_else(|| "the run panicked".to_owned());
        Outcome { failure: Some(failure), ..Outcome::default() }
    });
    PANICS.set(None);
    outcome
}

/// The cluster configuration and schedule that a seed selects.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// The initial number of members.
    pub members: usize,
    /// Whether there is an extra machine that can join later.
    pub spare: bool,
    /// The number of running packages.
    pub packages: usize,
    /// The number of storms.
    pub rounds: usize,
    pub profile: Profile,
    pub clocks: Clocks,
    /// The scripted fault that runs before each storm.
    pub plot: Option<Plot>,
}

fn shape(chance: &mut Random, plot: Option<Plot>) -> Shape {
    let members = [3, 3, 3, 5, 4, 2][chance.index(6)];
    let mut shape = Shape {
        members,
        spare: chance.chance(500),
        packages: 1 + chance.index(4),
        rounds: 1 + chance.index(3),
        profile: if chance.chance(500) { Profile::Fast } else { Profile::Default },
        clocks: if chance.chance(300) { Clocks::FirstSlow } else { Clocks::Any },
        plot: Plot::drawn(chance),
    };
    shape.plot = plot.or(shape.plot);
    if let Some(plot) = shape.plot {
        plot.shape(&mut shape);
    }
    shape
}

async fn simulate(seed: u64, options: Options) -> Outcome {
    let mut chance = Random::new(seed);
    let mut shape = shape(&mut chance, options.plot);
    if options.downtime {
        shape.profile = downtime::PROFILES[seed as usize % downtime::PROFILES.len()];
    }
    if options.planned {
        // An hour of the heartbeats of shorter leases would take minutes.
        shape.profile = Profile::Default;
    }
    let scratch = match tempfile::Builder::new().prefix("pkgctl-sim").tempdir_in(scratch_root()) {
        Ok(scratch) => scratch,
        Err(error) => return Outcome { failure: Some(format!("no scratch directory: {error}")), ..Outcome::default() },
    };
    let trace = Trace::new(options.log);
    let mut world = World::new(&mut chance, trace, options.plant, shape.profile, scratch.path());
    world.has_inspectors = options.overlap || options.requirements;
    let world = Arc::new(world);
    let count = machine_count(options, &shape);
    world.settle((0..count).map(|index| machine(&world, &shape, scratch.path(), index, &mut chance)).collect());
    let (storm, history) = (Arc::<Storm>::default(), Arc::<History>::default());
    let keys = Arc::<key_check::History>::default();
    spawn(states::watch(world.clone(), options.log.then(LedgerLog::default)));
    spawn(reports::watch(world.clone()));
    let mut scenario = Scenario {
        world: world.clone(),
        shape,
        storm: storm.clone(),
        history: history.clone(),
        keys: keys.clone(),
        healed: Duration::ZERO,
        tunes: options.tunes,
    };
    let mut counts = pair::Counts::default();
    let result = {
        let scenario = async {
            if options.routine {
                crate::routine::play(&world, shape.members).await?;
            } else if options.overlap {
                crate::overlap::play(&world).await?;
            } else if options.tolerance {
                crate::tolerance::play(&world).await?;
            } else if options.downtime {
                downtime::play(&world).await?;
            } else if options.bad_release {
                crate::bad_release::play(&world).await?;
            } else if options.requirements {
                crate::requirements::play(&world).await?;
            } else if options.planned {
                crate::planned::play(&world).await?;
            } else if options.links {
                return crate::links::play(&world).await;
            } else if options.pair {
                let workload = if options.replicated { Workload::Database } else { Workload::Packages(shape.packages) };
                return pair::play(&world, workload, &history, &mut counts).await;
            } else if options.replicated {
                return crate::replicated::play(&world, &storm, shape.members).await;
            } else {
                scenario.play().await?;
            }
            // The modes that return above play it before they dismantle their cluster.
            crate::lasting::play(&world).await
        };
        let (scenario, failing) = (std::pin::pin!(scenario), std::pin::pin!(failing(&world)));
        match select(scenario, failing).await {
            Either::Left((result, _)) => result,
            Either::Right((why, _)) => Err(why),
        }
    };
    if let Err(why) = result {
        world.broken(why);
    }
    let failure = panicked().or_else(|| world.failure());
    if failure.is_some() {
        live::describe(&world);
    }
    if options.log {
        ledger_log::finish(&world);
    }
    let outcome = Outcome {
        failure,
        hash: world.hash(),
        lasted: Duration::from_nanos(now()),
        faults: storm.begun() + counts.episodes,
        acts: world.acts.count(),
        answered: history.answered() + keys.answered() + world.writes.count(),
        verified_outages: world.verified_outages(),
        healed_within: scenario.healed,
        pair: counts,
    };
    world.machines().iter().for_each(|machine| machine.kill(&world, Part::Both));
    outcome
}

fn machine_count(options: Options, shape: &Shape) -> usize {
    if options.tolerance {
        crate::tolerance::MACHINES
    } else if options.overlap {
        crate::overlap::MACHINES
    } else if options.downtime {
        downtime::MACHINES
    } else if options.bad_release {
        crate::bad_release::MACHINES
    } else if options.requirements {
        crate::requirements::MACHINES
    } else if options.links {
        crate::links::MACHINES
    } else if options.planned {
        crate::planned::MACHINES
    } else if options.pair {
        pair::MACHINES
    } else {
        shape.members + usize::from(shape.spare)
    }
}

/// The parent directory of the stores, on tmpfs if possible.
fn scratch_root() -> std::path::PathBuf {
    let memory = std::path::PathBuf::from("/dev/shm");
    if memory.is_dir() { memory } else { std::env::temp_dir() }
}

fn machine(world: &World, shape: &Shape, scratch: &std::path::Path, index: usize, chance: &mut Random) -> Arc<Machine> {
    let clock = if world.has(Plant::WildClocks) {
        // Five times the allowed rate error.
        let ppm = if index.is_multiple_of(2) { -50_000 } else { 50_000 };
        Clock::running(ppm, ppm, chance)
    } else {
        Clock::draw(shape.clocks, index, chance)
    };
    let dir = scratch.join(format!("n{}", index + 1));
    if let Err(error) = std::fs::create_dir(&dir) {
        world.broken(format!("no scratch directory: {error}"));
    }
    let machine = Arc::new(Machine::new(index, clock, dir));
    if world.has(Plant::LostFsync) {
        machine.disk.ignore_syncs();
    }
    machine
}

/// Completes at the first violation or panic.
async fn failing(world: &World) -> String {
    loop {
        sleep(Duration::from_millis(200)).await;
        if let Some(why) = panicked().or_else(|| world.failure()) {
            return why;
        }
    }
}

/// The default sequence of a run.
struct Scenario {
    world: Arc<World>,
    shape: Shape,
    storm: Arc<Storm>,
    history: Arc<History>,
    keys: Arc<key_check::History>,
    healed: Duration,
    tunes: bool,
}

impl Scenario {
    async fn play(&mut self) -> Result<(), String> {
        let plan = Plan { members: self.shape.members, packages: self.shape.packages };
        setup::set_up(&self.world, plan).await?;
        self.wait_for_recovery().await?;
        for _ in 0..self.shape.rounds {
            self.plot().await?;
            self.storm().await?;
            self.quiet().await?;
        }
        self.power_loss_of_all().await?;
        clients::check_definitions(&self.world, &self.history).await?;
        self.keys().await
    }

    /// Waits for recovery (I4) and records the time taken.
    async fn wait_for_recovery(&mut self) -> Result<(), String> {
        let took = live::wait(&self.world).await?;
        self.world.log(format_args!("everything runs after {took:?}"));
        self.healed = self.healed.max(took);
        Ok(())
    }

    /// Runs the scripted fault on a healthy cluster.
    async fn plot(&mut self) -> Result<(), String> {
        let Some(plot) = self.shape.plot else { return Ok(()) };
        self.world.log(format_args!("plot: {plot}"));
        plot.play(&self.world).await?;
        self.heals().await
    }

    async fn heals(&mut self) -> Result<(), String> {
        heal::heal(&self.world, &self.storm, self.shape.members).await?;
        clients::run_all(&self.world, self.shape.packages).await;
        self.wait_for_recovery().await
    }

    async fn storm(&mut self) -> Result<(), String> {
        let until = now() + Duration::from_millis(self.world.draw(6_000, 25_000)).as_nanos() as u64;
        self.world.log(format_args!("a storm begins"));
        self.world.set_fault_rates(FaultRates::LOW);
        for _ in 0..2 {
            let pace = Pace { pause_ms: (50, 700), package_commands: 120 };
            let (world, history, packages) = (self.world.clone(), self.history.clone(), self.shape.packages);
            spawn(clients::work(world, history, packages, pace, until));
        }
        if self.tunes {
            spawn(clients::tune(self.world.clone(), until));
        }
        self.storm.inject_until(&self.world, self.shape.members, until).await;
        self.heals().await
    }

    /// Performs operations that must not interrupt running resources (I5).
    async fn quiet(&mut self) -> Result<(), String> {
        self.settles().await?;
        if self.tunes {
            let idle = Idle::now(&self.world);
            clients::another_profile(&self.world).await;
            // Long enough for the longest earlier lease to expire and for the new ttl to be committed.
            sleep(Duration::from_secs(6)).await;
            idle.check(&self.world, "another lease time was taken up")?;
            clients::has_one_lease_time(&self.world)?;
        }
        for _ in 0..2 {
            let idle = Idle::now(&self.world);
            let what = self.harmless_operation().await;
            sleep(Duration::from_secs(3)).await;
            idle.check(&self.world, what)?;
            self.wait_for_recovery().await?;
        }
        Ok(())
    }

    /// Waits until no resource has stopped for two seconds.
    async fn settles(&self) -> Result<(), String> {
        for _ in 0..40 {
            let idle = Idle::now(&self.world);
            sleep(Duration::from_secs(2)).await;
            if idle.check(&self.world, "").is_ok() {
                return Ok(());
            }
        }
        Err("I4 does not hold: what runs changes again and again although nothing is wrong".to_owned())
    }

    async fn harmless_operation(&self) -> &'static str {
        let at = self.world.chance().index(self.shape.members);
        let machine = &self.world.machines()[at];
        let drawn = self.world.draw(0, 5);
        self.world.log(format_args!("quiet: harmless thing {drawn} on n{}", at + 1));
        match drawn {
            0 => {
                machine.kill(&self.world, Part::Agent);
                "an agent was killed"
            }
            1 => {
                fault::upgrade(&self.world, machine).await;
                "an agent was upgraded"
            }
            2 => {
                fault::transfer(&self.world).await;
                "leadership was handed over"
            }
            3 => {
                let pace = Pace { pause_ms: (5, 60), package_commands: 0 };
                let (world, until) = (self.world.clone(), now() + 2_000_000_000);
                clients::work(world, self.history.clone(), self.shape.packages, pace, until).await;
                "definitions of others were changed"
            }
            4 => {
                if let Some(agent) = machine.agent().and_then(|life| life.agent()) {
                    let _asked = agent.consensus.trigger_snapshot().await;
                }
                "a snapshot was made"
            }
            _ => self.another_member().await,
        }
    }

    /// Adds the spare machine to the cluster, or removes it if it is a member.
    async fn another_member(&self) -> &'static str {
        let Some(spare) = self.world.machines().get(self.shape.members) else { return "nothing was done" };
        if spare.node().is_none() {
            spare.power_on(&self.world);
            let _joined = crate::members::join(&self.world, spare, Duration::from_secs(20)).await;
            return "a member was added";
        }
        // The node is removed while it is up and has a live session.
        if crate::members::remove(&self.world, spare, Duration::from_secs(30)).await {
            spare.power_off(&self.world);
            let _wiped = crate::members::wipe(spare);
        }
        "a member was removed"
    }

    async fn power_loss_of_all(&mut self) -> Result<(), String> {
        self.world.log(format_args!("the power of all goes"));
        self.world.machines().iter().for_each(|machine| machine.power_off(&self.world));
        sleep(Duration::from_secs(2)).await;
        for machine in self.world.machines().iter().filter(|machine| machine.node().is_some()) {
            machine.power_on(&self.world);
        }
        self.wait_for_recovery().await
    }

    /// Runs the key/value workload during and after another storm, cuts all power, resolves the open requests, and
    /// checks the history.
    async fn keys(&mut self) -> Result<(), String> {
        let until = now() + Duration::from_millis(self.world.draw(4_000, 12_000)).as_nanos() as u64;
        self.world.log(format_args!("a storm over keys begins"));
        self.world.set_fault_rates(FaultRates::LOW);
        for _ in 0..3 {
            spawn(keys::work(self.world.clone(), self.keys.clone(), self.shape.packages, until));
        }
        // Move packages frequently, so that tokens become outdated.
        let pace = Pace { pause_ms: (200, 900), package_commands: 1000 };
        spawn(clients::work(self.world.clone(), self.history.clone(), self.shape.packages, pace, until));
        self.storm.inject_until(&self.world, self.shape.members, until).await;
        self.heals().await?;
        self.settles().await?;
        let idle = Idle::now(&self.world);
        let until = now() + Duration::from_secs(2).as_nanos() as u64;
        keys::work(self.world.clone(), self.keys.clone(), self.shape.packages, until).await;
        idle.check(&self.world, "keys were changed")?;
        self.power_loss_of_all().await?;
        keys::settle(&self.world, &self.keys).await?;
        let last = keys::all(&self.world).await;
        self.keys.check(&last, &self.world.acts.tokens(), now()).map_err(|what| format!("keys: {what}"))
    }
}
