//! Kafka's record batch format.
