//! Feature levels, which let members of adjacent releases work together. No new kind of entry is written, and no rule
//! of `apply` changes, until every member supports it.
//!
//! Each agent reports its binary's level outside the log. Once all members report a higher level than the cluster's,
//! the leader raises it ([`Command::RaiseLevel`]). It never decreases.
//!
//! Give a new command, resource kind or key the next release's level in [`Command::level`]. For a changed rule, add a row to
//! `features!`, and make the rule depend on `state.supports`. The first such change in a release also adds the level: its constant,
//! [`Level::PROGRAM`], [`Level::release`], and its features in docs/reference/compatibility.md.
//!
//! `Consensus` refuses a command above the cluster's level. Code that would only avoid that refusal needs a feature only while the
//! previous release lacks the command.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::replication::Change;
use crate::engine::reporting::reason::Reason;
use crate::engine::{Command, Profile, State};
use crate::package::{Package, Resource};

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
    pub(crate) fn is_first(&self) -> bool {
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
    /// Failures are counted, and a failed node is retried with backoff.
    FailureBackoff = SECOND,

    /// Nodes report whether resources are contained, and an uncontained resource does not start.
    Containment = THIRD,
    /// Nodes report readiness, a switchover checks its target, and a failed one returns to its origin.
    CheckedSwitchovers = THIRD,
    /// A running package is updated or restarted node by node.
    Rollouts = THIRD,
    /// A node beyond the maximum number of members is refused.
    MemberLimit = THIRD,
    /// A fencing result counts only for the devices and the action that produced it.
    StrictFenceResults = THIRD,
    /// The `released` event says that a stop was forced.
    ForcedStopEvents = THIRD,
    /// Stored text uses the current wording (`apply::wording`).
    StandardWording = THIRD,

    /// A stop that could not be confirmed is recorded, and keeps the package off that node.
    OwedStops = FOURTH,
    /// The results of readiness probes, and the revisions that have run on each node, are recorded.
    ProbeResults = FOURTH,
    /// The end of an address conflict or of a duplicate instance is an event.
    ConflictEndEvents = FOURTH,
    /// An address can have a default route.
    DefaultRoutes = FOURTH,
    /// Deleting a package removes it from the maintenance of nodes.
    MaintenanceCleanup = FOURTH,
    /// A former primary resumes without making its replicas stale.
    PrimaryResume = FOURTH,
    /// A restarted copy is not promoted while a replica may still hold the data in memory.
    VolatileReplicas = FOURTH,

    /// Raft uses every link, and a node that is isolated on `listen` is recognized.
    RaftOverLinks = FIFTH,
    /// Readiness probes report the ports that are in use.
    ListenerReports = FIFTH,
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
    /// A PostgreSQL copy that was moved to another disk can be adopted.
    CopyAdoption = SIXTH,
    /// The expiry of a user's certificate is recorded, and expired keys are dropped.
    CertificateTimes = SIXTH,
    /// The `unowned` event says that a package only waits for a dependency.
    DependencyWaitEvents = SIXTH,

    /// Failures are recorded until their package runs again, and owners report restarts in place.
    RecoveryRecords = SEVENTH,
    /// PostgreSQL copies report the checksums of their configuration files.
    ConfigurationFiles = SEVENTH,
    /// The duration of a power-off in a pair is recorded.
    PowerOffTimes = SEVENTH,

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
    /// Owners report the runs of timers, and missed ones are made up.
    JobRecords = EIGHTH,
    /// Only the most recently deleted packages keep their revisions.
    DeletedPackagesLimit = EIGHTH,
    /// A failed update is also rolled back if only some nodes' every-node resources were healthy.
    InstanceRollback = EIGHTH,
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
    pub(crate) fn before_levels() -> Self {
        Self { level: Level::FIRST, version: "0.1.0".to_owned() }
    }
}

/// The kinds that 0.7.0 knows. Any other requires this release's level.
const KINDS_OF_LEVEL_SEVEN: &str = "ip program lun filesystem script ocf systemd volume_group postgresql drbd health_port \
                                    cloud_ip container bind_mount network_mount redis";
/// The keys that 0.7.0 would drop. They are written only if they are set.
const KEYS_OF_LEVEL_EIGHT: [&str; 2] = ["cache", "failover_without_fencing"];

/// The level that a new definition requires. Stored ones run at any level, because a replay does not ask.
fn definition_level(definition: &Package) -> Level {
    let is_new = |resource: &Resource| {
        !KINDS_OF_LEVEL_SEVEN.split(' ').any(|word| word == resource.kind.word())
            || resource.values().iter().any(|(key, _)| KEYS_OF_LEVEL_EIGHT.contains(key))
    };
    if definition.resources.iter().any(is_new) { Level::EIGHTH } else { Level::SEVENTH }
}

/// The level that a reason requires.
fn reason_level(reason: &Reason) -> Level {
    if reason.is_words() { Level::FIRST } else { Level::SECOND }
}

impl Command {
    /// Downgrades the command for a cluster at `level`, by converting purely informational fields to text or omitting
    /// them.
    #[must_use]
    pub(crate) fn told_to(mut self, level: Level) -> Self {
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
            Command::BeginMaintenance { until: None, .. }
            | Command::WarnOfMaintenance { .. }
            | Command::RecordSync { .. }
            | Command::ChangeRoll(_)
            | Command::ChangeReplication { change: Change::HandOver { .. }, .. }
            | Command::ReportTimer { .. } => Level::EIGHTH,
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

    /// Moving a feature to another level would make a replayed log produce another state.
    #[test]
    fn every_feature_keeps_its_level() {
        let expected = [
            (2, "InterfaceReports FailureBackoff"),
            (
                3,
                "Containment CheckedSwitchovers Rollouts MemberLimit StrictFenceResults ForcedStopEvents \
                 StandardWording",
            ),
            (
                4,
                "OwedStops ProbeResults ConflictEndEvents DefaultRoutes MaintenanceCleanup PrimaryResume \
                 VolatileReplicas",
            ),
            (
                5,
                "RaftOverLinks ListenerReports FenceReadiness CopyHistory ExtendedReplicaDetails \
                 CredentialRecords Revisions UpdateBeforeStart UnconfirmedHalts LinkLocalPerInterface \
                 Displacement",
            ),
            (6, "PlannedReboots CopyAdoption CertificateTimes DependencyWaitEvents"),
            (7, "RecoveryRecords ConfigurationFiles PowerOffTimes"),
            (
                8,
                "ClientAccess CompleteCopies FixedDatabaseLocation GrantCleanup OpenMaintenance \
                 MeasuredFenceDelay ConfirmedTakeovers NewestEvents IncidentDetails CheckWarnings WriteRefusals \
                 JobRecords DeletedPackagesLimit InstanceRollback",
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
    fn only_keys_that_the_previous_release_lacks_require_level_eight() {
        let all = include_str!("../../package/kind/all.toml");
        let mut all = crate::package::parse("all.toml", all).unwrap();
        all.resources.retain(|resource| resource.kind.word() != "mariadb");
        assert_eq!(definition_level(&all), Level::SEVENTH);
        for resource in [
            "kind = 'mariadb'",
            "kind = 'redis'\nconfig = '/etc/redis/redis.conf'\ncache = true",
            "kind = 'volume_group'\ngroup = 'vg'\nunfenced = true\nfailover_without_fencing = true",
        ] {
            let text = format!("name = 'p'\nnodes = ['n']\n[[resource]]\n{resource}");
            assert_eq!(definition_level(&crate::package::parse("p", &text).unwrap()), Level::EIGHTH, "{text}");
        }
    }
}
