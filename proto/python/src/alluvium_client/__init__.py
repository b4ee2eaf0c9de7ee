"""A client for Alluvium: exactly-once producers, queries, lookups and subscriptions."""

from .client import Client
from .connection import Tls
from .consumer import Consumer, Events
from .errors import Error
from .frontier import Frontier
from .producer import Producer
from .result import Result, Row
from .subscription import Changes, Subscription
from .transaction import Transaction

__all__ = [
    "Changes",
    "Client",
    "Consumer",
    "Error",
    "Events",
    "Frontier",
    "Producer",
    "Result",
    "Row",
    "Subscription",
    "Tls",
    "Transaction",
]
