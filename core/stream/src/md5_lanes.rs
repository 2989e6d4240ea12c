//! The hash keys of many partition keys at once: multi-buffer MD5 (RFC 1321).
//!
//! Each of MD5's 64 steps needs the result of the one before, so a single hash leaves most of a core idle. Here each step runs
//! over [`LANES`] keys, in a loop that the compiler turns into vector instructions.
//!
//! Invariant: every hash equals that of [`HashKey::of_partition_key`].

use std::array;

use crate::hash::HashKey;

const LANES: usize = 16;

/// With fewer keys, one after the other is faster.
const LANES_MIN: usize = 5;

/// The longest key that fits into one block, with its padding byte and its length.
const KEY_BYTES_MAX: usize = 64 - 1 - 8;

const START: [u32; 4] = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];

/// ⌊2³² · |sin(step + 1)|⌋.
#[rustfmt::skip]
const SINES: [u32; 64] = [
    0xd76a_a478, 0xe8c7_b756, 0x2420_70db, 0xc1bd_ceee, 0xf57c_0faf, 0x4787_c62a, 0xa830_4613, 0xfd46_9501,
    0x6980_98d8, 0x8b44_f7af, 0xffff_5bb1, 0x895c_d7be, 0x6b90_1122, 0xfd98_7193, 0xa679_438e, 0x49b4_0821,
    0xf61e_2562, 0xc040_b340, 0x265e_5a51, 0xe9b6_c7aa, 0xd62f_105d, 0x0244_1453, 0xd8a1_e681, 0xe7d3_fbc8,
    0x21e1_cde6, 0xc337_07d6, 0xf4d5_0d87, 0x455a_14ed, 0xa9e3_e905, 0xfcef_a3f8, 0x676f_02d9, 0x8d2a_4c8a,
    0xfffa_3942, 0x8771_f681, 0x6d9d_6122, 0xfde5_380c, 0xa4be_ea44, 0x4bde_cfa9, 0xf6bb_4b60, 0xbebf_bc70,
    0x289b_7ec6, 0xeaa1_27fa, 0xd4ef_3085, 0x0488_1d05, 0xd9d4_d039, 0xe6db_99e5, 0x1fa2_7cf8, 0xc4ac_5665,
    0xf429_2244, 0x432a_ff97, 0xab94_23a7, 0xfc93_a039, 0x655b_59c3, 0x8f0c_cc92, 0xffef_f47d, 0x8584_5dd1,
    0x6fa8_7e4f, 0xfe2c_e6e0, 0xa301_4314, 0x4e08_11a1, 0xf753_7e82, 0xbd3a_f235, 0x2ad7_d2bb, 0xeb86_d391,
];

/// One word of each lane.
type Words = [u32; LANES];

/// Collects hash keys in the order of the calls.
pub(crate) struct Hashes<'a> {
    hashes: Vec<HashKey>,
    /// Keys that are not hashed yet, each with its index in `hashes`.
    waiting: Vec<(usize, &'a [u8])>,
}

impl<'a> Hashes<'a> {
    pub fn with_capacity(keys: usize) -> Hashes<'a> {
        Hashes { hashes: Vec::with_capacity(keys), waiting: Vec::with_capacity(LANES) }
    }

    pub fn push_explicit(&mut self, hash: HashKey) {
        self.hashes.push(hash);
    }

    pub fn push_key(&mut self, key: &'a [u8]) {
        if key.len() > KEY_BYTES_MAX {
            return self.hashes.push(HashKey::of_key_bytes(key));
        }
        self.waiting.push((self.hashes.len(), key));
        self.hashes.push(HashKey::MIN);
        if self.waiting.len() == LANES {
            self.hash_waiting();
        }
    }

    pub fn finish(mut self) -> Vec<HashKey> {
        if self.waiting.len() >= LANES_MIN {
            self.hash_waiting();
        }
        self.waiting.iter().for_each(|(nth, key)| self.hashes[*nth] = HashKey::of_key_bytes(key));
        self.hashes
    }

    fn hash_waiting(&mut self) {
        let mut blocks = [[0; LANES]; 16];
        for (lane, (_, key)) in self.waiting.iter().enumerate() {
            let (whole, rest) = key.as_chunks();
            blocks.iter_mut().zip(whole).for_each(|(words, bytes)| words[lane] = u32::from_le_bytes(*bytes));
            blocks[whole.len()][lane] = rest.iter().rfold(0x80, |word, byte| word << 8 | u32::from(*byte));
            blocks[14][lane] = key.len() as u32 * 8;
        }
        let digests = compress(&blocks);
        for (lane, (nth, _)) in self.waiting.drain(..).enumerate() {
            let append = |hash: u128, words: &Words| hash << 32 | u128::from(words[lane].swap_bytes());
            self.hashes[nth] = HashKey(digests.iter().fold(0, append));
        }
    }
}

fn compress(blocks: &[Words; 16]) -> [Words; 4] {
    let mut state = START.map(|word| [word; LANES]);
    round(&mut state, 0, [7, 12, 17, 22], |step| &blocks[step], |b, c, d| d ^ (b & (c ^ d)));
    round(&mut state, 16, [5, 9, 14, 20], |step| &blocks[(5 * step + 1) % 16], |b, c, d| c ^ (d & (b ^ c)));
    round(&mut state, 32, [4, 11, 16, 23], |step| &blocks[(3 * step + 5) % 16], |b, c, d| b ^ c ^ d);
    round(&mut state, 48, [6, 10, 15, 21], |step| &blocks[7 * step % 16], |b, c, d| c ^ (b | !d));
    array::from_fn(|nth| state[nth].map(|word| word.wrapping_add(START[nth])))
}

/// Sixteen steps from `first` on.
fn round<'b>(
    [a, b, c, d]: &mut [Words; 4],
    first: usize,
    rotations: [u32; 4],
    input: impl Fn(usize) -> &'b Words,
    mix: impl Fn(u32, u32, u32) -> u32,
) {
    for nth in (first..first + 16).step_by(4) {
        step(a, [b, c, d], input(nth), SINES[nth], rotations[0], &mix);
        step(d, [a, b, c], input(nth + 1), SINES[nth + 1], rotations[1], &mix);
        step(c, [d, a, b], input(nth + 2), SINES[nth + 2], rotations[2], &mix);
        step(b, [c, d, a], input(nth + 3), SINES[nth + 3], rotations[3], &mix);
    }
}

/// Not inlined: the compiler vectorizes it only if it knows that the references do not overlap.
#[inline(never)]
fn step(
    a: &mut Words,
    [b, c, d]: [&Words; 3],
    input: &Words,
    sine: u32,
    rotation: u32,
    mix: impl Fn(u32, u32, u32) -> u32,
) {
    for lane in 0..LANES {
        let sum = a[lane].wrapping_add(mix(b[lane], c[lane], d[lane])).wrapping_add(input[lane]).wrapping_add(sine);
        a[lane] = sum.rotate_left(rotation).wrapping_add(b[lane]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_number_of_keys_of_any_length_have_the_hashes_of_the_md5_crate() {
        let noise: Vec<u8> = (0..200u8).map(|nth| nth.wrapping_mul(151)).collect();
        for (count, shortest) in (0..=2 * LANES + LANES_MIN).flat_map(|count| (0..70).map(move |len| (count, len))) {
            let (mut hashes, mut expected) = (Hashes::with_capacity(0), Vec::new());
            for nth in 0..count {
                let key = &noise[nth..][..(shortest + 3 * nth) % 70];
                hashes.push_key(key);
                expected.push(HashKey::of_key_bytes(key));
                if nth % 7 == 6 {
                    hashes.push_explicit(HashKey(nth as u128));
                    expected.push(HashKey(nth as u128));
                }
            }
            assert_eq!(hashes.finish(), expected, "{count} keys from {shortest} bytes on");
        }
    }
}
