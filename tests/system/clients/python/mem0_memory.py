"""mem0 on REDIS_URL, with a fake model and embedder. A job adds a memory and searches for it."""

import json
import logging
import os
import warnings

from mem0 import Memory
from mem0.embeddings.base import EmbeddingBase
from mem0.llms.base import LLMBase
from mem0.utils.factory import EmbedderFactory, LlmFactory

import embedding
import workload


class WordEmbedder(EmbeddingBase):
    def embed(self, text, memory_action=None):
        return embedding.embed(text)


class Extractor(LLMBase):
    """Extracts `fact` from any conversation."""

    fact = None

    def generate_response(self, messages, **options):
        return json.dumps({"memory": [{"text": self.fact}]})


def main():
    # spaCy is optional, and would download a model.
    logging.getLogger("mem0.utils.spacy_models").setLevel(logging.ERROR)
    # The configuration accepts only mem0's own provider names, so the fakes replace the default.
    EmbedderFactory.provider_to_class["openai"] = "__main__.WordEmbedder"
    LlmFactory.register_provider("openai", "__main__.Extractor")
    store = {"redis_url": os.environ["REDIS_URL"], "embedding_model_dims": embedding.DIMENSIONS}
    config = {"vector_store": {"provider": "redis", "config": store}, "history_db_path": ":memory:"}
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "Function set_client is deprecated")
        memory = Memory.from_config(config)

    def add(fact, user):
        memory.llm.fact = fact
        return memory.add(f"Remember {fact}", user_id=user)["results"]

    def submit(number):
        user = f"user-{number}"
        [added] = add(workload.result_of(number), user)
        add("likes green tea", user)
        # mem0 finds the duplicate with a search, which sees every acknowledged write.
        assert add("likes green tea", user) == []
        return number, added["id"]

    def collect(job):
        number, memory_id = job
        filters = {"user_id": f"user-{number}"}

        def search(query):
            return memory.search(query, filters=filters, threshold=0, explain=True)["results"]

        best, other = search(workload.result_of(number))
        assert (best["id"], other["memory"]) == (memory_id, "likes green tea"), (best, other)
        assert abs(best["score_details"]["semantic_score"] - 1) < 1e-5, best
        # Only the keyword search knows that these words are related to "likes" and "tea".
        found = search("Liking teas?")
        by_keyword = [it["memory"] for it in found if it["score_details"]["bm25_score"] > 0]
        assert by_keyword == ["likes green tea"], found

        memory.delete(other["id"])
        [remaining] = memory.get_all(filters=filters)["results"]
        assert remaining["id"] == memory_id, remaining
        return best["memory"]

    workload.run(submit, collect, workload.LONG_PAUSE_SECONDS)


if __name__ == "__main__":
    main()
