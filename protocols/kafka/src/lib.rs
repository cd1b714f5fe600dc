//! Galoo's Kafka protocol.
