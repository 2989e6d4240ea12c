//! Numbers the records of one Kinesis shard. Pure.
//!
//! A position is an *anchor*: a record's sequence number, and the number under which it is written. Each following record gets
//! the next number. So a rerun from any stored position gives each record the same number, and the cluster stores it once.
//! An aggregate takes one number for each of its parts. As an anchor, it has the first of them until it is stored, and then the last.
//!
//! Invariant: a new iterator begins at the anchor. If Kinesis no longer has that record, the numbers hold only if it has all later
//! ones. That is certain if the shard was complete at a time within its retention.

use braid_pipeline::{KinesisProgress, KinesisShard};

/// After an accepted loss, numbers continue beyond all that an earlier run may have stored.
const NUMBERS_SKIPPED: u64 = 1 << 40;

/// Kinesis' model allows no longer sequence number.
const DIGITS_MAX: usize = 129;

/// AWS allows no shorter retention.
const RETENTION_MIN_S: u64 = 24 * 3_600;

/// What Kinesis may have removed.
#[derive(Copy, Clone)]
pub struct Horizon {
    /// Records that arrived before this second may be gone.
    pub expired_s: u64,
    /// The operator accepts the loss of those that arrived before this one.
    pub accepted_s: u64,
}

impl Horizon {
    pub fn new(progress: &KinesisProgress, now_s: u64) -> Horizon {
        let expired_s = progress.expired_s.max(now_s.saturating_sub(progress.retention_s));
        Horizon { expired_s, accepted_s: progress.accepted_s }
    }

    /// Before the source resumed, the retention may have been lowered and raised again.
    pub fn after_pause(self, resumed_s: u64) -> Horizon {
        Horizon { expired_s: self.expired_s.max(resumed_s.saturating_sub(RETENTION_MIN_S)), ..self }
    }
}

/// Accepts what the current positions may have lost, but nothing that retention removes later.
pub fn accept_loss(progress: &mut KinesisProgress, resumed_s: u64) {
    progress.accepted_s = progress.expired_s;
    let doubtful_s = Horizon::new(progress, resumed_s).after_pause(resumed_s).expired_s;
    for position in progress.shards.values_mut().filter(|position| position.complete_s < doubtful_s) {
        position.complete_s = position.complete_s.min(progress.accepted_s);
    }
}

/// A longer retention brings no record back, and the former one may have held until now.
pub fn note_retention(progress: &mut KinesisProgress, retention_s: u64, now_s: u64) {
    if progress.retention_s > 0 {
        progress.expired_s = Horizon::new(progress, now_s).expired_s;
    }
    progress.retention_s = retention_s;
    progress.expired_s = Horizon::new(progress, now_s).expired_s;
}

/// Kinesis may have removed records that were not copied.
#[derive(Debug, PartialEq, Eq)]
pub struct Gap;

/// Where a new iterator has begun, relative to the anchor.
#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    /// At the anchor, which is stored: leave that record out.
    AtStoredAnchor,
    /// The first record gets this number.
    At(u64),
}

/// Judges the first record of a new iterator. `None`: the iterator has reached the shard's tip without one.
pub fn start(position: &KinesisShard, first: Option<&[u8]>, horizon: Horizon) -> Result<Start, Gap> {
    if first == Some(&position.sequence) {
        return Ok(if position.is_stored { Start::AtStoredAnchor } else { Start::At(position.number) });
    }
    let is_new = position.complete_s == 0;
    let has_anchor = !position.sequence.is_empty();
    let is_intact = position.complete_s >= horizon.expired_s && (position.is_stored || !has_anchor);
    if is_new || is_intact {
        Ok(Start::At(position.number + 1))
    } else if position.complete_s <= horizon.accepted_s {
        Ok(Start::At(position.number + NUMBERS_SKIPPED))
    } else {
        Err(Gap)
    }
}

/// Two digits in a byte, and 0xf after an odd number of them. `None` if it is no sequence number.
pub fn pack(sequence_number: &str) -> Option<Vec<u8>> {
    let digits = sequence_number.as_bytes();
    if !(1..=DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    Some(digits.chunks(2).map(|pair| (pair[0] - b'0') << 4 | pair.get(1).map_or(0xf, |digit| digit - b'0')).collect())
}

pub fn unpack(packed: &[u8]) -> String {
    packed
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 0xf])
        .filter_map(|digit| char::from_digit(digit.into(), 10))
        .collect()
}

#[cfg(test)]
mod tests {
    use braid_pipeline::Message;
    use braid_pipeline::limits::KINESIS_SHARDS_MAX;
    use braid_stream::limits::RESOURCE_STATE_BYTES_MAX;

    use super::*;

    const HORIZON: Horizon = Horizon { expired_s: 100, accepted_s: 0 };

    fn position(is_stored: bool, complete_s: u64) -> KinesisShard {
        KinesisShard { sequence: vec![0x42], number: 7, is_stored, complete_s, is_finished: false }
    }

    #[test]
    fn a_rerun_gives_the_anchor_its_number_however_old_it_is() {
        assert_eq!(start(&position(false, 1), Some(&[0x42]), HORIZON), Ok(Start::At(7)));
        assert_eq!(start(&position(true, 1), Some(&[0x42]), HORIZON), Ok(Start::AtStoredAnchor));
    }

    #[test]
    fn an_idle_shard_loses_nothing_when_its_anchor_expires() {
        assert_eq!(start(&position(true, 100), Some(&[0x43]), HORIZON), Ok(Start::At(8)));
        assert_eq!(start(&position(true, 100), None, HORIZON), Ok(Start::At(8)));
    }

    #[test]
    fn a_position_before_the_horizon_is_a_gap_until_that_is_accepted() {
        assert_eq!(start(&position(true, 99), Some(&[0x43]), HORIZON), Err(Gap));
        assert_eq!(start(&position(false, 100), Some(&[0x43]), HORIZON), Err(Gap));
        let accepted = Horizon { accepted_s: 99, ..HORIZON };
        assert_eq!(start(&position(true, 99), None, accepted), Ok(Start::At(7 + NUMBERS_SKIPPED)));
    }

    #[test]
    fn a_raised_retention_does_not_move_the_horizon_back() {
        let mut progress = KinesisProgress::default();
        note_retention(&mut progress, 100, 1_000);
        assert_eq!(Horizon::new(&progress, 1_010).expired_s, 910);
        note_retention(&mut progress, 700, 1_200);
        assert_eq!([1_200, 1_900].map(|now_s| Horizon::new(&progress, now_s).expired_s), [1_100, 1_200]);
    }

    #[test]
    fn a_pause_beyond_the_shortest_retention_is_a_gap_unless_the_anchor_is_left() {
        const DAY_S: u64 = 86_400;
        let mut progress = KinesisProgress::default();
        progress.shards.extend([(0, position(true, 8 * DAY_S)), (1, position(true, 9 * DAY_S))]);
        note_retention(&mut progress, 7 * DAY_S, 10 * DAY_S);
        let begin = |progress: &KinesisProgress, shard, first| {
            start(&progress.shards[&shard], Some(&[first]), Horizon::new(progress, 10 * DAY_S).after_pause(10 * DAY_S))
        };
        assert_eq!(begin(&progress, 0, 0x42), Ok(Start::AtStoredAnchor));
        assert_eq!(begin(&progress, 0, 0x43), Err(Gap));
        assert_eq!(begin(&progress, 1, 0x43), Ok(Start::At(8)));

        accept_loss(&mut progress, 10 * DAY_S);
        assert_eq!(begin(&progress, 0, 0x43), Ok(Start::At(7 + NUMBERS_SKIPPED)));
        assert_eq!(begin(&progress, 1, 0x43), Ok(Start::At(8)));
        progress.shards.insert(0, position(true, 4 * DAY_S));
        assert_eq!(begin(&progress, 0, 0x43), Err(Gap));
    }

    #[test]
    fn sequence_numbers_survive_packing() {
        for text in ["0", "12", "305", "49590338271490256608559692538361571095921575989136588898"] {
            assert_eq!(unpack(&pack(text).unwrap()), text);
        }
        assert_eq!(pack("12a"), None);
    }

    #[test]
    fn the_positions_of_the_most_shards_fit_into_the_state() {
        let sequence = pack(&"9".repeat(56)).unwrap();
        let shard = KinesisShard { sequence, number: 1 << 48, is_stored: true, complete_s: 1 << 32, is_finished: true };
        let shards = (0..KINESIS_SHARDS_MAX as u64).map(|nth| (1 << 20 | nth, shard.clone())).collect();
        assert!(
            KinesisProgress { shards, ..KinesisProgress::default() }.encoded_len() < RESOURCE_STATE_BYTES_MAX - 100
        );
    }
}
