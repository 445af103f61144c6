//! `pkgctl check P`: checks that each of the package's nodes meets its requirements. `init` runs the same checks before
//! storing it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::timeout;

use super::init::{Loaded, load};
use crate::api::route::Route;
use crate::api::types::{CheckRequest, Examined, PackageDetail};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::package::parse::{located, parse_sound_part, take_advice};
use crate::package::{Advice, NodeName, NodeProblem, Package, PackageName, Problems, to_toml};

/// What `pkgctl check` acts on.
#[derive(Clone, Debug)]
pub struct CheckArgs {
    pub package: PackageName,
    pub file: Option<PathBuf>,
}

/// Checks the given file, or else the stored definition, or else the file that `init` would read.
pub async fn check(client: &Client, out: &Out, verb: &CheckArgs) -> Result<(), Failed> {
    let name = &verb.package;
    let loaded = match &verb.file {
        Some(file) => load(client, name, Some(file)).await?,
        None => match stored(client, name).await? {
            Some(stored) => stored,
            None if name.as_str().ends_with(".toml") => load(client, name, None).await?,
            None => load(client, name, None)
                .await
                .map_err(|failed| failed.and("the cluster has no stored package of that name either"))?,
        },
    };
    let name = &loaded.definition.name;
    let nodes = request_checks(client, name, loaded.is_new.then_some(&loaded.definition)).await?;
    for warning in &warnings(&nodes) {
        out.say(warning);
    }
    let findings = locate_findings(&loaded.shown, &loaded.text, &nodes);
    if let Some(problems) = &findings.problems {
        out.say(&problems.to_string());
    }
    for node in &nodes {
        match (&node.unasked, defects(node).count()) {
            (Some(why), _) => out.say(&format!("{}: not checked: {why}", node.node)),
            (None, 0) => out.say(&format!("{}: meets the requirements of '{name}'", node.node)),
            (None, found) => {
                out.say(&format!("{}: fails {found} of the requirements of '{name}', see above", node.node))
            }
        }
    }
    let lacking = nodes.iter().filter(|node| defects(node).next().is_some()).count();
    let unasked = nodes.iter().filter(|node| node.unasked.is_some()).count();
    let all = nodes.len();
    let failed = match (lacking, unasked) {
        (0, 0) => {
            out.value(&nodes);
            return Ok(());
        }
        (0, _) => Failed::waiting(format!("cannot check {unasked} of {all} nodes; nothing was changed")),
        (_, _) => Failed::outcome(format!(
            "package '{name}' cannot currently run on {lacking} of {all} nodes; nothing was changed"
        )),
    };
    Err(failed.with_found(&nodes))
}

/// A node's findings other than warnings.
pub(super) fn defects(node: &Examined) -> impl Iterator<Item = &NodeProblem> {
    node.findings.iter().filter(|finding| !finding.is_warning())
}

/// One line for each warning, with the nodes that report it.
pub(super) fn warnings(nodes: &[Examined]) -> Vec<String> {
    let all: BTreeSet<&NodeProblem> =
        nodes.iter().flat_map(|node| &node.findings).filter(|one| one.is_warning()).collect();
    let line = |warning: &NodeProblem| {
        let on: Vec<&str> =
            nodes.iter().filter(|node| node.findings.contains(warning)).map(|node| node.node.as_str()).collect();
        let NodeProblem { resource, key, what, remedy, .. } = warning;
        format!("{what} ('{key}' of resource '{resource}', on {}); {remedy}", on.join(", "))
    };
    all.into_iter().map(line).collect()
}

async fn stored(client: &Client, name: &PackageName) -> Result<Option<Loaded>, Failed> {
    let stored: Option<PackageDetail> = client.get_if_any(Route::Package.of(name)).await?;
    Ok(stored.map(|stored| {
        let text = to_toml(&stored.definition);
        Loaded { shown: format!("{name} as stored"), text, definition: stored.definition, is_new: false }
    }))
}

/// Runs the checks on `definition`. `None` selects the stored definition, whose secrets the client may not be allowed
/// to read.
async fn request_checks(
    client: &Client,
    name: &PackageName,
    definition: Option<&Package>,
) -> Result<Vec<Examined>, Failed> {
    let request = CheckRequest { definition: definition.cloned() };
    client.call(Route::CheckPackage.of(name), &request).await
}

/// The result of checking a definition on its nodes before storing it.
#[derive(Default)]
pub(crate) struct CheckOutcome {
    /// Nodes with warnings, or with missing requirements that can still be installed.
    pub lacking: Vec<Examined>,
    /// Set if the definition is invalid regardless of what is installed.
    pub refused: Option<Failed>,
    /// The error for listed nodes that are not members. The agent's state may be stale, so this applies only if the
    /// change is rejected.
    pub non_member_error: Option<Failed>,
}

impl CheckOutcome {
    /// Returns the nodes that cannot run the package yet.
    ///
    /// # Errors
    /// The definition is invalid.
    pub fn allowed(&mut self) -> Result<Vec<Examined>, Failed> {
        self.refused.take().map_or_else(|| Ok(std::mem::take(&mut self.lacking)), Err)
    }

    /// Replaces the cluster's refusal with an error that gives the position in the file, if there is one.
    pub(crate) fn locate_refusal(self, refusal: Failed) -> Failed {
        match self.non_member_error {
            Some(located) if refusal.is_any_of(&[INVALID]) => located,
            Some(_) | None => refusal,
        }
    }
}

/// The API error code for an invalid definition.
const INVALID: &str = "invalid";

/// Checks a definition on its nodes before it is stored, and prints the missing requirements. Timeouts that the file
/// omits are set to the values that its resource agents and scripts recommend.
pub(crate) async fn check_on_nodes(
    client: &Client,
    out: &Out,
    shown: &str,
    text: &str,
    definition: &mut Package,
) -> CheckOutcome {
    // An error is reported when the change is submitted.
    let Ok(nodes) = request_checks(client, &definition.name, Some(definition)).await else {
        return CheckOutcome::default();
    };
    let advice: Vec<Advice> = nodes.iter().flat_map(|node| node.advice.clone()).collect();
    for taken in take_advice(text, definition, &advice) {
        out.progress(&format!("using the resource's recommended timeout: {taken}"));
    }
    judge(out, &definition.name, (shown, text), nodes)
}

/// Evaluates the nodes' responses and prints the non-fatal findings.
fn judge(out: &Out, name: &PackageName, (shown, text): (&str, &str), nodes: Vec<Examined>) -> CheckOutcome {
    for node in nodes.iter().filter(|node| !node.stranger) {
        if let Some(why) = &node.unasked {
            let node = &node.node;
            out.progress(&format!("cannot check {node}: {why}; retry with `pkgctl check {name}`"));
        }
    }
    let findings = locate_findings(shown, text, &nodes);
    for warning in &warnings(&nodes) {
        out.progress(warning);
    }
    let lacking = nodes.iter().filter(|node| !node.findings.is_empty()).cloned().collect();
    let Some(problems) = findings.problems else { return CheckOutcome { lacking, ..CheckOutcome::default() } };
    let refused =
        || Some(Failed::usage(format!("{problems}; nothing was changed")).with_code(Some(INVALID.to_owned())));
    if findings.is_wrong {
        return CheckOutcome { refused: refused(), ..CheckOutcome::default() };
    }
    let non_member_error = if nodes.iter().any(|node| node.stranger) { refused() } else { None };
    if non_member_error.is_none() {
        out.progress(&format!(
            "{problems}\nThe package may fail on those nodes until this is fixed; recheck with `pkgctl check \
             {name} -f {shown}`"
        ));
    }
    CheckOutcome { lacking, refused: None, non_member_error }
}

/// How long to wait for the node checks of a file that is already known to be invalid.
const NODE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Formats a file's errors together with the nodes' findings for its valid part, so that the user can fix them all in
/// one pass.
pub(crate) async fn with_node_findings(
    client: &Client,
    name: &PackageName,
    (shown, text): (&str, &str),
    problems: Problems,
) -> String {
    let Some(rest) = parse_sound_part(text, name) else { return problems.to_string() };
    match timeout(NODE_CHECK_TIMEOUT, request_checks(client, &rest.name, Some(&rest))).await {
        Ok(Ok(nodes)) => locate_findings(shown, text, &nodes).problems.unwrap_or(problems).to_string(),
        Ok(Err(_unasked)) => problems.to_string(),
        Err(_elapsed) => {
            format!(
                "{problems}; the package's nodes were not checked because they did not respond within {NODE_CHECK_TIMEOUT:?}"
            )
        }
    }
}

/// The nodes' findings, with their positions in the file.
struct LocatedFindings {
    problems: Option<Problems>,
    is_wrong: bool,
}

fn locate_findings(shown: &str, text: &str, nodes: &[Examined]) -> LocatedFindings {
    let mut by_finding: BTreeMap<&NodeProblem, Vec<&str>> = BTreeMap::new();
    for node in nodes {
        for finding in defects(node) {
            by_finding.entry(finding).or_default().push(node.node.as_str());
        }
    }
    let is_wrong = by_finding.keys().any(|finding| finding.wrong);
    let found: Vec<_> = by_finding.into_iter().map(|(finding, who)| (who.join(", "), finding.clone())).collect();
    let non_members: Vec<&NodeName> = nodes.iter().filter(|node| node.stranger).map(|node| &node.node).collect();
    LocatedFindings { problems: located(shown, text, &found, &non_members), is_wrong }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    #[test]
    fn an_unknown_node_is_located_in_the_file_after_the_change_is_refused() {
        let text =
            "name = \"p\"\nnodes = [\"n1\", \"n9\"]\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/true\"]\n";
        let name = parse("p.toml", text).unwrap().name;
        let stranger = Examined {
            node: NodeName::new("n9").unwrap(),
            unasked: Some("it is no node of the cluster".to_owned()),
            stranger: true,
            findings: Vec::new(),
            advice: Vec::new(),
        };
        let judged = || judge(&Out::new(true), &name, ("p.toml", text), vec![stranger.clone()]);
        assert!(judged().refused.is_none(), "by now it may be a member");
        let refusal = || Failed::usage("p lists n9".to_owned());
        let said = judged().locate_refusal(refusal().with_code(Some(INVALID.to_owned())));
        assert!(said.message.starts_with("p.toml:2:16: the cluster has no node 'n9'"), "{}", said.message);
        assert_eq!((said.number(), said.word()), (2, INVALID));
        assert_eq!(judged().locate_refusal(refusal()).message, "p lists n9", "refused for something else");
    }

    #[test]
    fn a_finding_is_reported_once_with_its_line_and_all_affected_nodes() {
        let text = "name = \"p\"\nnodes = [\"n1\", \"n2\"]\n[[resource]]\nkind = \"ip\"\naddress = \"10.0.0.7/24\"\ndevice = \"eth7\"\n";
        let definition = parse("p.toml", text).unwrap();
        let lacks = NodeProblem {
            resource: definition.resources[0].name.clone(),
            key: "device".to_owned(),
            what: "there is no interface eth7".to_owned(),
            remedy: "name another".to_owned(),
            wrong: false,
            prevents_start: false,
        };
        let examined = |node: &str| Examined {
            node: crate::package::NodeName::new(node).unwrap(),
            unasked: None,
            stranger: false,
            findings: vec![lacks.clone()],
            advice: Vec::new(),
        };
        let findings = locate_findings("p.toml", text, &[examined("n1"), examined("n2")]);
        let said = findings.problems.unwrap().to_string();
        assert!(
            said.starts_with("p.toml:6:10: on n1, n2: there is no interface eth7\n   6 | device = \"eth7\""),
            "{said}"
        );
        assert!(said.ends_with("1 problem in p.toml") && !findings.is_wrong, "{said}");
    }

    #[test]
    fn a_warning_is_shown_once_and_is_not_a_defect() {
        let nodes = ["n1", "n2"].map(|node| Examined {
            node: node.parse().unwrap(),
            unasked: None,
            stranger: false,
            findings: vec![NodeProblem::warning("db".parse().unwrap(), "command", "risk", "remedy")],
            advice: Vec::new(),
        });
        assert_eq!(warnings(&nodes), ["warning: risk ('command' of resource 'db', on n1, n2); remedy"]);
        assert_eq!(nodes.iter().flat_map(defects).count(), 0);
    }
}
