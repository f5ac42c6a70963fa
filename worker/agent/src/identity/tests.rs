//! The cases of the rule, without files.

use super::*;

const LOG: &str = "h\na\nb\n";

/// The verdict on a quiet file, for recent content of `app.log` that was read to its end.
fn verdict(old: &str, cause: Cause, name: &str, new: &str) -> Verdict {
    verdict_with(old, cause, name, new, |_, _| {})
}

fn verdict_with(
    old: &str,
    cause: Cause,
    name: &str,
    new: &str,
    change: impl Fn(&mut Gone, &mut Candidate),
) -> Verdict {
    let seen = Fingerprint::of(&mut old.as_bytes()).unwrap();
    let mut gone = Gone {
        path: Path::new("app.log"),
        cause,
        seen: &seen,
        read: seen.clone(),
        copied: None,
        is_archive: false,
        is_recent: true,
        may_exist: cause != Cause::Truncated,
        is_readable: false,
        is_latest: true,
        recurs: false,
        ends_within_line: !old.ends_with('\n'),
    };
    let mut candidate = Candidate {
        path: Path::new(name),
        content: &mut new.as_bytes(),
        is_archive: name.ends_with(".gz"),
        has_same_inode: cause == Cause::Truncated && name == "app.log",
        has_same_time: false,
        is_joined: false,
        may_grow: false,
    };

    change(&mut gone, &mut candidate);
    judge(&gone, &mut candidate, 0).unwrap()
}

fn continues(shared: &str) -> Verdict {
    Verdict::Continues { shared: shared.len() as u64 }
}

#[test]
fn content_moves_to_any_file_unless_its_path_was_left_empty() {
    for name in ["app.log.1", "other", "old/app.log", "other.gz"] {
        for cause in [Cause::Truncated, Cause::Replaced] {
            assert_eq!(verdict(LOG, cause, name, "h\na\nb\nc\n"), continues(LOG), "{name}");
            assert_eq!(verdict(LOG, cause, name, "h\na\nx\nc\n"), Verdict::Distinct, "{name}");
        }
    }

    for name in ["app.log", "app.log.1", "other.gz"] {
        assert_eq!(verdict(LOG, Cause::Vanished, name, LOG), continues(LOG), "{name}");
    }
    for name in ["other", "app-2.log", "old/app.log"] {
        assert_eq!(verdict(LOG, Cause::Vanished, name, LOG), Verdict::Distinct, "{name}");
    }
}

#[test]
fn an_archive_that_vanishes_moves_only_with_a_sign() {
    let of_archive = |change: fn(&mut Candidate)| {
        verdict_with(LOG, Cause::Vanished, "other.gz", LOG, |gone, candidate| {
            gone.is_archive = true;
            change(candidate);
        })
    };
    assert_eq!(of_archive(|_| {}), Verdict::Distinct);
    assert_eq!(of_archive(|candidate| candidate.is_joined = true), continues(LOG));
    assert_eq!(of_archive(|candidate| candidate.has_same_time = true), continues(LOG));
}

#[test]
fn a_truncated_file_continues_itself_only_with_more_and_within_a_minute() {
    let longer = "h\na\nb\nc\n";
    assert_eq!(verdict(LOG, Cause::Truncated, "app.log", longer), continues(LOG));
    assert_eq!(verdict(LOG, Cause::Truncated, "app.log", LOG), Verdict::Distinct);

    for part in ["h\n", LOG] {
        let growing = verdict_with(LOG, Cause::Truncated, "app.log", part, |_, candidate| {
            candidate.may_grow = true;
        });
        assert_eq!(growing, Verdict::Undecided);
    }

    let late = verdict_with(LOG, Cause::Truncated, "app.log", longer, |gone, _| {
        gone.is_recent = false;
    });
    assert_eq!(late, Verdict::Distinct);
}

#[test]
fn a_header_alone_needs_a_related_name() {
    assert_eq!(verdict("h\n", Cause::Truncated, "app.log.1", LOG), continues("h\n"));
    assert_eq!(verdict("h\n", Cause::Truncated, "other", LOG), Verdict::Distinct);
    assert_eq!(verdict("h\n", Cause::Truncated, "app.log", LOG), Verdict::Distinct);
    assert_eq!(verdict("h\na", Cause::Truncated, "app.log.1", "h\nab\n"), Verdict::Distinct);
}

#[test]
fn a_shorter_file_must_have_been_seen_to_be_a_copy() {
    let copy = "h\na\n";
    assert_eq!(verdict(LOG, Cause::Truncated, "app.log.1", copy), Verdict::Distinct);

    let compared = verdict_with(LOG, Cause::Truncated, "app.log.1", copy, |gone, _| {
        gone.copied = Fingerprint::of(&mut copy.as_bytes()).ok();
    });
    assert_eq!(compared, continues(copy));
}
