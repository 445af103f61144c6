# A copy of the binary, which validates agent.toml before `pkgctl setup` installs anything.
pkgctl_staged: /usr/local/lib/pkgctl/pkgctl
# The checksums of the binary and agent.toml at the role's last restart of the agent.
pkgctl_checksums: /usr/local/lib/pkgctl/running.sha256

# Prints the status. Exits with 100 only if the machine has never been in a cluster, and fails if that cannot be ruled out.
pkgctl_probe: >-
  test -e /var/lib/pkgctl/node.json || test -e /var/lib/pkgctl/removed.json || exit 100;
  exec /usr/bin/pkgctl status --json

# Views of the result that a task has last registered as pkgctl_status_result.
pkgctl_status: "{{ pkgctl_status_result.stdout | from_json if pkgctl_status_result.rc == 0 else {} }}"
pkgctl_self: >-
  {{ pkgctl_status.cluster.nodes | default([]) | selectattr('id', 'eq', pkgctl_status.local.node | default(0)) | first | default({}) }}
pkgctl_is_ready: >-
  {{ pkgctl_status_result.rc == 100 or pkgctl_status.removed | default(none) is not none or
  (pkgctl_self.id is defined and not pkgctl_status.stale and pkgctl_self.voter and pkgctl_self.lease_voter and
  not pkgctl_self.silent and not pkgctl_self.ending and pkgctl_self.session is not none and
  pkgctl_self.session == pkgctl_status.local.lease.session and not pkgctl_status.local.lease.over) }}
