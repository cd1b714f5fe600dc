//! Fault-injection tests: the deterministic simulator ([`simulation`]), real nodes under `kill -9` ([`process`]), and
//! real nodes with power loss and slow or hanging disks ([`disk`]).

mod disk;
mod process;
mod simulation;
