//! Fault-injection tests: the deterministic simulator ([`simulation`]), real nodes under `kill -9` ([`process`]),
//! real nodes with power loss and slow or hanging disks ([`disk`]), and the chaos runner ([`chaos`]).

mod chaos;
mod disk;
mod process;
mod simulation;
