//! MariaDB under Pacemaker's agent `heartbeat:mariadb`, behind a floating IP, with Corosync's default timeouts and no fencing.

use anyhow::{Result, ensure};
use pkgctl::lab::{Lab, LabNode, floating_address};

use crate::daemons::{self, attributes};
use crate::manager::{COPIES, MANAGED, Manager, PRIMARY, REPLICA, SCHEMA, VOTER};
use crate::nodes::{retry, run};

/// The agent elects a primary in a monitor action, so the intervals are a tenth of those that it suggests.
const OPERATIONS: &str = "<operations>
    <op id='promoted' name='monitor' interval='1s' timeout='30s' role='Promoted'/>
    <op id='unpromoted' name='monitor' interval='2s' timeout='30s' role='Unpromoted'/>
    <op id='start' name='start' interval='0' timeout='120s'/><op id='stop' name='stop' interval='0' timeout='120s'/>
    </operations>";
/// With its default of 10 s, the agent's new primary would block that long for the replica that it lacks.
const SEMI_SYNC_TIMEOUT: &str = "rpl_semi_sync_master_timeout = 1000";

pub struct Pacemaker;

impl Manager for Pacemaker {
    const NAME: &str = "Pacemaker";

    fn command(place: &LabNode) -> Vec<String> {
        daemons::command(place)
    }

    fn set_up(lab: &Lab) -> Result<()> {
        for (node, id) in COPIES.into_iter().zip(1..) {
            MANAGED.configure(lab, node, &format!("log_bin = bin\nserver_id = {id}\n{SEMI_SYNC_TIMEOUT}\n"))?;
            MANAGED.install_and_start(lab, node, &[])?;
            // Equal databases at an equal position, of which the agent promotes the first.
            let account = "GRANT ALL ON *.* TO agent IDENTIFIED BY 'agent'";
            MANAGED.sql(
                lab,
                node,
                &format!("SET sql_log_bin = 0; {SCHEMA}; {account}; SET GLOBAL gtid_slave_pos = '0-9-1'; SHUTDOWN"),
            )?;
            retry(|| run(lab, node, &["test", "!", "-e", &MANAGED.path("pid")]))?;
        }
        retry(|| {
            let status = run(lab, VOTER, &["crm_mon", "--one-shot", "--output-as", "xml"])?;
            ensure!(status.matches("online=\"true\"").count() == 3, "Pacemaker has not started: {status}");
            Ok(())
        })?;
        run(lab, VOTER, &["crm_attribute", "--name", "stonith-enabled", "--update", "false"])?;
        for node in COPIES {
            let address = lab.address(node).to_string();
            run(lab, VOTER, &["crm_attribute", "--node", node, "--name", "db_mysql_master_IP", "--update", &address])?;
        }
        let configuration = format!("<configuration>{}{}</configuration>", resources(), constraints());
        run(lab, VOTER, &["cibadmin", "--modify", "--allow-create", "--xml-text", &configuration])?;
        MANAGED.until_semi_synchronous(lab)
    }

    /// The agent gives only the primary a promotion score, so `crm_resource --move` finds no target.
    fn switch_over(lab: &Lab) -> Result<()> {
        run(lab, REPLICA, &["crm_attribute", "--node", PRIMARY, "--name", "standby", "--update", "on"]).map(drop)
    }
}

fn resources() -> String {
    let files = [("config", "my.cnf"), ("datadir", "data"), ("socket", "socket"), ("pid", "pid"), ("log", "log")];
    let mut options = files.map(|(name, file)| format!("{name}={}", MANAGED.path(file))).to_vec();
    options.push(format!("node_list={}", COPIES.join(" ")));
    options
        .extend(["replication_user", "replication_passwd", "test_user", "test_passwd"].map(|it| format!("{it}=agent")));
    options.push("binary=/usr/sbin/mariadbd".to_owned());
    let options = attributes("instance", "db", &Vec::from_iter(options.iter().map(String::as_str)));
    let meta = attributes("meta", "copies", &["promotable=true", "notify=true", "clone-max=2"]);
    let address =
        attributes("instance", "ip", &[&format!("ip={}", floating_address(0)), "cidr_netmask=24", "nic=eth0"]);
    format!(
        "<resources><clone id='copies'>{meta}
         <primitive id='db' class='ocf' provider='heartbeat' type='mariadb'>{options}{OPERATIONS}</primitive></clone>
         <primitive id='ip' class='ocf' provider='heartbeat' type='IPaddr2'>{address}</primitive></resources>"
    )
}

fn constraints() -> String {
    format!(
        "<constraints><rsc_location id='no-copy' rsc='copies' node='{VOTER}' score='-INFINITY' resource-discovery='never'/>
         <rsc_colocation id='with' rsc='ip' with-rsc='copies' with-rsc-role='Promoted' score='INFINITY'/>
         <rsc_order id='after' first='copies' first-action='promote' then='ip' then-action='start'/></constraints>"
    )
}
