//! Kind `container`: a Podman container in a service that pkgctl generates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::UNFENCED;
use super::options::COMPARE_FILES;
use super::verbs::{RESTART_WINDOW, RESTARTS, read_restarts, restart_values};
use super::verification::{UPDATE_WATCH, VALIDATE};
use super::{Field, Guarantee, Hold, Kind, MASK, Named, Schema, Spec, SystemdResource, program};
use crate::package::file::{At, Diagnostics, Keys, command_line};
use crate::package::problem::quoted;
use crate::package::secret::variables;
use crate::package::{Claim, Millis, PackageName, Prerequisite, ResourceName};

pub(super) static SCHEMA: Schema = Schema {
    word: "container",
    whose: "a container resource",
    about: "a Podman container",
    timeout: Millis::from_secs(30),
    fields: &[
        Field::new("image", "image name", "required", "must be present on every listed node; it is never pulled"),
        Field::new("command", "list of strings", "the image's", "command and arguments in the container"),
        Field::new("volumes", "list of `SOURCE:TARGET[:OPTIONS]`", "none", "bind mounts; both paths are absolute"),
        Field::new(
            "environment",
            "table of strings or files",
            "empty",
            "additional environment variables of one line each; see [Secrets](package-file.md#secrets)",
        ),
        Field::new("options", "list of `--NAME[=VALUE]`", "none", "further options for `podman run`"),
        RESTARTS,
        RESTART_WINDOW,
        UNFENCED,
        VALIDATE,
        UPDATE_WATCH,
        COMPARE_FILES,
    ],
    has_processes: true,
    is_replicated: false,
    asks_itself: true,
    named: |_| Named::default(),
};

/// The program that runs containers.
pub(crate) const PODMAN: &str = "/usr/bin/podman";
/// Begins the name of every generated unit.
pub(crate) const UNIT_PREFIX: &str = "pkgctl-container-";
/// The part of a unit's name that follows the prefix. A socket is named after the unit, which limits its length.
const NAME_MAX_BYTES: usize = 50;
const VOLUMES: &str = "volumes = [\"/srv/shop:/data\"]";
const OPTIONS: &str = "options = [\"--memory=1g\", \"--read-only\"]";
/// Options that would defeat the lease or the failover, with the reason.
const REFUSED: [(&[&str], &str); 5] = [
    (&["restart"], "pkgctl restarts the container; use the key 'restarts'"),
    (&["pull"], "a failover must not depend on a registry; pull the image on every node"),
    (&["volume", "volumes-from", "mount"], "use the key 'volumes'"),
    (
        &["network", "net", "publish", "publish-all", "pod", "pod-id-file"],
        "the container uses the host's network, because the firewall rules for published ports could remain after a \
         failover; remove this option",
    ),
    (
        &["cgroups", "cgroup-parent", "detach", "log-driver", "name", "remote", "replace", "rm", "sdnotify"],
        "pkgctl sets this option itself; remove it",
    ),
];

/// A container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerResource {
    pub(crate) image: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) command: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) volumes: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "variables")]
    pub(crate) environment: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) options: Vec<String>,
    /// Its unit is named after the package and the resource.
    #[serde(flatten)]
    service: SystemdResource,
}

impl ContainerResource {
    /// The container's name in Podman.
    pub(crate) fn name(&self) -> String {
        self.service.unit.trim_end_matches(".service").replacen(UNIT_PREFIX, "pkgctl-", 1)
    }
}

impl Kind {
    /// The settings of a container.
    pub(crate) fn container(&self) -> Option<&ContainerResource> {
        if let Self::Container(container) = self { Some(container) } else { None }
    }

    /// Names the unit of a container. Other resources are unchanged.
    pub(in crate::package) fn name_unit(&mut self, package: &PackageName, resource: &ResourceName) {
        let Self::Container(container) = self else { return };
        let mut name = format!("{package}.{resource}");
        if name.len() > NAME_MAX_BYTES {
            name = format!("{name:.41}-{:08x}", crc32fast::hash(name.as_bytes()));
        }
        container.service.unit = format!("{UNIT_PREFIX}{name}.service");
    }
}

impl Spec for ContainerResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![("image", self.image.as_str().into())];
        let lists = [("command", &self.command), ("volumes", &self.volumes), ("options", &self.options)];
        values.extend(
            lists.into_iter().filter(|(_, list)| !list.is_empty()).map(|(key, list)| (key, list.clone().into())),
        );
        values.extend((!self.environment.is_empty()).then(|| ("environment", variables::to_toml(&self.environment))));
        values.extend(restart_values(self.service.restarts, self.service.restart_window));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Unit(&self.service)
    }

    fn claims(&self) -> Vec<Claim> {
        self.service.claims()
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let sources = self.volumes.iter().filter_map(|volume| volume.split_once(':'));
        let mut needs = vec![
            ("kind", Prerequisite::Executable(PODMAN.to_owned())),
            ("image", Prerequisite::Image(self.image.clone())),
        ];
        needs.extend(sources.map(|(source, _)| ("volumes", Prerequisite::Path(source.to_owned()))));
        needs.extend(
            variables::files(&self.environment).map(|path| ("environment", Prerequisite::Secret(path.to_owned()))),
        );
        needs
    }

    fn guarantee(&self, below: Option<Guarantee>) -> Guarantee {
        self.service.guarantee(below)
    }

    fn mask(&mut self) {
        let words = self.command.iter_mut().skip(1).chain(&mut self.options).chain(self.environment.values_mut());
        words.for_each(|word| MASK.clone_into(word));
    }

    fn passed_on(&self) -> Vec<&str> {
        let words = self.command.iter().chain(&self.options).chain(&self.volumes);
        words.map(String::as_str).chain(variables::literals(&self.environment)).collect()
    }
}

pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<ContainerResource> {
    let image = keys.need_text("image", "image = \"localhost/shop:1.4\"", report).map(|given| image(&given, report));
    let mut list = |key: &str, example: &str, problem: fn(&str) -> Option<String>| {
        let words = keys.texts(key, example, report).map_or_default(At::into_inner);
        for (word, why) in words.iter().filter_map(|word| Some((word, problem(word.get_ref())?))) {
            report.add(word.span(), format!("{} is not allowed in '{key}'", quoted(word.get_ref())), why);
        }
        words.iter().map(|word| (*word.get_ref()).to_owned()).collect()
    };
    let line = keys.get("command").and_then(|value| value.get_ref().as_str()).unwrap_or("shop --port 8080");
    let command = list("command", &format!("command = {}", Value::from(command_line::to_list(line))), |_| None);
    let volumes = list("volumes", VOLUMES, volume_problem);
    let options = list("options", OPTIONS, option_problem);
    let environment = program::environment(keys, report);
    let (restarts, restart_window) = read_restarts(keys, report);
    let service = SystemdResource { unit: String::new(), restarts, restart_window };
    Some(ContainerResource { image: image?, command, volumes, environment, options, service })
}

fn image(given: &At<&str>, report: &mut Diagnostics) -> String {
    let name = given.get_ref().trim();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric()) || !name.bytes().all(is_allowed) || name.contains("://") {
        let what = format!("{} is not a valid image name", quoted(name));
        report.add(given.span(), what, "use a name that `podman images` shows, such as \"localhost/shop:1.4\"");
    }
    name.to_owned()
}

fn volume_problem(volume: &str) -> Option<String> {
    let is_bind =
        volume.split_once(':').is_some_and(|(source, target)| source.starts_with('/') && target.starts_with('/'));
    (!is_bind)
        .then(|| format!("named and anonymous volumes stay on one node; write two absolute paths, as in {VOLUMES}"))
}

fn option_problem(option: &str) -> Option<String> {
    let Some(name) = option.strip_prefix("--").and_then(|rest| rest.split('=').next()).filter(|name| !name.is_empty())
    else {
        return Some(format!("write each option and its value as one string, as in {OPTIONS}"));
    };
    REFUSED.iter().find(|(names, _)| names.contains(&name)).map(|(_, why)| (*why).to_owned())
}

#[cfg(test)]
mod tests {
    use crate::package::parse;

    #[test]
    fn everything_that_would_defeat_a_failover_is_refused_at_once() {
        let text = "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"container\"\nimage = \"docker://shop\"\n\
                    volumes = [\"db:/data\"]\noptions = [\"--restart=always\", \"-p\", \"--publish=80:80\", \"--memory=1g\"]\n";
        let problems = parse("p", text).unwrap_err();
        let expected = ["valid image name", "stay on one node", "'restarts'", "as one string", "host's network"];
        assert_eq!(problems.count(), expected.len(), "{problems}");
        for part in expected {
            assert!(problems.to_string().contains(part), "{part}: {problems}");
        }
    }

    #[test]
    fn long_names_give_distinct_valid_units() {
        let resource = "[[resource]]\nkind = \"container\"\nimage = \"shop\"\n";
        let package =
            parse("p", &format!("name = \"{}\"\nnodes = [\"n1\"]\n{resource}{resource}", "p".repeat(63))).unwrap();
        let [first, second] = [0, 1].map(|at| package.resources[at].hold().unit().unwrap());
        assert_ne!(first, second);
        assert!(first.len() <= super::super::systemd::NAME_MAX_BYTES, "{first}");
    }
}
