<!-- An address on one of two nodes that both run HAProxy. -->
<cib validate-with="pacemaker-3.7" epoch="1" num_updates="0" admin_epoch="0">
  <configuration>
    <crm_config>
      <cluster_property_set id="options-clus">
        <nvpair id="options-dc-version" name="dc-version" value="2.1.5"/>
        <nvpair id="options-cluster-infrastructure" name="cluster-infrastructure" value="corosync"/>
        <nvpair id="options-cluster-name" name="cluster-name" value="example"/>
        <nvpair id="options-have-watchdog" name="have-watchdog" value="false"/>
        <nvpair id="options-stonith-enabled" name="stonith-enabled" value="false"/>
      </cluster_property_set>
    </crm_config>
    <nodes>
      <node id="1" uname="n1"/>
      <node id="2" uname="n2"/>
    </nodes>
    <resources>
      <clone id="haproxy-clone">
        <primitive id="haproxy" class="lsb" type="haproxy">
          <operations>
            <op id="haproxy-monitor-1s" name="monitor" interval="1s" timeout="30s"/>
            <op id="haproxy-start-0s" name="start" interval="0s" timeout="30s"/>
            <op id="haproxy-stop-0s" name="stop" interval="0s" timeout="30s"/>
          </operations>
        </primitive>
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
    </resources>
    <constraints>
      <rsc_colocation id="with-haproxy" rsc="vip" with-rsc="haproxy-clone" score="INFINITY"/>
      <rsc_order id="after-haproxy" first="haproxy-clone" then="vip" kind="Optional"/>
      <rsc_location id="home" rsc="vip" node="n1" score="50"/>
    </constraints>
    <rsc_defaults>
      <meta_attributes id="defaults-meta">
        <nvpair id="defaults-resource-stickiness" name="resource-stickiness" value="100"/>
      </meta_attributes>
    </rsc_defaults>
  </configuration>
</cib>
