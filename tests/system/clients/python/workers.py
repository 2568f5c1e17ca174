"""Runs a library's own worker command, and adds jobs for it. See workers.rs for the protocol."""

import os
import signal
import subprocess
import sys
import threading
import time

URL = os.environ["REDIS_URL"]
JOB_SECONDS = 0.2


def execute():
    time.sleep(JOB_SECONDS)
    os.write(1, f"executed {time.monotonic_ns()}\n".encode())


def run(enqueue, module, *arguments):
    """Exits when the worker does. `enqueue` adds a number of jobs, over a new connection."""

    def serve_input():
        try:
            for line in sys.stdin:
                enqueue(int(line))
        except Exception:
            sys.excepthook(*sys.exc_info())
        finally:
            os.killpg(0, signal.SIGKILL)

    command = [sys.executable, "-m", module, *arguments]
    worker = subprocess.Popen(command, cwd=os.path.dirname(__file__), stdin=subprocess.DEVNULL)
    threading.Thread(target=serve_input, daemon=True).start()
    print(f"the worker has exited with status {worker.wait()}", file=sys.stderr, flush=True)
    # The worker's children would keep the output open.
    os.killpg(0, signal.SIGKILL)
