# Reboots one node at a time with `pkgctl node roll`, which stops at the first failure.
- name: Reboot the pkgctl cluster
  hosts: "{{ pkgctl_group | default('pkgctl') }}"
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Roll through the nodes
      ansible.builtin.import_role:
        name: pkgctl
        tasks_from: reboot
