//! What one machine's keepalived.conf says.

use super::address::{self, Virtual};
use super::syntax::Directive;
use super::tracked::{self, Tracked};
use super::vocabulary;
use crate::import::draft::{ImportOutcome, Imported};

/// One machine's file.
#[derive(Debug, Default)]
pub struct Machine {
    pub file: String,
    /// The name by which its file has lines for it alone.
    pub called: Option<String>,
    /// Its `router_id`.
    pub id: Option<String>,
    pub instances: Vec<Instance>,
    /// Words of the protocol alone, with their lines.
    pub protocol: Vec<(usize, String)>,
    /// Instances that move together, by name.
    together: Vec<Together>,
}

/// A `vrrp_sync_group`.
#[derive(Debug)]
struct Together {
    name: String,
    members: Vec<String>,
    tracked: Vec<Tracked>,
    on_master: Vec<(usize, String)>,
}

/// A `vrrp_instance`.
#[derive(Debug, Default)]
pub struct Instance {
    pub line: usize,
    pub name: String,
    pub priority: i64,
    pub addresses: Vec<Virtual>,
    pub tracked: Vec<Tracked>,
    /// Scripts of its start, with their lines.
    pub on_master: Vec<(usize, String)>,
    /// Whether the address stays where it is when a better machine comes back.
    pub stays: bool,
    /// The other machines that it speaks to, where it names them.
    pub peers: Vec<String>,
}

/// Instances that become one package.
pub struct Group<'m> {
    pub name: String,
    pub instances: Vec<&'m Instance>,
    pub tracked: Vec<&'m Tracked>,
    /// Scripts of its start, with their lines.
    pub on_master: Vec<(usize, String)>,
}

impl Group<'_> {
    /// Every address, with the instance that has it.
    pub fn addresses(&self) -> impl Iterator<Item = (&Instance, &Virtual)> {
        self.instances.iter().flat_map(|instance| instance.addresses.iter().map(move |address| (*instance, address)))
    }
}

impl Machine {
    pub fn read(file: &str, called: Option<String>, directives: &[Directive], imported: &mut Imported) -> Self {
        let mut machine = Self { file: file.to_owned(), called, ..Self::default() };
        let protocol = vocabulary::tell(file, directives, imported);
        machine.protocol = protocol.iter().map(|line| (line.line, line.keyword().to_owned())).collect();
        for directive in directives {
            match directive.keyword() {
                "global_defs" => machine.id = directive.word("router_id").map(str::to_owned),
                "vrrp_instance" => machine.instances.push(Instance::read(file, directive, directives, imported)),
                "vrrp_sync_group" => {
                    let all = directives.iter().filter_map(|other| other.word("interface")).collect::<Vec<_>>();
                    interfaces(file, directive, &all, imported);
                    machine.together.push(Together {
                        name: directive.value(),
                        members: directive.listed("group").flat_map(|line| line.words.clone()).collect(),
                        tracked: tracked::read(file, directive, directives, imported),
                        on_master: on_master(directive),
                    });
                }
                _ => {}
            }
        }
        machine
    }

    /// Its sync groups, then what stands alone.
    pub fn groups(&self) -> Vec<Group<'_>> {
        let named = |name: &String| self.instances.iter().find(|instance| instance.name == *name);
        let groups = self.together.iter().map(|together| {
            let instances: Vec<&Instance> = together.members.iter().filter_map(named).collect();
            let own = instances.iter().flat_map(|instance| instance.on_master.clone());
            let on_master = together.on_master.iter().cloned().chain(own).collect();
            let tracked = instances.iter().flat_map(|instance| &instance.tracked).chain(&together.tracked).collect();
            Group { name: together.name.clone(), instances, tracked, on_master }
        });
        let is_alone = |instance: &&Instance| !self.together.iter().any(|group| group.members.contains(&instance.name));
        let alone = self.instances.iter().filter(is_alone).map(|instance| Group {
            name: instance.name.clone(),
            instances: vec![instance],
            tracked: instance.tracked.iter().collect(),
            on_master: instance.on_master.clone(),
        });
        groups.chain(alone).filter(|group| !group.instances.is_empty()).collect()
    }
}

impl Instance {
    fn read(file: &str, directive: &Directive, all: &[Directive], imported: &mut Imported) -> Self {
        let addresses = directive.listed("virtual_ipaddress").chain(directive.listed("virtual_ipaddress_excluded"));
        let addresses: Vec<&Directive> = addresses.collect();
        // Some list themselves too.
        let own = directive.word("unicast_src_ip");
        let peers = directive.listed("unicast_peer").filter(|line| Some(line.keyword()) != own);
        interfaces(file, directive, directive.word("interface").as_slice(), imported);
        address::tell_options(file, &addresses, imported);
        Self {
            line: directive.line,
            name: directive.value(),
            priority: directive.word("priority").and_then(|word| word.parse().ok()).unwrap_or(100),
            addresses: addresses.iter().map(|line| Virtual::read(&line.words, directive.word("interface"))).collect(),
            tracked: tracked::read(file, directive, all, imported),
            on_master: on_master(directive),
            stays: directive.last("nopreempt").is_some(),
            peers: peers.map(|line| line.keyword().to_owned()).collect(),
        }
    }
}

/// Tells of interfaces that are watched beside those of the addresses.
fn interfaces(file: &str, directive: &Directive, own: &[&str], imported: &mut Imported) {
    for other in directive.listed("track_interface").filter(|line| !own.contains(&line.keyword())) {
        let what = format!("track_interface {}", other.keyword());
        let why = "pkgctl monitors only the interface that carries the address: add a health check that probes a host \
             behind this interface";
        imported.note((file, other.line), ImportOutcome::LeftOut, &what, why);
    }
}

fn on_master(directive: &Directive) -> Vec<(usize, String)> {
    directive
        .block
        .iter()
        .filter(|line| line.keyword() == "notify_master")
        .map(|line| (line.line, line.value()))
        .collect()
}
