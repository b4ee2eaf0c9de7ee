"""Carries out steps on the cluster and on the model, and raises `Difference` if they disagree.

A failure that says nothing about the request, such as an election, is retried. A wrong result is
never retried.
"""

import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Any, TypeVar

import psycopg
from event_bus.case import Broker

from .comparison import Difference, as_multiset, require_equal
from .deployment import Deployment
from .model import Model
from .operations import Operator
from .protocols import Clients, Failure
from .steps import ADMIN, Comparison, Fault, Load, Refusal, Statement, Step, Subscribe, Upstream
from .subscribers import Subscriber

RETRY_SECONDS = 90
#: The errors that the generator provokes: an existing key, and a row that a policy forbids.
PROVOKED = {"23505", "42501"}

Result = TypeVar("Result")


class Runner:
    def __init__(self, deployment: Deployment, model: Model) -> None:
        self.deployment = deployment
        self.model = model
        self.operator = Operator(deployment, model)
        self.clients = Clients(deployment)
        self.subscribers: list[Subscriber] = []
        self.counts: Counter[str] = Counter()

    def run(self, step: Step) -> None:
        match step:
            case Statement():
                self._statement(step)
            case Refusal():
                self._refusal(step)
            case Load():
                self._load(step)
            case Fault():
                getattr(self.operator, step.action)(**step.arguments)
            case Comparison():
                self._compare(step)
            case Subscribe():
                self._subscribe(step)
            case Upstream():
                self.operator.source.upstream(step.sql)
                self.counts["upstream transactions"] += 1
        self._compare_copies()
        self._require_no_crash()

    def _statement(self, step: Statement) -> None:
        node = self.deployment.node(step.node)
        model_sql = step.sql if step.model is None else step.model
        self._on_both(
            step,
            model_sql,
            lambda: self.clients.execute(node, step.user, step.protocol, step.sql),
        )
        self.counts["definitions" if step.is_definition else "statements"] += 1

    def _load(self, step: Load) -> None:
        node = self.deployment.node(step.node)
        killer = threading.Timer(step.kill_after or 0, node.kill)
        if step.kill_after is not None:
            killer.start()
        self._on_both(step, step.model, lambda: self.clients.load(node, step))
        if step.kill_after is not None:
            killer.join()
        self.counts["loads"] += 1

    def _on_both(
        self, step: Statement | Load, model_sql: str, send: Callable[[], list[Any] | None]
    ) -> None:
        # The model goes first, and so says which outcome to expect.
        before = self.model.query(step.witness) if step.witness else None
        expected_rows = None
        expected_code = None
        try:
            with self.model.transaction(step.user):
                expected_rows = self.model.execute(model_sql) if model_sql else None
        except psycopg.Error as error:
            if error.sqlstate not in PROVOKED:
                raise
            expected_code = error.sqlstate

        try:
            rows = self._retried(lambda: self._send_once(step, before, send))
        except Failure as failure:
            is_sqlstate = failure.code[:2].isdigit() and len(failure.code) == 5
            if expected_code is None or failure.is_transient:
                raise Difference(f"failed with {failure}") from None
            # A statement can break a key and a policy, and either error is then right.
            if is_sqlstate and failure.code not in PROVOKED:
                raise Difference(f"failed with {failure}, not with {expected_code}") from None
            self.counts["refusals"] += 1
            return
        if expected_code is not None:
            raise Difference(f"succeeded, but the model fails with {expected_code}")
        if rows is not None and expected_rows is not None:
            require_equal("the result", rows, expected_rows)

    def _send_once(
        self, step: Statement | Load, before: list[Any] | None, send: Callable[[], Any]
    ) -> Any:
        """Sends a request. After an unknown outcome, fails only if the request had no effect."""
        try:
            return send()
        except Failure as failure:
            if not failure.is_transient or step.witness is None or before is None:
                raise
            witness = step.witness
            found = as_multiset(self._read(self.deployment.node(step.node), ADMIN, witness))
            after = as_multiset(self.model.query(witness))
            # The model keeps expired events, so only the change can be compared.
            added = after - as_multiset(before)
            removed = as_multiset(before) - after
            if (added or removed) and added <= found and not removed & (found - after):
                return None
            raise

    def _refusal(self, step: Refusal) -> None:
        try:
            self._read(self.deployment.node(step.node), ADMIN, step.sql)
        except Failure as failure:
            if failure.is_transient or step.phrase not in str(failure):
                raise Difference(f"failed with {failure}, without {step.phrase!r}") from None
            self.counts["refusals"] += 1
        else:
            raise Difference("succeeded, but must be refused")

    def _compare(self, step: Comparison) -> None:
        nodes = self.deployment.running
        for index, reading in enumerate(step.readings):
            expected = self.model.query(reading.model, reading.user)
            # The admin's queries check each node's copies. The tenants' take turns.
            for node in nodes if reading.user == ADMIN else [nodes[index % len(nodes)]]:
                subject = f"{reading.sql}, as {reading.user} on {node.client}"
                try:
                    require_equal(subject, self._read(node, reading.user, reading.sql), expected)
                except Failure as failure:
                    raise Difference(f"{subject}: failed with {failure}") from None
                self.counts["comparisons"] += 1
                self.counts["compared rows"] += len(expected)

        for index, lookup in enumerate(step.lookups):
            request = (self.deployment.node(index), lookup.user, lookup.table, lookup.keys)
            found = self.clients.lookup(*request, lookup.columns)
            expected = self.model.query(lookup.model, lookup.user)
            require_equal(f"a lookup in {lookup.table} as {lookup.user}", found, expected)
            self.counts["comparisons"] += 1

        for index, view in enumerate(step.audits):
            rows = self._read(self.deployment.node(index), ADMIN, f"AUDIT VIEW {view}")
            if any("differs" in row for row in rows):
                raise Difference(f"AUDIT VIEW {view}: {rows}")
            self.counts["audits"] += 1

    def _subscribe(self, step: Subscribe) -> None:
        while self.subscribers:
            self.subscribers.pop().close()
        for index, request in enumerate(step.subscriptions):
            client = self.clients.grpc(self.deployment.node(index), request.user)
            self.subscribers.append(Subscriber(client, request))
            self.counts["subscriptions"] += 1

    def _compare_copies(self) -> None:
        for subscriber in self.subscribers:
            subscriber.reach(self.model.query(subscriber.request.model, subscriber.request.user))

    def _read(self, node: Broker, user: str, sql: str) -> list[Any]:
        return self._retried(lambda: self.clients.execute(node, user, "postgres", sql)) or []

    def _retried(self, attempt: Callable[[], Result]) -> Result:
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            try:
                return attempt()
            except Failure as failure:
                if not failure.is_transient or deadline < time.monotonic():
                    raise
            self.counts["retries"] += 1
            time.sleep(0.2)

    def _require_no_crash(self) -> None:
        for node in self.deployment.members:
            if node.process and node.process.poll() not in (None, -9):
                raise Difference(f"{node.client} has ended with {node.process.returncode}")
