//! Package files, good and bad.

use super::*;
use crate::package::kind::Guarantee;
use crate::package::{Kind, On, ResourceName};

const GOOD: &str = r#"name = "testpkg1"
nodes = ["n1", "n2"]

[[resource]]
kind = "ip"
address = "10.0.0.100/24"
device = "eth0"

[[resource]]
kind = "program"
command = ["/usr/sbin/x", "-f"]
"#;

fn problems(text: &str) -> Problems {
    parse("testpkg1.toml", text).expect_err("it is bad")
}

/// The lines of the problems found.
fn lines(text: &str) -> Vec<usize> {
    problems(text).problems.iter().map(|p| p.line).collect()
}

#[test]
fn ten_lines_are_enough_for_an_address_and_a_program() {
    let package = parse("testpkg1.toml", GOOD).unwrap();
    assert_eq!(package.name.as_str(), "testpkg1");
    let names: Vec<_> = package.resources.iter().map(|r| r.name.as_str()).collect();
    assert_eq!(names, ["ip", "program"]);
    let Kind::Program(program) = &package.resources[1].kind else { panic!("not a program") };
    assert_eq!((program.stop_signal, program.restarts), (15, 3));
}

#[test]
fn every_problem_of_a_file_is_reported_at_once_with_its_line() {
    let bad = r#"name = "test pkg"
nodes = []
colour = "red"
[[resource]]
kind = "ip"
adress = "10.0.0.100/24"
device = "a-very-long-interface"
[[resource]]
kind = "program"
command = "x -f"
stop_signal = "SIGNONE"
start_timeout = "5"
"#;
    let found = problems(bad);
    assert_eq!(lines(bad), [1, 2, 3, 4, 6, 7, 10, 11, 12], "{found}");
    let text = found.to_string();
    assert!(text.contains("did you mean 'address'?"), "{text}");
}

#[test]
fn a_broken_line_does_not_hide_the_problems_after_it() {
    let bad = GOOD.replace("nodes = [\"n1\", \"n2\"]", "nodes = [\"n1\", \"n2\"").replace("eth0", "");
    let found = lines(&bad);
    assert!(found.len() >= 2 && found[0] == 2, "{}", problems(&bad));
}

#[test]
fn the_remedy_for_a_misplaced_key_names_the_kinds_that_accept_it() {
    let text = problems(&GOOD.replace("device = \"eth0\"", "device = \"eth0\"\nuser = \"x\"")).to_string();
    assert!(
        text.contains("only a program resource, a postgresql resource, a redis resource or a mariadb resource accepts"),
        "{text}"
    );
}

#[test]
fn resources_of_one_kind_are_numbered_and_names_are_unique() {
    let more = format!("{GOOD}\n[[resource]]\nkind = \"program\"\ncommand = [\"/bin/y\"]\n");
    let package = parse("p", &more).unwrap();
    assert_eq!(package.resources[2].name.as_str(), "program-2");
    let twice = more.replace("kind = \"program\"", "kind = \"program\"\nname = \"web\"");
    assert!(problems(&twice).to_string().contains("already named 'web'"));
}

#[test]
fn a_duplicate_address_is_refused() {
    let again = "\n[[resource]]\nkind = \"ip\"\naddress = \"10.0.0.100/24\"\ndevice = \"eth1\"\n";
    assert!(problems(&format!("{GOOD}{again}")).to_string().contains("already"));
}

/// Single mistakes: the text to replace in `GOOD`, its replacement, and the expected line and message. Each must yield
/// exactly one problem, without follow-on errors.
const MISTAKES: &[(&str, &str, usize, &str)] = &[
    ("name = \"testpkg1\"\n", "\n", 1, "needs 'name'"),
    ("\"testpkg1\"", "\"-x\"", 1, "is not a valid name"),
    ("\"testpkg1\"", "7", 1, "'name' must be a string, not an integer"),
    ("\"testpkg1\"", "testpkg1", 1, "write name = \"testpkg1\""),
    ("\"testpkg1\"", "\"testpkg1", 1, "closing quote"),
    ("name = ", "name: ", 1, "write name = \"testpkg1\""),
    ("name = ", "name ", 1, "key = value"),
    ("\"testpkg1\"", "\"a\\u0000b\"", 1, "NUL byte"),
    ("\"n1\", \"n2\"", "\"n1\", \"n1\"", 2, "listed twice"),
    ("\"n1\", \"n2\"", "", 2, "no node could ever own"),
    ("\"n1\", \"n2\"", "\"n1\", 2", 2, "'nodes' must be a string, not an integer"),
    ("[\"n1\", \"n2\"]", "\"n1\"", 2, "must be a list"),
    ("\"n2\"]", "\"n2\"", 2, "end it with ]"),
    ("\"n1\", \"n2\"]", "\n\"n1\",\n\"n2\" # both\n", 2, "end it with ]"),
    ("[[resource]]\nkind = \"ip\"", "[[resource\nkind = \"ip\"", 4, "write [[resource]]"),
    ("kind = \"ip\"\n", "\n", 4, "needs 'kind'"),
    ("kind = \"ip\"", "type = \"Filesystem\"", 5, "write kind = \"filesystem\""),
    ("kind = \"ip\"", "kind = \"IP\"", 5, "did you mean 'ip'?"),
    ("kind = \"ip\"", "Kind = \"ip\"", 5, "did you mean 'kind'?"),
    ("address = ", "adress = ", 7, "did you mean 'address'?"),
    ("10.0.0.100/24", "10.0.0.100", 6, "\"10.0.0.100/24\""),
    ("\"10.0.0.100/24\"", "10.0.0.100/24", 6, "write address = \"10.0.0.100/24\""),
    ("\"eth0\"", "\"eth0/1\"", 7, "not an interface name"),
    ("\"eth0\"", "\"lo\"", 7, "loopback"),
    ("\"eth0\"", "\"sixteen-letters-\"", 7, "longer than"),
    ("\"eth0\"", "\"eth0\"\nnodes = [\"n1\"]", 8, "above the first [[resource]]"),
    ("\"eth0\"", "\"eth0\"\nstart_timeout = 30", 8, "write start_timeout = \"30s\""),
    ("\"eth0\"", "\"eth0\"\nstop_timeout = \"100d\"", 8, "between 100ms and 1day"),
    ("[\"/usr/sbin/x\", \"-f\"]", "\"/usr/sbin/x -f\"", 11, "write command = [\"/usr/sbin/x\", \"-f\"]"),
    ("\"/usr/sbin/x\", \"-f\"", "", 11, "is empty"),
    ("\"/usr/sbin/x\"", "\"x\"", 11, "command -v x"),
    ("\"-f\"", "\"\\u0000\"", 11, "NUL byte"),
    ("\"-f\"]", "\"-f\"", 11, "end it with ]"),
    ("\"-f\"]", "\"-f\"]\nuser = \"a:b\"", 12, "not a valid user name"),
    ("\"-f\"]", "\"-f\"]\nstop_signal = \"SIGKIL\"", 12, "not a valid stop signal"),
    ("\"-f\"]", "\"-f\"]\nstop_signal = 0", 12, "not a valid stop signal"),
    ("\"-f\"]", "\"-f\"]\nrestarts = -1", 12, "from 0 to 1000"),
    ("\"-f\"]", "\"-f\"]\nworking_directory = \"srv\"", 12, "absolute"),
    ("\"-f\"]", "\"-f\"]\nenvironment = { PKG_TOKEN = \"1\" }", 12, "reserved for pkgctl"),
    ("\"-f\"]", "\"-f\"]\nenvironment = { A = 1 }", 12, "write A = \"1\""),
    ("\"-f\"]", "\"-f\"]\nenvironment = { A = \"1\"", 12, "end it with }"),
    ("\"-f\"]", "\"-f\"]\nkind = \"ip\"", 12, "duplicate key"),
    ("\"-f\"]", "\"-f\"]\ncheck = { tcp = localhost:80 }", 12, "every string in the table in quotes"),
];

#[test]
fn a_package_key_below_any_header_is_to_be_moved_up() {
    let advises =
        |text: &str| problems(text).problems.iter().any(|problem| problem.remedy.contains("move it above the first"));
    for table in ["", "[resource.check]\ntcp = '127.0.0.1:80'", "[resource.environment]", "[needs]"] {
        for line in ["autostart = false", "with = ['db']"] {
            assert!(advises(&format!("{GOOD}{table}\n{line}\n")), "{table} {line}");
        }
    }
    assert!(!advises(&format!("{GOOD}environment = {{ priority = 5 }}\n")));
    assert!(parse("p", &format!("{GOOD}[resource.environment]\npriority = '5'\n")).is_ok());
}

#[test]
fn every_mistake_yields_one_problem_with_its_line_and_remedy() {
    for (from, to, line, words) in MISTAKES {
        assert!(GOOD.contains(from), "{from}");
        let bad = GOOD.replacen(from, to, 1);
        let found = problems(&bad);
        let text = found.to_string();
        // A misspelt required key yields two problems: the unknown key and the missing one.
        let misspelt = usize::from(*words == "did you mean 'address'?");
        assert_eq!(found.count(), 1 + misspelt, "{bad}\n{text}");
        assert!(text.contains(words), "'{words}' is not in\n{text}");
        if misspelt == 0 {
            assert_eq!(found.problems[0].line, *line, "{text}");
        }
    }
}

#[test]
fn mistakes_in_one_file_do_not_hide_each_other() {
    let mistakes =
        ["name: testpkg1", "nodes = [n1, \"n2\"", "", "[[resource", "kind = \"ip\"", "address = 10.0.0.100/24"];
    let more =
        ["device = \"eth0:1\"", "[[resource]]", "kind = \"program\"", "command = [", "\"/bin/x\"", "user = \"a b\""];
    let end = ["environment = { A = \"1\"", "stop_signal = \"STOP\"", "[[resource]]", "kind = \"unit\""];
    let bad = [&mistakes[..], &more[..], &end[..]].concat().join("\n");
    assert_eq!(lines(&bad), [1, 2, 4, 6, 7, 10, 12, 13, 14, 15, 16], "{}", problems(&bad));
}

#[test]
fn a_kind_that_is_misspelt_hides_nothing_else_of_its_resource() {
    for kind in ["kind = \"Systemd\"", "Kind = \"systemd\"", "KIND = \"SYSTEMD\""] {
        let bad = format!("name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\n{kind}\nunit = 7\nstart_timeout = 30\n");
        assert_eq!(lines(&bad), [4, 5, 6], "{}", problems(&bad));
    }
}

#[test]
fn findings_for_the_valid_part_of_a_file_are_merged_in_line_order() {
    let text = "name = \"P!\"\nnodes = [\"n1\", \"n 2\", \"n1\",\n\"n9\"]\n[[resource]]\nkind = \"ip\"\naddress = \"x\"\ndevice = \"eth0\"\n\
                [[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n[[resource]]\nkind = \"program\"\n";
    let [name, n1, n9] = ["p", "n1", "n9"].map(str::to_owned);
    let name = PackageName::new(name).unwrap();
    let n1 = NodeName::new(n1).unwrap();
    let n9 = NodeName::new(n9).unwrap();
    let sound = parse_sound_part(text, &name).unwrap();
    assert_eq!((&sound.name, &sound.nodes[..]), (&name, &[n1, n9.clone()][..]));
    assert_eq!(sound.resources.iter().map(|one| one.name.as_str()).collect::<Vec<_>>(), ["program"]);
    let found = NodeProblem {
        resource: sound.resources[0].name.clone(),
        key: "command".to_owned(),
        what: "there is no /x".to_owned(),
        remedy: "install it".to_owned(),
        wrong: false,
        prevents_start: false,
    };
    let all = located("p.toml", text, &[("n1".to_owned(), found)], &[&n9]).unwrap();
    assert_eq!(all.problems.iter().map(|problem| problem.line).collect::<Vec<_>>(), [1, 2, 2, 3, 6, 10, 11], "{all}");
    assert!(parse_sound_part("[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n", &name).is_none());
}

#[test]
fn a_finding_is_located_correctly_after_a_resource_that_is_not_a_table() {
    let text = "name = \"p\"\nnodes = [\"n1\"]\nresource = [\n\"x\",\n{ kind = \"program\", command = [\"/x\"] },\n]\n";
    let found = NodeProblem {
        resource: ResourceName::new("program").unwrap(),
        key: "command".to_owned(),
        what: "there is no /x".to_owned(),
        remedy: "install it".to_owned(),
        wrong: false,
        prevents_start: false,
    };
    let all = located("p.toml", text, &[("n1".to_owned(), found)], &[]).unwrap();
    assert_eq!(all.problems.iter().map(|problem| problem.line).collect::<Vec<_>>(), [4, 5]);
}

#[test]
fn a_synonym_takes_precedence_over_the_key_of_another_kind() {
    let text = "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"script\"\ncommand = \"/x\"\n";
    assert!(problems(text).to_string().contains("did you mean 'script'?"));
}

#[test]
fn a_duplicate_address_is_found_even_in_an_invalid_resource() {
    let again = "\n[[resource]]\nkind = \"ip\"\naddress = \"10.0.0.100/16\"\ndevice = \"\"\n";
    assert_eq!(lines(&format!("{GOOD}{again}")), [15, 16]);
}

/// A file with the maximum number of resources, and a description that fills it to the size limit.
fn largest(filling: &str) -> String {
    let resource = "[[resource]]\nkind = \"program\"\ncommand = [\"/x\"]\n".repeat(RESOURCES_MAX);
    let text = format!("name = \"p\"\nnodes = [\"n1\"]\n{resource}");
    let rest = crate::package::file::sheet::FILE_MAX_BYTES - text.len() - 30;
    format!("description = \"{}\"\n{text}", filling.repeat(rest / filling.len()))
}

#[test]
fn the_largest_file_gives_a_definition_that_every_check_accepts() {
    let package = parse("p", &largest("d")).unwrap();
    assert_eq!(crate::package::check(&package), Vec::<String>::new());
}

#[test]
fn the_largest_definition_fits_into_a_record_of_the_store() {
    // The store keeps values of 64 KiB and more in files of their own, which it never syncs.
    const RECORD_MAX_BYTES: usize = 64 << 10;
    let package = parse("p", &largest("d")).unwrap();
    assert!(rmp_serde::to_vec_named(&package).unwrap().len() < RECORD_MAX_BYTES * 3 / 4);
}

#[test]
fn a_definition_that_outgrows_its_limit_when_written_out_is_refused_with_its_file() {
    // An escape character takes two bytes here and six when it is written out.
    let found = problems(&largest("\\e"));
    assert!(found.to_string().contains("written out"), "{found}");
}

#[test]
fn a_thousand_problems_are_counted_and_fifty_listed() {
    let found = problems(&"x = 1\n".repeat(1000));
    assert_eq!(found.problems.len(), crate::package::problem::PROBLEMS_MAX);
    assert!(found.count() >= 999, "{found}");
}

const WITH_STORAGE: &str = r#"name = "db"
nodes = ["n1", "n2"]

[[resource]]
kind = "lun"
device = "/dev/disk/by-id/wwn-0x5000"

[[resource]]
kind = "filesystem"
device = "/dev/disk/by-id/wwn-0x5000-part1"
mount = "/srv/db"
type = "ext4"
options = ["noatime"]
"#;

#[test]
fn a_filesystem_on_a_lun_is_fenced_by_default() {
    let package = parse("db.toml", WITH_STORAGE).unwrap();
    let Kind::Filesystem(filesystem) = &package.resources[1].kind else { panic!("not a filesystem") };
    assert_eq!((filesystem.fsck, filesystem.unfenced, filesystem.options.len()), (false, false, 1));
    let Kind::Lun(lun) = &package.resources[0].kind else { panic!("not a lun") };
    assert!(lun.abort && !lun.preempt_foreign);
    assert_eq!(crate::package::check(&package), Vec::<String>::new());
    assert!(package.resources.iter().all(|resource| package.guarantee(resource) == Guarantee::Storage));
}

#[test]
fn a_filesystem_without_a_lun_must_set_unfenced() {
    let bare = WITH_STORAGE.replace("[[resource]]\nkind = \"lun\"\ndevice = \"/dev/disk/by-id/wwn-0x5000\"\n", "");
    let found = problems(&bare);
    assert_eq!((found.count(), found.problems[0].line), (1, 7), "{found}");
    assert!(found.to_string().contains("the old node could still write to"), "{found}");
    let package = parse("p", &format!("{bare}unfenced = true\n")).unwrap();
    assert_eq!(package.guarantee(&package.resources[0]), Guarantee::Nothing);
}

#[test]
fn a_filesystem_may_lie_on_a_volume_group_on_luns() {
    let group = "[[resource]]\nkind = \"volume_group\"\ngroup = \"vg1\"\n\n";
    let second = WITH_STORAGE.replace("device = \"/dev/disk/by-id/wwn-0x5000-part1\"", "device = \"/dev/vg1/data\"");
    let (lun, filesystem) = second.rsplit_once("[[resource]]").unwrap();
    let package = parse("p", &format!("{lun}{group}[[resource]]{filesystem}")).unwrap();
    assert!(package.resources.iter().all(|resource| package.guarantee(resource) == Guarantee::Storage));

    let (head, _) = WITH_STORAGE.split_once("[[resource]]").unwrap();
    let bare = format!("{head}{group}[[resource]]{filesystem}");
    let found = problems(&bare);
    assert!(found.count() == 1 && found.to_string().contains("no lun or drbd resource precedes"), "{found}");
    let package = parse("p", &bare.replace("\"vg1\"\n", "\"vg1\"\nunfenced = true\n")).unwrap();
    assert!(package.resources.iter().all(|resource| package.guarantee(resource) == Guarantee::Nothing));
}

/// Like [`MISTAKES`], for `WITH_STORAGE`.
const STORAGE_MISTAKES: &[(&str, &str, usize, &str)] = &[
    ("options = [\"noatime\"]\n", "unfenced = true\n", 13, "is on a lun, drbd or volume_group resource"),
    ("[\"noatime\"]", "\"noatime\"", 13, "must be a list"),
    ("[\"noatime\"]", "[\"noatime,nodev\"]", 13, "\"noatime\", \"nodev\""),
    ("[\"noatime\"]", "[\"_netdev\"]", 13, "for fstab"),
    ("[\"noatime\"]", "[\"\"]", 13, "not a valid mount option"),
    ("\"ext4\"", "\"nfs\"", 12, "not the type of a filesystem on a block device"),
    ("\"ext4\"", "\"EXT 4\"", 12, "not a valid filesystem type"),
    ("type = \"ext4\"\n", "type = \"ext4\"\nfsck = \"yes\"\n", 13, "write fsck = true"),
    ("\"/srv/db\"", "\"srv/db\"", 11, "absolute"),
    ("\"/srv/db\"", "\"/srv//db\"", 11, "not a normalized path"),
    ("\"/srv/db\"", "\"/\"", 11, "system directory"),
    ("\"/srv/db\"", "\"/proc/x\"", 11, "system directory"),
    ("\"/srv/db\"", "\"/srv/my db\"", 11, "whitespace"),
    ("mount = \"/srv/db\"\n", "\n", 8, "needs 'mount'"),
    (
        "device = \"/dev/disk/by-id/wwn-0x5000\"\n",
        "device = \"/dev/disk/by-id/wwn-0x5000\"\nmount = \"/x\"\n",
        7,
        "only a filesystem resource",
    ),
    (
        "device = \"/dev/disk/by-id/wwn-0x5000\"\n",
        "device = \"/dev/disk/by-id/wwn-0x5000\"\nabort = 1\n",
        7,
        "true or false",
    ),
];

#[test]
fn every_storage_mistake_yields_one_problem_with_its_line_and_remedy() {
    for (from, to, line, words) in STORAGE_MISTAKES {
        assert!(WITH_STORAGE.contains(from), "{from}");
        let found = problems(&WITH_STORAGE.replacen(from, to, 1));
        let text = found.to_string();
        assert_eq!((found.count(), found.problems[0].line), (1, *line), "{text}");
        assert!(text.contains(words), "'{words}' is not in\n{text}");
    }
}

#[test]
fn storage_conflicts_between_resources_are_reported() {
    let second = "[[resource]]\nkind = \"filesystem\"\nunfenced = true\ntype = \"xfs\"\n";
    for (more, words) in [
        (format!("{second}device = \"/dev/vg/x\"\nmount = \"/srv/db\"\n"), "mount point of an earlier resource"),
        (format!("{second}device = \"/dev/vg/x\"\nmount = \"/srv\"\n"), "would hide '/srv/db'"),
        (
            "[[resource]]\nkind = \"lun\"\ndevice = \"/dev/disk/by-id/wwn-0x5000-part1\"\n".to_owned(),
            "of an earlier lun",
        ),
    ] {
        let found = problems(&format!("{WITH_STORAGE}{more}"));
        assert_eq!(found.count(), 1, "{found}");
        assert!(found.to_string().contains(words), "{found}");
    }
    let (head, tail) = WITH_STORAGE.split_at(WITH_STORAGE.find("[[resource]]").unwrap());
    let (lun, filesystem) = tail.split_at(tail.rfind("[[resource]]").unwrap());
    let found = problems(&format!("{head}{filesystem}{lun}"));
    assert!(found.count() == 1 && found.to_string().contains("put it above the filesystem"), "{found}");
}

#[test]
fn an_every_node_resource_needs_processes_and_must_not_check_the_floating_ip() {
    let everywhere = |more: &str| format!("{GOOD}on = \"every-node\"\n{more}");
    let package = parse("testpkg1.toml", &everywhere("check = { tcp = \"127.0.0.1:80\" }\n")).unwrap();
    assert_eq!(package.resources.iter().map(|r| r.on).collect::<Vec<_>>(), [On::Owner, On::EveryNode]);
    assert_eq!(parse("testpkg1.toml", &crate::package::to_toml(&package)).unwrap(), package);

    let found = problems(&everywhere("check = { tcp = \"10.0.0.100:80\" }\n")).to_string();
    assert!(found.contains("10.0.0.100 is the floating IP") && found.contains("127.0.0.1:80"), "{found}");
    let found = problems(&GOOD.replace("device = ", "on = \"every-node\"\ndevice = ")).to_string();
    assert!(found.contains("on one node at a time"), "{found}");
    let found = problems(&everywhere("").replace("every-node", "all")).to_string();
    assert!(found.contains("'on' cannot be 'all'") && found.contains("every-node"), "{found}");
}
