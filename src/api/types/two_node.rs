//! The request and response of `/v1/cluster/two-node`, and the tests of the devices and gateways that the mode depends on.

use std::collections::BTreeMap;
use std::net::IpAddr;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::LogIndex;
use crate::package::{NodeName, PackageName};

/// `PUT /v1/cluster/two-node`. Settings that it omits stay as they are.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TwoNodeRequest {
    pub on: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_fence: Option<bool>,
    #[serde(default)]
    pub fence_delay_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_gateway: bool,
}

/// `GET /v1/cluster/two-node`, from the responding node's copy of the state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct TwoNodeStatus {
    pub on: bool,
    pub auto_fence: bool,
    /// The delay in effect.
    pub fence_delay_ms: Option<u64>,
    /// An operator has accepted automatic fencing without a gateway that answers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_gateway: bool,
    /// How long the last timed power-off of each node took.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub power_off_ms: BTreeMap<NodeName, u64>,
    /// None unless the mode is on and the cluster has two members.
    pub peer: Option<PeerStatus>,
    /// A shutdown of the responding node should wait, because the node can still give up its vote.
    pub can_give_up_vote: bool,
}

/// An element of `GET /v1/cluster/two-node/gateways`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GatewayTest {
    pub(crate) node: NodeName,
    /// The node's default gateways, except those that are link-local or run in the cluster.
    pub(crate) gateways: Vec<IpAddr>,
    /// One of them, or a `ping` target of the node's packages, has answered a ping.
    pub(crate) answered: bool,
}

impl GatewayTest {
    /// The risk and its remedy, unless a machine has answered. A node yields its turn only if one has fallen silent.
    pub(crate) fn risk(&self) -> Option<(String, &'static str)> {
        let Self { node, gateways, answered } = self;
        if *answered {
            return None;
        }
        let (cause, remedy) = if gateways.is_empty() {
            (
                format!("{node} has no default gateway that it can ping"),
                "set `ping` in a package to a router or another host that answers",
            )
        } else {
            (
                format!("the default gateway of {node} ({}) does not answer pings", gateways.iter().join(", ")),
                "permit ICMP echo on the gateway, or set `ping` in a package to a host that answers",
            )
        };
        let effect = format!("if {node} is cut off from the network as the owner, it powers off the healthy standby");
        Some((format!("{cause}, so {effect}"), remedy))
    }
}

/// The other node of a pair.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PeerStatus {
    pub name: NodeName,
    /// Whether quorum depends on it. Fencing it, or confirming that it is off, is then a takeover.
    pub votes: bool,
    pub owns: Vec<PackageName>,
    /// The log index at which it was last fenced or taken over from.
    pub fenced: Option<LogIndex>,
}
