//! Kind `network_mount`: an NFS export or CIFS share, mounted on the owner.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::options::FAILOVER_WITHOUT_FENCING;
use super::schema::given;
use super::{FORCE_UNMOUNT, Field, FilesystemResource, Guarantee, Hold, Named, Schema, Spec, filesystem};
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, Prerequisite};

pub(super) static SCHEMA: Schema = Schema {
    word: "network_mount",
    whose: "a network_mount resource",
    about: "an NFS export or CIFS share, mounted on the owner",
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new("source", "string", "required", "`HOST:/PATH` for NFS, `//HOST/SHARE` for CIFS"),
        Field::new("mount", "absolute path", "required", "mount point, created if missing; not a system directory"),
        Field::new("type", "`\"nfs\"`, `\"nfs4\"`, `\"cifs\"` or `\"smb3\"`", "required", "the protocol"),
        Field::new("options", "list of strings", "none", "one mount option per string; `\"ro\"` mounts it read-only"),
        Field::new(
            "unfenced",
            "true or false",
            "`false`",
            "required unless it is read-only: accept that a former owner's writes can reach the server",
        )
        .live(),
        FAILOVER_WITHOUT_FENCING,
        FORCE_UNMOUNT,
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named: |keys| Named { mount: given(keys, "mount"), ..Named::default() },
};

const NFS: [&str; 2] = ["nfs", "nfs4"];
const CIFS: [&str; 2] = ["cifs", "smb3"];
const SOURCE_MAX_BYTES: usize = 1024;

/// A network mount. The keeper treats it as a filesystem whose device is the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub struct NetworkMountResource(FilesystemResource);

#[derive(Serialize, Deserialize)]
struct Stored {
    source: String,
    mount: String,
    #[serde(rename = "type")]
    filesystem: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    options: Vec<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unfenced: bool,
}

impl From<Stored> for NetworkMountResource {
    fn from(Stored { source, mount, filesystem, options, unfenced }: Stored) -> Self {
        Self(FilesystemResource { device: source, mount, filesystem, options, fsck: false, unfenced })
    }
}

impl From<NetworkMountResource> for Stored {
    fn from(NetworkMountResource(it): NetworkMountResource) -> Self {
        let FilesystemResource { device, mount, filesystem, options, unfenced, .. } = it;
        Self { source: device, mount, filesystem, options, unfenced }
    }
}

impl FilesystemResource {
    /// Kind `filesystem` refuses these types.
    pub(crate) fn is_network(&self) -> bool {
        self.is_nfs() || CIFS.contains(&self.filesystem.as_str())
    }

    pub(crate) fn is_nfs(&self) -> bool {
        NFS.contains(&self.filesystem.as_str())
    }

    pub(in crate::package) fn is_writable(&self) -> bool {
        !is_read_only(&self.options)
    }

    /// The host and TCP port of a network mount's server.
    pub(crate) fn server(&self) -> Option<(&str, u16)> {
        let (host, default) = if self.is_nfs() {
            (self.device.split_once(":/")?.0, 2049)
        } else {
            (self.device.strip_prefix("//")?.split('/').next()?, 445)
        };
        let port = self.options.iter().find_map(|option| option.strip_prefix("port=")?.parse().ok());
        Some((host.trim_matches(['[', ']']), port.unwrap_or(default)))
    }

    /// The name of the program that mounts a network filesystem.
    pub(crate) fn mount_program(&self) -> String {
        format!("mount.{}", self.filesystem)
    }
}

/// As in mount(8), the last of `ro` and `rw` counts.
fn is_read_only(options: &[String]) -> bool {
    options.iter().rfind(|option| *option == "ro" || *option == "rw").is_some_and(|option| option == "ro")
}

impl Spec for NetworkMountResource {
    fn mask(&mut self) {
        self.0.mask();
    }

    fn values(&self) -> Vec<(&'static str, Value)> {
        let own = self.0.values().into_iter().filter(|(key, _)| *key != "fsck");
        own.map(|(key, value)| (if key == "device" { "source" } else { key }, value)).collect()
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Mount(&self.0)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Mount(self.0.mount.clone())]
    }

    fn provides(&self, path: &str) -> bool {
        self.0.provides(path)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let program = Prerequisite::Executable(format!("/sbin/{}", self.0.mount_program()));
        vec![("type", program), ("mount", Prerequisite::Unmounted(self.0.mount.clone()))]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        if is_read_only(&self.0.options) { Guarantee::ReadOnly } else { Guarantee::Nothing }
    }
}

pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<NetworkMountResource> {
    let filesystem = keys.need_text("type", "type = \"nfs4\"", report).and_then(|given| protocol(&given, report));
    let given = keys.need_text("source", "source = \"10.0.0.5:/export\"", report);
    let source = given.as_ref().and_then(|given| source(given, filesystem, report));
    let mount = keys.need_text("mount", "mount = \"/srv/share\"", report);
    let mount = mount.and_then(|given| filesystem::mount(&given, report));
    let options = options(keys, report);
    let unfenced = keys.truth("unfenced", false, report);
    if let Some(given) = given
        && !unfenced
        && !is_read_only(&options)
    {
        report.add(
            given.span(),
            "after a failover, writes queued on the old owner can overwrite the new owner's data on the server",
            "add \"ro\" to 'options', or write unfenced = true and configure fence devices",
        );
    }
    Some(Stored { source: source?, mount: mount?, filesystem: filesystem?.to_owned(), options, unfenced }.into())
}

fn protocol(given: &At<&str>, report: &mut Diagnostics) -> Option<&'static str> {
    let found = NFS.into_iter().chain(CIFS).find(|word| word.eq_ignore_ascii_case(given.get_ref().trim()));
    if found.is_none() {
        let what = format!("{} is not a supported network filesystem", quoted(given.get_ref()));
        report.add(given.span(), what, "use \"nfs\", \"nfs4\", \"cifs\" or \"smb3\"");
    }
    found
}

fn source(given: &At<&str>, protocol: Option<&str>, report: &mut Diagnostics) -> Option<String> {
    let is_nfs = NFS.contains(&protocol?);
    let text = given.get_ref().trim();
    let text = if is_nfs { text.to_owned() } else { text.replace('\\', "/") };
    let (parts, form) = if is_nfs {
        let parts = text.split_once(":/").filter(|(_, path)| !path.starts_with('/'));
        (parts, "HOST:/PATH, for example \"10.0.0.5:/export\" or \"[fd00::5]:/export\"")
    } else {
        let parts = text.strip_prefix("//").and_then(|rest| rest.trim_end_matches('/').split_once('/'));
        (parts, "//HOST/SHARE, for example \"//files/share\"")
    };
    let is_host = |host: &str| {
        let is_name = host.starts_with(char::is_alphanumeric) && !host.contains(':');
        (is_name || (host.starts_with('[') && host.ends_with(']'))) && !host.contains([' ', ',', '/', '@'])
    };
    if parts.is_some_and(|(host, _)| is_host(host))
        && text.len() <= SOURCE_MAX_BYTES
        && !text.contains(char::is_control)
    {
        return Some(text);
    }
    report.add(given.span(), format!("{} is not a valid source", quoted(given.get_ref())), format!("write {form}"));
    None
}

fn options(keys: &Keys<'_>, report: &mut Diagnostics) -> Vec<String> {
    let options = filesystem::options(keys, report);
    for option in &options {
        let (word, value) = option.split_once('=').unwrap_or((option, ""));
        let is_secret = word.starts_with("pass") || (word == "username" && value.contains('%'));
        let (what, remedy) = match word {
            _ if is_secret => ("a password must not be stored in the cluster", "use the option credentials=FILE"),
            "bg" => (
                "the option bg could complete the mount after the package has failed over to another node",
                "remove it",
            ),
            "sharecache" => ("the option sharecache would let a forced unmount affect other mounts", "remove it"),
            _ => continue,
        };
        // The problem quotes its line, which must not be the one with the password.
        keys.get(if is_secret { "kind" } else { "options" })
            .into_iter()
            .for_each(|value| report.add(value.span(), what, remedy));
    }
    options
}

#[cfg(test)]
mod tests {
    use crate::package::kind::Guarantee;
    use crate::package::{parse, to_toml};

    fn file(settings: &str) -> String {
        format!("name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'network_mount'\nmount = '/srv/x'\n{settings}")
    }

    #[test]
    fn only_a_writable_mount_waits_for_fencing() {
        for (settings, guarantee) in [
            ("type = ' NFS4'\nsource = '[fd00::5]:/'\noptions = ['ro']", Guarantee::ReadOnly),
            ("type = 'nfs'\nsource = 'nas:/a b'\noptions = ['ro', 'rw']\nunfenced = true", Guarantee::Nothing),
            ("type = 'cifs'\nsource = '\\\\files\\share'\nunfenced = true", Guarantee::Nothing),
        ] {
            let package = parse("p", &file(settings)).unwrap();
            assert_eq!(package.guarantee(&package.resources[0]), guarantee, "{settings}");
            assert_eq!(package.unenforced().is_some(), guarantee == Guarantee::Nothing);
            assert_eq!(parse("p", &to_toml(&package)).unwrap(), package);
        }
    }

    #[test]
    fn all_problems_are_reported_at_once() {
        let settings = "type = 'nfs'\nsource = '-o:/x'\noptions = ['bg', 'password=secret', 'nofail']";
        let problems = parse("p", &file(settings)).unwrap_err().to_string();
        for part in ["not a valid source", "option bg", "credentials=FILE", "fstab", "unfenced = true"] {
            assert!(problems.contains(part), "{part}: {problems}");
        }
    }
}
