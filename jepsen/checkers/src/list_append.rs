//! Checks transactions on append-only lists for strict serializability, with the method of Elle.
//!
//! The input of `transact` and `read` is a [`Transaction`], and the output has one list for each key that it reads.
//! The longest read of a key reveals the order of its appends, and that order gives the dependencies between
//! transactions. A history is strictly serializable if these dependencies and the real-time order form no cycle.

use std::collections::{BTreeMap, HashSet};

use petgraph::{
    algo::{astar, kosaraju_scc},
    graph::{DiGraph, NodeIndex},
    visit::{EdgeRef, NodeFiltered},
};
use serde::{Deserialize, Serialize};

use crate::{
    Anomaly,
    decode::{decode, named},
    history::Operation,
};

/// The number of cycles in a strongly connected component among which the shortest is reported.
const CANDIDATES_MAX: usize = 16;

/// Reads followed by appends.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Transaction {
    /// The keys that are read.
    pub reads: Vec<u64>,
    /// Distinct keys, each with an element that no other transaction appends to that key.
    pub appends: Vec<(u64, i64)>,
}

/// The operations on one key, as positions in the history.
#[derive(Default)]
struct List {
    writers: BTreeMap<i64, usize>,
    reads: Vec<(usize, Vec<i64>)>,
}

/// The reason that one transaction precedes another. The number is the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Dependency {
    WriteWrite(u64),
    WriteRead(u64),
    ReadWrite(u64),
    RealTime,
    /// Leads from an instant to the next one, or to the operation that begins then.
    Clock,
}

/// In a history of `n` operations, node `i` is operation `i`, and node `n + i` is the instant at which it begins. The
/// instants represent the real-time order with a linear number of edges.
type Graph = DiGraph<(), Dependency>;

/// Returns the first invalid read of each key, and a short cycle of each strongly connected component.
pub fn check(history: &[Operation]) -> Vec<Anomaly> {
    let mut lists = match lists(history) {
        Ok(lists) => lists,
        Err(anomaly) => return vec![anomaly],
    };
    let mut anomalies = Vec::new();
    lists.retain(|key, list| list.validate(history, *key).map_err(|anomaly| anomalies.push(anomaly)).is_ok());
    let graph = graph(history, &lists);
    let components = kosaraju_scc(&graph).into_iter().rev().filter(|component| component.len() > 1);
    anomalies.extend(components.map(|component| describe(&short_cycle(&graph, &component))));
    anomalies
}

fn lists(history: &[Operation]) -> Result<BTreeMap<u64, List>, Anomaly> {
    let mut lists: BTreeMap<u64, List> = BTreeMap::new();
    for (at, operation) in named(history, &["transact", "read"]) {
        let Transaction { reads, appends } = decode(at, &operation.input)?;
        for (key, element) in appends {
            lists.entry(key).or_default().writers.insert(element, at);
        }
        let Some(output) = operation.output() else { continue };
        for (index, key) in reads.into_iter().enumerate() {
            lists.entry(key).or_default().reads.push((at, decode(at, &output[index])?));
        }
    }
    Ok(lists)
}

impl List {
    fn longest_read(&self) -> Option<&(usize, Vec<i64>)> {
        self.reads.iter().max_by_key(|(_, elements)| elements.len())
    }

    /// Returns the writers of the observed elements, in list order. The list must be valid.
    fn order(&self) -> Vec<usize> {
        self.longest_read()
            .into_iter()
            .flat_map(|(_, elements)| elements)
            .map(|element| self.writers[element])
            .collect()
    }

    /// Checks that all reads are prefixes of one sequence of distinct appends that may have committed.
    fn validate(&self, history: &[Operation], key: u64) -> Result<(), Anomaly> {
        let Some((reader, longest)) = self.longest_read() else { return Ok(()) };
        let mut seen = HashSet::new();
        for element in longest {
            let writer = self.writers.get(element).copied();
            let (kind, problem) = match writer {
                None => ("unwritten-value", "was never appended"),
                Some(writer) if history[writer].failed() => ("aborted-read", "is from a failed transaction"),
                Some(_) if !seen.insert(element) => ("duplicate-element", "appears twice"),
                Some(_) => continue,
            };
            let message = format!("element {element} of key {key} {problem}");
            return Err(Anomaly::new(kind, message, writer.into_iter().chain([*reader])));
        }
        for (at, elements) in &self.reads {
            if !longest.starts_with(elements) {
                let message = format!("key {key} was read as {elements:?} and as {longest:?}");
                return Err(Anomaly::new("incompatible-order", message, [*at, *reader]));
            }
            if elements.last().is_some_and(|element| self.writers[element] == *at) {
                let message = format!("a transaction read its own later append to key {key}");
                return Err(Anomaly::new("future-read", message, [*at]));
            }
        }
        Ok(())
    }
}

fn graph(history: &[Operation], lists: &BTreeMap<u64, List>) -> Graph {
    let (mut graph, count) = (Graph::new(), history.len());
    for _ in 0..=2 * count {
        graph.add_node(());
    }
    let mut link = |from: usize, to: usize, dependency: Dependency| {
        if from != to {
            graph.add_edge(NodeIndex::new(from), NodeIndex::new(to), dependency);
        }
    };
    for (at, operation) in history.iter().enumerate() {
        link(count + at, count + at + 1, Dependency::Clock);
        link(count + at, at, Dependency::Clock);
        link(at, count + history.partition_point(|other| !operation.precedes(other)), Dependency::RealTime);
    }
    for (&key, list) in lists {
        let order = list.order();
        // Appends that no read observed follow all that were observed. A transaction that may not have committed
        // precedes no other, so it cannot be part of a cycle.
        let observed: HashSet<usize> = order.iter().copied().collect();
        let unobserved: Vec<usize> = list.writers.values().copied().filter(|at| !observed.contains(at)).collect();
        let next_writers = |length: usize| order.get(length..=length).unwrap_or(unobserved.as_slice());
        for (index, writer) in order.iter().enumerate() {
            next_writers(index + 1).iter().for_each(|next| link(*writer, *next, Dependency::WriteWrite(key)));
        }
        for (reader, elements) in &list.reads {
            if let Some(last) = elements.last() {
                link(list.writers[last], *reader, Dependency::WriteRead(key));
            }
            next_writers(elements.len()).iter().for_each(|next| link(*reader, *next, Dependency::ReadWrite(key)));
        }
    }
    graph
}

/// Returns the operations of a cycle, each with the reason that it precedes the next.
fn short_cycle(graph: &Graph, component: &[NodeIndex]) -> Vec<(usize, Dependency)> {
    let members: HashSet<NodeIndex> = component.iter().copied().collect();
    let subgraph = NodeFiltered::from_fn(graph, |node: NodeIndex| members.contains(&node));
    // Every cycle has a dependency that leads back in the history. The farthest ones are the likeliest faults.
    let mut backward: Vec<(NodeIndex, NodeIndex)> = component
        .iter()
        .flat_map(|node| graph.edges(*node))
        .filter(|edge| *edge.weight() != Dependency::Clock)
        .map(|edge| (edge.source(), edge.target()))
        .filter(|(from, to)| to < from && members.contains(to))
        .collect();
    backward.sort_by_key(|(from, to)| from.index() - to.index());
    let paths = backward.into_iter().rev().take(CANDIDATES_MAX).filter_map(|(from, to)| {
        astar(&subgraph, to, |node| node == from, |edge| u32::from(*edge.weight() != Dependency::Clock), |_| 0)
    });
    let (_, path) = paths.min().unwrap_or_default();
    let steps = path.iter().zip(path.iter().cycle().skip(1)).filter_map(|(from, to)| {
        Some((from.index(), graph.edges_connecting(*from, *to).map(|edge| *edge.weight()).min()?))
    });
    steps.filter(|(_, dependency)| *dependency != Dependency::Clock).collect()
}

fn describe(cycle: &[(usize, Dependency)]) -> Anomaly {
    let steps = cycle.iter().zip(cycle.iter().cycle().skip(1)).map(|((from, dependency), (to, _))| match dependency {
        Dependency::WriteWrite(key) => format!("{from} appended to key {key} before {to} (ww)"),
        Dependency::WriteRead(key) => format!("{from} appended to key {key} and {to} read that (wr)"),
        Dependency::ReadWrite(key) => format!("{from} read key {key} without the append of {to} (rw)"),
        Dependency::RealTime | Dependency::Clock => format!("{from} ended before {to} began (real time)"),
    });
    // The first three are Adya's G0, G1c and G2.
    let kind = match cycle.iter().map(|(_, dependency)| *dependency).max() {
        Some(Dependency::WriteWrite(_)) => "write-cycle",
        Some(Dependency::WriteRead(_)) => "circular-information-flow",
        Some(Dependency::ReadWrite(_)) => "anti-dependency-cycle",
        _ => "real-time-cycle",
    };
    let message = format!("operation {}", steps.collect::<Vec<_>>().join("; "));
    Anomaly::new(kind, message, cycle.iter().map(|(at, _)| *at))
}
