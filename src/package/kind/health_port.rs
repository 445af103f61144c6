//! Kind `health_port`: a port that answers the health checks of an external load balancer on the owner only.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::{Field, Guarantee, Hold, Named, ProgramResource, Schema, Spec, Steering};
use crate::package::file::{Diagnostics, Keys};
use crate::package::{Claim, Millis, Prerequisite};

pub(super) static SCHEMA: Schema = Schema {
    word: "health_port",
    whose: "a health_port resource",
    about: "a port for a load balancer's health checks",
    timeout: Millis::from_secs(10),
    fields: &[Field::new("port", "1 to 65535", "required", "TCP port on all IPv4 and IPv6 addresses of the owner")],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named: |_| Named::default(),
};

/// A port that answers every HTTP request with status 200.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub struct HealthPortResource {
    port: u16,
    /// It runs in a leash, because the kernel would keep accepting connections for a frozen agent.
    #[serde(skip)]
    listener: ProgramResource,
}

#[derive(Deserialize)]
struct Stored {
    port: u16,
}

impl From<Stored> for HealthPortResource {
    fn from(Stored { port }: Stored) -> Self {
        Self { port, listener: ProgramResource::internal(["health-port", &port.to_string()]) }
    }
}

impl Spec for HealthPortResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        vec![("port", i64::from(self.port).into())]
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Program(&self.listener)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Port(self.port)]
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![("port", Prerequisite::FreePort(self.port))]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }

    fn steering(&self) -> Option<Steering<'_>> {
        Some(Steering::Advertisement)
    }
}

pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<HealthPortResource> {
    keys.need("port", "port = 62000", report)?;
    let port = keys.number("port", 62000, 1..=u16::MAX.into(), report);
    Some(Stored { port: port.try_into().ok()? }.into())
}
