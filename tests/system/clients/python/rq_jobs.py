"""RQ on REDIS_URL: the producer of the manual's guide to queues, and a forking worker."""

import os
import signal
import time
from pathlib import Path

import workload

GUIDE = Path(__file__).parents[4] / "docs/guides/queues.md"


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
    example = {}
    exec(GUIDE.read_text().split("```python\n")[1].split("```")[0], example)
    queue = example["queue"]
    with worker(os.environ["REDIS_URL"]):
        assert collect(example["job"]) == 120
        workload.run(lambda number: queue.enqueue(workload.execute, number), collect)


if __name__ == "__main__":
    main()
