"""redisvl's ranked queries and its router on REDIS_URL.

A job loads a document, and compares scores and distances with those computed here.
"""

import math
import os
import random
import statistics

import numpy as np
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import AggregateHybridQuery, MultiVectorQuery, TextQuery, Vector
from redisvl.query.filter import Num
from redisvl.utils.vectorize import CustomVectorizer

import embedding
import workload

STEMS = {"running": "run", "runs": "run", "teas": "tea", "green": "green", "hills": "hill"}
RESULTS = 3
VECTOR = {"dims": embedding.DIMENSIONS, "algorithm": "flat", "distance_metric": "cosine"}
SCHEMA = {
    "index": {"name": "ranked", "prefix": "ranked"},
    "fields": [
        {"name": "number", "type": "numeric"},
        {"name": "body", "type": "text"},
        {"name": "body_vector", "type": "vector", "attrs": VECTOR},
        {"name": "result_vector", "type": "vector", "attrs": VECTOR},
    ],
}
ROUTES = [
    Route(name="drinks", references=["green tea", "hot green tea"], distance_threshold=0.6),
    Route(name="walks", references=["green hills"], distance_threshold=0.6),
    # Near "green tea", but beyond its own threshold.
    Route(name="strict", references=["green tea cups"], distance_threshold=0.01),
]


def bm25(bodies, weights):
    """Returns the score of each body, for a query that gives each of some stems a weight."""
    documents = [[STEMS.get(word, word) for word in body.split()] for body in bodies]
    lengths = np.array([len(document) for document in documents])
    scores = np.zeros(len(documents))
    for stem, weight in weights.items():
        f = np.array([document.count(stem) for document in documents])
        n = np.count_nonzero(f)
        idf = math.log(1 + (len(documents) - n + 0.5) / (n + 0.5))
        scores += weight * idf * f * 2.2 / (f + 1.2 * (0.5 + 0.5 * lengths / lengths.mean()))
    return scores


def distances(text, others):
    vector, vectors = np.array(embedding.embed(text)), np.array(embedding.embed_all(others))
    return 1 - vectors @ vector / np.linalg.norm(vectors, axis=1) / np.linalg.norm(vector)


def check_ranking(results, name, scores):
    """Checks that the results have the highest positive scores, in order, and each its own."""
    found = [float(result[name]) for result in results]
    best = np.sort(scores[scores > 0])[::-1][:RESULTS]
    np.testing.assert_allclose(found, best, atol=1e-5)
    np.testing.assert_allclose(found, [scores[int(it["number"])] for it in results], atol=1e-5)


def check_queries(index, bodies, number):
    options = {"return_fields": ["number"], "num_results": RESULTS}
    query = TextQuery(f"run for tea {number}", "body", text_weights={"tea": 2}, **options)
    scores = bm25(bodies, {"run": 1, "tea": 2, str(number): 1})
    check_ranking(index.query(query), "score", scores)
    # A filter does not change the scores of the remaining documents.
    query.set_filter(Num("number") < number)
    check_ranking(index.query(query), "score", scores * (np.arange(len(bodies)) < number))

    # The text only orders the nearest vectors.
    vector = embedding.embed(bodies[number])
    similarities = 1 - distances(bodies[number], bodies) / 2
    is_near = similarities >= np.sort(similarities)[-RESULTS]
    scores = 0.3 * bm25(bodies, {"hill": 1}) + 0.7 * similarities
    query = AggregateHybridQuery("hill", "body", vector, "body_vector", alpha=0.7, **options)
    check_ranking(index.query(query), "hybrid_score", scores * is_near)

    results = [workload.result_of(other) for other in range(len(bodies))]
    vectors = [
        Vector(vector=vector, field_name="body_vector", weight=0.25),
        Vector(vector=embedding.embed(results[0]), field_name="result_vector", weight=0.75),
    ]
    scores = 0.25 * similarities + 0.75 * (1 - distances(results[0], results) / 2)
    check_ranking(index.query(MultiVectorQuery(vectors, **options)), "combined_score", scores)


def check_router(router):
    matches = router.route_many("green tea", max_k=len(ROUTES))
    assert [match.name for match in matches] == ["drinks", "walks"], matches
    expected = [statistics.mean(distances("green tea", route.references)) for route in ROUTES[:2]]
    np.testing.assert_allclose([match.distance for match in matches], expected, atol=1e-5)
    assert router("green hills").name == "walks"
    assert router("unrelated words").name is None


def main():
    url = os.environ["REDIS_URL"]
    index = SearchIndex.from_dict(SCHEMA, redis_url=url)
    index.create()
    router = SemanticRouter("router", ROUTES, CustomVectorizer(embedding.embed), redis_url=url)
    generator = random.Random(0)
    bodies = []

    def submit(number):
        bodies.append(" ".join([*generator.choices(list(STEMS), k=1 + number % 7), str(number)]))
        fields = {"number": number, "body": bodies[number], "result": workload.result_of(number)}
        for name in "body", "result":
            fields[f"{name}_vector"] = np.float32(embedding.embed(fields[name])).tobytes()
        index.load([fields], id_field="number")
        return number

    def collect(number):
        check_queries(index, bodies, number)
        check_router(router)
        [only] = index.query(TextQuery(str(number), "body", return_fields=["result"]))
        return only["result"]

    workload.run(submit, collect, workload.LONG_PAUSE_SECONDS)


if __name__ == "__main__":
    main()
