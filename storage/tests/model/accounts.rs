//! Balances that change once for each producer batch and idempotency key, in transactions across shards, with an
//! ordered index and a unique one (P3, exactly once).

use std::collections::BTreeSet;

use galoo_proto::{
    Token,
    command::{TransactionPart, rejection::Reason},
    index::{self, Claim, Index, Indexes, QueryIndexRequest, RowClaims},
    record::Intent,
    value::PlayerWrite,
};
use galoo_storage::{
    index::{claims::row_id, maintenance::Planner, query},
    key::RowKind,
};

use super::{
    features::{Feature, run_alone},
    game::{Game, Transaction, kind_of, rejection},
    *,
};

const PLAYERS: usize = 8;

fn member(player: usize) -> String {
    format!("member-{player}x")
}

fn write(player: usize, qualifier: &str, change: Change) -> PlayerWrite {
    let mutation =
        Mutation { family: "account".into(), qualifier: qualifier.into(), change: Some(change), ..Mutation::default() };
    PlayerWrite { player_id: member(player), mutations: vec![mutation], ..PlayerWrite::default() }
}

fn indexes() -> [Index; 2] {
    [(1, "name", true), (2, "gold", false)].map(|(id, name, unique)| {
        let column = index::Column { family: "account".into(), qualifier: name.into(), path: Vec::new() };
        Index { id, name: name.into(), columns: vec![column], unique, ..Index::default() }
    })
}

/// Runs a transaction, and repeats it with the claims that the shards ask for, as a coordinator does.
fn transact(game: &mut Game, writes: &[PlayerWrite], mut claims: Vec<Claim>) -> Outcome {
    loop {
        let mut complete = TransactionPart { writes: writes.to_vec(), ..TransactionPart::default() };
        for claim in &claims {
            let players = [&claim.owner].into_iter().chain(&claim.yielding).filter(|player| !player.is_empty());
            for player_id in players.cloned().chain([row_id(claim.index, &claim.values)]) {
                let position =
                    complete.writes.iter().position(|write| write.player_id == player_id).unwrap_or_else(|| {
                        complete.writes.push(PlayerWrite { player_id, ..PlayerWrite::default() });
                        complete.writes.len() - 1
                    });
                complete.claims.resize(complete.writes.len(), RowClaims::default());
                complete.claims[position].claims.push(claim.clone());
            }
        }
        let transaction = game.begin(complete);
        let outcome = game.commit(transaction);
        let Some(outcome::Result::ClaimsNeeded(needed)) = outcome.result else { return outcome };
        claims.retain(|claim| needed.claims.iter().all(|other| other.values != claim.values));
        claims.extend(needed.claims);
    }
}

#[derive(Clone, Debug)]
pub enum AccountStep {
    /// Sends a player's deposit with this number, possibly again.
    Deposit(usize, u64),
    Rename(usize, u8),
    /// Prepares the payment of one gold, possibly with the key of an earlier trade.
    BeginTrade(usize, usize),
    EndTrade,
    Prune,
}

#[derive(Default)]
pub struct Accounts {
    gold: BTreeMap<usize, i64>,
    names: BTreeMap<usize, u8>,
    deposits: BTreeSet<(usize, u64)>,
    trades: BTreeSet<(usize, usize)>,
    open: Option<(Transaction, usize, usize)>,
}

impl Accounts {
    fn deposit(&mut self, game: &mut Game, player: usize, number: u64) {
        let PlayerWrite { player_id, mutations, .. } = write(player, "gold", Change::Increment(10));
        let batch =
            Some(BatchId { producer_id: format!("server{player}"), number, registered_at: 1, ..Default::default() });
        let outcome = game.apply_at(Token::of(&player_id), |range| {
            Body::Mutate(MutatePlayer { range: Some(range.into()), batch, player_id, mutations, ..Default::default() })
        });
        let is_locked = self.open.as_ref().is_some_and(|(_, from, _)| *from == player);
        match outcome.result {
            Some(outcome::Result::Locked(_)) if is_locked => {}
            Some(outcome::Result::Mutated(mutated)) => {
                assert_eq!(mutated.duplicate, !self.deposits.insert((player, number)));
                assert!(mutated.duplicate || !is_locked, "a locked player has changed");
                if !mutated.duplicate {
                    *self.gold.entry(player).or_default() += 10;
                }
            }
            other => panic!("{other:?}"),
        }
    }

    fn rename(&mut self, game: &mut Game, player: usize, name: u8) {
        self.end_trade(game);
        let outcome = transact(game, &[write(player, "name", Change::Put(int(name.into())))], Vec::new());
        let is_taken = self.names.iter().any(|(holder, own)| *own == name && *holder != player);
        assert_eq!(rejection(&outcome), is_taken.then_some(Reason::UniqueViolated), "{outcome:?}");
        self.names.extend((!is_taken).then_some((player, name)));
    }

    fn begin_trade(&mut self, game: &mut Game, from: usize, to: usize) {
        self.end_trade(game);
        if from == to {
            return;
        }
        let writes = vec![write(from, "gold", Change::Increment(-1)), write(to, "gold", Change::Increment(1))];
        let idempotency = idempotency::key_of((from * PLAYERS + to) as u64, 7);
        let mut transaction = game.begin(TransactionPart { writes, idempotency, ..TransactionPart::default() });
        match game.prepare(&mut transaction, &[0]) {
            Ok(()) => self.open = Some((transaction, from, to)),
            Err(first) => assert!(matches!(first.result, Some(outcome::Result::Committed(_))), "{first:?}"),
        }
        assert_eq!(self.open.is_none(), self.trades.contains(&(from, to)), "the key is known exactly after its commit");
    }

    fn end_trade(&mut self, game: &mut Game) {
        let Some((transaction, from, to)) = self.open.take() else { return };
        let outcome = game.commit(transaction);
        assert!(matches!(outcome.result, Some(outcome::Result::Committed(_))), "{outcome:?}");
        self.trades.insert((from, to));
        *self.gold.entry(from).or_default() -= 1;
        *self.gold.entry(to).or_default() += 1;
    }
}

impl Feature for Accounts {
    type Step = AccountStep;

    fn new(game: &mut Game) -> Self {
        game.apply_everywhere(|_| Body::DeclareIndexes(Indexes { indexes: indexes().into(), revision: 2 }));
        let mut accounts = Self::default();
        accounts.prune(game);
        accounts
    }

    fn step() -> BoxedStrategy<AccountStep> {
        prop_oneof![
            4 => (0..PLAYERS, 0u64..3).prop_map(|(player, number)| AccountStep::Deposit(player, number)),
            4 => (0..PLAYERS, 0u8..4).prop_map(|(player, name)| AccountStep::Rename(player, name)),
            4 => (0..PLAYERS, 0usize..2).prop_map(|(from, to)| AccountStep::BeginTrade(from, to)),
            1 => Just(AccountStep::EndTrade),
            1 => Just(AccountStep::Prune),
        ]
        .boxed()
    }

    fn run(&mut self, game: &mut Game, step: AccountStep) {
        match step {
            AccountStep::Deposit(player, number) => self.deposit(game, player, number),
            AccountStep::Rename(player, name) => self.rename(game, player, name),
            AccountStep::BeginTrade(from, to) => self.begin_trade(game, from, to),
            AccountStep::EndTrade => self.end_trade(game),
            AccountStep::Prune => self.prune(game),
        }
    }

    fn fill(&mut self, game: &mut Game) {
        for player in 0..PLAYERS {
            self.deposit(game, player, 0);
            self.rename(game, player, player as u8);
        }
        // The former name stays claimed for a while.
        self.rename(game, 0, 20);
        for from in [7, 1, 2] {
            self.begin_trade(game, from, 0);
        }
    }

    fn players(&self) -> Vec<String> {
        (0..PLAYERS).map(member).collect()
    }

    fn forget(&mut self, game: &mut Game, player: usize) -> Vec<String> {
        // An erasure waits for the payer's lock, and the commit would give the payee state again.
        if let Some(&(_, from, to)) = self.open.as_ref().filter(|(_, from, to)| [*from, *to].contains(&player)) {
            assert!(player == to || !game.forget(&member(from)));
            self.end_trade(game);
        }
        assert!(game.forget(&member(player)));
        self.gold.remove(&player);
        self.names.remove(&player);
        vec![member(player)]
    }

    fn prune(&mut self, game: &mut Game) {
        self.end_trade(game);
        let mut has_work = || {
            let mut has_work = false;
            for view in game.views() {
                let planned = Planner::default().plan(&view, 3).expect("plans");
                has_work |= !planned.steps.is_empty() || !planned.claims.is_empty();
                for step in planned.steps {
                    game.apply(view.shard(), Body::MaintainIndex(step));
                }
                for claim in planned.claims {
                    transact(game, &[], vec![claim]);
                }
            }
            has_work
        };
        assert!((0..100).any(|_| !has_work()), "the maintenance of indexes does not finish");
    }

    fn interrupt(&mut self, is_restore: bool) {
        self.open.take_if(|_| is_restore);
    }

    fn check(&mut self, game: &Game) {
        for player in 0..PLAYERS {
            let id = member(player);
            let cells = game.view_of(Token::of(&id)).cells(&id, &Selection::Cell("account", "gold").into());
            let found = cells.expect("reads").pop().and_then(|cell| cell.value);
            assert_eq!(found, self.gold.get(&player).copied().map(int), "{id}");
        }
        let names: BTreeSet<_> = self.names.iter().map(|(player, name)| (i64::from(*name), *player)).collect();
        let gold: BTreeSet<_> = self.gold.iter().map(|(player, gold)| (*gold, *player)).collect();
        for (index, expected) in indexes().iter().zip([names, gold]) {
            let all = query::Selection::new(index, &QueryIndexRequest::default()).expect("is valid");
            let found = all.locations(&game.views(), 100).expect("reads").into_iter().map(|row| row.player_id);
            let expected = expected.into_iter().map(|(_, player)| member(player));
            assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "index {}", index.name);
        }
    }

    fn finish(&mut self, game: &mut Game) {
        // Every retry is still recognized, and every name is still taken.
        self.prune(game);
        self.deposits.clone().into_iter().for_each(|(player, number)| self.deposit(game, player, number));
        self.trades.clone().into_iter().for_each(|(from, to)| self.begin_trade(game, from, to));
        self.names.clone().into_values().for_each(|name| self.rename(game, 0, name));
        self.check(game);
        game.apply_everywhere(|_| Body::DeclareIndexes(Indexes { indexes: Vec::new(), revision: 3 }));
    }
}

#[test]
fn balances_and_indexes_match_their_oracle() {
    run_alone::<Accounts>(tier::pick(24, 1_000), 50);
}

/// With the complete list in each intent, a transaction of 2 MB would store hundreds.
#[test]
fn an_intent_lists_only_the_properties_of_its_own_events() {
    let mut game = Game::new();
    let name = |player: usize| format!("{player:0>200}");
    let write = |player| {
        let properties = format!(r#"{{"{}":1,"shared":1}}"#, name(player));
        let events = vec![Event { player_id: member(player), properties, ..event((0, 1, 0)) }];
        PlayerWrite { player_id: member(player), events, ..PlayerWrite::default() }
    };
    let writes: Vec<_> = (0..PLAYERS).map(write).collect();
    let Body::Append(all) = append(None, writes.iter().flat_map(|write| write.events.clone()).collect()) else {
        unreachable!()
    };
    let mut transaction = game.begin(TransactionPart { writes, properties: all.properties, ..Default::default() });
    game.prepare(&mut transaction, &Vec::from_iter(0..PLAYERS - 1)).expect("prepares");

    let intents = game.rows().into_iter().filter(|row| kind_of(row) == Some(RowKind::Intent));
    let counts = intents.map(|(_, _, row)| Intent::decode(row.as_slice()).expect("decodes").properties.len());
    assert_eq!(counts.collect::<Vec<_>>(), [2; PLAYERS - 1]);

    // Each player ends up in a shard of its own, which must still learn its properties.
    (0..PLAYERS).for_each(|player| game.split(Token::of(&member(player))));
    game.commit(transaction);
    for player in 0..PLAYERS {
        let catalog = game.view_of(Token::of(&member(player))).properties().expect("reads");
        assert!(catalog.contains_key(&name(player)) && catalog.contains_key("shared"), "{player}");
    }
}
