- name: Read the node's status
  ansible.builtin.command: /usr/bin/pkgctl status --json
  register: pkgctl_status_result
  check_mode: false
  changed_when: false
  failed_when: pkgctl_self.id is undefined

- name: Remember the node's name and an operator's drain
  ansible.builtin.set_fact:
    pkgctl_member: "{{ pkgctl_self }}"

- name: Read the cluster's health
  ansible.builtin.command: /usr/bin/pkgctl status --check
  register: pkgctl_health_before
  check_mode: false
  changed_when: false
  failed_when: pkgctl_health_before.rc not in [0, 1, 2]

- name: Drain the node, if it can be shut down safely
  ansible.builtin.command: /usr/bin/pkgctl node drain {{ pkgctl_member.name }} --reboot-safe --json
  register: pkgctl_drain
  changed_when: pkgctl_drain.rc == 0 and (pkgctl_drain.stdout | from_json).changed

- name: Reboot
  ansible.builtin.reboot:
    reboot_timeout: "{{ pkgctl_reboot_seconds }}"

- name: Wait for the node
  ansible.builtin.import_tasks: wait.yml

- name: Undrain the node
  ansible.builtin.command: /usr/bin/pkgctl node undrain {{ pkgctl_member.name }}
  changed_when: true
  when: pkgctl_member.drained is undefined

# The drain above has no time limit, and has replaced the operator's.
- name: Restore the time limit of an operator's drain
  ansible.builtin.command: >-
    /usr/bin/pkgctl node {{ 'drain --for ' ~ left ~ 's' if left | int > 0 else 'undrain' }} {{ pkgctl_member.name }}
  vars:
    left: "{{ (pkgctl_member.drained.until / 1000 - now().timestamp()) | int }}"
  changed_when: true
  when: pkgctl_member.drained.until is defined

# Packages may move back and replicas may catch up. A warning that preceded the reboot must not stop the play.
- name: Wait until the cluster is as healthy as before
  ansible.builtin.command: /usr/bin/pkgctl status --check
  register: pkgctl_health
  changed_when: false
  failed_when: pkgctl_health.rc > pkgctl_health_before.rc
  until: pkgctl_health.rc <= pkgctl_health_before.rc
  retries: "{{ pkgctl_wait_seconds }}"
  delay: 1
  when: not ansible_check_mode
