"""RQ and a held lock on REDIS_URL, while Django's cache overflows maxmemory in their database."""

import itertools
import os

from django.conf import settings
from django.core.cache import cache
from redis import Redis
from rq import Queue

import rq_jobs
import workload

PAGE = "x" * 32768


def collect(job):
    result = rq_jobs.collect(job)
    # Finished jobs cannot be evicted, and would fill the memory in a long run.
    job.delete()
    return result


def main():
    url = os.environ["REDIS_URL"]
    backend = "django.core.cache.backends.redis.RedisCache"
    options = {"BACKEND": backend, "LOCATION": url, "KEY_PREFIX": "cache", "TIMEOUT": 3600}
    settings.configure(CACHES={"default": options})
    redis = Redis.from_url(url)
    queue = Queue(connection=redis)
    capacity = redis.info("memory")["maxmemory"] // len(PAGE)
    pages = itertools.count()

    def submit(number):
        # Each kill takes at least 20 jobs, and so five times maxmemory.
        for page in itertools.islice(pages, capacity // 4):
            cache.set(f"page:{page}", PAGE)
        return queue.enqueue(workload.execute, number)

    # The lock is the least recently used key, and the release raises an error if it is gone.
    lock = redis.lock("lock", timeout=3600)
    with lock, rq_jobs.worker(url):
        workload.run(submit, collect)

    written, resident = next(pages), len(redis.keys("cache:*"))
    assert written >= 5 * capacity, written
    assert 0 < resident < 2 * capacity, resident


if __name__ == "__main__":
    main()
