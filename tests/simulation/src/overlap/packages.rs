//! Random package definitions with dependencies, separation, capacities, every-node resources and hooks.

use pkgctl::package::{On, Package, parse};
use test_support::Random;

use super::{CAPACITY, MACHINES};
use crate::kernel::MISSING_PROGRAM;

const PACKAGES: usize = 4;
const PROGRAM: &str = "/usr/sbin/serves";

/// All of them can run together on healthy nodes, in whichever order they are placed.
pub fn draw(chance: &mut Random) -> Result<Vec<Package>, String> {
    let mut all: Vec<Package> = Vec::new();
    for number in 1..=PACKAGES {
        let mut nodes: Vec<String> = (1..=MACHINES).map(|at| format!("n{at}")).collect();
        nodes.rotate_left(chance.index(MACHINES));
        let mut text = format!("name = 'p{number}'\nnodes = {nodes:?}\npriority = {}\n", chance.below(2));
        let other = (number > 1).then(|| &all[chance.index(number - 1)]);
        let may_separate = all.iter().filter(|one| !one.constraints.apart_from.is_empty()).count() < MACHINES - 1;
        match (chance.below(6), other) {
            (0 | 1, Some(other)) => text += &format!("with = ['{}']\n", other.name),
            (2, Some(other)) => text += &format!("after = ['{}']\n", other.name),
            (3 | 4, Some(other)) if may_separate && other.constraints.with.is_empty() => {
                text += &format!("apart_from = ['{}']\n", other.name);
            }
            _ => {}
        }
        if chance.chance(300) {
            text += &format!("needs = {{ {CAPACITY} = 1 }}\n");
        }
        if chance.chance(400) {
            text += &program(On::EveryNode, PROGRAM, 0);
        }
        text += &format!("[[resource]]\nkind = 'ip'\naddress = '10.0.1.{number}/24'\ndevice = 'eth0'\n");
        text += &program(On::Owner, PROGRAM, 0);
        if chance.chance(400) {
            let hook =
                |role: &str| format!("{{ when = ['{role}'], command = ['/usr/sbin/become', 'p{number}', '{role}'] }}");
            let hooks = [hook("owner"), hook("standby")].join(", ");
            text += &format!("[[resource]]\nkind = 'script'\nharmless = true\nhooks = [{hooks}]\n");
        }
        all.push(parsed(&text)?);
    }
    Ok(all)
}

/// The definition with a new command for one program, which cannot start if `is_bad`.
pub fn updated(current: &Package, on: On, is_bad: bool, version: u64) -> Result<Package, String> {
    let path = if is_bad { MISSING_PROGRAM } else { PROGRAM };
    let new = parsed(&format!("name = 'p'\nnodes = ['n1']\n{}", program(on, path, version)))?.resources.remove(0);
    let mut definition = current.clone();
    match definition.resources.iter_mut().find(|resource| resource.name == new.name) {
        Some(resource) => *resource = new,
        None => definition.resources.insert(0, new),
    }
    Ok(definition)
}

pub fn is_bad(definition: &Package) -> bool {
    pkgctl::package::to_toml(definition).contains(MISSING_PROGRAM)
}

fn program(on: On, path: &str, version: u64) -> String {
    let place = if on == On::Owner { "name = 'server'" } else { "name = 'proxy'\non = 'every-node'" };
    format!("[[resource]]\nkind = 'program'\n{place}\nupdate_watch = '1s'\ncommand = ['{path}', '{version}']\n")
}

fn parsed(text: &str) -> Result<Package, String> {
    parse("p", text).map_err(|error| format!("invalid package: {error:?}"))
}
