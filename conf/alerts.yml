# Alert rules for Prometheus. They expect every agent to be scraped by a job named pkgctl (docs/guides/monitoring.md).
# What is the cluster's every node says, so that rules about it hold if any node that hears a leader says so. One Prometheus may
# have several clusters.
groups:
  - name: pkgctl
    rules:
      - alert: PkgctlAgentGone
        expr: up{job="pkgctl"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          action: "`systemctl status pkgctl-agent` on it. What runs there goes on while its keeper lives"

      - alert: PkgctlNoMajority
        expr: max by (cluster) (pkgctl_leader_heard) == 0 or absent(pkgctl_leader_heard)
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No node hears a leader: nothing can be changed, and without a majority of keepers nothing runs"
          action: "`pkgctl status` on any node names the voters that are missed"

      - alert: PkgctlPackageNotServed
        expr: max by (cluster, package) (pkgctl_package_missed and on (instance) pkgctl_leader_heard == 1) == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "Clients get no answer from {{ $labels.package }}"
          action: "`pkgctl status {{ $labels.package }}` says why"

      - alert: PkgctlPackageFlapping
        expr: max by (cluster, package) (changes(pkgctl_package_token[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.package }} was given to a node {{ $value }} times within 15 minutes"
          action: "`pkgctl history {{ $labels.package }}` says why each time"

      - alert: PkgctlSurvivesNoFailure
        expr: min by (cluster) (pkgctl_survives_nodes and on (instance) pkgctl_leader_heard == 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The loss of one more voter would stop the cluster and its packages"
          action: "Bring the missing voters back, or replace them: `pkgctl status` names them"

      - alert: PkgctlNodeDown
        expr: min by (cluster, node) (pkgctl_node_up{role!="witness"} and on (instance) pkgctl_leader_heard == 1) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} is down: its packages run elsewhere, and it can take none"
          action: "Bring it back, or take it out: `pkgctl cluster remove {{ $labels.node }}`"

      - alert: PkgctlWitnessGone
        expr: min by (cluster, node) (pkgctl_node_up{role="witness"} and on (instance) pkgctl_leader_heard == 1) == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }}, which only votes, is down: the loss of another node may stop everything"
          action: "Bring it back, or make another one: `pkgctl cluster token`"

      - alert: PkgctlLeaseNearlyLost
        expr: increase(pkgctl_lease_renewals_late_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} nearly lost its lease, and with it all its packages"
          action: "See its CPU and network at that time; a profile with a longer lease bears more"

      - alert: PkgctlDiskSlow
        expr: histogram_quantile(0.99, rate(pkgctl_store_sync_seconds_bucket[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to keep a write"
          action: "Give /var/lib/pkgctl a disk that is not shared with what is busy"

      - alert: PkgctlClockSkew
        expr: abs(pkgctl_clock_skew_ratio) > 0.01
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} differ in rate by {{ $value | humanizePercentage }}"
          action: "`chronyc tracking` shows what sets them. Leases there may end early"

      - alert: PkgctlNeedsALook
        expr: max by (cluster) (pkgctl_warnings and on (instance) pkgctl_leader_heard == 1) > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: "`pkgctl status` has warned for half an hour"
          action: "Each warning says what to do"
