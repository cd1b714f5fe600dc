//! Approximate distinct counts: exact up to [`EXACT_MAX`] elements, then a HyperLogLog with 16,384 registers.
//!
//! An element is a *token* of 64 bits: that of a player, the hash of a text or a decimal, or the bits of another value.
//! Small integers and the players of a shard share their leading bits, so the sketch mixes them first.
//!
//! The estimator is Ertl's ("New cardinality estimation algorithms for HyperLogLog sketches", 2017), which is unbiased
//! at both small and large counts. Its standard error is 0.8%, so about one estimate in a hundred is off by more than
//! 2%. A union does not depend on the order of its sets.
//!
//! Register values are close together, so each is encoded in four bits as an offset from the minimum. Registers with a
//! larger offset follow as exceptions, as in Apache DataSketches' HLL_4.
//!
//! ```text
//! exact       0x00 | count varint | token u64 ... (little-endian, ascending)
//! sketch      0x01 | minimum u8 | offsets | exceptions varint | exception ...
//! offsets     8,192 bytes of two registers each, the first in the low bits
//! exception   register u16 (little-endian) | value u8; the register's offset is stored as 15
//! ```

use std::sync::{Arc, OnceLock};

use super::cell::{push_varint, take_varint};

/// The maximum number of tokens that are stored individually.
pub const EXACT_MAX: usize = 1_024;
const PRECISION: u32 = 14;
const REGISTERS: usize = 1 << PRECISION;
/// The maximum rank: the number of hash bits after the register index, plus one. Ranks start at 1.
const RANK_MAX: usize = 64 - PRECISION as usize + 1;

/// The four-bit offset that marks a register as an exception.
const FAR: u8 = 15;

/// A set of tokens.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::features::rollup) enum Distinct {
    /// Sorted, distinct tokens.
    Exact(Vec<u64>),
    /// A copy-on-write sketch. Most buckets never change again, so clones usually keep sharing it.
    Sketch(Arc<HyperLogLog>),
}

/// A HyperLogLog.
#[derive(Clone, Debug)]
pub(in crate::features::rollup) struct HyperLogLog {
    registers: [u8; REGISTERS],
    /// The cached estimate, computed on first use.
    estimate: OnceLock<u64>,
}

impl HyperLogLog {
    fn of(registers: [u8; REGISTERS]) -> Arc<Self> {
        Arc::new(Self { registers, estimate: OnceLock::new() })
    }
}

impl PartialEq for HyperLogLog {
    fn eq(&self, other: &Self) -> bool {
        self.registers == other.registers
    }
}

impl Default for Distinct {
    fn default() -> Self {
        Self::Exact(Vec::new())
    }
}

/// Returns a token's register index and rank.
fn rank_of(token: u64) -> (usize, u8) {
    // The splitmix64 finalizer (Steele et al. 2014).
    let mut hash = token;
    hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    hash ^= hash >> 31;
    let register = (hash >> (64 - PRECISION)) as usize;
    let rest = hash << PRECISION | 1 << (PRECISION - 1);
    (register, rest.leading_zeros() as u8 + 1)
}

impl Distinct {
    /// Adds a token.
    pub(in crate::features::rollup) fn add(&mut self, token: u64) {
        match self {
            Self::Exact(tokens) => {
                if let Err(position) = tokens.binary_search(&token) {
                    tokens.insert(position, token);
                    self.bound();
                }
            }
            Self::Sketch(sketch) => {
                let (register, rank) = rank_of(token);
                if sketch.registers[register] < rank {
                    self.sketch()[register] = rank;
                }
            }
        }
    }

    /// Adds all tokens of another set.
    pub(in crate::features::rollup) fn merge(&mut self, other: &Self) {
        match other {
            Self::Exact(tokens) => tokens.iter().for_each(|token| self.add(*token)),
            Self::Sketch(more) => {
                let registers = self.sketch();
                for (register, more) in registers.iter_mut().zip(&more.registers) {
                    *register = (*register).max(*more);
                }
            }
        }
    }

    fn bound(&mut self) {
        if matches!(self, Self::Exact(tokens) if tokens.len() > EXACT_MAX) {
            self.sketch();
        }
    }

    /// Converts the set to a sketch if necessary, and returns its registers for modification.
    fn sketch(&mut self) -> &mut [u8; REGISTERS] {
        if let Self::Exact(tokens) = self {
            let mut registers = [0; REGISTERS];
            for (register, rank) in tokens.iter().copied().map(rank_of) {
                registers[register] = rank.max(registers[register]);
            }
            *self = Self::Sketch(HyperLogLog::of(registers));
        }
        match self {
            Self::Sketch(sketch) => {
                let sketch = Arc::make_mut(sketch);
                sketch.estimate.take();
                &mut sketch.registers
            }
            Self::Exact(_) => unreachable!("the set was converted to a sketch above"),
        }
    }

    /// Returns the heap usage in bytes.
    pub(in crate::features::rollup) fn heap_bytes(&self) -> usize {
        match self {
            Self::Exact(tokens) => tokens.capacity() * size_of::<u64>(),
            Self::Sketch(_) => REGISTERS,
        }
    }

    /// Returns the number of tokens: exact for a small set, and an estimate for a sketch.
    pub(in crate::features::rollup) fn count(&self) -> u64 {
        match self {
            Self::Exact(tokens) => tokens.len() as u64,
            Self::Sketch(sketch) => *sketch.estimate.get_or_init(|| estimate(&sketch.registers)),
        }
    }

    /// Appends the encoding described in the module documentation.
    pub(in crate::features::rollup) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Exact(tokens) => {
                out.push(0);
                push_varint(out, tokens.len() as u64);
                tokens.iter().for_each(|token| out.extend_from_slice(&token.to_le_bytes()));
            }
            Self::Sketch(sketch) => {
                let registers = &sketch.registers;
                let least = registers.iter().copied().min().unwrap_or_default();
                let above = |register: u8| (register - least).min(FAR);
                out.extend_from_slice(&[1, least]);
                out.extend(registers.as_chunks::<2>().0.iter().map(|two| above(two[0]) | above(two[1]) << 4));
                let far = || (0u16..).zip(registers.iter()).filter(|(_, register)| above(**register) == FAR);
                push_varint(out, far().count() as u64);
                for (position, register) in far() {
                    out.extend_from_slice(&position.to_le_bytes());
                    out.push(*register);
                }
            }
        }
    }

    /// Decodes a set from the front of `bytes` and advances past it.
    pub(in crate::features::rollup) fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let (kind, mut rest) = bytes.split_first()?;
        let set = match kind {
            0 => {
                let count = take_varint(&mut rest).filter(|count| *count <= EXACT_MAX as u64)?;
                let (tokens, tail) = rest.split_at_checked(usize::try_from(count).ok()? * 8)?;
                rest = tail;
                let tokens: Vec<_> = tokens.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
                tokens.is_sorted_by(|previous, next| previous < next).then_some(Self::Exact(tokens))?
            }
            1 => {
                let (least, tail) = rest.split_first()?;
                let (above, tail) = tail.split_first_chunk::<{ REGISTERS / 2 }>()?;
                rest = tail;
                let mut registers = [0; REGISTERS];
                for (two, above) in registers.as_chunks_mut::<2>().0.iter_mut().zip(above) {
                    *two = [least.checked_add(above & FAR)?, least.checked_add(above >> 4)?];
                }
                for _ in 0..take_varint(&mut rest)? {
                    let (other, tail) = rest.split_first_chunk::<3>()?;
                    rest = tail;
                    *registers.get_mut(usize::from(u16::from_le_bytes([other[0], other[1]])))? = other[2];
                }
                registers
                    .iter()
                    .all(|register| usize::from(*register) <= RANK_MAX)
                    .then(|| Self::Sketch(HyperLogLog::of(registers)))?
            }
            _ => return None,
        };
        *bytes = rest;
        Some(set)
    }
}

/// Ertl's improved raw estimate.
#[expect(clippy::cast_precision_loss, clippy::cast_sign_loss, clippy::cast_possible_truncation, reason = "an estimate")]
fn estimate(registers: &[u8; REGISTERS]) -> u64 {
    let mut counts = [0u32; RANK_MAX + 1];
    registers.iter().for_each(|rank| counts[usize::from(*rank).min(RANK_MAX)] += 1);
    let m = REGISTERS as f64;
    let share = |rank: usize| f64::from(counts[rank]) / m;
    let mut z = m * tau(1.0 - share(RANK_MAX));
    for rank in (1..RANK_MAX).rev() {
        z = 0.5 * (z + f64::from(counts[rank]));
    }
    z += m * sigma(share(0));
    (m * m / (2.0 * std::f64::consts::LN_2 * z)).round() as u64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let mut y = 1.0;
    let mut z = x;
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let mut y = 1.0;
    let mut z = 1.0 - x;
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x).powi(2) * y;
        if z == before {
            return z / 3.0;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use galoo_proto::Token;

    use super::*;

    fn of(players: std::ops::Range<u64>) -> Distinct {
        let mut set = Distinct::default();
        players.for_each(|player| set.add(Token::of(&format!("player-{player}")).0));
        set
    }

    /// The error bound also holds for the players of one small shard, whose tokens share a prefix.
    #[test]
    fn a_sketch_is_within_its_error() {
        let mut set = Distinct::default();
        for count in 1..=200_000u64 {
            set.add(Token::of(&format!("player-{count}")).0);
            if count.is_power_of_two() || count % 10_000 == 0 {
                let found = set.count();
                assert!(found.abs_diff(count) * 100 <= count * 2, "{found} for {count}: more than 2 %");
            }
        }
        let mut shard = Distinct::default();
        let tokens = (0..400_000u64).map(|player| Token::of(&format!("p{player}")).0).filter(|token| token >> 60 == 3);
        let tokens: BTreeSet<u64> = tokens.collect();
        tokens.iter().for_each(|token| shard.add(*token));
        let (found, count) = (shard.count(), tokens.len() as u64);
        assert!(found.abs_diff(count) * 100 <= count * 2, "{found} for {count} of one shard");
    }

    #[test]
    fn union_is_commutative_and_round_trips() {
        for (left, right) in [(0..100, 50..300), (0..900, 800..1_500), (0..5_000, 10..20), (0..9_000, 4_000..12_000)] {
            let mut merged = of(left.clone());
            merged.merge(&of(right.clone()));
            let mut other = of(right.clone());
            other.merge(&of(left.clone()));
            assert_eq!(merged, other);
            assert_eq!(merged, of(left.start..left.end.max(right.end)));
            let mut bytes = Vec::new();
            merged.encode(&mut bytes);
            let mut rest = bytes.as_slice();
            assert_eq!(Distinct::decode(&mut rest), Some(merged));
            assert!(rest.is_empty());
        }
        assert_eq!(of(0..1_024).count(), 1_024, "exact up to the bound");
    }
}
