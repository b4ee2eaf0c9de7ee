"""The steps of a run. A script holds one step on each line, as JSON."""

import json
from dataclasses import asdict, dataclass, field
from typing import get_args

ADMIN = "admin"
TENANTS = ("ann", "bob")
#: A user who may add rows, but neither replace nor delete any.
FEEDER = "feeder"


@dataclass
class Statement:
    """Runs SQL on both sides. Both must fail, or both must return the same rows."""

    sql: str
    #: What the model runs, if that differs. An empty text stands for nothing.
    model: str | None = None
    user: str = ADMIN
    protocol: str = "postgres"
    node: int = 0
    #: For a write, the query that shows whether it has taken effect after an unknown outcome.
    witness: str | None = None
    #: True if the statement changes the catalog.
    is_definition: bool = False


@dataclass
class Refusal:
    """Runs a statement that the manual says is refused. The error must contain `phrase`."""

    sql: str
    phrase: str
    node: int = 0


@dataclass
class Load:
    """Sends rows without SQL. The model runs the statement that has the same effect."""

    relation: str
    #: The type of each column, by its name.
    columns: dict[str, str]
    rows: list[list[str | None]]
    model: str
    witness: str
    protocol: str
    user: str = ADMIN
    node: int = 0
    #: If set, the node is killed this many seconds after the load has begun.
    kill_after: float | None = None


@dataclass
class Fault:
    """Calls the method of `operations.Operator` that is named `action`."""

    action: str
    arguments: dict[str, int | str] = field(default_factory=dict)


@dataclass
class Reading:
    """A query that must have the model's rows."""

    user: str
    sql: str
    model: str


@dataclass
class Lookup:
    """A lookup over gRPC that must find the rows of the model's query."""

    user: str
    table: str
    keys: list[dict[str, int]]
    columns: list[str]
    model: str


@dataclass
class Comparison:
    """Compares everything that each user can read, and audits the materialized views."""

    readings: list[Reading]
    lookups: list[Lookup]
    audits: list[str]


@dataclass
class Subscription:
    """A subscription over gRPC, whose copy must reach the rows of the model's query."""

    user: str
    name: str
    columns: list[str]
    model: str
    #: The number of leading columns that identify a group, or 0 if a removal has the whole row.
    key_width: int = 0


@dataclass
class Subscribe:
    """Replaces the open subscriptions. Their copies are compared now and after every step."""

    subscriptions: list[Subscription]


@dataclass
class Upstream:
    """Runs a transaction in the PostgreSQL database that the source copies."""

    sql: str


Step = Statement | Refusal | Load | Fault | Comparison | Subscribe | Upstream
_KINDS: dict[str, type[Step]] = {kind.__name__: kind for kind in get_args(Step)}


def to_line(step: Step) -> str:
    return json.dumps({"step": type(step).__name__, **asdict(step)}, ensure_ascii=False)


def from_line(line: str) -> Step:
    fields = json.loads(line)
    kind = _KINDS[fields.pop("step")]
    if kind is Comparison:
        fields["readings"] = [Reading(**reading) for reading in fields["readings"]]
        fields["lookups"] = [Lookup(**lookup) for lookup in fields["lookups"]]
    if kind is Subscribe:
        fields["subscriptions"] = [Subscription(**each) for each in fields["subscriptions"]]
    return kind(**fields)
