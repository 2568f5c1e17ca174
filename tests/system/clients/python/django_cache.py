"""Django's cache on database 1 of REDIS_URL. A job adds an entry and increments a counter."""

import os

from django.conf import settings
from django.core.cache import cache
from redis import Redis

import workload


def submit(number):
    key = f"entry:{number}"
    # Both replies would differ if a failover applied the write twice.
    assert cache.add(key, workload.result_of(number))
    assert cache.incr("entries") == number + 1
    return key


def main():
    url = os.environ["REDIS_URL"]
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": f"{url}/1"}})
    database_0 = Redis.from_url(url)
    database_0.set(cache.make_key("entries"), "unrelated")
    cache.set("entries", 0, timeout=None)

    workload.run(submit, cache.get)

    cache.clear()
    assert cache.get("entries") is None
    assert database_0.get(cache.make_key("entries")) == b"unrelated"


if __name__ == "__main__":
    main()
