//! One directory plays the source first, and then the other node.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use tempfile::TempDir;

use super::*;
use crate::engine::reporting::drift::sync::{Item, Manifest, SyncOutcome, Transfer};
use crate::package::parse;

struct Nodes {
    directory: TempDir,
    only: Vec<String>,
}

impl Nodes {
    fn new() -> Self {
        Self { directory: TempDir::new().unwrap(), only: Vec::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("node").join(name)
    }

    fn shell(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(self.path("")).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Replaces all files with those that the script creates.
    fn become_node(&self, script: &str) {
        let _ = fs::remove_dir_all(self.path(""));
        fs::create_dir_all(self.path("conf")).unwrap();
        self.shell(script);
    }

    fn scope(&self) -> Scope {
        let listed = self.path("conf");
        let text = format!(
            "name = 'p'\nnodes = ['n1']\n[[resource]]\nkind = 'program'\ncommand = ['/x']\ncompare_files = [{listed:?}]"
        );
        let mounts = vec![self.path("conf/data").display().to_string()];
        let only = self.only.iter().map(|name| self.path(name).display().to_string()).collect();
        let selection = Selection { package: parse("p", &text).unwrap(), mounts, only };
        Scope { selection, units: BTreeSet::new(), own_dirs: vec![self.path("conf/pkgctl")] }
    }

    /// The source's manifest, and the contents of its files.
    fn source(&self, script: &str) -> Result<(Manifest, BTreeMap<String, Vec<u8>>), String> {
        self.become_node(script);
        let manifest = manifest(&self.scope())?;
        let files = manifest.items.iter().filter(|(_, item)| matches!(item, Item::File { .. }));
        let contents = files.map(|(path, _)| (path.clone(), fs::read(path).unwrap())).collect();
        Ok((manifest, contents))
    }

    fn transfer(&self, manifest: Manifest, target: &str) -> Result<Transfer, String> {
        self.become_node(target);
        let writes = changes(&self.scope(), &manifest)?.writes;
        Ok(Transfer { selection: self.scope().selection, manifest, writes })
    }

    fn kept(&self) -> PathBuf {
        self.directory.path().join("kept")
    }

    fn install(&self, transfer: &Transfer, contents: &BTreeMap<String, Vec<u8>>) -> SyncOutcome {
        let fetch =
            |path: &str, offset: u64| Ok(contents[path].iter().skip(offset as usize).take(3).copied().collect());
        install(&self.scope(), transfer, &self.kept(), &fetch)
    }

    fn sync(&self, source: &str, target: &str) -> Result<Transfer, String> {
        let (manifest, contents) = self.source(source)?;
        let transfer = self.transfer(manifest, target)?;
        std::assert_matches!(self.install(&transfer, &contents), SyncOutcome::Written { .. });
        Ok(transfer)
    }

    fn tree(&self) -> String {
        self.shell("find . -printf '%p %y %m %l\\n' | sort; find . -type f | sort | xargs -r cat")
    }
}

#[test]
fn files_directories_and_links_are_copied_and_can_be_restored() {
    let source =
        "cd conf; echo new >a; chmod 640 a; mkdir -m 750 d; echo b >d/b; : >empty; ln -s d/b link; echo same >same";
    let target = "cd conf; echo old >a; chmod 604 a; echo file >link; echo same >same; echo extra >extra";
    let nodes = Nodes::new();
    nodes.become_node(target);
    let before = nodes.tree();
    nodes.become_node(&format!("{source}; echo extra >extra"));
    let expected = nodes.tree();

    let transfer = nodes.sync(source, target).unwrap();
    assert_eq!(nodes.tree(), expected);
    assert_eq!(transfer.writes.len(), 5, "{:?}", transfer.writes);
    let saved = nodes.kept().join(nodes.path("conf/a").strip_prefix("/").unwrap());
    assert_eq!(fs::read_to_string(saved).unwrap(), "old\n");
    let again = changes(&nodes.scope(), &transfer.manifest).unwrap();
    assert!(
        again.writes.is_empty() && again.extra == [nodes.path("conf/extra").display().to_string()].into(),
        "{again:?}"
    );

    restore(&transfer, &nodes.kept()).unwrap();
    assert_eq!(nodes.tree(), before);
}

#[test]
fn nothing_is_written_through_a_link() {
    let nodes = Nodes::new();
    nodes.sync("echo new >conf/a", "echo outside >outside; ln -s ../outside conf/a").unwrap();
    assert_eq!(nodes.shell("cat outside conf/a"), "outside\nnew\n");
    let why = nodes.sync("mkdir conf/d; echo new >conf/d/a", "mkdir outside; ln -s ../outside conf/d").unwrap_err();
    assert!(why.contains("conf/d: it is a link to"), "{why}");
}

#[test]
fn a_link_needs_an_equal_or_copied_target() {
    let source = "mkdir archive; echo 2 >archive/cert; ln -s ../archive/cert conf/cert; ln -s /dev/null conf/masked";
    let nodes = Nodes::new();
    for target in ["true", "mkdir archive; echo 1 >archive/cert; ln -s ../archive/cert conf/cert"] {
        let why = nodes.sync(source, target).unwrap_err();
        assert!(why.contains("archive/cert, which differs"), "{why}");
    }
    nodes.sync(source, "mkdir archive; echo 2 >archive/cert").unwrap();
    assert_eq!(nodes.shell("readlink conf/cert conf/masked"), "../archive/cert\n/dev/null\n");
}

#[test]
fn storage_own_files_and_special_files_are_never_copied() {
    let source = "cd conf; mkdir data pkgctl; echo x >data/table; echo x >pkgctl/key; mkfifo fifo; echo a >a";
    let mut nodes = Nodes::new();
    for only in [vec![], vec!["conf/a".to_owned(), "conf/pkgctl/key".to_owned()]] {
        nodes.only = only;
        let transfer = nodes.sync(source, "true").unwrap();
        assert!(transfer.manifest.skipped.values().any(|cause| *cause == SkipCause::Pkgctl));
        assert_eq!(nodes.shell("ls -A conf"), "a\n");
    }
}

#[test]
fn paths_only_narrow_the_selection() {
    let source = "echo x >outside; mkdir conf/d; echo a >conf/d/a; echo b >conf/d/b; truncate -s 129M conf/large";
    let mut nodes = Nodes::new();
    assert!(nodes.sync(source, "true").unwrap_err().contains("conf/large: it is larger than 128 MiB"));
    nodes.only = vec!["outside".to_owned()];
    assert!(nodes.sync(source, "true").unwrap_err().contains("neither in `compare_files`"));
    nodes.only = vec!["conf/d/a".to_owned()];
    nodes.sync(source, "true").unwrap();
    assert_eq!(nodes.shell("find . -type f"), "./conf/d/a\n");
}

#[test]
fn a_file_that_changes_meanwhile_leaves_the_node_as_it_was() {
    let nodes = Nodes::new();
    let (manifest, mut contents) = nodes.source("cd conf; echo new >a; mkdir d; echo new >d/b").unwrap();
    let transfer = nodes.transfer(manifest, "echo old >conf/a").unwrap();
    let before = nodes.tree();
    contents.insert(nodes.path("conf/d/b").display().to_string(), b"ne".to_vec());
    std::assert_matches!(nodes.install(&transfer, &contents), SyncOutcome::Failed { why } if why.contains("on the source"));
    assert_eq!(nodes.tree(), before);

    nodes.shell("mkdir conf/d");
    std::assert_matches!(nodes.install(&transfer, &contents), SyncOutcome::Failed { why } if why.contains("files have changed"));
}
