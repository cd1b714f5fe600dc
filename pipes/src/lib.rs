//! Sources, sinks and alerts.
