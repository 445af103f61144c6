//! Feature levels, which let members of adjacent releases work together. No new kind of entry is written, and no rule
//! of `apply` changes, until every member supports it.
//!
//! Each agent reports its binary's level outside the log. Once all members report a higher level than the cluster's,
//! the leader raises it ([`Command::RaiseLevel`]). It never decreases.
//!
//! Give a new command, resource kind or key the next release's level in [`Command::level`]. For a changed rule, add a row to
//! `features!`, and make the rule depend on `state.supports`. The first such change in a release also adds the level: its constant,
//! [`Level::PROGRAM`], [`Level::release`], and its features in docs/reference/compatibility.md.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::replication::Change;
use crate::engine::reporting::reason::Reason;
use crate::engine::{Command, Profile, State};
use crate::package::conflict::share_link_local;
use crate::package::kind::Replicated;
use crate::package::{CheckMethod, Package, Resource, Thing, uuid};

/// The feature level of a binary or a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u32);

impl Level {
    /// Release 0.1.0, which predates levels.
    pub const FIRST: Self = Self(1);
    /// Release 0.2.0: nodes report dead interfaces and shutdowns; failed nodes are retried with backoff; resources can
    /// have checks and run on every node; there are more than the first four kinds.
    pub const SECOND: Self = Self(2);
    /// Release 0.3.0: nodes report whether resources are contained; resources with processes can be `unfenced`.
    pub const THIRD: Self = Self(3);
    /// Release 0.4.0: PostgreSQL resources have settings and followers, and their copies report details; owed stops,
    /// probes and flapping are recorded; there is a two-node mode.
    pub const FOURTH: Self = Self(4);
    /// Release 0.5.0: the history of replicated copies is recorded, and PostgreSQL copies report outside writes and their
    /// readiness; earlier definitions are kept, and every credential can be replaced.
    pub const FIFTH: Self = Self(5);
    /// Release 0.6.0: moved PostgreSQL copies can be adopted, and nodes report whether they have a notification target.
    pub(crate) const SIXTH: Self = Self(6);
    /// Release 0.7.0: failures are recorded until their package runs again, and owners report restarts in place.
    pub(crate) const SEVENTH: Self = Self(7);
    /// Release 0.8.0.
    pub(crate) const EIGHTH: Self = Self(8);
    /// The level of this binary.
    pub const PROGRAM: Self = Self::EIGHTH;

    /// Whether this is the level assumed for states and binaries that predate levels.
    pub fn is_first(&self) -> bool {
        *self == Self::FIRST
    }

    /// Whether this level has the feature.
    pub(crate) fn supports(self, feature: Feature) -> bool {
        self >= feature.level()
    }

    /// The name of the first release with this level, if this binary knows it.
    pub fn release(self) -> String {
        match self {
            Self::FIRST => "pkgctl 0.1.0".to_owned(),
            Self::SECOND => "pkgctl 0.2.0".to_owned(),
            Self::THIRD => "pkgctl 0.3.0".to_owned(),
            Self::FOURTH => "pkgctl 0.4.0".to_owned(),
            Self::FIFTH => "pkgctl 0.5.0".to_owned(),
            Self::SIXTH => "pkgctl 0.6.0".to_owned(),
            Self::SEVENTH => "pkgctl 0.7.0".to_owned(),
            Self::EIGHTH => "pkgctl 0.8.0".to_owned(),
            Self(later) => format!("the pkgctl that the other members run (level {later})"),
        }
    }
}

impl Default for Level {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Declares [`Feature`] from rows of a name and the level that introduced it.
macro_rules! features {
    ($($(#[$doc:meta])* $name:ident = $level:ident,)*) => {
        /// A behaviour that begins at a level. The branch for lower levels must stay, because old logs replay through it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(test, derive(strum::VariantArray))]
        pub(crate) enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            /// The first level that has the feature.
            pub(crate) fn level(self) -> Level {
                match self {
                    $(Self::$name => Level::$level,)*
                }
            }
        }
    };
}

features! {
    /// Nodes report failed interfaces and address conflicts, and the state records since when a node is healthy.
    InterfaceReports = SECOND,
    /// A node announces that it shuts down.
    ShutdownAnnouncements = SECOND,
    /// The timing profile and each session's lease time can change.
    ProfileChanges = SECOND,
    /// Failures are counted, and a failed node is retried with backoff.
    FailureBackoff = SECOND,
    /// The leader sends notifications and records their delivery.
    Notifications = SECOND,
    /// An owner can be told to release a package without a target.
    Preemption = SECOND,
    /// A member can be a witness.
    Witnesses = SECOND,

    /// Nodes report whether resources are contained, and an uncontained resource does not start.
    Containment = THIRD,
    /// Nodes report readiness, a switchover checks its target, and a failed one returns to its origin.
    CheckedSwitchovers = THIRD,
    /// A package moves because one that must run with it keeps failing.
    CompanionRescue = THIRD,
    /// A running package is updated or restarted node by node.
    Rollouts = THIRD,
    /// The leader records outages.
    OutageReports = THIRD,
    /// The profile `fastest` exists.
    FastestProfile = THIRD,
    /// A node beyond the maximum number of members is refused.
    MemberLimit = THIRD,
    /// A fencing result counts only for the devices and the action that produced it.
    StrictFenceResults = THIRD,
    /// The `released` event says that a stop was forced.
    ForcedStopEvents = THIRD,
    /// Agents answer each other's requests for diagnostics.
    RemoteDiagnostics = THIRD,
    /// Agents reload resources for each other.
    RemoteReload = THIRD,
    /// Stored text uses the current wording (`apply::wording`).
    StandardWording = THIRD,

    /// A stop that could not be confirmed is recorded, and keeps the package off that node.
    OwedStops = FOURTH,
    /// The results of readiness probes, and the revisions that have run on each node, are recorded.
    ProbeResults = FOURTH,
    /// The leader records flapping and other problems of a running service.
    ServiceProblems = FOURTH,
    /// The end of an address conflict or of a duplicate instance is an event.
    ConflictEndEvents = FOURTH,
    /// An owner shares its TCP connections for tickle ACKs.
    ConnectionSharing = FOURTH,
    /// An address can have a default route.
    DefaultRoutes = FOURTH,
    /// Deleting a package removes it from the maintenance of nodes.
    MaintenanceCleanup = FOURTH,
    /// PostgreSQL copies report their configuration and slots.
    ReplicaDetails = FOURTH,
    /// A former primary resumes without making its replicas stale.
    PrimaryResume = FOURTH,
    /// A restarted copy is not promoted while a replica may still hold the data in memory.
    VolatileReplicas = FOURTH,

    /// Nodes report which peers they receive heartbeats from.
    PeerReports = FIFTH,
    /// Raft uses every link, and a node that is isolated on `listen` is recognized.
    RaftOverLinks = FIFTH,
    /// Readiness probes report the ports that are in use.
    ListenerReports = FIFTH,
    /// Hook failures are recorded apart from the state of their resource.
    HookResults = FIFTH,
    /// The results of fence probes and power tests are recorded.
    FenceReadiness = FIFTH,
    /// The history of replicated copies is recorded, including a primary's final position.
    CopyHistory = FIFTH,
    /// PostgreSQL copies report outside writes and their readiness.
    ExtendedReplicaDetails = FIFTH,
    /// Join tokens have an issuer, and users' certificates can be replaced.
    CredentialRecords = FIFTH,
    /// Earlier definitions are kept.
    Revisions = FIFTH,
    /// An update of a package that is about to start can be rolled back.
    UpdateBeforeStart = FIFTH,
    /// A halt waits for nodes that have not yet reported their every-node resources.
    UnconfirmedHalts = FIFTH,
    /// One link-local address can be used on several interfaces.
    LinkLocalPerInterface = FIFTH,
    /// A move can displace other packages, and its target waits until they have stopped.
    Displacement = FIFTH,

    /// Events during an announced shutdown are marked as planned downtime.
    PlannedReboots = SIXTH,
    /// Nodes report whether they have a notification target.
    NotifierReports = SIXTH,
    /// A PostgreSQL copy that was moved to another disk can be adopted.
    CopyAdoption = SIXTH,
    /// The expiry of a user's certificate is recorded, and expired keys are dropped.
    CertificateTimes = SIXTH,
    /// The `unowned` event says that a package only waits for a dependency.
    DependencyWaitEvents = SIXTH,
    /// Agents read a unit's journal for each other.
    RemoteJournal = SIXTH,

    /// Failures are recorded until their package runs again, and owners report restarts in place.
    RecoveryRecords = SEVENTH,
    /// The forced stop of an asynchronous copy is an event.
    ForcedCopyStops = SEVENTH,
    /// Resources have `compare_files`, and agents list their files for each other.
    FileInventories = SEVENTH,
    /// A standby or a restored backup of a running database can be adopted.
    StandbyAdoption = SEVENTH,
    /// PostgreSQL copies report the checksums of their configuration files.
    ConfigurationFiles = SEVENTH,
    /// A member's `links` can change, and nodes report their probes of them.
    LinkChanges = SEVENTH,
    /// The duration of a power-off in a pair is recorded.
    PowerOffTimes = SEVENTH,
    /// The agents of a pair ask each other about their gateways and about a stalled disk.
    PairQueries = SEVENTH,

    /// The port that the clients of a replicated service use is recorded, and Redis copies report an address that they do not listen on.
    ClientAccess = EIGHTH,
    /// Redis servers write an append-only file, only a complete copy is promoted, and a resource can be a `cache`.
    CompleteCopies = EIGHTH,
    /// An update cannot change the cluster or the data directory of a running PostgreSQL database.
    FixedDatabaseLocation = EIGHTH,
    /// Deleting a package ends the grants for it.
    GrantCleanup = EIGHTH,
    /// Maintenance can last until it is ended, and causes a warning when it has lasted long.
    OpenMaintenance = EIGHTH,
    /// A pair's fence delay follows from the timed power-offs.
    MeasuredFenceDelay = EIGHTH,
    /// Without a fence device, a takeover waits for the old owner's stop of unprotected storage, and of services without a process.
    ConfirmedTakeovers = EIGHTH,
    /// A full ledger keeps its newest events, however many packages it names.
    NewestEvents = EIGHTH,
    /// A promotion says whether writes may be lost, and a node reports a time without quorum.
    IncidentDetails = EIGHTH,
    /// Nodes report health checks that fail or have no result, while their resource counts as healthy.
    CheckWarnings = EIGHTH,
    /// A Redis primary reports that it refuses every write.
    WriteRefusals = EIGHTH,
}

impl State {
    /// Whether the cluster's level has the feature.
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        self.level.supports(feature)
    }
}

/// The version that a node's agent reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramVersion {
    /// The highest level that the agent supports.
    pub level: Level,
    /// The release, for display.
    pub version: String,
}

impl ProgramVersion {
    /// The version of this binary.
    pub fn this() -> Self {
        Self { level: Level::PROGRAM, version: program_version().to_owned() }
    }

    /// The version assumed for an agent that responds but does not understand the version request.
    pub fn before_levels() -> Self {
        Self { level: Level::FIRST, version: "0.1.0".to_owned() }
    }
}

/// The level that introduced each resource kind.
const KINDS: [(&str, Level); 16] = [
    ("ip", Level::FIRST),
    ("program", Level::FIRST),
    ("lun", Level::FIRST),
    ("filesystem", Level::FIRST),
    ("script", Level::SECOND),
    ("ocf", Level::SECOND),
    ("systemd", Level::SECOND),
    ("volume_group", Level::SECOND),
    ("postgresql", Level::THIRD),
    ("drbd", Level::THIRD),
    ("health_port", Level::THIRD),
    ("cloud_ip", Level::THIRD),
    ("container", Level::THIRD),
    ("bind_mount", Level::THIRD),
    ("network_mount", Level::THIRD),
    ("redis", Level::SEVENTH),
];

/// The level that a resource requires.
fn resource_level(resource: &Resource) -> Level {
    let listed = KINDS.iter().find(|(word, _)| *word == resource.kind.word());
    let of_kind = listed.map_or(Level::PROGRAM, |(_, level)| *level);
    of_kind.max(options_level(resource))
}

/// The level that a resource's keys need, whatever its kind.
fn options_level(resource: &Resource) -> Level {
    if resource.values().iter().any(|(key, _)| *key == "cache") {
        return Feature::CompleteCopies.level();
    }
    if resource.options.failover_without_fencing {
        return Feature::ConfirmedTakeovers.level();
    }
    if !resource.options.compare_files.is_empty() {
        return Feature::FileInventories.level();
    }
    if !resource.options.source_for.is_empty() || resource.options.harmless || resource.hold().timer().is_some() {
        return Level::FIFTH;
    }
    if matches!(resource.hold().replicated(), Some(Replicated::Postgresql(it)) if !it.level_four_values().is_empty())
        || resource.options.persistent
        || resource.options.ip.no_tickle
        || resource.options.force_unmount
        || resource.hooks().is_some()
        || resource.check.as_ref().is_some_and(|check| matches!(check.question, CheckMethod::HostCommand(_)))
        || resource.options.verification != Default::default()
    {
        return Level::FOURTH;
    }
    let reads_files = resource.needs().iter().any(|(_, thing)| matches!(thing, Thing::Secret(_)));
    let has_request = resource.check.as_ref().is_some_and(|check| matches!(check.question, CheckMethod::Request(_)));
    if reads_files || has_request {
        return Level::THIRD;
    }
    if resource.is_unfenced() || resource.is_replicated() || resource.has_address_options() {
        return Level::THIRD;
    }
    let is_plain = resource.check.is_none() && resource.on.is_owner();
    if is_plain { Level::FIRST } else { Level::SECOND }
}

/// The level that a definition requires.
fn definition_level(definition: &Package) -> Level {
    let resources = &definition.resources;
    if resources.iter().any(|one| resources.iter().any(|other| share_link_local(one, other))) {
        return Level::FIFTH;
    }
    let has_uuid = resources.iter().any(|resource| uuid::search(resources, resource).is_some());
    let search = if has_uuid { Level::FOURTH } else { Level::FIRST };
    let constraints = if definition.constraints.is_default() { Level::FIRST } else { Level::SECOND };
    definition.resources.iter().map(resource_level).max().unwrap_or_default().max(constraints).max(search)
}

/// The level that a reason requires.
fn reason_level(reason: &Reason) -> Level {
    if reason.is_words() { Level::FIRST } else { Level::SECOND }
}

impl Command {
    /// Downgrades the command for a cluster at `level`, by converting purely informational fields to text or omitting
    /// them.
    #[must_use]
    pub fn told_to(mut self, level: Level) -> Self {
        if level >= Level::SECOND {
            return self;
        }
        if let Command::Assign { why, .. } | Command::MovePackage { why, .. } = &mut self {
            *why = why.in_words();
        }
        if let Command::ExpireSession { moves, .. } = &mut self {
            for takeover in moves.iter_mut() {
                takeover.why = takeover.why.in_words();
            }
        }
        if let Command::Report { steps, .. } | Command::Release { steps, .. } = &mut self {
            steps.clear();
        }
        self
    }

    /// The cluster level that the command requires. `RaiseLevel` requires none, because it is proposed only once every
    /// member has reported support for the new level.
    pub fn level(&self) -> Level {
        match self {
            Command::BeginMaintenance { until: None, .. } | Command::WarnOfMaintenance { .. } => Level::EIGHTH,
            Command::SetTwoNode { choices, .. } if !choices.is_default() => Level::EIGHTH,
            Command::EndStopWait { .. } | Command::ReportQuorumLoss { .. } | Command::ReportChecks { .. } => {
                Level::EIGHTH
            }
            Command::ReportRestarts { .. } => Level::SEVENTH,
            Command::ReportLinks { .. } => Level::SEVENTH,
            Command::ChangeReplication { change: Change::ForcedStop { .. } | Change::AdoptStandby { .. }, .. } => {
                Level::SEVENTH
            }
            Command::ChangeReplication { change: Change::Adopt { .. }, .. } => Level::SIXTH,
            Command::ReportPowerOff { .. } => Level::SEVENTH,
            Command::ReportNotifier { .. } => Level::SIXTH,
            Command::ChangeCredentials(crate::engine::access::credentials::CredentialChange::RetireSecrets {
                ..
            }) => Level::SIXTH,
            Command::ChangeReplication { change: Change::Demoted { .. }, .. } => Level::FIFTH,
            Command::ChangeReplication { change: Change::Resume { .. } | Change::Describe { .. }, .. } => Level::FOURTH,
            Command::ReportStop { .. } | Command::ReportProbes { .. } | Command::ReportService { .. } => Level::FOURTH,
            Command::ReportHooks { .. } | Command::ReportPowerTest { .. } | Command::ReportPeers { .. } => Level::FIFTH,
            Command::MoveDisplacing { .. } | Command::ChangeCredentials(_) => Level::FIFTH,
            Command::SetTwoNode { .. } => Level::FOURTH,
            Command::BeginKeepRunning { .. } | Command::ReportKeepRunning { .. } => Level::THIRD,
            Command::SetProfile { profile: Profile::Fastest, .. } => Level::THIRD,
            Command::ReportInterfaces { .. }
            | Command::ReportLocalHealth { .. }
            | Command::ReportShutdown { .. }
            | Command::DrainNode { .. }
            | Command::UndrainNode { .. }
            | Command::BeginMaintenance { .. }
            | Command::EndMaintenance { .. }
            | Command::SetCapacities { .. }
            | Command::GiveWay { .. }
            | Command::ReportDelivery { .. }
            | Command::SetProfile { .. }
            | Command::Retime { .. } => Level::SECOND,
            Command::ReportContainment { .. } | Command::ReportReadiness { .. } => Level::THIRD,
            Command::RestartPackage { .. } | Command::AdvanceRollout { .. } => Level::THIRD,
            Command::RaiseTokens { .. } | Command::ChangeReplication { .. } => Level::THIRD,
            Command::DefinePackage { definition, .. } => definition_level(definition),
            Command::Assign { why, .. } | Command::MovePackage { why, .. } => reason_level(why),
            Command::ExpireSession { moves, .. } => {
                moves.iter().map(|takeover| reason_level(&takeover.why)).max().unwrap_or_default()
            }
            Command::Report { steps, .. } | Command::Release { steps, .. } if !steps.is_empty() => Level::SECOND,
            // Members that predate roles would give the user full access.
            Command::AdmitOperator { grant: Some(_), .. } => Level::SECOND,
            Command::ReportOutages { .. } | Command::AddFence { .. } => Level::THIRD,
            // Older members would assign packages to a witness.
            Command::AddNode { node, .. } if node.witness => Level::SECOND,
            Command::RaiseLevel { .. }
            | Command::CreateCluster { .. }
            | Command::IssueToken { .. }
            | Command::AddNode { .. }
            | Command::RemoveNode { .. }
            | Command::KeepNode { .. }
            | Command::ForgetNode { .. }
            | Command::VoterUp { .. }
            | Command::Register { .. }
            | Command::AddLeaseSet { .. }
            | Command::RetireLeaseSet { .. }
            | Command::DeletePackage { .. }
            | Command::RunPackage { .. }
            | Command::StopPackage { .. }
            | Command::Release { .. }
            | Command::Report { .. }
            | Command::ReportWatchdog { .. }
            | Command::ReportHttp { .. }
            | Command::SetFence { .. }
            | Command::DeleteFence { .. }
            | Command::OrderFence { .. }
            | Command::BeginFence { .. }
            | Command::EndFence { .. }
            | Command::ConfirmFence { .. }
            | Command::ConfirmUnlisted
            | Command::EndStandalone
            | Command::AdmitOperator { .. }
            | Command::RevokeOperator { .. }
            | Command::RotateKey
            | Command::AddKey { .. }
            | Command::HaveKeys { .. }
            | Command::UseKey { .. }
            | Command::DropKeys { .. }
            | Command::Kv(_)
            | Command::ClearFailure { .. } => Level::FIRST,
        }
    }
}

/// The version of this program. It is hidden from the optimizer, because the upgrade tests patch the string in the binary.
pub(crate) fn program_version() -> &'static str {
    std::hint::black_box(env!("CARGO_PKG_VERSION"))
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;
    use strum::VariantArray;

    use super::*;
    use crate::package::kind;

    /// Moving a feature to another level would make a replayed log produce another state.
    #[test]
    fn every_feature_keeps_its_level() {
        let expected = [
            (
                2,
                "InterfaceReports ShutdownAnnouncements ProfileChanges FailureBackoff Notifications Preemption \
                 Witnesses",
            ),
            (
                3,
                "Containment CheckedSwitchovers CompanionRescue Rollouts OutageReports FastestProfile MemberLimit \
                 StrictFenceResults ForcedStopEvents RemoteDiagnostics RemoteReload StandardWording",
            ),
            (
                4,
                "OwedStops ProbeResults ServiceProblems ConflictEndEvents ConnectionSharing DefaultRoutes \
                 MaintenanceCleanup ReplicaDetails PrimaryResume VolatileReplicas",
            ),
            (
                5,
                "PeerReports RaftOverLinks ListenerReports HookResults FenceReadiness CopyHistory \
                 ExtendedReplicaDetails CredentialRecords Revisions UpdateBeforeStart UnconfirmedHalts \
                 LinkLocalPerInterface Displacement",
            ),
            (6, "PlannedReboots NotifierReports CopyAdoption CertificateTimes DependencyWaitEvents RemoteJournal"),
            (
                7,
                "RecoveryRecords ForcedCopyStops FileInventories StandbyAdoption ConfigurationFiles LinkChanges \
                 PowerOffTimes PairQueries",
            ),
            (
                8,
                "ClientAccess CompleteCopies FixedDatabaseLocation GrantCleanup OpenMaintenance MeasuredFenceDelay \
                 ConfirmedTakeovers NewestEvents IncidentDetails CheckWarnings WriteRefusals",
            ),
        ];
        let mut pinned = 0;
        for (number, names) in expected {
            let features = Feature::VARIANTS.iter().filter(|feature| feature.level() == Level(number));
            assert_eq!(features.map(|feature| format!("{feature:?}")).join(" "), names, "level {number}");
            pinned += names.split(' ').count();
        }
        assert_eq!(pinned, Feature::VARIANTS.len());
    }

    #[test]
    fn file_references_and_new_check_keys_require_level_three() {
        for (line, level) in [
            ("environment = { A = \"b\" }", Level::FIRST),
            ("check = { http = \"http://127.0.0.1/a?b\", status = 204 }", Level::SECOND),
            ("environment = { A = { file = \"/b\" } }", Level::THIRD),
            ("check = { http = \"https://127.0.0.1/\", ca_file = \"/a\", token = { file = \"/b\" } }", Level::THIRD),
            ("check = { http = \"http://u:p@127.0.0.1/\", status = \"2xx\" }", Level::THIRD),
        ] {
            let text =
                format!("name = \"p\"\nnodes = [\"n\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n{line}");
            let package = crate::package::parse("p", &text).unwrap();
            assert_eq!(definition_level(&package), level, "{line}");
            let stored = crate::engine::base::codec::encode(&package);
            assert_eq!(crate::engine::base::codec::decode::<Package>(&stored).unwrap(), package, "{line}");
        }
    }

    #[test]
    fn one_link_local_address_on_two_interfaces_requires_level_five() {
        let package = |devices: [&str; 2]| {
            let ip = |device| format!("[[resource]]\nkind = 'ip'\naddress = 'fe80::1/64'\ndevice = '{device}'\n");
            crate::package::parse("p", &format!("name = 'p'\nnodes = ['n']\n{}", devices.map(ip).concat()))
        };
        assert_eq!(definition_level(&package(["eth0", "eth1"]).unwrap()), Level::FIFTH);
        assert!(package(["eth0", "eth0"]).is_err());
    }

    #[test]
    fn hooks_host_checks_and_forced_unmounts_require_level_four() {
        for resource in [
            "kind = 'script'\nunfenced = true\nhooks = [{ when = ['owner'], command = ['/x'] }]",
            "kind = 'program'\ncommand = ['/x']\ncheck = { command = ['/y'], on_host = true }",
            "kind = 'filesystem'\ndevice = '/dev/sdx'\nmount = '/srv/x'\ntype = 'xfs'\nunfenced = true\nforce_unmount = true",
        ] {
            let text = format!("name = 'p'\nnodes = ['n']\n[[resource]]\n{resource}");
            assert_eq!(definition_level(&crate::package::parse("p", &text).unwrap()), Level::FOURTH, "{text}");
        }
    }

    #[test]
    fn a_timer_requires_level_five() {
        for (unit, level) in [("a.service", Level::SECOND), ("a.timer", Level::FIFTH)] {
            let text = format!("name = 'p'\nnodes = ['n']\n[[resource]]\nkind = 'systemd'\nunit = '{unit}'");
            assert_eq!(definition_level(&crate::package::parse("p", &text).unwrap()), level);
        }
    }

    #[test]
    fn only_a_uuid_that_must_be_searched_requires_level_four() {
        for (lun, unfenced, level) in [
            ("/dev/sdx", false, Level::FOURTH),
            ("/dev/sdx", true, Level::FIRST),
            ("/dev/disk/by-uuid/12-ab", false, Level::FIRST),
        ] {
            let text = format!(
                "name = 'p'\nnodes = ['n']\n[[resource]]\nkind = 'lun'\ndevice = '{lun}'\n[[resource]]\n\
                 kind = 'filesystem'\ndevice = 'UUID=12-ab'\nmount = '/srv/x'\ntype = 'xfs'\nunfenced = {unfenced}"
            );
            assert_eq!(definition_level(&crate::package::parse("p", &text).unwrap()), level, "{text}");
        }
    }

    #[test]
    fn every_kind_has_the_level_of_the_release_that_brought_it() {
        let listed: Vec<&str> = KINDS.iter().map(|(word, _)| *word).collect();
        let known: Vec<&str> = kind::KINDS.iter().map(|schema| schema.word).collect();
        assert_eq!(listed, known, "KINDS of this file has a line for each kind, in the order of package::kind");
    }
}
