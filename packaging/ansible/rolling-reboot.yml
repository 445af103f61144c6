# Reboots one node at a time, and stops at the first failure.
- name: Reboot the pkgctl cluster
  hosts: "{{ pkgctl_group | default('pkgctl') }}"
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    - name: Reboot this node
      ansible.builtin.import_role:
        name: pkgctl
        tasks_from: reboot
