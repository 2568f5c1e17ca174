"""redis-py's Sentinel client on SENTINEL_PORTS. A job writes a key, which is read back later."""

import os

import redis

import workload


def main():
    sentinels = [("127.0.0.1", int(port)) for port in os.environ["SENTINEL_PORTS"].split(",")]
    master = redis.Sentinel(sentinels).master_for("mymaster", decode_responses=True)

    def submit(number):
        key = f"redis-py:{number}"
        workload.retry(redis.ConnectionError, master.set, key, workload.result_of(number))
        return key

    workload.run(submit, lambda key: workload.retry(redis.ConnectionError, master.get, key))


if __name__ == "__main__":
    main()
