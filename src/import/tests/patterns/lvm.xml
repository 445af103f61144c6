<!-- LVM on a SAN, protected by SCSI reservations. -->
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
      <group id="db">
        <primitive id="volumes" class="ocf" provider="heartbeat" type="LVM-activate">
          <instance_attributes id="volumes-inst">
            <nvpair id="volumes-vgname" name="vgname" value="vg1"/>
            <nvpair id="volumes-vg_access_mode" name="vg_access_mode" value="system_id"/>
          </instance_attributes>
          <operations>
            <op id="volumes-monitor-30s" name="monitor" interval="30s" timeout="90s"/>
            <op id="volumes-start-0s" name="start" interval="0s" timeout="90s"/>
            <op id="volumes-stop-0s" name="stop" interval="0s" timeout="90s"/>
          </operations>
        </primitive>
        <primitive id="files" class="ocf" provider="heartbeat" type="Filesystem">
          <instance_attributes id="files-inst">
            <nvpair id="files-device" name="device" value="/dev/vg1/data"/>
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
      <primitive id="scsi" class="stonith" type="fence_scsi">
        <instance_attributes id="scsi-inst">
          <nvpair id="scsi-devices" name="devices" value="/dev/lun1"/>
          <nvpair id="scsi-pcmk_host_list" name="pcmk_host_list" value="n1 n2"/>
        </instance_attributes>
        <meta_attributes id="scsi-meta">
          <nvpair id="scsi-provides" name="provides" value="unfencing"/>
        </meta_attributes>
        <operations>
          <op id="scsi-monitor-60s" name="monitor" interval="60s" timeout="20s"/>
        </operations>
      </primitive>
    </resources>
    <constraints>
      <rsc_location id="home" rsc="db" node="n1" score="50"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="defaults-meta">
        <nvpair id="defaults-resource-stickiness" name="resource-stickiness" value="100"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
</cib>
