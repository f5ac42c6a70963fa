"""Selects the cells of a sweep in which every two values of different lists still meet."""

from collections.abc import Mapping
from itertools import combinations

Pair = tuple[tuple[int, str], tuple[int, str]]


def pairs_of(values: tuple[str, ...]) -> set[Pair]:
    """A sweep with a single list has no pairs, so each value also pairs with itself."""
    placed = list(enumerate(values))
    return {*combinations(placed, 2), *zip(placed, placed, strict=True)}


def select(cells: Mapping[str, tuple[str, ...]]) -> list[str]:
    """Takes the cell that adds the most pairs, until none is missing. The keys are the names."""
    missing = {pair for values in cells.values() for pair in pairs_of(values)}
    chosen = []
    while missing:
        best = max(cells, key=lambda name: len(pairs_of(cells[name]) & missing))
        chosen.append(best)
        missing -= pairs_of(cells[best])
    return chosen
