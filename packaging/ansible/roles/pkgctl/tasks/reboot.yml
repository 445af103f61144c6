# Any member can begin the roll and follow it. A host that is down fails the roll's own check, and not this play's connection.
- name: Begin the roll
  ansible.builtin.command:
    argv: >-
      {{ ['/usr/bin/pkgctl', 'node', 'roll', '--reboot', '--wait-timeout', pkgctl_reboot_seconds ~ 's',
      '--dry-run' if ansible_check_mode else '--no-wait', '--'] + pkgctl_roll_command }}
  run_once: true
  check_mode: false
  changed_when: true

# The host that follows the roll reboots too, at most once. Each round therefore ends with a result or with a lost connection.
- name: Follow the roll
  ansible.builtin.include_tasks: follow.yml
  loop: [1, 2, 3]
  run_once: true
  when: not ansible_check_mode

- name: Report the roll's result
  ansible.builtin.command: /usr/bin/pkgctl node roll --follow
  run_once: true
  changed_when: false
  when: not ansible_check_mode
