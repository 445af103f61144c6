//! Keeps the warnings of `status` short when many packages have the same problem. Only the lines are cut, never the findings.

use itertools::Itertools;

use crate::api::types::health::Finding;
use crate::package::PackageName;

/// Maximum number of packages that get their own lines, or that one line lists by name.
const NAMED_MAX: usize = 3;

/// Leaves their lines to the findings of the first few packages. One more line names the others as packages that `have` a problem.
pub(super) fn abridge(mut findings: Vec<Finding>, have: &str) -> Vec<Finding> {
    let mut packages: Vec<PackageName> =
        findings.iter().filter_map(|it| it.subject.packages.first().cloned()).collect();
    packages.dedup();
    let Some(rest @ [next, ..]) = packages.get(NAMED_MAX..) else { return findings };
    let mut summary =
        Some(format!("more packages have {have}: {}; see `pkgctl status {next} --check`", name_list(rest)));
    let named = &packages[..NAMED_MAX];
    for finding in &mut findings {
        if finding.subject.packages.first().is_some_and(|package| !named.contains(package)) {
            finding.warning = summary.take();
        }
    }
    findings
}

/// `a, b, c and 4 more`.
pub(super) fn name_list(names: &[PackageName]) -> String {
    let named = names.iter().take(NAMED_MAX).join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::health::FindingKind;

    #[test]
    fn every_finding_stays_but_only_the_first_packages_have_lines() {
        let finding = |name: &str| Finding::new(FindingKind::Unready, name).packages([&name.parse().unwrap()]);
        let all = abridge(["a", "a", "b", "c", "d", "d", "e"].map(finding).into(), "trouble");
        assert_eq!(all.len(), 7);
        let lines: Vec<String> = all.into_iter().filter_map(|finding| finding.warning).collect();
        assert_eq!(lines, ["a", "a", "b", "c", "more packages have trouble: d, e; see `pkgctl status d --check`"]);
    }
}
