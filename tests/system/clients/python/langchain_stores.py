"""LangChain's vector store and chat history on REDIS_URL. A job adds to both and searches them."""

import os
import warnings

from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisVectorStore
from redisvl.query.filter import Num, Tag

import embedding
import workload


class WordEmbeddings(Embeddings):
    embed_query = staticmethod(embedding.embed)
    embed_documents = staticmethod(embedding.embed_all)


def main():
    url = os.environ["REDIS_URL"]
    schema = [{"name": "source", "type": "tag"}, {"name": "number", "type": "numeric"}]
    store = RedisVectorStore(
        WordEmbeddings(), redis_url=url, index_name="lang-chain", metadata_schema=schema
    )
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".*RedisChatMessageHistory.* deprecated")
        history = RedisChatMessageHistory("session-1", redis_url=url)
    said = []

    def submit(number):
        metadata = [{"source": source, "number": number} for source in ("jobs/a.txt", "other")]
        store.add_texts([workload.result_of(number), "unrelated words"], metadata)
        said.append(f"question {number}")
        history.add_user_message(said[-1])
        return number

    def collect(number):
        query = workload.result_of(number)
        [(nearest, distance)] = store.similarity_search_with_score(query, k=1)
        assert nearest.metadata == {"source": "jobs/a.txt", "number": number}, nearest
        assert abs(distance) < 1e-5, distance
        others = (Tag("source") != "jobs/a.txt") & (Num("number") == number)
        found = store.similarity_search(query, filter=others)
        assert [document.page_content for document in found] == ["unrelated words"], found
        assert [message.content for message in history.messages] == said
        # Every message has the first word's stem, and only one has the number.
        matches = history.search_messages(f"questions {number}", limit=3)
        assert len(matches) == min(3, len(said)), matches
        assert matches[0]["content"] == said[number], matches
        return nearest.page_content

    workload.run(submit, collect)

    assert len(history) == len(said)
    history.clear()
    assert history.messages == []


if __name__ == "__main__":
    main()
