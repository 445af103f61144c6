//! What runs for each section of the page. No section passes `--check`, so a missed speed target fails nothing.

use crate::software::{
    COROSYNC, ETCD, FENCE_AGENT, HAPROXY, IPMITOOL, KEEPALIVED, MARIADB, PACEMAKER, PATRONI, POSTGRESQL, PYGHMI, REDIS,
    Software,
};

pub struct Section {
    /// Also the name of its markers, its templates and its stored results.
    pub name: &'static str,
    pub program: &'static str,
    pub options: &'static str,
    /// The options that set the number and the length of the runs, without and with `--quick`.
    pub full: &'static str,
    pub quick: &'static str,
    /// Without one of these, nothing can be measured.
    pub needs: &'static [Software],
    /// Without one of these, pkgctl is measured with the options in `alone`.
    pub peers: &'static [Software],
    pub alone: &'static str,
}

pub const SECTIONS: &[Section] = &[
    Section {
        name: "keepalived",
        program: "failover",
        options: "",
        full: "--runs 5 --compare 600",
        quick: "--runs 1 --compare 2",
        needs: &[],
        peers: &[KEEPALIVED],
        alone: "--alone",
    },
    Section {
        name: "failover",
        program: "failover",
        options: "--profile default --profile fast --profile fastest --fault power-off --fault link-cut-in \
                  --fault program-kill --fault move --fault stop --fault move-address --fault quorum-loss \
                  --fault agent-kill --fault leader-kill",
        full: "--runs 5",
        quick: "--runs 1",
        needs: &[],
        peers: &[KEEPALIVED],
        alone: "--alone",
    },
    Section {
        name: "waiting",
        program: "failover",
        options: "--profile default --fault power-off --waiting 10000",
        full: "--runs 3",
        quick: "--runs 1",
        needs: &[],
        peers: &[KEEPALIVED],
        alone: "--alone",
    },
    Section {
        name: "idle",
        program: "failover",
        options: "--profile default --profile fastest",
        full: "--idle 60",
        quick: "--idle 1",
        needs: &[],
        peers: &[KEEPALIVED],
        alone: "--alone",
    },
    Section {
        name: "pair",
        program: "pair",
        options: "--fence-delays 10s",
        full: "--runs 3",
        quick: "--runs 1 --beside-others",
        needs: &[FENCE_AGENT, IPMITOOL, PYGHMI],
        peers: &[PACEMAKER, COROSYNC],
        alone: "--only pkgctl",
    },
    Section {
        name: "haproxy",
        program: "every_node",
        options: "",
        full: "--runs 5",
        quick: "--runs 1",
        needs: &[HAPROXY],
        peers: &[],
        alone: "",
    },
    Section {
        name: "postgresql",
        program: "postgresql",
        options: "",
        full: "--runs 3 --patroni-runs 3 --turns 10",
        quick: "--runs 1 --patroni-runs 1 --turns 1 --seconds 1 --scale 1",
        needs: &[POSTGRESQL],
        peers: &[PATRONI, ETCD],
        // The benchmark leaves Patroni out by itself.
        alone: "",
    },
    Section {
        name: "mariadb",
        program: "mariadb",
        options: "",
        full: "--runs 3 --turns 10",
        quick: "--runs 1 --turns 1",
        needs: &[MARIADB],
        peers: &[PACEMAKER, COROSYNC],
        alone: "--only pkgctl",
    },
    Section {
        name: "redis",
        program: "redis",
        options: "",
        full: "--runs 5",
        quick: "--runs 1",
        needs: &[REDIS],
        peers: &[],
        alone: "",
    },
    Section {
        name: "scale",
        program: "scale",
        options: "--packages 60,900 --pacemaker-up-to 60",
        full: "",
        quick: "--brief",
        needs: &[],
        peers: &[PACEMAKER, COROSYNC],
        alone: "--alone",
    },
    Section {
        name: "kv",
        program: "kv",
        options: "",
        full: "--turns 3 --seconds 3 --kills 5",
        quick: "--turns 1 --seconds 1 --kills 1 --keys 2000",
        needs: &[],
        peers: &[ETCD],
        alone: "--alone",
    },
];
