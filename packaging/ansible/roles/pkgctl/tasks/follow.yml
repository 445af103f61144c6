- name: Wait until the roll ends or this host reboots
  ansible.builtin.command: /usr/bin/pkgctl node roll --follow
  run_once: true
  changed_when: false
  failed_when: false
  ignore_unreachable: true

- name: Wait for the host
  ansible.builtin.wait_for_connection:
    delay: 2
    timeout: "{{ pkgctl_reboot_seconds }}"
  run_once: true
