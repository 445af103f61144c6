pkgctl:
  hosts:
    n1:
      pkgctl_listen: 10.0.0.11:7420
    n2:
      pkgctl_listen: 10.0.0.12:7420
    n3:
      pkgctl_listen: 10.0.0.13:7420
  vars:
    pkgctl_binary: "{{ inventory_dir }}/pkgctl"
    pkgctl_packages_dir: "{{ inventory_dir }}/packages"
    pkgctl_settings:
      status_listen: "7421"
