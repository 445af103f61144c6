//! `pkgctl sync` between nodes that each have their own files.

use std::fs;

use crate::support::bench::{Bench, PATIENCE};
use crate::support::commands::{expect, run};

#[lab]
fn sync_copies_what_differs_and_restores_what_does_not_validate() {
    let Some(bench) = Bench::founded(&["n1", "n2", "n3"]) else { return };
    bench.join("n2");
    bench.join("n3");
    let own = bench.lab.scratch().join("own").display().to_string();
    fs::create_dir(&own).unwrap();
    let shell = |node: &str, script: &str| {
        let output = bench.lab.run_in(node, &["/bin/sh", "-ec", &format!("cd {own}; {script}")], PATIENCE).unwrap();
        assert!(output.success(), "{script}: {}", output.stderr);
        output.stdout
    };
    for node in ["n1", "n2", "n3"] {
        shell(node, &format!("mount -t tmpfs tmpfs {own}"));
        shell(node, "mkdir conf; echo valid >conf/main");
    }
    bench.run_definition(&format!(
        "name = 'testpkg1'\nnodes = ['n1', 'n2', 'n3']\n[[resource]]\nkind = 'program'\ncommand = ['/bin/sleep', '1000']\n\
         compare_files = ['{own}/conf']\nvalidate = ['/bin/grep', '-q', '^valid', '{own}/conf/main']\n"
    ));
    let token = bench.token();
    let contents = |node: &str| shell(node, "find conf -type f | sort | xargs cksum; stat -c %a conf/*");
    let before = contents("n1");
    shell(
        "n2",
        "echo Zq9secret >conf/password; chmod 600 conf/password; head -c 2500000 /dev/urandom >conf/large; echo broken >conf/main",
    );

    expect(run(&bench, "n1", "sync testpkg1 --from n2"), 2, &format!("n3: create {own}/conf/password"));
    expect(run(&bench, "n1", "sync testpkg1 --from n2 /etc/passwd --yes"), 4, "neither in `compare_files`");
    expect(
        run(&bench, "n1", "sync testpkg1 --from n2 --yes"),
        1,
        "cannot sync n3: program: 'validate' fails: ‹exit code 1",
    );
    assert_eq!([contents("n1"), contents("n3")], [before.clone(), before]);

    shell("n2", "echo valid again >conf/main");
    expect(run(&bench, "n1", "sync testpkg1 --from n2 --yes"), 0, "n1: wrote 3 paths; the replaced versions are in");
    assert_eq!([contents("n1"), contents("n3")], [contents("n2"), contents("n2")]);
    expect(run(&bench, "n3", "sync testpkg1 --from n2 --yes --json"), 0, "\"changed\":false");
    assert_eq!(bench.token(), token);

    let audit = bench.get("n3", "/v1/audit").unwrap().to_string();
    assert!(audit.contains("copying from n2 to n1") && audit.contains("conf/password"), "{audit}");
    for node in ["n1", "n2", "n3"] {
        let disk = bench.lab.place(node).disk.display().to_string();
        assert_eq!(
            shell(node, &format!("grep -rlF Zq9secret {disk}/var || true")),
            "",
            "{node} has stored or logged the contents"
        );
    }
}
