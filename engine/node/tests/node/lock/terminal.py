"""Types into an interactive bash on a pseudo-terminal. Arguments: the program `crewlet`, a case, an empty directory."""

import os
import pty
import re
import select
import signal
import subprocess
import sys
import time

crewlet, case, folder = sys.argv[1:]
os.chdir(folder)
WITHIN = 60
CTRL_C, CTRL_Z, CTRL_BACKSLASH = "\x03", "\x1a", "\x1c"


class Terminal:
    def __init__(self):
        self.shell, self.master = pty.fork()
        if self.shell == 0:
            # A test that runs in the background inherits ignored signals.
            for name in ("INT", "QUIT", "HUP", "PIPE", "TSTP", "TTIN", "TTOU"):
                signal.signal(getattr(signal, "SIG" + name), signal.SIG_DFL)
            variables = {"PS1": "ready> ", "TERM": "dumb", "LC_ALL": "C", "HISTFILE": "", "C": crewlet}
            os.execvpe("bash", ["bash", "--norc", "--noediting", "-i"], {**os.environ, **variables})
        self.seen, self.at = "", 0
        self.expect("ready> ")
        self.type("stty -echo\n")
        self.expect("ready> ")

    def type(self, text):
        os.write(self.master, text.encode())

    def expect(self, pattern):
        by = time.monotonic() + WITHIN
        while not (found := re.compile(pattern).search(self.seen, self.at)):
            assert time.monotonic() < by, f"no {pattern!r} after position {self.at} of {self.seen!r}"
            if select.select([self.master], [], [], 0.1)[0]:
                self.seen += os.read(self.master, 4096).decode()
        self.at = found.end()
        return found

    def ends_with(self, status):
        self.expect("ready> ")
        self.type("echo status=$?\n")
        found = self.expect(r"status=(\d+)\r\nready> ")
        assert int(found[1]) == status, f"not {status}: {self.seen!r}"


def until(what, holds):
    by = time.monotonic() + WITHIN
    while not holds():
        assert time.monotonic() < by, f"not in time: {what}"
        time.sleep(0.02)


def write(name, text):
    with open(name, "w") as file:
        file.write(text)


def lines():
    with open("work") as file:
        return file.read().split()


def behaves(t, lock):
    """Every step holds with and without the lock."""
    write("ask.sh", 'echo asks; read a; read b </dev/tty; echo "got $a $b"; exit 7')
    t.type(f"{lock} sh ask.sh\n")
    t.expect("asks")
    t.type(CTRL_Z)
    t.expect("Stopped")
    t.ends_with(148)
    t.type("fg\none\ntwo\n")
    t.expect("got one two")
    t.ends_with(7)

    # A job in the background stops when it reads.
    t.type(f"set -b; {lock} sh ask.sh &\n")
    t.expect("Stopped")
    t.type("set +b; fg\nthree\nfour\n")
    t.expect("got three four")
    t.ends_with(7)

    # The other end of a pipe keeps the terminal.
    t.type(f"{lock} sh -c 'echo up; until [ -e read ]; do sleep 0.05; done' | (read u; echo $u; head -n1 /dev/tty; >read)\n")
    t.expect("up")
    t.type("five\n")
    t.expect("five")
    t.ends_with(0)

    # Ctrl-C ends the loop around the command, too.
    write("loop.sh", f"for round in 1 2; do {lock} python3 sleep.py; done")
    write("sleep.py", "import signal, time; signal.signal(2, signal.SIG_DFL); print('sleeps', flush=True); time.sleep(600)")
    t.type("bash loop.sh\n")
    t.expect("sleeps")
    t.type(CTRL_C)
    t.ends_with(130)

    # `timeout` makes a process group of its own.
    t.type(f"{lock} timeout 600 python3 sleep.py\n")
    t.expect("sleeps")
    t.type(CTRL_C)
    t.ends_with(130)

    # A command that handles the keys gets each once, and goes on.
    write(
        "keys.py",
        """import os, signal
keys = {signal.SIGINT, signal.SIGQUIT, signal.SIGTSTP, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, keys)
print('group', os.getpgrp(), flush=True)
got = []
while 'SIGUSR1' not in got:
    got.append(signal.Signals(signal.sigwait(keys)).name)
    print(got, flush=True)
""",
    )
    t.type(f"{lock} python3 keys.py\n")
    leader = int(t.expect(r"group (\d+)\r")[1])
    for key, name in [(CTRL_C, "INT"), (CTRL_BACKSLASH, "QUIT"), (CTRL_Z, "TSTP")]:
        t.type(key)
        t.expect(f"SIG{name}'\\]")
    os.kill(leader, signal.SIGUSR1)
    t.expect(re.escape("['SIGINT', 'SIGQUIT', 'SIGTSTP', 'SIGUSR1']"))
    t.ends_with(0)

    # A command that stops only itself gives the terminal back.
    t.type(f"{lock} sh -c 'kill -STOP $$; echo continued'\n")
    t.expect("Stopped")
    t.type("fg\n")
    t.expect("continued\r")
    t.ends_with(0)


def outlasts(t, stop):
    """Stops a job for longer than its lease. Nothing of it may write after the next owner has begun."""
    write("work", "")
    write("write.sh", "while :; do echo $1 >>work; sleep 0.02; done")
    # An orphan in another session is the hardest to find.
    write("job.sh", "(setsid sh write.sh orphan &); sh write.sh child")
    t.type("$C lock job --ttl 6s -- sh job.sh\n")
    until("both write", lambda: {"orphan", "child"} <= set(lines()))
    stop()
    t.expect("Stopped")
    t.expect("ready> ")
    subprocess.run([crewlet, "lock", "job", "--wait", "60s", "--", "sh", "-c", "echo next >>work; sleep 0.3"], check=True)
    t.type("fg\n")
    t.expect("the lease was lost")
    t.ends_with(125)
    assert lines()[-1] == "next", lines()[lines().index("next") :]


terminal = Terminal()
try:
    if case == "behaves":
        behaves(terminal, "")
        os.remove("read")
        behaves(terminal, "$C lock job --")
    elif case == "namespace":
        terminal.type("unshare --user --map-root-user --pid --fork --mount-proc $C lock job -- sh -c 'exit 7'\n")
        terminal.ends_with(7)
    elif case == "ctrl-z":
        outlasts(terminal, lambda: terminal.type(CTRL_Z))
    else:
        # The leader of the job is `crewlet lock`.
        outlasts(terminal, lambda: os.kill(os.tcgetpgrp(terminal.master), signal.SIGSTOP))
finally:
    # The shell passes the hang-up on to its jobs.
    os.kill(terminal.shell, signal.SIGHUP)
