//! Galoo's Redis protocol.
