//! `pkgctl fence …`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use tokio::time::{sleep, timeout};

use super::{standalone, two_node};
use crate::api::misspelt::suggestion;
use crate::api::route::Route;
use crate::api::types::two_node::PeerStatus;
use crate::api::types::{Changed, FenceAddRequest, FenceOrder, FenceRequest, FenceSet, FenceTest, FenceView, Progress};
use crate::bounded;
use crate::cli::client::Client;
use crate::cli::confirm::Typed;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, cell};
use crate::config::FILE_LIMIT;
use crate::engine::membership::fence::call::{CODE_OFF, CODE_ON, CommandOutcome};
use crate::engine::membership::fence::levels::{DeviceView, attempt_limit, unusable};
use crate::engine::membership::fence::metadata::{leaves_node_running, not_a_power_switch};
use crate::engine::membership::fence::secret::{MASK, secrets_of};
use crate::engine::membership::fence::{FenceAction, FenceDevice, Fencing, LeveledDevice};
use crate::engine::{LogIndex, Reply};
use crate::package::{Millis, NodeName};

/// Added to the fence agents' timeouts when waiting for a fencing request.
const MARGIN: Duration = Duration::from_secs(30);
/// Timeout of one long poll of `/v1/changes`.
const POLL_MS: u64 = 1000;
/// A power cycle can outlast the agent's `reboot`, so an "off" is rechecked this often, with this pause.
const POWER_RECHECKS: u32 = 3;
const POWER_PAUSE: Duration = Duration::from_secs(3);
/// Permissions that a file with secrets must not have.
const OTHERS: u32 = 0o077;

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl fence set n1 --agent /usr/sbin/fence_ipmilan --option ip=10.9.0.1 \\
      --option username=fence --option lanplus=1 --option-file /root/n1.secret
                            n1.secret (mode 0600) contains password=...
  pkgctl fence add n1 --level 2 --agent /usr/sbin/fence_apc --option-file pdu
                            a fallback for when the first device fails
  pkgctl fence test n1      run `monitor` and `status` from every member
  pkgctl fence list         list devices and pending operations
  pkgctl fence off n1 --force
                            power off n1 while it is online, to test its device
  pkgctl fence confirm n1   confirm that n1 is off; waiting packages start
  pkgctl fence on n1        power n1 on again

Normally a failover waits for fencing only if the failed node has a fence device
and the package has a resource that lease expiry cannot stop (guarantee `none`
in `pkgctl status PACKAGE`). See docs/guides/fencing.md.";

/// `pkgctl fence …`.
#[derive(Clone, Debug, Subcommand)]
pub enum FenceArgs {
    /// Set or replace a node's first fence device; options are validated against the fence agent's metadata
    Set(FenceSetArgs),
    /// Add another fence device to a node: for a second power supply (same level) or as a fallback (higher level)
    ///
    /// To change an added device's secrets or timeout, repeat the command. Any other change adds another device.
    Add(FenceAddArgs),
    /// List fence devices and pending fencing operations
    List,
    /// Show a node's fence devices, with secrets masked
    Show(FenceNode),
    /// Delete all fence devices of a node
    ///
    /// Packages that already wait for its fencing keep waiting until the node returns or you run `fence confirm`.
    Delete(FenceNode),
    /// Test a node's fence devices by running `monitor` and `status` from every online member
    ///
    /// The test passes if both succeed on at least one member other than NODE, and `status` does not report an online
    /// node as off. Nothing is powered off. A failed `status` is ignored if the node has only one device and its action
    /// is `reboot`.
    Test(FenceNode),
    /// Power off a node through its fence device
    Off(FenceEnd),
    /// Power-cycle a node through its fence device
    Reboot(FenceEnd),
    /// Power on a node through its fence device
    On(FenceNode),
    /// Confirm manually that a node is off, so that packages waiting for it to be fenced can start
    ///
    /// It is refused if the node responds, or if its fence device reports that it is on. A false confirmation can
    /// corrupt data. There is no prompt, except after `raft force-standalone`. In two-node
    /// mode, run it on the surviving node, which then takes over.
    Confirm(FenceConfirm),
}

/// `pkgctl fence set`.
#[derive(Clone, Debug, Parser)]
pub struct FenceSetArgs {
    /// The node that the device fences
    pub node: NodeName,
    /// The fence agent's path, the same on every member
    #[arg(long, value_name = "PATH")]
    pub agent: String,
    /// A fence agent option (repeatable). Other users can see the command line, so put passwords in --option-file
    #[arg(long = "option", value_name = "NAME=VALUE")]
    pub options: Vec<String>,
    /// A file with one option per line, as NAME=VALUE; it must be readable by its owner only
    #[arg(long, value_name = "FILE")]
    pub option_file: Option<PathBuf>,
    /// The action for automatic fencing
    #[arg(long, value_enum, default_value_t = FenceActionArg::Off)]
    pub action: FenceActionArg,
    /// Timeout for each call of the fence agent, 1s to 600s; at most 20s for `fence test` and 90s for `fence on`
    #[arg(long, value_name = "TIME", default_value_t = crate::engine::membership::fence::TIMEOUT_DEFAULT)]
    pub timeout: Millis,
    /// Delay before the fencing action
    #[arg(long, value_name = "TIME", default_value_t = Millis(0))]
    pub delay: Millis,
    /// Do not validate the options against the fence agent's metadata
    #[arg(long)]
    pub unchecked: bool,
}

/// `pkgctl fence add`.
#[derive(Clone, Debug, Parser)]
#[command(mut_arg("action", |arg| arg.hide(true)), mut_arg("delay", |arg| arg.hide(true)))]
pub struct FenceAddArgs {
    #[command(flatten)]
    device: FenceSetArgs,
    /// The level, 1 to 9. If any device of a level fails, the next level is tried. The device from `fence set` is on
    /// level 1
    #[arg(long, value_name = "N")]
    level: u8,
}

/// The values of `--action`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FenceActionArg {
    /// Power off, and verify with `status`
    Off,
    /// Power off and on again
    Reboot,
}

impl From<FenceActionArg> for FenceAction {
    fn from(word: FenceActionArg) -> Self {
        match word {
            FenceActionArg::Off => FenceAction::Off,
            FenceActionArg::Reboot => FenceAction::Reboot,
        }
    }
}

/// `pkgctl fence confirm`.
#[derive(Clone, Debug, Parser)]
pub struct FenceConfirm {
    /// The node
    #[arg(required_unless_present = "unlisted")]
    pub node: Option<NodeName>,
    /// After `raft force-standalone`: confirm that the old cluster has no active members that are unknown to this node
    #[arg(long, conflicts_with = "node")]
    pub unlisted: bool,
    /// Confirm even if the node's fence device reports that it is on
    #[arg(long, conflicts_with = "unlisted")]
    pub force: bool,
    /// Required only after `raft force-standalone`: the name of the node or of the cluster
    #[command(flatten)]
    pub typed: Typed,
}

/// The arguments of a subcommand that takes only a node.
#[derive(Clone, Debug, Parser)]
pub struct FenceNode {
    /// The node
    pub node: NodeName,
}

/// `pkgctl fence off` and `reboot`.
#[derive(Clone, Debug, Parser)]
pub struct FenceEnd {
    /// The node
    pub node: NodeName,
    /// Fence the node even if it is online; this kills everything that runs on it
    #[arg(long)]
    pub force: bool,
    /// Do not wait for the outcome
    #[arg(long)]
    pub no_wait: bool,
}

pub async fn fence(client: &Client, out: &Out, verb: &FenceArgs) -> Result<(), Failed> {
    match verb {
        FenceArgs::Set(verb) => set(client, out, verb, None).await,
        FenceArgs::Add(verb) => set(client, out, &verb.device, Some(verb.level)).await,
        FenceArgs::List => list(client, out).await,
        FenceArgs::Show(verb) => show(client, out, &verb.node).await,
        FenceArgs::Delete(verb) => delete(client, out, &verb.node).await,
        FenceArgs::Test(verb) => test(client, out, &verb.node).await,
        FenceArgs::Off(verb) => order(client, out, verb, FenceAction::Off).await,
        FenceArgs::Reboot(verb) => order(client, out, verb, FenceAction::Reboot).await,
        FenceArgs::On(verb) => on(client, out, &verb.node).await,
        FenceArgs::Confirm(verb) => confirm(client, out, verb).await,
    }
}

fn empty_body() -> serde_json::Value {
    serde_json::json!({})
}

/// Sets the first device or, if `level` is given, adds a device.
async fn set(client: &Client, out: &Out, verb: &FenceSetArgs, level: Option<u8>) -> Result<(), Failed> {
    let options = options(verb)?;
    let seen = verb.options.iter().filter_map(|given| given.split_once('=')).map(|(name, value)| (name.trim(), value));
    for (name, _) in seen.filter(|(name, value)| !secrets_of(name, value).is_empty()) {
        out.warn(&format!("the value of '{name}' was visible in the process list; use --option-file for secrets"));
    }
    for (name, _) in options.iter().filter(|(_, value)| value.trim() != value.as_str()) {
        out.warn(&format!(
            "the value of '{name}' begins or ends with a space, which is passed to the fence agent; if that is not \
             intended, write {name}=VALUE and repeat the command"
        ));
    }
    if verb.unchecked && leaves_node_running(&verb.agent) {
        out.warn(&not_a_power_switch(&verb.agent));
    }
    let agent = verb.agent.clone();
    let action = verb.action.into();
    let device = FenceDevice { agent, options, action, timeout: verb.timeout, delay: verb.delay };
    let node = &verb.node;
    let unchecked = verb.unchecked;
    let set: FenceSet = match level {
        None => client.call(Route::SetFence.of(node), &FenceRequest { device, unchecked }).await?,
        Some(level) => {
            client.call(Route::AddFenceDevice.of(node), &FenceAddRequest { level, device, unchecked }).await?
        }
    };
    match set.reply {
        Reply::Already => out.say(&format!("{node} already has this fence device")),
        _ => out.say(&format!("{node} has this fence device now; test it with `pkgctl fence test {node}`")),
    }
    for (member, why) in &set.missing {
        out.warn(&format!("{member} cannot run {}: {why}", verb.agent));
    }
    out.value(&set);
    Ok(())
}

/// Merges the options from the command line and the option file, and reports all errors together.
fn options(verb: &FenceSetArgs) -> Result<BTreeMap<String, String>, Failed> {
    let mut options = BTreeMap::new();
    let mut problems = Vec::new();
    let mut lines: Vec<String> = verb.options.clone();
    if let Some(path) = &verb.option_file {
        match read_secrets(path) {
            Ok(text) => {
                let file_lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
                lines.extend(file_lines.map(str::to_owned));
            }
            Err(why) => problems.push(why),
        }
    }
    for line in lines {
        match line.split_once('=') {
            Some((name, value)) => {
                if options.insert(name.trim().to_owned(), value.to_owned()).is_some() {
                    problems.push(format!("the option '{}' is given twice", name.trim()));
                }
            }
            // Do not quote the line, which may be a secret.
            None => problems.push("an option has no '='; write NAME=VALUE".to_owned()),
        }
    }
    if problems.is_empty() { Ok(options) } else { Err(Failed::usage(problems.join("\n"))) }
}

fn read_secrets(path: &Path) -> Result<String, String> {
    let shown = path.display();
    let mode = fs::metadata(path).map_err(|why| format!("cannot read {shown}: {why}"))?.mode();
    if mode & OTHERS != 0 {
        return Err(format!("{shown} is accessible to users other than its owner; run `chmod 600 {shown}`"));
    }
    bounded::read_text(path, FILE_LIMIT).map_err(|why| format!("cannot read {shown}: {why}"))
}

async fn views(client: &Client) -> Result<Vec<FenceView>, Failed> {
    client.get(Route::Fences).await
}

async fn view_of(client: &Client, node: &NodeName) -> Result<FenceView, Failed> {
    let views = views(client).await?;
    views.iter().find(|view| view.node == *node).cloned().ok_or_else(|| {
        let suggestion = suggestion(node.as_str(), views.iter().map(|view| view.node.as_str()));
        Failed::rejected(format!(
            "there is no node '{node}' in the cluster; `pkgctl cluster status` lists them{suggestion}"
        ))
    })
}

/// All devices of the node.
async fn device_views(client: &Client, view: &FenceView) -> Result<Vec<DeviceView>, Failed> {
    client.get(Route::FenceDevices.of(&view.node)).await
}

async fn devices(client: &Client, view: &FenceView) -> Result<Vec<LeveledDevice>, Failed> {
    Ok(device_views(client, view).await?.into_iter().map(|one| one.device).collect())
}

async fn list(client: &Client, out: &Out) -> Result<(), Failed> {
    let all = views(client).await?;
    let mut values = Vec::new();
    let mut rows = Vec::new();
    for view in &all {
        let devices = device_views(client, view).await?;
        values.push(with_devices(view, &devices));
        rows.push(row(view, &devices));
    }
    out.value(&values);
    out.table(&["NODE", "AGENT", "ACTION", "STATE", "WAITING"], &rows);
    Ok(())
}

fn with_devices(view: &FenceView, devices: &[DeviceView]) -> serde_json::Value {
    let mut value = serde_json::json!(view);
    value["devices"] = serde_json::json!(devices);
    value
}

fn row(view: &FenceView, devices: &[DeviceView]) -> Vec<String> {
    let more = if devices.len() > 1 { format!(" (+{})", devices.len() - 1) } else { String::new() };
    let (agent, action) = match &view.device {
        Some(device) => (device.agent.clone() + &more, device.action.word().to_owned()),
        None => ("-".to_owned(), "-".to_owned()),
    };
    let waiting: Vec<&str> = view.waiting.iter().map(|package| package.as_str()).collect();
    let waiting = if waiting.is_empty() { "-".to_owned() } else { waiting.join(" ") };
    vec![view.node.to_string(), agent, action, cell(last_line(&state_text(view, devices))), waiting]
}

/// The last non-blank line. Fence agents often print warnings before the actual error.
fn last_line(said: &str) -> &str {
    said.lines().rfind(|line| !line.trim().is_empty()).unwrap_or(said)
}

fn state_text(view: &FenceView, shown: &[DeviceView]) -> String {
    let devices: &Vec<LeveledDevice> = &shown.iter().map(|one| one.device.clone()).collect();
    match &view.fencing {
        Some(Fencing { under_way: true, .. }) => "being fenced".to_owned(),
        Some(Fencing { ordered: Some(action), .. }) => format!("{} requested", action.word()),
        fencing => match fencing.as_ref().and_then(Fencing::failed) {
            Some(failed) => failed,
            None if view.device.is_none() => "no device".to_owned(),
            None if devices.iter().all(|one| unusable(devices, one.level).is_some()) => "not a power switch".to_owned(),
            None if shown.iter().any(|one| one.distrusted) => "reported the running node as off".to_owned(),
            None => "ready".to_owned(),
        },
    }
}

async fn show(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let view = view_of(client, node).await?;
    let devices = device_views(client, &view).await?;
    out.value(&with_devices(&view, &devices));
    out.table(&["NODE", "AGENT", "ACTION", "STATE", "WAITING"], &[row(&view, &devices)]);
    if let Some(failed) = view.fencing.as_ref().and_then(Fencing::failed) {
        out.say(&format!("\n{failed}"));
    }
    let Some(device) = &view.device else {
        out.say(&format!("\nadd a fence device with `pkgctl fence set {node} --agent …`"));
        return Ok(());
    };
    let delay = if device.delay == Millis(0) { "no delay".to_owned() } else { format!("delay {}", device.delay) };
    for (index, LeveledDevice { level, device }) in devices.iter().map(|one| &one.device).enumerate() {
        let name = format!("device {}: level {level}, {}, ", index + 1, device.agent);
        let name = if devices.len() > 1 { name.as_str() } else { "" };
        let delay = if index == 0 { format!(", {delay}") } else { String::new() };
        out.say(&format!("\n{name}timeout {}{delay}", device.timeout));
        let options: Vec<Vec<String>> =
            device.options.iter().map(|(name, value)| vec![name.clone(), value.clone()]).collect();
        out.table(&["OPTION", "VALUE"], &options);
    }
    if devices.iter().flat_map(|one| one.device.device.options.values()).any(|value| value.contains(MASK)) {
        out.progress("(secrets are not shown)");
    }
    Ok(())
}

async fn delete(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let changed: Changed = client.call(Route::DeleteFence.of(node), &empty_body()).await?;
    out.say(&match changed.reply {
        Reply::Already => format!("{node} had no fence device"),
        _ => format!("deleted all fence devices of {node}"),
    });
    out.value(&changed);
    Ok(())
}

async fn test(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let devices = devices(client, &view_of(client, node).await?).await?;
    let needs_status = !matches!(&devices[..], [only] if only.device.action == FenceAction::Reboot);
    let tests: Vec<FenceTest> = client.call(Route::TestFence.of(node), &empty_body()).await?;
    let row = |test: &FenceTest| {
        [test.from.to_string(), monitored(&test.monitor), power(&test.status)].map(|said| cell(last_line(&said))).into()
    };
    out.table(&["FROM", "MONITOR", "STATUS"], &tests.iter().map(row).collect::<Vec<_>>());
    let said = tests.iter().flat_map(|test| [monitored(&test.monitor), power(&test.status)].map(|said| (test, said)));
    for (test, said) in said.filter(|(_, said)| cell(said) != *said) {
        out.say(&format!("\n{}: {said}", test.from));
    }
    warn_of_outlets(out, node, &tests, &devices);
    match verdict(node, &tests, needs_status) {
        Ok(Some(warning)) => out.warn(&warning),
        Ok(None) => out.progress(&format!("the fence test of {node} passed on all other online members")),
        Err(why) => return Err(Failed::outcome(why).with_found(&tests)),
    }
    out.value(&tests);
    Ok(())
}

fn warn_of_outlets(out: &Out, node: &NodeName, tests: &[FenceTest], devices: &[LeveledDevice]) {
    let partly_off = tests.iter().find_map(|test| match &test.status {
        CommandOutcome::Ran { code: CODE_ON, output } if devices.len() > 1 && !output.is_empty() => Some(output),
        _ => None,
    });
    if let Some(outlets) = partly_off {
        out.warn(&format!("{outlets}, although {node} has power, so its level does not count as fencing; check the plugs with `pkgctl fence show {node}`"));
    }
}

/// Whether the results show that the node can be fenced, with a warning if only some members can fence it.
fn verdict(node: &NodeName, tests: &[FenceTest], needs_status: bool) -> Result<Option<String>, String> {
    let is_off = |test: &FenceTest| test.status.expect("status", CODE_OFF).is_ok();
    // Only online members have a result, even if they cannot reach the device.
    let is_online = tests.iter().any(|test| test.from == *node);
    // A node never fences itself.
    let others: Vec<&FenceTest> = tests.iter().filter(|test| test.from != *node).collect();
    if is_online && others.iter().copied().any(is_off) {
        return Err(format!(
            "the fence device reports that {node} is off, but the node is online, so fencing would succeed without \
             stopping it. Check the device's address and plug with `pkgctl fence show {node}`; if the node has just \
             failed, repeat the test"
        ));
    }
    let works = |test: &FenceTest| {
        let has_status = is_off(test) || test.status.expect("status", CODE_ON).is_ok();
        test.monitor.expect("monitor", 0).is_ok() && (has_status || !needs_status)
    };
    match (others.iter().filter(|test| !works(test)).count(), others.len()) {
        (failed, all) if failed == all => Err(format!(
            "the fence test of {node} did not pass on any other member; \
             check the device with `pkgctl fence show {node}`"
        )),
        (0, _) => Ok(None),
        (failed, all) => Ok(Some(format!("the fence test of {node} failed on {failed} of {all} other members"))),
    }
}

fn monitored(said: &CommandOutcome) -> String {
    said.expect("monitor", 0).err().unwrap_or_else(|| "ok".to_owned())
}

fn power(said: &CommandOutcome) -> String {
    match said {
        CommandOutcome::Ran { code: CODE_ON, .. } => "on".to_owned(),
        CommandOutcome::Ran { code: CODE_OFF, .. } => "off".to_owned(),
        other => other.expect("status", CODE_ON).err().unwrap_or_default(),
    }
}

async fn order(client: &Client, out: &Out, verb: &FenceEnd, action: FenceAction) -> Result<(), Failed> {
    let node = &verb.node;
    let request = FenceOrder { action, force: verb.force };
    if let Some(peer) = two_node::voting_peer(client, node).await {
        return take_over(&client.settled(), out, &peer, &request).await;
    }
    let before = view_of(client, node).await?;
    let devices = devices(client, &before).await?;
    let within = attempt_limit(&devices).duration() + MARGIN;
    let changed: Changed = client.call(Route::OrderFence.of(node), &request).await?;
    if verb.no_wait {
        out.say(&format!("fencing of {node} was requested; `pkgctl fence show {node}` shows the progress"));
        out.value(&changed);
        return Ok(());
    }
    match timeout(within, wait_for_fencing(&client.after_change(), node, action, before.fenced)).await {
        Ok(ended) => ended?,
        Err(_elapsed) => {
            return Err(Failed::waiting(format!(
                "{node} is not fenced after {within:?}; the operation continues in the background, see `pkgctl fence \
                 show {node}`"
            )));
        }
    }
    if action == FenceAction::Reboot {
        verify_power(&client.after_change(), out, node, &devices).await?;
    }
    out.say(&format!("{node} was fenced ({})", action.word()));
    out.value(&changed);
    Ok(())
}

/// Fences the peer in two-node mode. The attempt is not stored, so the command always waits for it.
async fn take_over(client: &Client, out: &Out, peer: &PeerStatus, request: &FenceOrder) -> Result<(), Failed> {
    let node = &peer.name;
    let changed = two_node::take_over(client, out, peer, Route::OrderFence.of(node), request).await?;
    two_node::follow_packages(client, out, peer, changed.index).await?;
    if request.action == FenceAction::Reboot {
        wait_for_fencing(&client.after_change(), node, request.action, Some(changed.index)).await?;
        verify_power(&client.after_change(), out, node, &[]).await?;
    }
    out.value(&changed);
    Ok(())
}

/// A reboot counts as fencing once the power was off, even if it did not return.
async fn verify_power(client: &Client, out: &Out, node: &NodeName, devices: &[LeveledDevice]) -> Result<(), Failed> {
    for recheck in 0..=POWER_RECHECKS {
        if recheck > 0 {
            sleep(POWER_PAUSE).await;
        }
        let tests: Vec<FenceTest> = client.call(Route::TestFence.of(node), &empty_body()).await.unwrap_or_default();
        let reports = |code| tests.iter().any(|test| test.status.expect("status", code).is_ok());
        if reports(CODE_ON) {
            warn_of_outlets(out, node, &tests, devices);
            return Ok(());
        }
        if recheck == 0 && !reports(CODE_OFF) {
            out.warn(&format!("cannot verify that {node} has power again; run `pkgctl fence test {node}`"));
            return Ok(());
        }
    }
    Err(Failed::outcome(format!("cannot reboot {node}: it was fenced, but is still off; run `pkgctl fence on {node}`")))
}

/// Waits until fencing succeeds or the request fails. `before` identifies the last success before the request.
async fn wait_for_fencing(
    client: &Client,
    node: &NodeName,
    action: FenceAction,
    before: Option<LogIndex>,
) -> Result<(), Failed> {
    let mut seen = 0;
    loop {
        let view = view_of(client, node).await?;
        let was_fenced = view.fenced.is_some() && view.fenced != before;
        match view.fencing {
            // An attempt with the other action can succeed first.
            Some(Fencing { ordered: Some(pending), .. }) if pending == action || !was_fenced => {}
            Some(Fencing { failure: Some(why), by_order, .. }) if by_order || !was_fenced => {
                return Err(Failed::outcome(format!("cannot fence {node}: {why}")));
            }
            _ if was_fenced => return Ok(()),
            _ if view.device.is_none() => {
                return Err(Failed::outcome(format!(
                    "the fence devices of {node} were deleted before fencing succeeded; the node may still be running"
                )));
            }
            Some(_) | None => return Err(Failed::outcome(format!("{node} is back online and was not fenced"))),
        }
        let target = Route::Changes.query(&format!("after={seen}&within_ms={POLL_MS}"));
        seen = client.get_if_any::<Progress>(target).await?.map_or(seen, |p| p.applied.0);
    }
}

async fn on(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let said: CommandOutcome = client.call(Route::PowerOn.of(node), &empty_body()).await?;
    said.expect("on", 0).map_err(|why| Failed::outcome(format!("cannot power on {node}: {why}")).with_found(&said))?;
    out.value(&said);
    out.say(&format!("{node} is powered on"));
    Ok(())
}

async fn confirm(client: &Client, out: &Out, verb: &FenceConfirm) -> Result<(), Failed> {
    let node = verb.node.as_ref();
    let target = |node: &NodeName| Route::ConfirmFence.of(node).query(&format!("force={}", verb.force));
    if let Some(node) = node
        && let Some(peer) = two_node::voting_peer(client, node).await
    {
        let client = &client.settled();
        let changed = two_node::take_over(client, out, &peer, target(node), &empty_body()).await?;
        two_node::follow_packages(client, out, &peer, changed.index).await?;
        out.value(&changed);
        return Ok(());
    }
    standalone::confirm_old_cluster_off(client, out, node, &verb.typed).await?;
    let Some(node) = node else {
        let changed = client.call(Route::ConfirmUnlistedOff, &empty_body()).await;
        let changed: Changed = changed.map_err(standalone::with_standalone_hint)?;
        let then = standalone::confirmation_effect(client).await;
        out.say(&format!("confirmed that the old cluster has no other active nodes; {then}"));
        out.value(&changed);
        return Ok(());
    };
    let changed = client.call(target(node), &empty_body()).await;
    let changed: Changed = changed.map_err(standalone::with_standalone_hint)?;
    out.say(&format!("confirmed that {node} is off; {}", standalone::confirmation_effect(client).await));
    out.value(&changed);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict on n1, from the exit codes of `monitor` and `status` on each member.
    fn judged(results: &[(&str, i32, i32)], needs_status: bool) -> Result<Option<String>, String> {
        let name = |name| NodeName::new(name).unwrap();
        let ran = |code| CommandOutcome::Ran { code, output: String::new() };
        let test = |&(from, monitor, status)| FenceTest {
            from: name(from),
            monitor: ran(monitor),
            status: ran(status),
            status_ms: None,
        };
        verdict(&name("n1"), &results.iter().map(test).collect::<Vec<_>>(), needs_status)
    }

    #[test]
    fn a_test_needs_another_member_that_can_verify_the_power_off() {
        assert_eq!(judged(&[("n1", 1, 1), ("n2", 0, 0)], true), Ok(None));
        assert!(judged(&[("n2", 0, 0), ("n3", 0, 1)], true).unwrap().unwrap().contains("on 1 of 2 other"));
        for failing in [("n2", 0, 1), ("n2", 1, 0)] {
            assert!(judged(&[("n1", 0, 0), failing], true).unwrap_err().contains("any other member"));
        }
        assert_eq!(judged(&[("n2", 0, 1)], false), Ok(None));
    }

    #[test]
    fn a_device_that_reports_an_online_node_as_off_fails_the_test() {
        assert!(judged(&[("n1", 0, 2), ("n2", 0, 2)], true).unwrap_err().contains("but the node is online"));
        assert!(judged(&[("n1", 1, 1), ("n2", 0, 2)], true).is_err());
        assert_eq!(judged(&[("n2", 0, 2)], true), Ok(None));
    }

    #[test]
    fn a_table_cell_shows_the_last_line_of_fence_agent_output() {
        let output =
            "fence_ipmilan:7: DeprecationWarning: pipes\n  import pipes\nERROR: Unable to connect\n\n".to_owned();
        let said = monitored(&CommandOutcome::Ran { code: 1, output });
        assert_eq!(cell(last_line(&said)), "ERROR: Unable to connect›");
        assert_eq!(last_line("ready"), "ready");
    }
}
