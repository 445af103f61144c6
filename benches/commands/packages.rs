//! Generates packages that differ in their resources, dependencies and constraints.

use std::fs;
use std::path::Path;

use anyhow::Result;
use test_support::Random;

use crate::cluster::NODES;

const PROGRAM: &str = "[[resource]]\nkind = 'program'\ncommand = ['/bin/sleep', 'infinity']\n";
/// `reload` refuses a program that does not handle its signal.
const RELOADABLE: &str =
    "[[resource]]\nkind = 'program'\ncommand = ['/bin/sh', '-c', 'trap : HUP; while :; do sleep 1000 & wait; done']\n";
/// Each group of ten packages depends only on its first, which keeps the depth independent of the size.
const GROUP: usize = 10;

/// Replaces the directory's files with the packages `PREFIX0`, `PREFIX1` and so on. Returns their names.
pub fn write(directory: &Path, prefix: &str, count: usize, seed: u64) -> Result<Vec<String>> {
    clear(directory)?;
    let mut random = Random::new(seed);
    let mut names = Vec::new();
    for number in 0..count {
        let name = format!("{prefix}{number}");
        let mut nodes = NODES;
        nodes.rotate_left(number % NODES.len());
        let base = format!("{prefix}{}", number / GROUP * GROUP);
        let constraint = match (number % GROUP, random.below(10)) {
            (0, _) | (_, 0..4) => String::new(),
            (1, _) => format!("apart_from = ['{base}']"),
            (_, 4 | 5) => format!("after = ['{base}']"),
            (_, 6) => format!("with = ['{base}']"),
            (_, 7) => format!("needs = {{ memory = {} }}", 1 + random.below(8)),
            (_, 8) => format!("priority = {}", random.below(100)),
            _ => "placement = 'fewest'".to_owned(),
        };
        let address = format!(
            "[[resource]]\nkind = 'ip'\naddress = '10.77.{}.{}/24'\ndevice = 'eth0'\n",
            1 + number / 250,
            1 + number % 250
        );
        let port = format!("[[resource]]\nkind = 'health_port'\nport = {}\n", 20_000 + number);
        let file = directory.join(format!("{name}.toml"));
        let resources = match (number, random.below(10)) {
            // `sync` needs a file.
            (0, _) => format!("{address}{RELOADABLE}compare_files = [{file:?}]\n"),
            (_, 0..5) => address + PROGRAM,
            (_, 5..8) => PROGRAM.to_owned(),
            (_, 8) => address,
            _ => PROGRAM.to_owned() + &port,
        };
        fs::write(file, format!("name = '{name}'\nnodes = {nodes:?}\n{constraint}\n{resources}"))?;
        names.push(name);
    }
    Ok(names)
}

/// Replaces the directory's files with a package that conflicts with none of the others.
pub fn write_one_program(directory: &Path) -> Result<()> {
    clear(directory)?;
    Ok(fs::write(directory.join("last.toml"), format!("name = 'last'\nnodes = {NODES:?}\n{PROGRAM}"))?)
}

fn clear(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(fs::create_dir(directory)?)
}
