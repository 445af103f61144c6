//! Finds a package's service running outside pkgctl's control, and configuration that would break a failover.

use super::table::{Table, fingerprint};
use crate::engine::lifecycle::containment::{Hazard, HazardClass};
use crate::engine::{SessionId, Token};
use crate::host::procfs;
use crate::host::units::Services;
use crate::package::kind::{Hold, Replicated, Verb};
use crate::package::{Millis, NodeProblem, PackageName, Resource};
use crate::resource::Place;
use crate::resource::inspector::{Instances, Listed};
use crate::resource::instance::service_unit;

/// OCF agents whose command lines differ from those of the distributions' units: the agent, its parameter for the configuration
/// file, the files that the units use, and the units.
const STOCK_UNITS: [(&str, &str, &[&str], &[&str]); 4] = [
    ("mysql", "config", &["/etc/mysql/my.cnf", "/etc/my.cnf"], &["mariadb.service", "mysql.service", "mysqld.service"]),
    ("redis", "config", &["/etc/redis/redis.conf", "/etc/redis.conf"], &["redis-server.service", "redis.service"]),
    ("nginx", "configfile", &["/etc/nginx/nginx.conf"], &["nginx.service"]),
    (
        "apache",
        "configfile",
        &["/etc/apache2/apache2.conf", "/etc/apache2/httpd.conf", "/etc/httpd/conf/httpd.conf"],
        &["apache2.service", "httpd.service"],
    ),
];

/// Checks the unit of a systemd resource, of an init script or of an OCF agent's server.
pub(super) async fn in_systemd(
    services: &Services,
    instances: &Instances,
    listed: &Listed,
) -> Result<Vec<(PackageName, Hazard)>, String> {
    let Some(unit) = service_unit(&listed.resource) else { return in_stock_units(services, instances, listed).await };
    let was_standby = is_standby(instances, listed);
    let running = services.running_unbound(&unit, 0).await?;
    if let Some(copy) = running.first()
        && was_standby
        && is_standby(instances, listed)
    {
        let units = if *copy == unit { unit } else { format!("{unit} {copy}") };
        let message =
            format!("{copy} is running outside pkgctl's control: run `systemctl disable --now {units}` there");
        return Ok(vec![hazard(listed, HazardClass::Duplicate, message)]);
    }
    let (class, messages) = match listed.resource.hold().unit() {
        Some(_) => {
            let must_follow_owner = listed.resource.on.is_owner() && !listed.resource.is_unfenced();
            (HazardClass::Warning, services.drift(&unit, must_follow_owner).await?)
        }
        // The unit of an init script is not bound to the lease, so any client of its socket would start a second copy.
        None if listed.resource.on.is_owner() => {
            (HazardClass::Duplicate, Vec::from_iter(services.activation(&unit).await?))
        }
        None => return Ok(Vec::new()),
    };
    let mut hazards: Vec<_> = messages.into_iter().map(|message| hazard(listed, class, message)).collect();
    // A duplicate blocks starts only while its node is up, so the takeover from such an owner must wait for fencing.
    if class == HazardClass::Duplicate && !hazards.is_empty() && !was_standby && !listed.resource.is_unfenced() {
        let message =
            format!("systemd can start {unit} after the lease has expired: disable the unit that activates it");
        hazards.push(hazard(listed, HazardClass::Uncontained, message));
    }
    Ok(hazards)
}

/// Checks whether a standby runs the distribution's unit for the server of an OCF agent.
async fn in_stock_units(
    services: &Services,
    instances: &Instances,
    listed: &Listed,
) -> Result<Vec<(PackageName, Hazard)>, String> {
    for unit in stock_units(&listed.resource) {
        // The package can start here while systemd answers.
        if !is_standby(instances, listed) {
            continue;
        }
        if let Some(copy) = services.running_unbound(unit, 0).await?.first() {
            let message = format!(
                "{copy} appears to be this service, running outside pkgctl's control: run `systemctl disable --now {copy}` there"
            );
            return Ok(vec![hazard(listed, HazardClass::Suspected, message)]);
        }
    }
    Ok(Vec::new())
}

/// Checks whether the distribution's unit runs the server of a replicated OCF agent, whose copy needs its ports on every node.
pub(super) async fn in_place_of_replica(resource: &Resource) -> Option<NodeProblem> {
    if !resource.is_replicated() {
        return None;
    }
    let services = Services::default();
    for unit in stock_units(resource) {
        if let Some(copy) = services.running_unbound(unit, 0).await.ok()?.first() {
            return Some(NodeProblem {
                resource: resource.name.clone(),
                key: "agent".to_owned(),
                what: format!("{copy} is running outside pkgctl's control"),
                remedy: format!("run `systemctl disable --now {copy}` on that node"),
                wrong: false,
                prevents_start: true,
            });
        }
    }
    None
}

/// The units that would run a resource's server with the same configuration file.
fn stock_units(resource: &Resource) -> &'static [&'static str] {
    let (Hold::Verbs(verbs) | Hold::Replica(Replicated::Agent(verbs))) = resource.hold() else { return &[] };
    let environment = verbs.environment(resource.name.as_str(), Verb::Start, Millis(0));
    let get = |name: &str| environment.get(name).map(String::as_str);
    let found = STOCK_UNITS.iter().find(|(agent, parameter, files, _)| {
        get("OCF_RESOURCE_TYPE") == Some(agent)
            && get(&format!("OCF_RESKEY_{parameter}")).is_none_or(|file| files.contains(&file))
    });
    found.map_or(&[], |(.., units)| units)
}

/// Searches a standby for processes that resemble those of the resource.
pub(super) fn in_table(table: &Table, instances: &Instances, listed: &Listed) -> Option<(PackageName, Hazard)> {
    let hold = listed.resource.hold();
    let defined = if let Hold::Program(program) = hold { fingerprint(&program.command) } else { None };
    let similar = listed.fingerprints.iter().copied().chain(defined).flat_map(|command| table.running(command));
    // A process with package variables belongs to the resource that they name. Any script may sleep.
    let similar = similar.copied().filter(|pid| procfs::package_variables(*pid).is_empty());
    let similar = similar.filter(|pid| table.stat(*pid).is_some_and(|stat| stat.name != "sleep"));
    let found = table.marked(&listed.package, &listed.node, &listed.resource).into_iter().chain(similar);
    let (_, pid) = found.filter_map(|pid| Some((table.stat(pid)?.started_us, pid))).min()?;
    // In this order, a process of an instance that has just stopped is not reported.
    let name = is_standby(instances, listed).then(|| procfs::stat(pid))??.name;
    let message = format!(
        "process {pid} ({}) appears to be this service, running outside pkgctl's control: stop it and disable its automatic start",
        name.escape_debug()
    );
    Some(hazard(listed, HazardClass::Suspected, message))
}

/// Whether the resource must not be running on this node. An update can rename a resource that is still stopping.
fn is_standby(instances: &Instances, listed: &Listed) -> bool {
    let package = listed.package.clone();
    let place = Place { package, resource: listed.resource.name.clone(), token: Token(0), session: SessionId::NONE };
    // Places are ordered by package, so any instance of this package would be adjacent.
    let has_instance = instances.with(|all| {
        let adjacent = [all.range(..&place).next_back(), all.range(&place..).next()];
        adjacent.into_iter().flatten().any(|(other, _)| other.package == place.package)
    });
    listed.resource.on.is_owner() && !has_instance
}

fn hazard(listed: &Listed, class: HazardClass, message: String) -> (PackageName, Hazard) {
    (listed.package.clone(), Hazard { class, resource: listed.resource.name.clone(), message })
}

#[cfg(test)]
mod tests {
    use super::stock_units;
    use crate::package::parse;

    #[test]
    fn a_replicated_agent_has_a_stock_unit() {
        let text =
            "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'ocf'\nagent = 'heartbeat:redis'\nreplication = 'async'";
        assert!(stock_units(&parse("p", text).unwrap().resources[0]).contains(&"redis-server.service"));
    }

    #[test]
    fn an_agent_with_its_own_configuration_is_not_the_stock_unit() {
        let units = |agent: &str, parameters: &str| {
            let text = format!(
                "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'ocf'\nagent = 'heartbeat:{agent}'\nparameters = {{ {parameters} }}"
            );
            stock_units(&parse("p", &text).unwrap().resources[0])
        };
        assert_eq!(units("nginx", ""), ["nginx.service"]);
        assert_eq!(units("nginx", "configfile = '/etc/nginx/nginx.conf'"), ["nginx.service"]);
        assert!(units("nginx", "configfile = '/srv/shop/nginx.conf'").is_empty() && units("Dummy", "").is_empty());
    }
}
