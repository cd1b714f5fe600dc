//! A transaction in the form that shards execute: one write per player. Converts results back to the request's writes.

use std::collections::HashMap;

use galoo_proto::{
    Hlc, Token, TokenRange,
    command::{
        AliasChange, Committed, Idempotency, MutatePlayer, Mutated, PlayerResult, ProducerMutation, PropertyKinds,
        RecordRejection, Rejection, TransactionPart, rejection::Reason,
    },
    data::{TransactRequest, Transacted, Values},
    index::{Claim, ClaimsNeeded, RowClaims},
    value::{Null, PlayerWrite, Value, mutation::Change, value::Kind},
};
use galoo_storage::properties::PropertyList;
use galoo_storage::{alias::plan::AliasWrite, shard::is_computed};

use super::claims;

/// The position of one of the request's writes within its player's merged write.
#[derive(Clone, Copy, Debug)]
struct WriteSpan {
    player: usize,
    preconditions: usize,
    mutations: usize,
}

/// A validated transaction.
#[derive(Clone, Debug)]
pub struct Plan {
    /// One write per player, in order of first appearance.
    writes: Vec<PlayerWrite>,
    tokens: Vec<Token>,
    spans: Vec<WriteSpan>,
    properties: Vec<PropertyKinds>,
    /// The position in `writes` of each player's number in commands and outcomes. Empty if the two are equal.
    positions: Vec<u32>,
    pub(super) idempotency: Option<Idempotency>,
    /// See [`TransactionPart::former_idempotency`].
    former_idempotency: Option<Idempotency>,
    pub(super) source: bool,
    pub(super) sink: bool,
    pub(super) sources: Vec<String>,
    pub(super) sinks: Vec<String>,
    erased: Option<Hlc>,
    /// Empty, or one for each write.
    alias_changes: Vec<AliasChange>,
    claims: Vec<Claim>,
    /// Empty, or for each write the claims in which its row takes part.
    row_claims: Vec<RowClaims>,
    pub(super) producer: Option<ProducerMutation>,
}

impl Plan {
    /// Merges the writes of a validated request by player. `properties` describes all its events.
    pub fn new(request: TransactRequest, properties: Vec<PropertyKinds>, idempotency: Option<Idempotency>) -> Self {
        let (mut writes, mut spans) = (Vec::<PlayerWrite>::new(), Vec::with_capacity(request.writes.len()));
        let mut positions = HashMap::new();
        for write in request.writes {
            let player = *positions.entry(write.player_id.clone()).or_insert(writes.len());
            spans.push(WriteSpan {
                player,
                preconditions: write.preconditions.len(),
                mutations: write.mutations.len(),
            });
            match writes.get_mut(player) {
                Some(merged) => {
                    merged.preconditions.extend(write.preconditions);
                    merged.mutations.extend(write.mutations);
                    merged.events.extend(write.events);
                }
                None => writes.push(write),
            }
        }
        let tokens = writes.iter().map(|write| Token::of(&write.player_id)).collect();
        let (source, sink) = (request.source, request.sink);
        let sources = request.sources;
        let sinks = request.sinks;
        Self {
            writes,
            tokens,
            spans,
            properties,
            positions: Vec::new(),
            idempotency,
            former_idempotency: None,
            source,
            sink,
            sources,
            sinks,
            erased: None,
            alias_changes: Vec::new(),
            claims: Vec::new(),
            row_claims: Vec::new(),
            producer: None,
        }
    }

    /// Numbers the players in the order of their ids. However a request lists them, the same shard then stores its key,
    /// and a stored outcome fits it.
    pub fn with_sorted_players(mut self) -> Self {
        self.positions = (0..).take(self.writes.len()).collect();
        self.positions.sort_unstable_by_key(|position| &self.writes[*position as usize].player_id);
        self
    }

    /// Replaces the plan's key by one that belongs to the [set](Self::with_sorted_players) of its players. The previous
    /// key is still checked, because earlier releases stored it.
    pub fn with_key_of_set(mut self, key: Idempotency) -> Self {
        self.former_idempotency = self.idempotency.replace(key);
        self.with_sorted_players()
    }

    /// Returns the plan as it was before [`Self::with_key_of_set`], or `None` without such a call.
    pub fn with_former_key(&self) -> Option<Self> {
        let idempotency = Some(self.former_idempotency?);
        Some(Self { positions: Vec::new(), idempotency, former_idempotency: None, ..self.clone() })
    }

    /// Returns the position in `writes` of the player with a number. Rows that claims have added keep their place.
    fn position(&self, number: u32) -> usize {
        self.positions.get(number as usize).copied().unwrap_or(number) as usize
    }

    /// Returns the number of the player at each position in `writes`.
    fn numbers(&self) -> Vec<u32> {
        let mut numbers = vec![0; self.writes.len()];
        (0..).take(self.writes.len()).for_each(|number| numbers[self.position(number)] = number);
        numbers
    }

    /// Creates a transaction that only changes claims. There must be at least one.
    pub fn of_claims(claims: Vec<Claim>) -> Self {
        let mut plan = Self::new(TransactRequest::default(), Vec::new(), None);
        plan.add_claims(claims);
        plan
    }

    /// Creates the transaction for a mutation that its shard has refused because it needs claims.
    pub fn of_mutation(mutate: MutatePlayer, needed: ClaimsNeeded) -> Self {
        let MutatePlayer { batch, player_id, preconditions, mutations, events, properties, .. } = mutate;
        let writes = vec![PlayerWrite { player_id, preconditions, mutations, events }];
        let mut plan = Self::new(TransactRequest { writes, ..TransactRequest::default() }, properties, None);
        plan.producer = batch.map(|batch| ProducerMutation { batch: Some(batch), content_hash: needed.content_hash });
        plan.add_claims(needed.claims);
        plan
    }

    /// Adds claims, and an empty write for each further row that they involve. Returns the number of all claims.
    pub(super) fn add_claims(&mut self, needed: Vec<Claim>) -> usize {
        needed.into_iter().for_each(|claim| claims::merge(&mut self.claims, claim));
        let ids = self.writes.iter().map(|write| write.player_id.clone());
        let mut positions: HashMap<String, u32> = ids.zip(0..).collect();
        self.row_claims = vec![RowClaims::default(); self.writes.len()];
        let numbers = self.numbers();

        for claim in &mut self.claims {
            let rows: Vec<String> = claims::rows(claim).collect();
            for (number, id) in rows.into_iter().enumerate() {
                let next = u32::try_from(self.writes.len()).expect("the number of claims is limited");
                let position = *positions.entry(id.clone()).or_insert(next);
                if position == next {
                    self.tokens.push(Token::of(&id));
                    self.writes.push(PlayerWrite { player_id: id, ..PlayerWrite::default() });
                    self.row_claims.push(RowClaims::default());
                }
                if number == 0 {
                    claim.player = numbers.get(position as usize).copied().unwrap_or(position);
                }
                self.row_claims[position as usize].claims.push(claim.clone());
            }
        }
        self.claims.len()
    }

    /// Returns the token that must be the home: that of a producer's mutation, whose outcome the commit stores.
    pub(super) fn required_home(&self) -> Option<Token> {
        self.producer.as_ref().map(|_| self.tokens[0])
    }

    /// Converts the first outcome of a producer's mutation to that of its transaction.
    pub(super) fn repeated(&self, first: &Mutated) -> Committed {
        let values = self.writes[0].mutations.iter().zip(&first.values);
        let computed = values.filter(|(mutation, _)| is_computed(mutation)).map(|(_, value)| value.clone()).collect();
        let results = vec![PlayerResult { player: 0, computed }];
        Committed { version: first.version, results, duplicate: true, first_seq: first.first_seq }
    }

    /// Creates a transaction that changes aliases. The writes must be of distinct players.
    pub fn of_aliases(writes: Vec<AliasWrite>, properties: Vec<PropertyKinds>) -> Self {
        let (writes, alias_changes): (_, Vec<_>) = writes.into_iter().unzip();
        let plan = Self::new(TransactRequest { writes, ..TransactRequest::default() }, properties, None);
        assert_eq!(plan.writes.len(), alias_changes.len(), "a player has two alias changes");
        Self { alias_changes, ..plan }
    }

    /// If `erased` is given, requires it to be the time of the last erasure in the first player's shard.
    pub fn with_last_erasure(self, erased: Option<Hlc>) -> Self {
        Self { erased, ..self }
    }

    /// Returns the token of each distinct player.
    pub fn tokens(&self) -> &[Token] {
        &self.tokens
    }

    /// Returns the token of the player whose shard stores the idempotency key.
    pub fn key_token(&self) -> Token {
        self.tokens[self.position(0)]
    }

    /// Returns the command that stores `rejection` as the result of the plan's key or producer, unless that has one.
    /// Without a rejection, the command only reads the result.
    pub fn record(&self, rejection: Option<Rejection>) -> RecordRejection {
        RecordRejection {
            range: None,
            player_id: self.writes[self.position(0)].player_id.clone(),
            idempotency: self.idempotency,
            rejection,
            producer: self.producer.clone(),
        }
    }

    pub(super) fn has_events_of(&self, is_selected: impl Fn(Token) -> bool) -> bool {
        // An alias change counts, because readers of events do not wait for locks either.
        let has_events = |write: &PlayerWrite| !write.events.is_empty() || !self.alias_changes.is_empty();
        self.writes.iter().zip(&self.tokens).any(|(write, token)| has_events(write) && is_selected(*token))
    }

    /// Returns the writes of the players in `range`.
    pub(super) fn part(&self, range: TokenRange) -> TransactionPart {
        let players = (0u32..).zip(&self.tokens).filter(|(_, token)| range.contains(**token));
        let players: Vec<u32> = players.map(|(player, _)| player).collect();
        let writes: Vec<_> = players.iter().map(|player| self.writes[*player as usize].clone()).collect();
        // With the whole list in each part, a transaction's size would grow with its shards.
        let properties = match writes.iter().flat_map(|write| &write.events) {
            events if events.clone().next().is_none() => Vec::new(),
            _ if writes.len() == self.writes.len() => self.properties.clone(),
            events => PropertyList::new(&self.properties).named_by(events),
        };
        let numbers = self.numbers();
        TransactionPart {
            properties,
            idempotency: self.idempotency.filter(|_| range.contains(self.key_token())),
            former_idempotency: self.former_idempotency.filter(|_| players.first() == Some(&0)),
            erased_hlc: self.erased.filter(|_| players.first() == Some(&0)).map(|time| time.0),
            alias_changes: players
                .iter()
                .filter_map(|player| self.alias_changes.get(*player as usize))
                .cloned()
                .collect(),
            claims: players.iter().filter_map(|player| self.row_claims.get(*player as usize)).cloned().collect(),
            producer: self.producer.clone().filter(|_| players.first() == Some(&0)),
            writes,
            players: players.iter().map(|position| numbers[*position as usize]).collect(),
        }
    }

    /// Returns the result of each of the request's writes.
    pub fn transacted(&self, committed: &Committed) -> Transacted {
        let mut by_player: Vec<_> = self.writes.iter().map(|write| (write.mutations.iter(), [].iter())).collect();
        for result in &committed.results {
            if let Some((_, computed)) = by_player.get_mut(self.position(result.player)) {
                *computed = result.computed.iter();
            }
        }
        let null = Value { kind: Some(Kind::Null(Null::Null.into())) };
        let results = self.spans.iter().map(|span| {
            let (mutations, computed) = &mut by_player[span.player];
            let values = mutations.take(span.mutations).map(|mutation| match &mutation.change {
                _ if is_computed(mutation) => computed.next().unwrap_or(&null),
                Some(Change::Put(value)) => value,
                _ => &null,
            });
            Values { values: values.cloned().collect() }
        });
        Transacted { version: committed.version, results: results.collect(), duplicate: committed.duplicate }
    }

    /// Converts the positions in a shard's rejection, which count players and merged writes, to those of the request.
    pub fn rejection(&self, mut rejection: Rejection) -> Rejection {
        let Some(player) = rejection.write.take() else { return rejection };
        let spans = (0u32..).zip(&self.spans).filter(|(_, span)| span.player == self.position(player));
        for (write, span) in spans {
            let length = match rejection.reason() {
                Reason::PreconditionFailed => span.preconditions,
                Reason::CellConflict => span.mutations,
                _ => usize::MAX,
            };
            rejection.write = Some(write);
            match u32::try_from(length).ok().and_then(|length| rejection.index.checked_sub(length)) {
                Some(index) => rejection.index = index,
                None => break,
            }
        }
        rejection
    }
}
