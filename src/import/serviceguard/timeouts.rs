//! Applies the package-wide timeouts, which are unlimited by default, to the resources that can be slow.

use super::{Line, seconds};
use crate::import::draft::{Conversion, DraftSpec, ImportOutcome, Part};
use crate::package::kind::volume_group::has_volume;
use crate::package::parse::resource::TIMEOUT_MAX;

pub(super) fn apply(file: &str, lines: &[Line], spec: &mut DraftSpec, imported: &mut Conversion) {
    let groups: Vec<String> = spec.resources.iter().filter_map(|part| part.text("group")).map(str::to_owned).collect();
    let is_on_own_volume =
        |part: &Part| part.text("device").is_some_and(|device| groups.iter().any(|group| has_volume(group, device)));
    for (name, key, slow) in [
        ("run_script_timeout", "start_timeout", "script and filesystem with `fsck`"),
        ("halt_script_timeout", "stop_timeout", "script"),
    ] {
        let line = lines.iter().rev().find(|line| line.name == name);
        let at = (file, line.or(lines.first()).map_or(1, |line| line.number));
        let what = line.map_or_else(|| format!("{name} no_timeout"), Line::text);
        let limit = line.and_then(|line| seconds(&line.value));
        let is_slow = |part: &Part| part.kind == "script" || (key == "start_timeout" && part.has("fsck"));
        for part in spec.resources.iter_mut().filter(|part| is_slow(part)) {
            // The limit also covers the wait for a missing device, and would delay that failover. A volume cannot be
            // missing on only one node once its group is active.
            let time = limit.clone().or_else(|| is_on_own_volume(part).then(|| TIMEOUT_MAX.to_string()));
            part.keys.extend(time.map(|time| (key, time.into())));
        }
        if spec.resources.iter().any(|part| is_slow(part) && !part.has(key)) {
            let why = format!("pkgctl allows 60 s, not unlimited time: set a sufficient `{key}` on each {slow}");
            spec.must_resolve(at, &what, why);
        } else if limit.is_some() && !spec.resources.iter().any(is_slow) {
            let why = format!("pkgctl has a timeout per resource: set `{key}` on slow resources");
            imported.note(at, ImportOutcome::LeftOut, &what, why);
        }
    }
}
