"""Job loop shared by the Python applications. It prints the events of applications/journal.rs."""

import collections
import contextlib
import itertools
import os
import select
import signal
import subprocess
import sys
import time

# Jobs that are acknowledged and not yet collected, at every moment of the run.
WINDOW = 5
PAUSE_SECONDS = 0.01
# For jobs with much computation, which would slow the applications that run beside them.
LONG_PAUSE_SECONDS = 0.1
# Longer than the pause between submissions, so that jobs wait in the queue.
JOB_SECONDS = 0.03
TIMEOUT_SECONDS = 50


def record(event, number):
    # A single write keeps the lines of several processes apart.
    os.write(1, f"{event} {number} {time.monotonic_ns()}\n".encode())


def result_of(number):
    return f"result {number}"


def location_of(number):
    """Returns a longitude and a latitude, 111.2 m from those of the next job."""
    return number / 500, 60


def execute(number):
    """The job that workers run."""
    time.sleep(JOB_SECONDS)
    record("executed", number)
    return result_of(number)


def retry(errors, command, *arguments):
    """Repeats a command while it raises one of `errors`. Any other error ends the program."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        try:
            return command(*arguments)
        except errors:
            if time.monotonic() > deadline:
                raise
            time.sleep(PAUSE_SECONDS)


@contextlib.contextmanager
def worker(module, *arguments, stop_signal=signal.SIGTERM):
    """Runs a library's own worker command, and ends it with a signal."""
    command = [sys.executable, "-m", module, *arguments]
    directory = os.path.dirname(__file__)
    with subprocess.Popen(command, cwd=directory, stdin=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.send_signal(stop_signal)


def run(submit, collect, pause_seconds=PAUSE_SECONDS):
    """Runs jobs until standard input closes. `collect(submit(number))` returns a job's result."""
    pending = collections.deque()

    def collect_oldest():
        number, job = pending.popleft()
        result = collect(job)
        if result != result_of(number):
            sys.exit(f"job {number} returned {result!r}")
        record("completed", number)

    for number in itertools.count():
        if select.select([sys.stdin], [], [], pause_seconds)[0]:
            break
        pending.append((number, submit(number)))
        record("acknowledged", number)
        if len(pending) > WINDOW:
            collect_oldest()
    while pending:
        collect_oldest()
