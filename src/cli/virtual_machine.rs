//! Suggests the profile `vm` on a virtual machine, whose host can pause it for longer than a shorter lease.

use std::fs;

use super::client::Client;
use crate::engine::Profile;

/// Where the firmware names the machine. ARM processors have no `hypervisor` flag.
const FIRMWARE: [&str; 4] = [
    "/sys/class/dmi/id/sys_vendor",
    "/sys/class/dmi/id/product_name",
    "/sys/hypervisor/type",
    "/proc/device-tree/compatible",
];
const HYPERVISORS: [&str; 7] = ["QEMU", "KVM", "VMware", "Virtual Machine", "OpenStack", "xen", "dummy-virt"];

pub(super) const REMEDY: &str = "run `pkgctl tune --seconds 1 --apply vm`, which interrupts no package";

/// The risk, if the command runs on a node that is a virtual machine and the profile has a shorter lease than `vm`.
pub(super) fn short_lease(client: &Client, profile: Profile) -> Option<String> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let applies = profile.ttl() < Profile::Vm.ttl()
        && client.is_on_this_node()
        && is_virtual(&read("/proc/cpuinfo"), &FIRMWARE.map(read).concat());
    applies.then(|| {
        format!(
            "this node is a virtual machine, and a snapshot or migration can pause it for longer than its lease of {}, \
             which causes a failover; the profile `vm` has a lease of {}",
            profile.ttl(),
            Profile::Vm.ttl()
        )
    })
}

fn is_virtual(cpuinfo: &str, firmware: &str) -> bool {
    let flags = cpuinfo.lines().find(|line| line.starts_with("flags")).unwrap_or_default();
    flags.split_whitespace().any(|flag| flag == "hypervisor") || HYPERVISORS.iter().any(|name| firmware.contains(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_processor_or_the_firmware_shows_a_hypervisor() {
        assert!(is_virtual("processor\t: 0\nflags\t\t: fpu hypervisor lahf_lm\n", ""));
        assert!(is_virtual("Features\t: fp asimd\n", "QEMU\nKVM Virtual Machine\n"));
        assert!(!is_virtual("flags\t\t: fpu vmx\n", "Dell Inc.\nPowerEdge R650\n"));
    }
}
