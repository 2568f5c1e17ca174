"""The baseline of search.rs: exact cosine search in NumPy. Prints each query's time and result.

usage: nearest.py FILE VECTORS DIMENSIONS RESULTS

FILE holds the vectors and then the queries, as little-endian 32-bit floats.
"""

import json
import sys
import time

import numpy as np

count, dimensions, results = map(int, sys.argv[2:])
rows = np.fromfile(sys.argv[1], dtype="<f4").reshape(-1, dimensions)
rows /= np.linalg.norm(rows, axis=1, keepdims=True)
vectors, queries = rows[:count], rows[count:]

answers = {"ms": [], "keys": []}
for query in queries:
    started = time.perf_counter()
    similarities = vectors @ query
    nearest = np.argpartition(similarities, -results)[-results:]
    nearest = nearest[np.argsort(-similarities[nearest])]
    answers["ms"].append((time.perf_counter() - started) * 1e3)
    answers["keys"].append([str(row) for row in nearest])
json.dump(answers, sys.stdout)
