"""What the generator knows of the relations and views that its steps have created."""

from dataclasses import dataclass, field

from .column_types import TYPES, ColumnType


@dataclass(eq=False)
class Column:
    name: str
    type_name: str
    is_required: bool = False
    has_default: bool = False
    #: For a generated column, the column that it is computed from.
    generated_from: "Column | None" = None

    @property
    def type(self) -> ColumnType:
        return TYPES[self.type_name]


@dataclass(eq=False)
class Relation:
    """A table or stream. Each has a column `tenant`, and three more that statements rely on."""

    name: str
    is_table: bool
    #: An integer: the primary key of a table, and a serial number in a stream.
    key: Column
    #: A small integer to group and join by.
    group: Column
    #: A number to add up.
    amount: Column
    #: All other columns.
    payload: list[Column]
    has_policy: bool = False
    #: The columns of each index, by its name.
    indexes: dict[str, list[Column]] = field(default_factory=dict)
    #: For a stream with a retention, how often all its events have expired. The model keeps them
    #: for the views, with the era in which they were appended.
    era: int | None = None
    #: True if faults or sinks refer to it and to its key by name.
    is_permanent: bool = False

    @property
    def columns(self) -> list[Column]:
        return [self.key, self.group, self.amount, *self.payload]

    @property
    def column_list(self) -> str:
        return ", ".join(["tenant", *(column.name for column in self.columns)])

    @property
    def query(self) -> str:
        return f"SELECT {self.column_list} FROM {self.name}"


@dataclass(eq=False)
class View:
    """A view. Unless it was made with `SELECT *`, it has the columns `tenant`, `k` and `n`."""

    name: str
    is_materialized: bool
    #: The relations and views that it names.
    inputs: list["Relation | View"]
    #: The columns of relations that it reads.
    columns: list[Column]
    is_star: bool = False
    #: True if it aggregates one stream by `tenant` and `k`.
    is_fold: bool = False
    has_shards: bool = False
    has_policy: bool = False
    indexes: list[str] = field(default_factory=list)

    @property
    def has_history(self) -> bool:
        """True if it reflects events that retention may have deleted."""
        return any(
            source.has_history if isinstance(source, View) else source.era is not None
            for source in self.inputs
        )


@dataclass
class Catalog:
    relations: list[Relation] = field(default_factory=list)
    views: list[View] = field(default_factory=list)

    def named(self, name: str) -> Relation:
        return next(relation for relation in self.relations if relation.name == name)

    def readers(self, source: Relation | View) -> list[View]:
        return [view for view in self.views if source in view.inputs]

    def is_read(self, relation: Relation, column: Column) -> bool:
        """Returns true if a view or a generated column depends on the column."""
        is_source = any(other.generated_from is column for other in relation.payload)
        return is_source or any(column in view.columns for view in self.views)

    def drop(self, dropped: Relation | View) -> None:
        """Forgets a relation or view, and the views that read it."""
        while readers := self.readers(dropped):
            self.drop(readers[0])
        if isinstance(dropped, View):
            self.views.remove(dropped)
        else:
            self.relations.remove(dropped)
