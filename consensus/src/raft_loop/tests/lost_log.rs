//! A replica whose log lacks entries that it has acknowledged.

use super::*;

#[test]
fn a_commit_index_beyond_the_log_is_an_error_and_not_a_panic() {
    let mut follower = RaftLoop::new(2, Arc::new(MemoryLog::default()), Timing::default()).expect("starts");
    let record = GroupRecord { members: Members::voting(vec![1, 2, 3]), ..Default::default() };
    follower.open(GROUP, record, 0).expect("opens");
    let mut heartbeat = Message { from: 1, to: 2, term: 2, commit: 9, ..Default::default() };
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    assert!(matches!(follower.step(GROUP, heartbeat), Err(Error::LogLost { last: 0, acknowledged: 9, .. })));
}
