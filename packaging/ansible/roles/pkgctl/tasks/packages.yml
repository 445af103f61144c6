# A dry run needs the cluster and the nodes that the files list.
- name: Report that the package files cannot be compared yet
  ansible.builtin.debug:
    msg: would apply {{ pkgctl_packages_dir }} once {{ pkgctl_newcomers | join(', ') }} are members
  changed_when: true
  when: ansible_check_mode and pkgctl_newcomers | length > 0

- name: Apply a temporary copy of the package files
  when: not (ansible_check_mode and pkgctl_newcomers | length > 0)
  block:
    - name: Create a temporary directory
      ansible.builtin.tempfile:
        state: directory
        prefix: pkgctl-packages.
      register: pkgctl_temporary
      check_mode: false
      changed_when: false

    - name: Copy the package files
      ansible.builtin.copy:
        src: "{{ pkgctl_packages_dir }}/"
        dest: "{{ pkgctl_temporary.path }}/"
        mode: "0600"
      check_mode: false
      changed_when: false
      diff: false

    - name: Read the packages before the change
      ansible.builtin.command: /usr/bin/pkgctl status --json
      register: pkgctl_before
      check_mode: false
      changed_when: false

    - name: Apply the package files
      ansible.builtin.command: >-
        /usr/bin/pkgctl apply --json {{ pkgctl_temporary.path | quote }}
        {{ '--dry-run' if ansible_check_mode else '' }} {{ '--restart' if pkgctl_allow_restart | bool else '' }}
      register: pkgctl_apply
      check_mode: false
      changed_when: pkgctl_apply.rc == 0 and (pkgctl_apply.stdout | from_json).changes | length > 0
      # A dry run only warns of a restart that the real run refuses.
      failed_when: >-
        pkgctl_apply.rc != 0 or
        (not pkgctl_allow_restart | bool and (pkgctl_apply.stdout | from_json).changes | selectattr('restart') | list | length > 0)

    - name: Read the packages after the change
      ansible.builtin.command: /usr/bin/pkgctl status --json
      register: pkgctl_status_result
      check_mode: false
      changed_when: false

    # `pkgctl run PACKAGE` would also undo an operator's `stop --node`, so a node that an update adds is enabled by name.
    - name: Choose what to start
      ansible.builtin.set_fact:
        pkgctl_runs: >-
          {% set applied = pkgctl_apply.stdout | from_json -%}
          {% set before = (pkgctl_before.stdout | from_json).packages | items2dict('name', 'nodes') -%}
          {% set listed = applied.unchanged + applied.changes | map(attribute='package') | list -%}
          {% set runs = [] -%}
          {% for package in pkgctl_status.packages if package.name in listed and pkgctl_start != 'none' -%}
          {%   if package.name not in before or (pkgctl_start == 'all' and package.desired == 'halted') -%}
          {%     set _ = runs.append(package.name) -%}
          {%   elif package.desired == 'running' -%}
          {%     for node in package.nodes | map(attribute='name') | difference(before[package.name] | map(attribute='name')) -%}
          {%       set _ = runs.append(package.name ~ ' --node ' ~ node) -%}
          {%     endfor -%}
          {%   endif -%}
          {% endfor -%}
          {{ runs }}

    - name: Report the starts
      ansible.builtin.debug:
        msg: would run `pkgctl run {{ item }}`
      loop: "{{ pkgctl_runs }}"
      changed_when: true
      when: ansible_check_mode

    # All are requested first, because a package may wait for one that comes later in the list.
    - name: Start the packages
      ansible.builtin.command: /usr/bin/pkgctl run --no-wait {{ item }}
      loop: "{{ pkgctl_runs }}"
      changed_when: true

    - name: Wait until they run
      ansible.builtin.command: /usr/bin/pkgctl status --check {{ item.split() | first }}
      loop: "{{ pkgctl_runs }}"
      register: pkgctl_check
      changed_when: false
      until: pkgctl_check.rc == 0
      retries: "{{ pkgctl_wait_seconds }}"
      delay: 1
      when: not ansible_check_mode
  always:
    - name: Remove the temporary directory
      ansible.builtin.file:
        path: "{{ pkgctl_temporary.path }}"
        state: absent
      check_mode: false
      changed_when: false
      when: pkgctl_temporary.path is defined
