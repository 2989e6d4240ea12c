//! The hash keys of many partition keys at once: multi-buffer MD5 (RFC 1321).
//!
//! Each of MD5's 64 steps needs the result of the one before, so a single hash leaves most of a core idle. Here a loop runs
//! over `LANES` keys, and the compiler turns it into vector instructions.
//!
//! Invariant: every hash equals that of [`HashKey::of_partition_key`].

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
pub struct Hashes<'a> {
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
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn with_avx2(blocks: &[Words; 16]) -> [Words; 4] {
            compress_lanes(blocks)
        }
        // SAFETY: this processor has AVX2.
        return unsafe { with_avx2(blocks) };
    }
    compress_lanes(blocks)
}

/// The compiler vectorizes only a loop without calls in it, so all that follows is inlined.
#[inline(always)]
fn compress_lanes(blocks: &[Words; 16]) -> [Words; 4] {
    let mut digests = [[0; LANES]; 4];
    for lane in 0..LANES {
        let word = |nth: usize| blocks[nth % 16][lane];
        let state = round(START, 0, [7, 12, 17, 22], word, |b, c, d| d ^ (b & (c ^ d)));
        let state = round(state, 16, [5, 9, 14, 20], |step| word(5 * step + 1), |b, c, d| c ^ (d & (b ^ c)));
        let state = round(state, 32, [4, 11, 16, 23], |step| word(3 * step + 5), |b, c, d| b ^ c ^ d);
        let state = round(state, 48, [6, 10, 15, 21], |step| word(7 * step), |b, c, d| c ^ (b | !d));
        for nth in 0..4 {
            digests[nth][lane] = state[nth].wrapping_add(START[nth]);
        }
    }
    digests
}

/// Sixteen steps from `first` on.
#[inline(always)]
fn round(
    [mut a, mut b, mut c, mut d]: [u32; 4],
    first: usize,
    rotations: [u32; 4],
    input: impl Fn(usize) -> u32,
    mix: impl Fn(u32, u32, u32) -> u32,
) -> [u32; 4] {
    for nth in 0..16 {
        let sum = a.wrapping_add(input(nth)).wrapping_add(SINES[first + nth]).wrapping_add(mix(b, c, d));
        (a, b, c, d) = (d, sum.rotate_left(rotations[nth % 4]).wrapping_add(b), b, c);
    }
    [a, b, c, d]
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
