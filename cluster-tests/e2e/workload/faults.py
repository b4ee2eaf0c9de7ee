"""Actions of an operator and of bad luck. Each one surrounds the other steps of a round."""

import copy
from collections.abc import Callable, Iterator

from . import erasure, history
from .context import Context
from .definitions import aggregate_of, create_relation
from .steps import ADMIN, Fault, Statement, Step
from .writes import loading

#: A function that returns a round's steps. It calls its second argument for the ordinary ones.
FaultAction = Callable[[Context, Callable[[], Iterator[Step]]], Iterator[Step]]
Work = Callable[[], Iterator[Step]]

#: The stream that a sink writes to files, and the stream that has a retention.
ARCHIVED = "archived"
EXPIRING = "expiring"


def kill_one(context: Context, work: Work) -> Iterator[Step]:
    """The node misses a round of writes, definitions and compactions."""
    yield Fault("kill", {"node": context.node()})
    yield from work()
    yield Fault("restart")


def kill_during_load(context: Context, work: Work) -> Iterator[Step]:
    yield from work()
    load = loading(context, context.relation(), "grpc-json", ADMIN, 50)
    load.kill_after = context.random.randrange(30) / 1000
    yield load
    yield Fault("restart")


def kill_all(_context: Context, work: Work) -> Iterator[Step]:
    yield from work()
    yield Fault("kill_all")
    yield Fault("restart")


def replace_node(context: Context, work: Work) -> Iterator[Step]:
    yield Fault("join")
    yield from work()
    yield Fault("decommission", {"node": context.node()})


def restore_backup(context: Context, work: Work) -> Iterator[Step]:
    """The round's work is lost, and new events then take the offsets that it had."""
    yield Fault("back_up")
    saved = copy.deepcopy(context.catalog)
    yield from work()
    yield loading(context, context.catalog.named(ARCHIVED), "http-json", ADMIN, 20)
    yield Fault("check_sinks")
    yield Fault("restore")
    context.catalog = saved
    yield loading(context, context.catalog.named(ARCHIVED), "http-json", ADMIN, 30)


def recover_survivor(context: Context, work: Work) -> Iterator[Step]:
    """Two nodes are lost, with the only replicas of some partitions of a table."""
    yield from work()
    name = context.new_name("fragile")
    yield from create_relation(context, name, True, "partitions = 3, replicas = 1")
    table = context.catalog.named(name)
    yield from aggregate_of(context, table)
    view = context.catalog.views[-1]
    survivor = context.node()
    readings = [table.query, f"SELECT * FROM {view.name}"]
    yield from (Statement(sql, node=survivor) for sql in readings)

    yield Fault("recover", {"node": survivor, "table": name})
    yield from (Statement(sql) for sql in readings)
    for _ in range(3):
        yield loading(context, table, "http-json", ADMIN, 50)
    yield from (Statement(sql) for sql in readings)

    context.catalog.drop(table)
    yield context.definition(f"DROP TABLE {name} CASCADE PURGE", f"DROP TABLE {name} CASCADE")
    yield Fault("grow")


def expire_events(context: Context, work: Work) -> Iterator[Step]:
    """Retention deletes all events of a stream, whose views must keep them."""
    stream = context.catalog.named(EXPIRING)
    if not context.catalog.readers(stream):
        yield from aggregate_of(context, stream)
    yield Fault("expire", {"stream": EXPIRING})
    if context.has_history:
        # No earlier fault may have left the dataflows holding their events for ever.
        yield Fault("expire", {"stream": history.STREAM})
    if context.has_erasure:
        # With any seed, the next erasure finds a fold that has a history.
        yield Fault("expire", {"stream": erasure.STREAM})
    assert stream.era is not None
    stream.era += 1
    ours = f"ALTER STREAM {EXPIRING} SET (retention = '365 days')"
    yield context.definition(ours, f"ALTER TABLE {EXPIRING} ALTER era SET DEFAULT {stream.era}")
    yield from work()


def empty_sink_target(_context: Context, work: Work) -> Iterator[Step]:
    yield Fault("await_tiering", {"stream": ARCHIVED})
    yield Fault("empty_sink_target")
    yield from work()


ACTIONS: dict[str, FaultAction] = {
    action.__name__: action
    for action in [
        kill_one,
        kill_during_load,
        kill_all,
        replace_node,
        restore_backup,
        recover_survivor,
        expire_events,
        empty_sink_target,
    ]
}
