- name: Wait until the node is a voter with a lease, unless it is in no cluster
  ansible.builtin.shell: "{{ pkgctl_probe }}"
  register: pkgctl_status_result
  changed_when: false
  # With `failed_when: false`, the task would succeed after the last retry.
  failed_when: not pkgctl_is_ready
  until: pkgctl_is_ready
  retries: "{{ pkgctl_wait_seconds }}"
  delay: 1
  when: not ansible_check_mode
