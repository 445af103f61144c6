# README.md describes these variables. pkgctl_binary and pkgctl_listen have no default.
pkgctl_group: pkgctl
pkgctl_node_name: "{{ inventory_hostname_short }}"
pkgctl_settings: {}
pkgctl_cluster_name: cluster
pkgctl_profile: default
pkgctl_packages_dir: ""
pkgctl_start: new
pkgctl_allow_restart: false
pkgctl_wait_seconds: 300
pkgctl_reboot_seconds: 1200
pkgctl_roll_command: []
