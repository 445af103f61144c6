<!-- A PostgreSQL pair under PAF, with the paths of Debian. -->
<cib validate-with="pacemaker-3.7" epoch="1" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="options-clus">
        <nvpair id="options-dc-version" name="dc-version" value="2.1.5"/>
        <nvpair id="options-cluster-infrastructure" name="cluster-infrastructure" value="corosync"/>
        <nvpair id="options-cluster-name" name="cluster-name" value="example"/>
        <nvpair id="options-have-watchdog" name="have-watchdog" value="false"/>
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="true"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1"/>
      <node id="2" uname="n2"/>
    </nodes>
    <resources>
      <clone id="pgsql-clone">
        <primitive id="pgsql" class="ocf" provider="heartbeat" type="pgsqlms">
          <instance_attributes id="pgsql-inst">
            <nvpair id="pgsql-bindir" name="bindir" value="/usr/lib/postgresql/15/bin"/>
            <nvpair id="pgsql-pgdata" name="pgdata" value="/etc/postgresql/15/main"/>
            <nvpair id="pgsql-datadir" name="datadir" value="/var/lib/postgresql/15/main"/>
            <nvpair id="pgsql-system_user" name="system_user" value="postgres"/>
          </instance_attributes>
          <operations>
            <op id="pgsql-monitor-15s" name="monitor" interval="15s" timeout="10s" role="Promoted"/>
            <op id="pgsql-monitor-16s" name="monitor" interval="16s" timeout="10s" role="Unpromoted"/>
            <op id="pgsql-promote-0s" name="promote" interval="0s" timeout="30s"/>
            <op id="pgsql-demote-0s" name="demote" interval="0s" timeout="120s"/>
            <op id="pgsql-start-0s" name="start" interval="0s" timeout="60s"/>
            <op id="pgsql-stop-0s" name="stop" interval="0s" timeout="60s"/>
          </operations>
        </primitive>
        <meta_attributes id="pgsql-clone-meta">
          <nvpair id="pgsql-clone-promotable" name="promotable" value="true"/>
          <nvpair id="pgsql-clone-promoted-max" name="promoted-max" value="1"/>
          <nvpair id="pgsql-clone-clone-max" name="clone-max" value="2"/>
          <nvpair id="pgsql-clone-clone-node-max" name="clone-node-max" value="1"/>
          <nvpair id="pgsql-clone-notify" name="notify" value="true"/>
        </meta_attributes>
      </clone>
      <primitive id="vip" class="ocf" provider="heartbeat" type="IPaddr2">
        <instance_attributes id="vip-inst">
          <nvpair id="vip-ip" name="ip" value="10.0.0.100"/>
          <nvpair id="vip-cidr_netmask" name="cidr_netmask" value="24"/>
          <nvpair id="vip-nic" name="nic" value="eth0"/>
        </instance_attributes>
        <operations>
          <op id="vip-monitor-10s" name="monitor" interval="10s" timeout="20s"/>
          <op id="vip-start-0s" name="start" interval="0s" timeout="20s"/>
          <op id="vip-stop-0s" name="stop" interval="0s" timeout="20s"/>
        </operations>
      </primitive>
      <primitive id="bmc1" class="stonith" type="fence_ipmilan">
        <instance_attributes id="bmc1-inst">
          <nvpair id="bmc1-ip" name="ip" value="192.0.2.1"/>
          <nvpair id="bmc1-username" name="username" value="fence"/>
          <nvpair id="bmc1-password" name="password" value="example"/>
          <nvpair id="bmc1-lanplus" name="lanplus" value="1"/>
          <nvpair id="bmc1-pcmk_host_list" name="pcmk_host_list" value="n1"/>
        </instance_attributes>
        <operations>
          <op id="bmc1-monitor-60s" name="monitor" interval="60s" timeout="20s"/>
        </operations>
      </primitive>
      <primitive id="bmc2" class="stonith" type="fence_ipmilan">
        <instance_attributes id="bmc2-inst">
          <nvpair id="bmc2-ip" name="ip" value="192.0.2.2"/>
          <nvpair id="bmc2-username" name="username" value="fence"/>
          <nvpair id="bmc2-password" name="password" value="example"/>
          <nvpair id="bmc2-lanplus" name="lanplus" value="1"/>
          <nvpair id="bmc2-pcmk_host_list" name="pcmk_host_list" value="n2"/>
        </instance_attributes>
        <operations>
          <op id="bmc2-monitor-60s" name="monitor" interval="60s" timeout="20s"/>
        </operations>
      </primitive>
    </resources>
    <constraints>
      <rsc_colocation id="with-primary" rsc="vip" with-rsc="pgsql-clone" with-rsc-role="Promoted" score="INFINITY"/>
      <rsc_order id="after-promotion" first="pgsql-clone" first-action="promote" then="vip" then-action="start" symmetrical="false"/>
      <rsc_order id="after-demotion" first="pgsql-clone" first-action="demote" then="vip" then-action="stop" symmetrical="false"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="defaults-meta">
        <nvpair id="defaults-resource-stickiness" name="resource-stickiness" value="100"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
</cib>
