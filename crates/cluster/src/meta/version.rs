//! The active [`ClusterVersion`]. It never decreases, and every member supports it.

use galoo_proto::{
    ClusterVersion,
    meta::{MetaOutcome, NodeState, VersionRecord, meta_outcome, rejection::Reason},
};
use prost::Message;

use super::{MetaDecodeError, MetaState, RecordChange, VERSION, refused};

/// Converts a stored version number, and fails if this binary is too old for it.
pub(super) fn supported(number: u32) -> Result<ClusterVersion, MetaDecodeError> {
    match ClusterVersion::from_number(number) {
        version if version <= ClusterVersion::NEWEST => Ok(version),
        version => Err(MetaDecodeError::NewerCluster(version)),
    }
}

impl MetaState {
    /// Returns the active cluster version.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    /// Returns the record of a cluster at `version`. Version 1 has none, as on the nodes that predate versions.
    pub fn version_record(version: ClusterVersion) -> Option<RecordChange> {
        let record = VersionRecord { version: version.number() };
        (version > ClusterVersion::default()).then(|| (VERSION.to_vec(), Some(record.encode_to_vec())))
    }

    /// Raises the version if `checked` lists every member. A node may have joined since the proposer checked them.
    pub(super) fn raise_version(&mut self, to: ClusterVersion, checked: &[u64]) -> (MetaOutcome, Vec<RecordChange>) {
        let mut changes = Vec::new();
        if to > self.cluster_version {
            let mut members = self.nodes.values().filter(|node| node.state() != NodeState::NodeRemoved);
            if let Some(node) = members.find(|node| !checked.contains(&node.id)) {
                return refused(Reason::NodeUnchecked, to.number().into(), node.id);
            }
            self.cluster_version = to;
            changes.extend(Self::version_record(to));
        }
        let record = VersionRecord { version: self.cluster_version.number() };
        (MetaOutcome { result: Some(meta_outcome::Result::Version(record)) }, changes)
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::meta::{AdmitNode, MetaCommand, RaiseVersion, meta_command::Body};

    use super::{
        super::tests::{of_one_node, reason},
        *,
    };

    fn admit(instance: u64, version_max: u32) -> Body {
        Body::AdmitNode(AdmitNode { instance, version_max, ..Default::default() })
    }

    fn raise(version: u32, nodes: &[u64]) -> Body {
        Body::RaiseVersion(RaiseVersion { version, nodes: nodes.to_vec() })
    }

    #[test]
    fn every_member_supports_the_active_version() {
        let (mut state, mut apply) = of_one_node();
        assert_eq!(reason(&apply(&mut state, admit(7, 0))), None, "version 1 admits a node without a version");
        assert_eq!(reason(&apply(&mut state, raise(2, &[1]))), Some(Reason::NodeUnchecked));
        assert_eq!(state.cluster_version().number(), 1);
        assert_eq!(reason(&apply(&mut state, raise(2, &[1, 2]))), None);
        assert_eq!(reason(&apply(&mut state, raise(1, &[1, 2]))), None);
        assert_eq!(state.cluster_version().number(), 2, "the version never decreases");
        assert_eq!(reason(&apply(&mut state, admit(8, 0))), Some(Reason::NodeTooOld));
        assert_eq!(reason(&apply(&mut state, admit(8, 2))), None);
    }

    #[test]
    fn an_unsupported_version_stops_the_replica() {
        let newer = ClusterVersion::NEWEST.number() + 1;
        let command = MetaCommand { version: 8, hlc: 0, body: Some(raise(newer, &[1])) };
        let error = of_one_node().0.apply(&command.encode_to_vec()).expect_err("is not applied");
        assert_eq!(error, MetaDecodeError::NewerCluster(ClusterVersion::from_number(newer)));
    }
}
