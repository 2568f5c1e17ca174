"""Failover workload for redis-py: `redis_py.py MODE PORT...`.

MODE is `cluster` (one RedisCluster) or `plain` (one Redis per node, following MOVED). Each client
is created once. Prints one line per operation, in the format of libraries/ledger.rs, and exits when
standard input closes.
"""

import itertools
import os
import sys
import threading
import time

from redis import Redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import (
    AskError,
    BusyLoadingError,
    ClusterDownError,
    RedisClusterException,
    RedisError,
    TryAgainError,
    WatchError,
)
from redis.retry import Retry

# Errors that guarantee that the command had no effect. A client that resends by itself may get one
# for its second attempt, which says nothing about the first.
REFUSALS = (AskError, BusyLoadingError, ClusterDownError, TryAgainError)
ERRORS = (RedisError, RedisClusterException)
# The pause before a retry, after an error or a lost connection.
PAUSE = 0.005

stopped = threading.Event()
# Keys that were written, and then not found.
stale = []


class Cluster:
    """One cluster client, with its default settings if no others are given."""

    def __init__(self, ports, **settings):
        nodes = [ClusterNode("127.0.0.1", port) for port in ports]
        self.client = RedisCluster(startup_nodes=nodes, decode_responses=True, **settings)

    def run(self, work):
        return work(self.client)

    def outcome(self, _error):
        return "unknown"


class Plain:
    """A plain client for each node. They do not retry, because another node can be tried."""

    def __init__(self, ports):
        self.ports = ports
        self.port = ports[0]
        retry = Retry(NoBackoff(), 0)
        self.clients = {
            port: Redis("127.0.0.1", port, retry=retry, decode_responses=True) for port in ports
        }

    def run(self, work):
        port = self.port
        try:
            result = work(self.clients[port])
        except ERRORS as error:
            self.follow(port, error)
            raise
        for one in result if isinstance(result, list) else []:
            if isinstance(one, RedisError):
                self.follow(port, one)
                break
        return result

    def follow(self, port, error):
        """Follows the redirect in an error, or else moves to the next node."""
        if isinstance(error, AskError):
            self.port = error.port
        elif self.port == port and not isinstance(error, WatchError):
            self.port = self.ports[(self.ports.index(port) + 1) % len(self.ports)]

    def outcome(self, error):
        is_refused = isinstance(error, REFUSALS) or "connecting to" in str(error)
        return "refused" if is_refused else "unknown"


def say(kind, outcome, facts, error=None):
    why = "" if error is None else f" # {type(error).__name__}: {error}".replace("\n", " ")[:200]
    line = " ".join([kind, outcome, str(time.monotonic_ns()), *(facts or [])]) + why + "\n"
    # A single write keeps the lines of several threads apart.
    os.write(1, line.encode())


def attempt(clients, kind, facts, work):
    """Runs an operation and logs its outcome. Returns None if it failed."""
    try:
        result = clients.run(work)
    except ERRORS as error:
        # Another client changed the watched key. A lost connection also raises WatchError, so the
        # message must be checked.
        if isinstance(error, WatchError) and "Watched variable changed" in str(error):
            return None
        say(kind, clients.outcome(error), facts, error)
        time.sleep(PAUSE)
        return None
    # `facts` is None if they depend on the reply, in which case the caller logs them.
    if facts is not None:
        say(kind, "done", facts)
    return result


def value(key):
    return f"v:{key}"


def sets(clients, number):
    key = f"s{number}"
    attempt(clients, "set", [f"set={key}"], lambda r: r.set(key, value(key)))


def reads(clients, number):
    """Checks that a read sees the preceding write, whichever node answers."""
    key = f"r{number}"
    if attempt(clients, "set", [f"set={key}"], lambda r: r.set(key, value(key))):
        read = attempt(clients, "read", [], lambda r: [r.get(key)])
        if read not in (None, [value(key)]):
            stale.append(key)


def increments(clients, _number):
    attempt(clients, "incr", ["add=counter"], lambda r: r.incr("counter"))


def pipelines(clients, number):
    """Sends a pipeline of writes, and logs the outcome of each."""
    keys = [f"p{number}:{at}" for at in range(8)]
    facts = [f"set={key}" for key in keys] + ["add={p}counter", f"push={{p}}list={number}"]

    def work(client):
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.set(key, value(key))
        pipeline.incr("{p}counter")
        pipeline.rpush("{p}list", number)
        return pipeline.execute(raise_on_error=False)

    try:
        results = clients.run(work)
    except ERRORS as error:
        say("pipeline", clients.outcome(error), facts, error)
        time.sleep(PAUSE)
        return
    outcomes = list(zip(facts, results, strict=True))
    failed = [(fact, r) for fact, r in outcomes if isinstance(r, Exception)]
    for fact, error in failed:
        say("pipeline", clients.outcome(error), [fact], error)
    done = [fact for fact, r in outcomes if not isinstance(r, Exception)]
    if done:
        say("pipeline", "done", done)
    if failed:
        time.sleep(PAUSE)


def transactions(clients, number):
    key = f"{{t}}{number}"

    def work(client):
        transaction = client.pipeline(transaction=True)
        transaction.set(key, value(key))
        transaction.incr("{t}counter")
        transaction.rpush("{t}list", number)
        return transaction.execute()

    facts = [f"set={key}", "add={t}counter", f"push={{t}}list={number}"]
    attempt(clients, "transaction", facts, work)


def watches(clients, _number):
    """Increments a counter by GET and SET, which is correct only if WATCH detects other writes."""
    facts = []

    def work(client):
        facts.clear()
        with client.pipeline(transaction=True) as pipeline:
            pipeline.watch("{w}counter")
            following = int(pipeline.get("{w}counter") or 0) + 1
            pipeline.multi()
            pipeline.set("{w}counter", following)
            pipeline.rpush("{w}list", following)
            facts.append("add={w}counter")
            return pipeline.execute()

    attempt(clients, "watch", facts, work)


def streams(clients, number):
    attempt(clients, "stream", [f"xadd={number}"], lambda r: r.xadd("stream", {"n": number}))


class Group:
    """Reads and acknowledges entries as a group's consumer, starting with its pending ones."""

    def __init__(self):
        self.begin = "0"

    def __call__(self, clients, _number):
        begin, self.begin = self.begin, "0"
        read = {"stream": begin}
        reply = attempt(
            clients,
            "group",
            None,
            lambda r: r.xreadgroup("g", "c", read, count=10, block=500),
        )
        if reply is None:
            return
        entries = reply[0][1] if reply else []
        ids = [entry[0] for entry in entries]
        if not ids:
            self.begin = ">"
            return
        facts = [f"xack={one}" for one in ids]
        if attempt(clients, "group", facts, lambda r: r.xack("stream", "g", *ids)) is not None:
            self.begin = ">"


def pushes(clients, number):
    key = ["queue", "{m}from"][number % 2]
    attempt(clients, "push", [f"push={key}={number}"], lambda r: r.rpush(key, number))


def pops(clients, _number):
    popped = attempt(clients, "pop", None, lambda r: r.blpop(["queue"], timeout=1))
    if popped:
        say("pop", "done", [f"pop=queue={popped[1]}"])


def moves(clients, _number):
    def work(client):
        return client.blmove("{m}from", "{m}to", 1, "LEFT", "RIGHT")

    moved = attempt(clients, "move", None, work)
    if moved:
        say("move", "done", [f"move={moved}"])


def repeat(clients, step):
    for number in itertools.count():
        if stopped.is_set():
            return
        step(clients, number)


def main():
    mode, ports = sys.argv[1], [int(port) for port in sys.argv[2:]]
    if mode == "plain":
        clients = watchers = readers = Plain(ports)
    else:
        clients = Cluster(ports)
        # After a lost connection, redis-py resends a transaction on a new one, without its WATCH.
        # So the client that uses WATCH must not retry. Without retries, it should reload the
        # topology after one error, not after five.
        watchers = Cluster(ports, retry=Retry(NoBackoff(), 0), reinitialize_steps=1)
        readers = Cluster(ports, read_from_replicas=True)
    steps = [sets, increments, pipelines, transactions, streams, Group(), pushes, pops, moves]
    workers = [(clients, step) for step in steps] + [(watchers, watches)] * 2
    workers.append((readers, reads))
    threads = [threading.Thread(target=repeat, args=worker) for worker in workers]
    for thread in threads:
        thread.start()
    sys.stdin.read()
    stopped.set()
    for thread in threads:
        thread.join()
    if stale:
        sys.exit(f"not found though written: {stale[:10]}")


main()
