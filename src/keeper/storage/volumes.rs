//! Takes over, activates and deactivates LVM volume groups.
//!
//! Only the node whose system ID is in a group's metadata can activate it, even at boot. The package's owner writes its
//! ID after reserving the underlying LUNs, so a former owner cannot change it back.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::claims::Others;
use super::lvm::{FIELDS, Group, inactive, system_id};
use super::tool::{Ran, run};
use super::{Task, holders};
use crate::host::block::{self, DeviceNumber};
use crate::package::{VolumeGroupResource, group_of};

const LVM: &str = "lvm";
const MAPS: &str = "/sys/block";

/// Assigns the group to this node and activates all its volumes.
///
/// # Errors
/// The message includes a remedy. Some volumes may be active; [`stop`] deactivates them.
pub fn start(resource: &VolumeGroupResource, others: &Others) -> Result<(), String> {
    let name = &resource.group;
    let named = |why: String| format!("{name}: {why}");
    let own = own_id().map_err(named)?;
    let group = query_group(name).map_err(named)?;
    if !resource.unfenced {
        check_on_reserved_devices(&group, others).map_err(named)?;
    }
    match group.obstacle(&own) {
        Some(why) => return Err(named(why)),
        None => group.changes(name, &own).iter().try_for_each(|change| run_lvm(change).map(drop)).map_err(named)?,
    }
    activate(name).map_err(named)
}

/// This node's LVM system ID.
fn own_id() -> Result<String, String> {
    let said = run_lvm(&["systemid"])?;
    system_id(&said).map(str::to_owned).ok_or_else(|| {
        "LVM has no system ID on this node, which it needs to keep other nodes from using the volume group. Set \
         system_id_source = \"uname\" in the global section of /etc/lvm/lvm.conf on every node of the package"
            .to_owned()
    })
}

fn query_group(name: &str) -> Result<Group, String> {
    let arguments = ["vgs", "--foreign", "--shared", "--reportformat", "json", "-o", FIELDS, name];
    let ran = run(LVM, &arguments)?;
    Group::read(&ran.output).ok_or_else(|| {
        format!(
            "LVM cannot find the volume group on this node ({}). Check that its LUNs are mapped to this node (lsblk) \
             and that LVM may use them (lvmdevices, and filter in /etc/lvm/lvm.conf)",
            ran.error_text()
        )
    })
}

/// Checks that the group is entirely on the package's reserved devices. Otherwise another node could write to it.
fn check_on_reserved_devices(group: &Group, others: &Others) -> Result<(), String> {
    let luns = others.ours.iter().filter_map(|task| match task {
        Task::Lun { lun, .. } => block::number(Path::new(&lun.device)).ok(),
        Task::Filesystem(_) | Task::ForcedFilesystem(_) | Task::VolumeGroup(_) => None,
    });
    let mut luns: BTreeSet<DeviceNumber> = luns.collect();
    if luns.is_empty() {
        // A fenced group without a lun resource follows a drbd resource, which has one device.
        let first = group.devices.first().and_then(|device| block::number(Path::new(device)).ok());
        luns.extend(first.and_then(|number| block::drbd_beneath(number).pop_first()));
    }
    let is_reserved = |number| block::is_entirely_on(number, &luns);
    match group.devices.iter().find(|device| !block::number(Path::new(device)).is_ok_and(is_reserved)) {
        None => Ok(()),
        Some(device) => Err(format!(
            "physical volume {device} is not fully covered by the package's lun or drbd resources, so another node could \
             write to it. Add a [[resource]] with kind = \"lun\" before the volume group for each of its devices and \
             for each member of a RAID array. With DRBD, exclude its backing device with global_filter in \
             /etc/lvm/lvm.conf"
        )),
    }
}

fn activate(name: &str) -> Result<(), String> {
    run_lvm(&["vgchange", "-ay", name])?;
    // `vgchange` succeeds even if it activates nothing.
    let fields = "lv_name,lv_active,lv_skip_activation";
    let volumes = run_lvm(&["lvs", "--noheadings", "--separator", "|", "-o", fields, name])?;
    match inactive(&volumes)[..] {
        [] => Ok(()),
        ref idle => Err(format!(
            "LVM did not activate {}; check volume_list in the activation section of /etc/lvm/lvm.conf, which limits \
             the volumes that this node may activate",
            idle.join(", ")
        )),
    }
}

/// Runs an LVM command and returns its standard output.
fn run_lvm<S: AsRef<str>>(arguments: &[S]) -> Result<String, String> {
    let arguments: Vec<&str> = arguments.iter().map(AsRef::as_ref).collect();
    let ran = run(LVM, &arguments)?;
    match ran.code {
        Some(0) => Ok(ran.output),
        _ => Err(format!("'{}' failed with {}: {}", arguments.join(" "), ran.describe_exit(), ran.error_text())),
    }
}

/// Deactivates the group without force. Succeeds only when none of its volumes is active.
///
/// # Errors
/// A volume is in use; the message names its users.
pub fn stop(resource: &VolumeGroupResource) -> Result<(), String> {
    let name = &resource.group;
    if active(name).is_empty() {
        return Ok(());
    }
    let ended = run(LVM, &["vgchange", "-an", name]);
    if !matches!(&ended, Ok(Ran { code: Some(0), .. })) {
        // The devices are gone, or the group already belongs to the next owner. Only the kernel's maps remain.
        remove_maps(name);
    }
    if holders::patiently(|| active(name).is_empty().then_some(())).is_some() {
        return Ok(());
    }
    let left = active(name);
    let volumes: Vec<&str> = left.iter().map(|(map, _)| map.as_str()).collect();
    let who: BTreeSet<String> = left.iter().flat_map(|(_, device)| holders::of_device(device)).collect();
    let who: Vec<String> = who.into_iter().collect();
    Err(format!(
        "{name}: {} stays active because it is in use on this node{}. Stop whatever is using it",
        volumes.join(", "),
        holders::told(&who)
    ))
}

/// Undoes a failed start that found the group already active, and leaves it active. No other node may take the group
/// while it is in use here.
///
/// # Errors
/// A volume is in use; the message names its users.
pub fn leave(resource: &VolumeGroupResource) -> Result<(), String> {
    active(&resource.group).iter().try_for_each(|(map, device)| {
        holders::device_is_free(device).map_err(|why| {
            format!(
                "{}: {map}: {why}. The volume was active before the package started, so pkgctl does not deactivate it",
                resource.group
            )
        })
    })
}

/// Whether any of the group's volumes is active.
pub fn is_active(group: &str) -> bool {
    !active(group).is_empty()
}

/// Removes the group's unused device-mapper maps. Repeats while it makes progress, because maps can be stacked.
fn remove_maps(name: &str) {
    let mut left = usize::MAX;
    loop {
        let maps = active(name);
        if maps.is_empty() || maps.len() >= left {
            return;
        }
        left = maps.len();
        for (map, _) in maps {
            let _ = run("dmsetup", &["remove", &map]);
        }
    }
}

/// The map names and device paths of the group's active volumes.
fn active(group: &str) -> Vec<(String, PathBuf)> {
    let maps = fs::read_dir(MAPS).into_iter().flatten().flatten();
    let volumes = maps.filter_map(|map| {
        let read = |what: &str| fs::read_to_string(map.path().join("dm").join(what)).ok();
        let name = read("name")?.trim().to_owned();
        let is_ours = read("uuid")?.starts_with("LVM-") && group_of(&name).as_deref() == Some(group);
        is_ours.then(|| (name.clone(), Path::new("/dev/mapper").join(name)))
    });
    volumes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_is_not_active_needs_no_stop() {
        let resource = VolumeGroupResource { group: "pkgctl-none".to_owned(), unfenced: true };
        assert_eq!(stop(&resource), Ok(()));
    }
}
