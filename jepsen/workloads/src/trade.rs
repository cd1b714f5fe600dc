//! The [bank] workload with items: players swap one item for another and settle the difference in gold.

use galoo_checkers::bank::Economy;
use galoo_workload::Rng;

use crate::{
    Definition,
    bank::{self, Bank},
};

pub(crate) const DEFINITION: Definition = Definition {
    name: "trade",
    summary: "Every SQL snapshot conserves gold and items, and each trade takes effect once with its events",
    create: || Box::new(Bank::new(ECONOMY, draw_amounts)),
    ..bank::DEFINITION
};

/// Asset 0 is gold, and the others are items. The last items are scarce, so some trades are rejected.
const ECONOMY: Economy = Economy { players: 64, endowment: &[1_000, 100, 50, 50, 20, 10, 3] };
/// An item's price in gold is its number times this amount.
const PRICE_STEP: i64 = 10;

fn draw_amounts(rng: &mut Rng) -> Vec<(usize, i64)> {
    let items = ECONOMY.endowment.len() as i64 - 1;
    let given = 1 + rng.within(0, items);
    let received = 1 + (given + rng.within(0, items - 1)) % items;
    vec![(given as usize, 1), (received as usize, -1), (0, (received - given) * PRICE_STEP)]
}
