"""An arq worker with default settings."""

import asyncio

from arq import create_pool
from arq.connections import RedisSettings

import workers


async def execute(_context):
    # The call blocks, so that the worker runs one job at a time, as the other workers do.
    workers.execute()


class WorkerSettings:
    functions = (execute,)
    redis_settings = RedisSettings.from_dsn(workers.URL)


async def enqueue(count):
    async with await create_pool(WorkerSettings.redis_settings) as pool:
        for _ in range(count):
            await pool.enqueue_job("execute")


if __name__ == "__main__":
    workers.run(lambda count: asyncio.run(enqueue(count)), "arq", "workers_arq.WorkerSettings")
