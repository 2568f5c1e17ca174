"""RQ on REDIS_URL: a producer and a forking worker."""

import os
import time

from redis import Redis
from rq import Queue

import workload


def worker(url):
    # RQ's shutdown has a race with any server. It unsubscribes before it stops its pub/sub thread.
    # If that thread gets the reply first, it sleeps for 60 s, and redis-py waits for it.
    return workload.worker("rq.cli", "worker", "--quiet", "--url", url, grace_seconds=5)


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
