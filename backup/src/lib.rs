//! Backups, the log archive and restores.
