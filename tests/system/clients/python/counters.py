"""Counter workload for a RedisCluster with default settings: `counters.py PORT`.

Prints the operations of applications/counters.rs until standard input closes.
"""

import os
import random
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError

COUNTERS = 64
WORKERS = 4
PAUSE_SECONDS = 0.01

client = RedisCluster("127.0.0.1", int(sys.argv[1]))


def work():
    while not select.select([sys.stdin], [], [], PAUSE_SECONDS)[0]:
        command, counter = random.choice(["get", "incr"]), random.randrange(COUNTERS)
        start = time.monotonic_ns()
        try:
            result = int(getattr(client, command)(f"counter:{counter}") or 0)
        except (RedisError, RedisClusterException) as error:
            print(repr(error), file=sys.stderr)
            result = "unknown"
        # A single write keeps the lines of several threads apart.
        os.write(1, f"{command} {counter} {start} {time.monotonic_ns()} {result}\n".encode())


with ThreadPoolExecutor(WORKERS) as pool:
    for worker in [pool.submit(work) for _ in range(WORKERS)]:
        worker.result()
