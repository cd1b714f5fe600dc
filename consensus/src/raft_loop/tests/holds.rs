use super::*;

fn led_by_first(count: u64) -> TestCluster {
    let mut cluster = TestCluster::new(count);
    cluster.loops[0].campaign(GROUP);
    for _ in 0..3 {
        cluster.run_until_idle();
        cluster.tick();
    }
    cluster.run_until_idle();
    cluster
}

fn mark(cluster: &mut TestCluster, reader: u64, duration_ms: u64) -> Result<Mark, HoldRefused> {
    let request = HoldRequest { reader, duration_ms, waited_ms: 0 };
    cluster.loops[0].mark(GROUP, request, cluster.now).map(|(mark, _)| mark)
}

fn confirm(cluster: &mut TestCluster, reader: u64, mark: Mark) -> bool {
    let started = cluster.loops[0].confirm(GROUP, reader, mark, Ticket(99), cluster.now);
    cluster.reads.clear();
    cluster.run_until_idle();
    started.is_ok() && !cluster.reads.is_empty()
}

fn write(cluster: &mut TestCluster, ticket: u64) {
    cluster.loops[0].propose(GROUP, Ticket(ticket), b"write").expect("leads");
    cluster.run_until_idle();
}

#[test]
fn entries_after_a_mark_are_replicated_but_invisible_until_the_release() {
    for count in [1, 3] {
        let mut cluster = led_by_first(count);
        cluster.loops[0].propose(GROUP, Ticket(1), b"before").expect("leads");
        let marked = mark(&mut cluster, 7, 250).expect("granted");
        write(&mut cluster, 2);
        assert!(cluster.through.iter().all(|applied| *applied == marked.index), "followers learn of the mark at once");

        // Neither later appends nor heartbeats reveal the commit.
        write(&mut cluster, 3);
        for _ in 0..2 {
            cluster.tick();
            cluster.run_until_idle();
        }
        for (raft, applied) in cluster.loops.iter().zip(&cluster.through) {
            assert_eq!((raft.log.bounds(GROUP).unwrap().unwrap().1, *applied), (marked.index + 2, marked.index));
        }
        assert_eq!(cluster.loops[0].leases().read_index(GROUP, cluster.now), Some(marked.index));

        assert!(confirm(&mut cluster, 7, marked));
        assert_eq!(cluster.through[0], marked.index + 2);
        cluster.tick();
        cluster.run_until_idle();
        assert!(cluster.through.iter().all(|applied| *applied == marked.index + 2));
    }
}

#[test]
fn a_read_without_a_lease_gets_the_mark_as_its_index() {
    let mut cluster = led_by_first(3);
    let marked = mark(&mut cluster, 7, 250).expect("granted");
    write(&mut cluster, 1);
    cluster.now.0 += 60_000;
    cluster.loops[0].read(GROUP, Ticket(2)).expect("leads");
    cluster.run_until_idle();
    let reads: Vec<_> = cluster.reads.iter().map(|(_, read)| (read.index, read.grant)).collect();
    assert_eq!(reads, [(marked.index, ReadAuthority::Quorum)]);
}

#[test]
fn a_rejected_vote_does_not_reveal_the_commit() {
    let mut cluster = led_by_first(3);
    let marked = mark(&mut cluster, 7, 250).expect("granted");
    write(&mut cluster, 1);
    let mut request = Message { from: 2, to: 1, term: marked.term, ..Default::default() };
    request.set_msg_type(MessageType::MsgRequestVote);
    request.context = raft::CAMPAIGN_TRANSFER.into();
    cluster.loops[0].step(GROUP, request).expect("steps");
    let mut messages = cluster.ready_batch(0).messages;
    messages.extend(cluster.loops[0].written().messages);
    let response = messages.iter().find(|(_, message)| message.get_msg_type() == MessageType::MsgRequestVoteResponse);
    assert_eq!(response.map(|(_, message)| (message.reject, message.commit)), Some((true, 0)));
}

#[test]
fn an_expired_hold_releases_the_writes_and_fails_the_read() {
    let mut cluster = led_by_first(3);
    let first = mark(&mut cluster, 7, 4).expect("granted");
    write(&mut cluster, 1);
    assert_eq!(cluster.loops[0].expire_holds(cluster.now), Some(BootTime(cluster.now.0 + 4)));
    cluster.now.0 += 4;
    assert_eq!(cluster.loops[0].expire_holds(cluster.now), None);
    cluster.run_until_idle();
    assert_eq!(cluster.through[0], first.index + 1);

    // A repeated request starts another hold, which must not count as the first.
    assert_ne!(mark(&mut cluster, 7, 4), Ok(first));
    assert!(!confirm(&mut cluster, 7, first));
}

#[test]
fn readers_share_a_hold_but_cannot_prolong_it() {
    let mut cluster = led_by_first(3);
    let began = cluster.now;
    let first = mark(&mut cluster, 1, 10).expect("granted");
    for reader in 2..5 {
        write(&mut cluster, reader);
        cluster.now.0 += 6;
        assert_eq!(mark(&mut cluster, reader, 10), Ok(first));
    }
    assert_eq!(cluster.loops[0].expire_holds(cluster.now), Some(BootTime(began.0 + 20)));
    for reader in 1..5 {
        assert_eq!(cluster.through[0], first.index);
        assert!(confirm(&mut cluster, reader, first));
    }
    assert_eq!(cluster.through[0], first.index + 3);
}

#[test]
fn a_hold_that_delays_no_write_uses_none_of_the_schedule() {
    let mut cluster = led_by_first(3);
    for reader in 0..200 {
        write(&mut cluster, 2 * reader);
        let marked = mark(&mut cluster, reader, 20).expect("granted");
        cluster.now.0 += 10;
        // This write is not committed before the release.
        cluster.loops[0].propose(GROUP, Ticket(2 * reader + 1), b"write").expect("leads");
        assert!(confirm(&mut cluster, reader, marked));
    }
}

#[test]
fn writes_are_delayed_for_at_most_a_fifth_of_the_time() {
    let mut cluster = led_by_first(1);
    let mut held_ms = 0;
    for reader in 0..1_000 {
        held_ms += if mark(&mut cluster, reader, 10).is_ok() { 10 } else { 0 };
        write(&mut cluster, reader);
        cluster.now.0 += 10;
        cluster.loops[0].expire_holds(cluster.now);
    }
    assert!((2_000..=2_100).contains(&held_ms), "{held_ms}");

    while mark(&mut cluster, 1, 10).is_ok() {
        write(&mut cluster, 1_000);
        cluster.now.0 += 10;
        cluster.loops[0].expire_holds(cluster.now);
    }
    let refusal = mark(&mut cluster, 1, 10);
    let recent = HoldRequest { reader: 2, duration_ms: 10, waited_ms: 100 };
    assert_eq!(cluster.loops[0].mark(GROUP, recent, cluster.now).err(), refusal.err(), "both retry together");
    let older = HoldRequest { reader: 2, duration_ms: 10, waited_ms: 600 };
    assert!(cluster.loops[0].mark(GROUP, older, cluster.now).is_ok(), "a read that has waited takes precedence");
}

#[test]
fn a_hold_is_not_confirmed_after_a_transfer() {
    let mut cluster = led_by_first(3);
    let marked = mark(&mut cluster, 7, 250).expect("granted");
    cluster.loops[0].transfer_leader(GROUP, 2);
    cluster.run_until_idle();
    assert!(cluster.loops[1].role(GROUP).unwrap().leads);
    assert!(!confirm(&mut cluster, 7, marked));
}
