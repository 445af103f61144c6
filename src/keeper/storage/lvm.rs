//! Parses LVM's reports and plans the takeover of a volume group. Runs no commands.

use std::collections::BTreeMap;

use serde::Deserialize;

pub(crate) use crate::host::block::lvm_system_id as system_id;

/// The report fields to request: all volume group fields that the installed LVM supports, and each device.
pub const FIELDS: &str = "vg_all,pv_name,pv_uuid,pv_missing";

/// A volume group as a node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// The owner's system ID; empty if there is none.
    owner: String,
    /// The local names of the devices that are present.
    pub devices: Vec<String>,
    /// The UUIDs of missing devices.
    missing: Vec<String>,
    /// Whether lvmlockd shares it among nodes.
    is_shared: bool,
    is_exported: bool,
    /// Whether the group is activated automatically at boot.
    is_autoactivated: bool,
}

#[derive(Deserialize)]
struct Reports {
    report: Vec<BTreeMap<String, Vec<Row>>>,
}

/// One device. Every row repeats the group's fields.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Row {
    vg_systemid: String,
    vg_shared: String,
    vg_clustered: String,
    vg_exported: String,
    vg_autoactivation: String,
    pv_name: String,
    pv_uuid: String,
    pv_missing: String,
}

/// Parses a boolean field, which LVM prints as a word or an empty string, or as a number if so configured.
fn is_true(field: &str) -> bool {
    !matches!(field, "" | "0" | "-1")
}

impl Group {
    /// Parses the output of `vgs --reportformat json` for [`FIELDS`]. Returns `None` if it contains no group.
    pub fn read(json: &str) -> Option<Self> {
        let reports: Reports = serde_json::from_str(json).ok()?;
        let rows: Vec<Row> = reports.report.into_iter().flat_map(BTreeMap::into_values).flatten().collect();
        let first = rows.first()?;
        let mut group = Self {
            owner: first.vg_systemid.clone(),
            is_shared: is_true(&first.vg_shared) || is_true(&first.vg_clustered),
            is_exported: is_true(&first.vg_exported),
            is_autoactivated: is_true(&first.vg_autoactivation),
            ..Self::default()
        };
        for row in rows {
            if is_true(&row.pv_missing) {
                group.missing.push(row.pv_uuid);
            } else {
                group.devices.push(row.pv_name);
            }
        }
        Some(group)
    }

    /// Why the node with system ID `own` cannot take over the group, with a remedy.
    pub fn obstacle(&self, own: &str) -> Option<String> {
        if self.is_shared {
            return Some(
                "the volume group is shared through lvmlockd, but a package needs a group that belongs to one node \
                 at a time; see 'vgchange --lock-type none'"
                    .to_owned(),
            );
        }
        if self.is_exported {
            return Some("the volume group is exported; import it with 'vgimport'".to_owned());
        }
        // Changing the owner needs all devices. The current owner can continue with a degraded mirror.
        (self.owner != own && !self.missing.is_empty()).then(|| {
            format!(
                "cannot take over the volume group because devices are missing on this node: {}. Check that each of \
                 its LUNs is mapped to this node (lsblk) and that LVM may use it (lvmdevices). Remove a permanently \
                 lost device with 'vgreduce --removemissing'",
                self.missing.join(", ")
            )
        })
    }

    /// The commands to run before activation, which assign the group to this node and disable autoactivation.
    pub fn changes(&self, name: &str, own: &str) -> Vec<Vec<String>> {
        let mut changes = Vec::new();
        if self.owner != own {
            let mut change = words(&["vgchange", "-y", "--systemid", own]);
            // Keep only the characters that LVM allows, because the ID is embedded in a configuration string.
            let old: String = self.owner.chars().filter(|c| c.is_ascii_alphanumeric() || "._-+".contains(*c)).collect();
            if !old.is_empty() {
                change.extend(["--config".to_owned(), format!("local/extra_system_ids=[\"{old}\"]")]);
            }
            changes.push(change);
        }
        if self.is_autoactivated {
            changes.push(words(&["vgchange", "--setautoactivation", "n"]));
        }
        for change in &mut changes {
            change.push(name.to_owned());
        }
        changes
    }
}

fn words(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// The volumes that should be active but are not, from lines of the form `name|active|skip activation`.
pub(crate) fn inactive(volumes: &str) -> Vec<&str> {
    let rows = volumes.lines().map(|line| line.trim().split('|').map(str::trim).collect::<Vec<_>>());
    let idle = rows.filter_map(|row| match row[..] {
        [name, active, skipped] if !is_true(active) && !is_true(skipped) => Some(name),
        _ => None,
    });
    idle.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group of `n1` on two devices, as LVM 2.03.16 writes it, most fields left out.
    const REPORT: &str = r#"
  {
      "report": [
          {
              "vg": [
                  {"vg_name":"vg1", "vg_exported":"", "vg_autoactivation":"enabled", "vg_clustered":"", "vg_shared":"", "vg_systemid":"n1", "vg_missing_pv_count":"0", "pv_name":"/dev/sda", "pv_uuid":"aaa", "pv_missing":""},
                  {"vg_name":"vg1", "vg_exported":"", "vg_autoactivation":"enabled", "vg_clustered":"", "vg_shared":"", "vg_systemid":"n1", "vg_missing_pv_count":"0", "pv_name":"/dev/sdb", "pv_uuid":"bbb", "pv_missing":""}
              ]
          }
      ]
  }
"#;

    fn changes(said: &str, own: &str) -> Vec<String> {
        Group::read(said).unwrap().changes("vg1", own).iter().map(|words| words.join(" ")).collect()
    }

    #[test]
    fn a_group_is_read_with_all_its_devices() {
        let group = Group::read(REPORT).unwrap();
        assert_eq!((group.owner.as_str(), group.devices.join(" ").as_str()), ("n1", "/dev/sda /dev/sdb"));
        assert_eq!(group.obstacle("n2"), None);
        for nothing in ["", "no json", r#"{"report":[{"vg":[]}]}"#] {
            assert_eq!(Group::read(nothing), None, "{nothing:?}");
        }
    }

    #[test]
    fn only_necessary_changes_are_planned() {
        let taken = "vgchange -y --systemid n2 --config local/extra_system_ids=[\"n1\"] vg1";
        let quiet = "vgchange --setautoactivation n vg1";
        assert_eq!(changes(REPORT, "n2"), [taken, quiet]);
        assert_eq!(changes(REPORT, "n1"), [quiet]);
        let is_off = REPORT.replace("enabled", "");
        assert_eq!(changes(&is_off, "n1"), Vec::<String>::new());
        // LVM before 2.03.12 does not know the setting.
        assert_eq!(changes(&REPORT.replace("vg_autoactivation", "vg_other"), "n2"), [taken]);
        assert_eq!(changes(&is_off.replace("\"n1\"", "\"\""), "n2"), ["vgchange -y --systemid n2 vg1"]);
    }

    #[test]
    fn an_impossible_takeover_is_refused_with_a_remedy() {
        let is_missing = REPORT
            .replace("/dev/sdb", "[unknown]")
            .replace("\"bbb\", \"pv_missing\":\"\"", "\"bbb\", \"pv_missing\":\"missing\"");
        let group = Group::read(&is_missing).unwrap();
        assert_eq!((group.devices.join(" ").as_str(), group.obstacle("n1")), ("/dev/sda", None));
        let others = [
            (is_missing.clone(), "missing on this node: bbb"),
            (REPORT.replace("\"vg_exported\":\"\"", "\"vg_exported\":\"exported\""), "vgimport"),
            (REPORT.replace("\"vg_shared\":\"\"", "\"vg_shared\":\"shared\""), "--lock-type none"),
        ];
        for (said, words) in others {
            let why = Group::read(&said).unwrap().obstacle("n2").unwrap_or_default();
            assert!(why.contains(words), "{words}: {why}");
        }
    }

    #[test]
    fn a_node_without_a_system_id_has_none() {
        assert_eq!(system_id("  system ID: n1\n"), Some("n1"));
        assert_eq!(system_id("  system ID: \n"), None);
        assert_eq!(system_id(""), None);
    }

    #[test]
    fn volumes_that_are_skipped_on_purpose_need_not_be_active() {
        let volumes = "  data|active|\n  log||\n  snapshot||skip activation\n";
        assert_eq!(inactive(volumes), ["log"]);
        assert_eq!(inactive(""), Vec::<&str>::new());
    }
}
