"""Prints the names that a Python package exports, in the notation of a fixture's `surface.json`.

    python_surface.py PACKAGE_DIRECTORY

It reads the source, so the package's dependencies need not be installed.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path


def members(definition: ast.ClassDef) -> Iterator[str]:
    """Yields a class's attributes and methods, and the name and place of each parameter."""
    for node in ast.walk(definition):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            yield node.attr
    for node in definition.body:
        if isinstance(node, ast.AnnAssign):
            yield ast.unparse(node.target)
        elif isinstance(node, ast.FunctionDef):
            yield node.name
            for place, parameter in enumerate(node.args.args):
                yield f"{node.name}({place}: {parameter.arg})"
                yield f"{node.name}({parameter.arg}=)"
            for parameter in node.args.kwonlyargs:
                yield f"{node.name}({parameter.arg}=)"


def names(package: Path) -> Iterator[str]:
    """Yields the names in `__all__`, and the members of those that are classes."""
    nodes = [node for path in package.glob("*.py") for node in ast.parse(path.read_bytes()).body]
    exported: list[str] = []
    for node in nodes:
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__all__":
            exported += ast.literal_eval(node.value)
    yield from exported
    for node in nodes:
        if isinstance(node, ast.ClassDef) and node.name in exported:
            yield from (f"{node.name}.{member}" for member in members(node))


if __name__ == "__main__":
    print("\n".join(names(Path(sys.argv[1]))))
