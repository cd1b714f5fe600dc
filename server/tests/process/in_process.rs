//! A complete server inside the test's own process.

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    time::{Duration, Instant},
};

use galoo_client::Client;
use galoo_consensus::{GroupId, log_store::LogStore};
use galoo_node::Node;
use galoo_proto::{
    Token,
    backup_peer::{LogHold, ReadLog},
    data::AppendRequest,
    value::Event,
};
use galoo_server::{
    Server, Threads,
    config::{Config, File, Overrides},
};

use crate::support::psql;

const LOG_BYTES: u64 = 4 << 20;

/// Starts a server on free ports, runs `test` with it, and stops it.
fn with_server(data_dir: &Path, file: File, test: impl FnOnce(&Threads, &Server)) {
    let any_port = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let given = Overrides {
        data_dir: Some(data_dir.into()),
        grpc: any_port,
        pg: any_port,
        http: any_port,
        ..Overrides::default()
    };
    let config = Config::new(file, given).expect("a valid configuration");
    let threads = Threads::new().expect("thread pools");
    let mut server = threads.block_on(Server::open(config, &threads)).expect("opens");
    threads.block_on(server.start()).expect("starts");
    test(&threads, &server);
    threads.block_on(server.stop()).expect("stops");
}

async fn connect(server: &Server) -> Client {
    Client::connect(&server.node_handle().config().grpc.to_string()).await.expect("connects")
}

#[test]
fn a_server_starts_serves_and_restarts_in_process() {
    let directory = tempfile::tempdir().unwrap();
    let count =
        |server: &Server| psql(server.node_handle().config().pg.port(), "g", "SELECT count(*) FROM events").unwrap();
    with_server(directory.path(), File::default(), |threads, server| {
        threads.block_on(async {
            let client = connect(server).await;
            client.create_game("g", 2, 1).await.unwrap();
            let login =
                |player: &str| Event { player_id: player.into(), event_type: "login".into(), ..Event::default() };
            let events = vec![login("ann"), login("bob")];
            client.append(AppendRequest { game: "g".into(), producer: None, events }).await.unwrap();
        });
        assert_eq!(count(server), [[Some("2".to_owned())]]);
    });
    // This opens only if the first server has released the data directory and RocksDB.
    with_server(directory.path(), File::default(), |_, server| assert_eq!(count(server), [[Some("2".to_owned())]]));
}

/// Appends an event with about `kib` KiB of properties that compress badly.
async fn append_noise(client: &Client, game: &str, kib: u64) {
    let noise: String = (0..kib * 64).map(|n| format!("{:016x}", Token::of(&n.to_string()).0)).collect();
    let properties = format!(r#"{{"noise":"{noise}"}}"#);
    let events = vec![Event { player_id: "ann".into(), event_type: "noise".into(), properties, ..Event::default() }];
    client.append(AppendRequest { game: game.into(), producer: None, events }).await.expect("appends");
}

fn only_group(node: &Node, game: &str) -> GroupId {
    let meta = node.meta();
    let game = meta.game(game).expect("the game exists").id;
    GroupId(meta.shards().find(|shard| shard.game == game).expect("the game has a shard").id)
}

fn truncated_index(node: &Node, group: GroupId) -> u64 {
    node.local().log().record(group).expect("reads").expect("the group exists").truncated_index
}

/// Writes to the game `busy` until the log has outgrown its limit, and the node has removed entries written by this
/// call. The log stays below the size at which the node stops retaining entries for backups.
async fn force_truncation(client: &Client, node: &Node) {
    let busy = only_group(node, "busy");
    append_noise(client, "busy", 1).await;
    let (_, last) = node.local().log().bounds(busy).expect("reads").expect("the log has entries");
    let deadline = Instant::now() + Duration::from_secs(60);
    while truncated_index(node, busy) < last {
        assert!(Instant::now() < deadline, "the log is not truncated");
        if node.local().log().bytes() < 3 * LOG_BYTES {
            append_noise(client, "busy", 32).await;
        } else {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[test]
fn entries_after_a_backup_snapshot_are_retained_until_the_backup_sends_its_position() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("galoo.toml");
    fs::write(&config, format!("[storage]\nlog_bytes = {LOG_BYTES}")).unwrap();
    with_server(&directory.path().join("data"), File::read(&config).unwrap(), |threads, server| {
        threads.block_on(async {
            let client = connect(server).await;
            let node = server.node_handle().node().unwrap();
            for game in ["copied", "busy"] {
                client.create_game(game, 1, 1).await.unwrap();
                append_noise(&client, game, 1).await;
            }
            let group = only_group(node, "copied");
            let (snapshot, applied) = node.backups().open_backup_snapshot(group).await.unwrap();
            node.backups().release_backup_snapshot(Some(snapshot));
            append_noise(&client, "copied", 1).await;
            append_noise(&client, "copied", 1).await;

            // The coordinator sent these positions before it learned of the snapshot.
            node.backups().hold_logs(LogHold { job: 1, ..LogHold::default() });
            // After the second truncation, the node has visited every group since the first one.
            force_truncation(&client, node).await;
            force_truncation(&client, node).await;
            let read = ReadLog { group: group.0, after: applied, through: applied + 2 };
            assert_eq!(node.backups().read_committed(read).await.unwrap().len(), 2);

            let positions = [(group.0, applied + 2)].into();
            node.backups().hold_logs(LogHold { job: 1, positions, ..LogHold::default() });
            force_truncation(&client, node).await;
            force_truncation(&client, node).await;
            assert!(truncated_index(node, group) > applied);
        });
    });
}

#[test]
fn a_pipe_that_has_lost_its_checkpoint_stops_with_an_error() {
    let directory = tempfile::tempdir().unwrap();
    with_server(directory.path(), File::default(), |threads, server| {
        let config = server.node_handle().config();
        let run = |line: &str| {
            let line = format!("{line} --addr {}", config.grpc);
            let output = crate::support::galoo(&line.split(' ').collect::<Vec<_>>());
            assert!(output.status.success(), "{line}: {output:?}");
        };
        let wait_for = |game: &str, query: &str, expected: &str| {
            let began = std::time::Instant::now();
            while !psql(config.pg.port(), game, query).unwrap()[0][0]
                .as_ref()
                .is_some_and(|found| found.starts_with(expected))
            {
                assert!(began.elapsed().as_secs() < 60, "{query} never gives {expected}");
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
        };
        for line in [
            "game create origin --shards 1",
            "game create copy --shards 1",
            "topic create feed --partitions 1",
            "sink create out --game origin --topic feed",
            "source create in --game copy --topic feed",
        ] {
            run(line);
        }
        for count in 1..=3 {
            run("append --game origin ann e");
            wait_for("copy", "SELECT count(*) FROM events", &count.to_string());
        }

        let node = server.node_handle().node().unwrap();
        for (kind, name, game) in [("source", "in", "copy"), ("sink", "out", "origin")] {
            run(&format!("{kind} pause {name} --game {game}"));
            let row = format!("pipe/{}", node.meta().pipe(game, name).unwrap().id);
            threads.block_on(node.writes().forget_player(galoo_proto::topic::SYSTEM_GAME, &row)).unwrap();
            run(&format!("{kind} resume {name} --game {game}"));
            run("append --game origin bob e");
            wait_for(
                game,
                &format!("SELECT error FROM galoo.{kind}s"),
                "stopped, because the pipe's checkpoint is behind",
            );
        }
    });
}
