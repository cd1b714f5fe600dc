//! Snapshot reads of all shards of a game, with the protocol of [`galoo_cluster::snapshot_read`].
//!
//! Writers append to random players. A reader opens each shard's view at a different time on a random replica, and
//! takes [marks](super::marks) if the check of those views fails. Its snapshot must contain every write that was
//! acknowledged before the read began, or before any write in the snapshot began (P2, linearizable).

use std::collections::{BTreeMap, BTreeSet};

use galoo_cluster::{
    router::Game,
    snapshot_read::{is_consistent, is_single_position},
};
use galoo_consensus::{GroupId, StateMachine};
use galoo_proto::{ShardId, TokenRange, shard_map::ShardRanges};
use galoo_storage::view::View;

use super::{
    Bug, Report, Violation, World,
    marks::{MarkedRead, Progress},
    node::Node,
    rpc::Call,
    workload::{Workload, Writer, event_ids, random_event},
};

const WRITERS: u64 = 3;
/// Mean number of steps between two reads.
const READ_ONE_IN: u64 = 30;
/// The time after which a read is abandoned, for example because its shard map is stale.
const READ_TIMEOUT_MS: u64 = 5_000;
/// The maximum delay between two views of a read's first attempt. It lets several writes complete in between.
const VIEW_GAP_MS_MAX: u64 = 600;
/// Mean number of steps between the extra faults of one node.
const FAULT_ONE_IN: u64 = 1_000;

struct SnapshotReads {
    /// Each writer with the index in `writes` of its latest write.
    writers: Vec<(Writer, usize)>,
    /// All writes. The id of a write's event is its index.
    writes: Vec<Write>,
    /// Logical time: the number of invocations and acknowledgements so far.
    time: u64,
    read: Option<Read>,
}

/// The logical times of a write.
struct Write {
    began: u64,
    acknowledged: Option<u64>,
}

/// A read in progress.
struct Read {
    /// The logical start time.
    began: u64,
    began_at: u64,
    deadline: u64,
    shards: Vec<ShardId>,
    groups: BTreeSet<GroupId>,
    /// The pending requests for read indexes.
    calls: BTreeMap<GroupId, u64>,
    read_indexes: BTreeMap<GroupId, u64>,
    /// The views opened so far, in the order of `shards`. Once all are open, `calls` are the requests of their check.
    views: Vec<OpenedView>,
    /// The time before which no further view is opened.
    open_at: u64,
    /// The current attempt with marks, once the check has failed.
    marked: Option<MarkedRead>,
}

/// The content of a view. The view itself would pin a snapshot of its node's engine.
struct OpenedView {
    shard: ShardId,
    range: TokenRange,
    /// The shard's group and that group's applied index.
    position: (GroupId, u64),
    events: Vec<u64>,
}

pub(super) fn new() -> Box<dyn Workload> {
    let writers = (0..WRITERS).map(|writer| (Writer::new(writer), 0)).collect();
    Box::new(SnapshotReads { writers, writes: Vec::new(), time: 0, read: None })
}

/// Skews the wall clocks of random nodes by up to an hour, and delays their apply.
pub(super) fn skew_and_lag(world: &mut World) -> Result<(), Violation> {
    world.each_at_random(FAULT_ONE_IN, Node::is_up, |world, at| {
        world.nodes[at].ahead_ms = world.rng.next_below(7_200_000).cast_signed() - 3_600_000;
        world.nodes[at].lags_until = world.now + world.rng.next_below(1_000);
    })
}

/// Opens a view of a node's replica, unless it is frozen for a merge or has not reached its group's read index.
fn open_view(node: &Node, shard: ShardId, read_indexes: &BTreeMap<GroupId, u64>) -> Option<OpenedView> {
    let (process, id) = (node.process.as_ref()?, GroupId(shard.0));
    let group = process.group_of(id);
    let applied = process.machines.get(&group)?.applied();
    if applied < *read_indexes.get(&group)? || node.is_frozen(id) {
        return None;
    }
    let view = node.view(id)?;
    Some(OpenedView { shard, range: view.range(), position: (group, applied), events: event_ids(&[view]) })
}

impl Read {
    fn begin(world: &mut World, game: &Game, began: u64) -> Self {
        let mut read = Self {
            began,
            began_at: world.now,
            deadline: world.now + READ_TIMEOUT_MS,
            shards: game.shards.iter().map(|(shard, _)| shard).collect(),
            groups: game.groups.iter().map(|group| GroupId(group.0)).collect(),
            calls: BTreeMap::new(),
            read_indexes: BTreeMap::new(),
            views: Vec::new(),
            open_at: 0,
            marked: None,
        };
        read.request_indexes(world);
        read
    }

    fn request_indexes(&mut self, world: &mut World) {
        let request = |group: &GroupId| (*group, world.calls.start(Call::ReadIndex { group: *group, pause: None }));
        self.calls = self.groups.iter().map(request).collect();
        self.read_indexes.clear();
    }

    fn positions(&self) -> Vec<(GroupId, u64)> {
        self.views.iter().map(|view| view.position).collect()
    }

    /// Takes the read's next step. Returns the events in its snapshot once it has one.
    fn advance(&mut self, world: &mut World, game: &Game) -> Option<BTreeSet<u64>> {
        let Some(marked) = &mut self.marked else {
            let is_consistent = self.advance_check(world, game);
            return is_consistent.then(|| self.views.iter().flat_map(|view| view.events.iter().copied()).collect());
        };
        match marked.advance(world) {
            Progress::Pending => {}
            Progress::Failed => *marked = MarkedRead::begin(world, game, self.began_at),
            Progress::Done(views) => return Some(event_ids(&views).into_iter().collect()),
        }
        None
    }

    /// Takes the next step without marks. Returns whether `views` are the read's result.
    fn advance_check(&mut self, world: &mut World, game: &Game) -> bool {
        for (group, call) in &self.calls {
            self.read_indexes.extend(world.calls.take_read_index(*call).map(|index| (*group, index)));
        }
        if self.read_indexes.len() < self.groups.len() {
            return false;
        }
        if let Some(shard) = self.shards.get(self.views.len()).copied() {
            return self.open_next(world, shard);
        }
        if is_consistent(&self.positions(), &self.read_indexes) {
            return true;
        }
        self.views.clear();
        self.marked = Some(MarkedRead::begin(world, game, self.began_at));
        false
    }

    /// Tries to open the next view on a random node, and starts the check after the last one. Returns whether `views`
    /// are the read's result without a check.
    fn open_next(&mut self, world: &mut World, shard: ShardId) -> bool {
        let node = world.rng.of(&world.nodes);
        if world.now < self.open_at || !node.runs(world.now) {
            return false;
        }
        let Some(view) = open_view(node, shard, &self.read_indexes) else { return false };
        self.views.push(view);
        if self.views.len() < self.shards.len() {
            self.open_at = world.now + world.rng.next_below(VIEW_GAP_MS_MAX);
            return false;
        }
        if ShardRanges::new(self.views.iter().map(|view| (view.range, view.shard)).collect()).is_none() {
            // A split is applied in a shard but not yet in the shard map, or the reverse.
            self.deadline = world.now;
            return false;
        }
        if is_single_position(&self.positions()) || world.bug == Bug::SnapshotIsNotChecked {
            return true;
        }
        self.request_indexes(world);
        false
    }

    fn end(&self, world: &mut World) {
        self.calls.values().for_each(|call| world.calls.cancel(*call));
        self.marked.iter().for_each(|marked| marked.end(world));
    }
}

impl SnapshotReads {
    fn check_snapshot(&self, read: &Read, found: &BTreeSet<u64>) -> Result<(), Violation> {
        let writes = || (0_u64..).zip(&self.writes);
        let latest = writes().filter(|(id, _)| found.contains(id)).map(|(id, write)| (write.began, id)).max();
        for (id, write) in writes().filter(|(id, _)| !found.contains(id)) {
            let Some(acknowledged) = write.acknowledged else { continue };
            let later_operation = match latest {
                _ if acknowledged < read.began => "the read".to_owned(),
                Some((began, later)) if acknowledged < began => format!("its event {later}"),
                _ => continue,
            };
            return Err(Violation(format!(
                "P2: the snapshot lacks event {id}, which was acknowledged before {later_operation} began"
            )));
        }
        Ok(())
    }
}

impl Workload for SnapshotReads {
    fn step(&mut self, world: &mut World, game: &Game) -> Result<(), Violation> {
        for (writer, latest) in &mut self.writers {
            if writer.poll(world, game)? {
                self.time += 1;
                self.writes[*latest].acknowledged = Some(self.time);
            }
            if world.faults && writer.is_idle() {
                self.time += 1;
                *latest = self.writes.len();
                self.writes.push(Write { began: self.time, acknowledged: None });
                writer.append(random_event(&mut world.rng, *latest as u64, 0));
            }
        }
        let Some(mut read) = self.read.take() else {
            if world.faults && world.rng.one_in(READ_ONE_IN) {
                self.time += 1;
                self.read = Some(Read::begin(world, game, self.time));
            }
            return Ok(());
        };
        if let Some(found) = read.advance(world, game) {
            world.trace.note(world.now, ("snapshot", &found));
            world.trace.report.snapshot_reads += 1;
            world.trace.report.marked_reads += u64::from(read.marked.is_some());
            read.end(world);
            return self.check_snapshot(&read, &found);
        }
        if world.now < read.deadline {
            self.read = Some(read);
        } else {
            read.end(world);
        }
        Ok(())
    }

    fn is_done(&self, _: &World) -> bool {
        self.read.is_none() && self.writers.iter().all(|(writer, _)| writer.is_idle())
    }

    fn check(&self, views: &[View], _: &mut Report) -> Result<(), Violation> {
        let (found, count) = (event_ids(views), self.writes.len() as u64);
        if !found.iter().copied().eq(0..count) {
            return Err(Violation(format!("P3: {count} events were acknowledged, but {found:?} are stored")));
        }
        Ok(())
    }
}
