"""RQ on REDIS_URL: a producer and a forking worker."""

import os
import signal
import time

from redis import Redis
from rq import Queue

import workload


def worker(url):
    # RQ's warm shutdown has races with any server. Its signal handler can interrupt a transaction,
    # whose replies the next one then reads, and it can wait 60 s for its pub/sub thread.
    return workload.worker("rq.cli", "worker", "--quiet", "--url", url, stop_signal=signal.SIGKILL)


def collect(job):
    deadline = time.monotonic() + workload.TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        # Each blocking read must end within redis-py's default socket timeout.
        if result := job.latest_result(timeout=1):
            return result.return_value
    raise TimeoutError(f"job {job.args} is still {job.get_status()}")


def main():
    url = os.environ["REDIS_URL"]
    queue = Queue(connection=Redis.from_url(url))
    with worker(url):
        workload.run(lambda number: queue.enqueue(workload.execute, number), collect)


if __name__ == "__main__":
    main()
