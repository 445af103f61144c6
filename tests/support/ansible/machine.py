"""An Ansible connection to the machines of tests/hosts/support/machines, which have no SSH server."""

import os
import subprocess
from pathlib import Path

from ansible.errors import AnsibleConnectionFailure, AnsibleError
from ansible.plugins.connection import ConnectionBase

DOCUMENTATION = """
name: machine
short_description: Run tasks in a test machine with nsenter
description: The environment variable MACHINES names the scenario's directory. A file shared/NAME.unreachable hides a machine.
author: pkgctl
options:
  remote_addr:
    description: The machine's name.
    vars:
      - name: inventory_hostname
      - name: ansible_host
  pipelining:
    description: Send modules on standard input.
    type: boolean
    default: true
"""


class Connection(ConnectionBase):
    transport = "machine"
    has_pipelining = True

    def _connect(self):
        return self

    def close(self):
        pass

    def _init(self):
        """The pid of the machine's systemd, which changes with every boot."""
        name, machines = self.get_option("remote_addr"), Path(os.environ["MACHINES"])
        try:
            nspawn = int((machines / f"{name}.pid").read_text())
            pid = subprocess.check_output(["pgrep", "-P", str(nspawn), "-x", "systemd"], text=True).split()[0]
            # The playbooks reboot whatever they reach, so a reused pid must never pass.
            is_ours = os.path.samefile(f"/proc/{pid}/root", machines / name / "root")
        except (OSError, ValueError, subprocess.CalledProcessError) as error:
            raise AnsibleConnectionFailure(f"{name} is off") from error
        if not is_ours or (machines / "shared" / f"{name}.unreachable").exists():
            raise AnsibleConnectionFailure(f"{name} is unreachable")
        return pid

    def _run(self, words, stdin):
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "LANG": "C.UTF-8"}
        # A reboot stops all processes for a moment. If nsenter were the parent, it would stop too, and never continue.
        command = ["nsenter", "-t", self._init(), "-a", "--no-fork", "--", "timeout", "1h", *words]
        done = subprocess.run(command, input=stdin, capture_output=True, env=environment, check=False)
        return done.returncode, done.stdout, done.stderr

    def exec_command(self, cmd, in_data=None, sudoable=True):
        return self._run(["/bin/sh", "-c", cmd], in_data or b"")

    def put_file(self, in_path, out_path):
        status, _, error = self._run(["dd", f"of={out_path}", "bs=1M"], Path(in_path).read_bytes())
        if status != 0:
            raise AnsibleError(error.decode())

    def fetch_file(self, in_path, out_path):
        status, content, error = self._run(["cat", in_path], b"")
        if status != 0:
            raise AnsibleError(error.decode())
        Path(out_path).write_bytes(content)
