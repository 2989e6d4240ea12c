//! An in-memory description of the log: segments, live indexes, terms, hard state. Pure and synchronous.
//!
//! The running log updates it at enqueue, and recovery rebuilds it from frames with the same functions. So the two
//! always agree on the effect of a truncation or a purge. Invariant: the live entries are exactly
//! `first_index()..next_index()`; the segments' ranges `[first_index, next_index)` cover them in order, without gaps,
//! from the first segment on.
//! This file knows nothing about durability, files or callbacks.

use std::collections::VecDeque;
use std::ops::Range;

use braid_probe::{Bug, planted};

use crate::checkpoint::CheckpointInfo;
use crate::id::{LogId, LogIndex, SegmentSeq, Term, Vote, end_of};
use crate::seal::{self, Summary};
use crate::segment::{HEADER_BLOCK, HardState, SEAL_LEN, SegmentHeader};

/// Bytes between two remembered entry positions. A read scans at most this much before the first entry it needs. It is
/// a page, because a disk reads no less: larger entries are read without their neighbours.
pub(crate) const POINT_BYTES: u64 = 4 << 10;

/// Sealed segments whose points stay in memory. The others' are read from their Seals when somebody needs them: a
/// terabyte of log has up to 4 GiB of points, if its entries are small.
const SEGMENTS_WITH_POINTS: usize = 16;

/// Entry `index` is at `offset`. From there, entries are contiguous up to the next point's index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Point {
    pub index: LogIndex,
    pub offset: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Segment {
    pub header: SegmentHeader,
    /// The first index that was not truncated. Equal to `next_index` if the segment contains no entry.
    pub first_index: LogIndex,
    pub next_index: LogIndex,
    /// Bytes used from the start of the file, header block included, Seal excluded.
    pub used: u64,
    /// Length in bytes of the gap before the Seal; it is a part of `used`.
    pub gap: u64,
    /// Length in bytes of the Seal, 0 before there is one.
    pub seal_len: u64,
    /// `None`: they are in the segment's Seal.
    pub points: Option<Vec<Point>>,
    /// A part of an entry was not where it should be: the segment was written anew, or is damaged.
    pub only_whole: bool,
    /// A purge beyond the log's end happened in this segment. No summary can say that.
    emptied: bool,
    /// The next entry doesn't directly follow the previous one: a truncation, a purge or the start of the segment lies
    /// between them.
    jump: bool,
}

/// A full segment, as the log knows it without reading its file.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Sealed {
    pub header: SegmentHeader,
    /// The next segment's header. It says where this segment's frames end, and which hard state they lead to.
    pub next: SegmentHeader,
    pub gap: u64,
    pub seal_len: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ledger {
    segments: VecDeque<Segment>,
    /// The first index of each run of entries with the same term, ascending.
    terms: Vec<(LogIndex, Term)>,
    state: HardState,
    /// The segments contain no entry below this index, apart from truncated and purged ones.
    floor: LogIndex,
    /// The sealed segments whose points could be read from their Seals again, oldest use first.
    spare_points: VecDeque<SegmentSeq>,
}

impl Ledger {
    /// Creates a ledger whose first segment has this header.
    pub(crate) fn starting_at(header: &SegmentHeader) -> Ledger {
        let mut ledger = Ledger { state: header.state, ..Ledger::default() };
        ledger.floor = ledger.next_index();
        ledger.add_segment(header);
        ledger
    }

    pub(crate) fn add_segment(&mut self, header: &SegmentHeader) {
        let next = self.next_index();
        if let Some(last) = self.segments.back() {
            assert_eq!(header.seq, last.header.seq.next(), "segments are numbered without gaps");
        }
        self.segments.push_back(Segment {
            header: *header,
            first_index: next,
            next_index: next,
            used: HEADER_BLOCK,
            gap: 0,
            seal_len: 0,
            points: Some(Vec::new()),
            only_whole: false,
            emptied: false,
            jump: true,
        });
    }

    /// Adds entry `id`, which takes `len` bytes at the end of the last segment.
    pub(crate) fn push(&mut self, id: LogId, len: u64) {
        assert_eq!(id.index, self.next_index(), "entries are appended in order");
        assert!(self.state.last.is_none_or(|last| last.term <= id.term), "terms never go back");
        let segment = self.segments.back_mut().expect("a log has a segment");
        assert_eq!(segment.next_index, id.index);
        let points = segment.points.get_or_insert_default();
        let far = points.last().is_none_or(|p| segment.used - p.offset >= POINT_BYTES);
        if segment.jump || far {
            points.push(Point { index: id.index, offset: segment.used });
            segment.jump = false;
        }
        segment.next_index = segment.next_index.next();
        segment.used += len;
        if self.terms.last().is_none_or(|&(_, term)| term != id.term) {
            self.terms.push((id.index, id.term));
        }
        self.state.last = Some(id);
    }

    /// Adds a control frame of `len` bytes at the end of the last segment. Returns its offset.
    pub(crate) fn push_control(&mut self, len: u64) -> u64 {
        let segment = self.segments.back_mut().expect("a log has a segment");
        segment.used += len;
        segment.used - len
    }

    /// Adds a gap of `len` bytes at the end of the last segment.
    pub(crate) fn push_gap(&mut self, len: u64) {
        let segment = self.segments.back_mut().expect("a log has a segment");
        segment.used += len;
        segment.gap = len;
    }

    /// Drops the entries after `kept`. `kept` must be live or `purged()`; `None` is allowed only if nothing is purged.
    pub(crate) fn truncate(&mut self, kept: Option<LogId>) {
        let end = end_of(kept);
        assert!(end >= end_of(self.state.purged), "what is purged cannot be truncated");
        self.state.last = kept;
        self.cut(end);
    }

    /// Drops the entries from `end` on.
    fn cut(&mut self, end: LogIndex) {
        self.floor = self.floor.min(end);
        while self.terms.last().is_some_and(|&(first, _)| first >= end) {
            self.terms.pop();
        }
        for segment in self.segments.iter_mut().rev() {
            if segment.next_index <= end && segment.first_index < end {
                break;
            }
            segment.first_index = segment.first_index.min(end);
            segment.next_index = segment.next_index.min(end);
            if let Some(points) = &mut segment.points {
                points.truncate(points.partition_point(|p| p.index < end));
            }
            segment.jump = true;
        }
    }

    /// Raises `purged()`. If `upto` is beyond the end, the log becomes empty and its next entry has index `upto.index +
    /// 1`.
    pub(crate) fn purge(&mut self, upto: LogId) {
        if end_of(Some(upto)) <= end_of(self.state.purged) {
            return;
        }
        let end = upto.index.next();
        if end >= self.next_index() {
            self.state.last = Some(upto);
            self.terms.clear();
            self.floor = end;
            for segment in &mut self.segments {
                (segment.first_index, segment.next_index) = (end, end);
                segment.points = Some(Vec::new());
                segment.emptied = true;
                segment.jump = true;
            }
        }
        self.state.purged = Some(upto);
        self.forget_purged_terms();
    }

    fn forget_purged_terms(&mut self) {
        let end = self.first_index();
        let covered = self.terms.iter().take_while(|&&(first, _)| first <= end).count();
        self.terms.drain(..covered.saturating_sub(1));
    }

    pub(crate) fn set_vote(&mut self, vote: Vote) {
        self.state.vote = Some(vote);
    }

    pub(crate) fn set_committed(&mut self, id: Option<LogId>) {
        self.state.committed = id;
    }

    pub(crate) fn state(&self) -> HardState {
        self.state
    }

    pub(crate) fn first_index(&self) -> LogIndex {
        end_of(self.state.purged)
    }

    pub(crate) fn next_index(&self) -> LogIndex {
        end_of(self.state.last)
    }

    /// The first index that should be in the log, but was in no replayed segment. `None` if nothing is missing.
    pub(crate) fn missing(&self) -> Option<LogIndex> {
        (self.floor > self.first_index()).then_some(self.first_index())
    }

    /// The id of the entry at a live index, or at `purged()`.
    pub(crate) fn id_at(&self, index: LogIndex) -> Option<LogId> {
        if let Some(purged) = self.state.purged.filter(|p| p.index == index) {
            return Some(purged);
        }
        if index < self.first_index() || index >= self.next_index() {
            return None;
        }
        let run = self.terms.partition_point(|&(first, _)| first <= index);
        let (_, term) = self.terms[run.checked_sub(1)?];
        Some(LogId { term, index })
    }

    pub(crate) fn segments(&self) -> &VecDeque<Segment> {
        &self.segments
    }

    pub(crate) fn last_segment(&self) -> &Segment {
        self.segments.back().expect("a log has a segment")
    }

    pub(crate) fn segment(&self, seq: SegmentSeq) -> Option<&Segment> {
        let first = self.segments.front()?.header.seq.0;
        self.segments.get(seq.0.checked_sub(first)? as usize)
    }

    fn segment_mut(&mut self, seq: SegmentSeq) -> Option<&mut Segment> {
        let first = self.segments.front()?.header.seq.0;
        self.segments.get_mut(seq.0.checked_sub(first)? as usize)
    }

    /// `None` if segment `seq` is not full, or does not exist any more.
    pub(crate) fn sealed(&self, seq: SegmentSeq) -> Option<Sealed> {
        let segment = self.segment(seq).filter(|it| it.seal_len > 0)?;
        let next = self.segment(seq.next())?;
        Some(Sealed { header: segment.header, next: next.header, gap: segment.gap, seal_len: segment.seal_len })
    }

    /// Whether every entry of segment `seq` is known to be committed. The committed id may be ahead of the log, and the
    /// log's end may still be replaced: then it says nothing.
    pub(crate) fn is_committed(&self, seq: SegmentSeq) -> bool {
        let committed = self.state.committed.filter(|it| self.id_at(it.index) == Some(*it));
        self.segment(seq).is_some_and(|it| it.next_index <= end_of(committed))
    }

    /// Records that segment `seq` has its Seal, of `len` bytes.
    pub(crate) fn mark_sealed(&mut self, seq: SegmentSeq, len: u64) {
        let Some(segment) = self.segment_mut(seq) else { return };
        segment.seal_len = len;
        if len > SEAL_LEN {
            self.points_are_spare(seq);
        }
    }

    /// Keeps the points that were read from segment `seq`'s Seal, until others are needed more.
    pub(crate) fn keep_points(&mut self, seq: SegmentSeq, mut points: Vec<Point>) {
        let Some(segment) = self.segment_mut(seq).filter(|it| it.points.is_none()) else { return };
        // Entries that were truncated after the segment was sealed.
        points.truncate(points.partition_point(|p| p.index < segment.next_index));
        segment.points = Some(points);
        self.points_are_spare(seq);
    }

    /// Segment `seq` has another file, whose Seal has `len` bytes and this summary.
    pub(crate) fn mark_rewritten(&mut self, seq: SegmentSeq, len: u64, summary: Summary) {
        let Some(segment) = self.segment_mut(seq) else { return };
        (segment.seal_len, segment.gap, segment.points) = (len, summary.gap, None);
        self.keep_points(seq, summary.points);
    }

    fn points_are_spare(&mut self, seq: SegmentSeq) {
        // Named twice, it would lose its points when its turn comes for the first time: perhaps at once.
        self.spare_points.retain(|it| *it != seq);
        self.spare_points.push_back(seq);
        if self.spare_points.len() > SEGMENTS_WITH_POINTS
            && let Some(segment) = self.spare_points.pop_front().and_then(|seq| self.segment_mut(seq))
        {
            segment.points = None;
        }
    }

    /// What the Seal of segment `seq` has to say, as long as no later segment has a frame. `None` if only its frames
    /// can tell.
    pub(crate) fn summary(&self, seq: SegmentSeq) -> Option<Summary> {
        let segment = self.segment(seq).filter(|it| !it.emptied)?;
        let terms = self.terms_in(&(segment.first_index..segment.next_index));
        Some(Summary { first: segment.first_index, terms, points: segment.points.clone()?, gap: segment.gap })
    }

    /// The entries of segment `seq` that were neither truncated nor purged.
    pub(crate) fn live_in(&self, seq: SegmentSeq) -> Range<LogIndex> {
        let range = self.segment(seq).map_or(LogIndex(0)..LogIndex(0), |it| it.first_index..it.next_index);
        range.start.max(self.first_index())..range.end
    }

    /// The first index of each run of entries with the same term, for the entries in `range`.
    pub(crate) fn terms_in(&self, range: &Range<LogIndex>) -> Vec<(LogIndex, Term)> {
        let runs = &self.terms[self.runs_before(range.start)..];
        let here = runs.iter().filter(|run| run.0 < range.end);
        here.map(|&(index, term)| (index.max(range.start), term)).collect()
    }

    /// How many runs of terms end at or before `index`.
    fn runs_before(&self, index: LogIndex) -> usize {
        self.terms.partition_point(|&(first, _)| first <= index).saturating_sub(1)
    }

    /// Bytes to keep free for the last segment's Seal if another entry is added to it.
    pub(crate) fn seal_room(&self) -> u64 {
        let last = self.last_segment();
        let runs = self.terms.len() - self.runs_before(last.first_index);
        seal::len(runs + 1, last.points.as_ref().map_or(0, Vec::len) + 1)
    }

    /// Does to the ledger what replaying the frames of its last segment would do, given the segment's summary and the
    /// next segment's header. Returns false, and does nothing, if they contradict each other: only the frames can tell
    /// then.
    pub(crate) fn skip_frames(&mut self, summary: &Summary, seal_len: u64, next: &SegmentHeader) -> bool {
        let Summary { first, terms, points, gap } = summary;
        let (first, end) = (*first, end_of(next.state.last));
        let ascends = |indexes: &mut dyn Iterator<Item = LogIndex>| indexes.is_sorted_by(|a, b| a < b);
        let fits = (self.first_index()..=self.next_index()).contains(&first)
            && end_of(next.state.purged) <= end
            && first <= end
            && terms.is_empty() == points.is_empty()
            && terms.is_empty() == (first == end)
            && terms.first().is_none_or(|run| run.0 >= first)
            && points.first().is_none_or(|point| point.index == first)
            && *gap < next.prev_end
            && terms.last().is_none_or(|run| run.0 < end && Some(run.1) == next.state.last.map(|id| id.term))
            && points.last().is_none_or(|point| point.index < end && point.offset < next.prev_end)
            && ascends(&mut terms.iter().map(|run| run.0))
            && ascends(&mut points.iter().map(|point| point.index));
        if !fits {
            return false;
        }
        if first < self.next_index() {
            self.cut(first);
        }
        for &(index, term) in terms {
            if self.terms.last().is_none_or(|run| run.1 != term) {
                self.terms.push((index, term));
            }
        }
        self.state = next.state;
        self.forget_purged_terms();
        let segment = self.segments.back_mut().expect("a log has a segment");
        (segment.next_index, segment.used, segment.gap) = (end, next.prev_end, *gap);
        (segment.seal_len, segment.points) = (seal_len, None);
        true
    }

    /// From now on, only whole entries are read from the segment of this one.
    pub(crate) fn read_only_whole(&mut self, index: LogIndex) {
        if let Some(seq) = self.segment_of(index).map(|it| it.header.seq)
            && let Some(segment) = self.segments.iter_mut().find(|it| it.header.seq == seq)
        {
            segment.only_whole = true;
        }
    }

    /// The segment that contains the live entry `index`.
    pub(crate) fn segment_of(&self, index: LogIndex) -> Option<&Segment> {
        if index < self.first_index() || index >= self.next_index() {
            return None;
        }
        let after = self.segments.partition_point(|s| s.first_index <= index);
        let segment = &self.segments[after.checked_sub(1)?];
        assert!(index < segment.next_index, "segments tile the live entries");
        Some(segment)
    }

    /// Whether the last segment's live entries start, or will start, at `index`.
    pub(crate) fn segment_starts(&self, index: LogIndex) -> bool {
        self.last_segment().first_index == index
    }

    /// Whether segment `seq` still exists and once started right after `last`, but a purge beyond the end has emptied
    /// it since.
    pub(crate) fn is_emptied_since(&self, seq: SegmentSeq, last: LogId) -> bool {
        let moved = self.segment(seq).is_some_and(|s| s.first_index > last.index.next());
        moved && end_of(Some(last)) < self.first_index()
    }

    /// Removes the segments at the front that a purge has emptied: sealed segments whose successor begins at or below
    /// `first_index()`. Returns them. `checkpoints` are the log's: the segment that has the state at the purge point
    /// stays, even if all entries after that point were truncated.
    pub(crate) fn take_removable(&mut self, checkpoints: &[CheckpointInfo]) -> Vec<SegmentSeq> {
        let at_purge = checkpoints.iter().rfind(|it| Some(it.last) == self.state.purged);
        let at_purge = at_purge.filter(|_| !planted(Bug::PurgeTakesOneTooMany));
        let end = at_purge.map_or(SegmentSeq(u64::MAX), |it| it.seq);
        let mut removable = Vec::new();
        let next = usize::from(self.state.purged.is_none() || !planted(Bug::PurgeTakesOneTooMany));
        while self.segments.len() > 1
            && self.segments[0].header.seq < end
            && self.segments[0].seal_len > 0
            && self.segments[next].first_index <= self.first_index()
        {
            removable.extend(self.segments.pop_front().map(|s| s.header.seq));
        }
        removable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segment::tests::example;

    fn ledger() -> Ledger {
        let header = SegmentHeader { seq: SegmentSeq(1), state: HardState::default(), ..example() };
        Ledger::starting_at(&header)
    }

    fn roll(ledger: &mut Ledger) {
        let last = ledger.last_segment().header.seq;
        ledger.mark_sealed(last, SEAL_LEN);
        ledger.add_segment(&SegmentHeader { seq: last.next(), state: ledger.state(), ..example() });
    }

    fn push(ledger: &mut Ledger, term: u64, range: std::ops::Range<u64>) {
        for index in range {
            ledger.push(LogId::new(term, index), 40 << 10);
        }
    }

    #[test]
    fn truncation_across_segments_leaves_empty_ones_that_hold_nothing() {
        let mut l = ledger();
        push(&mut l, 1, 0..5);
        roll(&mut l);
        push(&mut l, 1, 5..8);
        roll(&mut l);
        push(&mut l, 2, 8..10);
        l.truncate(l.id_at(LogIndex(2)));
        push(&mut l, 3, 3..6);
        let at = |i| l.segment_of(LogIndex(i)).map(|s| s.header.seq.0);
        assert_eq!(
            (0..7).map(at).collect::<Vec<_>>(),
            [1, 1, 1, 3, 3, 3].map(Some).into_iter().chain([None]).collect::<Vec<_>>()
        );
        assert_eq!(l.id_at(LogIndex(2)), Some(LogId::new(1, 2)));
        assert_eq!(l.id_at(LogIndex(3)), Some(LogId::new(3, 3)));
        assert_eq!(l.last_segment().points.as_ref().unwrap()[0].index, LogIndex(3));
        assert_eq!(l.last_segment().first_index, LogIndex(3));
    }

    #[test]
    fn a_truncation_inside_a_segment_puts_a_point_after_the_stale_bytes() {
        let mut l = ledger();
        push(&mut l, 1, 0..1);
        let after_first = l.last_segment().used;
        push(&mut l, 1, 1..2);
        l.truncate(l.id_at(LogIndex(0)));
        push(&mut l, 2, 1..2);
        let points = l.last_segment().points.as_ref().unwrap();
        assert_eq!(points.len(), 2);
        assert_eq!(points[1].index, LogIndex(1));
        assert!(points[1].offset > after_first, "not where the truncated entry stands");
    }

    /// Seed 728260332220: readers loaded the same points again and again, and reached their records only after minutes.
    #[test]
    fn points_stay_until_enough_others_are_loaded_however_often_their_segment_was_rewritten() {
        let mut l = ledger();
        for first in 0..=SEGMENTS_WITH_POINTS as u64 {
            push(&mut l, 1, first..first + 1);
            roll(&mut l);
        }
        let summary = |seq| {
            let first = LogIndex(seq - 1);
            let points = vec![Point { index: first, offset: HEADER_BLOCK }];
            Summary { first, terms: vec![(first, Term(1))], points, gap: 0 }
        };
        for _ in 0..2 * SEGMENTS_WITH_POINTS {
            l.mark_rewritten(SegmentSeq(1), SEAL_LEN, summary(1));
            assert!(l.segment(SegmentSeq(1)).unwrap().points.is_some());
        }
        for seq in 2..=SEGMENTS_WITH_POINTS as u64 {
            l.mark_rewritten(SegmentSeq(seq), SEAL_LEN, summary(seq));
        }
        let with_points = l.segments.iter().filter(|it| it.points.as_ref().is_some_and(|points| !points.is_empty()));
        assert!(with_points.count() >= SEGMENTS_WITH_POINTS, "each is listed once");
    }

    #[test]
    fn purge_beyond_the_end_empties_the_log() {
        let mut l = ledger();
        push(&mut l, 1, 0..3);
        l.purge(LogId::new(4, 10));
        assert_eq!((l.first_index(), l.next_index()), (LogIndex(11), LogIndex(11)));
        assert_eq!(l.id_at(LogIndex(10)), Some(LogId::new(4, 10)));
        roll(&mut l);
        assert_eq!(l.take_removable(&[]), [SegmentSeq(1)]);
        push(&mut l, 4, 11..13);
        assert_eq!(l.segment_of(LogIndex(11)).map(|s| s.header.seq), Some(SegmentSeq(2)));
        assert_eq!(l.missing(), None);
    }

    #[test]
    fn purge_removes_only_sealed_segments_that_are_wholly_below() {
        let mut l = ledger();
        push(&mut l, 1, 0..3);
        roll(&mut l);
        push(&mut l, 1, 3..6);
        l.purge(LogId::new(1, 1));
        assert_eq!(l.take_removable(&[]), []);
        l.purge(LogId::new(1, 2));
        assert_eq!(l.take_removable(&[]), [SegmentSeq(1)]);
        l.purge(LogId::new(1, 5));
        assert_eq!(l.take_removable(&[]), [], "the last segment stays");
        assert_eq!(l.id_at(LogIndex(5)), Some(LogId::new(1, 5)));
        assert_eq!(l.id_at(LogIndex(4)), None);
    }

    #[test]
    fn a_suffix_that_needs_more_than_it_holds_says_what_is_missing() {
        let header =
            SegmentHeader { state: HardState { last: Some(LogId::new(1, 9)), ..HardState::default() }, ..example() };
        let mut l = Ledger::starting_at(&header);
        push(&mut l, 1, 10..12);
        assert_eq!(l.missing(), Some(LogIndex(0)));
        l.purge(LogId::new(1, 9));
        assert_eq!(l.missing(), None);
    }
}
