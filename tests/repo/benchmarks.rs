//! The benchmark page, the README's figures and the chart follow from the stored results.

#[allow(dead_code, reason = "only `benches/run` stores results")]
#[path = "../../benches/published/render/mod.rs"]
mod render;

use std::fs;
use std::path::Path;

use render::Records;
use render::figures::{Figures, Unit};
use render::record::{Installed, Record};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Results of the section `keepalived` that have only pkgctl's default downtime.
fn record(keepalived: Option<&str>) -> Record {
    let mut figures = Figures::default();
    figures.add("pkgctl", "power-off", Unit::Milliseconds, [1400.0, 1700.0, 1234.0]);
    Record {
        date: "2001-02-03".to_owned(),
        machine: "a <test> machine".to_owned(),
        build: "a test build".to_owned(),
        software: vec![Installed { name: "keepalived".to_owned(), version: keepalived.map(str::to_owned) }],
        command: "failover".to_owned(),
        figures,
    }
}

#[test]
fn the_pages_and_the_chart_match_the_stored_results() {
    let root = Path::new(ROOT);
    for (name, text) in render::files(root, &render::load(root).unwrap()).unwrap() {
        assert!(fs::read_to_string(root.join(name)).unwrap() == text, "{name} is outdated; run `benches/run --render`");
    }
}

#[test]
fn a_section_is_replaced_alone_and_shows_a_skipped_peer() {
    let root = Path::new(ROOT);
    let records = Records::from([("keepalived".to_owned(), record(None))]);
    let [(_, page), (_, readme), (_, chart)] = render::files(root, &records).unwrap();

    assert!(page.contains("| 1.40 s (1.23 to 1.70) |"), "{page}");
    assert!(page.contains("with a test build.\n> Machine: a <test> machine."), "{page}");
    assert!(page.contains("Skipped, because not installed: keepalived."), "{page}");
    let before = fs::read_to_string(root.join(render::PAGE)).unwrap();
    let later_sections = |page: &str| page.split_once("<!-- end keepalived -->").unwrap().1.to_owned();
    assert_eq!(later_sections(&page), later_sections(&before));

    assert!(readme.contains("](docs/images/downtime.svg)"), "{readme}");
    let chart = roxmltree::Document::parse(&chart).unwrap();
    let texts: Vec<&str> = chart.descendants().filter_map(|node| node.text()).collect();
    assert!(texts.contains(&"1.40 s") && texts.contains(&"skipped: not installed"), "{texts:?}");
}

#[test]
fn a_figure_may_be_missing_only_if_software_was() {
    let error = render::text::fill("{keepalived/power-off}", &record(Some("2.2.7"))).unwrap_err();
    assert_eq!(error.to_string(), "the benchmark has not reported keepalived/power-off");
    assert_eq!(render::text::fill("{keepalived/power-off}", &record(None)).unwrap(), "skipped");
}
