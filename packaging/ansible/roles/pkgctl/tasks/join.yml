- name: Join with a single-use token
  block:
    - name: Create a join token
      ansible.builtin.command: /usr/bin/pkgctl cluster token
      delegate_to: "{{ pkgctl_sponsor }}"
      register: pkgctl_token
      changed_when: true
      no_log: true

    # The command returns once the node is a voter.
    - name: Join the cluster
      ansible.builtin.command:
        argv: [/usr/bin/pkgctl, cluster, join, "-"]
        stdin: "{{ pkgctl_token.stdout_lines[0] }}"
      register: pkgctl_join
      changed_when: true
      no_log: true
  rescue:
    - name: Show the error that no_log has hidden
      ansible.builtin.fail:
        msg: "{{ (pkgctl_join | default(pkgctl_token)).stderr | default('') | replace(pkgctl_token.stdout_lines[0] | default('TOKEN'), 'TOKEN') }}"
