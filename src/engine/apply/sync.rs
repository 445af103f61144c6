//! Records `pkgctl sync` in the audit trail. The state does not change.

use super::step::{NewEvent, Step};
use crate::engine::reporting::event::{EventKind, TEXT_MAX_BYTES};
use crate::engine::{Rejected, Reply};
use crate::package::{NodeName, PackageName};

/// Names every path, in as many events as that takes.
pub(super) fn record(
    step: &mut Step,
    package: &PackageName,
    from: &NodeName,
    to: &NodeName,
    paths: &[String],
) -> Result<Reply, Rejected> {
    step.package_mut(package)?;
    let mut texts: Vec<String> = Vec::new();
    for path in paths {
        let path = format!("{path:?}");
        match texts.last_mut() {
            Some(text) if text.len() + ", ".len() + path.len() <= TEXT_MAX_BYTES => *text += &format!(", {path}"),
            Some(_) | None => texts.push(format!("copying from {from} to {to}: {path}")),
        }
    }
    for text in texts {
        step.record(NewEvent::new(EventKind::Sync, text).package(package).node(Some(to.clone())));
    }
    Ok(Reply::Done)
}
