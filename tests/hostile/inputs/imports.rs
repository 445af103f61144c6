//! The configurations of other cluster managers.

use pkgctl::import::{ImportOptions, ImportOutcome, Source, import};
use pkgctl::package::parse;

/// A file is refused, or each package is either valid or has a note that says what to correct.
pub fn run(bytes: &[u8]) -> bool {
    let source = Source { name: "f".to_owned(), text: String::from_utf8_lossy(bytes).into_owned() };
    let Ok(imported) = import(&[source], &ImportOptions::default()) else { return false };
    for package in &imported.packages {
        let file = format!("{}.toml", package.name);
        // The note for an unresolved difference points at the source file.
        let noted_in = if package.text.contains("\nunresolved = ") { "f" } else { &file };
        let is_noted =
            imported.notes.iter().any(|note| note.file == noted_in && note.outcome == ImportOutcome::ToFillIn);
        assert!(package.text.parse::<toml::Table>().is_ok(), "{}", package.text);
        assert!(!package.name.contains('/') && (is_noted || parse(&file, &package.text).is_ok()), "{}", package.text);
    }
    true
}

pub fn keepalived() -> Vec<Vec<u8>> {
    let generated = "$A= \\\n @a vrrp_instance v${i} { \\\n virtual_ipaddress { ~x 10.0.0.${i} } }\n~SEQ(i, 1, 2, 5) $A\n\
                     ~LST({x, y}, {1,2}) vrrp_script s$x { script \"a \\\"b\\\" $y\" }\n";
    let texts = [
        include_str!("../../../src/import/tests/lb1.conf"),
        include_str!("../../../src/import/tests/gateway.conf"),
        generated,
    ];
    texts.map(Vec::from).to_vec()
}

pub fn pacemaker() -> Vec<Vec<u8>> {
    let texts = [
        include_str!("../../../src/import/tests/cib.xml"),
        include_str!("../../../src/import/tests/patterns/drbd.xml"),
        include_str!("../../../src/import/tests/patterns/lvm.xml"),
        include_str!("../../../src/import/tests/patterns/postgresql.xml"),
    ];
    texts.map(Vec::from).to_vec()
}

pub fn serviceguard() -> Vec<Vec<u8>> {
    vec![include_str!("../../../src/import/tests/serviceguard.conf").into()]
}
