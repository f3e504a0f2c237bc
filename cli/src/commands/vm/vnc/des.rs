//! DES encryption of one block (FIPS 46-3). Only VNC Authentication uses it.

// The permutations number bits from 1, starting at the most significant.
const INITIAL: [u8; 64] = [
    58, 50, 42, 34, 26, 18, 10, 2, 60, 52, 44, 36, 28, 20, 12, 4, 62, 54, 46, 38, 30, 22, 14, 6,
    64, 56, 48, 40, 32, 24, 16, 8, 57, 49, 41, 33, 25, 17, 9, 1, 59, 51, 43, 35, 27, 19, 11, 3, 61,
    53, 45, 37, 29, 21, 13, 5, 63, 55, 47, 39, 31, 23, 15, 7,
];
const CHOICE_1: [u8; 56] = [
    57, 49, 41, 33, 25, 17, 9, 1, 58, 50, 42, 34, 26, 18, 10, 2, 59, 51, 43, 35, 27, 19, 11, 3, 60,
    52, 44, 36, 63, 55, 47, 39, 31, 23, 15, 7, 62, 54, 46, 38, 30, 22, 14, 6, 61, 53, 45, 37, 29,
    21, 13, 5, 28, 20, 12, 4,
];
const CHOICE_2: [u8; 48] = [
    14, 17, 11, 24, 1, 5, 3, 28, 15, 6, 21, 10, 23, 19, 12, 4, 26, 8, 16, 7, 27, 20, 13, 2, 41, 52,
    31, 37, 47, 55, 30, 40, 51, 45, 33, 48, 44, 49, 39, 56, 34, 53, 46, 42, 50, 36, 29, 32,
];
const ROUND: [u8; 32] = [
    16, 7, 20, 21, 29, 12, 28, 17, 1, 15, 23, 26, 5, 18, 31, 10, 2, 8, 24, 14, 32, 27, 3, 9, 19,
    13, 30, 6, 22, 11, 4, 25,
];
const SHIFTS: [u8; 16] = [1, 1, 2, 2, 2, 2, 2, 2, 1, 2, 2, 2, 2, 2, 2, 1];
/// The four rows of each S-box, with one hex digit for each column.
const BOXES: [[u64; 4]; 8] = [
    [0xe4d12fb83a6c5907, 0x0f74e2d1a6cb9538, 0x41e8d62bfc973a50, 0xfc8249175b3ea06d],
    [0xf18e6b34972dc05a, 0x3d47f28ec01a69b5, 0x0e7ba4d158c6932f, 0xd8a13f42b67c05e9],
    [0xa09e63f51dc7b428, 0xd709346a285ecbf1, 0xd6498f30b12c5ae7, 0x1ad069874fe3b52c],
    [0x7de3069a1285bc4f, 0xd8b56f03472c1ae9, 0xa690cb7df13e5284, 0x3f06a1d8945bc72e],
    [0x2c417ab6853fd0e9, 0xeb2c47d150fa3986, 0x421bad78f9c5630e, 0xb8c71e2d6f09a453],
    [0xc1af92680d34e75b, 0xaf427c9561de0b38, 0x9ef528c3704a1db6, 0x432c95fabe17608d],
    [0x4b2ef08d3c975a61, 0xd0b7491ae35c2f86, 0x14bdc37eaf680592, 0x6bd814a7950fe23c],
    [0xd2846fb1a93e50c7, 0x1fd8a374c56b0e92, 0x7b419ce206adf358, 0x21e74a8dfc90356b],
];

pub(super) fn encrypt(key: u64, block: u64) -> u64 {
    let key = permute(key, 64, &CHOICE_1);
    let mut halves = [key >> 28, key & 0xfff_ffff];
    let block = permute(block, 64, &INITIAL);
    let (mut left, mut right) = (block >> 32, block & 0xffff_ffff);
    for shift in SHIFTS {
        halves = halves.map(|half| ((half << shift) | (half >> (28 - shift))) & 0xfff_ffff);
        let round_key = permute((halves[0] << 28) | halves[1], 56, &CHOICE_2);
        (left, right) = (right, left ^ feistel(right, round_key));
    }
    // The inverse of the initial permutation.
    let last = (right << 32) | left;
    let bits = INITIAL.iter().rev().enumerate();
    bits.fold(0, |output, (from, to)| output | (((last >> from) & 1) << (64 - *to)))
}

fn permute(input: u64, width: u8, table: &[u8]) -> u64 {
    table.iter().fold(0, |output, bit| (output << 1) | ((input >> (width - *bit)) & 1))
}

fn feistel(half: u64, round_key: u64) -> u64 {
    // With each end's bit added at the other end, the expansion is eight windows of six bits.
    let wrapped = ((half & 1) << 33) | (half << 1) | (half >> 31);
    let mut output = 0;
    for (index, rows) in BOXES.iter().enumerate() {
        let six = (wrapped >> (28 - 4 * index)) ^ (round_key >> (42 - 6 * index));
        let row = rows[2 * usize::from(six & 32 != 0) + usize::from(six & 1 != 0)];
        let column = (six >> 1) & 15;
        output = (output << 4) | ((row >> (60 - 4 * column)) & 15);
    }
    permute(output, 32, &ROUND)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each result is the next key and the next block, which exercises every table.
    #[test]
    fn a_chain_of_encryptions_matches_openssl() {
        let end = (0..256).fold(0x9474_b8e8_c73b_ca7d, |block, _| encrypt(block, block));
        assert_eq!(end, 0x4472_f0bc_5def_5fad);
    }
}
