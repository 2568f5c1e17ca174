"""A redisvl index of hashes on REDIS_URL. A job loads a vector, and compares queries with NumPy."""

import os

import numpy as np
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Num, Tag, Text

import embedding
import workload

VECTOR = {"dims": embedding.DIMENSIONS, "algorithm": "flat", "distance_metric": "cosine"}
SCHEMA = {
    "index": {"name": "vectors", "prefix": "vector"},
    "fields": [
        {"name": "text", "type": "text"},
        {"name": "parity", "type": "tag"},
        {"name": "number", "type": "numeric"},
        {"name": "embedding", "type": "vector", "attrs": VECTOR},
    ],
}


def main():
    url = os.environ["REDIS_URL"]
    writer = SearchIndex.from_dict(SCHEMA, redis_url=url)
    writer.create(overwrite=True)
    reader = SearchIndex.from_existing("vectors", redis_url=url)
    assert reader.schema.to_dict() == writer.schema.to_dict()
    vectors = []

    def submit(number):
        text = workload.result_of(number)
        vectors.append(np.array(embedding.embed(text), dtype=np.float32))
        fields = {"text": text, "parity": number % 2, "number": number}
        writer.load([{**fields, "embedding": vectors[number].tobytes()}], id_field="number")
        # A search sees every acknowledged write.
        assert reader.query(CountQuery(Num("number") >= 0)) == number + 1
        return number

    def collect(number):
        vector = vectors[number].tolist()
        units = vectors / np.linalg.norm(vectors, axis=1, keepdims=True)
        expected = np.sort(1 - units[number % 2 :: 2] @ units[number])[:3]
        parity = Tag("parity") == str(number % 2)
        nearest = reader.query(VectorQuery(vector, "embedding", ["text"], parity, num_results=3))
        distances = [float(result["vector_distance"]) for result in nearest]
        np.testing.assert_allclose(distances, expected, atol=1e-5)

        words = Text("text") % "resu*"
        query = VectorRangeQuery(vector, "embedding", ["text"], words, distance_threshold=0.01)
        assert [result["id"] for result in reader.query(query)] == [f"vector:{number}"]
        return nearest[0]["text"]

    workload.run(submit, collect)

    writer.delete(drop=True)
    assert not reader.exists()
    assert not reader.fetch("0")


if __name__ == "__main__":
    main()
