"""redis-py on a rediss:// REDIS_URL, trusting CA_FILE. A job writes a key, and reads it later."""

import os

import redis
from redis.exceptions import ClusterDownError

import workload


def main():
    if os.environ["ROUTING"] == "redirect":
        kind, errors = redis.RedisCluster, (redis.ConnectionError, ClusterDownError)
    else:
        # A forwarding follower hides the failover.
        kind, errors = redis.Redis, ()
    url, ca_file = os.environ["REDIS_URL"], os.environ["CA_FILE"]
    client = kind.from_url(url, ssl_ca_certs=ca_file, decode_responses=True)

    def submit(number):
        key = f"app:{os.getpid()}:{number}"
        workload.retry(errors, client.set, key, workload.result_of(number))
        return key

    workload.run(submit, lambda key: workload.retry(errors, client.get, key))


if __name__ == "__main__":
    main()
