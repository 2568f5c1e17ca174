"""A Celery worker with default settings, which include no result backend."""

from celery import Celery

import workers

app = Celery(broker=workers.URL)
app.task(workers.execute, name="execute")


def enqueue(count):
    with Celery(broker=workers.URL) as producer, producer.connection() as connection:
        for _ in range(count):
            producer.send_task("execute", connection=connection)


if __name__ == "__main__":
    # The default is one process per core.
    workers.run(enqueue, "celery", "--app=workers_celery", "--quiet", "worker", "--concurrency=1")
