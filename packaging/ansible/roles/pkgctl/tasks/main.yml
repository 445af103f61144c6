- name: Check the variables
  ansible.builtin.assert:
    that:
      - pkgctl_binary is defined
      - pkgctl_listen is defined
      - pkgctl_group in group_names
      - pkgctl_start in ['none', 'new', 'all']
    quiet: true

- name: Install pkgctl
  ansible.builtin.import_tasks: install.yml

# A failure on one node must keep the others from taking their turn.
- name: Change the cluster
  any_errors_fatal: true
  block:
    # Every host includes every turn. Otherwise Ansible would order the turns by which host answers first.
    - name: Restart the agents one at a time
      ansible.builtin.include_tasks:
        file: restart.yml
        apply:
          when: pkgctl_turn == inventory_hostname
      loop: "{{ ansible_play_batch }}"
      loop_control:
        loop_var: pkgctl_turn
      when: hostvars[pkgctl_turn].pkgctl_is_outdated

    - name: Form the cluster
      ansible.builtin.import_tasks: cluster.yml

    - name: Apply the package files
      ansible.builtin.include_tasks: packages.yml
      when: pkgctl_packages_dir | length > 0 and inventory_hostname == ansible_play_batch[0]
