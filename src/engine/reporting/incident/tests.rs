//! Incidents from scripted events.

use super::*;
use crate::engine::LogIndex;
use crate::engine::WallMillis;
use crate::engine::reporting::event::{Detail, ResourceStep, StepEnd, Timeline, Writes};
use crate::engine::reporting::event::{Gap, QuorumLoss};
use crate::engine::reporting::marker::Marker;
use crate::engine::reporting::reason::Reason;
use crate::package::{Millis, NodeName, ResourceName};

/// Parses `time kind node: steps`, where each step is `name end ago took`.
fn event(line: &str) -> Event {
    let (head, steps) = line.split_once(':').unwrap_or((line, ""));
    let mut words = head.split_whitespace();
    let wall = WallMillis(words.next().unwrap().parse().unwrap());
    let what = words.next().unwrap().to_owned();
    let node = words.next().map(|name| NodeName::new(name).unwrap());
    let step = |text: &str| {
        let words: Vec<&str> = text.split_whitespace().collect();
        let end = match words[1] {
            "up" => StepEnd::Up,
            "down" => StepEnd::Down,
            _ => StepEnd::Failed,
        };
        let [ago, took] = [2, 3].map(|at| Millis(words[at].parse().unwrap()));
        ResourceStep { name: ResourceName::new(words[0]).unwrap(), end, ago, took }
    };
    let steps = steps.split(',').filter(|text| !text.trim().is_empty()).map(step).collect();
    let timeline = (what == "taken_over").then_some(Timeline { noticed: Millis(1000), agreed: Millis(400) });
    let package = Some(PackageName::new("p").unwrap());
    let why = match what.as_str() {
        "moving_unreached" => {
            let [owner, next] = ["n1", "n2"].map(|name| NodeName::new(name).unwrap());
            Reason::Unreached { owner, why: "web is unhealthy".to_owned(), next }
        }
        _ => format!("{what} because").into(),
    };
    let what = what.trim_end_matches("_unreached").to_owned();
    Event {
        index: LogIndex(wall.0),
        wall,
        package,
        node,
        what,
        why,
        by: "me".into(),
        timeline,
        after: None,
        steps,
        detail: None,
    }
}

/// Renders one line per incident and one per phase.
fn render(events: &[&str]) -> Vec<String> {
    let mut incidents = Incidents::default();
    for line in events.iter() {
        incidents.read(&event(line));
    }
    let name = |node: &Option<NodeName>| node.as_ref().map_or("-".to_owned(), ToString::to_string);
    let mut lines = Vec::new();
    for incident in incidents.finish() {
        let away = incident.away.map_or("-".to_owned(), |away| away.0.to_string());
        let until = incident.until.map_or("-".to_owned(), |until| until.0.to_string());
        lines.push(format!(
            "{} {} {}>{} {}..{until} away {away}, {}",
            incident.id,
            incident.kind.word(),
            name(&incident.from),
            name(&incident.to),
            incident.since.0,
            incident.outcome.word()
        ));
        for phase in incident.phases {
            let of = phase.resource.map_or_default(|name| format!("{name} "));
            lines.push(format!("  {of}{} {}+{}", phase.what.word(), phase.began.0, phase.took.0));
        }
    }
    lines
}

const RUNS: [&str; 4] =
    ["1000 run", "1010 assigned n1", "1015 starting n1", "1060 running n1: ip up 20 25, app up 10 10"];

#[test]
fn a_failover_spans_from_the_last_renewal_to_the_last_resource_start() {
    let lost = ["9000 taken_over n2", "9005 starting n2", "9050 running n2: ip up 20 20, app up 15 5"];
    assert_eq!(
        render(&[&RUNS[..], &lost].concat())[4..],
        [
            "9000 failover n1>n2 7600..9035 away 1435, running",
            "  failure detection 0+1000",
            "  waiting for lease expiry 1000+400",
            "  ip starting 1410+20",
            "  app starting 1430+5",
        ]
    );
}

#[test]
fn a_start_has_no_outage_and_a_move_the_time_between_its_first_stop_and_its_last_start() {
    let moved = [
        "5000 moving n2",
        "5003 stopping n1",
        "5020 released n1: app down 8 9, ip down 5 2",
        "5020 moved n2",
        "5060 running n2: ip up 20 15, app up 10 6",
    ];
    assert_eq!(
        render(&[&RUNS[..], &moved].concat()),
        [
            "1000 start ->n1 1000..1050 away -, running",
            "  waiting for an owner 0+10",
            "  ip starting 15+25",
            "  app starting 40+10",
            "5000 move n1>n2 5000..5050 away 47, running",
            "  app stopping 3+9",
            "  ip stopping 13+2",
            "  ip starting 25+15",
            "  app starting 44+6",
        ]
    );
}

#[test]
fn a_crash_is_a_restart_until_the_limit_makes_it_a_failover() {
    let ends = ["3000 report n1: app failed 2 0", "3020 report n1: app up 5 8"];
    let gives_up = ["4000 stopping n1: app failed 1 0", "4010 failed n1: ip down 2 3", "4012 assigned n2"];
    let recovered = ["4040 running n2: ip up 20 5, app up 10 5"];
    assert_eq!(
        render(&[&RUNS[..], &ends, &gives_up, &recovered].concat())[4..],
        [
            "3000 restart n1>- 2998..3015 away 17, running",
            "  app failed 0+0",
            "  app starting 9+8",
            "4000 failover n1>n2 3999..4030 away 31, running",
            "  app failed 0+0",
            "  ip stopping 6+3",
            "  waiting for an owner 9+4",
            "  ip starting 16+5",
            "  app starting 26+5",
        ]
    );
}

#[test]
fn an_update_that_fails_twice_in_the_same_way_is_mentioned_once() {
    let mut incidents = Incidents::default();
    for line in RUNS.into_iter().chain(["9000 taken_over n2", "9010 update_failed n2", "9020 update_failed n2"]) {
        incidents.read(&event(line));
    }
    let why = incidents.finish().pop().unwrap().why;
    assert_eq!(why.matches("the update failed").count(), 1, "{why}");
}

#[test]
fn the_time_that_every_node_resources_must_stay_up_is_no_downtime() {
    let lost = ["8900 coming n2", "9000 taken_over n2", "9050 running n2: ip up 0 20", "9900 well n2"];
    assert_eq!(render(&[&RUNS[..], &lost].concat())[4], "9000 failover n1>n2 7600..9050 away 1450, running");
}

#[test]
fn downtime_starts_at_the_first_failed_check() {
    let ill = "9000 ill n1: web failed 3000 0";
    let moved = ["9010 moving_unreached n2", "9030 released n1: ip down 5 2", "9030 moved n2"];
    let recovered = "9060 running n2: ip up 20 15";
    assert_eq!(
        render(&[&RUNS[..], &[ill], &moved, &[recovered]].concat())[4],
        "9000 failover n1>n2 6000..9040 away 3040, running"
    );
    // No other node is healthy, so the package stays.
    let well = "15000 well n1: web down 9000 5, web up 500 20";
    assert_eq!(render(&[&RUNS[..], &[ill, well]].concat())[4], "9000 restart n1>- 6000..14500 away 8500, running");
    // The package fails over to a node that is still unhealthy.
    let lost = [
        "8000 ill n2: web failed 10 0",
        "9000 taken_over n2",
        "9050 running n2: ip up 20 20",
        "12000 well n2: web up 0 9",
    ];
    assert_eq!(render(&[&RUNS[..], &lost].concat())[4], "9000 failover n1>n2 7600..12000 away 4400, running");
}

#[test]
fn a_start_that_failed_everywhere_is_over_with_the_next_run() {
    let tries = ["1000 run", "1010 assigned n1", "1050 failed n1: app failed 3 0", "9000 run", "9010 assigned n1"];
    let lines = render(&[&tries[..], &["9060 running n1: app up 10 10"]].concat());
    let heads: Vec<&String> = lines.iter().filter(|line| !line.starts_with(' ')).collect();
    assert_eq!(heads, ["1000 start ->n1 1000..9000 away -, interrupted", "9000 start ->n1 9000..9050 away -, running"]);
}

#[test]
fn a_halt_ends_an_open_failover_but_fencing_does_not() {
    let lost = ["9000 unowned n1", "9000 stopped"];
    let lines = render(&[&RUNS[..], &lost].concat());
    assert_eq!(lines[4..], ["9000 failover n1>- 9000..9000 away -, stopped"]);
    // Its node was fenced after that.
    assert_eq!(render(&[&RUNS[..], &lost, &["9900 unowned n1"]].concat()), lines);
    // The owner is lost during a halt, so no node takes over.
    let stops = ["6000 stopped", "6001 stopping n1", "9000 unowned n1"];
    assert_eq!(render(&[&RUNS[..], &stops].concat())[4..], ["6000 stop n1>- 6000..9000 away -, stopped"]);
    let fenced = ["9000 unowned n1", "9900 unowned n1", "9910 assigned n2", "9950 running n2: app up 10 5"];
    let lines = render(&[&RUNS[..], &fenced].concat());
    assert_eq!(lines[4..6], ["9000 failover n1>n2 9000..9940 away 940, running", "  waiting for an owner 0+910"]);
    let again = ["10000 run", "10010 assigned n2", "10050 running n2: app up 10 5"];
    let lines = render(&[&RUNS[..], &lost, &again].concat());
    assert_eq!(lines[5], "10000 start ->n2 10000..10040 away -, running");
}

#[test]
fn a_halt_ends_with_the_last_stop_and_a_move_without_a_target_stays_open() {
    let halted = ["6000 stopped", "6001 stopping n1", "6009 released n1: app down 5 2, ip down 3 1"];
    assert_eq!(render(&[&RUNS[..], &halted].concat())[4], "6000 stop n1>- 6000..6009 away -, stopped");
    let withdrawn = ["6000 stopped n1", "6009 released n1: app down 5 2"];
    assert_eq!(render(&[&RUNS[..], &withdrawn].concat())[4], "6000 move n1>- 6000..- away -, under way");
    assert_eq!(render(&["1000 defined", "2000 cleared n1"]), [""; 0]);
}

#[test]
fn updates_and_requested_restarts_are_incidents_with_their_downtime() {
    for cause in ["5000 defined", "5000 restart n1"] {
        let events = [cause, "5010 starting n1", "5100 report n1: app down 70 10, app up 10 5", "6100 running n1"];
        assert_eq!(render(&[&RUNS[..], &events].concat())[4], "5000 restart n1>- 5000..5090 away 70, running");
    }
    let later_crash = ["5000 defined", "9000 report n1: app failed 0 0"];
    assert_eq!(
        render(&[&RUNS[..], &later_crash].concat())[4..6],
        ["5000 restart n1>- 5000..5000 away -, running", "9000 restart n1>- 9000..- away -, under way"]
    );
}

#[test]
fn a_dependent_that_stops_with_its_base_has_an_incident_with_its_downtime() {
    let heads = |events: &[&str]| -> Vec<String> {
        render(&[&RUNS[..], events].concat()).into_iter().filter(|line| !line.starts_with(' ')).skip(1).collect()
    };
    // Whether the base moves, restarts, halts or fails, the dependent has only these events.
    let stopping = "5000 stopping n1";
    let released = "5020 released n1: app down 8 9";
    let back = ["9000 assigned n1", "9005 starting n1", "9050 running n1: app up 10 5"];
    let elsewhere = ["9000 assigned n2", "9005 starting n2", "9050 running n2: app up 10 5"];
    assert_eq!(heads(&[stopping, released]), ["5000 restart n1>- 5000..- away -, under way"]);
    assert_eq!(
        heads(&[&[stopping, released][..], &back].concat()),
        ["5000 restart n1>n1 5000..9040 away 4037, running"]
    );
    assert_eq!(
        heads(&[&[stopping, released][..], &elsewhere].concat()),
        ["5000 move n1>n2 5000..9040 away 4037, running"]
    );
    // A release can overtake the owner's report.
    assert_eq!(heads(&[&[released][..], &back].concat()), ["5020 restart n1>n1 5003..9040 away 4037, running"]);
    let cancelled = [stopping, "5020 starting n1: app down 8 9", "5050 running n1: app up 10 5"];
    assert_eq!(heads(&cancelled), ["5000 restart n1>- 5000..5040 away 37, running"]);
    assert_eq!(heads(&[stopping, released, "6000 stopped"]), ["5000 restart n1>- 5000..6000 away -, stopped"]);
}

#[test]
fn a_halt_keeps_the_downtime_of_the_outage_that_it_ends() {
    let hangs = ["5000 report n1: app failed 0 0", "27000 stopped"];
    let lines = render(&[&RUNS[..], &hangs].concat());
    assert_eq!(lines[4], "5000 restart n1>- 5000..27000 away 22000, interrupted");
}

#[test]
fn an_every_node_failure_without_steps_is_downtime() {
    let lines = render(&[&RUNS[..], &["5000 ill n1", "9000 well n1: app up 0 10"]].concat());
    assert_eq!(lines[4], "5000 restart n1>- 5000..9000 away 4000, running");
}

/// The incidents after the first start.
fn records(events: impl IntoIterator<Item = Event>) -> Vec<Incident> {
    let mut incidents = Incidents::default();
    RUNS.map(event).into_iter().chain(events).for_each(|event| incidents.read(&event));
    incidents.finish().split_off(1)
}

fn of_cluster(line: &str, detail: Option<Detail>) -> Event {
    Event { package: None, detail, ..event(line) }
}

/// At 51 s, `node` reports that it has had no lease since 11.5 s.
fn quorum_report(node: &str, unreachable: [&str; 2]) -> Event {
    let unreachable = unreachable.map(|name| name.parse().unwrap()).to_vec();
    let loss = QuorumLoss { unheard_for: Millis(41_000), unleased_for: Some(Millis(39_500)), unreachable };
    of_cluster(&format!("51000 quorum_outage {node}"), Some(Detail::QuorumLoss(loss)))
}

#[test]
fn an_outage_without_quorum_begins_when_a_survivor_saw_it_whenever_that_is_reported() {
    let returns = ["50000 unowned n1", "50010 assigned n1", "50300 running n1: app up 0 10"].map(event);
    assert!(records(returns.clone())[0].away_is_lower_bound);
    for (survivor, unreachable, since) in [("n3", ["n1", "n2"], 10_000), ("n1", ["n2", "n3"], 11_500)] {
        for position in 0..=returns.len() {
            let mut events = returns.to_vec();
            events.insert(position, quorum_report(survivor, unreachable));
            // A later crash has its own cause.
            events.extend(["55000 taken_over n2", "55100 running n2: app up 0 10"].map(event));
            let [outage, crash] = &records(events)[..] else { panic!("not two incidents") };
            let incident = outage;
            assert_eq!((incident.since.0, incident.away), (since, Some(Millis(50_300 - since))));
            assert_eq!(incident.why, format!("quorum was lost: {survivor} could not reach {}", unreachable.join(", ")));
            assert!(!outage.away_is_lower_bound && incident.reason == "quorum_lost");
            assert_eq!(crash.away, Some(Millis(1500)));
        }
    }
}

#[test]
fn a_node_that_was_only_isolated_explains_no_failover() {
    let expired = Event { timeline: Some(Timeline::default()), ..of_cluster("11600 expired n3", None) };
    let crash = ["30000 taken_over n2", "30100 running n2: app up 0 10"].map(event);
    let all = records([&[expired][..], &crash, &[quorum_report("n3", ["n1", "n2"])]].concat());
    assert_eq!((all[0].away, all[0].why.as_str()), (Some(Millis(1500)), "taken_over because"));
}

#[test]
fn a_failover_names_the_failure_that_decided_it() {
    let events =
        ["3000 report n1: app failed 0 0", "4000 failed n1", "4010 assigned n2", "4100 running n2: app up 0 5"];
    assert_eq!(records(events.map(event))[0].why, "failed because; before that: report because");
}

#[test]
fn a_failover_says_whether_writes_may_be_lost_and_a_move_only_a_known_loss() {
    for (begins, writes, shown) in [
        ("5000 taken_over n2", Writes::Kept, true),
        ("5000 taken_over n2", Writes::MayBeLost, true),
        ("5000 moving n2", Writes::MayBeLost, false),
        ("5000 moving n2", Writes::Lost, true),
    ] {
        let promoting = Event { detail: Some(Detail::Writes(writes)), ..event("5010 promoting n2") };
        let all = records([event(begins), promoting, event("5100 running n2"), event("9000 taken_over n1")]);
        assert_eq!((all[0].writes, all[1].writes), (shown.then_some(writes), None));
    }
}

#[test]
fn a_planned_restart_of_every_node_resources_is_one_restart() {
    let ill = |line, node| Event { why: format!("on {node}: {}", Marker::PlannedRestart).into(), ..event(line) };
    let [owner, next] = ["n1", "n2"].map(|name| NodeName::new(name).unwrap());
    let why = Reason::Unreached { owner, why: Marker::PlannedRestart.to_string(), next };
    let all = records([
        event("5000 restart n1"),
        ill("5010 ill n2", "n2"),
        event("6000 well n2"),
        ill("6010 ill n1", "n1"),
        Event { why, ..event("6020 moving n2") },
        event("6030 released n1: ip down 0 5"),
        event("6030 moved n2"),
        event("6060 running n2: ip up 0 20"),
        event("7000 well n1"),
    ]);
    let [incident @ Incident { away_is_lower_bound: false, .. }] = &all[..] else { panic!("{all:?}") };
    assert_eq!(
        (incident.kind, incident.reason.as_str(), incident.away),
        (IncidentKind::Restart, "asked", Some(Millis(35)))
    );
}

#[test]
fn downtime_lasts_until_the_new_owner_is_healthy() {
    let lost = ["8000 ill n2: web failed 10 0", "9000 taken_over n2", "9050 running n2: ip up 0 20", "30000 well n2"];
    assert_eq!(render(&[&RUNS[..], &lost].concat())[4], "9000 failover n1>n2 7600..30000 away 22400, running");
}

#[test]
fn no_incident_spans_a_gap_in_the_history() {
    let gap = Event::gap(LogIndex(6000), Gap { since: None, until: WallMillis(90_000) }, "");
    let all = records([event("5000 taken_over n2"), gap, event("90000 running n1: app up 0 5")]);
    assert_eq!((all.len(), all[0].outcome, all[0].away), (1, IncidentOutcome::Interrupted, None));
}

#[test]
fn batches_give_the_same_incidents_in_order_and_hold_few_of_them() {
    let of = |package: &str, line: String| Event { package: Some(package.parse().unwrap()), ..event(&line) };
    // An update that touches no resource, and a failover that lasts for a while, among many restarts.
    let mut events = RUNS.map(event).to_vec();
    events.push(event("2000 defined"));
    for second in 10..20_000 {
        let at = second * 1000;
        events.push(of("busy", format!("{at} report n1: app failed 0 0")));
        events.push(of("busy", format!("{} report n1: app up 0 5", at + 1)));
        events.extend((second == 5000).then(|| of("slow", format!("{} taken_over n2", at + 2))));
        events.extend((second == 7000).then(|| of("slow", format!("{} running n2", at + 2))));
    }
    let (mut whole, mut batched) = (Incidents::default(), Incidents::default());
    for event in &events {
        whole.read(event);
    }
    let mut streamed = Vec::new();
    for batch in events.chunks(333) {
        streamed.extend(batched.read_batch(batch, |_| true));
        assert!(batched.over.len() < 4000);
    }
    streamed.extend(batched.finish());
    assert!(streamed.len() > 19_000 && streamed == whole.finish());
}

#[test]
fn the_early_report_of_a_rebooted_owner_belongs_to_the_outage_without_quorum() {
    let returns = ["49000 ill n1", "50000 unowned n1", "50010 assigned n2", "50300 running n2: app up 0 10"].map(event);
    let all = records([&returns[..], &[quorum_report("n3", ["n1", "n2"])]].concat());
    let [incident @ Incident { away_is_lower_bound: false, .. }] = &all[..] else { panic!("{all:?}") };
    assert_eq!((incident.reason.as_str(), incident.away), ("quorum_lost", Some(Millis(40_300))));
}

#[test]
fn the_survivor_of_a_pair_dates_only_the_outages_of_its_peer() {
    let returns = ["50000 unowned n1", "50010 assigned n1", "50300 running n1: app up 0 10"].map(event);
    for (survivor, peer, away) in [("n2", "n1", 40_300), ("n1", "n2", 300)] {
        let loss =
            QuorumLoss { unheard_for: Millis(41_000), unleased_for: None, unreachable: vec![peer.parse().unwrap()] };
        let report = of_cluster(&format!("51000 quorum_outage {survivor}"), Some(Detail::QuorumLoss(loss)));
        assert_eq!(records([&returns[..], &[report]].concat())[0].away, Some(Millis(away)));
    }
}
