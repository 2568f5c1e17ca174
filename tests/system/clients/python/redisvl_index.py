"""A redisvl index of hashes on REDIS_URL. A job loads a vector, and compares queries with NumPy."""

import os

import numpy as np
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, FilterQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text

import embedding
import workload

VECTOR = {"dims": embedding.DIMENSIONS, "algorithm": "flat", "distance_metric": "cosine"}
SCHEMA = {
    "index": {"name": "vectors", "prefix": "vector"},
    "fields": [
        {"name": "text", "type": "text"},
        {"name": "parity", "type": "tag"},
        {"name": "number", "type": "numeric"},
        {"name": "place", "type": "geo"},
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

    def numbers(condition):
        query = FilterQuery(condition, ["number"], num_results=len(vectors), sort_by="number")
        return [int(result["number"]) for result in reader.query(query)]

    def submit(number):
        text = workload.result_of(number)
        vectors.append(np.array(embedding.embed(text), dtype=np.float32))
        place = ",".join(map(str, workload.location_of(number)))
        fields = {"text": text, "parity": number % 2, "number": number, "place": place}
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

        for radius, unit, reach in (110, "m", 0), (0.113, "km", 1), (0.14, "mi", 2):
            circle = GeoRadius(*workload.location_of(number), radius, unit)
            inside = [other for other in range(len(vectors)) if abs(other - number) <= reach]
            assert numbers(Geo("place") == circle) == inside
            assert reader.query(CountQuery(Geo("place") != circle)) == len(vectors) - len(inside)
        return nearest[0]["text"]

    workload.run(submit, collect)

    # An update reads its keys through a cursor, which would not survive a kill.
    even, odd = (list(range(parity, len(vectors), 2)) for parity in (0, 1))
    updated = writer.update_by_filter(Tag("parity") == "1", {"text": "updated"}, batch_size=4)
    assert updated.processed == len(odd) > 4, updated
    assert numbers(Text("text") % "update") == odd
    assert writer.drop_by_filter(Text("text") % "update", batch_size=4).processed == len(odd)
    assert numbers(Num("number") >= 0) == even

    writer.delete(drop=True)
    assert not reader.exists()
    assert not reader.fetch("0")


if __name__ == "__main__":
    main()
