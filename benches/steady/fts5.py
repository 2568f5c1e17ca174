"""The baseline of ranking.rs: SQLite's FTS5, in this process's memory.

usage: fts5.py FILE DOCUMENTS RESULTS

Indexes the first lines of FILE, and prints SQLite's version. Then it answers each line of
standard input, a JSON list of queries, with a JSON list of their times and numbers of matches.
"""

import itertools
import json
import sqlite3
import sys
import time

TOP = "SELECT rowid, body FROM documents WHERE documents MATCH ? ORDER BY rank LIMIT ?"
COUNT = "SELECT count(*) FROM documents WHERE documents MATCH ?"


def load(path: str, count: int) -> sqlite3.Connection:
    database = sqlite3.connect(":memory:")
    database.execute("CREATE VIRTUAL TABLE documents USING fts5(body, tokenize = porter)")
    with database, open(path) as lines:
        rows = ([line.rstrip()] for line in itertools.islice(lines, count))
        database.executemany("INSERT INTO documents VALUES (?)", rows)
        # Merges the index into one segment, its fastest form.
        database.execute("INSERT INTO documents(documents) VALUES ('optimize')")
    return database


def answer(database: sqlite3.Connection, query: str, results: int) -> dict[str, float]:
    started = time.perf_counter()
    database.execute(TOP, (query, results)).fetchall()
    ms = (time.perf_counter() - started) * 1e3
    [(matches,)] = database.execute(COUNT, (query,))
    return {"ms": ms, "matches": matches}


def main() -> None:
    count, results = map(int, sys.argv[2:])
    database = load(sys.argv[1], count)
    print(json.dumps(sqlite3.sqlite_version), flush=True)
    for line in sys.stdin:
        answers = [answer(database, query, results) for query in json.loads(line)]
        print(json.dumps(answers), flush=True)


if __name__ == "__main__":
    main()
