//! Collections that overflow their row, and collections with many deleted elements.

use galoo_node::service::RowConsistency;

use super::{Client, Fixture, eventually, with_node};

/// Fills half of the row `ann` with strings, so that its collections overflow at their next write.
async fn fill_row(client: &mut Client) {
    for number in 0..8 {
        client.check(&format!("SETRANGE padding{number}:{{ann}} 1048575 x => :1048576")).await;
    }
}

/// Returns the number of overflow cells of the key `{ann}`.
async fn overflow_cells(fixture: &Fixture) -> usize {
    let rows = fixture.node.reads().read_rows("redis", &["ann".into()], RowConsistency::Instant).await.unwrap();
    let family = galoo_proto::overflow::family_of(&crate::store::layout::private_family(0, b"{ann}"));
    rows.cells("ann", &family, ("", ""), usize::MAX, usize::MAX).unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sorted_set_overflows_and_is_deleted_without_remains() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let pairs = |numbers: std::ops::Range<u32>| numbers.map(|n| format!(" {n} m{n}")).collect::<String>();
        client.check(&format!("ZADD {{ann}}{} => :500", pairs(0..500))).await;
        fill_row(&mut client).await;
        assert_eq!(overflow_cells(fixture).await, 0);

        client.check(&format!("ZADD {{ann}}{} => :1500", pairs(400..2_000))).await;
        assert!(overflow_cells(fixture).await > 1_500);
        for step in [
            "ZINCRBY {ann} 5000 m7 => 5007",
            "ZREVRANGE {ann} 0 1 => *2 m7 m1999",
            "ZREVRANK {ann} m8 => :1992",
            "ZPOPMIN {ann} => *2 m0 0",
            "ZREM {ann} m1 m1000 m0 => :2",
            "ZMSCORE {ann} m1 m2 m7 m1001 => *4 $-1 2 5007 1001",
            "COPY {ann} small => :1",
            "ZCOUNT small -inf inf => :1997",
            "DBSIZE => :10",
            "DEL {ann} => :1",
        ] {
            client.check(step).await;
        }
        assert_eq!(overflow_cells(fixture).await, 0);

        client.check("SADD {ann} a b => :2").await;
        assert_eq!(overflow_cells(fixture).await, 3);
        client.check("SMEMBERS {ann} => *2 a b\nPEXPIRE {ann} 50 => :1").await;
        eventually(async || overflow_cells(fixture).await == 0).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hash_with_many_deleted_fields_ends_with_its_last_field() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let words = |value: &str| (0..200).map(|number| format!(" task{number}{value}")).collect::<String>();
        client.check(&format!("HSET unacked{} y 1 z 1 => :202", words(" 1"))).await;
        client.check(&format!("HDEL unacked{} => :200", words(""))).await;
        client.check("HSET unacked x 1 => :1\nHDEL unacked x y => :2\nEXISTS unacked => :1").await;
        client.check("HDEL unacked z => :1").await;
        client.check("EXISTS unacked => :0\nDBSIZE => :0").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hash_outgrows_its_row_and_keeps_its_first_fields_public() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let job = "x".repeat(60_000);
        for number in 0..300 {
            client.check(&format!("HSET unacked job{number} {job} => :1")).await;
        }
        let rows = fixture.node.reads().read_rows("redis", &["unacked".into()], RowConsistency::Instant).await.unwrap();
        assert!((255..265).contains(&rows.count_family("unacked", "redis", 300).unwrap()));
        client.check("HLEN unacked => :300\nHSTRLEN unacked job299 => :60000\nHSET unacked job299 done => :0").await;

        // A change of an overflow field aborts a transaction like any other.
        client.check("WATCH unacked => +OK").await;
        fixture.client(0).await.check("HDEL unacked job298 => :1").await;
        client.check("MULTI => +OK\nHDEL unacked job0 => +QUEUED\nEXEC => *-1").await;

        for number in 0..298 {
            client.check(&format!("HDEL unacked job{number} => :1")).await;
        }
        client.check("HGETALL unacked => *2 job299 done\nHSCAN unacked 4294967296 => *2 0 *2 job299 done").await;
        client.check("HDEL unacked job299 => :1\nEXISTS unacked => :0\nDBSIZE => :0").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_a_full_row_are_listed_expired_and_deleted_without_remains() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        for number in 0..20 {
            client.check(&format!("SETRANGE {{ann}}:text{number} 999999 x => :1000000")).await;
        }
        client.check("HSET {ann}:job:1 state new => :1\nSET {ann}:job:1:lock me PX 100 => +OK").await;
        client
            .check("GET {ann}:job:1:lock => me\nKEYS *job:1 => *1 {ann}:job:1\nSTRLEN {ann}:text19 => :1000000")
            .await;
        client.check("MEMORY USAGE {ann}:text19 => :1000076\nMEMORY USAGE none => $-1").await;

        // Only keys in overflow families are left, and commits on them still have a version to compare.
        for number in 0..20 {
            client.check(&format!("DEL {{ann}}:text{number} => :1")).await;
        }
        let rows =
            async || fixture.node.reads().read_rows("redis", &["ann".into()], RowConsistency::Instant).await.unwrap();
        let headers = galoo_proto::overflow::family_of(crate::store::layout::HEADERS);
        let stored_keys = async || rows().await.cells("ann", &headers, ("", ""), 100, usize::MAX).unwrap().len();
        eventually(async || stored_keys().await == 1).await;
        let version = rows().await.last_write("ann").unwrap();
        client.check("HSET {ann}:job:1 state done => :0\nDBSIZE => :1").await;
        assert!(version != 0 && rows().await.last_write("ann").unwrap() > version);

        client.check("FLUSHALL => +OK\nDBSIZE => :0").await;
        assert_eq!((stored_keys().await, rows().await.occupancy("ann").unwrap()), (0, (0, 0)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_to_the_top_writes_only_the_remaining_members() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        // Removing these members one by one would write more than a commit holds.
        let name = |number: u32| format!("{number:0200}");
        for first in (0..16_000).step_by(250) {
            let pairs: String = (first..first + 250).map(|number| format!(" {number} {}", name(number))).collect();
            client.check(&format!("ZADD board{pairs} => :250")).await;
        }
        client.check("EXPIRE board 1000 => :1\nZREMRANGEBYRANK board 1 -101 => :15899\nZCARD board => :101").await;
        client
            .check(&format!("ZRANK board {} => :1\nZSCORE board {} => 0\nPERSIST board => :1", name(15_900), name(0)))
            .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_rewrites_a_collection_may_exceed_a_request() {
    with_node(async |fixture| {
        let mut client = fixture.client(0).await;
        let name = |number: u32| format!("{number:0200}");
        for first in (0..12_000).step_by(250) {
            let pairs: String = (first..first + 250).map(|number| format!(" {number} {}", name(number))).collect();
            client.check(&format!("ZADD board{pairs} => :250")).await;
        }
        client.check("RENAME board old => +OK\nZUNIONSTORE sum 2 old old => :12000\nEXISTS board => :0").await;
        client.check(&format!("ZRANK old {0} => :11000\nZSCORE sum {0} => 22000", name(11_000))).await;

        // Half of these jobs move when the one in the middle is removed.
        let job = |number: u32| format!("{number:020000}");
        for number in 0..500 {
            client.check(&format!("RPUSH jobs {} => :{}", job(number), number + 1)).await;
        }
        client.check(&format!("LREM jobs 1 {} => :1\nLPOS jobs {} => :250", job(250), job(251))).await;
    })
    .await;
}
