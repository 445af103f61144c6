//! Agents that are refused, each with the reason and what to use instead. docs/reference/ocf-agents.md has all that there are.
//!
//! What an agent starts ends with its leash. What it has the kernel or another daemon do would outlast the lease, and there is
//! no Pacemaker here that promotes one of several nodes or reads its attributes.

/// Refused agents that `unfenced = true` admits.
pub(super) const ALLOWED_IF_UNFENCED: [&str; 2] = ["heartbeat:docker", "heartbeat:docker-compose"];

/// By `PROVIDER:TYPE`.
pub const NOT_HERE: &[(&str, &str)] = &[
    (
        "heartbeat:aliyun-vpc-move-ip",
        "its address outlasts the lease; use kind = \"ip\", and a script for the cloud's route",
    ),
    (
        "heartbeat:aws-vpc-move-ip",
        "its address outlasts the lease; use kind = \"ip\", and a script for the cloud's route",
    ),
    ("heartbeat:azure-events", "it empties nodes through Pacemaker; have a script call `pkgctl move` at such an event"),
    (
        "heartbeat:azure-events-az",
        "it empties nodes through Pacemaker; have a script call `pkgctl move` at such an event",
    ),
    ("heartbeat:ClusterMon", "it shows Pacemaker's status; `pkgctl status --json` has this cluster's"),
    ("heartbeat:clvm", "it is a part of Corosync's stack; use kind = \"volume_group\", which is active on one node"),
    (
        "heartbeat:conntrackd",
        "it works by promotion; run conntrackd on every node, and call it with -c, -f, -R and -B in a script",
    ),
    ("heartbeat:crypt", "its device outlasts the lease; open it at boot on every node"),
    ("heartbeat:CTDB", "it is a cluster of its own"),
    ("heartbeat:docker", "dockerd runs the container outside the lease; use heartbeat:podman, or set unfenced = true"),
    (
        "heartbeat:docker-compose",
        "dockerd runs the containers outside the lease; use heartbeat:podman for each, or set unfenced = true",
    ),
    (
        "heartbeat:ethmonitor",
        "it writes an attribute for Pacemaker's rules, which nothing reads here; a node whose interface has no link is chosen last anyway",
    ),
    ("heartbeat:Evmsd", "it serves volumes that outlast the lease; use kind = \"volume_group\""),
    ("heartbeat:EvmsSCC", "its volumes outlast the lease; use kind = \"volume_group\""),
    ("heartbeat:exportfs", "its export outlasts the lease; use an NFS server that is a program: ganesha.nfsd -F"),
    ("heartbeat:Filesystem", "use kind = \"filesystem\", whose mount every program sees and whose LUN can be fenced"),
    ("heartbeat:galera", "its nodes elect among themselves; run them with on = \"every-node\""),
    (
        "heartbeat:gcp-vpc-move-ip",
        "its address outlasts the lease; use kind = \"ip\", and a script for the cloud's route",
    ),
    (
        "heartbeat:gcp-vpc-move-route",
        "its address outlasts the lease; use kind = \"ip\", and a script for the cloud's route",
    ),
    ("heartbeat:ICP", "its reservation outlasts the lease; use kind = \"lun\""),
    ("heartbeat:iface-bridge", "its interface outlasts the lease; make it at boot on every node"),
    ("heartbeat:iface-macvlan", "its interface outlasts the lease; make it at boot on every node"),
    ("heartbeat:iface-vlan", "its interface outlasts the lease; make it at boot on every node"),
    ("heartbeat:IPaddr", "use kind = \"ip\", which ends with the lease"),
    ("heartbeat:IPaddr2", "use kind = \"ip\", which ends with the lease"),
    ("heartbeat:ipsec", "its tunnel is the kernel's, and outlasts the lease"),
    ("heartbeat:IPsrcaddr", "use kind = \"ip\"; programs bind to the address that they are to speak from"),
    ("heartbeat:IPv6addr", "use kind = \"ip\", which ends with the lease"),
    ("heartbeat:iscsi", "its session outlasts the lease; log in at boot on every node, and use kind = \"lun\""),
    (
        "heartbeat:iSCSILogicalUnit",
        "its target is the kernel's, and outlasts the lease; use one that is a program: tgtd -f",
    ),
    ("heartbeat:iSCSITarget", "its target is the kernel's, and outlasts the lease; use one that is a program: tgtd -f"),
    (
        "heartbeat:ldirectord",
        "its services are the kernel's, and outlast the lease; use a balancer that is a program: haproxy, nginx",
    ),
    ("heartbeat:LinuxSCSI", "its disk stays with the kernel; have it there on every node, and use kind = \"lun\""),
    ("heartbeat:LVM", "its volumes outlast the lease; use kind = \"volume_group\""),
    ("heartbeat:LVM-activate", "its volumes outlast the lease; use kind = \"volume_group\""),
    (
        "heartbeat:lvmlockd",
        "it is a part of Corosync's stack; use kind = \"volume_group\", which is active on one node",
    ),
    ("heartbeat:lxd-info", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("heartbeat:machine-info", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("heartbeat:ManageRAID", "its array outlasts the lease; use kind = \"volume_group\", which mirrors too"),
    (
        "heartbeat:ManageVE",
        "its container is the kernel's, and outlasts the lease; use heartbeat:podman or heartbeat:lxc",
    ),
    ("heartbeat:mariadb", "it starts only where one of several nodes is promoted; use heartbeat:mysql, which runs one"),
    ("heartbeat:mdraid", "its array outlasts the lease; use kind = \"volume_group\", which mirrors too"),
    ("heartbeat:mpathpersist", "its reservation outlasts the lease; use kind = \"lun\""),
    ("heartbeat:nfsnotify", "it needs an rpc.statd outside of its leash, where it sees none"),
    (
        "heartbeat:nfsserver",
        "its server is the kernel's, and outlasts the lease; use one that is a program: ganesha.nfsd -F",
    ),
    ("heartbeat:NodeUtilization", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("heartbeat:nvmet-namespace", "its target is the kernel's, and outlasts the lease"),
    ("heartbeat:nvmet-port", "its target is the kernel's, and outlasts the lease"),
    ("heartbeat:nvmet-subsystem", "its target is the kernel's, and outlasts the lease"),
    ("heartbeat:ocivip", "its address outlasts the lease; use kind = \"ip\", and a script for the cloud's part"),
    (
        "heartbeat:openstack-cinder-volume",
        "it reads Pacemaker's attributes; have a script call `openstack server add volume`",
    ),
    (
        "heartbeat:openstack-floating-ip",
        "it reads Pacemaker's attributes; have a script call `openstack floating ip set`",
    ),
    ("heartbeat:openstack-info", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    (
        "heartbeat:openstack-virtual-ip",
        "it reads Pacemaker's attributes; use kind = \"ip\", and allow the address on every node's port",
    ),
    ("heartbeat:oraasm", "init starts Oracle's ohasd, which outlasts the lease"),
    ("heartbeat:ovsmonitor", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    (
        "heartbeat:pingd",
        "it writes an attribute for Pacemaker's rules, which nothing reads here; use kind = \"script\" with a `status` that pings",
    ),
    (
        "heartbeat:portblock",
        "its rules outlast the lease; put the ip last in the file, and it answers nobody before the rest runs",
    ),
    ("heartbeat:rabbitmq-cluster", "its nodes elect among themselves; run them with on = \"every-node\""),
    ("heartbeat:rabbitmq-server-ha", "its nodes elect among themselves; run them with on = \"every-node\""),
    ("heartbeat:Raid1", "its array outlasts the lease; use kind = \"volume_group\", which mirrors too"),
    ("heartbeat:rkt", "systemd starts its container, which outlasts the lease; use heartbeat:podman"),
    ("heartbeat:Route", "its route outlasts the lease; set it at boot on every node"),
    (
        "heartbeat:SAPDatabase",
        "SAP's host agent starts its database, and outlasts the lease; use the agent of the database: heartbeat:db2, heartbeat:oracle, heartbeat:sybaseASE",
    ),
    (
        "heartbeat:SAPInstance",
        "where systemd runs sapstartsrv, the instance is a child of that, and outlasts the lease",
    ),
    ("heartbeat:scsi2reservation", "its reservation outlasts the lease; use kind = \"lun\""),
    ("heartbeat:SendArp", "use kind = \"ip\", which announces its address itself"),
    ("heartbeat:ServeRAID", "its reservation outlasts the lease; use kind = \"lun\""),
    (
        "heartbeat:sfex",
        "it would restart the node; the lease does what its lock does, and kind = \"lun\" keeps others from the disk",
    ),
    ("heartbeat:sg_persist", "its reservation outlasts the lease; use kind = \"lun\""),
    (
        "heartbeat:smb-share",
        "an smbd outside serves its share, and outlasts the lease; run smbd -F with kind = \"program\"",
    ),
    ("heartbeat:Stateful", "it shows how promotion works, and nobody is promoted here; heartbeat:Dummy does without"),
    ("heartbeat:storage-mon", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("heartbeat:SysInfo", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    (
        "heartbeat:vdo-vol",
        "its volume outlasts the lease; use kind = \"volume_group\", whose volumes can be of type vdo",
    ),
    ("heartbeat:VIPArip", "its address outlasts the lease; use kind = \"ip\""),
    (
        "heartbeat:VirtualDomain",
        "libvirtd starts its guest, and outlasts the lease; run QEMU itself with kind = \"program\"",
    ),
    ("heartbeat:vmware", "its guest is VMware's, and outlasts the lease"),
    ("heartbeat:Xen", "its guest is the hypervisor's, and outlasts the lease"),
    (
        "heartbeat:Xinetd",
        "it cannot see an xinetd outside of its leash; run the service itself with kind = \"program\"",
    ),
    ("heartbeat:ZFS", "its pool outlasts the lease; use kind = \"volume_group\""),
    ("linbit:drbd", "its device outlasts the lease, and nobody is promoted here"),
    ("linbit:drbd-attr", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("pacemaker:attribute", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("pacemaker:ClusterMon", "it shows Pacemaker's status; `pkgctl status --json` has this cluster's"),
    ("pacemaker:controld", "it is a part of Corosync's stack"),
    ("pacemaker:HealthCPU", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("pacemaker:HealthIOWait", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("pacemaker:HealthSMART", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("pacemaker:ifspeed", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
    ("pacemaker:o2cb", "it is a part of Corosync's stack"),
    (
        "pacemaker:ping",
        "it writes an attribute for Pacemaker's rules, which nothing reads here; use kind = \"script\" with a `status` that pings",
    ),
    ("pacemaker:remote", "it is how Pacemaker reaches nodes outside of its cluster; let them join this one"),
    ("pacemaker:Stateful", "it shows how promotion works, and nobody is promoted here; heartbeat:Dummy does without"),
    ("pacemaker:SysInfo", "it writes an attribute for Pacemaker's rules, which nothing reads here"),
];
