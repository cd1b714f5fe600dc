"""The features of the scenario. To add one, write a subclass of `Feature` in one of these modules."""

from . import access, events, kafka_topics, pipes, redis_keys, state, tables
from .feature import Feature

__all__ = ["Feature", "access", "events", "kafka_topics", "pipes", "redis_keys", "state", "tables"]
