//! Scheduled events. Only the primary runs its scheduler.
//!
//! Replication gives every event the status `SLAVESIDE_DISABLED`, whether it is enabled or not. A replica therefore copies
//! the status from the primary, so that a promotion starts exactly the events that were running.

use std::collections::BTreeMap;

use anyhow::Result;

use super::sql::{Link, identifier, literal};
use crate::engine::replication::Warning;

/// The schema and the name.
type Name = (String, String);

pub(super) struct Event {
    name: Name,
    status: String,
    definer: String,
}

pub(super) async fn read(link: &mut Link) -> Result<Vec<Event>> {
    let rows = link.all("SELECT db, name, status, definer FROM mysql.event").await?;
    Ok(rows
        .into_iter()
        .map(|(schema, name, status, definer)| Event { name: (schema, name), status, definer })
        .collect())
}

pub(super) async fn statuses(link: &mut Link) -> Result<BTreeMap<Name, String>> {
    let rows = link.all("SELECT db, name, status FROM mysql.event").await?;
    Ok(rows.into_iter().map(|(schema, name, status)| ((schema, name), status)).collect())
}

pub(super) async fn align(link: &mut Link, own: &[Event], wanted: &BTreeMap<Name, String>) -> Result<()> {
    for event in own {
        let clause = match wanted.get(&event.name).filter(|status| **status != event.status).map(String::as_str) {
            Some("ENABLED") => "ENABLE",
            Some("DISABLED") => "DISABLE",
            Some(_) | None => continue,
        };
        // Otherwise the event would run with pkgctl's privileges. A role has no host.
        let definer = match event.definer.rsplit_once('@') {
            Some((role, "")) => literal(role),
            Some((user, host)) => format!("{}@{}", literal(user), literal(host)),
            None => literal(&event.definer),
        };
        let (schema, name) = &event.name;
        link.execute(&format!("ALTER DEFINER = {definer} EVENT {}.{} {clause}", identifier(schema), identifier(name)))
            .await?;
    }
    Ok(())
}

/// Names the events whose status a new primary has never learned.
pub(super) fn unknown(events: &[Event]) -> Option<Warning> {
    let unknown: Vec<&Event> = events.iter().filter(|event| event.status == "SLAVESIDE_DISABLED").collect();
    let (schema, name) = &unknown.first()?.name;
    let what = format!("scheduled events with the status SLAVESIDE_DISABLED do not run, such as {schema}.{name}");
    Some(Warning::new(false, what, "enable or disable each of them with ALTER EVENT"))
}
