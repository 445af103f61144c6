//! A program that uses pkgctl as a library. `tests/library/run` builds it without pkgctl's lock file.

use pkgctl::package::{parse, to_toml};

const FILE: &str = r#"
name = "web"
nodes = ["n1", "n2"]

[[resource]]
kind = "ip"
address = "10.0.0.100/24"
"#;

fn main() {
    let package = parse("web.toml", FILE).expect("a valid file");
    let written = to_toml(&package);
    assert_eq!(parse("web.toml", &written).expect("a valid file"), package);
    println!("{written}");
}
