//! Second histories, lost objects and damage, as a writer's surveys and scrubs find them.

use std::sync::Arc;

use raftkv_archive::Target::End;
use raftkv_archive::{Archive, LocalLog, Relatives, ScrubProgress, Verdict};
use raftkv_replica::timeline::{Purpose, begin};
use raftkv_storage::types::{EntryId, Index};
use raftkv_test_support::process::assert_says;

use crate::faulty_store::FaultyStore;
use crate::history::{History, keys};

/// Takes a survey, and accepts it if it shows only this history.
fn survey(history: &mut History) -> Verdict {
    let survey = history.writer.survey(&[]).unwrap();
    let read = |index| (index > 0).then(|| history.entries(index..=index).remove(0));
    let (base, through) = (EntryId::default(), history.last());
    let verdict = survey.judge(&LocalLog { base, through, limit: Some(through), read: &read });
    if verdict == Verdict::Own {
        history.writer.accept(survey);
    }
    verdict
}

/// Returns a history of `last` entries that are stored, and a copy whose later commands differ.
fn cloned(last: Index) -> (FaultyStore, History, History) {
    let (store, mut original) = History::in_memory(last);
    original.put_bases(&[1]);
    assert_eq!(survey(&mut original), Verdict::Own);
    original.put_log(2..=last, 10);
    let mut copy = History::new(&Archive::in_store(Arc::new(store.clone()), keys(1)), 7);
    copy.grow_to(last);
    copy.clock_ms += 1;
    (store, original, copy)
}

#[test]
fn only_a_cluster_with_the_same_origin_that_keeps_writing_is_reported() {
    for (purpose, is_related) in
        [(Purpose::AutomaticRestore, true), (Purpose::Copy, true), (Purpose::Replacement, false)]
    {
        let archive = Archive::in_store(Arc::new(FaultyStore::default()), keys(1));
        let mut pair = [7, 8].map(|id| History::new(&archive, id));
        pair[0].put_bases(&[1]);
        // A base at the first feature level has no roster.
        pair[1].grow_to(25);
        let (origin, view) = pair[1].origin(25);
        let mut state = view.cluster().clone();
        let parent = pair[usize::from(!is_related)].origin(1).0.meta;
        state.roster = begin(&state.roster, &parent, purpose).into();
        pair[1].folder.put_base(&origin, view.with_cluster(state), 0).unwrap();
        for (own, other) in [(0, 1), (1, 0)] {
            let mut relatives = Relatives::default();
            let reports = [true, true, false, true, true, true, false].map(|writes| {
                if writes {
                    let index = pair[other].run("INCR count");
                    pair[other].put_log(index..=index, 1);
                }
                relatives.check(&archive, &pair[own].folder).unwrap() == [pair[other].folder.id()]
            });
            assert_eq!(reports, [false, false, false, is_related, is_related, is_related, false]);
            let restored = relatives.restored_index(&archive, &pair[own].folder, 0);
            assert_eq!(restored.is_some(), (purpose, own) == (Purpose::AutomaticRestore, 0));
        }
    }
}

#[test]
fn copy_with_the_same_term_and_index_is_foreign() {
    for ends_with_base in [false, true] {
        let (_, mut original, mut copy) = cloned(10);
        // Entry 13 is the same no-op in both.
        original.grow_to(13);
        copy.grow_to(13);
        if ends_with_base {
            original.put_bases(&[13]);
        } else {
            original.put_log(11..=13, 1);
        }
        assert_eq!(survey(&mut copy), Verdict::Foreign);
        original.change_leader();
        assert_eq!(survey(&mut original), Verdict::Own);
    }
}

#[test]
fn first_writer_quarantines_a_copy_that_has_continued_its_log() {
    for last in [10, 15, 40] {
        let (_, mut original, mut copy) = cloned(10);
        assert_eq!(survey(&mut copy), Verdict::Own);
        copy.grow_to(30);
        copy.put_log(11..=30, 10);
        copy.put_bases(&[20]);
        original.grow_to(last);
        original.put_log(11..=last, 10);
        let Verdict::Intruded(paths) = survey(&mut original) else { panic!("at {last}") };
        original.folder.quarantine(&paths).unwrap();
        assert_eq!([survey(&mut original), survey(&mut copy)], [Verdict::Own, Verdict::Foreign]);
        original.assert_restores(End, last);
        assert_eq!(original.problems(), [""; 0]);
    }
}

#[test]
fn deposed_leader_does_not_take_its_successor_for_a_copy() {
    let (_, mut deposed, mut successor) = cloned(10);
    successor.clock_ms = deposed.clock_ms;
    successor.grow_to(30);
    successor.put_log(11..=30, 10);
    successor.put_bases(&[20]);
    let log = LocalLog { base: EntryId::default(), through: 10, limit: None, read: &|_| None };
    assert_eq!(deposed.writer.survey(&[]).unwrap().judge(&log), Verdict::Undecided);
    deposed.grow_to(30);
    assert_eq!(survey(&mut deposed), Verdict::Own);
}

#[test]
fn restore_does_not_apply_the_log_of_one_history_to_the_base_of_another() {
    let (_, mut original, mut copy) = cloned(10);
    copy.grow_to(20);
    copy.put_log(11..=20, 10);
    copy.put_bases(&[20]);
    original.grow_to(30);
    original.put_log(11..=30, 10);
    copy.assert_refuses(End, "two histories", 20);
    let scrubbed = original.folder.scrub(30, Some(&mut ScrubProgress::default()));
    assert_says(&scrubbed.unwrap_err().to_string(), "two histories");
}

#[test]
fn scrub_finds_each_lost_or_damaged_object_until_a_base_follows() {
    for (at, is_lost) in (0..4).flat_map(|at| [(at, true), (at, false)]) {
        let (store, mut history, _) = cloned(30);
        let path = &store.paths("")[at];
        if is_lost {
            store.remove(path);
        } else {
            store.flip_a_bit(path);
        }
        assert_eq!(history.writer.survey(&[]).unwrap().has_loss, is_lost, "{path}");
        assert_eq!(history.folder.scrub(30, None).is_err(), is_lost, "{path}");
        let scrub = || history.folder.scrub(30, Some(&mut ScrubProgress::default()));
        assert!(scrub().unwrap_err().is_about_content(), "{path}");
        history.put_bases(&[30]);
        scrub().unwrap();
    }
}

#[test]
fn scrub_resumes_after_a_failure_of_the_store() {
    let ((store, history, _), mut progress) = (cloned(30), ScrubProgress::default());
    store.fail_if(|request| request.contains("22-0000000000000030"));
    assert!(!history.folder.scrub(30, Some(&mut progress)).unwrap_err().is_about_content());
    store.fail_if(|_| false);
    store.take_count("");
    history.folder.scrub(30, Some(&mut progress)).unwrap();
    assert_eq!(store.take_count("get"), 1);
}

#[test]
fn base_of_another_writer_is_unproven_even_if_it_shows_no_difference() {
    let (_, mut original, mut copy) = cloned(10);
    original.grow_to(20);
    copy.grow_to(20);
    copy.put_bases(&[20]);
    let mut survey = original.writer.survey(&[]).unwrap();
    assert!(survey.has_unproven_base());
    survey.ignore_base(20);
    assert!(!survey.has_unproven_base());
}
