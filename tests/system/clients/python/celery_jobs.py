"""Celery with REDIS_URL as its broker and result backend: a producer and a prefork worker."""

import os
import sys
import warnings

from celery import Celery
from celery.exceptions import SecurityWarning

import workload

# CI runs as root.
warnings.simplefilter("ignore", SecurityWarning)

app = Celery("jobs", broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
execute = app.task(workload.execute)


def main():
    # The default is one process per core.
    with workload.worker("celery", "--app=celery_jobs", "--quiet", "worker", "--concurrency=2"):
        workload.run(execute.delay, lambda job: job.get(timeout=workload.TIMEOUT_SECONDS))
        # Remote control uses a subscription that the worker made before the failovers.
        if not app.control.ping(timeout=workload.TIMEOUT_SECONDS, limit=1):
            sys.exit("the worker did not answer a broadcast ping")


if __name__ == "__main__":
    main()
