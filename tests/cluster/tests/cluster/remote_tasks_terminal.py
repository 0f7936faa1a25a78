"""Runs a command in a terminal of 24x80, resizes that to 50x132 once it prints `ready`, and exits with its status.

Usage: remote_tasks_terminal.py COMMAND...
"""

import os
import signal
import subprocess
import sys
import termios

terminal, client = os.openpty()
termios.tcsetwinsize(terminal, (24, 80))
process = subprocess.Popen(sys.argv[1:], stdin=client, stdout=client)
os.close(client)
output = b""
while b"ready" not in output:
    output += os.read(terminal, 4096)
termios.tcsetwinsize(terminal, (50, 132))
while True:
    # Repeated, because the command may not have installed its handler yet.
    process.send_signal(signal.SIGWINCH)
    try:
        sys.exit(process.wait(0.5))
    except subprocess.TimeoutExpired:
        pass
