//! The parameters and actions in a fence agent's XML metadata.

use std::collections::BTreeSet;

use roxmltree::Document;

use super::{FenceAction, FenceDevice};
use crate::package::file::suggest::{choice, nearest};

/// Maximum size of the metadata; about ten times that of the largest known agent.
pub(crate) const METADATA_MAX_BYTES: usize = 256 << 10;
/// Maximum number of parameters that are parsed.
const PARAMETERS_MAX: usize = 500;
const END: &str = "</resource-agent>";
/// Agents whose "off" leaves the node running. Most of them block a storage path or a switch port.
const NOT_POWER_AGENTS: [&str; 8] = [
    "fence_aws_vpc_net",
    "fence_brocade",
    "fence_cisco_mds",
    "fence_heuristics_ping",
    "fence_ifmib",
    "fence_mpath",
    "fence_sanbox2",
    "fence_scsi",
];

/// Whether the agent with this name or path is known not to switch power.
pub(crate) fn leaves_node_running(agent: &str) -> bool {
    agent.rsplit('/').next().is_some_and(|name| NOT_POWER_AGENTS.contains(&name))
}

/// Whether metadata asks for unfencing, as only storage and fabric agents do. This also identifies renamed agents.
pub(crate) fn needs_unfencing(text: &str) -> bool {
    let Some(document) = parse(text) else { return false };
    let mut actions = document.descendants().filter(|tag| tag.has_tag_name("action"));
    actions.any(|tag| tag.attribute("name") == Some("on") && tag.attribute("automatic") == Some("1"))
}

/// The error for such an agent.
pub(crate) fn not_a_power_switch(agent: &str) -> String {
    format!(
        "{agent} does not power a node off, so its services would keep running; use a power switch or management \
         controller, and a `lun` resource for SCSI reservations"
    )
}

/// The output can include warnings before and after the document.
fn parse(text: &str) -> Option<Document<'_>> {
    Document::parse(text.get(text.find("<resource-agent")?..text.rfind(END)? + END.len())?).ok()
}

/// A fence agent's metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pub parameters: Vec<Parameter>,
    pub actions: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parameter {
    pub name: String,
    pub required: bool,
    /// A deprecated name that is still accepted.
    pub obsoletes: Option<String>,
    pub has_default: bool,
}

impl Metadata {
    /// Parses an agent's output; `None` if it is not valid metadata.
    pub fn read(text: &str) -> Option<Self> {
        let document = parse(text)?;
        let mut metadata = Self::default();
        for tag in document.descendants() {
            match tag.tag_name().name() {
                "parameter" if metadata.parameters.len() < PARAMETERS_MAX => {
                    let name = tag.attribute("name")?.to_owned();
                    let required = tag.attribute("required") == Some("1") && tag.attribute("deprecated") != Some("1");
                    let obsoletes = tag.attribute("obsoletes").map(str::to_owned);
                    metadata.parameters.push(Parameter { name, required, obsoletes, has_default: false });
                }
                "content" => {
                    if let Some(last) = metadata.parameters.last_mut() {
                        last.has_default |= tag.attribute("default").is_some();
                    }
                }
                "action" => metadata.actions.extend(tag.attribute("name").map(str::to_owned)),
                _ => {}
            }
        }
        (!metadata.actions.is_empty()).then_some(metadata)
    }

    /// Validates a device against the metadata, and returns one message per problem.
    pub fn problems(&self, device: &FenceDevice) -> Vec<String> {
        let known: Vec<&str> = self.parameters.iter().map(|p| p.name.as_str()).collect();
        let given = |name: &str| device.options.contains_key(name);
        let mut problems = Vec::new();
        for name in device.options.keys().filter(|name| !known.contains(&name.as_str())) {
            let remedy = match nearest(name, &known) {
                Some(near) => format!("did you mean '{near}'?"),
                None => format!("it accepts {}", choice(&known)),
            };
            problems.push(format!("{} has no option '{name}'; {remedy}", device.agent));
        }
        let missing = |p: &&Parameter| {
            let alias = p.obsoletes.as_deref().is_some_and(given);
            p.required && !p.has_default && p.name != "action" && !given(&p.name) && !alias
        };
        for parameter in self.parameters.iter().filter(missing) {
            problems.push(format!("{} needs the option '{}'", device.agent, parameter.name));
        }
        let needed: &[&str] = match device.action {
            FenceAction::Off => &["off", "status"],
            FenceAction::Reboot => &["reboot"],
        };
        for action in needed.iter().filter(|action| !self.actions.contains(**action)) {
            problems.push(format!("{} does not support the action '{action}'", device.agent));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::package::Millis;

    const SOME: &str = r#"<?xml version="1.0" ?>
<resource-agent name="fence_x" shortdesc="x">
<parameters>
  <parameter name="action" unique="0" required="1"><content type="string" default="reboot" /></parameter>
  <parameter name="ip" required="1" obsoletes="ipaddr"><content type="string"/></parameter>
  <parameter name="ipaddr" required="1" deprecated="1"><content type="string"/></parameter>
  <parameter name="username" required="0"><content type="string"/></parameter>
  <parameter name="plug" required="1"><content type="string" default="1"/></parameter>
</parameters>
<actions><action name="on" automatic="0"/><action name="off"/><action name='status'/></actions>
</resource-agent>"#;

    fn device(options: &[&str], action: FenceAction) -> FenceDevice {
        let options = options.iter().map(|name| ((*name).to_owned(), "x".to_owned())).collect();
        FenceDevice { agent: "/x/fence_x".into(), options, action, timeout: Millis(1), delay: Millis(0) }
    }

    #[test]
    fn parameters_and_actions_are_read() {
        let read = Metadata::read(&format!("<stdin>: warning\n{SOME}\nanother warning")).unwrap();
        let names: Vec<&str> = read.parameters.iter().map(|p| p.name.as_str()).collect();
        assert_eq!(names, ["action", "ip", "ipaddr", "username", "plug"]);
        assert!(read.parameters[1].required && !read.parameters[1].has_default && read.parameters[4].has_default);
        assert_eq!(read.actions.iter().map(String::as_str).collect::<Vec<_>>(), ["off", "on", "status"]);
    }

    #[test]
    fn all_invalid_options_are_reported_together() {
        let read = Metadata::read(SOME).unwrap();
        let problems = read.problems(&device(&["usernam", "zzz"], FenceAction::Reboot));
        assert_eq!(problems.len(), 4, "{problems:?}");
        assert!(problems[0].contains("did you mean 'username'?"), "{problems:?}");
        assert!(problems[2].contains("needs the option 'ip'"), "{problems:?}");
        assert!(problems[3].contains("action 'reboot'"), "{problems:?}");
    }

    #[test]
    fn a_required_option_may_be_given_by_its_older_name() {
        let read = Metadata::read(SOME).unwrap();
        assert_eq!(read.problems(&device(&["ip"], FenceAction::Off)), [""; 0]);
        assert_eq!(read.problems(&device(&["ipaddr"], FenceAction::Off)), [""; 0]);
    }

    proptest! {
        #[test]
        fn arbitrary_text_does_not_panic(text in "(<|>|=|'|\"|/| |parameter|action|name|content|default|ä|[a-z]){0,60}") {
            let read = Metadata::read(&text);
            prop_assert!(read.is_none_or(|read| !read.actions.is_empty()));
        }
    }

    #[test]
    fn invalid_metadata_yields_none() {
        for text in
            ["", "<", "<<<>>>", "Traceback (most recent call last):", "<parameter>", "<action name=>", "<a b='c"]
        {
            assert_eq!(Metadata::read(text), None, "{text}");
        }
    }
}
