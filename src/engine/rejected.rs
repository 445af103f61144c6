//! Why a command was refused: each refusal says what still holds and what to do.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::kv;
use super::operator::ClientName;
use super::state::Desired;
use super::{LogIndex, NodeId, SessionId, SetId, Token};
use crate::package::{NodeName, PackageName};

/// Which precondition did not hold. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Rejected {
    /// There is a cluster already.
    #[error("the cluster has already been created")]
    ClusterExists,
    /// There is none yet.
    #[error("the cluster has not been created yet")]
    NoCluster,
    /// The token is unknown, used up or revoked.
    #[error("the join token is unknown or already used; make a new one with `pkgctl cluster token` on a member")]
    TokenUnknown,
    /// The token is too old.
    #[error("the join token has expired; make a new one with `pkgctl cluster token` on a member")]
    TokenExpired,
    /// Another node has that name.
    #[error(
        "a node named '{name}' is already in the cluster. If this is the same machine and its data was lost, run \
         `pkgctl cluster remove {name}` on a member and join again; otherwise choose another name (`name` in \
         agent.toml, `--id` of `pkgctl witness`)"
    )]
    NameTaken {
        /// The name.
        name: NodeName,
    },
    /// It is being removed.
    #[error("node '{name}' is still being removed; try again in a few seconds")]
    NodeLeaving {
        /// Which one.
        name: NodeName,
    },
    /// It owns what nobody else could take.
    #[error(
        "cannot remove {name}: {packages}; nothing was changed. Enable another node (`pkgctl run PACKAGE --node \
         NODE`) or halt the package (`pkgctl halt PACKAGE`), then retry"
    )]
    NodeOwns {
        /// Which node.
        name: NodeName,
        /// The packages, each with why.
        packages: String,
    },
    /// The voters that stay could not work without it.
    #[error(
        "cannot remove {name}: only {there} of the remaining {voters} voters would be up, which is not a quorum; \
         nothing was changed. Bring {absent} back, or first remove the nodes that are down"
    )]
    NodeNeeded {
        /// Which node.
        name: NodeName,
        /// Voters without it.
        voters: usize,
        /// Those of them with a live session.
        there: usize,
        /// Those without, by name.
        absent: String,
    },
    /// Nobody else votes.
    #[error(
        "cannot remove {name}: it is the last voter; to dissolve the cluster, run `pkgctl cluster leave --export \
         DIR` on it"
    )]
    LastVoter {
        /// Which one.
        name: NodeName,
    },
    /// Another node has that address.
    #[error(
        "node '{name}' already has the address {address}; if that node no longer exists, run `pkgctl cluster remove \
         {name}` on a member"
    )]
    AddressTaken {
        /// Who has it.
        name: NodeName,
        /// The address.
        address: SocketAddr,
    },
    /// No such node.
    #[error("there is no node '{node}' in the cluster; `pkgctl cluster status` lists them")]
    NoSuchNode {
        /// Id or name as given.
        node: String,
    },
    /// No such package.
    #[error("there is no package '{package}'; `pkgctl status` lists them")]
    NoSuchPackage {
        /// Its name.
        package: PackageName,
    },
    /// The package exists although it should be new, or is at another revision.
    #[error(
        "package '{package}' is at revision {current}, not {expected} (0 means that it does not exist); review the \
         current definition and retry"
    )]
    RevisionMoved {
        /// Its name.
        package: PackageName,
        /// Where it is; 0 when there is none.
        current: LogIndex,
        /// Where it was expected; 0 when it should be new.
        expected: LogIndex,
    },
    /// An update or restart has not ended yet.
    #[error("an update or restart of package '{package}' is in progress; wait for it, or run `pkgctl halt {package}`")]
    RolloutInProgress {
        /// The package.
        package: PackageName,
    },
    /// The change would endanger replicated data, or its copies have changed meanwhile.
    #[error("{why}")]
    Replication {
        /// What stands against it, and the remedy.
        why: String,
    },
    /// The node is not in the package's list.
    #[error(
        "node '{node}' is not in the node list of package '{package}'; choose a listed node, or add this one to \
         `nodes` in the package file"
    )]
    NodeNotListed {
        /// The package.
        package: PackageName,
        /// The node.
        node: NodeName,
    },
    /// The package must be halted for this.
    #[error("package '{package}' is still set to run; run `pkgctl halt {package}` first")]
    NotHalted {
        /// The package.
        package: PackageName,
        /// What it is.
        desired: Desired,
    },
    /// The package's ownership is another one than expected.
    #[error("{}", token_moved(.package, *.current, *.given))]
    TokenMoved {
        /// The package.
        package: PackageName,
        /// The last token given.
        current: Token,
        /// The token in the command.
        given: Token,
    },
    /// Nobody owns it, or another session does.
    #[error("the request is out of date: package '{package}' is not owned by the holder of lease {session}")]
    NotOwner {
        /// The package.
        package: PackageName,
        /// The session in the command.
        session: SessionId,
    },
    /// Nobody owns it at the moment.
    #[error(
        "package '{package}' has no owner now; to keep it off one node, run `pkgctl stop {package} --node N`; to halt \
         it, run `pkgctl stop {package} --everywhere`"
    )]
    Unowned {
        /// The package.
        package: PackageName,
    },
    /// Somebody owns it.
    #[error("package '{package}' has not stopped on its owner yet; see `pkgctl status {package}`")]
    Owned {
        /// The package.
        package: PackageName,
    },
    /// The node may not own the package now.
    #[error("node '{node}' is not eligible for package '{package}': {why}")]
    NotEligible {
        /// The package.
        package: PackageName,
        /// The node.
        node: NodeName,
        /// Which eligibility it has.
        why: String,
    },
    /// Somebody works on it.
    #[error(
        "package '{package}' was put in maintenance by {by} and cannot be started, stopped or moved; nothing was \
         changed. `pkgctl maintenance` shows how to end maintenance"
    )]
    Maintenance {
        /// The package.
        package: PackageName,
        /// Who.
        by: String,
    },
    /// The session is not live.
    #[error("the node's lease has expired")]
    SessionNotLive {
        /// Which one.
        session: SessionId,
    },
    /// The node has a live session of another keeper life that the command does not supersede.
    #[error("node {node} cannot get a new lease until its previous keeper's lease has expired or been replaced")]
    SessionInTheWay {
        /// The node.
        node: NodeId,
        /// Its live session.
        live: SessionId,
    },
    /// Agreements that are current are no majority of an unretired lease set (rule 12).
    #[error("no quorum to expire the lease: {have} of the required {needed} lease voters agreed")]
    NoMajority {
        /// The set.
        set: SetId,
        /// Members that agreed in their current incarnation.
        have: usize,
        /// A majority of it.
        needed: usize,
    },
    /// There are two unretired lease sets (rule 15).
    #[error("the previous change of voters is still in progress")]
    TooManySets,
    /// The newest lease set is another one than expected, or cannot be retired.
    #[error("an outdated request to change which voters renew leases was ignored; no action is needed")]
    SetMoved {
        /// The newest in the state.
        newest: Option<SetId>,
        /// The one in the command.
        given: Option<SetId>,
    },
    /// Nobody but a fence device knows whether its old owner still acts.
    #[error(
        "package '{package}' is waiting until {node} is fenced; if you have verified that {node} is off, run `pkgctl \
         fence confirm {node}`"
    )]
    AwaitsFencing {
        /// The package.
        package: PackageName,
        /// The node's name.
        node: String,
    },
    /// Nobody knows whether somebody acts for it under the cluster that this one went on from.
    #[error("package '{package}' cannot start yet: {why}")]
    AwaitsFormers {
        /// The package.
        package: PackageName,
        /// Who is not known to be off, and what to do.
        why: String,
    },
    /// Nobody went on alone.
    #[error("this cluster is not in standalone mode; nothing was changed")]
    NotAlone,
    /// Somebody may still act under the old cluster.
    #[error("cannot end standalone mode: {why}. Nothing was changed")]
    FormersLeft {
        /// Who is not known to be off, and what to do.
        why: String,
    },
    /// A former member of that name may still act under the old cluster.
    #[error(
        "{name} was a member of the old cluster and may still be active in it. Run `pkgctl cluster leave` on that node \
         and `pkgctl fence confirm {name}` on a member of the new cluster, then join again"
    )]
    FormerNode {
        /// The name.
        name: NodeName,
    },
    /// Packages wait until it is fenced.
    #[error(
        "{node} must be fenced first: {packages} cannot start until then; once you have verified that the node is off, \
         run `pkgctl fence confirm {node}`, then remove the node"
    )]
    FenceFirst {
        /// The node.
        node: NodeName,
        /// The packages' names.
        packages: String,
    },
    /// There is nothing to confirm.
    #[error("no package is waiting for {node} to be fenced; nothing was changed")]
    NobodyWaits {
        /// The node.
        node: NodeName,
    },
    /// There is nothing to fence it with.
    #[error("{node} has no fence device; configure one with `pkgctl fence set {node} --agent …`")]
    NoFenceDevice {
        /// The node.
        node: NodeName,
    },
    /// It lives.
    #[error(
        "{node} still holds a lease, so it appears to be up; add --force to fence it anyway, which kills anything \
         that runs on it"
    )]
    FenceLives {
        /// The node.
        node: NodeName,
    },
    /// Nobody got a certificate under that name.
    #[error("there is no remote user named {name}; `pkgctl cluster clients` lists them")]
    NoSuchOperator {
        /// The name.
        name: ClientName,
    },
    /// Its certificates were made void, which is for good.
    #[error("remote user {name} was revoked, and names cannot be reused; choose another name, such as {name}-2")]
    OperatorRevoked {
        /// The name.
        name: ClientName,
    },
    /// A change of keys comes under the name of another one.
    #[error("request ID {request} was used for another request; nothing was changed. Use a new ID")]
    RequestNameTaken {
        /// The name.
        request: kv::RequestId,
    },
    /// The values themselves are not usable.
    #[error("{0}")]
    Invalid(String),
}

impl Rejected {
    /// Whether that is the sentence of a rejected join that another token could mend: what a member's refusal comes as.
    /// Other releases compare these two messages too, so their wording must not change.
    pub fn is_of_token(sentence: &str) -> bool {
        [Self::TokenUnknown, Self::TokenExpired].iter().any(|rejected| rejected.to_string() == sentence)
    }
}

/// Why a token is not the one that counts. An ownership that has ended is nobody's, though its token was the last.
fn token_moved(package: &PackageName, current: Token, given: Token) -> String {
    if current == given {
        return format!(
            "package '{package}' has no owner (its last fencing token was {current}), so nothing was changed; the \
             next owner gets a new token. `pkgctl status {package}` shows why it has no owner"
        );
    }
    format!(
        "package '{package}' has fencing token {current}, not {given}: its ownership has changed; nothing was changed"
    )
}
