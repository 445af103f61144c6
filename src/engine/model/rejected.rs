//! The reasons for rejecting a command. Each message states the current situation and the remedy.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::engine::access::operator::ClientName;
use crate::engine::kv;
use crate::engine::model::state::Desired;
use crate::engine::{LogIndex, NodeId, SessionId, SetId, Token};
use crate::package::{NodeName, PackageName};

/// Which precondition did not hold. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum Rejected {
    #[error("the cluster has already been created")]
    ClusterExists,
    #[error("the cluster has not been created yet")]
    NoCluster,
    /// The token is unknown, used up or revoked.
    #[error("the join token is unknown or already used; make a new one with `pkgctl cluster token` on a member")]
    TokenUnknown,
    #[error("the join token has expired; make a new one with `pkgctl cluster token` on a member")]
    TokenExpired,
    /// Another node has that name.
    #[error(
        "a node named '{name}' is already in the cluster. If this is the same machine and its data was lost, run \
         `pkgctl cluster remove {name}` on a member and join again; otherwise choose another name (`name` in \
         agent.toml, `--id` of `pkgctl witness`)"
    )]
    NameTaken { name: NodeName },
    #[error("node '{name}' is still being removed; try again in a few seconds")]
    NodeLeaving { name: NodeName },
    /// The node owns packages that no other node can take.
    #[error(
        "cannot remove {name}: {packages}; nothing was changed. Enable another node (`pkgctl run PACKAGE --node \
         NODE`) or halt the package (`pkgctl halt PACKAGE`), then retry"
    )]
    NodeOwns {
        name: NodeName,
        /// The packages, each with the reason.
        packages: String,
    },
    /// The remaining voters would have no quorum.
    #[error(
        "cannot remove {name}: only {there} of the remaining {voters} voters would be up, which is not a quorum; \
         nothing was changed. Bring {absent} back, or first remove the nodes that are down"
    )]
    NodeNeeded {
        name: NodeName,
        /// The number of remaining voters.
        voters: usize,
        /// How many of them are up.
        there: usize,
        /// The names of those that are not.
        absent: String,
    },
    #[error(
        "cannot remove {name}: it is the last voter; to dissolve the cluster, run `pkgctl cluster leave --export \
         DIR` on it"
    )]
    LastVoter { name: NodeName },
    /// Another node has that address.
    #[error(
        "node '{name}' already has the address {address}; if that node no longer exists, run `pkgctl cluster remove \
         {name}` on a member"
    )]
    AddressTaken {
        /// The node that has the address.
        name: NodeName,
        address: SocketAddr,
    },
    #[error("there is no node '{node}' in the cluster; `pkgctl cluster status` lists them")]
    NoSuchNode {
        /// Id or name as given.
        node: String,
    },
    #[error("there is no package '{package}'; `pkgctl status` lists them")]
    NoSuchPackage { package: PackageName },
    /// The package exists although it should be new, or is at another revision.
    #[error(
        "package '{package}' is at revision {current}, not {expected} (0 means that it does not exist); review the \
         current definition and retry"
    )]
    RevisionMoved {
        package: PackageName,
        /// 0 if the package does not exist.
        current: LogIndex,
        /// 0 if the package was expected to be new.
        expected: LogIndex,
    },
    /// An update or restart has not ended yet.
    #[error("an update or restart of package '{package}' is in progress; wait for it, or run `pkgctl halt {package}`")]
    RolloutInProgress { package: PackageName },
    #[error("cannot change two-node mode: {why}; nothing was changed")]
    TwoNode { why: String },
    /// The change would endanger replicated data, or its copies have changed meanwhile.
    #[error("{why}")]
    Replication {
        /// The cause and the remedy.
        why: String,
    },
    /// The node is not in the package's list.
    #[error(
        "node '{node}' is not in the node list of package '{package}'; choose a listed node, or add this one to \
         `nodes` in the package file"
    )]
    NodeNotListed { package: PackageName, node: NodeName },
    /// The package must be halted for this.
    #[error("package '{package}' is still set to run; run `pkgctl halt {package}` first")]
    NotHalted { package: PackageName, desired: Desired },
    /// The command's token is not that of the current ownership.
    #[error("{}", token_moved(.package, *.current, *.given))]
    TokenMoved {
        package: PackageName,
        /// The package's most recent token.
        current: Token,
        /// The token in the command.
        given: Token,
    },
    /// The session does not own the package.
    #[error("the request is out of date: package '{package}' is not owned by the holder of lease {session}")]
    NotOwner {
        package: PackageName,
        /// The session in the command.
        session: SessionId,
    },
    #[error(
        "package '{package}' has no owner now; to keep it off one node, run `pkgctl stop {package} --node N`; to halt \
         it, run `pkgctl halt {package}`"
    )]
    Unowned { package: PackageName },
    /// The package still has an owner.
    #[error("package '{package}' has not stopped on its owner yet; see `pkgctl status {package}`")]
    Owned { package: PackageName },
    /// The node may not own the package now.
    #[error("node '{node}' is not eligible for package '{package}': {why}")]
    NotEligible { package: PackageName, node: NodeName, why: String },
    #[error(
        "package '{package}' was put in maintenance by {by} and cannot be started, stopped or moved; nothing was \
         changed. `pkgctl maintenance` shows how to end maintenance"
    )]
    Maintenance { package: PackageName, by: String },
    /// The session is not live.
    #[error("the node's lease has expired")]
    SessionNotLive { session: SessionId },
    /// The node has a live session from another keeper process, which the command does not supersede.
    #[error("node {node} cannot get a new lease until its previous keeper's lease has expired or been replaced")]
    SessionInTheWay { node: NodeId, live: SessionId },
    /// The agreements of current incarnations are not a majority of an unretired lease set (rule 12).
    #[error("no quorum to expire the lease: {have} of the required {needed} lease voters agreed")]
    NoMajority {
        set: SetId,
        /// Members that agreed in their current incarnation.
        have: usize,
        /// The size of a majority of the set.
        needed: usize,
    },
    /// There are two unretired lease sets (rule 15).
    #[error("the previous change of voters is still in progress")]
    TooManySets,
    /// The command names an outdated lease set, or tries to retire the newest one.
    #[error("an outdated request to change which voters renew leases was ignored; no action is needed")]
    SetMoved {
        /// The newest in the state.
        newest: Option<SetId>,
        /// The one in the command.
        given: Option<SetId>,
    },
    /// The previous owner may still run the package until it is fenced.
    #[error(
        "package '{package}' is waiting until {node} is fenced; if you have verified that {node} is off, run `pkgctl \
         fence confirm {node}`"
    )]
    AwaitsFencing { package: PackageName, node: String },
    /// After force-standalone, a node of the old cluster may still run the package.
    #[error("package '{package}' cannot start yet: {why}")]
    AwaitsFormers {
        package: PackageName,
        /// The unconfirmed nodes and the remedy.
        why: String,
    },
    #[error("this cluster is not in standalone mode; nothing was changed")]
    NotAlone,
    /// A node of the old cluster may still be active.
    #[error("cannot end standalone mode: {why}. Nothing was changed")]
    FormersLeft {
        /// The unconfirmed nodes and the remedy.
        why: String,
    },
    /// A former member with this name may still be active in the old cluster.
    #[error(
        "{name} was a member of the old cluster and may still be active in it. Run `pkgctl cluster leave` on that node \
         and `pkgctl fence confirm {name}` on a member of the new cluster, then join again"
    )]
    FormerNode { name: NodeName },
    /// The node cannot be removed while packages await its fencing.
    #[error(
        "{node} must be fenced first: {packages} cannot start until then; once you have verified that the node is off, \
         run `pkgctl fence confirm {node}`, then remove the node"
    )]
    FenceFirst { node: NodeName, packages: String },
    #[error("no package is waiting for {node} to be fenced; nothing was changed")]
    NobodyWaits { node: NodeName },
    #[error("{node} has no fence device; configure one with `pkgctl fence set {node} --agent …`")]
    NoFenceDevice { node: NodeName },
    /// The node to be fenced has a live session.
    #[error(
        "{node} still holds a lease, so it appears to be up; add --force to fence it anyway, which kills anything \
         that runs on it"
    )]
    FenceLives { node: NodeName },
    #[error("there is no remote user named {name}; `pkgctl cluster clients` lists them")]
    NoSuchOperator { name: ClientName },
    #[error("remote user {name} was revoked, and names cannot be reused; choose another name, such as {name}-2")]
    OperatorRevoked { name: ClientName },
    #[error("request ID {request} was used for another request; nothing was changed. Use a new ID")]
    RequestNameTaken { request: kv::RequestId },
    #[error("there is no unused join token with the ID {id}; `pkgctl cluster token --list` lists them")]
    NoSuchToken { id: String },
    #[error("no node can join until the CA rotation has ended ({progress}); nothing was changed")]
    CaRotation { progress: String },
    /// Any other invalid command.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Roll(String),
}

impl Rejected {
    /// Whether a join failed because of its token, so that a new one could succeed. Members return the refusal as text.
    /// Other releases compare these two messages too, so their wording must not change.
    pub(crate) fn is_of_token(sentence: &str) -> bool {
        [Self::TokenUnknown, Self::TokenExpired].iter().any(|rejected| rejected.to_string() == sentence)
    }
}

/// The message for [`Rejected::TokenMoved`]. The tokens are equal if that ownership has ended and has no successor yet.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_refusals_keep_their_released_wording() {
        assert!(Rejected::is_of_token(
            "the join token is unknown or already used; make a new one with `pkgctl cluster token` on a member"
        ));
        assert!(Rejected::is_of_token(
            "the join token has expired; make a new one with `pkgctl cluster token` on a member"
        ));
    }
}
