# Installs pkgctl, forms the cluster and applies the package files.
- name: Set up the pkgctl cluster
  hosts: "{{ pkgctl_group | default('pkgctl') }}"
  become: true
  gather_facts: false
  roles:
    - pkgctl
