//! The parsed keepalived.conf of one machine.

use super::address::{self, Virtual};
use super::notify::{self, Notify};
use super::syntax::Directive;
use super::tracked::{self, Tracked};
use super::vocabulary::{self, Blocker};
use crate::import::draft::{Conversion, ImportOutcome, mail_target};
use crate::import::route::Route;
use crate::import::{ITEMS_MAX, Unread, limit};
use crate::package::Millis;

pub(crate) const UNWATCHED: &str = "pkgctl monitors only the interface that carries the address: add a health check that probes a host behind this interface";
const ENTRIES_MAX: usize = 2 * ITEMS_MAX;

#[derive(Debug, Default)]
pub struct Machine {
    pub file: String,
    /// The name that selects this machine in the file's `@HOST` conditions.
    pub host_condition: Option<String>,
    /// Its `router_id`.
    pub id: Option<String>,
    pub instances: Vec<Instance>,
    pub blockers: Vec<Blocker>,
    together: Vec<SyncGroup>,
}

/// A `vrrp_sync_group`.
#[derive(Debug)]
struct SyncGroup {
    name: String,
    members: Vec<String>,
    tracked: Vec<Tracked>,
    notify: Vec<Notify>,
}

/// A `vrrp_instance`.
#[derive(Debug, Default)]
pub struct Instance {
    pub line: usize,
    pub name: String,
    pub priority: i64,
    /// Its `interface`, if keepalived gives up the addresses when that loses its link.
    pub tracked_interface: Option<String>,
    pub addresses: Vec<Virtual>,
    pub tracked: Vec<Tracked>,
    notify: Vec<Notify>,
    /// Its `advert_int`.
    pub advertises_every: Millis,
    /// The lines of `virtual_routes`, each with its number and its translation.
    pub routes: Vec<(usize, String, Option<Route>)>,
    /// The delay after which it takes the address from a machine with a lower priority. None if it never does.
    pub preempts: Option<Millis>,
    /// The other machines listed in `unicast_peer`.
    pub peers: Vec<String>,
}

/// Instances that become one package.
pub struct Group<'m> {
    pub name: String,
    pub instances: Vec<&'m Instance>,
    pub tracked: Vec<&'m Tracked>,
    pub notify: Vec<&'m Notify>,
}

impl Group<'_> {
    /// Every address, with the instance that has it.
    pub fn addresses(&self) -> impl Iterator<Item = (&Instance, &Virtual)> {
        self.instances.iter().flat_map(|instance| instance.addresses.iter().map(move |address| (*instance, address)))
    }
}

impl Machine {
    pub fn read(
        file: &str,
        host_condition: Option<String>,
        directives: &[Directive],
        imported: &mut Conversion,
    ) -> Result<Self, Unread> {
        let mut machine = Self { file: file.to_owned(), host_condition, ..Self::default() };
        let mut entries = 0;
        for directive in directives.iter().filter(|directive| directive.keyword().starts_with("vrrp_")) {
            let own = directive.all("notify_master").count();
            entries += 1 + own + directive.block.iter().map(|list| list.block.len()).sum::<usize>();
            limit((file, directive.line), entries, ENTRIES_MAX, "VRRP blocks and entries in their lists")?;
        }
        for directive in directives {
            match directive.keyword() {
                "global_defs" => {
                    machine.id = directive.consume(1).word("router_id").map(str::to_owned).or(machine.id);
                    mail(file, directive, directives, imported);
                }
                "vrrp_instance" => {
                    machine.instances.push(Instance::read(file, directive.consume(2), directives, imported))
                }
                "vrrp_sync_group" => {
                    let members = directive.listed("group").flat_map(|line| line.consume(usize::MAX).words.clone());
                    let members: Vec<String> = members.collect();
                    let instance = |name: &String| {
                        directives.iter().find(|other| other.keyword() == "vrrp_instance" && other.value() == name)
                    };
                    for unknown in members.iter().filter(|name| instance(name).is_none()) {
                        let why = "the file has no vrrp_instance with that name";
                        imported.note((file, directive.line), ImportOutcome::LeftOut, unknown, why);
                    }
                    let own: Vec<&str> = members.iter().filter_map(|name| instance(name)?.word("interface")).collect();
                    machine.together.push(SyncGroup {
                        name: directive.consume(2).value().to_owned(),
                        members,
                        tracked: [
                            tracked::read(file, directive, directives, imported),
                            tracked::interfaces(directive, &own),
                        ]
                        .concat(),
                        notify: notify::read(file, directive, None, directives, imported),
                    });
                }
                _ => {}
            }
        }
        machine.blockers = vocabulary::report_unconsumed(file, directives, imported);
        Ok(machine)
    }

    /// The sync groups, followed by one group for each remaining instance.
    pub fn groups(&self) -> Vec<Group<'_>> {
        let named = |name: &String| self.instances.iter().find(|instance| instance.name == *name);
        let groups = self.together.iter().map(|together| {
            let instances: Vec<&Instance> = together.members.iter().filter_map(named).collect();
            let notify = instances.iter().flat_map(|instance| &instance.notify).chain(&together.notify).collect();
            let tracked = instances.iter().flat_map(|instance| &instance.tracked).chain(&together.tracked).collect();
            Group { name: together.name.clone(), instances, tracked, notify }
        });
        let is_alone = |instance: &&Instance| !self.together.iter().any(|group| group.members.contains(&instance.name));
        let alone = self.instances.iter().filter(is_alone).map(|instance| Group {
            name: instance.name.clone(),
            instances: vec![instance],
            tracked: instance.tracked.iter().collect(),
            notify: instance.notify.iter().collect(),
        });
        groups.chain(alone).filter(|group| !group.instances.is_empty()).collect()
    }
}

impl Instance {
    fn read(file: &str, directive: &Directive, all: &[Directive], imported: &mut Conversion) -> Self {
        let addresses = directive.listed("virtual_ipaddress").chain(directive.listed("virtual_ipaddress_excluded"));
        let interface = directive.word("interface");
        // Some configurations list the machine's own address as a peer.
        let own = directive.last("unicast_src_ip").map(Directive::value);
        let peers =
            directive.listed("unicast_peer").map(|line| line.consume(1).keyword()).filter(|peer| Some(*peer) != own);
        let priority = directive.read("priority", |word| word.parse::<u8>().ok()).map_or(100, i64::from);
        let advertises_every = directive.last("advert_int").and_then(|line| tracked::seconds(line.value()));
        directive.flag("preempt");
        // keepalived ignores `nopreempt` in the initial state MASTER.
        let stays =
            directive.flag("nopreempt") && directive.last("state").is_none_or(|state| state.value() != "MASTER");
        let delay = || directive.read("preempt_delay", tracked::seconds).unwrap_or_default();
        let routes =
            directive.listed("virtual_routes").map(|line| (line.line, line.words.join(" "), address::route(line)));
        let addresses: Vec<Virtual> = addresses.map(|line| Virtual::read(file, line, interface, imported)).collect();
        let untracked = directive.last("dont_track_primary").map(|line| (file, line.consume(1).line));
        if let Some(at) = untracked {
            if addresses.iter().any(|address| address.device.as_deref() == interface) {
                let why = "pkgctl moves an address when its interface loses the link; keepalived ignored that";
                imported.note(at, ImportOutcome::Differs, "dont_track_primary", why);
            } else {
                imported.no_effect(at, "dont_track_primary");
            }
        }
        Self {
            line: directive.line,
            name: directive.value().to_owned(),
            priority,
            advertises_every: advertises_every.unwrap_or(Millis::from_secs(1)),
            addresses,
            tracked: [
                tracked::read(file, directive, all, imported),
                tracked::interfaces(directive, interface.as_slice()),
            ]
            .concat(),
            notify: notify::read(file, directive, Some(priority), all, imported),
            tracked_interface: if untracked.is_some() { None } else { interface.map(str::to_owned) },
            routes: routes.collect(),
            preempts: (!stays).then(delay),
            peers: peers.map(str::to_owned).collect(),
        }
    }
}

/// Reports the notification target for the recipients, if any block sends mail.
fn mail(file: &str, global: &Directive, all: &[Directive], imported: &mut Conversion) {
    let alerts = || all.iter().flat_map(|block| block.all("smtp_alert").chain(block.all("smtp_alert_vrrp")));
    let is_on = |alert: &Directive| matches!(alert.value(), "" | "on" | "true" | "yes");
    let Some(first) = global.all("notification_email").find(|list| !list.block.is_empty()) else { return };
    if !alerts().any(is_on) {
        return;
    }
    alerts().filter(|alert| is_on(alert)).for_each(|alert| _ = alert.consume(2));
    let recipients: Vec<&str> = global.listed("notification_email").map(|line| line.consume(1).keyword()).collect();
    imported.note((file, first.line), ImportOutcome::LeftOut, "notification_email", mail_target(&recipients));
}
