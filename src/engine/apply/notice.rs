//! Records the delivery progress of notifications.

use super::step::{Step, clip};
use crate::engine::reporting::notice::{Lost, TARGETS_MAX};
use crate::engine::{LogIndex, Rejected, Reply};

/// Records that the events through `up_to` were delivered to `target`, or were lost for the given reason. The sender
/// proposes this immediately, so that the next leader does not deliver them again.
pub(super) fn report_delivery(
    step: &mut Step,
    target: &str,
    up_to: LogIndex,
    lost: Option<&str>,
) -> Result<Reply, Rejected> {
    let target = clip(target);
    let told = &mut step.state.told;
    if !told.contains_key(&target) && told.len() >= TARGETS_MAX {
        // The target that is furthest behind is usually no longer configured.
        let oldest = told.iter().min_by_key(|(_, told)| told.up_to).map(|(target, _)| target.clone());
        oldest.map(|oldest| told.remove(&oldest));
    }
    let known = told.entry(target).or_default();
    if up_to <= known.up_to {
        return Ok(Reply::Already);
    }
    known.up_to = up_to;
    known.lost = lost.map(|why| {
        let before = known.lost.take();
        let count = before.as_ref().map_or(0, |lost| lost.count).saturating_add(1);
        Lost { count, since: before.map_or(step.wall, |lost| lost.since), why: clip(why) }
    });
    Ok(Reply::Done)
}
