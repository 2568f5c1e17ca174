"""redis-py's Sentinel client on SENTINEL_PORTS. A job writes a key, which is read back later."""

import os
import time

import redis

import workload


def retry(command, *arguments):
    """Repeats a command while no master is reachable. An error reply ends the program."""
    deadline = time.monotonic() + workload.TIMEOUT_SECONDS
    while True:
        try:
            return command(*arguments)
        except redis.ConnectionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(workload.PAUSE_SECONDS)


def main():
    sentinels = [("127.0.0.1", int(port)) for port in os.environ["SENTINEL_PORTS"].split(",")]
    master = redis.Sentinel(sentinels).master_for("mymaster", decode_responses=True)

    def submit(number):
        key = f"redis-py:{number}"
        retry(master.set, key, workload.result_of(number))
        return key

    workload.run(submit, lambda key: retry(master.get, key))


if __name__ == "__main__":
    main()
