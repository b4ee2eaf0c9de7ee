"""A statement as a tree of typed pieces of SQL, so that a piece can be replaced by another."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import Enum

Path = tuple[int, ...]


@dataclass(frozen=True)
class Node:
    """A piece of SQL. Pieces of one kind can stand for each other."""

    kind: str
    parts: tuple["str | Node", ...]
    # True if the statement is still valid and deterministic without this piece.
    optional: bool = False

    def sql(self, wide: bool = False) -> str:
        """Returns the text. With `wide`, integer arithmetic has 64 bits."""
        if self.kind == "wide":
            return "::bigint" if wide else ""
        return "".join(part if isinstance(part, str) else part.sql(wide) for part in self.parts)

    def walk(self, path: Path = ()) -> Iterator[tuple[Path, "Node"]]:
        """Yields this piece and all within it, outermost first."""
        yield path, self
        for index, part in enumerate(self.parts):
            if isinstance(part, Node):
                yield from part.walk((*path, index))

    def contains(self, *kinds: str) -> bool:
        return any(piece.kind in kinds for _, piece in self.walk())

    def replaced(self, path: Path, new: "Node") -> "Node":
        """Returns a copy with `new` at a path that `walk` gave."""
        if not path:
            return new
        index, child = path[0], self.parts[path[0]]
        assert isinstance(child, Node)
        parts = (*self.parts[:index], child.replaced(path[1:], new), *self.parts[index + 1 :])
        return replace(self, parts=parts)


NOTHING = Node("nothing", ())


def node(kind: str, *parts: str | Node) -> Node:
    return Node(kind, parts)


def optional(*parts: str | Node) -> Node:
    return Node("clause", parts, optional=True)


class Route(Enum):
    """The way by which a query reaches the events."""

    DIRECT = "query"
    VIEW = "view"
    MATERIALIZED = "materialized view"


@dataclass(frozen=True)
class Case:
    """A query, and the conditions under which it runs."""

    query: Node
    zone: str
    sealed: bool
    route: Route

    def __str__(self) -> str:
        source = "segments" if self.sealed else "tails"
        return f"{self.query.sql()};  -- {self.route.value}, {source}, {self.zone}"
