//! Queries with several terms, against a scan of the log.

use super::*;
use crate::{Candidates, KeySelection, KeyTerm};

fn with_levels() -> LogConfig {
    LogConfig {
        key_level_separator: Some(b'/'),
        ..config()
    }
}

fn level(depth: usize, text: &str) -> KeyTerm<'_> {
    let text = text.as_bytes();
    KeyTerm::Level { depth, text }
}

/// A log whose record at offset `n` has the key `site/{n % 5}/{n % 7}`, for `n` below 210. All of
/// them are indexed.
fn fleet(config: LogConfig) -> Bench {
    let bench = Bench::new(config);
    let keys = (0..210).map(|number| format!("site/{}/{}", number % 5, number % 7));
    for key in keys.chain(["x".repeat(400)]) {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(bench.now(), Some(key.as_bytes()), None, &[]);
        bench.produce(&batch.build().unwrap()).unwrap();
    }
    bench.log.sync().unwrap();
    index(&bench);
    bench
}

/// The offsets below 210 that a reader has to read, if `next` gives it the candidates.
fn offsets_to_read(next: impl Fn(Range<Offset>) -> Candidates) -> Vec<i64> {
    let mut found = Vec::new();
    let mut from = Offset::ZERO;
    while from < Offset(210) {
        from = match next(from..Offset(210)) {
            Candidates::Listed { offsets, end } => {
                found.extend(offsets.iter().map(|offset| offset.0));
                end
            }
            Candidates::Unindexed { end } => {
                found.extend(from.0..end.0);
                end
            }
        };
    }
    found
}

fn selected(selection: &KeySelection<'_>) -> Vec<i64> {
    offsets_to_read(|offsets| selection.next_candidates(offsets))
}

fn offsets_where(matches: impl Fn(&i64) -> bool) -> Vec<i64> {
    (0..210).filter(matches).collect()
}

#[test]
fn queries_list_only_the_records_that_have_all_their_terms() {
    let bench = fleet(with_levels());
    let select = |queries: &[Vec<KeyTerm<'_>>]| selected(&bench.log.select_keys(queries).unwrap());

    let exact = offsets_where(|n| n % 5 == 2 && n % 7 == 3);
    assert_eq!(select(&[vec![KeyTerm::Key(b"site/2/3")]]), exact);
    assert_eq!(select(&[vec![level(1, "2"), level(2, "3")]]), exact);
    assert_eq!(
        select(&[vec![level(0, "site"), level(2, "3")]]),
        offsets_where(|n| n % 7 == 3)
    );
    assert_eq!(
        select(&[vec![level(2, "6")], vec![level(1, "1")]]),
        offsets_where(|n| n % 7 == 6 || n % 5 == 1)
    );
    assert_eq!(
        select(&[vec![level(2, "6")], vec![level(0, "site")]]),
        offsets_where(|_| true),
        "a step ends with the last hit of its densest query"
    );
    assert_eq!(select(&[vec![level(1, "6")]]), [], "6 is at another depth");
}

#[test]
fn a_query_without_an_indexed_term_needs_a_scan() {
    let bench = fleet(with_levels());
    for query in [vec![], vec![level(16, "deep")]] {
        let queries = [vec![level(1, "2")], query];
        assert!(bench.log.select_keys(&queries).is_none());
    }

    bench.log.set_config(config());
    assert!(bench.log.select_keys(&[vec![level(1, "2")]]).is_none());
}

#[test]
fn runs_without_levels_never_answer_for_levels() {
    let bench = fleet(config());
    bench.log.set_config(with_levels());
    let select = || selected(&bench.log.select_keys(&[vec![level(1, "2")]]).unwrap());
    assert_eq!(select(), offsets_where(|_| true));

    index(&bench);
    assert_eq!(select(), offsets_where(|n| n % 5 == 2));
}

#[test]
fn a_damaged_run_is_scanned() {
    let bench = fleet(with_levels());
    let run = runs(&bench).remove(1);
    bench.sim.disk.flip_bit(&path(&bench, &run), 10, 0);

    let selection = bench.log.select_keys(&[vec![level(1, "2")]]).unwrap();
    let expected = offsets_where(|n| n % 5 == 2 || run.contains(&Offset(*n)));
    assert_eq!(selected(&selection), expected);
}

#[test]
fn a_run_in_memory_gives_the_same_offsets() {
    let bench = fleet(with_levels());
    let queries = [vec![level(1, "2"), level(2, "3")], vec![level(2, "0")]];
    let selection = bench.log.select_keys(&queries).unwrap();

    let bytes = bench.bytes();
    let all_batches = batches(&bytes).map(Result::unwrap);
    let run = selection.index_in_memory(Offset::ZERO..Offset(211), all_batches);
    assert_eq!(
        offsets_to_read(|offsets| selection.next_candidates_in(&run, offsets)),
        offsets_where(|n| (n % 5 == 2 && n % 7 == 3) || n % 7 == 0)
    );
}

#[test]
fn a_step_ends_before_it_has_gone_through_terms_that_rarely_meet() {
    let bench = fleet(with_levels());
    let queries = [vec![level(1, "2"), level(2, "3")]];
    let selection = bench.log.select_keys(&queries).unwrap();
    let bytes = bench.bytes();
    let run = selection.index_in_memory(Offset::ZERO..Offset(211), batches(&bytes).flatten());

    let step = selection.next_candidates_in(&run, Offset::ZERO..Offset(210));
    assert!(
        matches!(step, Candidates::Listed { end, .. } if end < Offset(20)),
        "{step:?}"
    );
}

#[test]
fn batches_with_too_many_terms_are_scanned() {
    let bench = fleet(with_levels());
    let selection = bench.log.select_keys(&[vec![level(1, "2")]]).unwrap();
    let bytes = bench.bytes().repeat(3);
    let run = selection.index_in_memory(Offset::ZERO..Offset(211), batches(&bytes).flatten());

    assert_eq!(run.size_bytes(), size_of_val(&run));
    assert_eq!(
        offsets_to_read(|offsets| selection.next_candidates_in(&run, offsets)),
        offsets_where(|_| true)
    );
}
