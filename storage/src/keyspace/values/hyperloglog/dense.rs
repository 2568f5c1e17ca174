//! Loops over all registers of a HyperLogLog. Vector instructions are chosen at run time.
//!
//! Three packed bytes hold four registers. Unpacked registers, or ranks, take a byte each.

use multiversion::multiversion;

/// Raises each rank to the packed register at its index.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn join(ranks: &mut [u8], packed: &[u8]) {
    /// The compiler vectorises the two inner loops only if they are apart, and of a fixed length.
    const FOURS: usize = 64;
    let blocks = ranks.as_chunks_mut::<{ 4 * FOURS }>().0;
    for (block, bytes) in blocks.iter_mut().zip(packed.as_chunks::<{ 3 * FOURS }>().0) {
        let mut others = [[0; 4]; FOURS];
        for at in 0..FOURS {
            let bits = u32::from_le_bytes([bytes[3 * at], bytes[3 * at + 1], bytes[3 * at + 2], 0]);
            let spread =
                bits & 0x3f | bits << 2 & 0x3f00 | bits << 4 & 0x3f_0000 | bits << 6 & 0x3f00_0000;
            others[at] = spread.to_le_bytes();
        }
        let others = others.as_flattened();
        for at in 0..4 * FOURS {
            block[at] = block[at].max(others[at]);
        }
    }
}

/// Packs ranks, which are below 64.
#[multiversion(targets("x86_64+avx2"))]
pub(super) fn pack(ranks: &[u8], packed: &mut [u8]) {
    let threes = packed.as_chunks_mut::<3>().0;
    for (three, [a, b, c, d]) in threes.iter_mut().zip(ranks.as_chunks::<4>().0) {
        *three = [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
    }
}

/// Returns how many registers have each rank.
pub(super) fn histogram(ranks: &[u8]) -> [u32; 64] {
    /// Most registers have one of a few ranks. With a single table, each increment would wait for
    /// the one before it.
    const TABLES: usize = 8;
    let mut tables = [[0_u32; 64]; TABLES];
    for ranks in ranks.as_chunks::<TABLES>().0 {
        for at in 0..TABLES {
            let count = &mut tables[at][usize::from(ranks[at] & 0x3f)];
            *count = count.wrapping_add(1);
        }
    }
    std::array::from_fn(|rank| tables.iter().map(|table| table[rank]).sum())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

    use super::super::dense_register;
    use super::super::estimate::REGISTERS;
    use super::*;

    #[test]
    fn vectorised_loops_agree_with_single_registers() {
        let ranks = || (1..=64_u8).prop_flat_map(|end| vec(0..end, REGISTERS));
        let check = |(one, mut other): (Vec<u8>, Vec<u8>)| {
            let mut packed = vec![0xff; REGISTERS / 4 * 3];
            pack(&one, &mut packed);
            prop_assert!((0..REGISTERS).all(|at| dense_register(&packed, at) == one[at]));
            let highest = Vec::from_iter(one.iter().zip(&other).map(|(a, b)| *a.max(b)));
            join(&mut other, &packed);
            prop_assert!(other == highest);
            let count = |rank| one.iter().filter(|it| usize::from(**it) == rank).count() as u32;
            prop_assert_eq!(histogram(&one), std::array::from_fn(count));
            Ok(())
        };
        let random = TestRng::deterministic_rng(RngAlgorithm::default());
        let mut runner = TestRunner::new_with_rng(Config::with_cases(16), random);
        runner.run(&(ranks(), ranks()), check).unwrap();
    }
}
