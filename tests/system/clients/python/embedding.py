"""A deterministic text embedding that needs no model: texts with common words are close."""

import functools
import random

DIMENSIONS = 64


@functools.cache
def word_vector(word):
    generator = random.Random(word)
    return [generator.gauss(0, 1) for _ in range(DIMENSIONS)]


def embed(text):
    return [sum(column) for column in zip(*map(word_vector, text.split()), strict=True)]


def embed_all(texts):
    return [embed(text) for text in texts]
