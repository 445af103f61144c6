//! Unsupported OCF agents, each with the reason and an alternative. docs/reference/ocf-agents.md lists all agents.
//!
//! An agent's processes are killed with its leash, but state in the kernel or in another daemon would outlive the
//! lease. Other agents depend on Pacemaker for promotion or node attributes.

/// Refused agents that `unfenced = true` admits.
pub(super) const ALLOWED_IF_UNFENCED: [&str; 2] = ["heartbeat:docker", "heartbeat:docker-compose"];

/// The unsupported agents as `PROVIDER:TYPE`, each with its explanation.
pub const NOT_HERE: &[(&str, &str)] = &[
    (
        "heartbeat:aliyun-vpc-move-ip",
        "its address could stay active on the old node after a failover; use kind = \"ip\" and kind = \"cloud_ip\"",
    ),
    (
        "heartbeat:aws-vpc-move-ip",
        "its address could stay active on the old node after a failover; use kind = \"ip\" and kind = \"cloud_ip\"",
    ),
    (
        "heartbeat:azure-events",
        "it drains nodes through Pacemaker; use a script that calls `pkgctl move` on these events",
    ),
    (
        "heartbeat:azure-events-az",
        "it drains nodes through Pacemaker; use a script that calls `pkgctl move` on these events",
    ),
    ("heartbeat:ClusterMon", "it reports Pacemaker's status; use `pkgctl status --json`"),
    ("heartbeat:clvm", "it requires Corosync; use kind = \"volume_group\" (exclusive activation)"),
    (
        "heartbeat:conntrackd",
        "its promotion is not supported; run conntrackd on every node, and call it with -c, -f, -R and -B in a script",
    ),
    ("heartbeat:crypt", "its device could stay active on the old node after a failover; open it at boot on every node"),
    ("heartbeat:CTDB", "CTDB manages its own cluster"),
    (
        "heartbeat:docker",
        "dockerd runs the container, which could stay active on the old node after a failover; use kind = \
         \"container\", or set unfenced = true",
    ),
    (
        "heartbeat:docker-compose",
        "dockerd runs the containers, which could stay active on the old node after a failover; use kind = \
         \"container\" for each, or set unfenced = true",
    ),
    (
        "heartbeat:ethmonitor",
        "it only sets Pacemaker attributes; pkgctl already ranks nodes last if their link is down",
    ),
    (
        "heartbeat:Evmsd",
        "it serves volumes that could stay active on the old node after a failover; use kind = \"volume_group\"",
    ),
    (
        "heartbeat:EvmsSCC",
        "its volumes could stay active on the old node after a failover; use kind = \"volume_group\"",
    ),
    (
        "heartbeat:exportfs",
        "its export could stay active on the old node after a failover; use a userspace NFS server: ganesha.nfsd -F",
    ),
    (
        "heartbeat:Filesystem",
        "use kind = \"filesystem\", because this agent's mount would be invisible to other programs",
    ),
    ("heartbeat:galera", "the service runs its own elections; use kind = \"program\" with on = \"every-node\""),
    (
        "heartbeat:gcp-vpc-move-ip",
        "its address could stay active on the old node after a failover; use kind = \"ip\" and kind = \"cloud_ip\"",
    ),
    (
        "heartbeat:gcp-vpc-move-route",
        "its address could stay active on the old node after a failover; use kind = \"ip\" and kind = \"cloud_ip\"",
    ),
    ("heartbeat:ICP", "its reservation could stay active on the old node after a failover; use kind = \"lun\""),
    (
        "heartbeat:iface-bridge",
        "its interface could stay active on the old node after a failover; create it at boot on every node",
    ),
    (
        "heartbeat:iface-macvlan",
        "its interface could stay active on the old node after a failover; create it at boot on every node",
    ),
    (
        "heartbeat:iface-vlan",
        "its interface could stay active on the old node after a failover; create it at boot on every node",
    ),
    ("heartbeat:IPaddr", "use kind = \"ip\", which pkgctl disables on the old node before a failover"),
    ("heartbeat:IPaddr2", "use kind = \"ip\", which pkgctl disables on the old node before a failover"),
    ("heartbeat:ipsec", "its kernel tunnel could stay active on the old node after a failover"),
    ("heartbeat:IPsrcaddr", "use kind = \"ip\" with `source_for`"),
    ("heartbeat:IPv6addr", "use kind = \"ip\", which pkgctl disables on the old node before a failover"),
    (
        "heartbeat:iscsi",
        "its iSCSI session could stay active on the old node after a failover; log in at boot on every node, and use \
         kind = \"lun\"",
    ),
    (
        "heartbeat:iSCSILogicalUnit",
        "its kernel target could stay active on the old node after a failover; use a userspace target: tgtd -f",
    ),
    (
        "heartbeat:iSCSITarget",
        "its kernel target could stay active on the old node after a failover; use a userspace target: tgtd -f",
    ),
    (
        "heartbeat:ldirectord",
        "its IPVS rules could stay active on the old node after a failover; use a userspace load balancer: haproxy, \
         nginx",
    ),
    ("heartbeat:LinuxSCSI", "its disk stays attached; attach it on every node, and use kind = \"lun\""),
    ("heartbeat:LVM", "its volumes could stay active on the old node after a failover; use kind = \"volume_group\""),
    (
        "heartbeat:LVM-activate",
        "its volumes could stay active on the old node after a failover; use kind = \"volume_group\"",
    ),
    ("heartbeat:lvmlockd", "it requires Corosync; use kind = \"volume_group\" (exclusive activation)"),
    ("heartbeat:lxd-info", "it only sets Pacemaker attributes"),
    ("heartbeat:machine-info", "it only sets Pacemaker attributes"),
    (
        "heartbeat:ManageRAID",
        "its array could stay active on the old node after a failover; use kind = \"volume_group\" with LVM mirroring",
    ),
    (
        "heartbeat:ManageVE",
        "its container could stay active on the old node after a failover; use kind = \"container\" or heartbeat:lxc",
    ),
    ("heartbeat:mariadb", "use kind = \"mariadb\", or heartbeat:mysql for a single instance"),
    (
        "heartbeat:mdraid",
        "its array could stay active on the old node after a failover; use kind = \"volume_group\" with LVM mirroring",
    ),
    (
        "heartbeat:mpathpersist",
        "its reservation could stay active on the old node after a failover; use kind = \"lun\"",
    ),
    ("heartbeat:nfsnotify", "it needs rpc.statd, which is not visible from its PID namespace"),
    (
        "heartbeat:nfsserver",
        "its kernel server could stay active on the old node after a failover; use a userspace NFS server: \
         ganesha.nfsd -F",
    ),
    ("heartbeat:NodeUtilization", "it only sets Pacemaker attributes"),
    ("heartbeat:nvmet-namespace", "its kernel target could stay active on the old node after a failover"),
    ("heartbeat:nvmet-port", "its kernel target could stay active on the old node after a failover"),
    ("heartbeat:nvmet-subsystem", "its kernel target could stay active on the old node after a failover"),
    (
        "heartbeat:ocivip",
        "its address could stay active on the old node after a failover; use kind = \"ip\" and kind = \"cloud_ip\"",
    ),
    (
        "heartbeat:openstack-cinder-volume",
        "it reads Pacemaker's attributes; have a script call `openstack server add volume`",
    ),
    (
        "heartbeat:openstack-floating-ip",
        "it reads Pacemaker's attributes; have a script call `openstack floating ip set`",
    ),
    ("heartbeat:openstack-info", "it only sets Pacemaker attributes"),
    (
        "heartbeat:openstack-virtual-ip",
        "it reads Pacemaker's attributes; use kind = \"ip\", and allow the address on every node's port",
    ),
    ("heartbeat:oraasm", "init starts Oracle's ohasd, which could stay active on the old node after a failover"),
    ("heartbeat:ovsmonitor", "it only sets Pacemaker attributes"),
    ("heartbeat:pingd", "it only sets Pacemaker attributes; use the package key `ping`"),
    (
        "heartbeat:portblock",
        "its rules could stay active on the old node after a failover; put the ip resource last, so that it starts \
         after the service",
    ),
    (
        "heartbeat:rabbitmq-cluster",
        "the service runs its own elections; use kind = \"program\" with on = \"every-node\"",
    ),
    (
        "heartbeat:rabbitmq-server-ha",
        "the service runs its own elections; use kind = \"program\" with on = \"every-node\"",
    ),
    (
        "heartbeat:Raid1",
        "its array could stay active on the old node after a failover; use kind = \"volume_group\" with LVM mirroring",
    ),
    (
        "heartbeat:rkt",
        "systemd starts its container, which could stay active on the old node after a failover; use kind = \
         \"container\"",
    ),
    (
        "heartbeat:Route",
        "its route could stay active on the old node after a failover; use kind = \"ip\" with `routes`",
    ),
    (
        "heartbeat:SAPDatabase",
        "SAP's host agent runs the database, which could stay active on the old node after a failover; use \
         heartbeat:db2, heartbeat:oracle or heartbeat:sybaseASE",
    ),
    (
        "heartbeat:SAPInstance",
        "if systemd runs sapstartsrv, the instance is its child and could stay active on the old node after a \
         failover",
    ),
    (
        "heartbeat:scsi2reservation",
        "its reservation could stay active on the old node after a failover; use kind = \"lun\"",
    ),
    ("heartbeat:SendArp", "use kind = \"ip\", which announces its address itself"),
    ("heartbeat:ServeRAID", "its reservation could stay active on the old node after a failover; use kind = \"lun\""),
    ("heartbeat:sfex", "it would reboot the node; pkgctl needs no disk lock, and kind = \"lun\" fences the disk"),
    ("heartbeat:sg_persist", "its reservation could stay active on the old node after a failover; use kind = \"lun\""),
    (
        "heartbeat:smb-share",
        "an external smbd serves the share and could stay active on the old node after a failover; run smbd -F with \
         kind = \"program\"",
    ),
    ("heartbeat:Stateful", "it requires promotion; set replication = \"async\", or use heartbeat:Dummy"),
    ("heartbeat:storage-mon", "it only sets Pacemaker attributes"),
    ("heartbeat:SysInfo", "it only sets Pacemaker attributes"),
    (
        "heartbeat:vdo-vol",
        "its volume could stay active on the old node after a failover; use kind = \"volume_group\" with VDO volumes",
    ),
    ("heartbeat:VIPArip", "its address could stay active on the old node after a failover; use kind = \"ip\""),
    (
        "heartbeat:VirtualDomain",
        "libvirtd runs the guest, which could stay active on the old node after a failover; run QEMU directly with \
         kind = \"program\"",
    ),
    ("heartbeat:vmware", "VMware runs the guest, which could stay active on the old node after a failover"),
    ("heartbeat:Xen", "the hypervisor runs the guest, which could stay active on the old node after a failover"),
    (
        "heartbeat:Xinetd",
        "xinetd is outside the agent's PID namespace; run the service directly with kind = \"program\"",
    ),
    ("heartbeat:ZFS", "its pool could stay active on the old node after a failover; use kind = \"volume_group\""),
    ("linbit:drbd", "its device could stay active on the old node after a failover; use `kind = \"drbd\"`"),
    ("linbit:drbd-attr", "it only sets Pacemaker attributes"),
    ("pacemaker:attribute", "it only sets Pacemaker attributes"),
    ("pacemaker:ClusterMon", "it reports Pacemaker's status; use `pkgctl status --json`"),
    ("pacemaker:controld", "it requires Corosync"),
    ("pacemaker:HealthCPU", "it only sets Pacemaker attributes"),
    ("pacemaker:HealthIOWait", "it only sets Pacemaker attributes"),
    ("pacemaker:HealthSMART", "it only sets Pacemaker attributes"),
    ("pacemaker:ifspeed", "it only sets Pacemaker attributes"),
    ("pacemaker:o2cb", "it requires Corosync"),
    ("pacemaker:ping", "it only sets Pacemaker attributes; use the package key `ping`"),
    ("pacemaker:remote", "it connects Pacemaker remote nodes; join those nodes to this cluster instead"),
    ("pacemaker:Stateful", "it requires promotion; set replication = \"async\", or use heartbeat:Dummy"),
    ("pacemaker:SysInfo", "it only sets Pacemaker attributes"),
];
