<!-- A filesystem, an address and a service on DRBD. -->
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
      <clone id="mirror-clone">
        <primitive id="mirror" class="ocf" provider="linbit" type="drbd">
          <instance_attributes id="mirror-inst">
            <nvpair id="mirror-drbd_resource" name="drbd_resource" value="r0"/>
          </instance_attributes>
          <operations>
            <op id="mirror-monitor-29s" name="monitor" interval="29s" timeout="20s" role="Promoted"/>
            <op id="mirror-monitor-31s" name="monitor" interval="31s" timeout="20s" role="Unpromoted"/>
            <op id="mirror-promote-0s" name="promote" interval="0s" timeout="90s"/>
            <op id="mirror-start-0s" name="start" interval="0s" timeout="240s"/>
            <op id="mirror-stop-0s" name="stop" interval="0s" timeout="100s"/>
          </operations>
        </primitive>
        <meta_attributes id="mirror-clone-meta">
          <nvpair id="mirror-clone-promotable" name="promotable" value="true"/>
          <nvpair id="mirror-clone-promoted-max" name="promoted-max" value="1"/>
          <nvpair id="mirror-clone-clone-max" name="clone-max" value="2"/>
          <nvpair id="mirror-clone-clone-node-max" name="clone-node-max" value="1"/>
          <nvpair id="mirror-clone-notify" name="notify" value="true"/>
        </meta_attributes>
      </clone>
      <group id="db">
        <primitive id="files" class="ocf" provider="heartbeat" type="Filesystem">
          <instance_attributes id="files-inst">
            <nvpair id="files-device" name="device" value="/dev/drbd0"/>
            <nvpair id="files-directory" name="directory" value="/srv/db"/>
            <nvpair id="files-fstype" name="fstype" value="ext4"/>
          </instance_attributes>
          <operations>
            <op id="files-monitor-20s" name="monitor" interval="20s" timeout="60s"/>
            <op id="files-start-0s" name="start" interval="0s" timeout="60s"/>
            <op id="files-stop-0s" name="stop" interval="0s" timeout="60s"/>
          </operations>
        </primitive>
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
        <primitive id="app" class="lsb" type="app">
          <meta_attributes id="app-meta">
            <nvpair id="app-migration-threshold" name="migration-threshold" value="3"/>
          </meta_attributes>
          <operations>
            <op id="app-monitor-15s" name="monitor" interval="15s" timeout="30s"/>
            <op id="app-start-0s" name="start" interval="0s" timeout="30s"/>
            <op id="app-stop-0s" name="stop" interval="0s" timeout="30s"/>
          </operations>
        </primitive>
      </group>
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
      <rsc_colocation id="with-primary" rsc="db" with-rsc="mirror-clone" with-rsc-role="Promoted" score="INFINITY"/>
      <rsc_order id="after-promotion" first="mirror-clone" first-action="promote" then="db" then-action="start"/>
      <rsc_location id="home" rsc="db" node="n1" score="50"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="defaults-meta">
        <nvpair id="defaults-resource-stickiness" name="resource-stickiness" value="100"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
</cib>
