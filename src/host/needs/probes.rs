//! Runs readiness probes. The built-in ones never listen on a port, mount, load DRBD or change a provider's routing.

use std::fs;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use ipnet::IpNet;
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use tokio::sync::RwLock;

use super::{CHECK_TIMEOUT, image, links};
use crate::blocking;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::membership::fence::secret::secrets_of;
use crate::engine::reporting::output::quoted;
use crate::host::clock::boot_now;
use crate::host::command::{self, Keep};
use crate::host::listeners::Listeners;
use crate::host::netlink::nft::Nft;
use crate::host::netlink::source::{family_of, routes_to};
use crate::host::{secrets, users, uuid};
use crate::package::Outcome::{self, Blocks, Met, Unknown};
use crate::package::ProgramResource;
use crate::package::kind::container::PODMAN;
use crate::package::probe::{Listener, Probe, Protocol};
use crate::package::secret::variables;
use crate::package::uuid::Search;

/// A command is killed, with its children, before the probe is abandoned.
const COMMAND_WITHIN: Duration = CHECK_TIMEOUT.saturating_sub(Duration::from_secs(1));
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// Earlier versions lack `rm --time` and the log driver passthrough.
const PODMAN_MAJOR_MIN: u32 = 4;

/// Held while `validate` commands run. `nginx -t` briefly binds its ports, which is no conflict.
static VALIDATING: RwLock<()> = RwLock::const_new(());

pub(super) async fn exercise(test: &Probe) -> Outcome {
    let on_thread = match test {
        Probe::Namespaces => blocking::run("namespaces", namespaces).await,
        Probe::Nftables => blocking::run("nftables", nftables).await,
        &Probe::Port(address) => {
            let _exclusive = VALIDATING.write().await;
            blocking::run("listeners", move || port(address)).await
        }
        &Probe::Listener { wanted, may_be_freed } => {
            let _exclusive = VALIDATING.write().await;
            blocking::run("listeners", move || match listener(wanted, may_be_freed) {
                // The service may share the port, or stop the other process first.
                Blocks(what, remedy) => Outcome::Unmet(what, remedy),
                other => other,
            })
            .await
        }
        Probe::SourceRoutes(networks) => {
            let networks = networks.clone();
            blocking::run("routes", move || source_routes(&networks)).await
        }
        Probe::Uuid(search) => return unique_uuid(search).await,
        Probe::Filesystem(name) => {
            let name = name.clone();
            blocking::run("modules", move || filesystem(&name)).await
        }
        Probe::Server(host, port) => {
            let host = host.clone();
            let port = *port;
            blocking::run(format!("server {host}"), move || server(&host, port)).await
        }
        Probe::Unit(test) => return super::unit::probe(test).await,
        Probe::Ipv6(device) => return ipv6(device),
        Probe::Podman(image) => return podman(image).await,
        Probe::Drbd(resource) => return drbd(resource).await,
        Probe::Validate { program, exclusive } => return validate(program, exclusive).await,
        Probe::Provider(program) => return provider(program).await,
    };
    on_thread.unwrap_or_else(|error| Unknown(error.to_string()))
}

fn failed(what: String, remedy: &str) -> Outcome {
    Blocks(what, remedy.to_owned())
}

/// Needs a dedicated thread, whose exit frees the PID namespace. No mount namespace is created, because it would
/// briefly keep filesystems in use.
pub(crate) fn namespaces() -> Outcome {
    if crate::host::loopback_demo::is_node() {
        return Unknown("the loopback demo runs programs without namespaces".to_owned());
    }
    let remedy = "run pkgctl as root with CAP_SYS_ADMIN, and check the sysctls user.max_*_namespaces";
    if fs::read_to_string("/proc/sys/user/max_mnt_namespaces").is_ok_and(|limit| limit.trim() == "0") {
        return failed("mount namespaces are disabled".to_owned(), remedy);
    }
    match unshare(CloneFlags::CLONE_NEWPID) {
        Ok(()) => Met,
        Err(errno) => failed(format!("cannot create a PID namespace: {}", errno.desc()), remedy),
    }
}

pub(crate) fn nftables() -> Outcome {
    let remedy = "run pkgctl with CAP_NET_ADMIN on a kernel with nftables, then restart the keeper";
    // A concurrent change of the ruleset can interrupt the listing.
    let list = || Nft::open().and_then(|mut nft| nft.tables());
    list().or_else(|_| list()).map_or_else(|error| failed(format!("cannot use nftables: {error}"), remedy), |_| Met)
}

fn ipv6(device: &str) -> Outcome {
    let setting = format!("net/ipv6/conf/{device}/disable_ipv6");
    match fs::read_to_string(format!("/proc/sys/{setting}")) {
        Ok(value) if value.trim() == "0" => Met,
        Ok(_) => Blocks(format!("IPv6 is disabled on {device}"), format!("run `sysctl {setting}=0`")),
        Err(_) => Unknown(format!("{device} has no IPv6 settings")),
    }
}

fn filesystem(name: &str) -> Outcome {
    let has_word =
        |path: &str, word: &str| fs::read_to_string(path).map(|text| text.split_whitespace().any(|it| it == word));
    if has_word("/proc/filesystems", name).unwrap_or(false) {
        return Met;
    }
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    match has_word(&format!("/lib/modules/{}/modules.alias", release.trim()), &format!("fs-{name}")) {
        Ok(true) => Met,
        Ok(false) => failed(format!("the kernel does not support the filesystem {name}"), "install its module"),
        // In a container, the host may still load it.
        Err(_) => Unknown(format!("the filesystem {name} is not loaded, and the running kernel's modules are missing")),
    }
}

/// A failure is inconclusive, because the server may be reachable only over UDP or through the package's routes.
fn server(host: &str, port: u16) -> Outcome {
    let mut addresses = (host, port).to_socket_addrs().into_iter().flatten();
    if addresses.any(|address| TcpStream::connect_timeout(&address, CONNECT_WITHIN).is_ok()) {
        Met
    } else {
        Unknown(format!("cannot connect to port {port} of the server {host}"))
    }
}

fn port(address: SocketAddr) -> Outcome {
    // The check may deliberately go through a proxy that runs on every node, so a listener is no failure.
    if Listeners::read().conflict_with(Listener { protocol: Protocol::Tcp, address }) {
        return Unknown(format!("another process listens on port {}, which the health check uses", address.port()));
    }
    Met
}

fn listener(wanted: Listener, may_be_freed: bool) -> Outcome {
    if !Listeners::read().conflict_with(wanted) {
        return Met;
    }
    let (protocol, flag) = match wanted.protocol {
        Protocol::Tcp => ("TCP", 't'),
        Protocol::Udp => ("UDP", 'u'),
    };
    let port = wanted.address.port();
    let what = format!("another process listens on {protocol} port {port}, which the service uses on its owner");
    if may_be_freed {
        return Unknown(what);
    }
    Blocks(what, format!("find it with `ss -{flag}lnp sport = :{port}` on that node, and stop it"))
}

fn source_routes(networks: &[IpNet]) -> Outcome {
    let Some(first) = networks.first() else { return Met };
    match routes_to(family_of(first.addr()), networks) {
        Ok(Ok(_)) => Met,
        Ok(Err(excess)) => failed(excess.to_string(), "list smaller networks"),
        Err(error) => Unknown(error.to_string()),
    }
}

async fn unique_uuid(Search { uuid, devices }: &Search) -> Outcome {
    match uuid::find(uuid, devices, COMMAND_WITHIN).await {
        Ok(found) if found.len() > 1 => {
            Unknown(format!("several devices have UUID {uuid} ({}), which can fail the next start", found.join(", ")))
        }
        Ok(_) => Met,
        Err(why) => Unknown(why),
    }
}

async fn tool(program: &str, arguments: &[&str]) -> Option<(i32, String)> {
    match command::run(program, arguments, COMMAND_WITHIN, Keep::End).await {
        CommandOutcome::Ran { code, output } => Some((code, output)),
        CommandOutcome::Absent | CommandOutcome::Failed { .. } => None,
    }
}

async fn podman(image: &str) -> Outcome {
    let Some((_, output)) = tool(PODMAN, &["--version"]).await else {
        return Unknown("Podman does not run".to_owned());
    };
    match podman_version(&output) {
        Met => image::id(image).await.map_or_else(|(what, remedy)| Blocks(what, remedy), |_| Met),
        other => other,
    }
}

fn podman_version(output: &str) -> Outcome {
    let version = output.split_whitespace().last().unwrap_or_default();
    match version.split('.').next().and_then(|major| major.parse().ok()) {
        Some(PODMAN_MAJOR_MIN..) => Met,
        Some(_) => {
            Blocks(format!("Podman {version} is too old"), format!("install Podman {PODMAN_MAJOR_MIN} or later"))
        }
        None => Unknown("`podman --version` prints no version".to_owned()),
    }
}

async fn drbd(resource: &str) -> Outcome {
    match tool("drbdadm", &["dump", resource]).await {
        Some((0, _)) => {}
        Some((_, output)) => {
            let what = format!("`drbdadm dump {resource}` fails: {}", quoted(&output));
            return failed(what, "define the resource in /etc/drbd.d on that node");
        }
        None => return Unknown("drbdadm does not run".to_owned()),
    }
    if let Ok(status) = fs::read_to_string("/proc/drbd") {
        return drbd_version(status.split_whitespace().nth(1).unwrap_or_default());
    }
    match tool("modinfo", &["-F", "version", "drbd"]).await {
        Some((0, version)) => drbd_version(version.trim()),
        Some(_) => failed("the running kernel has no DRBD module".to_owned(), "install the kernel's modules"),
        None => Unknown("the DRBD module is not loaded, and modinfo does not run".to_owned()),
    }
}

fn drbd_version(version: &str) -> Outcome {
    if version.starts_with("8.4.") {
        Met
    } else {
        failed(format!("the DRBD module has version {version}"), "use DRBD 8.4, which is part of the kernel")
    }
}

async fn validate(program: &ProgramResource, exclusive: &[String]) -> Outcome {
    let needs_owner = |name: &String| Unknown(format!("'validate' needs {name}, which only the owner has"));
    // The command might otherwise create files below a mount point.
    let words = || program.command.iter().chain(&program.working_directory);
    let paths = words().flat_map(|word| links::paths_in(word)).collect();
    let named = exclusive.iter().find(|name| words().any(|word| mentions(word, name))).cloned();
    if let Some(name) = named.or(links::mount_of(paths, exclusive.to_vec()).await) {
        return needs_owner(&name);
    }
    let _shared = VALIDATING.read().await;
    let why = match execute(program).await {
        Ok(Some((0, _))) => return Met,
        Ok(None) => return Unknown("'validate' did not finish".to_owned()),
        Ok(Some((code, output))) => format!("exit code {code}: {output}"),
        Err(why) => why,
    };
    let what = format!("'validate' fails: {}", quoted(&why));
    let missing = exclusive.iter().find(|name| is_missing(&why, name)).cloned();
    match missing.or(links::mount_of(links::paths_in(&why).collect(), exclusive.to_vec()).await) {
        Some(name) => Unknown(format!("{what}, perhaps for lack of {name}, which only the owner has")),
        None => failed(what, "correct the service's configuration on that node"),
    }
}

/// Whether a service's output shows that it lacks this mount point or address. HAProxy quotes the address in other errors too.
fn is_missing(output: &str, name: &str) -> bool {
    let cannot_bind = output.to_lowercase().contains(&Errno::EADDRNOTAVAIL.desc().to_lowercase());
    mentions(output, name) && (cannot_bind || name.parse::<IpAddr>().is_err())
}

/// Whether `name` occurs other than as part of a longer name or address.
fn mentions(text: &str, name: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '_' || c == '-';
    text.match_indices(name)
        .any(|(at, _)| !text[..at].ends_with(is_part) && !text[at + name.len()..].starts_with(is_part))
}

async fn provider(program: &ProgramResource) -> Outcome {
    let remedy = "check the credentials on that node, and the provider's status";
    match execute(program).await {
        // Exit code 3 reports another destination.
        Ok(Some((0 | 3, _))) => Met,
        Ok(Some((_, why))) => failed(format!("the provider's `where` fails: {}", quoted(&why)), remedy),
        Ok(None) => Unknown("the provider does not answer".to_owned()),
        // The command or a secret may be on the package's filesystem. Any other missing file has its own finding.
        Err(why) => Unknown(why),
    }
}

/// Returns the exit code and the output without secrets, or none if the program timed out. Fails if it crashes or cannot start.
async fn execute(program: &ProgramResource) -> Result<Option<(i32, String)>, String> {
    let Some((path, arguments)) = program.command.split_first() else { return Ok(None) };
    let directory = program.working_directory.as_deref().unwrap_or("/");
    let mut command = command::prepare(path);
    command.args(arguments).current_dir(directory);
    let mut hidden: Vec<String> = Vec::new();
    for (name, value) in &program.environment {
        if let Some(file) = variables::file(value) {
            let secret = secrets::read(file).await?;
            hidden.extend(secret.lines().map(str::to_owned));
            command.env(name, secret);
        } else {
            if !name.starts_with("PKG_") {
                hidden.extend(secrets_of(name, value));
            }
            command.env(name, value);
        }
    }
    if let Some(user) = program.user.clone() {
        let found = blocking::run(format!("user {user}"), move || users::account(&user)).await;
        let account = found.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        command.envs(account.variables.iter().filter(|(name, _)| !program.environment.contains_key(*name)));
        let user = account.credentials;
        let groups: Vec<Gid> = user.groups.iter().copied().map(Gid::from_raw).collect();
        let become_user = move || {
            setgroups(&groups)?;
            setgid(Gid::from_raw(user.gid))?;
            Ok(setuid(Uid::from_raw(user.uid))?)
        };
        // SAFETY: the closure only makes system calls that are safe between fork and exec.
        unsafe { command.pre_exec(become_user) };
    }
    let deadline = boot_now() + COMMAND_WITHIN;
    match command::run_prepared(path, command, "", hidden, COMMAND_WITHIN, Keep::End).await {
        CommandOutcome::Ran { code, output } => Ok(Some((code, output))),
        CommandOutcome::Absent => Err(format!("{path} or its working directory does not exist")),
        CommandOutcome::Failed { why } if boot_now() < deadline => Err(why),
        CommandOutcome::Failed { .. } => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn unsupported_versions_fail() {
        assert_eq!([podman_version("podman version 4.3.1\n"), drbd_version("8.4.11")], [Met, Met]);
        assert_matches!(podman_version("podman version 3.4.4"), Blocks(what, _) if what.contains("3.4.4"));
        assert_matches!(drbd_version("9.2.8"), Blocks(what, _) if what.contains("9.2.8"));
    }

    #[test]
    fn only_a_whole_path_or_address_is_a_mention() {
        assert!(mentions("open \"/srv/www/key\" failed", "/srv/www") && mentions("to 10.0.0.1:80", "10.0.0.1"));
        assert!(!mentions("/srv/www2 /etc/srv/www", "/srv/www") && !mentions("10.0.0.10", "10.0.0.1"));
    }

    #[test]
    fn only_a_failed_bind_shows_that_an_address_is_missing() {
        assert!(is_missing("bind() to 10.0.0.1:80 failed (99: Cannot assign requested address)", "10.0.0.1"));
        assert!(!is_missing("'bind 10.0.0.1:443' : unable to stat SSL certificate", "10.0.0.1"));
    }

    #[test]
    fn a_mount_needs_its_filesystem_and_its_server() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert_eq!([filesystem("proc"), server("127.0.0.1", listener.local_addr().unwrap().port())], [Met, Met]);
        assert!(![filesystem("nonesuch"), server("127.0.0.1", 0)].contains(&Met));
    }

    #[test]
    fn a_listener_conflicts_only_with_its_own_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        assert_matches!(port(address), Unknown(_));
        assert_eq!(port(SocketAddr::from(([192, 0, 2, 1], address.port()))), Met);
    }
}
