//! Packages recover automatically from transient failures.

use super::bench::Bench;

/// A package whose program exits immediately until a file exists, as if a database or mount were not ready yet.
fn needs(bench: &Bench, file: &str) -> String {
    let file = bench.lab.scratch().join(file).display().to_string();
    format!(
        "name = \"testpkg1\"\nnodes = [\"n1\", \"n2\"]\n\n[[resource]]\nkind = \"program\"\nrestarts = 0\ncommand = [\"/bin/sh\", \
         \"-c\", \"test -e {file} && exec sleep 100000\"]\n"
    )
}

#[lab]
fn a_package_that_failed_on_every_node_is_retried_until_it_runs() {
    let Some(bench) = Bench::founded(&["n1", "n2"]) else { return };
    bench.join("n2");
    let file = bench.lab.scratch().join("testpkg1.toml");
    std::fs::write(&file, needs(&bench, "ready")).unwrap();
    bench.ctl("n1", &["init", "testpkg1", "-f", file.to_str().unwrap()]);
    bench.ctl("n1", &["run", "testpkg1", "--no-wait"]);
    let failures = || {
        let events = bench.package()["events"].as_array().cloned().unwrap_or_default();
        events.iter().filter(|event| event["what"] == "failed").count()
    };
    bench.until("it is tried again, on both", || failures() >= 4);
    let view = &bench.package()["view"];
    assert_eq!(view["desired"], "running");
    assert_ne!(view["state"], "halted", "only an operator's word halts a package: {view}");

    std::fs::write(bench.lab.scratch().join("ready"), "").unwrap();
    bench.until("it runs, and nobody has said a word", || bench.package()["view"]["state"] == "running");
    bench.ctl("n2", &["stop", "testpkg1", "--everywhere"]);
    assert_eq!(bench.package()["view"]["state"], "halted");
}
