# The whole group is asked, because the only members may be hosts that --limit excludes or that have failed in this play.
- name: Ask every host of the group for its cluster
  ansible.builtin.shell: "{{ pkgctl_probe }}"
  delegate_to: "{{ item }}"
  loop: "{{ groups[pkgctl_group] }}"
  run_once: true
  register: pkgctl_survey
  check_mode: false
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  # Otherwise an unreachable host is fatal in spite of ignore_unreachable.
  ignore_errors: true

- name: Sort the answers
  ansible.builtin.set_fact:
    pkgctl_fresh: "{{ answered | selectattr('rc', 'eq', 100) | map(attribute='item') | list }}"
    pkgctl_removed: "{{ statuses | selectattr('1.removed') | map('first') | list }}"
    pkgctl_sponsors: "{{ statuses | selectattr('1.cluster') | rejectattr('1.stale') | map('first') | list }}"
    pkgctl_clusters: "{{ statuses | selectattr('1.cluster') | map(attribute='1.cluster.id') | unique | list }}"
  vars:
    answered: "{{ pkgctl_survey.results | selectattr('rc', 'defined') | list }}"
    running: "{{ answered | selectattr('rc', 'eq', 0) | list }}"
    statuses: "{{ running | map(attribute='item') | zip(running | map(attribute='stdout') | map('from_json')) | map('list') | list }}"
  run_once: true

- name: Refuse a group that spans several clusters
  ansible.builtin.assert:
    that: pkgctl_clusters | length <= 1
    fail_msg: the hosts of group {{ pkgctl_group }} are in different clusters ({{ pkgctl_clusters | join(', ') }})
    quiet: true
  run_once: true

- name: Refuse to create a second cluster
  ansible.builtin.assert:
    that: pkgctl_sponsors | length > 0 or groups[pkgctl_group] | difference(pkgctl_fresh) | length == 0
    fail_msg: >-
      no member with quorum is reachable, and no cluster is created because these hosts may be in one:
      {{ groups[pkgctl_group] | difference(pkgctl_fresh) | sort | join(', ') }}
    quiet: true
  run_once: true

- name: Choose the host that admits the others
  ansible.builtin.set_fact:
    pkgctl_sponsor: "{{ pkgctl_sponsors | first | default(ansible_play_batch[0]) }}"
    pkgctl_newcomers: "{{ ansible_play_batch | select('in', pkgctl_fresh + pkgctl_removed) | list }}"
  run_once: true

- name: Report the new members
  ansible.builtin.debug:
    msg: would {{ 'create' if inventory_hostname == pkgctl_sponsor else 'join' }} the cluster
  changed_when: true
  when: ansible_check_mode and inventory_hostname in pkgctl_newcomers

- name: Create the cluster
  ansible.builtin.command:
    argv: [/usr/bin/pkgctl, cluster, init, --no-token, --name, "{{ pkgctl_cluster_name }}", --profile, "{{ pkgctl_profile }}"]
  changed_when: true
  when: inventory_hostname == pkgctl_sponsor and inventory_hostname in pkgctl_newcomers

# Every host includes every turn, which keeps the turns in order.
- name: Join the other nodes one at a time
  ansible.builtin.include_tasks:
    file: join.yml
    apply:
      when: pkgctl_turn == inventory_hostname
  loop: "{{ pkgctl_newcomers }}"
  loop_control:
    loop_var: pkgctl_turn
  when: pkgctl_turn != pkgctl_sponsor and not ansible_check_mode
