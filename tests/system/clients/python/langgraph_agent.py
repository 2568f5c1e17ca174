"""A LangGraph graph with the Redis checkpointer and store on REDIS_URL.

A job is a thread. Its first run saves a memory and stops at an interrupt. A graph on other
connections later resumes it from the checkpoint, and searches the store for the memory.
"""

import contextlib
import operator
import os
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt

import embedding
import workload

# Only some jobs get the further checks, because the slowest application sets the test's duration.
INSPECTION_PERIOD = 5


class State(TypedDict):
    number: int
    steps: Annotated[list[str], operator.add]
    answer: str


def namespace(number):
    # The last label keeps the namespace of user 1 from being a prefix of user 10's.
    return ("users", f"user-{number}@example", "memories")


def remember(state, *, store):
    memories = namespace(state["number"])
    store.put(memories, "food", {"text": "likes pizza with olives"})
    store.put(memories, "job:result", {"text": workload.result_of(state["number"])})
    return {"steps": ["remember"]}


def recall(state, *, store):
    query = interrupt("What should I recall?")
    best, other = store.search(namespace(state["number"]), query=query)
    assert best.score > other.score, (best, other)
    return {"steps": ["recall"], "answer": best.value["text"]}


@contextlib.contextmanager
def open_graph():
    url = os.environ["REDIS_URL"]
    index = {"dims": embedding.DIMENSIONS, "embed": embedding.embed_all, "fields": ["text"]}
    with (
        RedisSaver.from_conn_string(url) as saver,
        RedisStore.from_conn_string(url, index=index) as store,
    ):
        saver.setup()
        store.setup()
        builder = StateGraph(State).add_sequence([remember, recall]).add_edge(START, "remember")
        yield builder.compile(checkpointer=saver, store=store)


def check_store(store, number):
    memories = namespace(number)
    store.put(memories, "food", {"text": "likes soup"})
    assert store.get(memories, "food").value == {"text": "likes soup"}
    assert sorted(item.key for item in store.search(memories[:2])) == ["food", "job:result"]
    assert store.list_namespaces(prefix=memories[:2]) == [memories]
    store.delete(memories, "food")
    assert [item.key for item in store.search(memories)] == ["job:result"]


def check_history(graph, thread):
    steps = [snapshot.metadata["step"] for snapshot in graph.get_state_history(thread)]
    assert steps == [2, 1, 0, -1], steps
    graph.checkpointer.delete_thread(thread["configurable"]["thread_id"])
    assert list(graph.get_state_history(thread)) == []


def main():
    with open_graph() as first, open_graph() as second:

        def submit(number):
            thread = {"configurable": {"thread_id": f"thread-{number}"}}
            assert "__interrupt__" in first.invoke({"number": number, "steps": []}, thread)
            return thread

        def collect(thread):
            assert second.get_state(thread).next == ("recall",)
            state = second.invoke(Command(resume="result"), thread)
            assert state["steps"] == ["remember", "recall"], state
            if state["number"] % INSPECTION_PERIOD == 0:
                check_store(second.store, state["number"])
                check_history(second, thread)
            return state["answer"]

        workload.run(submit, collect)


if __name__ == "__main__":
    main()
