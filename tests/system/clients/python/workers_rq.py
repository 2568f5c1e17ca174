"""An RQ worker with default settings."""

from redis import Redis
from rq import Queue

import workers


def enqueue(count):
    with Redis.from_url(workers.URL) as connection:
        jobs = [Queue.prepare_data(workers.execute) for _ in range(count)]
        Queue(connection=connection).enqueue_many(jobs)


if __name__ == "__main__":
    workers.run(enqueue, "rq.cli", "worker", "--quiet", "--url", workers.URL)
